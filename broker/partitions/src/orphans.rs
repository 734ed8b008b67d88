//! Orphaned directories under `topics/`, which the metadata does not know: remains of deletions
//! that a crash or a failing disk interrupted, and replicas that were moved off a stopped broker.
//!
//! They are moved to `left-behind/` after the start, and deleted a day later. Nothing here opens a
//! log, and only directories that are named like a partition are moved. Logs that are too damaged to
//! be opened go to `damaged/` instead, which is never emptied.

use std::path::{Path, PathBuf};

use tidemark_controller::{Image, Partition};
use tidemark_runtime::disk::Disk;
use tidemark_storage::{Disk as _, DiskError, delete_log_dir};

/// How long a directory is kept after it was moved aside, in milliseconds: time to notice that old
/// metadata was restored.
const KEPT_MS: u64 = 24 * 60 * 60 * 1000;
const DIR: &str = "left-behind";
pub(super) const DAMAGED_DIR: &str = "damaged";

/// The place for orphaned directories.
#[derive(Clone, Debug)]
pub struct OrphanedLogs {
    disk: Disk,
    /// In the data directory. Created when it is needed.
    dir: PathBuf,
    topics_dir: PathBuf,
}

/// The directory of one partition.
#[derive(Debug)]
pub struct Found {
    path: PathBuf,
    topic: String,
    partition: u32,
}

impl Found {
    /// The partition that has this directory's name now.
    pub fn partition<'a>(&self, image: &'a Image) -> Option<&'a Partition> {
        image.topic(&self.topic)?.partition(self.partition).map(AsRef::as_ref)
    }
}

impl OrphanedLogs {
    pub fn new(disk: Disk, root: &Path, topics_dir: PathBuf) -> Self {
        Self { disk, dir: root.join(DIR), topics_dir }
    }

    /// Moves all partition directories away that the metadata does not know. Returns their number.
    pub fn clear_topics(&self, image: &Image, now_ms: u64) -> Result<usize, DiskError> {
        let mut moved = 0;
        for found in self.partitions()?.into_iter().filter(|found| found.partition(image).is_none())
        {
            self.clear(&found, now_ms)?;
            moved += 1;
        }
        Ok(moved)
    }

    /// Moves a partition's directory away, and removes its topic's if that is then empty.
    pub fn clear(&self, found: &Found, now_ms: u64) -> Result<(), DiskError> {
        self.move_aside(&found.path, now_ms)?;
        match found.path.parent() {
            Some(dir) if self.disk.list(dir)?.is_empty() => self.disk.remove_dir(dir),
            _ => Ok(()),
        }
    }

    /// Moves the directory of a partition, `topics/<topic>/<partition>`, out of the way.
    pub(crate) fn move_aside(&self, path: &Path, now_ms: u64) -> Result<(), DiskError> {
        let aside = self.move_into(&self.dir, path, now_ms)?;
        tracing::warn!(
            dir = %path.display(), aside = %aside.display(),
            "moved an orphaned partition directory aside; it will be deleted in a day"
        );
        Ok(())
    }

    /// Moves the directory of a log that cannot be opened out of the way, for good. Returns where.
    pub(crate) fn keep_damaged(&self, path: &Path, now_ms: u64) -> Result<PathBuf, DiskError> {
        let aside = self.move_into(&self.dir.with_file_name(DAMAGED_DIR), path, now_ms)?;
        // The new name has to be durable, and the old one gone, before another log takes its place.
        for dir in [self.dir.parent(), path.parent()].into_iter().flatten() {
            self.disk.sync_dir(dir)?;
        }
        Ok(aside)
    }

    fn move_into(&self, dir: &Path, path: &Path, now_ms: u64) -> Result<PathBuf, DiskError> {
        match self.disk.create_dir(dir) {
            Ok(()) | Err(DiskError::Exists { .. }) => {}
            Err(error) => return Err(error),
        }
        let below = path.strip_prefix(&self.topics_dir).unwrap_or(path);
        let names: Vec<_> = below.iter().map(|name| name.to_string_lossy()).collect();
        let aside = dir.join(format!("{}-{now_ms}", names.join("-")));
        self.disk.rename(path, &aside)?;
        // If a power loss undoes the move, the next start repeats it.
        self.disk.sync_dir(dir)?;
        Ok(aside)
    }

    /// Deletes directories that were moved here long ago.
    pub fn delete_old(&self, now_ms: u64) -> Result<(), DiskError> {
        let entries = match self.disk.list(&self.dir) {
            Err(error) if error.is_not_found() => return Ok(()),
            other => other?,
        };
        for entry in entries.into_iter().filter(|entry| entry.is_dir) {
            let since_ms = entry.name.rsplit_once('-').and_then(|(_, ms)| ms.parse::<u64>().ok());
            if since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= KEPT_MS) {
                delete_log_dir(&self.disk, &self.dir.join(&entry.name))?;
                tracing::info!(name = entry.name, "deleted an orphaned directory");
            }
        }
        Ok(())
    }

    /// All partition directories.
    pub fn partitions(&self) -> Result<Vec<Found>, DiskError> {
        let mut found = Vec::new();
        for topic in self.disk.list(&self.topics_dir)?.into_iter().filter(|entry| entry.is_dir) {
            let topic_dir = self.topics_dir.join(&topic.name);
            for entry in self.disk.list(&topic_dir)?.into_iter().filter(|entry| entry.is_dir) {
                if let Ok(partition) = entry.name.parse::<u32>()
                    && partition.to_string() == entry.name
                {
                    let path = topic_dir.join(&entry.name);
                    found.push(Found { path, topic: topic.name.clone(), partition });
                }
            }
        }
        Ok(found)
    }
}
