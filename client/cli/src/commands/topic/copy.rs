//! `tidemark topic copy`: copy a topic within a cluster or between clusters.

use std::time::Instant;

use clap::Args;
use tidemark_client::Client;
use tidemark_protocol::{Offset, messages::TopicSettings};

use super::transfer::{
    Transferred,
    fill::{Filler, Plan},
    origin::Origin,
};
use crate::{
    commands::consume::extents,
    exit::{CliError, Exit},
    format::{output, progress::Progress, quantity},
    position::Range,
    session::{self, Session},
    stop::Stop,
    target::Destination,
};

/// Beginnings of the later settings for timestamps and compaction.
const ADDED_SETTINGS: [&str; 3] = ["message_timestamp_", "max_compaction_lag", "min_cleanable"];

/// Copy a topic with its settings, partitions, keys, headers and timestamps
///
/// Copies the records currently in FROM to a new topic TO. If the copy is interrupted, run the same
/// command to resume without duplicates. Nothing else may write to TO until the copy completes.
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
}

pub(super) async fn run(session: &Session, args: CopyArgs) -> Result<Exit, CliError> {
    let chosen = super::settings(args.new.set)?;
    let client = session.client().await?;
    let target = args.destination.connect(session).await?.unwrap_or_else(|| client.clone());
    if args.from == args.to && client.cluster_id() == target.cluster_id() {
        return Err(CliError::usage("a topic cannot be copied to itself"));
    }
    let origin = describe(&client, &args.from).await?;
    let partitions = origin.partitions.clone();
    let plan = Plan {
        topic: args.to.clone(),
        origin: origin.id,
        partitions: origin.partitions,
        settings: origin.settings,
        chosen,
        replication_factor: args.new.replication_factor,
    };
    let mut filler = Filler::open(&target, plan).await?;
    let mut report = Transferred::new("copied", &args.from, &args.to, partitions.len());
    report.resumed = filler.is_resumed();
    let stopped = copy(&client, &args.from, &partitions, &mut filler, &mut report).await?;
    if let Some(exit) = stopped {
        filler.save().await?;
        output::note("interrupted; run the same command to resume");
        return Ok(exit);
    }
    filler.finish().await?;
    session.output.print(&report)?;
    Ok(Exit::Success)
}

/// A topic as others need it to make a copy.
#[derive(Debug)]
pub(super) struct Described {
    /// Tells the topic from all others, in all clusters.
    pub(super) id: String,
    pub(super) settings: TopicSettings,
    /// For each partition its first offset, and the offset after its last one.
    pub(super) partitions: Vec<(Offset, Offset)>,
}

pub(super) async fn describe(client: &Client, name: &str) -> Result<Described, CliError> {
    client.check_advertised().await?;
    let admin = client.admin();
    let topic = session::topic(&admin, name).await?;
    // There are some for each topic, but only for those who may see them.
    let described = admin.describe_topic(name).await?.settings;
    if described.is_empty() {
        output::note(format!(
            "not authorized to read the settings of `{name}`, so the copy uses the defaults; an \
             administrator can allow it with `tidemark user grant USER --allow 'describe-configs \
             topic {name}'`"
        ));
    }
    // The metadata lacks these settings.
    let mut settings = topic.settings;
    let is_added = |name: &str| ADDED_SETTINGS.iter().any(|beginning| name.starts_with(beginning));
    let added = described.into_iter().filter(|it| is_added(&it.name) && it.source != "default");
    settings.extend(added.map(|it| (it.name, it.value)));
    let partitions: Vec<_> = (0..).take(topic.partitions.len()).collect();
    let extents = extents(&admin, name, &partitions, Range::default()).await?;
    Ok(Described {
        id: format!("{}/{}", client.cluster_id(), topic.id),
        settings,
        partitions: extents.iter().map(|extent| (extent.start, extent.end)).collect(),
    })
}

/// Returns the exit code if a signal stopped it.
async fn copy(
    client: &Client,
    from: &str,
    partitions: &[(Offset, Offset)],
    filler: &mut Filler,
    report: &mut Transferred,
) -> Result<Option<Exit>, CliError> {
    let began = Instant::now();
    let positions: Vec<Offset> = filler.positions().collect();
    let ranges = positions.iter().zip(partitions).map(|(next, (_, end))| (*next, *end));
    let total: u64 = ranges.clone().map(|(next, end)| end.saturating_sub(next)).sum();
    let mut origin = Origin::open(client, from, (0..).zip(ranges)).await?;
    let mut progress = Progress::new(Some(total));
    let mut stop = Stop::new()?;
    let mut is_told = false;
    loop {
        let portions = tokio::select! {
            portions = origin.next() => portions?,
            exit = stop.next() => return Ok(Some(exit)),
        };
        let Some(portions) = portions else { break };
        if portions.is_empty() && !std::mem::replace(&mut is_told, true) {
            output::note("waiting for records; `tidemark txn list` shows open transactions");
        }
        for portion in portions {
            filler.add(&portion).await?;
        }
        progress.update(filler.records, filler.records, filler.bytes);
    }
    tell_lost(origin.lost);
    (report.records, report.bytes) = (filler.records, filler.bytes);
    report.end(began);
    Ok(None)
}

/// Says what retention has deleted before it was read.
pub(super) fn tell_lost(lost: u64) {
    if lost > 0 {
        let lost = quantity::counted(lost, "record");
        output::note(format_args!("warning: {lost} were deleted before they could be read"));
    }
}
