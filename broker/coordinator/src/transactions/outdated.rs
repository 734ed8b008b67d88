//! Retires the producers of a log that may have lost its newest records.
//!
//! Such a producer may be in a later epoch or transaction than its record says. Invariant: no epoch is given
//! out twice, because partitions would take the new producer's batches for retries, and commit the other's
//! records with them. So its transaction ends, and its epochs are used up, which fences it and gives its
//! successor a new producer id.
//!
//! A commit marker in the producer's own epoch could end a later transaction. The broker holds those back for
//! the [`TransactionCoordinator::outdated_producers`].

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, Offset, messages::ProducerIdentity};

use super::{
    AbortCause, Timer, Transaction, TransactionCoordinator, TransactionLoader, TransactionRequest,
    TransactionState,
};
use crate::{decision::Now, limits::DECISION_BYTES_MAX};

/// The transactional ids that are not retired yet.
#[derive(Debug)]
pub(super) struct Outdated {
    /// They did not fit the decisions so far.
    waiting: Vec<String>,
    /// They are retired when their markers are written.
    pub(super) ending: BTreeSet<String>,
}

impl TransactionLoader {
    /// Says that records may be lost which followed those below this offset.
    #[doc(hidden)]
    pub fn distrust_below(&mut self, end: Offset) {
        self.unconfirmed_end = end;
    }

    pub(super) fn outdated(&self) -> Outdated {
        let end = self.unconfirmed_end;
        // A later abort may be that of a coordinator that has not finished retiring the id.
        let is_outdated = |it: &Transaction| {
            end > 0
                && (self.written_at[&it.producer_id] < end
                    || it.state == TransactionState::PrepareAbort)
        };
        let waiting = self.transactions.iter().filter(|(_, it)| is_outdated(it));
        Outdated { waiting: waiting.map(|(id, _)| id.clone()).collect(), ending: BTreeSet::new() }
    }
}

impl TransactionCoordinator {
    /// The producers that are not retired yet.
    #[doc(hidden)]
    pub fn outdated_producers(&self) -> impl Iterator<Item = ProducerIdentity> {
        let ids = self.outdated.waiting.iter().chain(&self.outdated.ending);
        ids.filter_map(|id| self.transactions.get(id)).map(Transaction::identity)
    }

    pub(super) fn retire_some(&mut self, now: Now) {
        while self.out.records_bytes < DECISION_BYTES_MAX
            && let Some(id) = self.outdated.waiting.pop()
        {
            let Some(transaction) = self.transactions.get(&id).cloned() else { continue };
            if transaction.state == TransactionState::Ongoing {
                self.abort_open(now, &id, AbortCause::Fenced, None);
            } else if transaction.state.decision().is_none() {
                self.write(now, &id, self.retired(transaction));
                continue;
            }
            self.outdated.ending.insert(id);
        }
        if !self.outdated.waiting.is_empty() {
            self.deadlines.set(Timer::Retire, now.mono_ms);
        }
    }

    pub(super) fn retired(&self, ended: Transaction) -> Transaction {
        Transaction { producer_epoch: self.config.epoch_max, last: None, ..ended }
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
