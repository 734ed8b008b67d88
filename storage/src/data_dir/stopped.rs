//! Read-only access to the data directory of a stopped broker.
//!
//! It runs the journal replay and log recovery of a broker's startup, but on a copy-on-write
//! overlay. Its logs therefore have exactly the records that the broker would find, and the
//! directory is not modified.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::Path,
};

use bytes::Bytes;
use tidemark_protocol::{
    Offset, PartitionIndex, TopicId, TopicPartition, limits::TOPIC_PARTITIONS_MAX,
};

use super::{Checkpoints, DataDir, DataDirIdentity, FORMAT_FILE, LockedDataDir, take_lock};
use crate::{
    Log, LogConfig, LogIdentity, LogReader, ReadOutcome, Recovery, Residency, SegmentFiles,
    disk::{Disk, DiskError, Operation, OverlayDisk},
    error::{OpenError, ReadError},
    meta::PartitionMeta,
};

/// Most bytes that one read returns, unless a single batch is larger.
const READ_BYTES: usize = 1 << 20;

/// A data directory that is open for reading. No broker can start on it until this is dropped.
#[derive(Debug)]
pub struct StoppedDataDir {
    dir: DataDir<OverlayDisk>,
    checkpoints: Checkpoints,
}

/// What a data directory has of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredTopic {
    pub name: String,
    pub id: TopicId,
    /// The partitions that have a directory or a checkpoint.
    pub partitions: BTreeSet<PartitionIndex>,
}

/// A recovered log of a [`StoppedDataDir`].
#[derive(Debug)]
pub struct StoppedLog {
    reader: LogReader<OverlayDisk>,
    recovery: Recovery,
}

impl StoppedDataDir {
    /// Fails with [`OpenError::Locked`] while a broker runs on the directory. Needs no write access.
    pub fn open(root: &Path) -> Result<Self, OpenError> {
        let disk = OverlayDisk::default();
        let lock = take_lock(&disk, root)?;
        let locked = LockedDataDir { disk, root: root.to_owned(), lock };
        let Some(identity) = locked.identity()? else {
            let (operation, path) = (Operation::Read, root.join(FORMAT_FILE));
            return Err(DiskError::NotFound { operation, path }.into());
        };
        let dir = locked.open(identity)?;
        // A single broker would refuse a damaged journal. The logs are worth reading anyway.
        let checkpoints = dir.recover_salvaging(1)?;
        Ok(Self { dir, checkpoints })
    }

    pub fn identity(&self) -> &DataDirIdentity {
        self.dir.identity()
    }

    /// Whether all or part of the journal is corrupt, so that logs may lack their last records.
    pub fn is_journal_corrupt(&self) -> bool {
        self.checkpoints.replayed.is_damaged()
    }

    /// The names of the topics, sorted. A topic has no directory before its first record.
    pub fn topic_names(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.dir.disk.list(&self.dir.topics_dir())?.into_iter().map(|it| it.name).collect())
    }

    /// `None`: no partition of such a topic has stored a record here.
    pub fn topic(&self, name: &str) -> Result<Option<StoredTopic>, OpenError> {
        // This also rejects names that would lead out of the directory.
        if !self.topic_names()?.iter().any(|known| known == name) {
            return Ok(None);
        }
        let entries = self.dir.disk.list(&self.dir.topics_dir().join(name))?;
        let numbers = entries.iter().filter_map(|entry| entry.name.parse().ok());
        let mut partitions: BTreeSet<PartitionIndex> = numbers.collect();
        let (mut ids, mut first_error) = (BTreeMap::new(), None);
        for partition in &partitions {
            match PartitionMeta::read_any(&self.dir.disk, &self.dir.log_dir(name, *partition)) {
                Ok(meta) => ids.extend(meta.map(|it| (it.incarnation, it.partition.topic_id))),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        // A crash can leave partitions of a deleted topic with this name. Their logs are older.
        let Some((_, id)) = ids.pop_last() else { return first_error.map_or(Ok(None), Err) };
        let of_topic = |partition| TopicPartition { topic_id: id, partition };
        let known = self.checkpoints.by_log.range(of_topic(0)..=of_topic(PartitionIndex::MAX));
        partitions.extend(known.map(|(log, _)| log.partition));
        partitions.retain(|partition| *partition < TOPIC_PARTITIONS_MAX);
        Ok(Some(StoredTopic { name: name.to_owned(), id, partitions }))
    }

    /// Recovers a partition's log. Call it once for each partition: a second recovery finds the torn
    /// tail already removed.
    pub fn log(
        &self,
        topic: &StoredTopic,
        partition: PartitionIndex,
    ) -> Result<StoppedLog, OpenError> {
        let id = TopicPartition { topic_id: topic.id, partition };
        // The overlay's open files take no descriptor.
        let files = SegmentFiles::new(self.dir.disk.clone(), usize::MAX);
        let (log, recovery) = Log::open(
            &files,
            &self.dir.log_dir(&topic.name, partition),
            LogIdentity { partition: id },
            LogConfig::default(),
            self.checkpoints.by_log.get(&id).cloned(),
        )?;
        Ok(StoppedLog { reader: log.reader(), recovery })
    }
}

impl StoppedLog {
    /// From the log start offset to the log end offset. The high watermark is not stored.
    pub fn offsets(&self) -> Range<Offset> {
        self.reader.log_start_offset()..self.reader.log_end_offset()
    }

    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// Whether the log may have had records after its end.
    pub fn is_incomplete(&self) -> bool {
        self.reader.is_incomplete()
    }

    /// Reads and verifies some batches, beginning with the one that contains `offset`.
    pub fn read(&self, offset: Offset) -> Result<Bytes, ReadError> {
        let end = self.reader.log_end_offset();
        match self.reader.read(offset, end, READ_BYTES, Residency::Any)? {
            // The checkpoint knows of records, but all segments are missing.
            ReadOutcome::Batches { bytes, .. } if bytes.is_empty() && offset < end => {
                Err(ReadError::Corrupt { range: offset..end })
            }
            ReadOutcome::Batches { bytes, .. } => Ok(bytes),
            ReadOutcome::Cold => unreachable!("this read may wait for the disk"),
        }
    }
}
