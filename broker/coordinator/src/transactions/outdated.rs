//! Retires the producers of a log that may have lost its newest records.
//!
//! Such a producer may be in a later epoch or transaction than its record says. Invariant: no epoch is given
//! out twice, because partitions would take the new producer's batches for retries, and commit the other's
//! records with them. One record per id ensures that, whatever happens to the coordinator afterwards:
//!
//! - A commit keeps its markers, and names a new producer id for the time after them.
//! - Any other id gets the last epoch, which fences the producer. An open transaction is aborted in that
//!   epoch, which no partition can refuse.
//!
//! A commit marker in the producer's own epoch could end a later transaction. The broker holds those back for
//! the [`TransactionCoordinator::outdated_producers`].

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, Offset, messages::ProducerIdentity};

use super::{
    Timer, Transaction, TransactionCoordinator, TransactionLoader, TransactionRequest,
    TransactionState,
};
use crate::{decision::Now, limits::DECISION_BYTES_MAX};

/// How soon to look again for a producer id.
const RETRY_MS: u64 = 20;

#[derive(Debug)]
pub(super) struct Outdated {
    /// The transactional ids that are not retired yet.
    waiting: BTreeSet<String>,
    /// Retired ids whose commit markers are in the producer's own epoch, and are not written yet.
    committing: BTreeSet<String>,
}

impl Transaction {
    /// A producer that has only used up its epochs may still repeat its request.
    fn is_retired_commit(&self) -> bool {
        self.state == TransactionState::PrepareCommit
            && self.next_producer_id.is_some()
            && self.last.is_none()
    }
}

impl TransactionLoader {
    /// Says that records may be lost which followed those below this offset.
    pub fn distrust_below(&mut self, end: Offset) {
        self.unconfirmed_end = end;
    }

    /// The transactions that will be aborted, although the lost records may have committed them.
    pub fn outdated_open_transactions(&self) -> impl Iterator<Item = (&String, &Transaction)> {
        let is_open = |it: &Transaction| it.state == TransactionState::Ongoing;
        self.transactions.iter().filter(move |(_, it)| is_open(it) && self.is_outdated(it))
    }

    fn is_outdated(&self, transaction: &Transaction) -> bool {
        self.written_at[&transaction.producer_id] < self.unconfirmed_end
            || transaction.is_retired_commit()
    }

    pub(super) fn outdated(&self) -> Outdated {
        let waiting = self.transactions.iter().filter(|(_, it)| self.is_outdated(it));
        Outdated {
            waiting: waiting.map(|(id, _)| id.clone()).collect(),
            committing: BTreeSet::new(),
        }
    }
}

impl TransactionCoordinator {
    /// The producers that are not retired yet, or whose commit could end a later transaction.
    pub fn outdated_producers(&self) -> impl Iterator<Item = ProducerIdentity> {
        let ids = self.outdated.waiting.iter().chain(&self.outdated.committing);
        ids.filter_map(|id| self.transactions.get(id)).map(Transaction::identity)
    }

    /// Whether a partition that has seen a later epoch of this id has had its marker before the loss.
    pub fn is_retired_commit(&self, id: &str) -> bool {
        self.transactions.get(id).is_some_and(Transaction::is_retired_commit)
    }

    pub(super) fn retire_some(&mut self, now: Now) {
        while self.out.records_bytes < DECISION_BYTES_MAX
            && let Some(id) = self.outdated.waiting.first().cloned()
            && self.retire(now, &id).is_ok()
        {
            self.outdated.waiting.remove(&id);
        }
        if !self.outdated.waiting.is_empty() {
            self.deadlines.set(Timer::Retire, now.mono_ms + RETRY_MS);
        }
    }

    /// Fails if it needs a producer id, and there is none yet.
    fn retire(&mut self, now: Now, id: &str) -> Result<(), Failure> {
        let Some(before) = self.transactions.get(id).cloned() else { return Ok(()) };
        match before.state {
            TransactionState::PrepareCommit => {
                let keeps_epoch = before.keeps_epoch;
                let next_producer_id = Some(self.take_producer_id()?);
                self.write(now, id, Transaction { next_producer_id, last: None, ..before });
                self.outdated.committing.extend(keeps_epoch.then(|| id.to_owned()));
            }
            TransactionState::Ongoing | TransactionState::PrepareAbort => {
                let state = TransactionState::PrepareAbort;
                self.write(
                    now,
                    id,
                    self.fenced(Transaction { state, keeps_epoch: false, ..before }),
                );
                self.deadlines.cancel(&Timer::Timeout { id: id.to_owned() });
                self.add_pending_markers(id);
                self.send_markers(now, id);
            }
            _ => self.write(now, id, self.fenced(before)),
        }
        Ok(())
    }

    fn fenced(&self, before: Transaction) -> Transaction {
        let producer_epoch = self.config.epoch_max;
        Transaction { producer_epoch, last: None, next_producer_id: None, ..before }
    }

    /// The record of a transaction that has all its markers. That can be before its id was retired.
    pub(super) fn retire_completed(&mut self, id: &str, completed: Transaction) -> Transaction {
        self.outdated.committing.remove(id);
        if self.outdated.waiting.remove(id) { self.fenced(completed) } else { completed }
    }

    pub(super) fn require_retired(&self, request: &TransactionRequest) -> Result<(), Failure> {
        if self.outdated.waiting.is_empty()
            || matches!(request, TransactionRequest::MarkersWritten(_))
        {
            return Ok(());
        }
        let message =
            "the coordinator is fencing its producers, because its log may have lost records";
        Err(Failure::new(ErrorCode::CoordinatorLoading, message))
    }
}
