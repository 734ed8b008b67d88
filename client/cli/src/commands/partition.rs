//! `tidemark partition`: list and describe partitions, move their replicas, elect their leaders.
//! One file per subject.

mod describe;
mod lead;
mod list;
mod logs;
mod relocate;

use clap::{Args, Subcommand};
use tidemark_client::{Admin, placement::is_hidden};
use tidemark_protocol::{ids::AUDIT_TOPIC, messages::MetadataResponse};

use crate::{
    exit::{CliError, Exit},
    format::{output, quantity},
    placement::{self, Partition, Selection},
    session::{self, Session},
};

pub(crate) use describe::Replica;

#[derive(Debug, Args)]
pub(crate) struct PartitionArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    List(list::ListArgs),
    Describe(describe::DescribeArgs),
    Move(relocate::MoveArgs),
    Balance(relocate::BalanceArgs),
    TransferLeader(lead::TransferArgs),
    Elect(lead::ElectArgs),
}

pub(crate) async fn run(session: &Session, args: PartitionArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::List(args) => list::run(session, &args).await,
        Verb::Describe(args) => describe::run(session, &args).await,
        Verb::Move(args) => relocate::run(session, args).await,
        Verb::Balance(args) => relocate::balance(session, args).await,
        Verb::TransferLeader(args) => lead::transfer(session, args).await,
        Verb::Elect(args) => lead::elect(session, args).await,
    }
}

/// The selected partitions, or all. If a topic does not exist, the error suggests similar names.
async fn selected(admin: &Admin, selections: &[Selection]) -> Result<Vec<Partition>, CliError> {
    select(admin, admin.whole_cluster().await?, selections).await
}

/// Like [`selected`], as the controller has them. By a broker that is behind, a command could find nothing to do.
async fn selected_for_change(
    admin: &Admin,
    selections: &[Selection],
) -> Result<Vec<Partition>, CliError> {
    select(admin, admin.newest_whole_cluster().await?, selections).await
}

async fn select(
    admin: &Admin,
    mut known: MetadataResponse,
    selections: &[Selection],
) -> Result<Vec<Partition>, CliError> {
    let hidden = known.topics.extract_if(.., |topic| is_hidden(&topic.name));
    let hidden: usize = hidden.map(|topic| topic.partitions.len()).sum();
    if hidden > 0 && selections.is_empty() {
        let counted = quantity::counted(hidden as u64, "partition");
        output::note(format_args!("this leaves out {counted} in topics that you may not describe"));
    }
    if selections.iter().any(|selection| selection.topic() == AUDIT_TOPIC) {
        known.topics.extend(admin.audit_topic().await?);
    }
    for selection in selections {
        if known.topics.iter().all(|topic| topic.name != selection.topic()) {
            return Err(session::unknown_topic(selection.topic(), &known));
        }
    }
    placement::select(placement::partitions(&known.topics), selections)
}
