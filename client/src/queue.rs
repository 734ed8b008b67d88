//! Queues (share groups): any number of workers receive records and acknowledge them one by one.

mod batch;
mod fetch;
mod gaps;
mod leaders;
mod lock;
mod member;
mod receipt;
mod receive;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{Stream, future::join_all};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    api::Request as _,
    messages::{CoordinatorKind, QueueAcknowledgeRequest, QueueOutcome, RecordOutcome},
};
use tokio::time::{Instant, sleep};

use self::batch::Terms;
pub use self::{
    batch::QueueBatch,
    gaps::{DeletedJobs, Relayed, RelayedReport},
    lock::{LockLost, QueueLock},
    member::QueueMember,
    receipt::{InvalidReceipt, QueueReceipt},
};
use crate::{
    cluster::Cluster,
    coordinator::Coordinator,
    error::{ConnectError, ConsumeError, RequestError},
    pool::Pool,
    record::ConsumedRecord,
    tasks,
};

/// Most acknowledgements in one request.
const ACKNOWLEDGEMENTS_MAX: usize = 10_000;
/// After this long without a response to an acknowledgement, the client checks whether the broker still leads.
const SILENCE: Duration = Duration::from_millis(500);

/// A stream reports an unreachable cluster after this long.
const STREAM_WAIT: Duration = Duration::from_secs(30);

/// Settings of a [`Queue`]. Retries, dead letters, order and delay are settings of the group: see
/// [`Admin::alter_queue`](crate::Admin::alter_queue).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct QueueConfig {
    /// The share group. It is created when it first receives.
    pub group: String,
    /// May be empty in a queue that only acknowledges.
    pub topics: Vec<String>,
    /// Whether the group skips the records that a topic has when the group first reads it. The group's
    /// `share.auto.offset.reset` takes precedence. Default: false.
    pub starts_at_end: bool,
    /// How long a received or renewed record stays locked: 1 s to 12 h. Default: as the group says, and
    /// for a renewal as long as before.
    pub lock_duration: Option<Duration>,
    /// Limit on the bytes that one call receives; a single batch may exceed it. Default: 4 MiB.
    pub max_bytes: u32,
    /// Whether each call renews a member that stands for all such queues of the same topic. The group
    /// cannot be deleted until its session has ended.
    pub is_shared_member: bool,
    /// Whether a report of [deleted jobs](Queue::take_deleted_jobs) is confirmed only by the next call, so that
    /// another worker gets it if this one crashes before then. The partition delivers nothing until a worker has
    /// confirmed the report. Default: the call that gets the report logs and confirms it.
    pub confirms_gaps_in_next_call: bool,
}

impl QueueConfig {
    pub fn new(group: impl Into<String>, topics: impl IntoIterator<Item: Into<String>>) -> Self {
        Self {
            group: group.into(),
            topics: topics.into_iter().map(Into::into).collect(),
            starts_at_end: false,
            lock_duration: None,
            max_bytes: 4 << 20,
            is_shared_member: false,
            confirms_gaps_in_next_call: false,
        }
    }

    fn lock_ms(&self) -> Option<u32> {
        self.lock_duration.map(|lock| u32::try_from(lock.as_millis()).unwrap_or(u32::MAX))
    }
}

/// A record that is locked for its receiver.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct QueueRecord {
    pub record: ConsumedRecord,
    /// 1 for the first delivery.
    pub delivery_count: u16,
    /// Unless the record is acknowledged or renewed within this time, it is delivered again.
    pub lock_duration: Duration,
    pub receipt: QueueReceipt,
    terms: Terms,
}

/// What a group does with a record that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailedRecord {
    /// It stays in the group until it is redriven, skipped or deleted by retention.
    Kept,
    /// Only brokers before 0.6.0 do that.
    Discarded,
    DeadLettered,
    /// It blocks its key until it is redriven or skipped. It may get a dead letter too.
    Parked,
}

impl QueueRecord {
    /// What becomes of the record with this outcome, if that makes it fail.
    pub fn fails_with(&self, outcome: QueueOutcome) -> Option<FailedRecord> {
        let policy = self.terms.policy?;
        let is_last = self.delivery_count >= policy.delivery_limit;
        let fails = outcome == QueueOutcome::Reject || outcome == QueueOutcome::Release && is_last;
        fails.then_some(if policy.parks && self.record.key.is_some() {
            FailedRecord::Parked
        } else if policy.has_dead_letters {
            FailedRecord::DeadLettered
        } else if policy.keeps {
            FailedRecord::Kept
        } else {
            FailedRecord::Discarded
        })
    }

    /// Whether this delivery shows that the lock of an earlier one is lost: it is of the same record, of
    /// the same key under key order, or from another leader of the same partition.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        let (this, that) = (self.receipt, earlier.receipt);
        let is_ordered = self.terms.policy.is_some_and(|policy| policy.orders_keys);
        let has_its_key = self.record.key.is_some() && self.record.key == earlier.record.key;
        this.partition == that.partition
            && (this.offset == that.offset
                || this.broker != that.broker
                || is_ordered && has_its_key)
    }
}

/// Receives and acknowledges the records of a share group. Made by [`crate::Client::queue`].
///
/// It has no session and reads nothing ahead. Clones are cheap, all methods may run concurrently, and
/// any queue of the same group may acknowledge a [`QueueReceipt`], in any process.
///
/// ```no_run
/// # use std::time::Duration;
/// # use tidemark_client::{Client, ClientConfig, QueueConfig};
/// # async fn work(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let queue = client.queue(QueueConfig::new("mailer", ["emails"]));
/// loop {
///     for job in queue.receive(10, Duration::from_secs(30)).await? {
///         println!("attempt {}: {:?}", job.delivery_count, job.record.value);
///         queue.accept(job.receipt).await?;
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Queue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    cluster: Arc<Cluster>,
    config: QueueConfig,
    /// Names this queue as the holder of its records, and as a member.
    id: String,
    coordinator: Coordinator,
    receiver: receive::Receiver,
    leaders: leaders::Lookups,
    renewal: member::Renewal,
    gaps: gaps::Gaps,
}

impl Queue {
    pub(crate) fn new(cluster: Arc<Cluster>, config: QueueConfig) -> Self {
        let group = config.group.as_str().into();
        Self(Arc::new(Shared {
            coordinator: Coordinator::new(cluster.clone(), CoordinatorKind::Group, group),
            receiver: receive::Receiver::new(Pool::new(cluster.config().clone())),
            leaders: leaders::Lookups::default(),
            renewal: member::Renewal::default(),
            gaps: gaps::Gaps::default(),
            id: format!("{:016x}{:016x}", tasks::random_u64(), tasks::random_u64()),
            cluster,
            config,
        }))
    }

    /// Locks and returns up to `max_records` records. It waits at most about `max_wait` for the first,
    /// and returns none if there is none by then. It stops waiting when it learns of deleted jobs: see
    /// [`Self::take_deleted_jobs`].
    ///
    /// It waits up to 3 s for a broker that does not respond, and the next calls leave that one out.
    ///
    /// If the future is dropped while a broker responds, those records are delivered again when their
    /// locks expire.
    ///
    /// # Errors
    /// It retries through failovers. A retriable error means that no broker has responded in all of
    /// `max_wait`.
    pub async fn receive(
        &self,
        max_records: u32,
        max_wait: Duration,
    ) -> Result<Vec<QueueRecord>, ConsumeError> {
        let mut records = Vec::new();
        for batch in self.0.receive(max_records, max_wait).await? {
            batch.unpack(&mut records)?;
        }
        Ok(records)
    }

    /// Like [`Self::receive`], for a caller that bounds its memory by decompressing one batch at a time.
    /// It can hand back what it has no room for with [`QueueOutcome::Return`].
    pub async fn receive_batches(
        &self,
        max_records: u32,
        max_wait: Duration,
    ) -> Result<Vec<QueueBatch>, ConsumeError> {
        self.0.receive(max_records, max_wait).await
    }

    /// Like [`Self::receive_batches`], for a gateway that passes the result on to a worker. Reports of deleted
    /// jobs are part of the result, and are repeated until a worker confirms them.
    pub async fn relay(
        &self,
        max_records: u32,
        max_wait: Duration,
    ) -> Result<Relayed, ConsumeError> {
        self.0.call(receive::Wanted { max_records, is_relayed: true }, max_wait).await
    }

    /// An endless stream of records, which locks each only when it is asked for. After an error the stream continues.
    pub fn stream(&self) -> impl Stream<Item = Result<QueueRecord, ConsumeError>> + use<> {
        futures_util::stream::unfold(self.clone(), |queue| async move {
            loop {
                let received = queue.receive(1, STREAM_WAIT).await.map(|mut records| records.pop());
                if let Some(item) = received.transpose() {
                    return Some((item, queue));
                }
            }
        })
    }

    /// Finishes a record. Once this has succeeded, the record is never delivered again. Fails like
    /// [`Self::acknowledge`].
    pub async fn accept(&self, receipt: QueueReceipt) -> Result<(), RequestError> {
        self.acknowledge_one(receipt, QueueOutcome::Accept).await
    }

    /// Has a record delivered again, after the group's backoff and up to its delivery limit.
    pub async fn release(&self, receipt: QueueReceipt) -> Result<(), RequestError> {
        self.acknowledge_one(receipt, QueueOutcome::Release).await
    }

    /// Gives up on a record. It is kept for a redrive, or goes to the group's dead-letter topic.
    pub async fn reject(&self, receipt: QueueReceipt) -> Result<(), RequestError> {
        self.acknowledge_one(receipt, QueueOutcome::Reject).await
    }

    /// Starts a record's lock again. [`Self::hold`] does that for as long as a job runs.
    pub async fn renew(&self, receipt: QueueReceipt) -> Result<(), RequestError> {
        self.acknowledge_one(receipt, QueueOutcome::Renew).await
    }

    async fn acknowledge_one(
        &self,
        receipt: QueueReceipt,
        outcome: QueueOutcome,
    ) -> Result<(), RequestError> {
        self.acknowledge(&[(receipt, outcome)]).await.pop().expect("each record has a result")
    }

    /// Acknowledges many records with one request to each broker. The results are in the same order.
    /// Success means that the outcome is on stable storage. Repeating an acknowledgement does no harm.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidRecordState`]: the lock has expired, or was lost with its leader. After any
    /// error the record may be delivered again.
    pub async fn acknowledge(
        &self,
        records: &[(QueueReceipt, QueueOutcome)],
    ) -> Vec<Result<(), RequestError>> {
        let mut by_broker = BTreeMap::<BrokerId, Vec<usize>>::new();
        for (index, (receipt, _)) in records.iter().enumerate() {
            by_broker.entry(receipt.broker).or_default().push(index);
        }
        let mut requests = Vec::new();
        for (&broker, indexes) in &by_broker {
            for indexes in indexes.chunks(ACKNOWLEDGEMENTS_MAX) {
                let outcomes = indexes.iter().map(|&at| records[at].0.with(records[at].1));
                let sent = self.0.acknowledge_while_leading(broker, outcomes.collect());
                requests.push(async move { (indexes, sent.await) });
            }
        }
        let mut results = vec![Ok(()); records.len()];
        for (indexes, response) in join_all(requests).await {
            for (at, &index) in indexes.iter().enumerate() {
                results[index] = match &response {
                    Ok(outcomes) => outcomes[at].clone().map_err(lock_lost),
                    Err(error) => Err(error.clone()),
                };
            }
        }
        results
    }

    /// Joins the group, until the member is dropped. This is optional. Operators see a member and the
    /// records that it holds, and cannot reset or delete a group that has one.
    pub async fn join(&self) -> Result<QueueMember, RequestError> {
        QueueMember::join(Arc::clone(&self.0)).await
    }
}

impl Shared {
    /// Like [`Self::acknowledge`], but gives up on a silent broker once other brokers lead the partitions.
    async fn acknowledge_while_leading(
        &self,
        broker: BrokerId,
        records: Vec<RecordOutcome>,
    ) -> Result<Vec<Result<(), Failure>>, RequestError> {
        let partitions: BTreeSet<_> = records.iter().map(|record| record.partition).collect();
        let began = Instant::now();
        let replaced = async {
            sleep(SILENCE).await;
            join_all(partitions.iter().map(|id| self.replaced(broker, *id, 0))).await;
        };
        tokio::select! {
            biased;
            results = self.acknowledge(broker, records, self.config.lock_ms()) => results,
            () = replaced => Err(RequestError::TimedOut {
                address: self.address(broker, self.cluster.deadline()).await?,
                api: QueueAcknowledgeRequest::API.name(),
                after: began.elapsed(),
                sent: true,
            }),
        }
    }

    /// Returns one result for each record.
    async fn acknowledge(
        &self,
        broker: BrokerId,
        records: Vec<RecordOutcome>,
        lock_ms: Option<u32>,
    ) -> Result<Vec<Result<(), Failure>>, RequestError> {
        let (group, deadline) = (self.config.group.clone(), self.cluster.deadline());
        let is_stored =
            |it: &RecordOutcome| !matches!(it.outcome, QueueOutcome::Renew | QueueOutcome::Return);
        let pool = if records.iter().any(is_stored) {
            self.cluster.acknowledge_pool()
        } else {
            self.cluster.renew_pool()
        };
        let request = QueueAcknowledgeRequest::new(group, records, lock_ms);
        let address = self.address(broker, deadline).await?;
        let send = || async {
            let connection = pool.get(&address, deadline).await?;
            connection.ask(&request, deadline).await
        };
        let response = match send().await {
            // The locks do not depend on the connection.
            Err(lost @ RequestError::ConnectionLost { .. }) => send().await.map_err(|_| lost),
            response => response,
        }?;
        if response.records.len() != request.records.len() {
            let detail = "the number of results is not that of the acknowledgements".into();
            return Err(RequestError::Protocol { address, detail });
        }
        Ok(response.records)
    }

    async fn address(&self, broker: BrokerId, deadline: Instant) -> Result<Arc<str>, RequestError> {
        let mut metadata = self.cluster.metadata();
        if metadata.broker(broker).is_none() {
            metadata = self.cluster.refresh(&[], deadline).await?;
        }
        Ok(metadata.broker(broker).ok_or(ConnectError::UnknownBroker { broker })?.clone())
    }
}

/// A lock does not move to the next leader, so asking that one would not help.
fn lock_lost(failure: Failure) -> RequestError {
    if failure.code != ErrorCode::NotLeader {
        return RequestError::Refused(failure);
    }
    let message = format!("the lock was lost: {}", failure.message);
    RequestError::Refused(Failure::new(ErrorCode::InvalidRecordState, message))
}
