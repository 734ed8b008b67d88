//! Restarting the log at another offset. A follower does this if its leader has deleted the records
//! that it needs next.
//!
//! A durable mark is written first, with a new incarnation. Then all segments are deleted and the
//! small files are reset. From then on older checkpoints and indexes have another incarnation than
//! the log, and are ignored. An open that finds the mark completes the restart before it reads
//! anything.

use std::sync::{Arc, atomic::Ordering};

use tidemark_protocol::Offset;

use super::{Log, quarantine};
use crate::{
    disk::{Disk, DiskError},
    epochs::EpochHistory,
    error::StorageError,
    file_names::{META_FILE, REPLACED_FILE},
    meta::PartitionMeta,
    state_file::{self, Kind},
    truncations::Restart,
};

impl<D: Disk> Log<D> {
    /// Deletes everything. The log is then empty and continues at `offset`, which may be lower or
    /// higher than before. Durable when it returns `Ok`. A full disk may refuse it before anything
    /// has changed. Any other error fences the log, and the next open completes the restart.
    ///
    /// From now on the caller must not let readers use offsets of the old log.
    pub fn restart_at(&mut self, offset: Offset) -> Result<(), StorageError> {
        self.prepare_restart()?;
        let incarnation = self.meta.incarnation + 1;
        self.write_mark(|truncations| truncations.begin_restart(Restart { offset, incarnation }))?;
        self.meta.incarnation = incarnation;
        self.carry_out_restart(offset).map_err(|error| self.fence_interrupted(error.into()))
    }

    pub(super) fn prepare_restart(&mut self) -> Result<(), StorageError> {
        if self.shared.is_fenced() {
            return Err(StorageError::Fenced);
        }
        self.write_cached_or_fence()?;
        if !self.dir_exists {
            // The log is empty, but its start offset has to be stored.
            self.shared.create_dir()?;
            self.dir_exists = true;
        }
        Ok(())
    }

    /// Carries out a restart whose mark is written.
    fn carry_out_restart(&mut self, offset: Offset) -> Result<(), DiskError> {
        let gone = self.shared.segments.swap(Arc::default());
        let shared = &self.shared;
        // Readers must never see a log start above the log end, whether the offsets move up or
        // down.
        if offset >= self.log_end_offset() {
            shared.log_end.store(offset, Ordering::Release);
            shared.log_start.store(offset, Ordering::Release);
        } else {
            shared.log_start.fetch_min(offset, Ordering::Release);
            shared.log_end.store(offset, Ordering::Release);
            shared.log_start.store(offset, Ordering::Release);
        }
        shared.flushed.store(offset, Ordering::Release);
        (self.tail, self.recovery_point) = (None, None);
        self.dirty.clear();
        for segment in gone.iter() {
            self.unlink(segment)?;
        }
        self.complete_restart(offset)
    }

    /// The rest of a restart, after the old segments were deleted.
    pub(super) fn complete_restart(&mut self, offset: Offset) -> Result<(), DiskError> {
        let disk = self.shared.disk().clone();
        disk.sync_dir(&self.shared.dir)?;
        quarantine::clip(&self.shared, &(offset..offset))?;
        if !self.replaced.is_empty() {
            self.replaced.clear();
            let path = self.shared.path(REPLACED_FILE);
            state_file::write(&disk, &path, Kind::Compacted, &self.replaced)?;
        }
        self.clip_removals(0)?;
        self.mark_complete()?;
        self.epochs = EpochHistory::default();
        self.epochs_version += 1;
        self.publish_epochs();
        self.save_own_epochs()?;
        self.record_log_start(offset)?;
        self.write_meta()?;
        self.truncations.restart = None;
        self.save_truncations()
    }

    /// Replaces `partition.meta`, which otherwise never changes.
    fn write_meta(&self) -> Result<(), DiskError> {
        let mut state_files = self.shared.state_files();
        state_files.incarnation = self.meta.incarnation;
        let path = self.shared.path(META_FILE);
        state_file::write::<D, PartitionMeta>(
            self.shared.disk(),
            &path,
            Kind::PartitionMeta,
            &self.meta,
        )
    }
}
