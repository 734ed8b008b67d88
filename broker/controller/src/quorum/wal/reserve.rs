//! Disk space reserved for commits that must succeed on a full disk: deletions, which free space,
//! and registrations and state changes of brokers, without which a broker can neither start nor be
//! replaced.
//!
//! The reserve is a file of zeros beside the log. If such a commit does not fit on the disk, the
//! file is deleted and the commit uses its space. It is created again as soon as there is space. It
//! is no guarantee: another process may take the space first.

use std::path::{Path, PathBuf};

use tidemark_storage::{Disk, DiskError};

use crate::record::Record;

/// Sizes of the reserve, tried from the largest on. 4 MiB suffice for thousands of deletions, or
/// for a start with tens of thousands of partitions.
const RESERVE_BYTES: [u64; 4] = [4 << 20, 1 << 20, 256 << 10, 64 << 10];
pub(in crate::quorum) const RESERVE_FILE: &str = "reserve";

#[derive(Debug)]
pub(in crate::quorum) struct Reserve<D> {
    disk: D,
    path: PathBuf,
    exists: bool,
    /// An earlier process had no space for the largest size.
    is_small: bool,
}

impl<D: Disk> Reserve<D> {
    /// Finds the reserve of an earlier process.
    pub(in crate::quorum) fn find(disk: D, dir: &Path) -> Result<Self, DiskError> {
        let found = disk.list(dir)?.into_iter().find(|entry| entry.name == RESERVE_FILE);
        let is_small = found.as_ref().is_some_and(|found| found.bytes < RESERVE_BYTES[0]);
        Ok(Self { disk, path: dir.join(RESERVE_FILE), exists: found.is_some(), is_small })
    }

    /// Enlarges the reserve if there is space now.
    pub(in crate::quorum) fn enlarge(&mut self) {
        if std::mem::take(&mut self.is_small) {
            self.release();
        }
        self.create();
    }

    /// Creates the reserve, unless it exists or there is no space.
    pub(in crate::quorum) fn create(&mut self) {
        if self.exists {
            return;
        }
        for bytes in RESERVE_BYTES {
            match self.disk.create(&self.path, bytes, bytes) {
                Ok(_) | Err(DiskError::Exists { .. }) => {
                    self.exists = true;
                    return;
                }
                Err(error) if error.is_full() => {
                    tracing::debug!(%error, bytes, "no space for a reserve of this size");
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot reserve disk space for deletions");
                    return;
                }
            }
        }
    }

    /// Frees the reserved space. Returns whether there was any.
    pub(in crate::quorum) fn release(&mut self) -> bool {
        if !std::mem::take(&mut self.exists) {
            return false;
        }
        // Syncing the directory makes file systems free the blocks now.
        let dir = self.path.parent().unwrap_or(&self.path);
        let released = self.disk.unlink(&self.path).and_then(|()| self.disk.sync_dir(dir));
        match released {
            Ok(()) => tracing::debug!("released the disk space reserved for deletions"),
            Err(error) => {
                tracing::warn!(%error, "cannot release the disk space reserved for deletions");
            }
        }
        true
    }
}

/// Whether the records must be written even if the disk is full.
pub(in crate::quorum) fn may_use_reserve(records: &[Record]) -> bool {
    records.iter().any(|record| {
        matches!(
            record,
            Record::TopicDeleted { .. }
                | Record::LevelRaised { .. }
                | Record::BrokerRegistered { .. }
                | Record::BrokerChanged { .. }
        )
    })
}
