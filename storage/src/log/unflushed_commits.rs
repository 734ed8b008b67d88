//! The `unflushed-commits` marker: an empty file that says that batches may have been committed before
//! a flush stored their epoch.
//!
//! Recovery then keeps such batches, although only their headers confirm their epoch. It cannot take
//! this from the topic's settings, which may have changed since the batches were written.
//!
//! - The marker exists before such a batch can be committed, and until all epochs are stored.
//! - It is not fsynced, because it need only survive what those batches survive.

use super::Log;
use crate::{
    disk::{Disk, DiskError},
    file_names::UNFLUSHED_COMMITS_FILE,
};

#[derive(Debug, Default)]
pub(super) struct UnflushedCommits {
    are_allowed: bool,
    pub is_marked: bool,
}

impl<D: Disk> Log<D> {
    /// Says whether batches may be committed before their flush from now on. That includes those that
    /// are already appended, so it makes them survive a crash of the process.
    pub fn allow_unflushed_commits(&mut self, are_allowed: bool) -> Result<(), DiskError> {
        self.unflushed_commits.are_allowed = are_allowed;
        if are_allowed && self.flushed_offset() < self.log_end_offset() {
            self.mark_unflushed_commits()?;
            self.write_cached()?;
        }
        self.unmark_unflushed_commits();
        Ok(())
    }

    /// Whether [`Self::finish_flush`] may have to delete the marker, which touches the disk.
    pub fn has_obsolete_marker(&self) -> bool {
        self.unflushed_commits.is_marked && !self.unflushed_commits.are_allowed
    }

    /// Creates the marker if it is needed. The directory must exist.
    pub(super) fn mark_unflushed_commits(&mut self) -> Result<(), DiskError> {
        let state = &mut self.unflushed_commits;
        if state.are_allowed && !state.is_marked {
            match self.shared.disk().create(&self.shared.path(UNFLUSHED_COMMITS_FILE), 0, 0) {
                Ok(_) | Err(DiskError::Exists { .. }) => state.is_marked = true,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Removes the marker if no batch needs it any more.
    pub(super) fn unmark_unflushed_commits(&mut self) {
        let state = &mut self.unflushed_commits;
        if state.is_marked && !state.are_allowed && self.epochs_saved >= self.epochs_version {
            // A failed deletion may have taken effect. If it has not, the next start repeats it.
            state.is_marked = false;
            let path = self.shared.path(UNFLUSHED_COMMITS_FILE);
            if let Err(error) = self.shared.disk().unlink(&path) {
                tracing::warn!(%error, "cannot delete an obsolete marker");
            }
        }
    }
}
