//! A look at a data directory that neither locks nor changes it.

use std::path::{Path, PathBuf};

use super::{DataDirIdentity, FORMAT_FILE, METADATA_DIR, SMALL_FILE_BYTES_MAX};
use crate::{
    disk::{Disk, OverlayDisk},
    state_file::{self, Kind},
};

/// What the format file of a data directory says.
#[derive(Debug)]
pub struct DataDirPreview {
    pub identity: DataDirIdentity,
    /// The format version of the directory.
    pub version: u16,
    root: PathBuf,
}

impl DataDirPreview {
    /// `None`: the directory was never used, or its format file cannot be read.
    pub fn open(root: &Path) -> Option<Self> {
        let path = root.join(FORMAT_FILE);
        let bytes = OverlayDisk::default().read_file(&path, SMALL_FILE_BYTES_MAX).ok()??;
        let identity = state_file::decode(Kind::Format, &bytes).ok()?;
        Some(Self { identity, version: state_file::version_of(&bytes)?, root: root.to_owned() })
    }

    /// A disk that keeps all changes in memory, and where the controller's log is on it.
    pub fn metadata(&self) -> (impl Disk + use<>, PathBuf) {
        (OverlayDisk::default(), self.root.join(METADATA_DIR))
    }
}
