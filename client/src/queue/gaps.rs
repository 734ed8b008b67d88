//! Records that were deleted before any worker got them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::{Offset, PartitionIndex, messages::QueueGap};
use tokio::sync::watch;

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
pub(super) struct Gaps {
    by_partition: Mutex<ByPartition>,
    /// Whether one has arrived since a call last returned. A leader reports a gap only once, so no call
    /// waits meanwhile. Older gaps end no wait, because an application need not take them.
    has_news: watch::Sender<bool>,
}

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
        self.has_news.send_replace(true);
    }

    pub(super) fn has_news(&self) -> bool {
        *self.has_news.borrow()
    }

    /// Returns once there is news, whichever fetch has brought it.
    pub(super) async fn news(&self) {
        drop(self.has_news.subscribe().wait_for(|has_news| *has_news).await);
    }

    pub(super) fn clear_news(&self) {
        self.has_news.send_replace(false);
    }

    fn lock(&self) -> MutexGuard<'_, ByPartition> {
        self.by_partition.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// The deleted jobs that [`Self::receive`] has learned of since the last call. A leader tells only
    /// one worker of the group, the next that asks for records.
    pub fn take_deleted_jobs(&self) -> Vec<DeletedJobs> {
        std::mem::take(&mut *self.0.gaps.lock()).into_values().collect()
    }
}
