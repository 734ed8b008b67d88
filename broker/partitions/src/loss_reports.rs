//! Reports of lost records that outlive the replica that has lost them.
//!
//! A replica stops being `incomplete` when it is in sync with others. That proves nothing if the others
//! are copies of it, as after a move of a partition's only replica. Such a move must not wait, because a
//! drain or the growth of an internal topic depends on it. So the report goes to an empty file in
//! `damaged/` first, and only an operator ends it, by deleting that file.
//!
//! [Unconfirmed transactions](crate::unconfirmed) have such a file too, which also ends when they do.
//! It has the offset below which they began, unless that is unknown:
//! `"TDUE" | u16 version | u64 offset | u32 CRC-32`, big-endian. A file that is empty or corrupt covers
//! the whole log.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_controller::Partition;
use tidemark_protocol::{BrokerId, Offset, TopicId, TopicPartition};
use tidemark_runtime::disk::Disk;
use tidemark_storage::{DataDir, Disk as _, DiskError, envelope};

use crate::orphans::DAMAGED_DIR;

const MAGIC: [u8; 4] = *b"TDUE";
const VERSION: u16 = 1;
const FILE_BYTES_MAX: usize = 4096;

/// The part of a log that a report is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Exclusive. 0: there is no report. `Offset::MAX`: the whole log.
    pub end: Offset,
    /// What its file says. They differ while the disk refuses a change.
    pub stored_end: Offset,
}

/// What a partition may have lost.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    Records,
    Markers,
}

/// The reports of one broker about one kind of loss. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LossReports {
    /// `None` in a registry without a data directory, which stores nothing.
    files: Option<Files>,
    reports: Arc<Mutex<BTreeMap<TopicPartition, Report>>>,
}

#[derive(Clone, Debug)]
struct Files {
    disk: Disk,
    root: PathBuf,
    loss: Loss,
}

/// Whether all other replicas of a partition are new, and copy the one on `broker`.
pub fn is_only_source(partition: &Partition, broker: BrokerId) -> bool {
    let is_new = |id: &BrokerId| partition.adding.contains(id);
    !partition.adding.is_empty()
        && partition.isr == [broker]
        && partition.replicas.iter().all(|id| *id == broker || is_new(id))
}

/// A report's end, as it is stored and sent to followers.
pub fn encode_end(end: Offset) -> Vec<u8> {
    envelope::seal(MAGIC, VERSION, &[&end.to_be_bytes()])
}

/// `None` if the bytes are corrupt, or of another version.
pub(crate) fn decode_end(bytes: &[u8]) -> Option<Offset> {
    match envelope::open(MAGIC, bytes) {
        Ok((VERSION, end, [])) => Some(Offset::from_be_bytes(end)),
        _ => None,
    }
}

impl Loss {
    /// The file of a report, below the data directory.
    pub fn file_of(self, id: TopicPartition) -> String {
        format!("{DAMAGED_DIR}/{}-{}{}", id.topic_id, id.partition, self.suffix())
    }

    fn partition_of(self, name: &str) -> Option<TopicPartition> {
        let (topic_id, partition) = name.strip_suffix(self.suffix())?.rsplit_once('-')?;
        let topic_id = TopicId(uuid::Uuid::try_parse(topic_id).ok()?.into_bytes());
        Some(TopicPartition { topic_id, partition: partition.parse().ok()? })
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Records => ".incomplete",
            Self::Markers => ".transactions",
        }
    }
}

impl LossReports {
    /// Finds the reports of earlier processes.
    pub fn load(data_dir: &DataDir<Disk>, loss: Loss) -> Result<Self, DiskError> {
        Self::load_from(data_dir.disk().clone(), data_dir.root(), loss)
    }

    pub(super) fn load_from(disk: Disk, root: &Path, loss: Loss) -> Result<Self, DiskError> {
        let files = Files { disk, root: root.to_owned(), loss };
        let entries = match files.disk.list(&root.join(DAMAGED_DIR)) {
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?,
        };
        let stored = entries.iter().filter_map(|it| loss.partition_of(&it.name)).map(|id| {
            let end = files.read(id);
            (id, Report { end, stored_end: end })
        });
        Ok(Self { reports: Arc::new(Mutex::new(stored.collect())), files: Some(files) })
    }

    pub fn partitions(&self) -> Vec<TopicPartition> {
        self.lock().keys().copied().collect()
    }

    pub fn contains(&self, id: TopicPartition) -> bool {
        self.lock().contains_key(&id)
    }

    pub fn of(&self, id: TopicPartition) -> Report {
        self.lock().get(&id).copied().unwrap_or_default()
    }

    /// Reports the whole log; see [`Self::set`].
    pub fn add(&self, id: TopicPartition) {
        self.set(id, Offset::MAX);
    }

    /// Blocks on the disk. If that refuses the change, [`Self::refresh`] tries again.
    pub fn set(&self, id: TopicPartition, end: Offset) -> Report {
        let before = self.of(id);
        let mut report = Report { end, stored_end: end };
        if let Some(files) = self.files.as_ref().filter(|_| before != report)
            && let Err(error) = files.store(id, end)
        {
            if before.end != end {
                tracing::error!(%error, "cannot store the report of a possible loss yet");
            }
            report.stored_end = before.stored_end;
        }
        self.put(id, report)
    }

    /// Ends the report if an operator has deleted its file. Blocks on the disk.
    pub fn refresh(&self, id: TopicPartition) -> Report {
        let report = self.of(id);
        let Some(files) = &self.files else { return report };
        if report.stored_end > 0 && files.disk.exists(&files.path(id)).is_ok_and(|exists| !exists) {
            return self.put(id, Report::default());
        }
        self.set(id, report.end)
    }

    fn put(&self, id: TopicPartition, report: Report) -> Report {
        if report == Report::default() {
            self.lock().remove(&id);
        } else {
            self.lock().insert(id, report);
        }
        report
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Report>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Files {
    fn path(&self, id: TopicPartition) -> PathBuf {
        self.root.join(self.loss.file_of(id))
    }

    /// A file that is empty, corrupt or unreadable is about the whole log.
    fn read(&self, id: TopicPartition) -> Offset {
        let bytes = self.disk.read_file(&self.path(id), FILE_BYTES_MAX).ok().flatten();
        bytes.and_then(|bytes| decode_end(&bytes)).unwrap_or(Offset::MAX)
    }

    fn store(&self, id: TopicPartition, end: Offset) -> Result<(), DiskError> {
        let (path, dir) = (self.path(id), self.root.join(DAMAGED_DIR));
        if end == 0 {
            return match self.disk.unlink(&path) {
                Err(error) if error.is_not_found() => Ok(()),
                unlinked => unlinked.and_then(|()| self.disk.sync_dir(&dir)),
            };
        }
        match self.disk.create_dir(&dir) {
            Ok(()) | Err(DiskError::Exists { .. }) => self.disk.sync_dir(&self.root)?,
            Err(error) => return Err(error),
        }
        // A full disk may still accept an empty file.
        let content = if end == Offset::MAX { Vec::new() } else { encode_end(end) };
        self.disk.write_file(&path, &content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_detects_every_flipped_bit() {
        let stored = b"TDUE\0\x01\0\0\0\0\0\0\x01\x02\x71\x81\x1a\xe3";
        assert_eq!((encode_end(258), decode_end(stored)), (stored.to_vec(), Some(258)));
        for bit in 0..stored.len() * 8 {
            let mut corrupt = *stored;
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_end(&corrupt), None, "bit {bit}");
        }
    }
}
