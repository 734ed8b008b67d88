//! Probes the features of a directory's file system by trying each system call on a file.

use std::{
    fs::{self, OpenOptions},
    io,
    path::Path,
};

use super::{RealDisk, platform, stored};
use crate::disk::{DiskError, DiskFile, Operation, PAGE_BYTES, Result};

/// It is deleted as soon as it is open.
const PROBE_FILE: &str = "probe.tmp";

/// What works in a directory. Logs work without any of it: each call has a fallback.
#[derive(Debug)]
pub struct Capabilities {
    /// The type of the file system, such as `ext4`, or its magic number.
    pub file_system: String,
    /// Without it files are sparse, and a full disk may show only when they are written or synced.
    pub fallocate: io::Result<()>,
    /// Without it batches are copied to sockets.
    pub sendfile: io::Result<()>,
    /// The system call that finds a just written page in the page cache. Without one, every read is
    /// cold.
    pub residency: Option<&'static str>,
    /// Whether `O_DIRECT` works. Without it a scrub verifies the page cache and not the disk.
    pub direct_reads: bool,
}

impl RealDisk {
    /// Tries what logs need on a temporary file in `dir`, which no other process may be using.
    ///
    /// # Errors
    /// If the file cannot be written, or cannot be mapped ([`Operation::Map`]). Logs need both.
    pub fn probe(&self, dir: &Path) -> Result<Capabilities> {
        let path = dir.join(PROBE_FILE);
        let failed = |operation| {
            let path = &path;
            move |source| DiskError::from_io(operation, path, source)
        };
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).open(&path);
        let file = file.map_err(failed(Operation::Create))?;
        fs::remove_file(&path).map_err(failed(Operation::Unlink))?;
        let allocated = match platform::fallocate(&file, 0, PAGE_BYTES).map_err(io::Error::from) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                return Err(failed(Operation::Grow)(error));
            }
            other => other,
        };
        file.set_len(PAGE_BYTES).map_err(failed(Operation::Grow))?;
        let mapped = self.map(file, &path, PAGE_BYTES)?;
        mapped.write_at(0, b"probe")?;
        // On overlayfs `cachestat` succeeds, but looks at a file that has no pages.
        let residency = if platform::cached_pages(&mapped.file, 0, 1).is_ok_and(|it| it == 1) {
            Some("cachestat")
        } else {
            mapped.mapping.is_resident(0..1).then_some("mincore")
        };
        Ok(Capabilities {
            file_system: platform::file_system(&mapped.file).map_err(failed(Operation::Stat))?,
            fallocate: allocated,
            sendfile: platform::try_sendfile(&mapped.file),
            residency,
            direct_reads: stored::read(&mapped.file, 0..1).is_ok_and(|read| read.is_some()),
        })
    }
}
