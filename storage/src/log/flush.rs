//! Fsyncs a log's own files without blocking its writer.
//!
//! The writer creates a [`FlushJob`], any thread runs it, and the writer applies the resulting
//! [`FlushOutcome`]. A log has at most one job at a time. Dropping a job without running it has no
//! effect.
//!
//! A job syncs the batches first, and then everything needed to find them after a restart:
//! `partition.meta`, the directory, the leader epochs and the segments' directory entries. The
//! epochs file comes after `partition.meta` because it proves that a flush has completed, and the
//! next open then requires `partition.meta`. The indexes come last and may fail, because they are
//! caches.

use std::{
    fmt,
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use tidemark_protocol::Offset;

use super::{Log, LogReader, Shared};
use crate::{
    checkpoint::RecoveryPoint,
    disk::{Disk, DiskError, DiskFile},
    epochs::EpochStart,
    error::FlushError,
    file_names::{EPOCHS_FILE, META_FILE},
    index::{IndexEntry, IndexFile},
    meta::{META_BYTES_MAX, PartitionMeta},
    segment::{OpenFile, Segment, SegmentStart, merged},
    state_file::{self, Kind},
};

/// The active segment's index is saved whenever the segment has grown by this much, so that little
/// must be reindexed after a crash.
const INDEX_SAVE_BYTES: u64 = 64 << 20;
/// Smaller flushes do not preallocate space for the writer.
const ALLOCATE_AHEAD_MIN_BYTES: u64 = 64 << 10;

/// Syncs everything that was appended before the job was created. May be run on any thread.
pub struct FlushJob<D: Disk> {
    shared: Arc<Shared<D>>,
    under_way: Arc<()>,
    /// Set for the first flush of the log, which makes `partition.meta` and the directory durable.
    meta: Option<PartitionMeta>,
    epochs: Option<(u64, Vec<EpochStart>)>,
    parts: Vec<FlushPart<D>>,
    names_created: u64,
    sync_names: bool,
    recovery_point: Option<RecoveryPoint>,
    truncations: u64,
    /// Why batches could not be written. The job then only reports this error.
    write_error: Option<DiskError>,
}

/// The unsynced bytes of one segment.
struct FlushPart<D: Disk> {
    segment: Arc<Segment<D>>,
    file: Arc<OpenFile<D>>,
    range: Range<u64>,
    /// The bytes from the start of `range` on that the device has written.
    written_back_bytes: u64,
    /// Save the index up to here.
    index: Option<IndexEntry>,
    rolled: bool,
}

/// The result of a [`FlushJob`], to be passed to [`Log::finish_flush`].
#[derive(Debug)]
pub struct FlushOutcome {
    _under_way: Arc<()>,
    recovery_point: Option<RecoveryPoint>,
    truncations: u64,
    names_created: u64,
    epochs_version: Option<u64>,
    parts: Vec<FlushedPart>,
}

#[derive(Debug)]
struct FlushedPart {
    base: Offset,
    rolled: bool,
    /// The saved index, and the position up to which it describes the segment.
    index: Option<(u64, Arc<Vec<IndexEntry>>)>,
}

impl<D: Disk> FlushPart<D> {
    fn unwritten(&self) -> Range<u64> {
        let start = self.range.start + self.written_back_bytes;
        // A part without bytes only saves an index, and gets no fsync.
        start..if self.range.is_empty() { start } else { self.segment.end().max(start) }
    }
}

impl FlushOutcome {
    /// All records below this offset are durable. `None` if the job flushed no batches.
    pub fn flushed_offset(&self) -> Option<Offset> {
        self.recovery_point.map(|point| point.at.offset)
    }
}

impl<D: Disk> fmt::Debug for FlushJob<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("FlushJob").field("log", &self.shared).finish_non_exhaustive()
    }
}

impl<D: Disk> FlushJob<D> {
    /// Bytes of batches this job makes durable.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.range.end - part.range.start).sum()
    }

    /// Bytes that the fsyncs would have to write now. They include what was appended since the job was created.
    pub fn unwritten_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.unwritten().end - part.unwritten().start).sum()
    }

    /// Has the device write the next `step_bytes`, unless the fsyncs have no more than that left to write.
    /// Returns the bytes that it has written. Steps keep the device's queue short, and show that it works.
    pub fn write_back(&mut self, step_bytes: u64) -> Option<u64> {
        if self.write_error.is_some() || self.unwritten_bytes() <= step_bytes {
            return None;
        }
        let part = self.parts.iter_mut().find(|part| !part.unwritten().is_empty())?;
        let Range { start, end } = part.unwritten();
        let step = start..end.min(start + step_bytes);
        // The device continues with the next step while this thread wakes up.
        part.file.file.begin_write_back(start..end.min(step.end + step_bytes));
        part.written_back_bytes += step.end - start;
        self.write_error = part.file.file.write_back(step.clone()).err();
        self.write_error.is_none().then_some(step.end - start)
    }

    /// Whether it fsyncs a single segment, and no directory, index or other file.
    pub fn is_one_fsync(&self) -> bool {
        let is_one_segment = matches!(self.parts[..], [FlushPart { index: None, .. }]);
        is_one_segment && self.meta.is_none() && self.epochs.is_none() && !self.sync_names
    }

    /// Blocks until everything is on stable storage. After any error but [`FlushError::Full`] and
    /// [`FlushError::Deleted`] the log is fenced.
    pub fn run(mut self) -> Result<FlushOutcome, FlushError> {
        if self.shared.is_fenced() {
            return Err(FlushError::Fenced);
        }
        if let Some(error) = self.write_error.take() {
            return Err(self.fail(error));
        }
        self.make_durable().map_err(|error| self.fail(error))?;
        let parts = std::mem::take(&mut self.parts);
        let parts = parts.iter().map(|part| self.finish(part)).collect::<Result<_, _>>();
        let parts = parts.map_err(|error| self.fail(error))?;
        Ok(FlushOutcome {
            _under_way: self.under_way,
            recovery_point: self.recovery_point,
            truncations: self.truncations,
            names_created: self.names_created,
            epochs_version: self.epochs.map(|(version, _)| version),
            parts,
        })
    }

    fn make_durable(&self) -> Result<(), DiskError> {
        let disk = self.shared.disk();
        let dir = &self.shared.dir;
        for part in self.parts.iter().filter(|part| !part.range.is_empty()) {
            part.file.sync(part.range.clone())?;
        }
        let mut sync_names = self.sync_names;
        if let Some(meta) = &self.meta {
            sync_names &= !self.shared.make_dir_durable(meta)?;
        }
        if let Some((version, epochs)) = &self.epochs {
            self.shared.save_epochs(*version, epochs)?;
        }
        if sync_names { disk.sync_dir(dir) } else { Ok(()) }
    }

    /// Saves the index of a durable part, and preallocates space for the writer.
    fn finish(&self, part: &FlushPart<D>) -> Result<FlushedPart, DiskError> {
        let flushed = part.range.end - part.range.start;
        if !part.rolled && flushed >= ALLOCATE_AHEAD_MIN_BYTES {
            part.segment.allocate_ahead(&part.file, flushed);
        }
        let mut done = FlushedPart { base: part.segment.base, rolled: part.rolled, index: None };
        let Some(seal) = part.index else { return Ok(done) };
        match self.save_index(&part.segment, seal) {
            Ok(entries) => done.index = Some((seal.position, entries)),
            Err(error) if error.is_full() => tracing::warn!(%error, "cannot save an index"),
            // Retention or a truncation has removed the segment since the job was created.
            Err(_gone) if !self.reader().is_listed(&part.segment) => {}
            Err(error) => return Err(error),
        }
        Ok(done)
    }

    fn reader(&self) -> LogReader<D> {
        LogReader::new(Arc::clone(&self.shared))
    }

    fn save_index(
        &self,
        segment: &Arc<Segment<D>>,
        seal: IndexEntry,
    ) -> Result<Arc<Vec<IndexEntry>>, DiskError> {
        let mut entries = self.reader().older_index(segment)?.to_vec();
        entries.extend(segment.recent.to_vec());
        entries.extend(segment.surveyed().iter());
        entries.retain(|entry| entry.position < seal.position);
        let file = IndexFile { salt: segment.salt, seal, entries: merged(entries) };
        let state_files = self.shared.state_files();
        let is_current = !state_files.deleted && state_files.truncations == self.truncations;
        if is_current && self.reader().is_listed(segment) {
            state_file::write(self.shared.disk(), &segment.index_path(), Kind::Index, &file)?;
        }
        drop(state_files);
        Ok(Arc::new(file.entries))
    }

    fn fail(&self, error: DiskError) -> FlushError {
        if self.shared.state_files().deleted {
            return FlushError::Deleted;
        }
        if error.is_full() {
            return FlushError::Full(error);
        }
        self.shared.fenced.store(true, Ordering::Release);
        FlushError::Failed(error)
    }
}

impl<D: Disk> Shared<D> {
    pub(super) fn create_dir(&self) -> Result<(), DiskError> {
        self.files.directories.create(self.disk(), &self.dir)
    }

    /// Makes `partition.meta` and the entries of the directory and its ancestors durable. Returns
    /// whether it also synced the directory itself, and thus all entries in it.
    fn make_dir_durable(&self, meta: &PartitionMeta) -> Result<bool, DiskError> {
        let disk = self.disk();
        let path = self.path(META_FILE);
        let state_files = self.state_files();
        let is_current = !state_files.deleted && meta.incarnation >= state_files.incarnation;
        if is_current {
            let written = state_file::read_cache(disk, &path, Kind::PartitionMeta, META_BYTES_MAX);
            if written == Some(*meta) {
                // The file has the right content, but after a crash that may be only in the page
                // cache. It is written again in place: a failed flush of an earlier process may
                // have left a page that counts as clean but is not on disk. A new file would need
                // space, and a full disk must not keep recovered records from becoming readable.
                let file = disk.open(&path, 0)?;
                file.write_at(0, &state_file::encode(Kind::PartitionMeta, meta))?;
                file.sync(0..file.len())?;
                disk.sync_dir(&self.dir)?;
            } else {
                state_file::write(disk, &path, Kind::PartitionMeta, meta)?;
            }
        }
        drop(state_files);
        // Sync the entries of the partition in `<topic>`, of `<topic>` in `topics`, and of
        // `topics`.
        for above in self.dir.ancestors().skip(1).take(3) {
            self.files.directories.sync(disk, above)?;
        }
        Ok(is_current)
    }

    /// Writes the leader-epoch history, unless a newer one is on disk already.
    pub(super) fn save_epochs(&self, version: u64, epochs: &[EpochStart]) -> Result<(), DiskError> {
        let mut state_files = self.state_files();
        if state_files.deleted || state_files.epochs_version >= version {
            return Ok(());
        }
        state_file::write(self.disk(), &self.path(EPOCHS_FILE), Kind::Epochs, &epochs)?;
        state_files.epochs_version = version;
        Ok(())
    }
}

impl<D: Disk> Log<D> {
    /// Creates a job that syncs everything appended so far, including data that the journal has
    /// already made durable. Returns `None` if nothing is unsynced, the log is fenced, or an
    /// earlier job's result has not been applied yet. It writes the cached batches first.
    pub fn flush_job(&mut self) -> Option<FlushJob<D>> {
        if self.flushing.strong_count() > 0 || self.shared.is_fenced() {
            return None;
        }
        let write_error = self.write_cached().err();
        self.release_entries_if_synced();
        // The epochs of journaled batches are saved already. Leaving later ones to the next job lets
        // this one succeed on a full disk.
        let is_journaled = self.pins_journal() && self.uncovered_bytes() == 0;
        let epochs_dirty =
            self.dir_exists && self.epochs_version > self.epochs_saved && !is_journaled;
        if self.dirty.is_empty() && !epochs_dirty {
            return None;
        }
        self.entries.begin_sync();
        let under_way = Arc::new(());
        self.flushing = Arc::downgrade(&under_way);
        Some(FlushJob {
            shared: Arc::clone(&self.shared),
            under_way,
            meta: (!self.meta_durable).then_some(self.meta),
            epochs: epochs_dirty.then(|| (self.epochs_version, self.epochs.entries().to_vec())),
            parts: self.parts(),
            names_created: self.names_created,
            sync_names: self.names_created > self.names_synced,
            recovery_point: self.point_at_end(),
            truncations: self.truncations.count(),
            write_error,
        })
    }

    /// Makes the directory durable, as the first flush does, for changes that must be durable
    /// before it.
    pub(super) fn make_dir_durable(&mut self) -> Result<(), DiskError> {
        if !self.meta_durable {
            self.shared.make_dir_durable(&self.meta)?;
            (self.meta_written, self.meta_durable) = (true, true);
        }
        Ok(())
    }

    fn parts(&self) -> Vec<FlushPart<D>> {
        let Some(tail) = &self.tail else { return Vec::new() };
        let save = tail.at.position >= tail.index_saved + INDEX_SAVE_BYTES;
        let parts = self.dirty.iter().map(|dirty| FlushPart {
            segment: Arc::clone(&dirty.segment),
            file: Arc::clone(&dirty.file),
            range: dirty.from..dirty.seal.unwrap_or(tail.at).position,
            written_back_bytes: 0,
            index: dirty.seal.or(save.then_some(tail.at)),
            rolled: dirty.seal.is_some(),
        });
        parts.collect()
    }

    pub(super) fn point_at_end(&self) -> Option<RecoveryPoint> {
        let tail = self.tail.as_ref()?;
        Some(RecoveryPoint {
            segment_base: tail.segment.base,
            at: tail.at,
            last_batch: tail.last_batch,
            created_ms: tail.created_ms,
            rolled: tail.rolled,
        })
    }

    /// Applies the result of a flush. Called by the owner.
    pub fn finish_flush(&mut self, done: FlushOutcome) {
        (self.meta_written, self.meta_durable) = (true, true);
        self.names_synced = self.names_synced.max(done.names_created);
        self.epochs_saved = self.epochs_saved.max(done.epochs_version.unwrap_or(0));
        self.unmark_unflushed_commits();
        if done.truncations != self.truncations.count() {
            // The log was truncated during the flush. What is left of the flushed range is flushed
            // again.
            return;
        }
        if let Some(point) = done.recovery_point {
            self.recovery_point = Some(point);
            self.shared.flushed.fetch_max(point.at.offset, Ordering::Release);
            self.mark_clean(&point);
        }
        self.entries.finish_sync();
        self.release_entries_if_synced();
        for part in done.parts {
            if part.rolled {
                self.replace_sealed(part);
            } else if let (Some((position, _)), Some(tail)) = (part.index, &mut self.tail)
                && tail.segment.base == part.base
            {
                tail.index_saved = position;
            }
        }
    }

    /// Removes the bytes before `point` from the dirty ranges.
    fn mark_clean(&mut self, point: &RecoveryPoint) {
        let end = self.tail.as_ref().map(|tail| (tail.segment.base, tail.at.position));
        for dirty in &mut self.dirty {
            let flushed = match dirty.segment.base.cmp(&point.segment_base) {
                std::cmp::Ordering::Less => dirty.segment.end(),
                std::cmp::Ordering::Equal => point.at.position,
                std::cmp::Ordering::Greater => continue,
            };
            dirty.from = dirty.from.max(flushed);
        }
        self.dirty.retain(|dirty| {
            let clean = dirty.seal.is_none() && end == Some((dirty.segment.base, dirty.from));
            if clean {
                dirty.segment.set_pinned(false);
            }
            !clean
        });
    }

    /// Replaces a rolled segment, which is now durable, with one that omits the writer's state.
    fn replace_sealed(&mut self, part: FlushedPart) {
        let Some(index) = self.dirty.iter().position(|dirty| dirty.segment.base == part.base)
        else {
            return;
        };
        let dirty = self.dirty.remove(index);
        dirty.segment.set_pinned(false);
        let (Some((_, entries)), Some(seal)) = (part.index, dirty.seal) else { return };
        let old = &dirty.segment;
        let slim = Arc::new(Segment::new(
            &self.shared.files,
            &self.shared.dir,
            old.base,
            SegmentStart {
                recent_from: seal,
                end: seal.position,
                max_timestamp: seal.max_timestamp,
                salt: old.salt,
                capacity_bytes: seal.position,
            },
        ));
        slim.seal(seal);
        slim.keep_older(entries);
        slim.adopt(dirty.file);
        if let Some(tail) = &mut self.tail
            && Arc::ptr_eq(&tail.segment, old)
        {
            tail.segment = Arc::clone(&slim);
        }
        self.segments_with(|list| {
            if let Some(place) = list.iter_mut().find(|segment| Arc::ptr_eq(segment, old)) {
                *place = slim;
            }
        });
    }
}
