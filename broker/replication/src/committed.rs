//! What a replica knows to be committed, across leaders and restarts.
//!
//! Elections are designed so that every leader has all committed records. This is the second defence:
//! a follower does not truncate them, unless the metadata records their loss as accepted.

use tidemark_protocol::{LeaderEpoch, Offset};

/// The records below `offset` were committed, and fsynced on every in-sync replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub offset: Offset,
    /// The leader epoch in which the replica learned this.
    pub epoch: LeaderEpoch,
}

impl Committed {
    pub const fn new(offset: Offset, epoch: LeaderEpoch) -> Self {
        Self { offset, epoch }
    }
}

#[derive(Debug, Default)]
pub(crate) struct CommitGuard {
    known: Option<Committed>,
}

impl CommitGuard {
    pub(crate) fn known(&self) -> Option<Committed> {
        self.known
    }

    pub(crate) fn restore(&mut self, committed: Committed) {
        self.known = Some(committed);
    }

    /// Forgets what was committed before `loss_epoch`, whose leader may lack committed records.
    pub(crate) fn accept_loss(&mut self, loss_epoch: LeaderEpoch) {
        self.known = self.known.filter(|known| known.epoch >= loss_epoch);
    }

    pub(crate) fn advance(&mut self, committed: Committed) {
        if self.known.is_none_or(|known| known.offset < committed.offset) {
            self.known = Some(committed);
        }
    }

    /// Whether a log that ends at `log_end` would lose committed records by a truncation to `offset`.
    pub(crate) fn forbids(&self, offset: Offset, log_end: Offset) -> bool {
        self.known.is_some_and(|known| offset < known.offset.min(log_end))
    }
}
