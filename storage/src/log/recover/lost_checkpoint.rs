//! What recovery concludes about a log whose checkpoint is lost.
//!
//! Invariant: a log claims its end only if a second source confirms it. Lost batches can read as zeros,
//! like unused space, so a log never confirms its own end. Nor is it enough to have peers, because
//! they may have lost their checkpoints too. So the log is incomplete until it is compared with one that is
//! not, and recovery destroys none of its bytes.

use tidemark_protocol::Offset;

use super::Opening;
use crate::{
    disk::{Disk, DiskError},
    file_names::LOST_CHECKPOINT_FILE,
    log::incomplete,
};

impl<D: Disk> Opening<D> {
    /// Whether nothing shows how far the log was durable.
    pub(super) fn is_end_unknown(&self) -> bool {
        self.plan.has_lost_checkpoint
    }

    /// Whether an invalid or missing batch at `offset` counts as corruption instead of a torn write.
    /// `next` is the offset of the batch or segment that follows it.
    pub(super) fn is_corruption(&self, offset: Offset, next: Option<Offset>) -> bool {
        let limit = self.plan.pending_truncation.unwrap_or(Offset::MAX);
        let continues = next.is_some_and(|next| offset < next && next <= limit);
        offset < self.plan.durable_end || (self.is_end_unknown() && continues)
    }

    /// Replaces the marker of the loss by its consequence.
    pub(super) fn conclude_lost_checkpoint(&mut self) -> Result<(), DiskError> {
        if !self.is_end_unknown() {
            return Ok(());
        }
        let (shared, disk) = (&self.log.shared, self.log.shared.disk());
        incomplete::mark(disk, &shared.dir)?;
        self.is_incomplete = true;
        if shared.damage_cause.load().is_none() {
            let cause = if self.report.torn_bytes > 0 {
                "the `checkpoint` file was lost, and an invalid end was moved to `torn/`"
            } else {
                "the `checkpoint` file was lost, so nothing confirms the end of the log"
            };
            shared.set_damage_cause(cause.to_owned());
        }
        disk.unlink(&shared.path(LOST_CHECKPOINT_FILE))?;
        disk.sync_dir(&shared.dir)
    }
}
