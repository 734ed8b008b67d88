//! Truncating the end of the log. A follower does this if its log diverges from its leader's.
//!
//! A recovery would accept whole batches after the new end, so they are overwritten with zeros.
//! Because this takes several steps, a durable mark is written first. An open that finds the mark
//! completes the truncation before it reads anything.
//!
//! Committed batches are never overwritten, because a response may still be sending them from the
//! page cache. Their file is replaced by a copy that has the zeros, so a crash leaves the same
//! states either way.

use std::{
    ops::Range,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use tidemark_protocol::Offset;

use super::{DirtyRange, Log, Tail, quarantine};
use crate::{
    Residency,
    config::APPEND_BYTES_MAX,
    disk::{Disk, DiskError, DiskFile},
    error::{FlushError, ReadError, StorageError},
    file_names::{REPLACED_FILE, TRUNCATIONS_FILE},
    index::IndexEntry,
    segment::{OpenFile, Segment, SegmentStart, base_of, first_entry},
    state_file::{self, Kind},
    truncations::Truncations,
    walk::{Walk, WalkError},
};

/// Bytes that are copied at a time.
const COPY_BYTES: u64 = 1 << 20;

/// How the removed batches leave the segment that becomes the last one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    Overwrite,
    ReplaceFile,
}

/// Where a truncation cuts the log.
#[derive(Clone, Copy)]
struct Cut {
    offset: Offset,
    /// The last boundary at or below `offset`.
    at: IndexEntry,
    /// Where the batch before that boundary starts.
    last_batch: u64,
}

impl<D: Disk> Log<D> {
    /// Removes everything from `offset` on, including the whole batch that contains `offset`. Also
    /// removes leader epochs that start there or later, even if `offset` is at or after the log
    /// end. Durable when it returns `Ok`. An error half-way fences the log, and the next open
    /// completes the truncation. If corruption hides where `offset` is, it is quarantined, and
    /// nothing is removed.
    ///
    /// From now on the caller must not let readers use offsets at or above `offset`. Slices of the
    /// removed batches change their content; see [`Self::truncate_committed`].
    pub fn truncate(&mut self, offset: Offset) -> Result<(), StorageError> {
        self.truncate_by(offset, Removal::Overwrite)
    }

    /// Like [`Self::truncate`], for batches that consumers may have been given: slices of them, and
    /// sockets that they were sent to, keep their content. It copies what remains of the segment
    /// with `offset`. If there is no space for a second such file, nothing changes.
    pub fn truncate_committed(&mut self, offset: Offset) -> Result<(), StorageError> {
        self.truncate_by(offset, Removal::ReplaceFile)
    }

    fn truncate_by(&mut self, offset: Offset, removal: Removal) -> Result<(), StorageError> {
        if self.shared.is_fenced() {
            return Err(StorageError::Fenced);
        }
        let range = self.log_start_offset()..self.log_end_offset();
        if offset < range.start {
            return Err(StorageError::OutOfRange { offset, range });
        }
        if offset >= range.end {
            self.complete_from(offset)?;
            self.forget_epochs(offset);
            return Ok(self.save_own_epochs()?);
        }
        self.write_cached_or_fence()?;
        let segments = self.shared.segments.load_full();
        // If the damage begins with a segment, nothing of it is kept: its file may be gone.
        let is_damaged = quarantine::first(&self.shared) == Some(offset);
        let keep = match (is_damaged, offset == range.start) {
            (true, true) => 0,
            (true, false) => segments.partition_point(|segment| segment.base < offset),
            (false, _) => segments.partition_point(|segment| segment.base <= offset),
        };
        let (kept, gone) = segments.split_at(keep);
        let Some(last) = kept.last() else {
            // The segment with this offset is missing. A restart above the log start would pass
            // the missing records off as deleted.
            if offset > range.start {
                return Err(ReadError::Corrupt { range: range.start..offset }.into());
            }
            return self.restart_at(offset);
        };
        let (at, last_batch) = match self.verified_boundary(last, offset) {
            // Only deleted batches would be kept.
            Err(StorageError::Read(ReadError::Corrupt { .. })) if offset == range.start => {
                return self.restart_at(offset);
            }
            found => found?,
        };
        // Compaction may have merged other segments into this one since the last checkpoint, which
        // then knows ends of segments here that are none any more.
        let compacted = self.replaced.iter().any(|entry| entry.base == last.base);
        let known_end = if compacted { last.base } else { at.offset };
        let copy = (removal == Removal::ReplaceFile).then(|| self.copy_until(last, at));
        let marked = copy.transpose().and_then(|copy| {
            self.write_mark(|truncations| truncations.begin(at.offset, known_end))?;
            Ok(copy)
        });
        if marked.is_err() && removal == Removal::ReplaceFile {
            self.discard_copy(last);
        }
        let copy = marked.map_err(|error| self.quarantine_unreadable(error, last.base..offset))?;
        self.carry_out_truncation(last, gone, Cut { offset, at, last_batch }, copy)
            .map_err(|error| self.fence_interrupted(error))
    }

    /// If the batches that were to be kept are unreadable, quarantines them, so that the next
    /// truncation is before them.
    fn quarantine_unreadable(&self, error: StorageError, kept: Range<Offset>) -> StorageError {
        let is_unreadable = matches!(&error, StorageError::Disk(error) if error.is_unreadable());
        if is_unreadable && self.reader().verify(kept.clone(), drop).is_ok() {
            let first = quarantine::first(&self.shared).filter(|first| *first < kept.end);
            return first
                .map_or(error, |first| ReadError::Corrupt { range: first..kept.end }.into());
        }
        error
    }

    /// Like [`boundary`], which trusts batch headers. A corrupt one must neither enter the checksum of
    /// the new end, which would confirm it, nor move the cut to before `offset`: the log would look
    /// intact, but lack records that others rely on.
    fn verified_boundary(
        &self,
        segment: &Arc<Segment<D>>,
        offset: Offset,
    ) -> Result<(IndexEntry, u64), StorageError> {
        let (reader, kept) = (self.reader(), offset.saturating_sub(1).max(self.log_start_offset()));
        // This verifies all headers from the index entry on, and quarantines what is corrupt.
        reader.verify_again(kept);
        let read = reader.read(kept, Offset::MAX, 1, Residency::Any);
        let found = boundary(segment, offset);
        if !found.as_ref().is_ok_and(|(at, _)| at.offset == offset) {
            read?;
        }
        found
    }

    /// Writes a durable copy of a segment's file under a temporary name, with zeros from `at` on.
    /// The length stays the same, since recovery tells compacted files by it.
    fn copy_until(
        &self,
        segment: &Arc<Segment<D>>,
        at: IndexEntry,
    ) -> Result<D::File, StorageError> {
        let file = segment.file()?;
        if let Some(dirty) = self.dirty.iter().find(|dirty| dirty.segment.base == segment.base) {
            // After a failed write-back, the page cache may not have what was written.
            let synced = dirty.file.sync(dirty.from..segment.end());
            synced.map_err(|error| self.fence_interrupted(error.into()))?;
        }
        // Consumers may still be reading the file, and the copy loads its pages unverified.
        file.forget(0..u64::MAX);
        let (path, capacity_bytes) = (copy_path(segment), self.capacity_after(segment, at));
        let copy = self.shared.disk().create(&path, file.file.len(), capacity_bytes)?;
        let mut buffer = Vec::new();
        let mut position = 0;
        while position < at.position {
            // At most `COPY_BYTES`, so the cast is safe.
            buffer.resize((at.position - position).min(COPY_BYTES) as usize, 0);
            file.file.read_at(position, &mut buffer)?;
            copy.write_at(position, &buffer)?;
            position += buffer.len() as u64;
        }
        // A failed sync is final for the whole disk, whichever file it hits.
        copy.sync(0..copy.len()).map_err(|error| self.fence_interrupted(error.into()))?;
        Ok(copy)
    }

    /// Deletes an unused copy. If that fails, the next open does it.
    fn discard_copy(&self, segment: &Segment<D>) {
        match self.shared.disk().unlink(&copy_path(segment)) {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(%error, "cannot delete the copy of a segment");
            }
            _ => {}
        }
    }

    /// Fences the log after an error in a change whose mark is written, and returns the error for
    /// the caller. After the mark even a full disk must not be reported as such, because that would
    /// mean that nothing has changed.
    pub(super) fn fence_interrupted(&self, error: StorageError) -> StorageError {
        self.shared.fenced.store(true, Ordering::Release);
        match error {
            StorageError::Disk(error) => FlushError::Failed(error).into(),
            other => other,
        }
    }

    fn forget_epochs(&mut self, offset: Offset) {
        let count = self.epochs.entries().len();
        if !self.epochs.truncate_from_end(offset) {
            return;
        }
        // The former leader of an idle partition drops an epoch that it has never saved. Two fsyncs for each
        // would keep its shards from all other partitions.
        let equals_saved = self.epochs_extended == Some(self.epochs_version)
            && self.epochs.entries().len() + 1 == count
            && self.flushing.strong_count() == 0
            && self.shared.state_files().epochs_version < self.epochs_version;
        self.epochs_version += 1;
        if equals_saved {
            self.epochs_saved = self.epochs_version;
        }
        self.publish_epochs();
    }

    /// Writes the mark of a truncation or restart durably. A full disk may refuse it, and then
    /// nothing has changed.
    pub(super) fn write_mark(
        &mut self,
        begin: impl FnOnce(&mut Truncations),
    ) -> Result<(), DiskError> {
        self.make_dir_durable()?;
        // The mark makes the log's journal entries void.
        if let Err(error) = self.sync_entries() {
            self.shared.fenced.store(true, Ordering::Release);
            return Err(error);
        }
        let before = self.truncations.clone();
        begin(&mut self.truncations);
        if let Err(error) = self.save_truncations() {
            if !error.is_full() {
                self.shared.fenced.store(true, Ordering::Release);
            }
            self.truncations = before;
            return Err(error);
        }
        self.shared.state_files().truncations = self.truncations.count();
        self.entries.clear();
        Ok(())
    }

    pub(super) fn save_own_epochs(&mut self) -> Result<(), DiskError> {
        if self.dir_exists && self.epochs_version > self.epochs_saved {
            // The epochs file shows that a flush was completed here. An open then requires an
            // intact `partition.meta`, so that has to be durable first.
            self.make_dir_durable()?;
            self.shared.save_epochs(self.epochs_version, self.epochs.entries())?;
            self.epochs_saved = self.epochs_version;
        }
        Ok(())
    }

    /// Carries out a truncation whose mark is written.
    fn carry_out_truncation(
        &mut self,
        last: &Arc<Segment<D>>,
        gone: &[Arc<Segment<D>>],
        Cut { offset, at, last_batch }: Cut,
        copy: Option<D::File>,
    ) -> Result<(), StorageError> {
        // Lower the offsets first, so that no reader finds the batches that are about to be zeroed.
        let end = at.offset.max(self.log_start_offset());
        self.shared.log_end.store(end, Ordering::Release);
        self.shared.flushed.fetch_min(end, Ordering::Release);
        let rest = Arc::new(self.shortened(last, at));
        let is_copied = copy.is_some();
        let file = attach_file(&rest, last, copy)?;
        self.segments_with(|list| {
            list.retain(|segment| segment.base < last.base);
            list.push(Arc::clone(&rest));
        });
        // Only now, or a reader could take the removed batches for corrupt.
        self.forget_epochs(offset);
        let unflushed = self.dirty.iter().find(|dirty| dirty.segment.base == last.base);
        let unflushed = unflushed.map(|dirty| dirty.from).filter(|from| *from < at.position);
        self.dirty.retain(|dirty| dirty.segment.base < last.base);

        if is_copied {
            last.retire();
            self.shared.disk().rename(&copy_path(last), last.path())?;
            rest.set_pinned(false);
        } else {
            file.file.zero(at.position..file.file.len())?;
            file.sync(at.position..file.file.len())?;
        }
        for gone in gone {
            self.unlink(gone)?;
        }
        if !self.shared.quarantine.load().is_empty() {
            self.remove_indexes_from(at.offset)?;
        }
        match self.shared.disk().unlink(&rest.index_path()) {
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => self.shared.disk().sync_dir(&self.shared.dir)?,
        }
        if let Some(from) = unflushed {
            rest.set_pinned(true);
            self.dirty.push(DirtyRange { segment: Arc::clone(&rest), file, from, seal: None });
        }
        self.tail = Some(Tail {
            segment: rest,
            at,
            last_batch,
            indexed: at.position,
            index_saved: 0,
            created_ms: None,
            rolled: false,
        });
        if end > at.offset {
            // The log start was inside the removed batch. All that is left of the segment is below
            // the log start, so the next batch begins a new segment at the log start.
            self.record_log_start(end)?;
            if let Some(tail) = &mut self.tail {
                tail.rolled = true;
                tail.segment.seal(tail.at);
            }
            self.delete_oldest(self.deletable_segments(true))?;
        }
        if self.dirty.is_empty() {
            self.recovery_point = self.point_at_end();
            self.shared.flushed.store(end, Ordering::Release);
        } else if self.recovery_point.is_some_and(|point| point.at.offset > at.offset) {
            self.recovery_point = self.point_at_end();
        }
        quarantine::clip(&self.shared, &(0..end))?;
        self.save_own_epochs()?;
        self.forget_replacements(at.offset)?;
        self.clip_removals(at.offset)?;
        self.complete_from(end)?;
        self.truncations.pending = None;
        self.save_truncations()?;
        Ok(())
    }

    /// Deletes the indexes that missing segments have left behind. After a truncation they would
    /// make recovery look for the removed records.
    pub(super) fn remove_indexes_from(&self, offset: Offset) -> Result<(), DiskError> {
        let disk = self.shared.disk();
        for entry in disk.list(&self.shared.dir)? {
            if base_of(&entry.name, "index").is_some_and(|base| base >= offset) {
                disk.unlink(&self.shared.path(&entry.name))?;
            }
        }
        Ok(())
    }

    pub(super) fn save_truncations(&self) -> Result<(), DiskError> {
        let path = self.shared.path(TRUNCATIONS_FILE);
        state_file::write(self.shared.disk(), &path, Kind::Truncations, &self.truncations)
    }

    /// Removes the entries of replaced segments that end after `end`. After the truncation they
    /// describe their files wrongly, but would still match them: an entry is matched by the length
    /// of the file, which zeroing does not change.
    pub(super) fn forget_replacements(&mut self, end: Offset) -> Result<(), DiskError> {
        let known = self.replaced.len();
        self.replaced.retain(|entry| entry.end.offset <= end);
        if self.replaced.len() == known {
            return Ok(());
        }
        let path = self.shared.path(REPLACED_FILE);
        state_file::write(self.shared.disk(), &path, Kind::Compacted, &self.replaced)
    }

    /// How far the file of a segment may grow after a truncation to `at`.
    fn capacity_after(&self, last: &Segment<D>, at: IndexEntry) -> u64 {
        // A sealed segment is mapped only up to its old end, and is rolled when it reaches that
        // again. An empty one must take batches of any size, like a new segment.
        if at.position == 0 {
            self.config.segment_limit().max(APPEND_BYTES_MAX).max(last.capacity_bytes())
        } else {
            last.capacity_bytes()
        }
    }

    /// A new [`Segment`] with the same name that ends at an earlier boundary.
    fn shortened(&self, last: &Segment<D>, at: IndexEntry) -> Segment<D> {
        let start = SegmentStart {
            recent_from: at,
            end: at.position,
            max_timestamp: at.max_timestamp,
            salt: last.salt,
            capacity_bytes: self.capacity_after(last, at),
        };
        Segment::new(&self.shared.files, &self.shared.dir, last.base, start)
    }
}

/// Gives `rest`, which replaces `last`, its file: the copy if there is one. Returns that file.
fn attach_file<D: Disk>(
    rest: &Arc<Segment<D>>,
    last: &Arc<Segment<D>>,
    copy: Option<D::File>,
) -> Result<Arc<OpenFile<D>>, DiskError> {
    if let Some(copy) = copy {
        // The file must stay open: it cannot be opened again until it has its final name.
        rest.set_pinned(true);
        return Ok(rest.install(copy));
    }
    let file = last.file()?;
    // Zeroing reads the first page from disk if it was evicted.
    file.forget(0..u64::MAX);
    if rest.capacity_bytes() == last.capacity_bytes() {
        rest.adopt(Arc::clone(&file));
    }
    Ok(file)
}

/// The temporary name of a segment's copy. An open deletes such files.
fn copy_path<D: Disk>(segment: &Segment<D>) -> PathBuf {
    segment.path().with_extension("log.tmp")
}

/// The last boundary in a segment at or below `offset`, and the position of the batch before it.
fn boundary<D: Disk>(
    segment: &Arc<Segment<D>>,
    offset: Offset,
) -> Result<(IndexEntry, u64), StorageError> {
    let older = segment.load_older()?;
    // Start strictly below, so that the walk passes at least the batch before the boundary.
    let mut at = segment.floor_in(&older, |entry| entry.offset < offset);
    if at.position > 0 && at.offset >= offset {
        at = first_entry(segment.base, segment.salt);
    }
    let mut last_batch = at.position;
    let mut walk = Walk::new(segment.file()?, at.position, segment.end(), true);
    loop {
        let before = at;
        if at.offset == offset {
            // The batches after it are removed, so damage in them does not matter.
            return Ok((at, last_batch));
        }
        match walk.step(&mut at) {
            Ok(true) if at.offset <= offset => last_batch = before.position,
            Ok(true) => return Ok((before, last_batch)),
            Ok(false) => return Ok((at, last_batch)),
            Err(WalkError::Disk(error)) => return Err(error.into()),
            Err(WalkError::NoBatch) => {
                return Err(ReadError::Corrupt {
                    range: before.offset..offset.max(before.offset + 1),
                }
                .into());
            }
        }
    }
}
