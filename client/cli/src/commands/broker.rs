//! `tidemark broker`: list, describe, drain and remove brokers. One file per subcommand.

mod describe;
mod drain;
mod list;
mod remove;

use clap::{Args, Subcommand};
use tidemark_protocol::{
    BrokerId,
    messages::{BrokerMetadata, MetadataResponse},
};

use crate::{
    exit::{CliError, Exit},
    session::Session,
};

pub(crate) use describe::Setting;

#[derive(Debug, Args)]
pub(crate) struct BrokerArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    List(list::ListArgs),
    Describe(describe::DescribeArgs),
    Drain(drain::DrainArgs),
    Undrain(drain::UndrainArgs),
    Remove(remove::RemoveArgs),
}

pub(crate) async fn run(session: &Session, args: BrokerArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::List(args) => list::run(session, &args).await,
        Verb::Describe(args) => describe::run(session, &args).await,
        Verb::Drain(args) => drain::run(session, args).await,
        Verb::Undrain(args) => drain::undrain(session, args).await,
        Verb::Remove(args) => remove::run(session, args).await,
    }
}

/// A broker's state in one word; if several hold, the worst.
pub(crate) fn state(broker: &BrokerMetadata) -> &'static str {
    let states = [
        (broker.fenced, "fenced"),
        (broker.shutting_down, "stopping"),
        (broker.read_only, "read-only"),
        (broker.draining, "draining"),
    ];
    states.into_iter().find_map(|(is, name)| is.then_some(name)).unwrap_or("active")
}

/// The state to show. The metadata alone never shows that a broker works: without a controller,
/// nobody fences a dead one.
pub(crate) fn current_state(broker: &BrokerMetadata, has_responded: bool) -> &'static str {
    if has_responded || broker.fenced { state(broker) } else { "unknown" }
}

fn find(metadata: &MetadataResponse, id: BrokerId) -> Result<&BrokerMetadata, CliError> {
    metadata.brokers.iter().find(|broker| broker.id == id).ok_or_else(|| {
        CliError::new(Exit::NotFound, format!("no broker {id}"))
            .with_hint("`tidemark broker list` shows all brokers")
    })
}
