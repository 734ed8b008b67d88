//! `tidemark topic copy`: copy a topic within a cluster or between clusters.

use std::time::Instant;

use clap::Args;
use tidemark_client::Client;
use tidemark_protocol::{Offset, subject::transfer::Renaming};

use super::transfer::{
    Item, Omission, Transferred, Without,
    fill::{Filler, Plan},
    origin::Origin,
    schemas,
    source::Source,
};
use crate::{
    exit::{CliError, Exit},
    format::{output, progress::Progress},
    session::Session,
    stop::Stop,
    target::Destination,
};

/// Copy a topic with its settings, schemas, partitions, keys, headers and timestamps
///
/// Copies the records currently in FROM to a new topic TO. If the copy is interrupted, run the same
/// command to resume without duplicates. Nothing else may write to TO until the copy completes.
///
/// Replication and placement follow the destination's defaults. Schemas keep their ids, and nothing is
/// copied if one of them means another schema there. It exits with 7 if records of FROM were deleted
/// before it could read them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark topic copy orders orders-test
  tidemark topic copy orders orders --to-brokers staging:9092
  tidemark topic copy orders orders --login production.toml --to-login staging.toml
  tidemark topic copy orders archive --set retention_ms=unlimited")]
pub(crate) struct CopyArgs {
    /// Name of the topic to copy
    #[arg(value_name = "FROM")]
    from: String,

    /// Name of the topic to create
    #[arg(value_name = "TO")]
    to: String,

    #[command(flatten)]
    destination: Destination,

    #[command(flatten)]
    new: NewTopicArgs,
}

/// How the new topic differs from its origin.
#[derive(Debug, Args)]
pub(super) struct NewTopicArgs {
    /// Number of replicas per partition [default: the broker's default]
    #[arg(short, long, value_name = "COUNT")]
    pub(super) replication_factor: Option<u16>,

    /// Setting for the new topic, name=value; may be repeated [default: the source topic's settings]
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = super::parse_setting)]
    pub(super) set: Vec<(String, String)>,

    #[command(flatten)]
    pub(super) without: Without,
}

pub(super) async fn run(session: &Session, args: CopyArgs) -> Result<Exit, CliError> {
    let chosen = super::settings(args.new.set)?;
    let client = session.client().await?;
    let target = args.destination.connect(session).await?.unwrap_or_else(|| client.clone());
    let is_same_cluster = client.cluster_id() == target.cluster_id();
    if args.from == args.to && is_same_cluster {
        return Err(CliError::usage("a topic cannot be copied to itself"));
    }
    let source = Source::describe(&client, &args.from).await?;
    let plan = Plan {
        topic: args.to.clone(),
        origin: source.id.clone(),
        partitions: source.partitions.clone(),
        settings: source.required_settings(args.new.without)?,
        chosen,
        replication_factor: args.new.replication_factor,
    };
    let mut filler = Filler::prepare(&target, plan).await?;
    let ends = source.partitions.iter().map(|(_, end)| *end);
    let ranges: Vec<_> = filler.positions().zip(ends).collect();
    if !args.new.without.schemas {
        // Within a cluster, the ids in the records mean the same anyway.
        let scanned = if is_same_cluster { Vec::new() } else { ranges.clone() };
        let carried = schemas::read(&client, &args.from, scanned).await?;
        let renaming = Renaming { from: &args.from, to: &args.to };
        schemas::register(&target.admin(), &carried, renaming).await?;
    }
    filler.begin().await?;
    let began = Instant::now();
    if let Some(exit) = copy(&client, &args.from, ranges, &mut filler).await? {
        filler.save().await?;
        output::note("interrupted; run the same command to resume");
        return Ok(exit);
    }
    let mut report = Transferred::new("copied", &args.from, &args.to, source.partitions.len());
    report.resumed = filler.is_resumed();
    report.records = filler.records;
    report.bytes = filler.bytes;
    report.omitted = filler.losses();
    report.end(began);
    filler.finish().await?;
    session.output.print(&report)?;
    Ok(report.verdict())
}

/// Returns the exit code if a signal stopped it.
async fn copy(
    client: &Client,
    from: &str,
    ranges: Vec<(Offset, Offset)>,
    filler: &mut Filler,
) -> Result<Option<Exit>, CliError> {
    let total: u64 = ranges.iter().map(|(next, end)| end.saturating_sub(*next)).sum();
    let mut origin = Origin::open(client, from, (0..).zip(ranges)).await?;
    let mut progress = Progress::new(Some(total));
    let mut stop = Stop::new()?;
    loop {
        let items = tokio::select! {
            items = origin.next() => items?,
            exit = stop.next() => return Ok(Some(exit)),
        };
        let Some(items) = items else { return Ok(None) };
        for item in items {
            match item {
                Item::Portion(portion) => filler.add(&portion).await?,
                Item::Omission(Omission::Deleted { partition, offsets }) => {
                    filler.skip(partition, offsets);
                }
                Item::Omission(other) => unreachable!("a running cluster has no {other:?}"),
            }
        }
        progress.update(filler.records, filler.records, filler.bytes);
    }
}
