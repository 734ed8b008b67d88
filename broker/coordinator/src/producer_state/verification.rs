//! Pending verifications: the leader asks the transaction coordinator whether this partition
//! belongs to a producer's open transaction. They are soft state: after a change of leader the
//! client's retry verifies again.
//!
//! A guard is valid for one transaction, and every marker removes it. A confirmation that arrives
//! after the transaction has ended therefore cannot admit a batch into the next one (KIP-890).

use std::collections::BTreeMap;

use tidemark_protocol::batch::BatchHeader;

use super::{ProducerStates, find_duplicate, is_sequence_before};
use crate::{ProducerEpoch, ProducerId, limits::PARTITION_PRODUCERS_MAX};

/// Identifies a verification. A partition leader never issues one twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Guard(u64);

/// Whether the transaction coordinator must confirm a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// The batch is not transactional, its transaction is open here, or it is a duplicate.
    NotNeeded,
    /// Ask the coordinator to add this partition to the transaction, then append with this guard.
    Needed(Guard),
}

/// Verifications by producer and epoch. A batch that claims an epoch which was never issued must
/// not block the producer's own batches.
#[derive(Clone, Debug, Default)]
pub(super) struct Verifications {
    last: u64,
    pending: BTreeMap<(ProducerId, ProducerEpoch), PendingVerification>,
}

#[derive(Clone, Copy, Debug)]
struct PendingVerification {
    guard: Guard,
    /// The lowest sequence number among the waiting batches. A later batch must not overtake it
    /// (KAFKA-14920).
    lowest_sequence: i32,
}

impl Verifications {
    pub(super) fn end(&mut self, id: ProducerId) {
        let of_producer = (id, ProducerEpoch::MIN)..=(id, ProducerEpoch::MAX);
        while let Some(key) = self.pending.range(of_producer.clone()).map(|(key, _)| *key).next() {
            self.pending.remove(&key);
        }
    }

    pub(super) fn lowest_sequence(&self, id: ProducerId, epoch: ProducerEpoch) -> Option<i32> {
        self.pending.get(&(id, epoch)).map(|it| it.lowest_sequence)
    }

    pub(super) fn is_current(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        guard: Option<Guard>,
    ) -> bool {
        self.pending.get(&(id, epoch)).is_some_and(|it| Some(it.guard) == guard)
    }
}

impl ProducerStates {
    /// Must be called for every batch of a client, before the coordinator is asked.
    pub fn begin_verification(&mut self, header: &BatchHeader) -> Verification {
        let BatchHeader { producer_id, producer_epoch: epoch, base_sequence, .. } = *header;
        // A duplicate is answered, not appended, so it must not block other batches: a producer
        // that keeps its epoch continues behind it in its next transaction.
        let is_open = self.log.producers.get(&producer_id).is_some_and(|producer| {
            let is_in_open = producer.transaction_start.is_some() && producer.epoch == epoch;
            is_in_open || find_duplicate(producer, header).is_some()
        });
        if producer_id < 0 || !header.is_transactional() || is_open {
            return Verification::NotNeeded;
        }
        let verifications = &mut self.verifications;
        if verifications.pending.len() >= PARTITION_PRODUCERS_MAX {
            // The waiting batches are refused and must verify again.
            verifications.pending.clear();
        }
        verifications.last += 1;
        let fresh = PendingVerification {
            guard: Guard(verifications.last),
            lowest_sequence: base_sequence,
        };
        let pending = verifications.pending.entry((producer_id, epoch)).or_insert(fresh);
        if is_sequence_before(base_sequence, pending.lowest_sequence) {
            pending.lowest_sequence = base_sequence;
        }
        Verification::Needed(pending.guard)
    }
}
