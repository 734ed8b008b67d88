//! A data directory with a journal and a few logs, as one process has them.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use tidemark_protocol::{
    Offset, TopicId, TopicPartition,
    batch::{BatchBuilder, Compression, batches},
};
use tidemark_storage::{
    AppendError, Cleanup, DataDir, DataDirIdentity, Disk, DiskError, Journal, Journaled,
    LockedDataDir, Log, LogConfig, LogIdentity, OpenError, ReadOutcome, Replayed, Residency,
    SegmentFiles, WriteCacheMemory, WritePolicy, delete_log_dir, is_unowned_log_dir,
    testing::SimDisk,
};

use crate::log::model::{flush, parse, small_config};

pub(super) const ROOT: &str = "/data";
/// Four files of four pages. Flushes of 8 KiB bypass it.
pub(super) const JOURNAL_BYTES: u64 = 64 << 10;
/// A few batches of each log fit.
pub(super) const CACHE_BYTES: usize = 16 << 10;
/// The clock stands still, so that it cannot tell two logs of one partition apart.
pub(super) const NOW_MS: u64 = 1;
/// The partition whose log is compacted.
pub(super) const COMPACTED: usize = 2;

/// A record: its key, and a number that fills its value.
pub(super) type Value = (u8, u32);

pub(super) struct Node {
    pub dir: DataDir<SimDisk>,
    pub files: SegmentFiles<SimDisk>,
    pub journal: Journal<SimDisk>,
    pub logs: Vec<Log<SimDisk>>,
    pub replayed: Replayed,
    pub cache: Arc<WriteCacheMemory>,
    /// For the following appends.
    pub policy: WritePolicy,
}

pub(super) fn id(partition: usize) -> TopicPartition {
    (TopicId([7; 16]), u32::try_from(partition).unwrap()).into()
}

pub(super) fn config(partition: usize) -> LogConfig {
    let cleanup = Cleanup { delete: false, compact: partition == COMPACTED };
    LogConfig { cleanup, segment_bytes: 16 << 10, min_dirty_ppm: 0, ..small_config() }
}

pub(super) fn data_dir(disk: &SimDisk) -> Result<DataDir<SimDisk>, OpenError> {
    let identity = DataDirIdentity { cluster_id: "c".into(), node_id: 1, directory_id: [1; 16] };
    LockedDataDir::lock(disk.clone(), Path::new(ROOT), "a test")?.open(identity)
}

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(ROOT).join(name)
}

impl Node {
    /// Recovers the directory and opens `count` logs, as a broker does.
    pub(super) fn start(disk: &SimDisk, count: usize) -> Result<Self, OpenError> {
        Self::start_with(disk, count, JOURNAL_BYTES)
    }

    fn start_with(disk: &SimDisk, count: usize, journal_bytes: u64) -> Result<Self, OpenError> {
        let dir = data_dir(disk)?;
        let mut checkpoints = dir.recover(1)?;
        let mut known = checkpoints.take_logs();
        let (cache, policy) = (WriteCacheMemory::new(CACHE_BYTES), WritePolicy::Through);
        let files = SegmentFiles::new(disk.clone(), 64).with_write_cache(Arc::clone(&cache));
        let journal = Journal::new(&dir, journal_bytes, disk.operations());
        let replayed = checkpoints.replayed().clone();
        let mut node = Self { dir, files, journal, logs: Vec::new(), replayed, cache, policy };
        for partition in 0..count {
            let (dir, checkpoint) = (node.log_dir(partition), known.remove(&id(partition)));
            let was_flushed = checkpoint.as_ref().is_some_and(|it| it.flushed_offset > 0);
            if !was_flushed && is_unowned_log_dir(disk, &dir)? {
                delete_log_dir(disk, &dir)?;
                node.logs.push(node.create(partition)?);
                continue;
            }
            let identity = LogIdentity { partition: id(partition) };
            node.logs
                .push(Log::open(&node.files, &dir, identity, config(partition), checkpoint)?.0);
        }
        Ok(node)
    }

    /// A node whose logs have a synced record each, and whose journal has all its files.
    pub(super) fn warm(disk: &SimDisk, count: usize) -> Self {
        Self::warm_with(disk, count, JOURNAL_BYTES)
    }

    pub(super) fn warm_with(disk: &SimDisk, count: usize, journal_bytes: u64) -> Self {
        let mut node = Self::start_with(disk, count, journal_bytes).unwrap();
        for partition in 0..count {
            node.append(partition, (0, 0), 10).unwrap();
            flush(&mut node.logs[partition]).unwrap();
        }
        node.append(0, (0, 0), 10).unwrap();
        assert_eq!(node.logs[0].write_to_journal(&node.journal), Journaled::NoRoom);
        flush(&mut node.logs[0]).unwrap();
        node.maintain().unwrap();
        node
    }

    pub(super) fn log_dir(&self, partition: usize) -> PathBuf {
        self.dir.log_dir("orders", id(partition).partition)
    }

    pub(super) fn create(&self, partition: usize) -> Result<Log<SimDisk>, OpenError> {
        let identity = LogIdentity { partition: id(partition) };
        Log::create(&self.files, &self.log_dir(partition), identity, config(partition), NOW_MS)
    }

    pub(super) fn append(
        &mut self,
        partition: usize,
        (key, number): Value,
        words: usize,
    ) -> Result<(), AppendError> {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(
            1 + i64::from(number),
            Some(&[key]),
            Some(&number.to_be_bytes().repeat(words)),
            &[],
        );
        let log = &mut self.logs[partition];
        let epoch = log.epochs().latest().unwrap_or(0);
        log.append_with(self.policy, &[parse(builder.build().unwrap())], epoch, NOW_MS).map(drop)
    }

    /// Appends a record to each of these logs, and makes them durable with one frame.
    pub(super) fn commit(&mut self, partitions: impl IntoIterator<Item = usize>, number: u32) {
        let mut receipts = Vec::new();
        for partition in partitions {
            self.append(partition, (0, number), 10).unwrap();
            match self.logs[partition].write_to_journal(&self.journal) {
                Journaled::Queued(receipt) => receipts.push((partition, receipt)),
                other => panic!("{other:?}"),
            }
        }
        self.journal.commit_job().unwrap().run().unwrap();
        for (partition, receipt) in receipts {
            self.logs[partition].finish_journal_write(&self.journal, receipt);
        }
    }

    pub(super) fn maintain(&self) -> Result<(), DiskError> {
        self.journal.advance_tail()?;
        self.journal.grow(&self.dir)
    }

    pub(super) fn write_checkpoints(&self) -> Result<(), DiskError> {
        self.dir.begin_checkpoints();
        let logs = self.logs.iter().map(|log| (log.identity().partition, log.checkpoint()));
        self.dir.write_checkpoints(&logs.collect::<Vec<_>>())
    }
}

/// All records of a log. Panics if any is corrupt.
pub(super) fn records<D: Disk>(log: &Log<D>) -> Vec<(Offset, Value)> {
    let (mut offset, mut found) = (log.log_start_offset(), Vec::new());
    while offset < log.log_end_offset() {
        let read = log.reader().read(offset, log.log_end_offset(), 1 << 20, Residency::Any);
        let ReadOutcome::Batches { bytes, next_offset } = read.unwrap() else { panic!("cold") };
        for record in batches(bytes).flat_map(|batch| batch.unwrap().records().unwrap()) {
            let number = u32::from_be_bytes(*record.value.unwrap().first_chunk().unwrap());
            found.push((record.offset, (record.key.unwrap()[0], number)));
        }
        offset = next_offset;
    }
    found
}
