//! Sends markers to the partitions and handles their responses.

use super::{
    MarkerResult, Markers, MarkersWritten, PendingMarkers, Timer, TransactionCoordinator,
    TransactionEffect, TransactionState, end::completed, since_ms,
};
use crate::decision::Now;

impl TransactionCoordinator {
    /// Restores timers after loading the log, and sends the markers of decided transactions.
    pub(super) fn restore_timers(&mut self, now: Now) {
        let ids: Vec<String> = self.transactions.keys().cloned().collect();
        for id in ids {
            let transaction = &self.transactions[&id];
            if transaction.state.decision().is_some() {
                self.add_pending_markers(&id);
                self.send_markers(now, &id);
            } else if transaction.state == TransactionState::Ongoing {
                let timeout_ms = u64::from(transaction.timeout_ms);
                let left_ms = timeout_ms.saturating_sub(since_ms(now, transaction.started_ms));
                self.deadlines.set(Timer::Timeout { id }, now.mono_ms + left_ms);
            }
        }
        self.deadlines.set(Timer::Expire, now.mono_ms + super::EXPIRE_INTERVAL_MS);
        self.request_producer_ids();
    }

    pub(super) fn add_pending_markers(&mut self, id: &str) {
        let transaction = &self.transactions[id];
        self.ends_in_same_epoch += u64::from(transaction.keeps_epoch);
        let pending = PendingMarkers {
            number: if transaction.keeps_epoch { self.ends_in_same_epoch } else { 0 },
            producer: transaction.identity(),
            partitions: transaction.partitions.clone(),
        };
        self.pending_markers.insert(id.to_owned(), pending);
    }

    /// Sends the markers without a response, and sets the timer to send them again.
    pub(super) fn send_markers(&mut self, now: Now, id: &str) {
        let Some(pending) = self.pending_markers.get(id) else { return };
        let Some(commit) = self.transactions[id].state.decision() else { return };
        let markers = Markers {
            id: id.to_owned(),
            number: pending.number,
            producer: pending.producer,
            keeps_epoch: self.transactions[id].keeps_epoch,
            coordinator_epoch: self.coordinator_epoch,
            commit,
            partitions: pending.partitions.clone(),
        };
        self.effect(TransactionEffect::SendMarkers(markers));
        let at_ms = now.mono_ms + self.config.marker_retry_ms;
        self.deadlines.set(Timer::Markers { id: id.to_owned() }, at_ms);
    }

    /// Ignores responses for another transaction of the id, and repeated ones (KAFKA-9777,
    /// KAFKA-10080, KAFKA-16352).
    pub(super) fn markers_written(&mut self, now: Now, written: &MarkersWritten) {
        if written.results.iter().any(|(_, result)| *result == MarkerResult::Fenced) {
            self.is_fenced = true;
            return;
        }
        let Some(pending) = self.pending_markers.get_mut(&written.id) else { return };
        if (pending.producer, pending.number) != (written.producer, written.number) {
            return;
        }
        for (partition, _) in &written.results {
            pending.partitions.remove(partition);
        }
        if pending.partitions.is_empty() {
            self.complete(now, &written.id);
        }
    }

    fn complete(&mut self, now: Now, id: &str) {
        self.pending_markers.remove(id);
        self.deadlines.cancel(&Timer::Markers { id: id.to_owned() });
        let transaction = self.transactions[id].clone();
        let state = match transaction.state.decision() {
            Some(true) => TransactionState::CompleteCommit,
            Some(false) => TransactionState::CompleteAbort,
            None => unreachable!("markers are awaited for decided transactions: {transaction:?}"),
        };
        let ended = self.retire_completed(id, completed(&transaction, state));
        self.write(now, id, ended);
    }
}
