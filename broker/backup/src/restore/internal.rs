//! Reads the backup of a partition of an internal topic.

use std::ops::Range;

use futures_util::{StreamExt as _, stream};
use tidemark_bucket::{
    CatalogTopic, Entry, Object,
    consistent::ConsistentCut,
    layout,
    restore::{Plan, Wanted, plan},
    verify,
};
use tidemark_protocol::{
    Failure, Offset, PartitionIndex, TimestampMs, TopicPartition, messages::CutPosition,
};
use tidemark_runtime::memory::Lease;

use super::{Restore, coverage};

/// One step probes the objects of all partitions, so one at a time could take longer than its timeout.
const PROBES_IN_FLIGHT: usize = 30;

/// Which state of a partition is read.
#[derive(Clone, Copy)]
pub(super) enum AsOf<'a> {
    Newest,
    Time(TimestampMs),
    Cut(&'a ConsistentCut),
}

impl From<Option<TimestampMs>> for AsOf<'_> {
    fn from(at_ms: Option<TimestampMs>) -> Self {
        at_ms.map_or(Self::Newest, Self::Time)
    }
}

/// Reports what reading this topic as of a time or cut would find, except corrupt content.
pub(super) async fn survey(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    as_of: AsOf<'_>,
    consequence: &str,
) -> Result<(), Failure> {
    for partition in 0..topic.partitions {
        let entries = Reader::open(restore, topic, partition, as_of, consequence).await?.entries;
        let probing = stream::iter(entries)
            .map(|entry| async move { verify::probe(restore.bucket, &entry).await });
        let mut probed = probing.buffered(PROBES_IN_FLIGHT);
        while let Some(outcome) = probed.next().await {
            match outcome {
                Err(error) if error.is_damage() => restore.report.shortfall(consequence, error)?,
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

/// The objects of a partition, oldest first.
pub(super) struct Reader<'a> {
    restore: &'a Restore<'a>,
    /// What is missing if the partition is damaged.
    consequence: String,
    dir: String,
    start: Offset,
    entries: std::vec::IntoIter<Entry>,
    /// Whether an object has been left out.
    pub(super) has_skipped: bool,
    /// Whether the newest objects, or all, may be unknown.
    pub(super) has_damaged_manifest: bool,
    _lease: Lease,
}

impl<'a> Reader<'a> {
    pub(super) async fn open(
        restore: &'a Restore<'a>,
        topic: &CatalogTopic,
        partition: PartitionIndex,
        as_of: AsOf<'_>,
        consequence: &str,
    ) -> Result<Self, Failure> {
        let Restore { broker, bucket, cluster_id, cut, report, .. } = restore;
        let id = TopicPartition { topic_id: topic.id, partition };
        let dir = layout::partition(cluster_id, id);
        let bytes = bucket.object_bytes().try_into().unwrap_or(usize::MAX);
        let lease = broker.memory.bucket_writes.claim(bytes).await;
        let (mut wanted, empty) = (Wanted::default(), CutPosition::default());
        match as_of {
            AsOf::Newest => {}
            AsOf::Time(at_ms) => (wanted.at_ms, wanted.cut_ms) = (Some(at_ms), Some(at_ms)),
            AsOf::Cut(cut) => wanted.consistent = Some((cut, cut.position(id).unwrap_or(&empty))),
        }
        let is_uncopied = match as_of {
            AsOf::Cut(cut) => coverage::is_left_out_of(cut, topic),
            AsOf::Newest | AsOf::Time(_) => coverage::was_paused(restore, topic, wanted.at_ms),
        };
        if is_uncopied {
            report.doubt(format!("{consequence}: {} had `copy_to_bucket=false`", topic.name));
        }
        wanted.number_min = topic.expected_manifest(cut, partition);
        let Plan { state, damage, history_ms, reach, .. } =
            Box::pin(plan(bucket, &dir, wanted)).await?;
        match (as_of, history_ms) {
            (AsOf::Cut(_), Some(_)) => {
                report.shortfall(consequence, "the cut is older than `bucket_keep_deleted`")?;
            }
            (AsOf::Time(_), Some(_)) => report.doubt(format!(
                "{consequence}: the backup's history does not reach that far; see `bucket_keep_deleted`"
            )),
            // Otherwise the time is that of a cut, or of a topic's deletion.
            (AsOf::Time(at_ms), None) if restore.request.at_ms.is_some() => {
                coverage::check_internal(restore, topic, at_ms, reach, consequence);
            }
            _ => {}
        }
        // Compaction never moves the log start, so state was deleted: by the retention of a release up to
        // 0.4.0, or by a trim of corrupt records.
        if state.start > 0 {
            report
                .doubt(format!("{consequence}: the oldest records of {} were deleted", topic.name));
        }
        let mut has_damaged_manifest = damage.is_some();
        if let Some(damage) = damage {
            report.shortfall(consequence, damage)?;
        }
        let entries = match bucket.entries(&state).await {
            Err(error) if error.is_damage() => {
                has_damaged_manifest = true;
                report.shortfall(consequence, error).map(|()| Vec::new())?
            }
            outcome => outcome?,
        };
        Ok(Self {
            restore,
            consequence: consequence.to_owned(),
            dir,
            start: state.start,
            entries: entries.into_iter(),
            has_skipped: false,
            has_damaged_manifest,
            _lease: lease,
        })
    }

    /// The next intact object, and the offsets in it that count.
    pub(super) async fn next(&mut self) -> Result<Option<(Object, Range<Offset>)>, Failure> {
        for entry in self.entries.by_ref() {
            match self.restore.bucket.object(&self.dir, &entry).await {
                Ok(object) => return Ok(Some((object, entry.base.max(self.start)..entry.end))),
                Err(error) if error.is_damage() => {
                    self.restore.report.shortfall(&self.consequence, error)?;
                    self.has_skipped = true;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}
