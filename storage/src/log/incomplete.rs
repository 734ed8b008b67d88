//! The `incomplete` marker: an empty file that says that a log may lack its newest records.
//!
//! A quarantine cannot express this, because the log's true end is unknown. Such a log counts as
//! damaged from the offset at which it ended when it was opened, but serves all that it has.

use std::{path::Path, sync::atomic::Ordering};

use tidemark_protocol::Offset;

use super::{Log, LogReader, Shared, quarantine};
use crate::{
    disk::{Disk, DiskError},
    file_names::{INCOMPLETE_FILE, LOST_CHECKPOINT_FILE},
};

/// The value of `Shared::incomplete_from` without a marker.
pub(super) const COMPLETE: Offset = Offset::MAX;

/// Marks the closed log in `dir`, durably. It needs no data block.
pub(crate) fn mark<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    create_marker(disk, dir, INCOMPLETE_FILE)
}

/// Records in the closed log in `dir` that its checkpoint is lost. Whether that makes it incomplete
/// depends on its other replicas, which are known only when it is opened.
pub(crate) fn mark_lost_checkpoint<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    create_marker(disk, dir, LOST_CHECKPOINT_FILE)
}

fn create_marker<D: Disk>(disk: &D, dir: &Path, name: &str) -> Result<(), DiskError> {
    match disk.create(&dir.join(name), 0, 0) {
        Ok(_) | Err(DiskError::Exists { .. }) => disk.sync_dir(dir),
        Err(error) => Err(error),
    }
}

impl<D: Disk> Shared<D> {
    fn incomplete_from(&self) -> Option<Offset> {
        let from =
            Some(self.incomplete_from.load(Ordering::Acquire)).filter(|it| *it != COMPLETE)?;
        let end = self.log_end.load(Ordering::Acquire);
        Some(from.min(end).max(self.log_start.load(Ordering::Acquire)))
    }

    pub(super) fn damaged_from(&self) -> Option<Offset> {
        quarantine::first(self).into_iter().chain(self.incomplete_from()).min()
    }
}

impl<D: Disk> Log<D> {
    /// Records durably that the log may lack records after its present end.
    pub fn mark_incomplete(&mut self, cause: String) -> Result<(), DiskError> {
        if !self.dir_exists {
            self.shared.create_dir()?;
            self.dir_exists = true;
        }
        self.make_dir_durable()?;
        mark(self.shared.disk(), &self.shared.dir)?;
        self.shared.incomplete_from.fetch_min(self.log_end_offset(), Ordering::Release);
        self.shared.set_damage_cause(cause);
        Ok(())
    }

    /// Removes the marker, if there is one. For a replica that is known to have all committed
    /// records again.
    pub fn mark_complete(&mut self) -> Result<(), DiskError> {
        self.complete_from(0)
    }

    /// Removes the marker if the log is about to be copied again from `offset`, which covers what it
    /// may lack.
    pub(super) fn complete_from(&self, offset: Offset) -> Result<(), DiskError> {
        if self.shared.incomplete_from().is_none_or(|from| from < offset) {
            return Ok(());
        }
        match self.shared.disk().unlink(&self.shared.path(INCOMPLETE_FILE)) {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => self.shared.disk().sync_dir(&self.shared.dir)?,
        }
        self.shared.incomplete_from.store(COMPLETE, Ordering::Release);
        Ok(())
    }
}

impl<D: Disk> LogReader<D> {
    /// Whether the log may lack records that it once stored after [`Self::damaged_from`].
    pub fn is_incomplete(&self) -> bool {
        self.shared.incomplete_from().is_some()
    }

    /// Notices if an operator has accepted the loss by deleting the marker. May block.
    pub fn check_incomplete_marker(&self) {
        let path = self.shared.path(INCOMPLETE_FILE);
        if self.is_incomplete() && self.shared.disk().exists(&path).is_ok_and(|exists| !exists) {
            self.shared.incomplete_from.store(COMPLETE, Ordering::Release);
        }
    }
}
