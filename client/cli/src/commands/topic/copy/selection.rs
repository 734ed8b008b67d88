//! The part of a topic that is copied: a range, some partitions and a filter, as `consume` has them.

use clap::Args;
use tidemark_client::{Client, Isolation};
use tidemark_protocol::{Offset, PartitionIndex, batch::Record, messages::state_digest};

use crate::{
    commands::{
        consume::{self, Filter, FilterArgs},
        topic::transfer::{
            fill::{Bounds, Plan},
            source::Source,
        },
    },
    exit::{CliError, Exit},
    position::{Point, Range},
    session,
};

#[derive(Debug, Args)]
pub(super) struct SelectionArgs {
    /// Where to start and stop, as for `tidemark consume`: an offset, a time, or a range [default: all]
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    offset: Option<String>,

    /// Only these partitions, separated by commas [default: all]
    #[arg(short, long, value_name = "PARTITIONS", value_delimiter = ',')]
    partition: Vec<PartitionIndex>,

    #[command(flatten)]
    filter: FilterArgs,
}

impl SelectionArgs {
    /// For a copy to its own topic. An interrupted one moves the end, with records that are aborted.
    pub(super) fn require_repeatable(&self) -> Result<(), CliError> {
        let range = Range::parse(self.offset.as_deref().unwrap_or("start"), session::now_ms())?;
        if [range.from, range.to]
            .into_iter()
            .flatten()
            .any(|point| matches!(point, Point::Minus(_)))
        {
            return Err(CliError::usage(
                "an offset relative to the end cannot be used when FROM and TO are the same topic",
            )
            .with_hint(
                "use absolute offsets or times; `tidemark topic describe` shows the end offsets",
            ));
        }
        Ok(())
    }
}

pub(super) struct Selection {
    /// For each partition the first offset, and the first one that is not copied.
    pub(super) ranges: Vec<(Offset, Offset)>,
    /// Tells this part of this topic from all others, so that no other copy resumes this one.
    pub(super) id: String,
    filter: Filter,
    is_whole: bool,
}

impl Selection {
    pub(super) async fn new(
        client: &Client,
        topic: &str,
        source: &Source,
        args: &SelectionArgs,
    ) -> Result<Self, CliError> {
        let filter = Filter::new(&args.filter)?;
        let mut ranges = source.partitions.clone();
        if args.offset.is_none() && args.partition.is_empty() && filter.passes_all() {
            return Ok(Self { ranges, id: source.id.clone(), filter, is_whole: true });
        }
        let all: Vec<PartitionIndex> = (0..).take(ranges.len()).collect();
        if let Some(missing) = args.partition.iter().find(|index| !all.contains(index)) {
            let message = format!("{topic} has no partition {missing}: it has {}", all.len());
            return Err(CliError::new(Exit::NotFound, message));
        }
        let range = Range::parse(args.offset.as_deref().unwrap_or("start"), session::now_ms())?;
        let admin = client.admin().with_isolation(Isolation::ReadUncommitted);
        let extents = consume::extents(&admin, topic, &all, range).await?;
        for ((index, extent), chosen) in all.iter().zip(&extents).zip(&mut ranges) {
            let (from, to) = range.resolve(extent);
            let from = from.min(extent.end);
            let is_chosen = args.partition.is_empty() || args.partition.contains(index);
            *chosen = (
                from,
                if is_chosen { to.unwrap_or(extent.end).clamp(from, extent.end) } else { from },
            );
        }
        let digest = state_digest(&(&args.offset, &args.partition, args.filter.identity()));
        Ok(Self { ranges, id: format!("{digest:016x}/{}", source.id), filter, is_whole: false })
    }

    pub(super) fn bounds(&self) -> Option<Bounds> {
        (!self.is_whole).then_some(Bounds { before_ms: self.filter.before_ms })
    }

    /// Takes over what the first run has made of relative times.
    pub(super) fn resume(&mut self, plan: &Plan) {
        self.ranges.clone_from(&plan.partitions);
        self.filter.before_ms = plan.bounds.and_then(|bounds| bounds.before_ms);
    }

    /// For a record at or above the start of its range. The range may end within a batch.
    pub(super) fn has(&self, partition: PartitionIndex, record: &Record) -> bool {
        record.offset < self.ranges[partition as usize].1 && self.filter.passes(record)
    }
}
