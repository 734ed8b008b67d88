//! Expires idle transactional ids after a timeout, or earlier when there are too many. An id never
//! expires before its transaction has completed on all partitions.
//!
//! Expiring an id discards its fencing state, so a producer that was replaced could return and
//! continue. That is unlikely after seven days, but happens after a few minutes. For ids that
//! expire early, the coordinator therefore keeps one number: their producer ids are below
//! [`Transaction::fenced_below`], and no producer with such an id may resume under an expired
//! transactional id. A newly initialized producer can always claim the id.

use tidemark_protocol::{ErrorCode, Failure, messages::ProducerIdentity};

use super::{
    EXPIRE_INTERVAL_MS, Timer, Transaction, TransactionCoordinator, TransactionState,
    record::Change, since_ms,
};
use crate::decision::Now;

impl TransactionCoordinator {
    pub(super) fn expire(&mut self, now: Now) {
        let retention_ms = self.config.retention_ms;
        let idle = self.transactions.iter().filter(|(_, transaction)| {
            has_ended(transaction) && since_ms(now, transaction.updated_ms) > retention_ms
        });
        let idle: Vec<String> = idle.map(|(id, _)| id.clone()).collect();
        for id in idle {
            self.write_change(Change { id, transaction: None });
        }
        self.deadlines.set(Timer::Expire, now.mono_ms + EXPIRE_INTERVAL_MS);
    }

    /// Forgets the ids that have been idle longest, if there are as many as there may be. A hundredth
    /// of them at once, so that the next requests need not look again.
    pub(super) fn make_room(&mut self, now: Now) -> Result<(), Failure> {
        let ids_max = self.config.ids_max;
        if self.transactions.len() < ids_max {
            return Ok(());
        }
        let ended_kept_ms = self.config.ended_kept_ms;
        let idle = self.transactions.iter().filter(|(_, transaction)| {
            has_ended(transaction)
                && ((transaction.state == TransactionState::Empty && !self.keeps_new_ids)
                    || since_ms(now, transaction.updated_ms) >= ended_kept_ms)
        });
        let mut idle: Vec<_> = idle.map(|(id, it)| (it.updated_ms, id.as_str())).collect();
        if idle.is_empty() {
            self.memory_use.refusals += 1;
            let message = format!(
                "this coordinator has reached its limit of {ids_max} transactional ids in use: reuse \
                 ids, raise `state_memory_bytes` or lower `producer_idle_timeout`"
            );
            return Err(Failure::new(ErrorCode::Overloaded, message));
        }
        let count = (ids_max / 100).clamp(1, idle.len());
        idle.select_nth_unstable(count - 1);
        let forgotten: Vec<String> = idle[..count].iter().map(|(_, id)| (*id).to_owned()).collect();
        self.memory_use.evictions += count as u64;
        for id in forgotten {
            let producer_id = self.transactions[&id].producer_id;
            self.fenced_below = self.fenced_below.max(producer_id + 1);
            self.write_change(Change { id, transaction: None });
        }
        Ok(())
    }

    /// Refuses a producer of an unknown id that may have been fenced before the id was forgotten.
    pub(super) fn check_not_fenced(&self, expected: ProducerIdentity) -> Result<(), Failure> {
        if expected.producer_id >= self.fenced_below {
            return Ok(());
        }
        let message = "the transactional id was evicted because there were too many, and another process \
             may have used it since: start a new producer";
        Err(Failure::new(ErrorCode::ProducerFenced, message))
    }
}

fn has_ended(transaction: &Transaction) -> bool {
    transaction.state != TransactionState::Ongoing && transaction.state.decision().is_none()
}
