//! State that a producer's callers share with its sender.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError, RwLock, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use tidemark_protocol::messages::ProducerIdentity;
use tokio::sync::{Notify, Semaphore};

use super::{
    batch::QueuedBatch,
    config::ProducerConfig,
    delivery::BatchReceipt,
    identity::Identity,
    queue::{PartitionQueue, SenderSignal},
    topics::TopicQueues,
};
use crate::{cluster::Cluster, error::ProduceError, telemetry};

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) cluster: Arc<Cluster>,
    pub(super) config: Arc<ProducerConfig>,
    /// Free bytes of the buffer, one permit each. Closed when the sender has ended.
    pub(super) room: Semaphore,
    /// Wakes the sender.
    pub(super) wake: Notify,
    topics: RwLock<HashMap<Arc<str>, Arc<TopicQueues>>>,
    /// Queues of deleted topics and partitions. The sender keeps them alive until they are empty.
    orphans: Mutex<Vec<Weak<PartitionQueue>>>,
    /// Queues that have batches to send and are not in the sender's list yet. Each is here at most
    /// once.
    arrivals: Mutex<Vec<Arc<PartitionQueue>>>,
    /// How many callers wait for buffer space or for a flush. Unless 0, batches do not linger.
    linger_skips: AtomicUsize,
    /// The first failure since the last flush.
    failure: Mutex<Option<ProduceError>>,
    pub(super) identity: Identity,
    /// If set, all batches are part of transactions.
    pub(super) transactional_id: Option<Arc<str>>,
}

impl Shared {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        config: ProducerConfig,
        transactional_id: Option<Arc<str>>,
    ) -> Self {
        Self {
            cluster,
            room: Semaphore::new(config.buffer_bytes),
            config: Arc::new(config),
            wake: Notify::new(),
            topics: RwLock::default(),
            orphans: Mutex::default(),
            arrivals: Mutex::default(),
            linger_skips: AtomicUsize::new(0),
            failure: Mutex::default(),
            identity: Identity::default(),
            transactional_id,
        }
    }

    pub(super) fn is_transactional(&self) -> bool {
        self.transactional_id.is_some()
    }

    /// Makes all partitions count from 0 under this identity. No batch may be in flight.
    pub(super) fn begin_as(&self, producer: ProducerIdentity) {
        self.identity.set(producer);
        for queue in self.queues() {
            queue.forget_count();
        }
    }

    /// Fails all batches that were not sent yet.
    pub(super) fn abandon_queued(&self, error: &ProduceError) {
        for queue in self.queues() {
            queue.drain(|batches| self.fail(batches, error));
        }
        self.wake.notify_one();
    }

    pub(super) fn topic(&self, name: &str) -> Option<Arc<TopicQueues>> {
        self.topics.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// All queues that may have undelivered batches, also those of deleted topics.
    pub(super) fn queues(&self) -> Vec<Arc<PartitionQueue>> {
        let topics = self.topics.read().unwrap_or_else(PoisonError::into_inner);
        let known = topics.values().flat_map(|topic| topic.queues()).cloned();
        let orphans = self.orphans.lock().unwrap_or_else(PoisonError::into_inner);
        known.chain(orphans.iter().filter_map(Weak::upgrade)).collect()
    }

    pub(super) fn topic_names(&self) -> Vec<Arc<str>> {
        self.topics.read().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect()
    }

    /// Sets a topic's partition count and returns its queues.
    pub(super) fn set_partitions(&self, name: &Arc<str>, partitions: u32) -> Arc<TopicQueues> {
        let mut topics = self.topics.write().unwrap_or_else(PoisonError::into_inner);
        match topics.get(name) {
            Some(known) if known.partition_count() == partitions => known.clone(),
            Some(known) => {
                if partitions < known.partition_count() {
                    self.renew_identity();
                    self.orphan(&known.queues()[partitions as usize..]);
                }
                let grown = Arc::new(known.with_partitions(partitions));
                topics.insert(name.clone(), grown.clone());
                grown
            }
            None => {
                let new = Arc::new(TopicQueues::new(name.clone(), partitions));
                topics.insert(name.clone(), new.clone());
                new
            }
        }
    }

    pub(super) fn forget_topic(&self, name: &str) {
        self.renew_identity();
        let mut topics = self.topics.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(topic) = topics.remove(name) {
            self.orphan(topic.queues());
        }
    }

    /// Keeps queues whose topic or partition was deleted. Called under the lock of `topics`, so
    /// that a concurrent flush finds every queue in one of the two places.
    fn orphan(&self, queues: &[Arc<PartitionQueue>]) {
        let mut orphans = self.orphans.lock().unwrap_or_else(PoisonError::into_inner);
        orphans.retain(|queue| queue.strong_count() > 0);
        orphans.extend(queues.iter().map(Arc::downgrade));
    }

    /// See [`Identity::renew`]. A transactional producer gets a new epoch with every transaction
    /// anyway.
    pub(super) fn renew_identity(&self) {
        if !self.is_transactional() {
            self.identity.renew();
        }
    }

    pub(super) fn signal_sender(&self, queue: &Arc<PartitionQueue>, tell: SenderSignal) {
        match tell {
            SenderSignal::Nothing => return,
            SenderSignal::Closed => {}
            SenderSignal::List => {
                let mut arrivals = self.arrivals.lock().unwrap_or_else(PoisonError::into_inner);
                arrivals.push(queue.clone());
            }
        }
        self.wake.notify_one();
    }

    pub(super) fn take_arrivals(&self) -> Vec<Arc<PartitionQueue>> {
        std::mem::take(&mut *self.arrivals.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn skips_linger(&self) -> bool {
        self.linger_skips.load(Ordering::Acquire) > 0
    }

    /// Makes the sender send batches without lingering until the guard is dropped.
    pub(super) fn skip_linger(&self) -> SkipLinger<'_> {
        self.linger_skips.fetch_add(1, Ordering::AcqRel);
        self.wake.notify_one();
        SkipLinger(self)
    }

    /// Fails batches that were not written, and frees their buffer space.
    pub(super) fn fail(&self, batches: &[QueuedBatch], error: &ProduceError) {
        if batches.is_empty() {
            return;
        }
        let records: u32 = batches.iter().map(|batch| batch.record_count).sum();
        tracing::debug!(%error, records, "records were not delivered");
        telemetry::undelivered(records);
        self.note_failure(error);
        for batch in batches {
            batch.outcome.set(Err(error.clone()));
        }
        self.free_buffer(batches);
    }

    /// Settles a batch that was written, and frees its buffer space.
    pub(super) fn written(&self, batch: &QueuedBatch, receipt: BatchReceipt) {
        batch.outcome.set(Ok(receipt));
        self.room.add_permits(batch.charged_bytes);
    }

    /// Keeps the first failure for the next flush. Call it before you set the outcome, so that a
    /// flush that sees the outcome also sees the failure.
    pub(super) fn note_failure(&self, error: &ProduceError) {
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        failure.get_or_insert_with(|| error.clone());
    }

    pub(super) fn take_failure(&self) -> Option<ProduceError> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Frees the buffer space of batches that have an outcome.
    pub(super) fn free_buffer(&self, batches: &[QueuedBatch]) {
        self.room.add_permits(batches.iter().map(|batch| batch.charged_bytes).sum());
    }
}

/// The guard that [`Shared::skip_linger`] returns.
#[derive(Debug)]
pub(super) struct SkipLinger<'a>(&'a Shared);

impl Drop for SkipLinger<'_> {
    fn drop(&mut self) {
        self.0.linger_skips.fetch_sub(1, Ordering::AcqRel);
    }
}
