//! The transactional producer.
//!
//! A transaction starts at the partition leaders with its first record or offset, and is ended by
//! its coordinator. Each transaction has its own epoch, in which every partition's sequence numbers
//! start at 0, so a delayed request cannot leak into the next transaction. After a failure, the
//! producer rejects all operations until the transaction is aborted.

mod offsets;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tidemark_protocol::{
    ErrorCode, TopicPartition,
    messages::{
        Acks, CoordinatorKind, EndTransactionRequest, InitProducerIdRequest, ProducerIdentity,
        TransactionalProducer as Transactional,
    },
};
use tokio::time::Instant;

use super::{Delivery, Producer, ProducerConfig};
use crate::{
    cluster::{Cluster, Retry},
    coordinator::Coordinator,
    error::{ProduceError, RequestError},
    record::ProducerRecord,
};

/// The cluster forgets a transactional id that was not used for 7 days. After half of that time the
/// producer renews its identity before it writes.
const IDLE_MAX: Duration = Duration::from_hours(84);

/// Settings of a [`TransactionalProducer`].
#[derive(Clone, Debug)]
pub struct TransactionalConfig {
    /// Identifies the producer across restarts. Only the newest process with this id may write; the
    /// cluster fences the others.
    pub transactional_id: Arc<str>,
    /// The cluster aborts a transaction that is open for longer. Default: 1 min.
    pub transaction_timeout: Duration,
    /// How records are batched and sent. `acks` and `idempotent` are ignored: records are always
    /// acknowledged by all in-sync replicas and written once.
    pub producer: ProducerConfig,
    /// Time limit for starting the producer, for committing or aborting a transaction, and for
    /// sending offsets. Default: 1 min.
    pub timeout: Duration,
}

impl TransactionalConfig {
    /// The defaults, with this transactional id.
    pub fn new(transactional_id: impl Into<Arc<str>>) -> Self {
        Self {
            transactional_id: transactional_id.into(),
            transaction_timeout: Duration::from_mins(1),
            producer: ProducerConfig::default(),
            timeout: Duration::from_mins(1),
        }
    }
}

/// A transaction cannot continue, or did not end as requested.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// A record was not delivered. Abort the transaction.
    #[error("a record of the transaction was not delivered: {0}; abort the transaction")]
    Produce(#[from] ProduceError),
    /// A request failed. `verb` says during what, such as `committing`.
    #[error("{verb}: {source}")]
    Request { verb: &'static str, source: RequestError },
    /// An offset was sent for a topic that does not exist.
    #[error("no topic named {topic:?}")]
    UnknownTopic { topic: Arc<str> },
    /// Another process uses the transactional id now. This producer cannot write any more.
    #[error("another process has taken over the transactional id {id:?}")]
    Fenced { id: Arc<str> },
    /// The cluster aborted the transaction: it was open for too long, or an operator aborted it.
    /// Call [`TransactionalProducer::abort`], then begin the next one.
    #[error("the cluster aborted the transaction; call abort(), then begin the next one")]
    Aborted,
    /// The cluster forgot the transactional id after days without use, or another process has it.
    /// Call [`TransactionalProducer::abort`]: it registers a forgotten id again, and otherwise
    /// fails with [`TransactionError::Fenced`].
    #[error(
        "the cluster does not know this producer of the transactional id {id:?} any more, perhaps \
         because it was not used for days; call abort(), then begin the next transaction unless \
         abort() reports that another process has taken over"
    )]
    Unknown { id: Arc<str> },
    /// The method cannot be called in the transaction's current state.
    #[error("{0}")]
    State(&'static str),
}

impl TransactionError {
    /// The broker's code, when it answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Produce(error) => error.code(),
            Self::Request { source, .. } => source.code(),
            Self::Fenced { .. } => Some(ErrorCode::ProducerFenced),
            Self::Aborted => Some(ErrorCode::TransactionAborted),
            Self::Unknown { .. } => Some(ErrorCode::InvalidProducerId),
            Self::UnknownTopic { .. } => Some(ErrorCode::UnknownTopicOrPartition),
            Self::State(_) => None,
        }
    }

    /// Whether the transaction may succeed if it is aborted and repeated, or if an
    /// [indeterminate](Self::is_indeterminate) commit is.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Produce(error) => error.is_retriable(),
            Self::Request { source, .. } => source.is_retriable(),
            Self::Aborted | Self::Unknown { .. } => true,
            Self::UnknownTopic { .. } | Self::Fenced { .. } | Self::State(_) => false,
        }
    }

    /// Whether another process has taken over, so that this producer cannot write any more.
    pub fn is_fenced(&self) -> bool {
        matches!(self, Self::Fenced { .. })
    }

    /// Whether it is unknown if the transaction was committed. Then call
    /// [`TransactionalProducer::commit`] again.
    pub fn is_indeterminate(&self) -> bool {
        matches!(self, Self::Request { source, .. } if source.is_indeterminate() || source.is_retriable())
    }
}

/// The state of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No transaction is open.
    Ready,
    Open,
    /// The commit was requested but not confirmed.
    Committing,
    /// Something failed: only an abort is possible.
    Broken,
    Fenced,
}

/// Writes records in transactions: readers with [`Isolation::ReadCommitted`](crate::Isolation) see
/// all records of a transaction or none. Committed offsets of a group can be part of it. Made by
/// [`crate::Client::transactional_producer`].
///
/// # Examples
///
/// ```no_run
/// # use tidemark_client::{Client, ClientConfig};
/// use tidemark_client::{ProducerRecord, TransactionalConfig};
/// # async fn transfer(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
/// let config = TransactionalConfig::new("bank-1");
/// let mut producer = client.transactional_producer(config).await?;
/// producer.begin()?;
/// producer.send(ProducerRecord::to("accounts").key("alice").value("-5")).await?;
/// producer.send(ProducerRecord::to("accounts").key("bob").value("+5")).await?;
/// if let Err(error) = producer.commit().await {
///     producer.abort().await?;
///     return Err(error.into());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer {
    producer: Producer,
    coordinator: Coordinator,
    /// Coordinator of the group whose offsets were sent last.
    group: Option<Coordinator>,
    config: TransactionalConfig,
    identity: ProducerIdentity,
    /// When the cluster assigned `identity`.
    identified: Instant,
    state: State,
    /// Whether the open transaction has neither records nor offsets.
    is_empty: bool,
    /// Groups and partitions whose offsets were sent in a request without an answer. That request
    /// may still be carried out before the transaction ends.
    unsettled: BTreeSet<(String, TopicPartition)>,
}

impl TransactionalProducer {
    pub(crate) async fn start(
        cluster: Arc<Cluster>,
        mut config: TransactionalConfig,
    ) -> Result<Self, TransactionError> {
        config.producer.idempotent = true;
        config.producer.acks = Acks::All;
        let id = config.transactional_id.clone();
        let coordinator =
            Coordinator::new(cluster.clone(), CoordinatorKind::Transaction, id.clone());
        let identity = init(&coordinator, &config, None).await?;
        let producer = Producer::start_as(cluster, config.producer.clone(), Some(id));
        producer.shared.begin_as(identity);
        Ok(Self {
            producer,
            coordinator,
            group: None,
            config,
            identity,
            identified: Instant::now(),
            state: State::Ready,
            is_empty: true,
            unsettled: BTreeSet::new(),
        })
    }

    /// The producer's current identity. Each transaction has an epoch of its own.
    pub fn identity(&self) -> ProducerIdentity {
        self.identity
    }

    /// Begins a transaction. Sends nothing: the cluster learns of it with the first record or
    /// offset.
    ///
    /// # Errors
    /// [`TransactionError::State`] if the previous transaction is still open.
    pub fn begin(&mut self) -> Result<(), TransactionError> {
        match self.state {
            State::Ready => {
                (self.state, self.is_empty) = (State::Open, true);
                Ok(())
            }
            State::Fenced => Err(self.fenced()),
            _ => Err(TransactionError::State(
                "the last transaction is still open: commit or abort it",
            )),
        }
    }

    /// Adds a record to the transaction, like [`Producer::send`]. Its [`Delivery`] tells that the
    /// record is written, not that the transaction is committed.
    ///
    /// Dropping the delivery is fine: [`Self::commit`] waits for all records and reports failures.
    pub async fn send(&mut self, mut record: ProducerRecord) -> Result<Delivery, TransactionError> {
        self.require_open()?;
        record.acks = None;
        self.renew_after_idle().await?;
        self.is_empty = false;
        // Without the refused record the transaction is incomplete, whether or not the program
        // notices.
        Ok(self.producer.send(record).await.inspect_err(|_| self.state = State::Broken)?)
    }

    /// Waits until all records are written, then commits the transaction.
    ///
    /// # Errors
    /// If [`TransactionError::is_indeterminate`], call this again to learn whether the transaction
    /// was committed. After any other error, abort it. A producer that [is fenced](TransactionError::is_fenced) cannot
    /// learn the outcome any more: the cluster may have committed the transaction before the next process took over.
    pub async fn commit(&mut self) -> Result<(), TransactionError> {
        match self.state {
            State::Open => {
                if let Err(error) = self.producer.flush().await {
                    return Err(self.not_delivered(error));
                }
                if self.is_empty {
                    self.state = State::Ready;
                    return Ok(());
                }
                self.state = State::Committing;
            }
            State::Committing => {}
            State::Fenced => return Err(self.fenced()),
            State::Ready => return Err(TransactionError::State("no transaction is open")),
            State::Broken => return Err(TransactionError::State(MUST_ABORT)),
        }
        match self.end(true).await {
            Ok(identity) => {
                self.next(identity);
                Ok(())
            }
            Err(source) if is_undecided(&source) => {
                Err(TransactionError::Request { verb: "committing", source })
            }
            Err(source) => Err(self.failed("committing", source)),
        }
    }

    /// Aborts the transaction: readers with `ReadCommitted` see nothing of it. Then the next one
    /// may begin.
    pub async fn abort(&mut self) -> Result<(), TransactionError> {
        match self.state {
            State::Open if self.is_empty => {
                self.state = State::Ready;
                return Ok(());
            }
            State::Open | State::Broken => {}
            State::Committing => {
                return Err(TransactionError::State(
                    "the transaction may be committed: call commit() again to find out",
                ));
            }
            State::Fenced => return Err(self.fenced()),
            State::Ready => return Err(TransactionError::State("no transaction is open")),
        }
        self.state = State::Broken;
        self.producer.shared.abandon_queued(&ProduceError::Closed);
        // Wait until the batches in flight are settled, before the epoch ends. Whether they failed
        // does not matter.
        drop(self.producer.flush().await);
        let identity = match self.end(false).await {
            Ok(identity) => identity,
            Err(source) => match source.code() {
                Some(ErrorCode::TransactionAborted | ErrorCode::InvalidProducerId) => {
                    self.renew_identity().await?
                }
                _ => return Err(self.failed("aborting", source)),
            },
        };
        self.next(identity);
        Ok(())
    }

    /// Stops the producer. The cluster aborts an open transaction after its timeout, or when the
    /// next process starts with this id.
    pub async fn close(self) {
        self.producer.shared.abandon_queued(&ProduceError::Closed);
        // The records of an open transaction will be aborted, so their errors do not matter.
        drop(self.producer.close().await);
    }

    /// A new identity for this producer. Fails if another process has started with the
    /// transactional id since.
    async fn renew_identity(&mut self) -> Result<ProducerIdentity, TransactionError> {
        let identity = init(&self.coordinator, &self.config, Some(self.identity)).await;
        identity.inspect_err(|error| {
            if error.is_fenced() {
                self.state = State::Fenced;
            }
        })
    }

    /// Renews the identity before the first write after a long idle time: the cluster may have
    /// forgotten it.
    async fn renew_after_idle(&mut self) -> Result<(), TransactionError> {
        if self.is_empty && self.identified.elapsed() > IDLE_MAX {
            // If this fails or is dropped, the write is missing from the transaction.
            self.state = State::Broken;
            let identity = self.renew_identity().await?;
            self.next(identity);
            self.state = State::Open;
        }
        Ok(())
    }

    fn next(&mut self, identity: ProducerIdentity) {
        (self.identity, self.identified) = (identity, Instant::now());
        self.producer.shared.begin_as(identity);
        (self.state, self.is_empty) = (State::Ready, true);
        // A late request has an epoch that has ended.
        self.unsettled.clear();
    }

    async fn end(&self, commit: bool) -> Result<ProducerIdentity, RequestError> {
        let request = EndTransactionRequest {
            transactional_id: self.config.transactional_id.to_string(),
            producer: self.identity,
            commit,
            timeout_ms: self.timeout_ms(),
        };
        // Safe to retry: the epoch identifies the transaction.
        let answer = self.coordinator.ask(&request, Retry::Idempotent, self.deadline()).await;
        answer.map(|answer| answer.producer)
    }

    fn require_open(&self) -> Result<(), TransactionError> {
        match self.state {
            State::Open => Ok(()),
            State::Fenced => Err(self.fenced()),
            State::Ready => Err(TransactionError::State("no transaction is open: call begin()")),
            State::Committing | State::Broken => Err(TransactionError::State(MUST_ABORT)),
        }
    }

    fn not_delivered(&mut self, error: ProduceError) -> TransactionError {
        match error {
            ProduceError::Request { source, .. } if is_verdict(&source) => {
                self.failed("writing", source)
            }
            error => {
                self.state = State::Broken;
                TransactionError::Produce(error)
            }
        }
    }

    /// Sets the transaction's state after a failure, and returns the error for the program.
    fn failed(&mut self, verb: &'static str, source: RequestError) -> TransactionError {
        let error = request_error(verb, source);
        let was_committing = self.state == State::Committing;
        self.state = State::Broken;
        match error.code() {
            // During a commit the id was known before, since records were written with it: another
            // process has it now, and may have learned of the commit.
            Some(ErrorCode::InvalidProducerId) if !was_committing => {
                TransactionError::Unknown { id: self.config.transactional_id.clone() }
            }
            Some(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerId) => {
                self.state = State::Fenced;
                self.fenced()
            }
            // A partition learns of the end of a transaction before the producer does. The abort
            // will tell who ended it.
            Some(ErrorCode::TransactionAborted) => TransactionError::Aborted,
            _ => error,
        }
    }

    fn fenced(&self) -> TransactionError {
        TransactionError::Fenced { id: self.config.transactional_id.clone() }
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.config.timeout
    }

    fn timeout_ms(&self) -> u32 {
        u32::try_from(self.config.timeout.as_millis()).unwrap_or(u32::MAX)
    }
}

const MUST_ABORT: &str = "part of the transaction has failed: abort it";

/// Requests an identity from the coordinator. `expected`: the one that the producer had before.
async fn init(
    coordinator: &Coordinator,
    config: &TransactionalConfig,
    expected: Option<ProducerIdentity>,
) -> Result<ProducerIdentity, TransactionError> {
    let timeout = config.transaction_timeout.as_millis();
    let transaction = Transactional {
        transactional_id: config.transactional_id.to_string(),
        transaction_timeout_ms: u32::try_from(timeout).unwrap_or(u32::MAX),
        expected,
    };
    let request = InitProducerIdRequest {
        timeout_ms: u32::try_from(config.timeout.as_millis()).unwrap_or(u32::MAX),
        transaction: Some(transaction),
    };
    let deadline = Instant::now() + config.timeout;
    match coordinator.ask(&request, Retry::Idempotent, deadline).await {
        Ok(answer) => Ok(answer.producer),
        Err(source) if source.code() == Some(ErrorCode::ProducerFenced) => {
            Err(TransactionError::Fenced { id: config.transactional_id.clone() })
        }
        Err(source) => Err(request_error("taking over the transactional id", source)),
    }
}

fn request_error(verb: &'static str, source: RequestError) -> TransactionError {
    TransactionError::Request { verb, source }
}

/// Whether the end of the transaction is unknown or not decided yet.
fn is_undecided(error: &RequestError) -> bool {
    error.is_indeterminate() || error.is_retriable()
}

/// Whether the error is about the producer or its transaction rather than about a partition.
fn is_verdict(error: &RequestError) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::ProducerFenced
                | ErrorCode::InvalidProducerEpoch
                | ErrorCode::InvalidProducerId
                | ErrorCode::TransactionAborted
        )
    )
}
