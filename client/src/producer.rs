//! The producer: accumulates records into batches, sends them, and reports each record's outcome.
//!
//! A record is copied once, into its partition's open batch. A sender task builds per-broker
//! requests from the batches that are ready. While a partition has a request in flight, its next
//! batches fill up, so batches grow with the load and a lone record does not wait. A request may
//! carry several batches per partition, so one in-flight request per partition keeps a fast link
//! busy and preserves ordering across retries.

mod batch;
mod config;
mod delivery;
mod dispatch;
mod identity;
mod queue;
mod request;
mod sender;
mod shared;
mod topics;
mod transactional;

use std::{sync::Arc, time::Duration};

use tidemark_protocol::{
    api::Api,
    limits::{BATCH_BYTES_MAX, RECORD_HEADERS_MAX},
};
use tokio::{
    sync::{AcquireError, TryAcquireError},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::Cluster,
    error::{ProduceError, RequestError},
    record::ProducerRecord,
    tasks,
};
pub use config::ProducerConfig;
pub use delivery::Delivery;
use shared::Shared;
use topics::TopicQueues;
pub use transactional::{TransactionError, TransactionalConfig, TransactionalProducer};

/// [`Producer::obstacle`] reports a request that has no answer after this time.
const UNANSWERED_AFTER: Duration = Duration::from_secs(1);
/// Bytes of a batch's header.
const BATCH_OVERHEAD_BYTES: usize = 61;

/// Writes records to topics. Made by [`crate::Client::producer`].
///
/// Clones are cheap, and share one buffer. Records that one task sends to a partition are written in that
/// order. If the broker refuses a record, as one without a key in a compacted topic, only that record fails.
///
/// # When a leader fails
/// The producer finds the new leader and sends the records again, in the same order. It cannot know
/// whether the old leader carried out a request whose answer was lost. The outcome of such a
/// request is *indeterminate*: the connection was lost or silent after sending, or the broker
/// answered `Timeout` or `NotEnoughReplicasAfterAppend`.
///
/// With [`ProducerConfig::idempotent`] (the default) that does no harm: batches are numbered, and
/// brokers recognize a batch that they have already. Every record is written once. Only if
/// [`ProducerConfig::delivery_timeout`] ends the attempts is it unknown whether the record was
/// written: [`ProduceError::is_indeterminate`] is true. Later records are not affected, and nothing
/// is written twice.
///
/// Without idempotence, [`ProducerConfig::retry_indeterminate`] decides:
///
/// - `true` (the default): at least once. The producer sends the batches again, before any later
///   ones. If the first attempt was carried out as well, readers see a run of records twice, as in
///   `1 2 3 1 2 3 4`; records that appear for the first time are always in order.
/// - `false`: at most once. The records fail with an indeterminate error, and later ones follow.
///
/// After any other failure nothing was written, and sending again writes each record once.
///
/// # Examples
///
/// ```
/// # use tidemark_client::{Client, ClientConfig, NewTopic};
/// # use tidemark_fake::FakeBroker;
/// use tidemark_client::{ProducerConfig, ProducerRecord};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let broker = FakeBroker::start().await?;
/// # let client = Client::connect(ClientConfig::new(broker.address())).await?;
/// # client.admin().create_topic(NewTopic::new("orders")).await?;
/// let producer = client.producer(ProducerConfig::default());
/// // `send` returns when the record is in the buffer; what it returns resolves when it is safe.
/// let delivery = producer.send(ProducerRecord::to("orders").key("42").value("two teas")).await?;
/// let delivered = delivery.await?;
/// assert_eq!(delivered.offset, Some(0));
/// producer.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Producer {
    shared: Arc<Shared>,
    sender: Arc<SenderTask>,
}

/// Stops the sender when the last clone of its producer is gone.
#[derive(Debug)]
struct SenderTask {
    shared: Arc<Shared>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Producer {
    pub(crate) fn start(cluster: Arc<Cluster>, config: ProducerConfig) -> Self {
        Self::start_as(cluster, config, None)
    }

    /// With a transactional id, every batch is part of a transaction.
    fn start_as(
        cluster: Arc<Cluster>,
        mut config: ProducerConfig,
        transactional_id: Option<Arc<str>>,
    ) -> Self {
        config.batch_bytes = config.batch_bytes.min(BATCH_BYTES_MAX);
        config.request_bytes = config.request_bytes.min(BATCH_BYTES_MAX);
        config.max_in_flight = config.max_in_flight.max(1);
        let shared = Arc::new(Shared::new(cluster, config, transactional_id));
        let stop = CancellationToken::new();
        let sending = sender::run(shared.clone(), stop.clone());
        let task = tasks::spawn("producer-sender", "", sending);
        Self { sender: Arc::new(SenderTask { shared: shared.clone(), stop, task }), shared }
    }

    /// Puts a record into the buffer, and waits while the buffer is full. The first record for a
    /// topic also waits for the topic's metadata.
    ///
    /// The returned [`Delivery`] is a future that resolves when the broker has acknowledged the
    /// record, or its delivery has failed. If the future of `send` itself is dropped before it is
    /// ready, the record was not accepted.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ProduceError> {
        let bytes = self.bytes_of(&record)?;
        let topic = match self.shared.topic(&record.topic) {
            Some(topic) => topic,
            None => self.look_up(&record.topic).await?,
        };
        self.reserve(bytes).await.map_err(|_| ProduceError::Closed)?;
        self.accept(&topic, &record, bytes)
    }

    /// Puts a record into the buffer if that is possible without waiting. Otherwise returns the
    /// record with [`ProduceError::WouldBlock`]. So it does for every record of a topic until
    /// [`Producer::send`] has looked that topic up.
    pub fn try_send(&self, record: ProducerRecord) -> Result<Delivery, TrySendError> {
        self.try_accept(&record).map_err(|error| TrySendError { record: Box::new(record), error })
    }

    /// Waits until every record accepted before this call is delivered or has failed. Meanwhile
    /// batches are sent without [`linger`](ProducerConfig::linger).
    ///
    /// # Errors
    /// The first failure since the last flush, even if the record's own [`Delivery`] reported it
    /// already.
    pub async fn flush(&self) -> Result<(), ProduceError> {
        let guard = self.shared.skip_linger();
        for queue in self.shared.queues() {
            for outcome in queue.outcomes() {
                outcome.settled().await;
            }
        }
        drop(guard);
        self.shared.take_failure().map_or(Ok(()), Err)
    }

    /// Tells why the oldest undelivered records are still waiting, and for how long: the failure of
    /// an attempt that is being retried (no leader, too few in-sync replicas, a full disk), or a
    /// broker that has not answered for a second. `None`: nothing is wrong.
    pub fn obstacle(&self) -> Option<(Duration, ProduceError)> {
        let obstacles = self.shared.queues().into_iter().filter_map(|queue| {
            let oldest = queue.oldest()?;
            let waited = oldest.opened.elapsed();
            let source = match oldest.last_error {
                Some(error) => (*error).clone(),
                None if oldest.is_sent && waited >= UNANSWERED_AFTER => unanswered(waited),
                None => return None,
            };
            let topic = queue.topic.clone();
            let partition = queue.partition;
            let maybe_written = oldest.maybe_written || oldest.is_sent;
            Some((waited, ProduceError::Request { topic, partition, source, maybe_written }))
        });
        obstacles.max_by_key(|(waited, _)| *waited)
    }

    /// Flushes, and then stops the sender unless the producer has other clones. Errors are those of [`Producer::flush`].
    pub async fn close(self) -> Result<(), ProduceError> {
        let flushed = self.flush().await;
        if let Some(mut sender) = Arc::into_inner(self.sender) {
            sender.stop.cancel();
            // If the sender has panicked, the flush has failed already.
            drop((&mut sender.task).await);
        }
        flushed
    }

    fn try_accept(&self, record: &ProducerRecord) -> Result<Delivery, ProduceError> {
        let bytes = self.bytes_of(record)?;
        let topic = self.shared.topic(&record.topic).ok_or(ProduceError::WouldBlock)?;
        match self.shared.room.try_acquire_many(bytes) {
            Ok(permit) => permit.forget(),
            Err(TryAcquireError::NoPermits) => {
                self.shared.wake.notify_one();
                return Err(ProduceError::WouldBlock);
            }
            Err(TryAcquireError::Closed) => return Err(ProduceError::Closed),
        }
        self.accept(&topic, record, bytes)
    }

    /// Bytes of the buffer that the record will take.
    fn bytes_of(&self, record: &ProducerRecord) -> Result<u32, ProduceError> {
        if record.headers.len() > RECORD_HEADERS_MAX {
            let detail = format!("a record has at most {RECORD_HEADERS_MAX} headers").into();
            return Err(ProduceError::InvalidBatch { detail });
        }
        let bytes = record.batch_bytes_max();
        let max = self.shared.config.buffer_bytes.min(BATCH_BYTES_MAX - BATCH_OVERHEAD_BYTES);
        let fits = u32::try_from(bytes).ok().filter(|_| bytes <= max);
        fits.ok_or(ProduceError::RecordTooLarge { bytes, max })
    }

    /// Reserves `bytes` of the buffer, until the record has an outcome.
    async fn reserve(&self, bytes: u32) -> Result<(), AcquireError> {
        if let Ok(permit) = self.shared.room.try_acquire_many(bytes) {
            permit.forget();
            return Ok(());
        }
        let _guard = self.shared.skip_linger();
        self.shared.room.acquire_many(bytes).await?.forget();
        Ok(())
    }

    /// Adds a record to its queue. The caller has reserved `bytes` of the buffer for it.
    fn accept(
        &self,
        topic: &TopicQueues,
        record: &ProducerRecord,
        bytes: u32,
    ) -> Result<Delivery, ProduceError> {
        let config = &*self.shared.config;
        let charged_bytes = bytes as usize;
        let queue = topic.queue_for(record, charged_bytes, config.batch_bytes);
        let queue = queue.inspect_err(|_| self.shared.room.add_permits(charged_bytes))?;
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(tasks::now_ms);
        let is_transactional = self.shared.is_transactional();
        let (delivery, tell) =
            queue.add(record, timestamp_ms, charged_bytes, config, is_transactional);
        self.shared.signal_sender(queue, tell);
        Ok(delivery)
    }

    async fn look_up(&self, name: &Arc<str>) -> Result<Arc<TopicQueues>, ProduceError> {
        let cluster = &self.shared.cluster;
        let known = cluster
            .topic(name, cluster.deadline())
            .await
            .map_err(|source| ProduceError::Lookup { topic: name.clone(), source })?;
        let topic = known.ok_or_else(|| ProduceError::UnknownTopic { topic: name.clone() })?;
        Ok(self.shared.set_partitions(name, topic.partition_count()))
    }
}

impl Drop for SenderTask {
    fn drop(&mut self) {
        let mut outcomes = self.shared.queues().into_iter().flat_map(|queue| queue.outcomes());
        if outcomes.any(|outcome| !outcome.is_set()) {
            tracing::warn!("a producer was dropped without close(): records may be lost");
        }
        self.stop.cancel();
    }
}

fn unanswered(after: Duration) -> RequestError {
    RequestError::TimedOut {
        address: "the leader".into(),
        api: Api::Produce.name(),
        after,
        sent: true,
    }
}

/// A record that [`Producer::try_send`] did not accept, and why.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct TrySendError {
    /// The record, unchanged.
    pub record: Box<ProducerRecord>,
    /// [`ProduceError::WouldBlock`] if [`Producer::send`] may accept the record.
    pub error: ProduceError,
}

impl ProduceError {
    /// Whether the record itself is at fault, so that it is never accepted and the others may be.
    pub(crate) fn is_fault_of_record(&self) -> bool {
        match self {
            Self::RecordTooLarge { .. } | Self::InvalidBatch { .. } => true,
            Self::Request { source, maybe_written, .. } => {
                !maybe_written && sender::is_fault_of_one(source)
            }
            _ => false,
        }
    }
}
