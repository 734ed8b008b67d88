//! Repair of a log: replaces a corrupt segment, or fills a gap, with a new file.
//!
//! The owner makes a [`RepairJob`], any thread fills it with the log's intact batches and those of
//! another replica, and the owner installs the [`RepairOutcome`]. The old file is never written:
//! its sectors may be unreadable, and responses may still be sending from it.
//!
//! The new file is installed like one of compaction (see [`super::compact`]), so recovery finds
//! either the old or the new segment. The quarantine is lifted last. A crash before that costs
//! another repair.

mod job;
mod transactions;

use std::{
    ops::Range,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use tidemark_protocol::Offset;

pub use self::job::{RepairJob, RepairOutcome, RepairStep};
use super::{Log, Shared, compact, quarantine};
use crate::{
    config::APPEND_BYTES_MAX,
    disk::{Disk, DiskError},
    error::{AppendError, StorageError},
    segment::{Segment, base_of, log_path},
};

/// The temporary names of the new segment and its index. An open deletes such files.
const NEW_SEGMENT_FILE: &str = "repair.log.tmp";
const NEW_INDEX_FILE: &str = "repair.index.tmp";

/// How far compaction has changed a log. It decides whether batches of two replicas may be mixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionState {
    /// No record is superseded by one below this offset.
    pub cleaned_end: Offset,
    /// No record below this offset is aborted. It is at least `cleaned_end`.
    pub aborted_from: Offset,
    /// See [`Log::removals_end`].
    pub removals_end: Offset,
}

impl CompactionState {
    pub fn new(cleaned_end: Offset, removals_end: Offset) -> Self {
        Self { cleaned_end, aborted_from: cleaned_end, removals_end }
    }
}

/// Why a [`RepairJob`] cannot continue. The log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("its batches are unusable: {0}")]
    Invalid(String),
    #[error("its record at offset {offset} is of another leader epoch")]
    Diverged { offset: Offset },
    /// The offsets before the range must come from the same replica: see
    /// [`RepairJob::replacing_below`].
    #[error("its compaction has dropped tombstones or markers that this replica still needs")]
    CompactedFurther,
    #[error("it has not yet compacted away records that this replica has removed")]
    CompactedLess,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<DiskError> for RepairError {
    fn from(error: DiskError) -> Self {
        Self::Storage(error.into())
    }
}

/// The part of a log that one job rewrites.
struct Target<D: Disk> {
    /// The segment to replace. `None`: the new one fills a gap.
    old: Option<Arc<Segment<D>>>,
    /// The offsets of the old segment, or of the gap. None of them is below the log start.
    offsets: Range<Offset>,
    /// The log has batches for the offsets below this one, intact or not.
    stored_end: Offset,
}

impl<D: Disk> Log<D> {
    /// How far compaction has changed this log.
    pub fn compaction_state(&self) -> CompactionState {
        // A pass that crossed a gap has not seen the records in it.
        let mut unbroken_end = self.log_start_offset();
        for segment in self.shared.segments.load().iter() {
            if segment.base > unbroken_end {
                break;
            }
            unbroken_end = unbroken_end.max(segment.last().offset);
        }
        let removals_end = self.removals_end();
        CompactionState::new(self.cleaned_end().max(removals_end).min(unbroken_end), removals_end)
    }

    /// A job that rewrites the segment or the gap with `offset`. `None`: the log needs a
    /// [`super::FlushJob`] first. The last segment is never replaced, so this may begin a new one.
    ///
    /// There must be only one job at a time.
    pub fn repair_job(
        &mut self,
        offset: Offset,
        now_ms: u64,
    ) -> Result<Option<RepairJob<D>>, StorageError> {
        if self.shared.is_fenced() {
            return Err(StorageError::Fenced);
        }
        let range = self.log_start_offset()..self.log_end_offset();
        if !range.contains(&offset) {
            return Err(StorageError::OutOfRange { offset, range });
        }
        let segments = self.shared.segments.load_full();
        let following = segments.partition_point(|segment| segment.base <= offset);
        let next = segments.get(following).map(|next| next.base).filter(|_| self.tail.is_some());
        // A replacement voids the journal entries of all earlier segments, so they must be synced.
        let is_synced = |next: &Offset| {
            self.recovery_point.is_some_and(|point| point.segment_base >= *next)
                && self.dirty.iter().all(|dirty| dirty.segment.base >= *next)
        };
        let Some(next_base) = next.filter(is_synced) else {
            self.prepare_flush(next.is_none(), now_ms)?;
            return Ok(None);
        };
        let before = following.checked_sub(1).map(|index| &segments[index]);
        let stored_end = before.map_or(0, |segment| segment.last().offset);
        let old = before.filter(|old| offset < stored_end || old.base == stored_end).cloned();
        let start = old.as_ref().map_or(stored_end, |old| old.base).max(range.start);
        let end = if offset < stored_end { stored_end } else { next_base };
        Ok(Some(RepairJob::new(self, Target { old, offsets: start..end, stored_end })))
    }

    /// Makes the offsets below `end` due for compaction, because another replica needs them compacted for
    /// its repair. Returns whether the log needs a [`super::FlushJob`] first.
    pub fn request_compaction(&mut self, end: Offset, now_ms: u64) -> Result<bool, StorageError> {
        let end = end.min(self.log_end_offset());
        if !self.config.cleanup.compact || self.shared.is_fenced() || end <= self.cleaned_end() {
            return Ok(false);
        }
        self.compaction.requested_end = end;
        if self.shared.segments.load().last().is_some_and(|last| last.base < end) {
            self.prepare_flush(true, now_ms)?;
        }
        Ok(true)
    }

    /// Makes the next flush move the recovery point into the last segment, or into a new one.
    pub(super) fn prepare_flush(
        &mut self,
        begins_segment: bool,
        now_ms: u64,
    ) -> Result<(), StorageError> {
        self.write_cached_or_fence()?;
        if begins_segment {
            self.roll();
            let capacity_bytes = self.config.segment_limit().max(APPEND_BYTES_MAX);
            self.begin_segment(0, capacity_bytes, now_ms).map_err(|error| match error {
                AppendError::Full(error) | AppendError::Disk(error) => error.into(),
                _ => StorageError::Fenced,
            })?;
        }
        let tail = self.tail.as_ref().expect("there was a tail, or one was begun");
        let (segment, end) = (Arc::clone(&tail.segment), tail.at.position);
        self.note_dirty(&segment, segment.file()?, end);
        Ok(())
    }

    /// Puts the new segment in place and lifts the quarantine of its offsets. Durable when it
    /// returns `Ok(true)`. `Ok(false)`: the log has changed since the job was made, and nothing was
    /// done. An error half-way fences the log.
    pub fn install_repair(&mut self, done: &RepairOutcome<D>) -> Result<bool, StorageError> {
        if self.shared.is_fenced() {
            return Err(StorageError::Fenced);
        }
        if !self.still_needs(done) {
            return Ok(false);
        }
        let offsets = done.mark.base..done.mark.end.offset;
        if offsets.end < done.target.stored_end {
            quarantine::add(&self.shared, offsets.end..done.target.stored_end);
        }
        self.note_removals(done.removals_end)?;
        self.record_replacements(&self.shared.segments.load_full(), [done.mark])?;
        // The new batches may have keys that earlier passes have not seen.
        self.compaction = compact::Progress::default();
        self.put_in_place(done, &offsets).map_err(|error| self.fence_interrupted(error.into()))?;
        quarantine::repaired(&self.shared, &offsets)?;
        Ok(true)
    }

    /// Whether nothing has happened that the job did not know of.
    fn still_needs(&self, done: &RepairOutcome<D>) -> bool {
        let (base, end) = (done.mark.base, done.mark.end.offset);
        let segments = self.shared.segments.load();
        let mut in_the_way = segments
            .iter()
            .filter(|it| it.base < end && (it.base >= base || it.last().offset > base));
        Arc::ptr_eq(&self.shared, &done.shared)
            && done.truncations == self.truncations.count()
            && done.own_removals_end == self.removals_end()
            && end > self.shared.log_start.load(Ordering::Relaxed)
            && in_the_way.next().map(Arc::as_ptr) == done.target.old.as_ref().map(Arc::as_ptr)
            && in_the_way.next().is_none()
    }

    fn put_in_place(
        &self,
        done: &RepairOutcome<D>,
        offsets: &Range<Offset>,
    ) -> Result<(), DiskError> {
        let _names = self.shared.state_files();
        let (disk, dir, new) = (self.shared.disk(), &self.shared.dir, &done.new);
        // Change the list first, so that no reader opens the new file by its name and takes it for
        // the old one.
        self.segments_with(|list| {
            list.retain(|segment| segment.base != new.base);
            list.insert(list.partition_point(|segment| segment.base < new.base), Arc::clone(new));
        });
        if let Some(old) = &done.target.old {
            old.retire();
        }
        // After a crash the old file needs its index to find the batches after a corrupt header.
        if !done.is_index_valid {
            unlink(disk, &new.index_path())?;
            disk.sync_dir(dir)?;
        }
        disk.rename(&dir.join(NEW_SEGMENT_FILE), new.path())?;
        disk.sync_dir(dir)?;
        // A gap may still have files that recovery could not use.
        for entry in disk.list(dir)? {
            let base = base_of(&entry.name, "log").or_else(|| base_of(&entry.name, "index"));
            if base.is_some_and(|base| base != new.base && offsets.contains(&base)) {
                unlink(disk, &dir.join(entry.name))?;
            }
        }
        disk.rename(&dir.join(NEW_INDEX_FILE), &new.index_path())?;
        new.set_pinned(false);
        disk.sync_dir(dir)
    }
}

/// The length of the file of the segment with this base, or 0 if there is none.
fn file_bytes<D: Disk>(shared: &Shared<D>, base: Offset) -> Result<u64, DiskError> {
    let (path, entries) = (log_path(&shared.dir, base), shared.disk().list(&shared.dir)?);
    Ok(entries.iter().find(|entry| path.ends_with(&entry.name)).map_or(0, |entry| entry.bytes))
}

/// Deletes the temporary files of a job. If that fails, the next job or open does it.
pub(super) fn discard<D: Disk>(shared: &Shared<D>) {
    for name in [NEW_SEGMENT_FILE, NEW_INDEX_FILE] {
        if let Err(error) = unlink(shared.disk(), &shared.path(name)) {
            tracing::debug!(%error, "cannot delete an unused file of a repair");
        }
    }
}

fn unlink<D: Disk>(disk: &D, path: &Path) -> Result<(), DiskError> {
    match disk.unlink(path) {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
