//! `tidemark topic copy`: copy a topic within a cluster or between clusters.

mod append;
mod selection;

use std::time::Instant;

use clap::Args;
use tidemark_client::Client;
use tidemark_protocol::{Offset, subject::transfer::Renaming};

use self::{
    append::{Appender, Timestamps},
    selection::{Selection, SelectionArgs},
};
use super::transfer::{
    Item, Omission, Portion, Transferred, Without,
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
/// command to resume without duplicates. Nothing else may write to TO until the copy completes. It waits for the
/// transactions that are open in FROM.
///
/// --offset, --partition and the filters choose some records, as for `tidemark consume`. The filters see the stored
/// bytes.
///
/// With --append, TO exists already and may be FROM. The records are added in one transaction, so all of them or
/// none are committed. They keep their partitions if both topics have the same number, and otherwise go by their keys.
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
  tidemark topic copy orders retry --offset @-2h:@-1h --grep timeout --append
  tidemark topic copy orders archive --set retention_ms=unlimited")]
pub(crate) struct CopyArgs {
    /// Name of the topic to copy
    #[arg(value_name = "FROM")]
    from: String,

    /// Name of the topic to create, or to append to
    #[arg(value_name = "TO")]
    to: String,

    /// Add the records to the existing topic TO
    #[arg(long, conflicts_with_all = ["set", "replication_factor"])]
    append: bool,

    /// Give the appended records the present time
    #[arg(long, requires = "append")]
    new_timestamps: bool,

    #[command(flatten)]
    selection: SelectionArgs,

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

/// Where the records of a copy go.
trait Sink {
    async fn add(&mut self, portion: &Portion, selection: &Selection) -> Result<(), CliError>;
    fn omit(&mut self, omission: Omission);
    /// The records and the bytes of this run.
    fn written(&self) -> (u64, u64);
}

impl Sink for Filler {
    async fn add(&mut self, portion: &Portion, selection: &Selection) -> Result<(), CliError> {
        self.add_where(portion, |record| selection.has(portion.partition, record)).await
    }

    fn omit(&mut self, omission: Omission) {
        match omission {
            Omission::Deleted { partition, offsets } => self.skip(partition, offsets),
            other @ Omission::Unsalvaged(_) => unreachable!("a running cluster has no {other:?}"),
        }
    }

    fn written(&self) -> (u64, u64) {
        (self.records, self.bytes)
    }
}

struct Discard;

impl Sink for Discard {
    fn add(&mut self, _: &Portion, _: &Selection) -> impl Future<Output = Result<(), CliError>> {
        std::future::ready(Ok(()))
    }

    fn omit(&mut self, _: Omission) {}

    fn written(&self) -> (u64, u64) {
        (0, 0)
    }
}

struct Copy<'a> {
    args: &'a CopyArgs,
    client: Client,
    target: Client,
    selection: Selection,
    report: Transferred,
}

pub(super) async fn run(session: &Session, args: CopyArgs) -> Result<Exit, CliError> {
    let chosen = super::settings(args.new.set.clone())?;
    let client = session.client().await?;
    let target = args.destination.clone().connect(session).await?.unwrap_or_else(|| client.clone());
    if args.from == args.to && client.cluster_id() == target.cluster_id() && !args.append {
        return Err(CliError::usage("a topic cannot be copied to itself"));
    }
    if args.from == args.to && client.cluster_id() == target.cluster_id() {
        args.selection.require_repeatable()?;
    }
    let source = Source::describe(&client, &args.from).await?;
    let selection = Selection::new(&client, &args.from, &source, &args.selection).await?;
    let verb = if args.append { "appended" } else { "copied" };
    let report = Transferred::new(verb, &args.from, &args.to, source.partitions.len());
    let mut copy = Copy { args: &args, client, target, selection, report };
    let began = Instant::now();
    let signal = if args.append {
        copy.append().await?
    } else {
        let plan = Plan {
            topic: args.to.clone(),
            origin: copy.selection.id.clone(),
            partitions: copy.selection.ranges.clone(),
            settings: source.required_settings(args.new.without)?,
            chosen,
            replication_factor: args.new.replication_factor,
            bounds: copy.selection.bounds(),
        };
        copy.fill(plan).await?
    };
    if let Some(exit) = signal {
        return Ok(exit);
    }
    copy.report.end(began);
    session.output.print(&copy.report)?;
    Ok(copy.report.verdict())
}

/// Each method that reads returns the exit code if a signal has stopped it.
impl Copy<'_> {
    async fn fill(&mut self, plan: Plan) -> Result<Option<Exit>, CliError> {
        let mut filler = Filler::prepare(&self.target, plan).await?;
        self.selection.resume(filler.plan());
        let ends = self.selection.ranges.iter().map(|(_, end)| *end);
        let ranges: Vec<_> = filler.positions().zip(ends).collect();
        self.carry_schemas(&ranges).await?;
        filler.begin().await?;
        if let Some(exit) = self.read(ranges, &mut filler).await? {
            filler.save().await?;
            output::note("interrupted; run the same command to resume");
            return Ok(Some(exit));
        }
        self.report.resumed = filler.is_resumed();
        self.report.records = filler.records;
        self.report.bytes = filler.bytes;
        self.report.omitted = filler.losses();
        filler.finish().await.map(|()| None)
    }

    async fn append(&mut self) -> Result<Option<Exit>, CliError> {
        let timestamps = if self.args.new_timestamps { Timestamps::New } else { Timestamps::Kept };
        let mut appender =
            Appender::open(&self.target, &self.args.to, &self.selection, timestamps).await?;
        if self.is_to_another_cluster() {
            self.carry_schemas(&self.selection.ranges).await?;
        }
        // The transaction begins with its first record, and must not stay open while it waits for one in FROM.
        let ranges = &self.selection.ranges;
        let last_offsets = ranges.iter().map(|&(next, end)| (end.saturating_sub(1).max(next), end));
        let outcome = match self.read(last_offsets.collect(), &mut Discard).await {
            Ok(None) => self.read(ranges.clone(), &mut appender).await,
            stopped => stopped,
        };
        match outcome {
            Ok(None) => appender.commit(&mut self.report).await.map(|()| None),
            stopped => {
                appender.abort().await;
                stopped.inspect(|_| output::note("interrupted; nothing was appended"))
            }
        }
    }

    fn is_to_another_cluster(&self) -> bool {
        self.client.cluster_id() != self.target.cluster_id()
    }

    async fn carry_schemas(&self, ranges: &[(Offset, Offset)]) -> Result<(), CliError> {
        let CopyArgs { from, to, new, .. } = self.args;
        if new.without.schemas {
            return Ok(());
        }
        // Within a cluster, the ids in the records mean the same anyway.
        let scanned = if self.is_to_another_cluster() { ranges.to_vec() } else { Vec::new() };
        let carried = schemas::read(&self.client, from, scanned).await?;
        let source = self.client.cluster_id();
        schemas::register(&self.target.admin(), &carried, &source, Renaming { from, to }).await
    }

    async fn read(
        &self,
        ranges: Vec<(Offset, Offset)>,
        sink: &mut impl Sink,
    ) -> Result<Option<Exit>, CliError> {
        let total: u64 = ranges.iter().map(|(next, end)| end.saturating_sub(*next)).sum();
        let mut origin = Origin::open(&self.client, &self.args.from, (0..).zip(ranges)).await?;
        let mut progress = Progress::new(Some(total));
        let mut passed = 0;
        let mut stop = Stop::new()?;
        loop {
            let items = tokio::select! {
                items = origin.next() => items?,
                exit = stop.next() => return Ok(Some(exit)),
            };
            let Some(items) = items else { return Ok(None) };
            for item in items {
                match item {
                    Item::Portion(portion) => {
                        passed += portion.batch.header.next_offset().saturating_sub(portion.from);
                        sink.add(&portion, &self.selection).await?;
                    }
                    Item::Omission(omission) => sink.omit(omission),
                }
            }
            let (records, bytes) = sink.written();
            progress.update(passed.min(total), records, bytes);
        }
    }
}
