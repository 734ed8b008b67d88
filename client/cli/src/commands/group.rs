//! `tidemark group`: consumer groups and share groups. One file per subcommand.

mod alter;
mod delete;
mod describe;
mod history;
mod kick;
mod lag;
mod list;
mod queue;
mod records;
mod redrive;
mod seek;

use clap::{Args, Subcommand};
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    Offset, PartitionIndex,
    messages::{GroupSeek, GroupState, STREAMS},
    queue::SHARE,
};

use crate::{
    exit::{CliError, Exit},
    format::output::Rows,
    names::Names,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct GroupArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    List(list::ListArgs),
    Describe(describe::DescribeArgs),
    Lag(lag::LagArgs),
    Seek(seek::SeekArgs),
    History(history::HistoryArgs),
    Undo(history::UndoArgs),
    Delete(delete::DeleteArgs),
    Kick(kick::KickArgs),
    Alter(alter::AlterArgs),
    Records(records::RecordsArgs),
    Redrive(redrive::RedriveArgs),
    Skip(redrive::SkipArgs),
}

pub(crate) async fn run(session: &Session, args: GroupArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::List(args) => list::run(session, &args).await,
        Verb::Describe(args) => describe::run(session, &args).await,
        Verb::Lag(args) => lag::run(session, &args).await,
        Verb::Seek(args) => seek::run(session, args).await,
        Verb::History(args) => history::run(session, &args).await,
        Verb::Undo(args) => history::undo(session, args).await,
        Verb::Delete(args) => delete::run(session, args).await,
        Verb::Kick(args) => kick::run(session, args).await,
        Verb::Alter(args) => alter::run(session, args).await,
        Verb::Records(args) => records::run(session, &args).await,
        Verb::Redrive(args) => redrive::run(session, args).await,
        Verb::Skip(args) => redrive::skip(session, args).await,
    }
}

/// The state of a Streams group whose topics are missing or wrongly partitioned.
const NOT_READY: &str = "not-ready";

/// A group's state, as JSON and tables show it.
fn state(state: GroupState, protocol: &str, has_members: bool) -> &'static str {
    match state {
        // For Kafka's tools, the coordinator does not count the member that stands for HTTP and gRPC workers.
        GroupState::Empty if has_members => "stable",
        GroupState::PreparingRebalance if protocol == STREAMS => NOT_READY,
        GroupState::CompletingRebalance if protocol == STREAMS => "assigning",
        GroupState::Empty => "empty",
        GroupState::Reconciling => "reconciling",
        GroupState::Stable => "stable",
        GroupState::PreparingRebalance => "preparing-rebalance",
        GroupState::CompletingRebalance => "completing-rebalance",
    }
}

/// A group's protocol, as JSON and tables show it.
fn protocol(is_classic: bool, described: Option<&str>) -> &'static str {
    match described {
        _ if is_classic => "classic",
        Some(SHARE) => SHARE,
        Some(STREAMS) => STREAMS,
        _ => "consumer",
    }
}

/// The change of one partition's offset.
#[derive(Serialize)]
struct Change {
    topic: String,
    partition: PartitionIndex,
    /// `null`: nothing was committed.
    before: Option<Offset>,
    /// `null`: the committed offset was removed.
    after: Option<Offset>,
}

/// The changes of a seek, with the topics' names, sorted.
async fn changes(admin: &Admin, seek: &GroupSeek) -> Result<Vec<Change>, CliError> {
    let names = Names::of(admin, seek.changes.iter().map(|change| &change.partition)).await?;
    let mut changes: Vec<_> = seek
        .changes
        .iter()
        .map(|change| Change {
            topic: names.get(change.partition),
            partition: change.partition.partition,
            before: change.before,
            after: change.after,
        })
        .collect();
    changes
        .sort_by(|left, right| (&left.topic, left.partition).cmp(&(&right.topic, right.partition)));
    Ok(changes)
}

fn table_of_changes(changes: &[Change]) -> Rows {
    let mut rows = Rows::new(&["TOPIC", ">PARTITION", ">BEFORE", ">AFTER", ">BY"]);
    for change in changes {
        let by = match (change.before, change.after) {
            (Some(before), Some(after)) if after >= before => format!("+{}", after - before),
            (Some(before), Some(after)) => format!("-{}", before - after),
            _ => String::new(),
        };
        rows.push(vec![
            change.topic.clone(),
            change.partition.to_string(),
            or_dash(change.before),
            or_dash(change.after),
            by,
        ]);
    }
    rows
}

fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// The user's name, for the history of changes.
fn user() -> String {
    let user = std::env::var("USER").ok().filter(|user| !user.is_empty());
    let name = user.unwrap_or_else(|| "tidemark-cli".to_owned());
    name.chars().filter(|c| !c.is_control()).take(60).collect()
}
