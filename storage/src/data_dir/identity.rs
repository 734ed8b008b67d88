//! Repairs and replaces the identity of a data directory.

use std::path::Path;

use super::{
    CLEAN_FILE, CONTROLLER_FILE, DataDir, DataDirIdentity, FORMAT_FILE, LockedDataDir,
    SMALL_FILE_BYTES_MAX,
};
use crate::{
    disk::{Disk, DiskError},
    error::OpenError,
    state_file::{self, Kind},
};

const COPY_FILE: &str = "format.copy";

/// The content of `format` or of its copy, if it is intact.
fn read_intact<D: Disk>(disk: &D, path: &Path) -> Option<Vec<u8>> {
    let bytes = disk.read_file(path, SMALL_FILE_BYTES_MAX).ok()??;
    state_file::decode::<DataDirIdentity>(Kind::Format, &bytes).is_ok().then_some(bytes)
}

impl<D: Disk> LockedDataDir<D> {
    /// Replaces a missing, corrupt or unreadable `format` by its copy, if that is intact.
    pub(super) fn restore_format(&self) -> Result<(), DiskError> {
        let Err(error @ (OpenError::Damaged { .. } | OpenError::Disk(_))) = self.identity() else {
            return Ok(());
        };
        let Some(copy) = read_intact(&self.disk, &self.root.join(COPY_FILE)) else { return Ok(()) };
        tracing::error!(%error, "restoring the node's identity from {COPY_FILE}; check the disk");
        self.disk.write_file(&self.root.join(FORMAT_FILE), &copy)
    }

    /// The directory id in the marker of a controller, if that is intact.
    pub fn marked_directory_id(&self) -> Option<[u8; 16]> {
        let path = self.root.join(CONTROLLER_FILE);
        state_file::read(&self.disk, &path, Kind::Controller, SMALL_FILE_BYTES_MAX).ok()?
    }

    /// Gives the directory an identity, whichever it had. The next start recovers the logs as after a
    /// crash. The format version is kept if it can be read.
    pub fn replace_identity(&self, identity: &DataDirIdentity) -> Result<(), DiskError> {
        for name in [CLEAN_FILE, COPY_FILE] {
            match self.disk.unlink(&self.root.join(name)) {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        self.disk.sync_dir(&self.root)?;
        let path = self.root.join(FORMAT_FILE);
        let bytes = match read_intact(&self.disk, &path).as_deref().and_then(state_file::version_of)
        {
            Some(version) => state_file::encode_as(Kind::Format, version, identity),
            None => state_file::encode(Kind::Format, identity),
        };
        self.disk.write_file(&path, &bytes)?;
        self.disk.write_file(&self.root.join(COPY_FILE), &bytes)
    }
}

impl<D: Disk> DataDir<D> {
    /// Updates the copy from which a damaged `format` is restored.
    pub fn copy_identity(&self) -> Result<(), DiskError> {
        let path = self.root.join(COPY_FILE);
        match read_intact(&self.disk, &self.root.join(FORMAT_FILE)) {
            Some(bytes) if read_intact(&self.disk, &path).as_ref() != Some(&bytes) => {
                self.disk.write_file(&path, &bytes)
            }
            _ => Ok(()),
        }
    }
}
