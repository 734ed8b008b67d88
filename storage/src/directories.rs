//! Creates log directories, and fsyncs their ancestors only when those have a new entry.
//!
//! All partitions of a topic share their three ancestor directories. Without this, each partition
//! would fsync all three on its first flush.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::disk::{Disk, DiskError};

/// Most directories that are remembered. One that is forgotten is synced once more.
const REMEMBERED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Directories {
    /// Whether a directory was synced since its last new name. A new name removes the entry, so a sync that is under way
    /// then does not count for it.
    synced: Mutex<BTreeMap<PathBuf, Arc<Mutex<bool>>>>,
}

impl Directories {
    /// Creates a directory and its missing parents.
    pub(crate) fn create<D: Disk>(&self, disk: &D, dir: &Path) -> Result<(), DiskError> {
        match (self.create_one(disk, dir), dir.parent()) {
            (Err(error), Some(parent)) if error.is_not_found() => {
                self.create(disk, parent)?;
                self.create_one(disk, dir)
            }
            (outcome, _) => outcome,
        }
    }

    fn create_one<D: Disk>(&self, disk: &D, dir: &Path) -> Result<(), DiskError> {
        // Held until the parent is forgotten: another log may move into the directory at once.
        let mut synced = lock(&self.synced);
        match disk.create_dir(dir) {
            Ok(()) | Err(DiskError::Exists { .. }) => {
                synced.remove(dir.parent().unwrap_or(dir));
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Makes the names in `dir` durable that were there at the start of the process, or that [`Self::create`] has made.
    pub(crate) fn sync<D: Disk>(&self, disk: &D, dir: &Path) -> Result<(), DiskError> {
        let entry = {
            let mut synced = lock(&self.synced);
            if synced.len() >= REMEMBERED_MAX {
                synced.clear();
            }
            Arc::clone(synced.entry(dir.to_owned()).or_default())
        };
        let mut is_synced = lock(&entry);
        if !*is_synced {
            disk.sync_dir(dir)?;
            *is_synced = true;
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[test]
    fn only_directories_with_a_new_name_are_synced_and_all_names_last() {
        let (disk, directories) = (SimDisk::new(1), Directories::default());
        for (dir, syncs) in [("/topics/a/0", 3), ("/topics/a/1", 1), ("/topics/b/0", 2)] {
            let dir = Path::new(dir);
            directories.create(&disk, dir).unwrap();
            let before = disk.operations();
            for above in dir.ancestors().skip(1) {
                directories.sync(&disk, above).unwrap();
            }
            assert_eq!(disk.operations() - before, syncs, "{}", dir.display());
            disk.power_loss();
            assert!(disk.exists(dir).unwrap(), "{}", dir.display());
        }
    }
}
