//! Reads the backup of a partition of an internal topic.

use std::ops::Range;

use futures_util::{StreamExt as _, stream};
use tidemark_bucket::{
    CatalogTopic, Entry, Object, layout,
    restore::{End, Plan, plan},
    verify,
};
use tidemark_protocol::{Failure, Offset, PartitionIndex, TopicPartition};
use tidemark_runtime::memory::Lease;

use super::{
    Restore,
    plan::Basis,
    verdict::{self, Extent, Internal, Lack, Shortfall},
};

/// The number of objects that are probed concurrently. One step probes the objects of all
/// partitions, and doing that one at a time could exceed its timeout.
const PROBES_IN_FLIGHT: usize = 30;

/// Which state of a partition is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct AsOf<'a> {
    basis: Basis<'a>,
    end: End,
}

impl<'a> AsOf<'a> {
    pub(super) const NEWEST: Self = Self { basis: Basis::Newest, end: End::Newest };

    pub(super) fn basis(basis: Basis<'a>) -> Self {
        Self { basis, end: basis.end() }
    }

    /// As of the wanted time, or else the newest.
    pub(super) fn wanted_time(restore: &Restore<'a>) -> Self {
        let at_time = |_| Self { basis: restore.plan.basis(), end: restore.plan.extended_end() };
        restore.request.at_ms.map_or(Self::NEWEST, at_time)
    }
}

fn report(restore: &Restore<'_>, state: Internal, lack: Lack) -> Result<(), Failure> {
    restore.report.add(&Shortfall::Internal { state, lack })
}

/// Reports what reading this topic as of a time or cut would find, except corrupt content.
pub(super) async fn survey(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    as_of: AsOf<'_>,
    kind: Internal,
) -> Result<(), Failure> {
    for partition in 0..topic.partitions {
        let entries = Reader::open(restore, topic, partition, as_of, kind).await?.entries;
        let probing = stream::iter(entries)
            .map(|entry| async move { verify::probe(restore.bucket, &entry).await });
        let mut probed = probing.buffered(PROBES_IN_FLIGHT);
        while let Some(outcome) = probed.next().await {
            match outcome {
                Err(error) if error.is_damage() => {
                    report(restore, kind, Lack::Damage(error.to_string()))?;
                }
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

/// The objects of a partition, oldest first.
pub(super) struct Reader<'a> {
    restore: &'a Restore<'a>,
    kind: Internal,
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
        kind: Internal,
    ) -> Result<Self, Failure> {
        let Restore { broker, bucket, cluster_id, request, .. } = restore;
        let id = TopicPartition { topic_id: topic.id, partition };
        let dir = layout::partition(cluster_id, id);
        let bytes = bucket.object_bytes().try_into().unwrap_or(usize::MAX);
        let lease = broker.memory.bucket_writes.claim(bytes).await;
        let wanted = restore.plan.wanted(id, as_of.basis, as_of.end);
        let Plan { state, damage, history_ms, reach, .. } =
            Box::pin(plan(bucket, &dir, wanted)).await?;
        let cut = as_of.basis.cut();
        let mut has_damaged_manifest = damage.is_some();
        let lack = if let Some(damage) = damage {
            Some(Lack::Damage(damage.to_string()))
        } else if !topic.is_copied() || cut.is_some_and(|cut| cut.leaves_out(topic.id)) {
            Some(Lack::NotCopied)
        } else if history_ms.is_some() {
            Some(Lack::History)
        } else if state.start > 0 {
            // Compaction never moves the log start, so retention or a trim has deleted records.
            Some(Lack::OldestDeleted)
        } else if as_of.end == restore.plan.end() && as_of.end != End::Cut {
            let extent = Extent { id, end: state.end, reach, has_manifest: state.number > 0 };
            let reach = extent.reach(restore.plan, cut.or(restore.plan.cut.as_ref()), None);
            verdict::of_reaches(restore.plan, request.at_ms, [reach].into_iter())
        } else {
            None
        };
        lack.map_or(Ok(()), |lack| report(restore, kind, lack))?;
        let entries = match bucket.entries(&state).await {
            Err(error) if error.is_damage() => {
                has_damaged_manifest = true;
                report(restore, kind, Lack::Damage(error.to_string())).map(|()| Vec::new())?
            }
            outcome => outcome?,
        };
        Ok(Self {
            restore,
            kind,
            dir,
            start: state.start,
            entries: entries.into_iter(),
            has_skipped: false,
            has_damaged_manifest,
            _lease: lease,
        })
    }

    /// Reports that an object is left out.
    pub(super) fn skip(&mut self, why: String) -> Result<(), Failure> {
        self.has_skipped = true;
        report(self.restore, self.kind, Lack::Damage(why))
    }

    /// The next intact object, and the offsets in it that count.
    pub(super) async fn next(&mut self) -> Result<Option<(Object, Range<Offset>)>, Failure> {
        while let Some(entry) = self.entries.next() {
            match self.restore.bucket.object(&self.dir, &entry).await {
                Ok(object) => return Ok(Some((object, entry.base.max(self.start)..entry.end))),
                Err(error) if error.is_damage() => {
                    self.skip(error.to_string())?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}
