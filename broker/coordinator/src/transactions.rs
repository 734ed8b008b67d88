//! The transaction coordinator: one for each partition of the internal topic of transactions. It
//! follows KIP-890: every transaction has its own epoch, and partitions join a transaction when it
//! first writes to them.
//!
//! ```text
//!   Empty ──────────┐                    ┌─ commit ─► PrepareCommit ── all markers ─► CompleteCommit ─┐
//!   CompleteCommit ─┼─ AddPartitions ─► Ongoing                                                       │
//!   CompleteAbort ──┘                    └─ abort, timeout, fence ─► PrepareAbort ─► CompleteAbort ───┴─► …
//! ```
//!
//! The decision to commit or abort is one record. Responses and markers wait until it is committed.
//! A new coordinator sends the markers of all decided transactions again, in its own coordinator
//! epoch.
//!
//! A producer uses the epochs 0 to `epoch_max - 1` of its id. The last one, `epoch_max`, is
//! reserved for markers, so that every transaction can end. After that the producer continues under
//! a new id.

mod admin;
mod end;
mod expiry;
mod init;
mod markers;
mod outdated;
pub mod record;
pub mod request;

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{ErrorCode, Failure, Offset, TimestampMs, TopicPartition};

use self::{outdated::Outdated, record::Change};
pub use self::{
    record::{Transaction, TransactionState},
    request::*,
};
use crate::{
    ProducerEpoch, ProducerId,
    deadlines::Deadlines,
    decision::{Decision, Now, Reply, Token},
    limits::{DECISION_BYTES_MAX, ID_BYTES_MAX, TRANSACTION_PARTITIONS_MAX, TRANSACTIONS_MAX},
    memory::{MemoryUse, TRANSACTIONAL_ID_BYTES},
    producer_ids::ProducerIds,
    record::{LoadError, Record},
};

/// The result of a call of a transaction coordinator.
pub type TransactionDecision = Decision<TransactionResponse, TransactionEffect>;

/// Settings of a transaction coordinator. The defaults are those of the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    pub timeout_ms_max: u32,
    /// How long an idle transactional id is kept.
    pub retention_ms: u64,
    /// Most transactional ids. Beyond it, those that have been idle longest are forgotten.
    pub ids_max: usize,
    /// How long an id is kept after its transaction has ended, however many there are: the producer
    /// may not have heard of the end, and ask again.
    pub ended_kept_ms: u64,
    /// When markers without a response are sent again.
    pub marker_retry_ms: u64,
    /// The last epoch of a producer id, after which a producer needs another id. Tests lower it.
    pub epoch_max: ProducerEpoch,
    /// The coordinator asks for more producer ids when fewer than this are left.
    pub producer_ids_min: u64,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            timeout_ms_max: 15 * 60 * 1000,
            retention_ms: 7 * 24 * 60 * 60 * 1000,
            ids_max: TRANSACTIONS_MAX,
            ended_kept_ms: 60 * 1000,
            marker_retry_ms: 500,
            epoch_max: ProducerEpoch::MAX,
            producer_ids_min: 100,
        }
    }
}

/// What can expire.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The transaction has been open for too long.
    Timeout { id: String },
    /// Markers have had no response.
    Markers { id: String },
    /// Time to look for idle ids.
    Expire,
    /// Some ids with outdated records have yet to be retired.
    Retire,
}

/// Time between two searches for idle ids.
const EXPIRE_INTERVAL_MS: u64 = 10 * 60 * 1000;

/// Markers without a response. `producer` and `number` identify the transaction, so that responses
/// for an earlier one do not count.
#[derive(Clone, Debug)]
struct PendingMarkers {
    number: u64,
    producer: ProducerIdentity,
    partitions: BTreeSet<TopicPartition>,
}

/// The last state of every transactional id.
pub type Transactions = BTreeMap<String, Transaction>;

/// Replays a coordinator's log.
#[derive(Clone, Debug, Default)]
pub struct TransactionLoader {
    transactions: Transactions,
    /// The offset of the last record with each producer id.
    written_at: BTreeMap<ProducerId, Offset>,
    /// See [`Self::distrust_below`].
    unconfirmed_end: Offset,
    next_offset: Offset,
}

impl TransactionLoader {
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies the next record. Offsets may have gaps where compaction removed records.
    pub fn replay(&mut self, offset: Offset, record: &Record) -> Result<(), LoadError> {
        if offset < self.next_offset {
            return Err(LoadError::Order { offset, expected: self.next_offset });
        }
        let change = Change::decode(record).map_err(|error| LoadError::Record { offset, error })?;
        self.written_at.extend(change.transaction.as_ref().map(|it| (it.producer_id, offset)));
        apply(&mut self.transactions, change);
        self.next_offset = offset + 1;
        Ok(())
    }

    /// The state after all records are replayed.
    pub fn state(self) -> Result<Transactions, LoadError> {
        check(&self.transactions)?;
        Ok(self.transactions)
    }

    /// Starts the coordinator and returns its first decision, which sends the markers of decided
    /// transactions. `coordinator_epoch` is the leader epoch of its partition.
    pub fn finish(
        self,
        log_end_offset: Offset,
        coordinator_epoch: i32,
        config: TransactionConfig,
        now: Now,
    ) -> Result<(TransactionCoordinator, TransactionDecision), LoadError> {
        assert!(config.epoch_max >= 1, "an id without epochs");
        if log_end_offset < self.next_offset {
            let (offset, expected) = (log_end_offset, self.next_offset);
            return Err(LoadError::Order { offset, expected });
        }
        check(&self.transactions)?;
        let fenced_below = self.transactions.values().map(|it| it.fenced_below).max();
        let mut coordinator = TransactionCoordinator {
            outdated: self.outdated(),
            config,
            fenced_below: fenced_below.unwrap_or(0),
            coordinator_epoch,
            transactions: self.transactions,
            pending_markers: BTreeMap::new(),
            ends_in_same_epoch: 0,
            deadlines: Deadlines::default(),
            producer_ids: ProducerIds::default(),
            has_requested_ids: false,
            is_fenced: false,
            keeps_new_ids: false,
            memory_use: MemoryUse::default(),
            out: Output::new(log_end_offset),
        };
        coordinator.restore_timers(now);
        coordinator.retire_some(now);
        let decision = coordinator.finish_decision();
        Ok((coordinator, decision))
    }
}

fn apply(transactions: &mut Transactions, change: Change) {
    match change.transaction {
        Some(transaction) => transactions.insert(change.id, transaction),
        None => transactions.remove(&change.id),
    };
}

/// Refuses a state that no coordinator writes.
fn check(transactions: &Transactions) -> Result<(), LoadError> {
    let mut producers = BTreeSet::new();
    for (id, transaction) in transactions {
        let has_partitions = !transaction.partitions.is_empty();
        let needs_partitions = transaction.state == TransactionState::Ongoing
            || transaction.state.decision().is_some();
        let problem = if transaction.producer_id < 0 || transaction.producer_epoch < 0 {
            "has no producer"
        } else if !producers.insert(transaction.producer_id) {
            "shares its producer with another"
        } else if has_partitions != needs_partitions {
            "has partitions that are inconsistent with its state"
        } else {
            continue;
        };
        return Err(LoadError::Contradiction(format!("transactional id {id:?} {problem}")));
    }
    Ok(())
}

/// The transactional ids of one partition of the internal topic.
#[derive(Debug)]
pub struct TransactionCoordinator {
    config: TransactionConfig,
    coordinator_epoch: i32,
    transactions: Transactions,
    /// See [`Transaction::fenced_below`].
    fenced_below: ProducerId,
    outdated: Outdated,
    pending_markers: BTreeMap<String, PendingMarkers>,
    /// How many transactions have ended whose producers keep their epoch.
    ends_in_same_epoch: u64,
    deadlines: Deadlines<Timer>,
    producer_ids: ProducerIds,
    has_requested_ids: bool,
    /// A partition has had a marker from a later coordinator: this one was replaced.
    is_fenced: bool,
    /// See [`Self::keep_new_ids`].
    keeps_new_ids: bool,
    memory_use: MemoryUse,
    out: Output,
}

/// The decision under construction.
#[derive(Debug)]
struct Output {
    base_offset: Offset,
    records: Vec<Record>,
    records_bytes: usize,
    replies: Vec<Reply<TransactionResponse>>,
    effects: Vec<TransactionEffect>,
}

impl Output {
    fn new(base_offset: Offset) -> Self {
        let (records, replies, effects) = (Vec::new(), Vec::new(), Vec::new());
        Self { base_offset, records, records_bytes: 0, replies, effects }
    }
}

impl TransactionCoordinator {
    /// The replayed state, including uncommitted records.
    pub fn state(&self) -> &Transactions {
        &self.transactions
    }

    pub fn config(&self) -> &TransactionConfig {
        &self.config
    }

    /// Adds a block of ids that the controller reserved for this broker.
    pub fn add_producer_ids(&mut self, block: std::ops::Range<ProducerId>) {
        self.producer_ids.add(block);
        self.has_requested_ids = false;
    }

    /// Decides on a request. This decision contains the response.
    pub fn handle(
        &mut self,
        now: Now,
        token: Token,
        request: TransactionRequest,
    ) -> TransactionDecision {
        let outcome = if self.is_fenced {
            let message = "a newer coordinator has replaced this one".to_owned();
            Err(Failure::new(ErrorCode::NotCoordinator, message))
        } else {
            self.require_retired(&request).and_then(|()| self.dispatch(now, request))
        };
        let (written, refused) = (self.out.records.len(), is_refusal(&outcome));
        assert!(!refused || written == 0, "refused after {written} records: {outcome:?}");
        self.out.replies.push(Reply { token, outcome });
        self.request_producer_ids();
        self.finish_decision()
    }

    /// Handles the timers that have expired.
    pub fn on_timer(&mut self, now: Now) -> TransactionDecision {
        while self.out.records_bytes < DECISION_BYTES_MAX
            && let Some(timer) = self.deadlines.pop_expired(now.mono_ms)
        {
            match timer {
                _ if self.is_fenced => {}
                Timer::Timeout { id } => self.transaction_expired(now, &id),
                Timer::Markers { id } => self.send_markers(now, &id),
                Timer::Expire => self.expire(now),
                Timer::Retire => self.retire_some(now),
            }
        }
        self.request_producer_ids();
        self.finish_decision()
    }

    /// Returns pending work, such as a request for producer ids.
    pub fn on_start(&mut self) -> TransactionDecision {
        self.request_producer_ids();
        self.finish_decision()
    }

    fn dispatch(
        &mut self,
        now: Now,
        request: TransactionRequest,
    ) -> Result<TransactionResponse, Failure> {
        use TransactionResponse as R;
        Ok(match request {
            TransactionRequest::InitProducerId(init) => {
                R::InitProducerId(self.init_producer_id(now, &init)?)
            }
            TransactionRequest::AddPartitions(add) => {
                self.add_partitions(now, &add)?;
                R::AddPartitions
            }
            TransactionRequest::EndTxn(end) => R::EndTxn(self.end_txn(now, &end)?),
            TransactionRequest::MarkersWritten(written) => {
                self.markers_written(now, &written);
                R::MarkersWritten
            }
            TransactionRequest::List => R::List(self.list()),
            TransactionRequest::Describe { id } => R::Describe(self.require(&id)?.clone()),
            TransactionRequest::Abort { id } => {
                self.abort(now, &id)?;
                R::Abort
            }
        })
    }

    fn add_partitions(&mut self, now: Now, add: &AddPartitions) -> Result<(), Failure> {
        let transaction = self.require_producer(&add.id)?;
        self.check_owner(&add.id, transaction, add.producer)?;
        if transaction.state.decision().is_some() {
            return Err(still_ending(&add.id));
        }
        let is_open = transaction.state == TransactionState::Ongoing;
        if is_open && add.partitions.is_subset(&transaction.partitions) {
            return Ok(());
        }
        if add.verify_only {
            let message = format!("the partition is not in the transaction of {:?}", add.id);
            return Err(Failure::new(ErrorCode::TransactionUnverified, message));
        }
        let mut changed = transaction.clone();
        changed.partitions.extend(&add.partitions);
        if changed.partitions.is_empty() || changed.partitions.len() > TRANSACTION_PARTITIONS_MAX {
            let message =
                format!("a transaction must have 1 to {TRANSACTION_PARTITIONS_MAX} partitions");
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        if !is_open {
            changed.state = TransactionState::Ongoing;
            changed.started_ms = now.wall_ms;
            // Its producer has received the response to the previous request, so no repetition will
            // come.
            changed.last = None;
            let timer = Timer::Timeout { id: add.id.clone() };
            self.deadlines.set(timer, now.mono_ms + u64::from(changed.timeout_ms));
        }
        self.write(now, &add.id, changed);
        Ok(())
    }

    /// Appends a record and applies it.
    fn write(&mut self, now: Now, id: &str, transaction: Transaction) {
        let epochs = 0..=self.config.epoch_max;
        assert!(epochs.contains(&transaction.producer_epoch), "{id:?}: {transaction:?}");
        let (updated_ms, fenced_below) = (now.wall_ms, self.fenced_below);
        let transaction = Some(Transaction { updated_ms, fenced_below, ..transaction });
        self.write_change(Change { id: id.to_owned(), transaction });
    }

    fn write_change(&mut self, change: Change) {
        let record = change.encode();
        self.out.records_bytes += record.bytes();
        self.out.records.push(record);
        apply(&mut self.transactions, change);
    }

    fn effect(&mut self, effect: TransactionEffect) {
        self.out.effects.push(effect);
    }

    fn require(&self, id: &str) -> Result<&Transaction, Failure> {
        check_id(id)?;
        self.transactions.get(id).ok_or_else(|| {
            let message = format!("there is no transactional id {id:?}");
            Failure::new(ErrorCode::UnknownTransaction, message)
        })
    }

    /// Like `require`, with the error for a producer that has not initialized.
    fn require_producer(&self, id: &str) -> Result<&Transaction, Failure> {
        check_id(id)?;
        self.transactions.get(id).ok_or_else(|| {
            let message = format!("the transactional id {id:?} is not initialized");
            Failure::new(ErrorCode::InvalidProducerId, message)
        })
    }

    /// Checks that the producer owns the id now. A lower epoch comes from a zombie, a higher one
    /// was never issued.
    fn check_owner(
        &self,
        id: &str,
        transaction: &Transaction,
        producer: ProducerIdentity,
    ) -> Result<(), Failure> {
        if end::is_successor(transaction, producer) {
            return Ok(());
        }
        if producer.producer_id != transaction.producer_id {
            let message = format!("the transactional id {id:?} belongs to another producer id");
            return Err(Failure::new(ErrorCode::InvalidProducerId, message));
        }
        let present = transaction.producer_epoch;
        if producer.epoch == present && present < self.config.epoch_max {
            return Ok(());
        }
        let is_aborting = matches!(
            transaction.state,
            TransactionState::PrepareAbort | TransactionState::CompleteAbort
        );
        if is_aborting && transaction.last == Some((producer.producer_id, producer.epoch)) {
            let message = format!("the transaction of {id:?} was aborted");
            return Err(Failure::new(ErrorCode::TransactionAborted, message));
        }
        let message = format!("{id:?} is at epoch {present}, not {}", producer.epoch);
        let code = if producer.epoch <= present {
            ErrorCode::ProducerFenced
        } else {
            ErrorCode::InvalidProducerEpoch
        };
        Err(Failure::new(code, message))
    }

    fn request_producer_ids(&mut self) {
        let is_short = self.producer_ids.left() < self.config.producer_ids_min;
        if is_short && !self.has_requested_ids {
            self.has_requested_ids = true;
            self.effect(TransactionEffect::NeedProducerIds);
        }
    }

    fn take_producer_id(&mut self) -> Result<ProducerId, Failure> {
        self.producer_ids.take().ok_or_else(|| {
            let message = "no producer ids are available; more have been requested".to_owned();
            Failure::new(ErrorCode::NotReady, message)
        })
    }

    fn finish_decision(&mut self) -> TransactionDecision {
        let next_offset = self.out.base_offset + self.out.records.len() as u64;
        let out = std::mem::replace(&mut self.out, Output::new(next_offset));
        Decision {
            base_offset: out.base_offset,
            records: out.records,
            replies: out.replies,
            effects: out.effects,
            wake_at_ms: self.deadlines.next_ms(),
        }
    }

    /// Applies [`TransactionConfig::ended_kept_ms`] also to ids that have had no transaction yet.
    pub fn keep_new_ids(&mut self) {
        self.keeps_new_ids = true;
    }

    pub fn take_memory_use(&mut self) -> MemoryUse {
        let bytes = self.transactions.len() * TRANSACTIONAL_ID_BYTES;
        MemoryUse { bytes, ..std::mem::take(&mut self.memory_use) }
    }
}

/// Whether the request changed nothing. `ConcurrentTransactions` may follow from fencing the
/// previous producer, which writes a record.
fn is_refusal(outcome: &Result<TransactionResponse, Failure>) -> bool {
    matches!(outcome, Err(failure) if failure.code != ErrorCode::ConcurrentTransactions)
}

fn check_id(id: &str) -> Result<(), Failure> {
    if (1..=ID_BYTES_MAX).contains(&id.len()) {
        return Ok(());
    }
    let message = format!("a transactional id must have 1 to {ID_BYTES_MAX} bytes");
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

fn still_ending(id: &str) -> Failure {
    let message = format!("the last transaction of {id:?} is still ending");
    Failure::new(ErrorCode::ConcurrentTransactions, message)
}

/// The time since `then`. 0 if the clocks of two nodes differ and it lies in the future.
fn since_ms(now: Now, then: TimestampMs) -> u64 {
    u64::try_from(now.wall_ms.saturating_sub(then)).unwrap_or(0)
}
