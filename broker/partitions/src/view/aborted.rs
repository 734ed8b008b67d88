//! What a partition publishes of its aborted transactions, for readers of committed records.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{PoisonError, atomic::Ordering},
};

use tidemark_coordinator::producer_state::AbortedTransaction;
use tidemark_protocol::{ErrorCode, Failure, Offset};

use super::{PartitionView, lock};

impl PartitionView {
    /// Aborted transactions with records in the range.
    pub fn aborted(&self, offsets: Range<Offset>) -> Vec<AbortedTransaction> {
        if !self.has_aborted.load(Ordering::Acquire) {
            return Vec::new();
        }
        let aborted = self.aborted.read().unwrap_or_else(PoisonError::into_inner);
        let first = aborted.partition_point(|one| one.last_offset < offsets.start);
        let rest = aborted.iter().skip(first);
        rest.filter(|one| one.first_offset < offsets.end).copied().collect()
    }

    /// Fails unless a later call of [`Self::aborted`] is complete for these offsets.
    pub(crate) fn require_outcomes(&self, offsets: Range<Offset>) -> Result<(), Failure> {
        let overlaps =
            |gap: &Range<Offset>| gap.start.max(offsets.start) < gap.end.min(offsets.end);
        if self.has_gaps.load(Ordering::Acquire) && lock(&self.gaps).iter().any(overlaps) {
            let message = format!(
                "{} is being repaired, and it is not yet known which of these records are aborted; \
                 retry",
                self.name()
            );
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
        Ok(())
    }

    /// Changes whenever aborted transactions are pruned. That happens after their records have
    /// left the log, but a read that began earlier may still hold them.
    pub(crate) fn aborted_version(&self) -> u64 {
        self.aborted_version.load(Ordering::Acquire)
    }

    /// Replaces the list of aborted transactions. Called only by the shard, before the last stable
    /// offset moves past them.
    pub(crate) fn set_aborted(&self, all: &VecDeque<AbortedTransaction>) {
        let mut aborted = self.aborted.write().unwrap_or_else(PoisonError::into_inner);
        self.aborted_version.fetch_add(1, Ordering::Release);
        aborted.clone_from(all);
        aborted.shrink_to(2 * all.len());
        self.has_aborted.store(!aborted.is_empty(), Ordering::Release);
    }

    /// Called only by the shard, after [`Self::set_aborted`] with the same producer state.
    pub(crate) fn set_gaps(&self, gaps: &[Range<Offset>]) {
        *lock(&self.gaps) = gaps.to_vec();
        self.has_gaps.store(!gaps.is_empty(), Ordering::Release);
    }

    /// Adds an aborted transaction. Called only by the shard.
    pub(crate) fn add_aborted(&self, one: AbortedTransaction) {
        let mut aborted = self.aborted.write().unwrap_or_else(PoisonError::into_inner);
        aborted.push_back(one);
        self.has_aborted.store(true, Ordering::Release);
    }
}
