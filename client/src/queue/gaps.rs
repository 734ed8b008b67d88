//! Records that were deleted before any worker got them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::{
    BrokerId, Offset, PartitionIndex, TopicPartition, messages::QueueGap, queue::report_lease,
};
use tokio::sync::watch;

use super::{Queue, QueueBatch, QueueReceipt, receive::Routes};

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

/// What [`Queue::relay`] returns. Pass all of it on to the same worker.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Relayed {
    pub batches: Vec<QueueBatch>,
    /// At most one for each partition.
    pub deleted: Vec<RelayedReport>,
}

/// A report of deleted jobs that no worker has confirmed. It includes the earlier unconfirmed ones.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RelayedReport {
    pub jobs: DeletedJobs,
    /// Accepting it confirms the report. So does acknowledging a record of the same partition that came
    /// with the report.
    pub receipt: QueueReceipt,
    /// Whether this queue sees the report for the first time. Only then does it end a wait.
    pub(super) is_new: bool,
}

/// What leaders have reported. A leader repeats a gap until a worker confirms it in a fetch.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    state: Mutex<State>,
    /// Whether a gap has arrived since a call last returned, in which case no call waits. Older
    /// gaps end no wait, because an application need not take them.
    has_news: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    /// What the application has not taken yet.
    untaken: BTreeMap<(Arc<str>, PartitionIndex), DeletedJobs>,
    /// The last report for each partition, until its leader has the confirmation.
    unconfirmed: BTreeMap<TopicPartition, Report>,
    /// The last relayed report for each partition.
    relayed: BTreeMap<TopicPartition, QueueGap>,
}

#[derive(Debug)]
struct Report {
    gap: QueueGap,
    /// A report that has reached only an abandoned fetch must not be confirmed.
    is_confirmable: bool,
}

impl Gaps {
    pub(super) fn add(&self, topic: &Arc<str>, gap: QueueGap) {
        let mut state = self.lock();
        if state.unconfirmed.get(&gap.partition).is_some_and(|report| report.gap == gap) {
            return;
        }
        state.unconfirmed.insert(gap.partition, Report { gap, is_confirmable: false });
        let QueueGap { records, log_start_offset, .. } = gap;
        let partition = gap.partition.partition;
        tracing::warn!(%topic, partition, records, "jobs were deleted before their delivery");
        let key = (Arc::clone(topic), partition);
        let earlier = state.untaken.get(&key).map_or(0, |earlier| earlier.records);
        let records = records.saturating_add(earlier);
        let topic = Arc::clone(topic);
        state.untaken.insert(key, DeletedJobs { topic, partition, records, log_start_offset });
        self.has_news.send_replace(true);
    }

    pub(super) fn relay(&self, topic: &Arc<str>, broker: BrokerId, gap: QueueGap) -> RelayedReport {
        let QueueGap { partition: id, records, log_start_offset, .. } = gap;
        let is_new = self.lock().relayed.insert(id, gap) != Some(gap);
        let offset = log_start_offset.saturating_sub(1);
        let receipt = QueueReceipt { broker, partition: id, offset, lease: report_lease(records) };
        let topic = Arc::clone(topic);
        let jobs = DeletedJobs { topic, partition: id.partition, records, log_start_offset };
        RelayedReport { jobs, receipt, is_new }
    }

    /// Lets the next fetches confirm all reports so far.
    pub(super) fn allow_confirmation(&self) {
        self.lock().unconfirmed.values_mut().for_each(|report| report.is_confirmable = true);
    }

    /// The gaps that a fetch from this broker confirms.
    pub(super) fn confirmations(&self, routes: &Routes, broker: BrokerId) -> Vec<QueueGap> {
        let is_led_by_broker = |id: TopicPartition| {
            let topic = routes.topics.get(&id.topic_id);
            topic.and_then(|topic| topic.leaders().nth(id.partition as usize)) == Some(Some(broker))
        };
        let state = self.lock();
        let confirmable = state.unconfirmed.values().filter(|report| report.is_confirmable);
        confirmable.map(|report| report.gap).filter(|gap| is_led_by_broker(gap.partition)).collect()
    }

    /// Forgets the reports whose confirmations a leader has answered.
    pub(super) fn confirmed(&self, gaps: &[QueueGap]) {
        self.lock().unconfirmed.retain(|_, report| !gaps.contains(&report.gap));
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
        self.allow_confirmation();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// The deleted jobs that [`Self::receive`] has learned of since the last call. A leader tells the
    /// workers that ask for records until one has confirmed the report, so several may learn of the same jobs.
    pub fn take_deleted_jobs(&self) -> Vec<DeletedJobs> {
        std::mem::take(&mut self.0.gaps.lock().untaken).into_values().collect()
    }
}
