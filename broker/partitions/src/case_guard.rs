//! Keeps topics whose names differ only in case out of each other's directory, on file systems that
//! ignore case. These are the default on macOS, also for directories that a container mounts there.
//!
//! The first such topic gets the directory. The logs of the other fail to open, and are retried
//! until the first is deleted. A log creates its directory only for its first record, so the open
//! logs are tracked in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::TopicPartition;
use tidemark_runtime::{disk::Disk, platform};
use tidemark_storage::{Disk as _, DiskError, disk::Operation};

/// Clones share their state.
#[derive(Clone, Debug)]
pub struct CaseGuard {
    disk: Disk,
    topics_dir: PathBuf,
    /// By the topic's name in lower case.
    owners: Arc<Mutex<BTreeMap<String, Owner>>>,
}

/// The topic that uses a directory.
#[derive(Debug)]
struct Owner {
    name: String,
    logs: BTreeSet<TopicPartition>,
}

impl CaseGuard {
    /// `None` if the file system distinguishes case. Portable builds do not check that, so that
    /// their tests on Linux cover the guard.
    pub fn if_needed(disk: &Disk, topics_dir: &Path) -> Option<Self> {
        let upper_case = topics_dir.with_file_name(topics_dir.file_name()?.to_ascii_uppercase());
        let ignores_case = || platform::IS_PORTABLE || disk.exists(&upper_case).unwrap_or(true);
        (matches!(disk, Disk::Real(_)) && ignores_case()).then(|| Self::new(disk, topics_dir))
    }

    fn new(disk: &Disk, topics_dir: &Path) -> Self {
        Self { disk: disk.clone(), topics_dir: topics_dir.to_owned(), owners: Arc::default() }
    }

    /// Reserves the directory of `topic` for one of its logs. It may be called repeatedly.
    pub fn claim(&self, topic: &str, log: TopicPartition) -> Result<(), DiskError> {
        let (mut owners, key) = (self.owners(), topic.to_ascii_lowercase());
        if !owners.contains_key(&key) {
            self.check_stored(topic)?;
        }
        let unused = || Owner { name: topic.to_owned(), logs: BTreeSet::new() };
        let owner = owners.entry(key).or_insert_with(unused);
        if owner.name != topic {
            return Err(self.conflict(topic, &owner.name));
        }
        owner.logs.insert(log);
        Ok(())
    }

    /// Ends the claim of a log that was deleted.
    pub fn release(&self, log: TopicPartition) {
        self.owners().retain(|_, owner| !(owner.logs.remove(&log) && owner.logs.is_empty()));
    }

    /// Fails if an earlier process has stored the other topic. A crash can also leave an empty
    /// directory, which is removed.
    fn check_stored(&self, topic: &str) -> Result<(), DiskError> {
        for entry in self.disk.list(&self.topics_dir)? {
            let is_other = entry.name != topic && entry.name.eq_ignore_ascii_case(topic);
            if is_other && self.disk.remove_dir(&self.topics_dir.join(&entry.name)).is_err() {
                return Err(self.conflict(topic, &entry.name));
            }
        }
        Ok(())
    }

    fn conflict(&self, topic: &str, other: &str) -> DiskError {
        let source = io::Error::other(format!(
            "the file system ignores case, so this is the directory of the topic {other:?}; delete \
             one of the two topics, or put data_dir on a case-sensitive file system"
        ));
        DiskError::Io { operation: Operation::CreateDir, path: self.topics_dir.join(topic), source }
    }

    fn owners(&self) -> MutexGuard<'_, BTreeMap<String, Owner>> {
        self.owners.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;
    use tidemark_storage::disk::SimDisk;

    use super::*;

    fn guard() -> CaseGuard {
        CaseGuard::new(&Disk::from(SimDisk::new(1)), Path::new("/"))
    }

    fn log(topic: u8, partition: u32) -> TopicPartition {
        TopicPartition { topic_id: TopicId([topic; 16]), partition }
    }

    #[test]
    fn a_name_is_taken_until_its_last_log_is_deleted() {
        let guard = guard();
        guard.claim("Orders", log(1, 0)).unwrap();
        guard.claim("Orders", log(1, 1)).unwrap();
        guard.release(log(1, 0));
        let error = guard.claim("orders", log(2, 0)).unwrap_err();
        assert!(error.to_string().contains("\"Orders\""), "{error}");
        guard.release(log(1, 1));
        guard.claim("orders", log(2, 0)).unwrap();
    }

    #[test]
    fn a_stored_topic_keeps_its_directory_unless_that_is_empty() {
        let guard = guard();
        for dir in ["/Orders", "/Orders/0", "/Empty"] {
            guard.disk.create_dir(Path::new(dir)).unwrap();
        }
        guard.claim("orders", log(2, 0)).unwrap_err();
        guard.claim("Orders", log(1, 0)).unwrap();
        guard.claim("empty", log(3, 0)).unwrap();
    }
}
