//! Records that were deleted before any worker got them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::{Offset, PartitionIndex, messages::QueueGap};

use super::Queue;

/// Records that retention or a trim has deleted while they were waiting for a delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedJobs {
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    /// An upper bound: it may include the offsets of transaction markers and of aborted records.
    pub records: u64,
    /// All of them were below this offset.
    pub log_start_offset: Offset,
}

type ByPartition = BTreeMap<(Arc<str>, PartitionIndex), DeletedJobs>;

/// What leaders have reported, and the application has not taken yet.
#[derive(Debug, Default)]
pub(super) struct Gaps(Mutex<ByPartition>);

impl Gaps {
    pub(super) fn add(&self, topic: &Arc<str>, gap: QueueGap) {
        let QueueGap { records, log_start_offset, .. } = gap;
        let partition = gap.partition.partition;
        tracing::warn!(%topic, partition, records, "jobs were deleted before their delivery");
        let mut gaps = self.lock();
        let key = (Arc::clone(topic), partition);
        let records = records.saturating_add(gaps.get(&key).map_or(0, |earlier| earlier.records));
        let topic = Arc::clone(topic);
        gaps.insert(key, DeletedJobs { topic, partition, records, log_start_offset });
    }

    fn lock(&self) -> MutexGuard<'_, ByPartition> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// The deleted jobs that [`Self::receive`] has learned of since the last call. A leader tells only
    /// one worker of the group, the next that asks for records.
    pub fn take_deleted_jobs(&self) -> Vec<DeletedJobs> {
        std::mem::take(&mut *self.0.gaps.lock()).into_values().collect()
    }
}
