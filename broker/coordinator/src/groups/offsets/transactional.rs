//! Transactional offset commits, which are pending until the transaction ends.
//!
//! Pending offsets have their own keys. Ending a transaction writes a committed offset for each
//! pending offset that takes effect, and removes the pending ones. The state therefore needs no
//! marker in the log, and compaction works by key alone. A repeated end finds nothing pending.
//!
//! Epochs fence zombies, as in any partition: see [`crate::producer_state`].

use std::collections::BTreeMap;

use tidemark_protocol::{ErrorCode, Failure, TopicPartition};

use super::{OffsetManager, commit::CommitKind};
use crate::{
    ProducerEpoch, ProducerId,
    decision::Now,
    groups::{
        record::{Change, OffsetValue, ProducerFence},
        request::{CommitTransactionalOffsets, EndTransaction, NO_OFFSET, Verification},
        state::Committed,
    },
    limits::{METADATA_BYTES_MAX, TRANSACTION_OFFSETS_MAX},
};

/// Verifications that have not finished, by producer. A guard is valid for one transaction and ends
/// with it. A late response of the transaction coordinator therefore admits nothing into the next
/// one.
#[derive(Debug, Default)]
pub(in crate::groups) struct Guards {
    last: u64,
    by_producer: BTreeMap<ProducerId, (ProducerEpoch, u64)>,
}

/// Most verifications at once. Beyond that all are dropped, and their requests must verify again.
const GUARDS_MAX: usize = 10_000;

impl OffsetManager<'_> {
    pub(in crate::groups) fn begin_verification(
        &mut self,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
    ) -> Verification {
        let fence = self.context.state.producer(producer_id);
        let is_open = fence.is_some_and(|fence| fence.is_open && fence.epoch == producer_epoch);
        if is_open {
            return Verification::NotNeeded;
        }
        if self.guards.by_producer.len() >= GUARDS_MAX {
            self.guards.by_producer.clear();
        }
        self.guards.last += 1;
        let fresh = (producer_epoch, self.guards.last);
        let known = self.guards.by_producer.entry(producer_id).or_insert(fresh);
        if known.0 != producer_epoch {
            *known = fresh;
        }
        Verification::Needed { guard: known.1 }
    }

    pub(in crate::groups) fn commit_transactional_offsets(
        &mut self,
        now: Now,
        commit: &CommitTransactionalOffsets,
    ) -> Result<Vec<Result<(), ErrorCode>>, Failure> {
        let CommitTransactionalOffsets { group, producer_id, producer_epoch, .. } = commit;
        self.check_producer(commit)?;
        self.check_pending(commit)?;
        let permit = self.permit(group, &commit.committer, CommitKind::Transactional)?;
        let checked: Vec<_> = commit
            .offsets
            .iter()
            .map(|one| {
                self.offset_value(now, one)
                    .and_then(|value| permit.check(&one.partition).map(|()| value))
            })
            .collect();
        self.guards.by_producer.remove(producer_id);
        let before = self.context.state.producer(*producer_id);
        if !before.is_some_and(|fence| fence.is_open && fence.epoch == *producer_epoch) {
            let fence = ProducerFence {
                epoch: *producer_epoch,
                coordinator_epoch: before.map_or(-1, |fence| fence.coordinator_epoch),
                is_open: true,
                updated_ms: now.wall_ms,
            };
            self.context.write(Change::Producer(*producer_id, Some(fence)));
        }
        let mut results = Vec::with_capacity(commit.offsets.len());
        for (one, checked) in commit.offsets.iter().zip(checked) {
            let room = checked.and_then(|value| self.check_room(group, one).map(|()| value));
            results.push(room.map(|value| {
                let (group, id) = (group.clone(), *producer_id);
                self.context.write(Change::Pending(group, id, one.partition, Some(value)));
            }));
        }
        Ok(results)
    }

    /// The end of the transaction writes all its offsets in one decision, so they have to fit one.
    fn check_pending(&self, commit: &CommitTransactionalOffsets) -> Result<(), Failure> {
        let mut count = commit.offsets.len();
        let mut bytes: usize = commit.offsets.iter().map(|one| one.metadata.len()).sum();
        for (group, partition) in self.context.state.pending_of(commit.producer_id) {
            let group = self.context.state.group(&group).expect("the index says so");
            count += 1;
            bytes += group.pending[&partition][&commit.producer_id].value.metadata.len();
        }
        if count <= TRANSACTION_OFFSETS_MAX && bytes <= METADATA_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "a transaction can have at most {TRANSACTION_OFFSETS_MAX} offsets in a group, with \
             at most {METADATA_BYTES_MAX} bytes of metadata"
        );
        Err(Failure::new(ErrorCode::TooLarge, message))
    }

    fn check_producer(&self, commit: &CommitTransactionalOffsets) -> Result<(), Failure> {
        let (id, epoch) = (commit.producer_id, commit.producer_epoch);
        if id < 0 || epoch < 0 {
            let message = "a transactional commit needs a producer id and an epoch".to_owned();
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        let fence = self.context.state.producer(id);
        if let Some(fence) = fence.filter(|fence| epoch < fence.epoch) {
            let message = format!("producer {id} is at epoch {}, not {epoch}", fence.epoch);
            return Err(Failure::new(ErrorCode::InvalidProducerEpoch, message));
        }
        if let Some(fence) = fence.filter(|fence| fence.is_open) {
            if fence.epoch == epoch {
                return Ok(());
            }
            let message = format!("producer {id} has a transaction open in epoch {}", fence.epoch);
            return Err(Failure::new(ErrorCode::InvalidTransactionState, message));
        }
        let is_verified =
            self.guards.by_producer.get(&id).is_some_and(|(of_epoch, guard)| {
                *of_epoch == epoch && commit.guard == Some(*guard)
            });
        if is_verified {
            return Ok(());
        }
        let message = format!("the transaction of producer {id} in epoch {epoch} is not verified");
        Err(Failure::new(ErrorCode::TransactionUnverified, message))
    }

    pub(in crate::groups) fn end_transaction(
        &mut self,
        now: Now,
        end: EndTransaction,
    ) -> Result<(), Failure> {
        let id = end.producer_id;
        let fence = self.context.state.producer(id).copied();
        if let Some(fence) = fence {
            check_marker(&end, &fence)?;
            // The transaction coordinator repeats an end whose response got lost.
            if fence.epoch == end.producer_epoch && !fence.is_open {
                return Ok(());
            }
        }
        self.guards.by_producer.remove(&id);
        for (group, partition) in self.context.state.pending_of(id) {
            let found = self.context.state.group(&group).expect("the index says so");
            let pending = found.pending[&partition][&id].clone();
            let replaces =
                end.commit && replaces(&pending, found.offsets.get(&partition).map(AsRef::as_ref));
            self.context.write(Change::Pending(group.clone(), id, partition, None));
            if replaces {
                self.write_committed_offset(group, partition, pending);
            }
        }
        let fence = ProducerFence {
            epoch: end.producer_epoch,
            coordinator_epoch: end.coordinator_epoch,
            is_open: false,
            updated_ms: now.wall_ms,
        };
        self.context.write(Change::Producer(id, Some(fence)));
        Ok(())
    }

    fn write_committed_offset(
        &mut self,
        group: String,
        partition: TopicPartition,
        pending: Committed,
    ) {
        let value = OffsetValue { position: Some(pending.position), ..pending.value };
        let value = (value.offset != NO_OFFSET).then_some(value);
        self.context.write(Change::Offset(group, partition, value));
    }
}

/// Whether a pending offset replaces the committed one. The later commit in the log counts,
/// whichever transaction ends first.
fn replaces(pending: &Committed, committed: Option<&Committed>) -> bool {
    committed.is_none_or(|committed| pending.position > committed.position)
}

fn check_marker(end: &EndTransaction, fence: &ProducerFence) -> Result<(), Failure> {
    let id = end.producer_id;
    if end.coordinator_epoch < fence.coordinator_epoch {
        let message = format!(
            "the transaction marker for producer {id} is from coordinator epoch {}, which was \
             fenced by epoch {}",
            end.coordinator_epoch, fence.coordinator_epoch
        );
        return Err(Failure::new(ErrorCode::TransactionCoordinatorFenced, message));
    }
    // KIP-890: a transaction ends in the epoch after its own. An end in the epoch of the open
    // transaction is a late one, from the transaction before.
    let same_is_late = fence.is_open && !end.keeps_epoch;
    if end.producer_epoch < fence.epoch || (end.producer_epoch == fence.epoch && same_is_late) {
        let message = format!(
            "a transaction marker with epoch {} is stale: producer {id} is already at epoch {}",
            end.producer_epoch, fence.epoch
        );
        return Err(Failure::new(ErrorCode::InvalidProducerEpoch, message));
    }
    Ok(())
}
