//! The quorum's write-ahead log: one record batch per entry, with the index as offset and the term
//! as leader epoch.
//!
//! Each record's key stores how far the log was durable and committed when the entry was written.
//! The first value distinguishes a torn write from corruption, because a crash can only tear
//! entries that were not durable. The second avoids separate writes of the commit index.

mod damage;
mod doubt_file;
mod reserve;

use std::{collections::VecDeque, path::Path};

use bytes::{Bytes, BytesMut};
use raft::eraftpb::Entry;
use tidemark_protocol::{
    LeaderEpoch, TimestampMs, TopicPartition,
    batch::{Batch, BatchBuilder, batches, stamp},
    compression::Compression,
    limits::BATCH_BYTES_MAX,
};
use tidemark_storage::{
    AppendError, Cleanup, Disk, DiskError, FlushError, Log, LogConfig, LogIdentity, OpenError,
    ReadOutcome, Recovery, Residency, SegmentFiles, StorageError, delete_log_dir,
};

pub(super) use self::{
    damage::Damage,
    reserve::{RESERVE_FILE, Reserve, may_use_reserve},
};
use self::{damage::End, doubt_file::DoubtFile};
use super::{
    Boxed,
    corruption::corrupt,
    entry::{self, metadata_index},
};
pub use crate::definitions::METADATA_TOPIC_ID;

/// Largest payload of an entry, in bytes. Leaves room for the header and framing of its batch.
pub(super) const ENTRY_BYTES_MAX: usize = BATCH_BYTES_MAX - (64 << 10);
/// Most bytes of batches in one append.
const APPEND_BYTES: usize = BATCH_BYTES_MAX;
/// Most open segments: the last one, and one being replayed.
const OPEN_FILES_MAX: usize = 4;
const REPLAY_READ_BYTES: usize = 1 << 20;
const LOG_DIR: &str = "log";

/// Why entries were not written, or are not durable.
#[derive(Debug)]
pub(super) enum WalError {
    /// The disk is full. Durable entries are intact.
    Full,
    /// It is unknown which entries are durable.
    Failed(Boxed),
}

impl<E: Into<Boxed>> From<E> for WalError {
    fn from(error: E) -> Self {
        let error = error.into();
        if is_full(&error) { Self::Full } else { Self::Failed(error) }
    }
}

/// The key of an entry's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    kind: u8,
    /// Repeats the epoch of the batch header, which no checksum covers.
    term: LeaderEpoch,
    /// The library's index of the last entry that was durable at the time of writing.
    durable: u64,
    /// The library's index of the last entry known to be committed at that time.
    commit: u64,
}

#[derive(Debug)]
pub(super) struct Wal<D: Disk> {
    log: Log<D>,
    doubt: Option<DoubtFile<D>>,
    /// Index and term of entries that are written but not flushed.
    unflushed: VecDeque<(u64, u64)>,
    /// Log written since the last snapshot or the last attempt to take one.
    pub bytes_since_snapshot: u64,
}

/// Contents of a log on disk.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// In order and without gaps, from the start of the log.
    pub entries: Vec<Entry>,
    /// The library's index of the last entry known to be committed.
    pub commit: u64,
}

impl<D: Disk> Wal<D> {
    /// Opens the log in `dir`, or creates it.
    pub(super) fn open(disk: &D, dir: &Path, segment_bytes: u64) -> Result<Self, Boxed> {
        let log_dir = dir.join(LOG_DIR);
        let exists = disk.exists(&log_dir)?;
        if exists {
            damage::repair_terms(disk, &log_dir)?;
        }
        let doubt = if exists && damage::check(disk, &log_dir)? == End::Invalid {
            Some(DoubtFile::create(disk, dir)?)
        } else {
            DoubtFile::find(disk, dir)?
        };
        let log = open_log(disk, &log_dir, segment_bytes)?;
        Ok(Self { log, doubt, unflushed: VecDeque::new(), bytes_since_snapshot: 0 })
    }

    /// Records that the log in `dir` may lack its last entries.
    pub(super) fn mark_doubtful(&mut self, disk: &D, dir: &Path) -> Result<(), DiskError> {
        self.doubt = Some(DoubtFile::create(disk, dir)?);
        Ok(())
    }

    /// Whether this process or an earlier one has found the end invalid or missing.
    pub(super) fn is_doubtful(&self) -> bool {
        self.doubt.is_some()
    }

    pub(super) fn clear_doubt(&mut self) {
        if let Some(file) = self.doubt.take() {
            file.remove();
        }
    }

    /// The library's index of the last entry, durable or not.
    pub(super) fn last(&self) -> u64 {
        self.log.log_end_offset()
    }

    /// Metadata index of the first entry.
    pub(super) fn start(&self) -> u64 {
        self.log.log_start_offset()
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.log.size_bytes()
    }

    /// Writes entries that continue the log or replace its end. Skips those that are written
    /// already. They are durable after [`Wal::flush`].
    pub(super) fn write(
        &mut self,
        entries: &[Entry],
        commit: u64,
        now_ms: u64,
    ) -> Result<(), WalError> {
        let written = entries.iter().take_while(|entry| {
            let known = self.unflushed.iter().find(|(index, _)| *index == entry.index);
            known.is_some_and(|(_, term)| *term == entry.term)
        });
        let entries = &entries[written.count()..];
        let Some(first) = entries.first() else { return Ok(()) };
        if first.index <= self.last() {
            self.truncate(first.index - 1)?;
        }
        assert!(first.index == self.last() + 1, "entry {} leaves a gap", first.index);
        let durable = self.durable();
        let mut group = Vec::new();
        let mut group_bytes = 0;
        for entry in entries {
            let batch = batch(entry, Marks { durable, commit, now_ms })?;
            if group_bytes + batch.bytes().len() > APPEND_BYTES {
                self.append(&std::mem::take(&mut group), now_ms)?;
                group_bytes = 0;
            }
            group_bytes += batch.bytes().len();
            group.push(batch);
        }
        self.append(&group, now_ms)?;
        Ok(())
    }

    fn append(&mut self, group: &[Batch], now_ms: u64) -> Result<(), WalError> {
        let appended = self.log.append_as_follower(group, now_ms)?;
        self.bytes_since_snapshot += appended.bytes;
        let written = group.iter().map(|batch| {
            let header = &batch.header;
            (header.base_offset + 1, u64::from(header.leader_epoch))
        });
        self.unflushed.extend(written);
        Ok(())
    }

    /// The library's index of the last durable entry.
    fn durable(&self) -> u64 {
        self.unflushed.front().map_or(self.last(), |(index, _)| index - 1)
    }

    pub(super) fn is_durable(&self) -> bool {
        self.unflushed.is_empty()
    }

    /// Makes all written entries durable with one flush.
    pub(super) fn flush(&mut self) -> Result<(), WalError> {
        flush(&mut self.log)?;
        self.unflushed.clear();
        Ok(())
    }

    /// Deletes all entries after `last`, durably.
    pub(super) fn truncate(&mut self, last: u64) -> Result<(), WalError> {
        if last >= self.last() {
            return Ok(());
        }
        self.log.truncate(last)?;
        self.unflushed.retain(|(index, _)| *index <= last);
        Ok(())
    }

    /// Deletes entries before a metadata index.
    pub(super) fn trim(&mut self, before: u64) -> Result<(), WalError> {
        self.log.trim(before.min(self.log.log_end_offset()))?;
        Ok(())
    }

    /// Deletes all entries and continues at a metadata index.
    pub(super) fn restart(&mut self, index: u64) -> Result<(), WalError> {
        self.log.restart_at(index)?;
        self.unflushed.clear();
        self.bytes_since_snapshot = 0;
        Ok(())
    }

    /// Reads and checks the whole log.
    pub(super) fn read(&self) -> Result<Contents, Boxed> {
        let reader = self.log.reader();
        let mut found = Contents::default();
        let (mut from, end) = (self.log.log_start_offset(), self.log.log_end_offset());
        while from < end {
            let outcome = reader.read(from, end, REPLAY_READ_BYTES, Residency::Any)?;
            let ReadOutcome::Batches { bytes, .. } = outcome else {
                return Err(missing_entry(from));
            };
            let before = from;
            for batch in batches(bytes) {
                let batch =
                    batch.map_err(|error| corrupt(format!("entry {from} is corrupt: {error}")))?;
                if batch.header.base_offset != from {
                    return Err(missing_entry(from));
                }
                let (stamp, payload) = unpack(&batch)?;
                if stamp.term != batch.header.leader_epoch {
                    return Err(corrupt(format!(
                        "entry {from} is corrupt: its two copies of the term differ"
                    )));
                }
                found.commit = found.commit.max(stamp.commit);
                let term = u64::from(stamp.term);
                let entry = entry::entry(from + 1, term, stamp.kind, payload)?;
                entry::content(&entry)?;
                found.entries.push(entry);
                from += 1;
            }
            if from == before {
                return Err(missing_entry(from));
            }
        }
        found.commit = found.commit.min(self.last());
        Ok(found)
    }
}

/// Deletes the log, intact or not.
pub(super) fn remove<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    delete_log_dir(disk, &dir.join(LOG_DIR))
}

/// Creates the directory of the metadata durably, if it does not exist. The metadata have what passwords are checked with.
pub(super) fn create_dir<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    if !disk.exists(dir)? {
        disk.create_private_dir(dir)?;
    }
    // An earlier process may have been killed before it synced the parent directory.
    dir.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
}

fn open_log<D: Disk>(disk: &D, dir: &Path, segment_bytes: u64) -> Result<Log<D>, Boxed> {
    let identity =
        LogIdentity { partition: TopicPartition { topic_id: METADATA_TOPIC_ID, partition: 0 } };
    let config = LogConfig {
        segment_bytes,
        segment_ms: u64::MAX,
        // Only entries in a snapshot are deleted, by `trim`.
        retention_bytes: None,
        retention_ms: None,
        cleanup: Cleanup { delete: false, compact: false },
        max_batch_bytes: BATCH_BYTES_MAX as u64,
        ..LogConfig::default()
    };
    let files = SegmentFiles::new(disk.clone(), OPEN_FILES_MAX);
    if !disk.exists(dir)? {
        return Ok(Log::create(&files, dir, identity, config, 0)?);
    }
    let (mut log, recovery) = Log::open(&files, dir, identity, config, None)?;
    check_recovery(&recovery)?;
    if let Some(offset) = log.reader().damaged_from() {
        return Err(corrupt(format!("the entries from {offset} on are corrupt or missing")));
    }
    // The last process may have been killed before it flushed its last entries, which count from
    // now on.
    flush(&mut log)?;
    Ok(log)
}

/// Recovery may only have truncated a torn write: `damage::check` has refused anything else.
fn check_recovery(recovery: &Recovery) -> Result<(), Boxed> {
    if let Some(range) = recovery.corrupt.first() {
        return Err(corrupt(format!("entries {} to {} are corrupt", range.start, range.end)));
    }
    Ok(())
}

fn flush<D: Disk>(log: &mut Log<D>) -> Result<(), FlushError> {
    while let Some(job) = log.flush_job() {
        let done = job.run()?;
        log.finish_flush(done);
    }
    if log.is_fenced() {
        return Err(FlushError::Fenced);
    }
    let (flushed, end) = (log.flushed_offset(), log.log_end_offset());
    assert!(flushed == end, "flushed everything, and yet only {flushed} of {end}");
    Ok(())
}

/// The fields of a [`Stamp`] that all entries of a write share, and the time.
#[derive(Clone, Copy)]
struct Marks {
    durable: u64,
    commit: u64,
    now_ms: u64,
}

fn batch(entry: &Entry, marks: Marks) -> Result<Batch, Boxed> {
    let (kind, payload) = entry::payload(entry);
    let term = LeaderEpoch::try_from(entry.term).expect("terms are bounded on the way in");
    let key = Stamp { kind, term, durable: marks.durable, commit: marks.commit }.encode();
    let wall_ms = TimestampMs::try_from(marks.now_ms).unwrap_or(TimestampMs::MAX);
    let mut builder =
        BatchBuilder::with_capacity(Compression::None, payload.len() + key.len() + 128);
    builder.push(wall_ms, Some(&key), Some(payload), &[]);
    let mut bytes = BytesMut::from(builder.build()?);
    stamp(&mut bytes, metadata_index(entry.index), term);
    Ok(Batch::parse(&mut bytes.freeze())?)
}

/// Decodes the only record of an entry's batch.
fn unpack(batch: &Batch) -> Result<(Stamp, Bytes), Boxed> {
    let mut records = batch.records()?;
    let record = records.pop().filter(|_| records.is_empty()).ok_or(
        "an entry must have exactly \
                                                                     one record",
    )?;
    let stamp =
        record.key.as_deref().and_then(Stamp::decode).ok_or("an entry has an invalid key")?;
    Ok((stamp, record.value.unwrap_or_default()))
}

impl Stamp {
    const BYTES: usize = 22;
    const VERSION: u8 = 1;

    fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        (bytes[0], bytes[1]) = (Self::VERSION, self.kind);
        bytes[2..6].copy_from_slice(&self.term.to_be_bytes());
        bytes[6..14].copy_from_slice(&self.durable.to_be_bytes());
        bytes[14..22].copy_from_slice(&self.commit.to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; Self::BYTES] = bytes.try_into().ok()?;
        let word =
            |at: usize| u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let term = LeaderEpoch::from_be_bytes(bytes[2..6].try_into().expect("four bytes"));
        (bytes[0] == Self::VERSION).then(|| Self {
            kind: bytes[1],
            term,
            durable: word(6),
            commit: word(14),
        })
    }
}

fn missing_entry(index: u64) -> Boxed {
    corrupt(format!("entry {index} is missing from the log"))
}

/// Whether the cause is a full disk.
pub(super) fn is_full(error: &Boxed) -> bool {
    let is_full = |error: &DiskError| error.is_full();
    error.downcast_ref().is_some_and(is_full)
        || matches!(error.downcast_ref(), Some(FlushError::Full(_)))
        || matches!(error.downcast_ref(), Some(AppendError::Full(_)))
        || matches!(error.downcast_ref(), Some(OpenError::Disk(error)) if error.is_full())
        || match error.downcast_ref() {
            Some(StorageError::Disk(error)) => error.is_full(),
            Some(StorageError::Flush(FlushError::Full(_))) => true,
            _ => false,
        }
}
