//! Deleted files that are still open.
//!
//! The file system frees a deleted file's space on the last close, which blocks the closing thread:
//! 0.16 s for 256 MiB on ext4 mounted with `discard`. A thread that others wait for must therefore
//! not be the last to close. Large files are kept open here until another thread takes them.

use std::{
    fs::File,
    io, mem,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Files below this size take no time that anyone notices.
const LARGE_BYTES: u64 = 1 << 20;

/// Clones share the files.
#[derive(Clone, Debug, Default)]
pub(super) struct DeletedFiles {
    /// Most files to keep. Others are closed at once.
    max: usize,
    files: Arc<Mutex<Vec<File>>>,
}

impl DeletedFiles {
    pub(super) fn new(max: usize) -> Self {
        Self { max, files: Arc::default() }
    }

    /// Runs `delete`, which takes the name from the file at `path`, and keeps the file open if it is large.
    pub(super) fn outlive(
        &self,
        path: &Path,
        delete: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        // Without the file there is nothing to keep, and `delete` says what is wrong.
        let file = if self.max == 0 { None } else { open_large(path) };
        delete()?;
        let mut files = self.lock();
        if files.len() < self.max {
            files.extend(file);
        }
        Ok(())
    }

    pub(super) fn take(&self) -> Vec<File> {
        mem::take(&mut self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<File>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn open_large(path: &Path) -> Option<File> {
    let is_large = |file: &File| file.metadata().is_ok_and(|it| it.len() >= LARGE_BYTES);
    File::open(path).ok().filter(is_large)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::disk::{Disk as _, RealDisk};

    #[test]
    fn large_files_stay_open_until_they_are_taken() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let make = |name: &str, bytes| {
            File::create(path(name)).unwrap().set_len(bytes).unwrap();
            path(name)
        };
        let disk = RealDisk::keeping_deleted(2);
        disk.unlink(&make("small", 10)).unwrap();
        disk.rename(&make("new", 10), &make("replaced", LARGE_BYTES)).unwrap();
        disk.rename(&make("moved", LARGE_BYTES), &path("free")).unwrap();
        disk.unlink(&path("free")).unwrap();
        disk.unlink(&make("one too many", LARGE_BYTES)).unwrap();
        disk.unlink(&path("missing")).unwrap_err();

        let links = |file: &File| file.metadata().unwrap().nlink();
        assert_eq!(disk.take_deleted().iter().map(links).collect::<Vec<_>>(), [0, 0]);
        assert!(disk.take_deleted().is_empty());
        let by_default = RealDisk::new();
        by_default.unlink(&make("large", LARGE_BYTES)).unwrap();
        assert!(by_default.take_deleted().is_empty());
    }
}
