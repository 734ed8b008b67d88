//! The `doubtful` marker: an empty file beside the log, which says that its end was invalid or missing,
//! and that no leader has confirmed the log since. It is created before the evidence is erased, so that
//! another restart does not forget it.

use std::path::{Path, PathBuf};

use tidemark_storage::{Disk, DiskError};

const FILE: &str = "doubtful";

#[derive(Debug)]
pub(in crate::quorum) struct DoubtFile<D> {
    disk: D,
    path: PathBuf,
}

impl<D: Disk> DoubtFile<D> {
    /// Finds the marker of an earlier process.
    pub(super) fn find(disk: &D, dir: &Path) -> Result<Option<Self>, DiskError> {
        let path = dir.join(FILE);
        Ok(disk.exists(&path)?.then(|| Self { disk: disk.clone(), path }))
    }

    /// Creates the marker durably. A full disk must not prevent a start, so then only this process
    /// knows.
    pub(super) fn create(disk: &D, dir: &Path) -> Result<Self, DiskError> {
        let path = dir.join(FILE);
        let created = match disk.create(&path, 0, 0) {
            Ok(_) | Err(DiskError::Exists { .. }) => disk.sync_dir(dir),
            Err(error) => Err(error),
        };
        match created {
            Err(error) if !error.is_full() => Err(error),
            _ => Ok(Self { disk: disk.clone(), path }),
        }
    }

    /// Needs no fsync: a marker that returns only delays a vote.
    pub(in crate::quorum) fn remove(self) {
        if let Err(error) = self.disk.unlink(&self.path)
            && !error.is_not_found()
        {
            tracing::warn!(%error, "cannot remove the marker of a doubtful metadata log");
        }
    }
}
