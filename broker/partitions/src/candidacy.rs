//! What a replica knows about its own fitness to lead, and about that of its followers. See
//! `docs/design/elections.md`.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use tidemark_protocol::{LeaderEpoch, Offset};

/// Value of `Candidacy::refused_truncation` while no truncation is refused.
const NOT_REFUSING: u64 = 0;

/// The part of a [`PartitionView`](crate::view::PartitionView) that concerns elections.
#[derive(Debug, Default)]
pub struct Candidacy {
    is_clean: AtomicBool,
    /// The offset plus one.
    refused_truncation: AtomicU64,
    replicated_log_start: AtomicU64,
    loss_epoch: Mutex<Option<LeaderEpoch>>,
}

impl Candidacy {
    /// Whether the log has kept everything that it held when the replica was last in the ISR. After
    /// an unclean shutdown that is unknown.
    pub fn is_clean(&self) -> bool {
        self.is_clean.load(Ordering::Acquire)
    }

    pub fn set_clean(&self, is_clean: bool) {
        self.is_clean.store(is_clean, Ordering::Release);
    }

    /// The offset from which this follower has committed records that its leader lacks.
    pub fn refused_truncation(&self) -> Option<Offset> {
        self.refused_truncation.load(Ordering::Acquire).checked_sub(1)
    }

    /// Called only by the shard.
    pub(crate) fn set_refused_truncation(&self, offset: Option<Offset>) {
        let stored = offset.map_or(NOT_REFUSING, |offset| offset + 1);
        self.refused_truncation.store(stored, Ordering::Release);
    }

    /// On a leader, the lowest local log start of all replicas that could be elected.
    pub fn replicated_log_start(&self) -> Offset {
        self.replicated_log_start.load(Ordering::Acquire)
    }

    /// Called only by the shard.
    pub(crate) fn set_replicated_log_start(&self, offset: Offset) {
        self.replicated_log_start.store(offset, Ordering::Release);
    }

    /// The leader epoch of the last election that may have lost committed records.
    pub(crate) fn loss_epoch(&self) -> Option<LeaderEpoch> {
        *self.loss_epoch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes effect with the assignment from the same metadata.
    pub fn set_loss_epoch(&self, epoch: Option<LeaderEpoch>) {
        *self.loss_epoch.lock().unwrap_or_else(PoisonError::into_inner) = epoch;
    }
}
