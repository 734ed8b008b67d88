//! The writer's side of one partition's log.
//!
//! A [`Log`] has a single owner, which makes every change. The owner does not wait for fsync: a
//! [`FlushJob`] or the [`crate::Journal`] makes appends durable on another thread. A log that was
//! never written to has no files, and takes about a kilobyte of memory.
//!
//! `log start <= flushed offset <= log end offset` always holds. Records below the log start are
//! deleted. Records below the flushed offset are durable, in a segment or in the journal. Those
//! before the recovery point are *synced*: durable in their segments. This crate does not know the
//! high watermark; the caller passes it in where nothing above it may be deleted.

mod append;
mod compact;
mod deleted_markers;
mod flush;
pub(crate) mod incomplete;
mod journaled;
mod offloaded;
mod quarantine;
mod read;
mod rebuild_state;
mod recover;
mod removals;
mod repair;
mod restart;
pub(crate) mod restore;
mod retention;
mod start;
mod summary;
mod truncate;
mod unflushed_commits;
mod write_cache;

use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use arc_swap::{ArcSwap, ArcSwapOption};
pub use compact::{CompactionBounds, CompactionJob, CompactionOutcome, CompactionStats};
pub use flush::{FlushJob, FlushOutcome};
pub use journaled::{JournalReceipt, Journaled};
pub use read::{LogReader, ReadOutcome, Residency, Scrubbed};
pub use rebuild_state::{EpochLimit, RebuildPolicy};
pub use recover::{Extent, Recovery};
pub use repair::{CompactionState, RepairError, RepairJob, RepairOutcome, RepairStep};
pub use retention::RetentionStats;
pub use summary::SummaryJob;
use tidemark_protocol::{LeaderEpoch, Offset, TimestampMs, ids::NO_TIMESTAMP};
pub use write_cache::{WriteCacheMemory, WritePolicy};

use crate::{
    checkpoint::{Checkpoint, RecoveryPoint, SealedSegment},
    config::{LogConfig, LogIdentity},
    disk::{DirEntry, Disk, DiskError},
    epochs::{EpochEnd, EpochHistory},
    error::{OpenError, StorageError},
    file_names::{DELETED_FILE, EPOCHS_FILE, META_FILE},
    index::{IndexEntry, NO_MAX_TIMESTAMP},
    meta::PartitionMeta,
    segment::{OpenFile, Segment},
    segment_files::SegmentFiles,
    summary::Summary,
    truncations::Truncations,
};

/// Segments in order of their base offsets.
type SegmentList<D> = Vec<Arc<Segment<D>>>;

/// The state that the owner, the readers and the jobs of a log share.
struct Shared<D: Disk> {
    files: SegmentFiles<D>,
    dir: PathBuf,
    segments: ArcSwap<SegmentList<D>>,
    /// The batches after the end of the last segment.
    cache: write_cache::WriteCache,
    log_start: AtomicU64,
    log_end: AtomicU64,
    flushed: AtomicU64,
    /// See [`Log::removals_end`].
    removals_end: AtomicU64,
    /// A flush or another change failed. Set before the error is returned.
    fenced: AtomicBool,
    /// Ranges of offsets whose bytes are damaged: in order and disjoint.
    quarantine: ArcSwap<Vec<Range<Offset>>>,
    /// Ranges whose bytes are damaged on disk and still whole in memory, from where they are served.
    only_in_memory: ArcSwap<Vec<Range<Offset>>>,
    /// Where the log may lack records; see [`incomplete`].
    incomplete_from: AtomicU64,
    /// What this process has last found wrong with the log, for operators.
    damage_cause: ArcSwapOption<String>,
    /// See [`LogReader::take_unreported_damage`].
    has_unreported_damage: AtomicBool,
    /// A copy of the leader-epoch history, for reads that cannot verify the checksum chain.
    epochs: ArcSwap<EpochHistory>,
    /// Serialises changes to the small files of the directory. Readers of data never lock it.
    state_files: Mutex<StateFiles>,
}

/// What decides whether a job may still write a small file of the log.
#[derive(Debug, Default)]
struct StateFiles {
    /// Version of the leader-epoch history on disk. An older one never replaces a newer one.
    epochs_version: u64,
    /// Truncations so far. An index that was made before the last one may describe removed batches,
    /// and is not written.
    truncations: u64,
    /// The incarnation in `partition.meta` on disk. An older one never replaces a newer one.
    incarnation: u64,
    /// The truncation count and the end of the summary on disk, if they are known.
    /// An earlier summary never replaces it.
    summary: Option<(u64, Offset)>,
    /// The log was deleted. No file may be created in its directory any more.
    deleted: bool,
}

impl<D: Disk> Shared<D> {
    fn disk(&self) -> &D {
        self.files.disk()
    }

    fn is_fenced(&self) -> bool {
        self.fenced.load(Ordering::Acquire)
    }

    fn size_bytes(&self) -> u64 {
        self.segments.load().iter().map(|segment| segment.end()).sum::<u64>() + self.cache.bytes()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn set_damage_cause(&self, cause: String) {
        self.damage_cause.store(Some(Arc::new(cause)));
    }

    fn state_files(&self) -> MutexGuard<'_, StateFiles> {
        // Its fields are changed by single assignments, so a panic leaves nothing half done.
        self.state_files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Disk> fmt::Debug for Shared<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Log")
            .field("dir", &self.dir)
            .field("start", &self.log_start)
            .field("end", &self.log_end)
            .finish_non_exhaustive()
    }
}

/// The last segment, and where its written batches end.
struct Tail<D: Disk> {
    segment: Arc<Segment<D>>,
    /// The end of the last batch.
    at: IndexEntry,
    /// Where the last batch starts.
    last_batch: u64,
    /// Position of the newest index entry.
    indexed: u64,
    /// How far the `.index` file describes the segment.
    index_saved: u64,
    /// When its first batch was appended, if that is known.
    created_ms: Option<u64>,
    /// The segment takes no more batches; the next append begins another one.
    rolled: bool,
}

/// The unsynced bytes of one segment.
struct DirtyRange<D: Disk> {
    segment: Arc<Segment<D>>,
    /// The descriptor that was open when they were written. The kernel reports a failed write-back
    /// to it.
    file: Arc<OpenFile<D>>,
    from: u64,
    /// Where the segment ends, if it was rolled.
    seal: Option<IndexEntry>,
}

/// The owner's handle of a log. It is not shared: readers use a [`LogReader`].
pub struct Log<D: Disk> {
    shared: Arc<Shared<D>>,
    identity: LogIdentity,
    config: LogConfig,
    meta: PartitionMeta,
    /// Whether `partition.meta` exists, and whether it and the directory itself are known to be
    /// durable.
    meta_written: bool,
    meta_durable: bool,
    dir_exists: bool,
    tail: Option<Tail<D>>,
    dirty: Vec<DirtyRange<D>>,
    entries: journaled::Entries<D>,
    /// The number of segment files created so far, and of those whose names are durable.
    names_created: u64,
    names_synced: u64,
    epochs: EpochHistory,
    /// The number of changes of `epochs` so far, and of those that are on disk.
    epochs_version: u64,
    epochs_saved: u64,
    /// A version that differs from the saved one before it only by its last epoch.
    epochs_extended: Option<u64>,
    unflushed_commits: unflushed_commits::UnflushedCommits,
    /// Where the synced part ends.
    recovery_point: Option<RecoveryPoint>,
    truncations: Truncations,
    offloaded: offloaded::Offloaded,
    deleted_markers: deleted_markers::Record,
    /// The name of the file that holds the log start while the disk is full; see [`start`].
    start_marker: Option<String>,
    /// The log start, while the disk has refused to store it.
    unrecorded_start: Option<Offset>,
    /// The last log start that the disk has stored. Only valid with `unrecorded_start`.
    recorded_start: Offset,
    /// The segments from before a compaction whose installation has failed half-way.
    uncompacted: Option<Arc<SegmentList<D>>>,
    compaction: compact::Progress,
    /// Segment files that compaction replaced.
    replaced: Vec<compact::ReplacedSegment>,
    /// Alive while there is a flush job or its unhandled outcome.
    flushing: Weak<()>,
    /// The summary in the checkpoint with which the log was opened, and the number of truncations
    /// before it.
    opened_summary: Option<(u64, Summary)>,
}

impl<D: Disk> fmt::Debug for Log<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.fmt(out)
    }
}

impl<D: Disk> Log<D> {
    /// A new, empty log. It only checks that the directory is missing or empty; the first append
    /// creates files.
    pub fn create(
        files: &SegmentFiles<D>,
        dir: &Path,
        identity: LogIdentity,
        config: LogConfig,
        now_ms: u64,
    ) -> Result<Self, OpenError> {
        if files.disk().exists(dir)? && !files.disk().list(dir)?.is_empty() {
            return Err(OpenError::Damaged {
                path: dir.to_owned(),
                reason: "a new log needs an empty directory".to_owned(),
            });
        }
        let meta = PartitionMeta::new(identity, files.fresh_incarnation(now_ms));
        Ok(Self::empty(files, dir, meta, config))
    }

    /// A log without files.
    fn empty(files: &SegmentFiles<D>, dir: &Path, meta: PartitionMeta, config: LogConfig) -> Self {
        let shared = Shared {
            files: files.clone(),
            dir: dir.to_owned(),
            segments: ArcSwap::default(),
            cache: write_cache::WriteCache::default(),
            log_start: AtomicU64::new(0),
            log_end: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            removals_end: AtomicU64::new(0),
            fenced: AtomicBool::new(false),
            quarantine: ArcSwap::default(),
            only_in_memory: ArcSwap::default(),
            incomplete_from: AtomicU64::new(incomplete::COMPLETE),
            damage_cause: ArcSwapOption::empty(),
            has_unreported_damage: AtomicBool::new(false),
            epochs: ArcSwap::default(),
            state_files: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            identity: meta.identity(),
            config,
            meta,
            meta_written: false,
            meta_durable: false,
            dir_exists: false,
            unflushed_commits: unflushed_commits::UnflushedCommits::default(),
            tail: None,
            dirty: Vec::new(),
            entries: journaled::Entries::default(),
            names_created: 0,
            names_synced: 0,
            epochs: EpochHistory::default(),
            epochs_version: 0,
            epochs_saved: 0,
            epochs_extended: None,
            recovery_point: None,
            truncations: Truncations::default(),
            offloaded: offloaded::Offloaded::default(),
            deleted_markers: deleted_markers::Record::default(),
            start_marker: None,
            unrecorded_start: None,
            recorded_start: 0,
            uncompacted: None,
            compaction: compact::Progress::default(),
            replaced: Vec::new(),
            flushing: Weak::new(),
            opened_summary: None,
        }
    }

    /// The partition that this log belongs to.
    pub fn identity(&self) -> LogIdentity {
        self.identity
    }

    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Changes the settings from the next operation on.
    pub fn set_config(&mut self, config: LogConfig) {
        self.config = config;
    }

    /// The directory of the log's files.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// A reader of this log, for any thread.
    pub fn reader(&self) -> LogReader<D> {
        LogReader::new(Arc::clone(&self.shared))
    }

    /// Offset of the oldest readable record.
    pub fn log_start_offset(&self) -> Offset {
        self.shared.log_start.load(Ordering::Relaxed)
    }

    /// The offset of the next record to be appended.
    pub fn log_end_offset(&self) -> Offset {
        self.shared.log_end.load(Ordering::Relaxed)
    }

    /// Everything below is durable.
    pub fn flushed_offset(&self) -> Offset {
        self.shared.flushed.load(Ordering::Relaxed)
    }

    /// Bytes of batches in the log.
    pub fn size_bytes(&self) -> u64 {
        self.shared.size_bytes()
    }

    pub fn segment_count(&self) -> usize {
        self.shared.segments.load().len()
    }

    /// Whether the log takes no more writes, because a flush or a change failed.
    pub fn is_fenced(&self) -> bool {
        self.shared.is_fenced()
    }

    /// Newest timestamp in the log, [`NO_TIMESTAMP`] when there is none.
    pub fn max_timestamp_ms(&self) -> TimestampMs {
        self.reader().max_timestamp_ms()
    }

    /// What is durable now, for [`crate::DataDir::write_checkpoints`]. Reads nothing from disk.
    pub fn checkpoint(&self) -> Checkpoint {
        // The disk may still have the old segments, and an open notices those that were replaced.
        let segments = self.uncompacted.clone().unwrap_or_else(|| self.shared.segments.load_full());
        // A truncation that stopped halfway is already counted. A recovery point after its offset
        // would claim batches that the next open removes, and no later truncation would explain why
        // they are missing.
        let is_kept = |point: &RecoveryPoint| {
            self.truncations.pending.is_none_or(|cut| point.at.offset <= cut)
        };
        let point = self.recovery_point.filter(is_kept);
        let sealed_before = point.as_ref().map_or(0, |point| point.segment_base);
        let sealed = segments
            .iter()
            .take_while(|segment| segment.base < sealed_before)
            .filter_map(|segment| {
                Some(SealedSegment { base: segment.base, end: segment.sealed()? })
            })
            .collect();
        Checkpoint {
            incarnation: self.meta.incarnation,
            log_start: self.log_start_offset(),
            flushed_offset: self.flushed_offset(),
            sealed,
            recovery_point: point,
            truncations: self.truncations.count(),
            epochs: self.epochs.entries().to_vec(),
            summary: None,
            committed: None,
            compaction: self.cleaned(),
            clean: false,
        }
    }

    /// Adds a leader epoch that starts at `start`. Durable with the next flush.
    pub fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) {
        let count = self.epochs.entries().len();
        if self.epochs.assign(epoch, start) {
            let extends_saved =
                self.epochs_saved == self.epochs_version && self.epochs.entries().len() > count;
            self.epochs_version += 1;
            self.epochs_extended = extends_saved.then_some(self.epochs_version);
            self.publish_epochs();
        }
    }

    /// Must follow every change that gives an offset another epoch.
    fn publish_epochs(&self) {
        self.shared.epochs.store(Arc::new(self.epochs.clone()));
    }

    /// The leader-epoch history of the log.
    pub fn epochs(&self) -> &EpochHistory {
        &self.epochs
    }

    /// The first offset that is known to be damaged or missing on disk, if there is one. It is the
    /// log end if the log may have lost its newest records.
    pub fn damaged_from(&self) -> Option<Offset> {
        self.shared.damaged_from()
    }

    /// Where `epoch` ends in this log; see [`EpochHistory::end_offset_for`].
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs.end_offset_for(epoch, self.log_end_offset())
    }

    /// Flushes everything and closes the files. Returns a checkpoint that covers the whole log.
    pub fn close(mut self) -> Result<Checkpoint, StorageError> {
        if self.is_fenced() {
            return Err(StorageError::Fenced);
        }
        self.flushing = Weak::new();
        while let Some(job) = self.flush_job() {
            let done = job.run()?;
            self.finish_flush(done);
        }
        Ok(self.checkpoint())
    }

    /// Deletes the log and its directory. Readers can still read the files that they have open. If
    /// it fails half-way, [`delete_log_dir`] completes it later.
    pub fn delete(mut self) -> Result<(), StorageError> {
        self.shared.segments.store(Arc::default());
        self.shared.cache.clear();
        self.shared.state_files().deleted = true;
        // Until then the log could be opened again, and would need its journal entries.
        mark_deleted(self.shared.disk(), &self.shared.dir)?;
        self.entries.clear();
        Ok(delete_marked(self.shared.disk(), &self.shared.dir)?)
    }

    fn segments_with(&self, change: impl FnOnce(&mut SegmentList<D>)) {
        let mut list = Vec::clone(&self.shared.segments.load());
        change(&mut list);
        self.shared.segments.store(Arc::new(list));
    }
}

/// Deletes a log's directory and all files in it, in any state. Does nothing if there is none.
///
/// An interrupted deletion leaves either the whole log, or a directory that opens as an empty log.
pub fn delete_log_dir<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    mark_deleted(disk, dir)?;
    delete_marked(disk, dir)
}

/// Replaces the epoch history by the mark of a deletion, durably. The history has to go first: without
/// `partition.meta` it would pass for the log of whichever partition uses the directory next.
fn mark_deleted<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    let epochs = dir.join(EPOCHS_FILE);
    let marked = match disk.rename(&epochs, &dir.join(DELETED_FILE)) {
        Err(error) if error.is_full() => disk.unlink(&epochs),
        renamed => renamed,
    };
    // Also if the file is gone: a process may have renamed it just before it crashed.
    let unless_missing = |error: DiskError| if error.is_not_found() { Ok(()) } else { Err(error) };
    marked.or_else(unless_missing)?;
    disk.sync_dir(dir).or_else(unless_missing)
}

/// Deletes `partition.meta` durably, and then the rest. A full disk may have refused the mark.
fn delete_marked<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    if !disk.exists(dir)? {
        return Ok(());
    }
    let mut rest = disk.list(dir)?;
    if let Some(at) = rest.iter().position(|entry| !entry.is_dir && entry.name == META_FILE) {
        disk.unlink(&dir.join(rest.remove(at).name))?;
    }
    if !rest.is_empty() {
        disk.sync_dir(dir)?;
    }
    // The mark goes last.
    rest.sort_by_key(|entry| entry.name == DELETED_FILE);
    for entry in rest {
        let path = dir.join(&entry.name);
        if entry.is_dir { delete_marked(disk, &path)? } else { disk.unlink(&path)? }
    }
    disk.remove_dir(dir)?;
    match dir.parent().map_or(Ok(()), |parent| disk.sync_dir(parent)) {
        // The parent directory is removed with the last log in it, possibly by another thread.
        Err(error) if error.is_not_found() => Ok(()),
        other => other,
    }
}

/// The entries of a log's directory, after completing an interrupted deletion. `None`: there is none.
fn list_log_dir<D: Disk>(disk: &D, dir: &Path) -> Result<Option<Vec<DirEntry>>, DiskError> {
    match disk.list(dir) {
        Ok(_) if crate::meta::is_deleted(disk, dir)? => delete_log_dir(disk, dir).map(|()| None),
        Err(error) if error.is_not_found() => Ok(None),
        listed => listed.map(Some),
    }
}

/// Converts a segment's newest timestamp to the value that other crates use if there is none.
fn external_timestamp(timestamp: TimestampMs) -> TimestampMs {
    if timestamp == NO_MAX_TIMESTAMP { NO_TIMESTAMP } else { timestamp }
}

#[cfg(test)]
mod tests;
