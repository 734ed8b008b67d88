//! Reads the backup of a partition of an internal topic.

use std::ops::Range;

use tidemark_bucket::{
    CatalogTopic, Entry, Object, layout,
    restore::{Plan, Wanted, plan},
};
use tidemark_protocol::{Failure, Offset, PartitionIndex, TimestampMs, TopicPartition};

use super::Restore;
use crate::memory::Lease;

/// The objects of a partition as of a time, oldest first.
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
        (topic, partition): (&CatalogTopic, PartitionIndex),
        at_ms: Option<TimestampMs>,
        consequence: &str,
    ) -> Result<Self, Failure> {
        let Restore { broker, bucket, cluster_id, cut, report, .. } = restore;
        let dir = layout::partition(cluster_id, TopicPartition { topic_id: topic.id, partition });
        let bytes = bucket.object_bytes().try_into().unwrap_or(usize::MAX);
        let lease = broker.memory.bucket_writes.claim(bytes).await;
        let mut wanted = Wanted::default();
        (wanted.at_ms, wanted.cut_ms) = (at_ms, at_ms);
        wanted.number_min = topic.expected_manifest(cut, partition);
        let Plan { state, damage, .. } = Box::pin(plan(bucket, &dir, wanted)).await?;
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
