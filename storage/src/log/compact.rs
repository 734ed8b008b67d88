//! Compaction of a log: when it runs, and how the new segments replace the old ones.
//!
//! The owner makes a [`CompactionJob`], any thread runs it, and the owner installs the
//! [`CompactionOutcome`]. Readers that hold an old segment can continue to read it.
//!
//! A crash may interrupt the replacement at any step, because the steps are in this order:
//! 1. The offset after the last dropped tombstone is recorded, so that followers can find out that
//!    tombstones are missing. So are the ends and lengths of the new files, because a checkpoint
//!    may still describe the old ones.
//! 2. The indexes of the old files are deleted, so that none of them is left beside a new file.
//! 3. The new files are renamed to the old names. One that replaces several gets the first name.
//! 4. The other old files of merged segments are deleted.
//! 5. The indexes of the new files get their names.
//!
//! So a recovery finds each segment either old or new. Beside a new one it may find old files whose
//! batches are in it, and deletes them: the recorded end of the new one shows which they are.

mod group;
mod progress;

use std::{
    any::Any,
    fmt,
    path::Path,
    sync::{Arc, Weak, atomic::Ordering},
};

use group::{Group, Limits};
pub(super) use progress::{Progress, Stored};
use serde::{Deserialize, Serialize};
use tidemark_protocol::Offset;

use super::{Log, LogReader, SegmentList, Shared, quarantine};
use crate::{
    checkpoint::Cleaned,
    compaction::{
        self, AbortedRange, Batches, CleanedSegment, Gate, LastBatches, LatestOffsets, Rewriter,
        Rules, Tombstones, cleaned_path,
    },
    disk::{Disk, DiskError},
    error::{ReadError, StorageError},
    file_names::REPLACED_FILE,
    index::{IndexEntry, IndexFile},
    segment::{Segment, SegmentStart},
    state_file::{self, Kind},
};

/// Most keys that one pass keeps in memory by default. No batch has more records than this.
const KEYS_MAX: usize = 1 << 20;

pub(super) const REPLACED_BYTES_MAX: usize = 64 << 20;

/// The end of a segment that compaction replaced. It overrides the checkpoint, but only if the file
/// has exactly this length: after a crash the old file may still be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplacedSegment {
    pub base: Offset,
    pub file_bytes: u64,
    pub end: IndexEntry,
}

/// Rewrites sealed segments into new files, without superseded records. May be run on any thread.
pub struct CompactionJob<D: Disk> {
    shared: Arc<Shared<D>>,
    under_way: Arc<()>,
    segments: Vec<Arc<Segment<D>>>,
    /// The durable log start.
    log_start: Offset,
    /// Where the segments end.
    end: Offset,
    cleaned_end: Offset,
    truncations: u64,
    removals_max: Offset,
    now_ms: i64,
    delete_retention_ms: i64,
    index_interval_bytes: u64,
    limits: Limits,
    keys_max: usize,
    aborted: Vec<AbortedRange>,
    producer_ids: Vec<i64>,
}

/// Neighbouring segments, and the one that replaces them.
struct Replacement<D: Disk> {
    old: Vec<Arc<Segment<D>>>,
    new: Arc<Segment<D>>,
    mark: ReplacedSegment,
}

/// The new segments of a [`CompactionJob`]. To be passed to [`Log::install_compaction`].
pub struct CompactionOutcome<D: Disk> {
    under_way: Arc<()>,
    segments: Vec<Replacement<D>>,
    cleaned_end: Offset,
    tombstones: Tombstones,
    truncations: u64,
}

/// The offsets up to which a pass may compact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionBounds {
    /// Everything below is committed, and before the start of every open transaction.
    pub decided: Offset,
    /// Tombstones and markers from here on are kept, because a follower that is copying the log has
    /// yet to read them. [`Offset::MAX`] if there is none.
    pub removals_max: Offset,
}

/// The result of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// The segments that were replaced.
    pub segments: usize,
    /// The bytes by which the log has become smaller.
    pub bytes: u64,
}

impl<D: Disk> fmt::Debug for CompactionJob<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("CompactionJob").field("log", &self.shared).finish_non_exhaustive()
    }
}

impl<D: Disk> fmt::Debug for CompactionOutcome<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("CompactionOutcome")
            .field("cleaned_end", &self.cleaned_end)
            .finish_non_exhaustive()
    }
}

impl<D: Disk> CompactionOutcome<D> {
    /// Once this is installed, every key has at most one record below this offset.
    pub fn cleaned_end(&self) -> Offset {
        self.cleaned_end
    }
}

impl<D: Disk> CompactionJob<D> {
    /// Limits the keys in memory: fewer keys need less memory but more passes. The first batch of a
    /// pass may exceed the limit.
    #[must_use]
    pub fn with_keys_max(mut self, keys_max: usize) -> Self {
        self.keys_max = keys_max;
        self
    }

    /// Removes the records of aborted transactions. The caller must know all of them below
    /// [`CompactionBounds::decided`].
    #[must_use]
    pub fn without(mut self, aborted: Vec<AbortedRange>) -> Self {
        self.aborted = aborted;
        self.aborted.sort_unstable_by_key(|one| (one.producer_id, one.offsets.start));
        self
    }

    /// Keeps the header of the last data batch of these producers, and their last transaction
    /// marker, so that their state can be rebuilt from the log.
    #[must_use]
    pub fn keeping_producers(mut self, producer_ids: Vec<i64>) -> Self {
        self.producer_ids = producer_ids;
        self
    }

    /// Writes new files beside the old ones. It changes no records, but quarantines damage that it finds.
    ///
    /// The new files lack the transaction markers whose last record went `delete_retention_ms` ago, and
    /// [`Log::removals_end`] rises past them. The caller must have stopped telling readers of the aborted
    /// transactions below [`Log::cleaned_end`].
    pub fn run(self) -> Result<CompactionOutcome<D>, StorageError> {
        self.run_reserving(Gate::OPEN.0)
    }

    /// Like [`Self::run`]. Calls `reserve` before it decompresses a batch, and drops the result afterwards.
    pub fn run_reserving(
        self,
        reserve: &dyn Fn() -> Box<dyn Any>,
    ) -> Result<CompactionOutcome<D>, StorageError> {
        let (shared, segments) = (Arc::clone(&self.shared), self.segments.clone());
        let outcome = self.rewrite(Gate(reserve));
        if outcome.is_err() {
            for segment in &segments {
                discard(&shared, segment);
            }
        }
        if let Err(StorageError::Read(ReadError::Corrupt { range })) = &outcome {
            // A read finds the exact range. It finds nothing if the bytes are intact and compaction
            // cannot process them, which no other replica could cure.
            let reader = LogReader::new(shared);
            let end = range.end.max(reader.log_start_offset() + 1);
            reader.verify(range.start..end, drop)?;
        }
        outcome
    }

    /// See [`Rules::live_from`].
    fn live_from(&self) -> Result<Option<IndexEntry>, DiskError> {
        let first = self.segments.first().filter(|first| first.base < self.log_start);
        let Some(first) = first else { return Ok(None) };
        let older = LogReader::new(Arc::clone(&self.shared)).older_index(first)?;
        Ok(Some(first.floor_in(&older, |entry| entry.offset <= self.log_start)))
    }

    fn rewrite(self, gate: Gate<'_>) -> Result<CompactionOutcome<D>, StorageError> {
        // Reading the segment reports the error, and quarantines it.
        let live_from = self.live_from().unwrap_or_default();
        let dirty =
            usize::try_from(self.end.saturating_sub(self.cleaned_end)).unwrap_or(usize::MAX);
        let mut latest = LatestOffsets::new(self.keys_max.min(dirty));
        let mut latest_end = self.end;
        for segment in &self.segments {
            let dirty = segment.sealed().is_some_and(|end| end.offset > self.cleaned_end);
            if dirty
                && let Some(stop) = compaction::note_keys(
                    Batches::new(segment, live_from)?,
                    self.cleaned_end,
                    &self.aborted,
                    &mut latest,
                    gate,
                )?
            {
                latest_end = stop;
                break;
            }
        }
        let mut last_batches = LastBatches::of(&self.producer_ids);
        if last_batches.has_producers() {
            for segment in &self.segments {
                compaction::note_last_batches(
                    Batches::new(segment, live_from)?,
                    &mut last_batches,
                )?;
            }
        }
        let rules = Rules {
            live_from,
            gate,
            latest: &latest,
            aborted: &self.aborted,
            last_batches: &last_batches,
            latest_end,
            cleaned_end: self.cleaned_end,
            removals_max: self.removals_max,
            now_ms: self.now_ms,
            delete_retention_ms: self.delete_retention_ms,
        };
        let (mut segments, mut tombstones) = (Vec::new(), Tombstones::default());
        let mut open: Option<Group<D>> = None;
        let mut rewriter = Rewriter::default();
        for old in self.segments.iter().filter(|segment| segment.base < latest_end) {
            let preview = compaction::preview(old, &mut rewriter, &rules)?;
            tombstones = tombstones.and(preview.tombstones);
            // The rest of a segment that has more keys than there is room for is still dirty.
            let end = old.sealed().map(|end| end.offset).filter(|end| *end <= latest_end);
            let next = Group::new(old, end.unwrap_or(Offset::MAX), preview);
            let apart = match &mut open {
                Some(open) if end.is_some() => open.merge(next, self.limits),
                _ => Some(next),
            };
            if let Some(next) = apart
                && let Some(complete) = open.replace(next)
            {
                segments.extend(self.write(complete, &rules)?);
            }
        }
        if let Some(last) = open {
            segments.extend(self.write(last, &rules)?);
        }
        Ok(CompactionOutcome {
            under_way: self.under_way,
            segments,
            cleaned_end: latest_end,
            tombstones,
            truncations: self.truncations,
        })
    }

    /// Writes the new segment of a group, whose file is then open under its temporary name. `None`
    /// if nothing changes.
    fn write(
        &self,
        group: Group<D>,
        rules: &Rules<'_>,
    ) -> Result<Option<Replacement<D>>, StorageError> {
        if !group.changes {
            return Ok(None);
        }
        let (disk, old) = (self.shared.disk(), group.segments);
        let cleaned = compaction::clean(
            disk,
            &old,
            group.bytes,
            group.rewriter,
            rules,
            self.index_interval_bytes,
        )?;
        let CleanedSegment { file, file_bytes, end, entries } = cleaned;
        let first = &old[0];
        let index = IndexFile { salt: first.salt, seal: end, entries };
        let bytes = state_file::encode(Kind::Index, &index);
        disk.write_file(&cleaned_path(&first.index_path()), &bytes)?;
        let start = SegmentStart {
            recent_from: end,
            end: end.position,
            max_timestamp: end.max_timestamp,
            salt: first.salt,
            capacity_bytes: file_bytes,
        };
        let new = Arc::new(Segment::new(&self.shared.files, &self.shared.dir, first.base, start));
        new.seal(end);
        // The file must stay open: it cannot be opened again until it has its final name.
        new.set_pinned(true);
        new.keep_older(Arc::new(index.entries));
        new.install(file);
        let mark = ReplacedSegment { base: first.base, file_bytes, end };
        Ok(Some(Replacement { old, new, mark }))
    }
}

impl<D: Disk> Log<D> {
    /// A job that compacts the segments that are sealed, durable, old enough and within `bounds`.
    /// `None` if compaction is not enabled or not worth while yet, if the log is fenced, or while
    /// there is an earlier job whose result was not installed yet.
    pub fn compaction_job(
        &mut self,
        bounds: CompactionBounds,
        now_ms: u64,
    ) -> Option<CompactionJob<D>> {
        let CompactionBounds { decided: last_stable_offset, removals_max } = bounds;
        let progress = &mut self.compaction;
        if !self.config.cleanup.compact
            || self.shared.is_fenced()
            || progress.under_way.strong_count() > 0
        {
            return None;
        }
        if progress.truncations != self.truncations.count() {
            *progress = Progress::new(Cleaned::default(), self.truncations.count());
        }
        let now_ms = i64::try_from(now_ms).unwrap_or(i64::MAX);
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        // Without a minimum lag no record is too young, not even one with a timestamp in the
        // future.
        let newest = match self.config.min_compaction_lag_ms {
            0 => i64::MAX,
            lag_ms => now_ms.saturating_sub(signed(lag_ms)),
        };
        let durable = last_stable_offset.min(self.shared.flushed.load(Ordering::Acquire));
        // A tombstone must outlive the older records that a repair may still bring back.
        let durable = quarantine::first(&self.shared).map_or(durable, |it| it.min(durable));
        let cleaned_end = self.compaction.cleaned.end;
        let segments = self.compactable(durable, newest);
        let end = segments.last()?.sealed()?.offset;
        let bytes =
            |segments: &[Arc<Segment<D>>]| -> u64 { segments.iter().map(|s| s.end()).sum() };
        let total = bytes(&segments);
        let cleaned = segments.partition_point(|segment| {
            segment.sealed().is_some_and(|end| end.offset <= cleaned_end)
        });
        let dirty = bytes(&segments[cleaned..]);
        let Tombstones { delete_horizon, held_end, marker_horizon, .. } =
            self.compaction.cleaned.tombstones;
        let expired = delete_horizon.into_iter().chain(marker_horizon).any(|it| it <= now_ms)
            || held_end.is_some_and(|end| end <= removals_max);
        let is_worth_while = || {
            u128::from(dirty) * 1_000_000
                >= u128::from(total) * u128::from(self.config.min_dirty_ppm)
        };
        let is_due =
            || self.compaction.requested_end > cleaned_end || self.lags(&segments, cleaned, now_ms);
        if !expired && (dirty == 0 || !(is_worth_while() || is_due())) {
            return None;
        }
        let under_way = Arc::new(());
        self.compaction.under_way = Arc::downgrade(&under_way);
        Some(CompactionJob {
            shared: Arc::clone(&self.shared),
            under_way,
            segments,
            log_start: self.durable_log_start_offset(),
            end,
            cleaned_end,
            truncations: self.truncations.count(),
            removals_max,
            now_ms,
            delete_retention_ms: signed(self.config.delete_retention_ms),
            index_interval_bytes: self.config.index_interval_bytes,
            limits: Limits::new(&self.config, self.segment_ms()),
            keys_max: KEYS_MAX,
            aborted: Vec::new(),
            producer_ids: Vec::new(),
        })
    }

    /// Whether records that were never compacted may be older than `max_compaction_lag_ms`. They are
    /// in the segments from index `cleaned` on, and younger than everything before them.
    fn lags(&self, segments: &[Arc<Segment<D>>], cleaned: usize, now_ms: i64) -> bool {
        let now_ms = u64::try_from(now_ms).unwrap_or(0);
        let Some(lag_ms) = now_ms.checked_sub(self.config.max_compaction_lag_ms) else {
            return false;
        };
        let oldest_ms = match cleaned.checked_sub(1) {
            Some(before) => self.written_ms(&segments[before], now_ms),
            // A segment that is rolled by time is not older than that when it takes its last record.
            None => segments.first().and_then(|first| {
                Some(self.written_ms(first, now_ms)?.saturating_sub(self.segment_ms()))
            }),
        };
        oldest_ms.is_some_and(|oldest_ms| oldest_ms <= lag_ms)
    }

    /// Begins an empty segment after a closed one, if `max_compaction_lag_ms` must hold without another
    /// append. Returns whether it did. The closed segment can be compacted after the next flush.
    pub fn free_for_compaction(&mut self, now_ms: u64) -> Result<bool, StorageError> {
        let has_limit = self.config.max_compaction_lag_ms < i64::MAX.unsigned_abs();
        let is_due = self.config.cleanup.compact
            && has_limit
            && !self.shared.is_fenced()
            && self.tail.as_ref().is_some_and(|tail| tail.rolled && tail.at.position > 0)
            && self.log_start_offset() < self.log_end_offset();
        if is_due {
            self.prepare_flush(true, now_ms)?;
            // The segment's age counts from its first records.
            self.tail.as_mut().expect("it was just begun").created_ms = None;
        }
        Ok(is_due)
    }

    /// The segments that may be compacted: sealed, flushed and below `durable`, but never the last
    /// one, or the one that a power loss could make the last. A segment that was never compacted must not have records newer than `newest`.
    fn compactable(&self, durable: Offset, newest: i64) -> Vec<Arc<Segment<D>>> {
        let all = self.shared.segments.load_full();
        let is_last_durable =
            self.names_synced == self.names_created || all.last().is_some_and(|it| it.end() > 0);
        let sealed = &all[..all.len().saturating_sub(if is_last_durable { 1 } else { 2 })];
        let eligible = sealed.iter().take_while(|segment| {
            let dirty = self.dirty.iter().any(|dirty| Arc::ptr_eq(&dirty.segment, segment));
            let old = |end: IndexEntry| {
                end.offset <= self.compaction.cleaned.end || end.max_timestamp <= newest
            };
            !dirty && segment.sealed().is_some_and(|end| end.offset <= durable && old(end))
        });
        eligible.cloned().collect()
    }

    /// Replaces old segments by the new ones of a job. Durable when it returns `Ok`. An error
    /// half-way fences the log, and the next open finds each segment either old or new.
    pub fn install_compaction(
        &mut self,
        done: CompactionOutcome<D>,
    ) -> Result<CompactionStats, StorageError> {
        if self.shared.is_fenced() {
            return Err(StorageError::Fenced);
        }
        // The partition may have been deleted and created again during the job, which then belongs
        // to another log.
        let is_ours = Weak::ptr_eq(&self.compaction.under_way, &Arc::downgrade(&done.under_way));
        // After a change of the policy, the values of the dropped tombstones may have been offloaded.
        let current =
            is_ours && self.config.cleanup.compact && done.truncations == self.truncations.count();
        let listed = self.shared.segments.load_full();
        let mut segments = done.segments;
        let mut complete = true;
        segments.retain(|Replacement { old, .. }| {
            // Retention or a truncation may have removed segments meanwhile.
            let left = old.iter().filter(|old| place(&listed, old).is_some()).count();
            let wanted = current && left == old.len();
            if !wanted {
                discard(&self.shared, &old[0]);
                complete &= left == 0;
            }
            wanted
        });
        if !segments.is_empty() {
            let noted = self.note_removals(done.tombstones.dropped_end).and_then(|()| {
                Ok(self.record_replacements(&listed, segments.iter().map(|it| it.mark))?)
            });
            if let Err(error) = noted {
                // The new files will never be used, and may fill the disk.
                for Replacement { old, .. } in &segments {
                    discard(&self.shared, &old[0]);
                }
                return Err(error);
            }
            if let Err(error) = self.replace(&segments) {
                self.uncompacted = Some(listed);
                return Err(self.fence_interrupted(error.into()));
            }
        }
        if current {
            self.compaction.cleaned.tombstones = done.tombstones;
            if complete {
                self.compaction.cleaned.end = done.cleaned_end;
            }
        }
        let old = || segments.iter().flat_map(|segment| &segment.old);
        let before: u64 = old().map(|old| old.end()).sum();
        let after: u64 = segments.iter().map(|segment| segment.new.end()).sum();
        Ok(CompactionStats { segments: old().count(), bytes: before.saturating_sub(after) })
    }

    pub(super) fn record_replacements(
        &mut self,
        listed: &[Arc<Segment<D>>],
        marks: impl IntoIterator<Item = ReplacedSegment>,
    ) -> Result<(), DiskError> {
        if self.replaced.is_empty() && self.removals_end() == 0 {
            // A compacted log always has the file, so that its loss can be noticed.
            self.write_removals(0)?;
        }
        let mut replaced = self.replaced.clone();
        replaced.retain(|entry| {
            // The entry of a segment that is replaced again is kept, because the old file stays
            // until the new one is renamed.
            let current = listed.binary_search_by_key(&entry.base, |listed| listed.base);
            current.is_ok_and(|current| listed[current].sealed() == Some(entry.end))
        });
        replaced.extend(marks);
        let path = self.shared.path(REPLACED_FILE);
        state_file::write(self.shared.disk(), &path, Kind::Compacted, &replaced)?;
        self.replaced = replaced;
        Ok(())
    }

    fn replace(&self, segments: &[Replacement<D>]) -> Result<(), DiskError> {
        let _names = self.shared.state_files();
        // Change the list first, so that no reader opens a new file by its name and takes it for an
        // old one.
        self.segments_with(|list| {
            for Replacement { old, new, .. } in segments {
                if let Some(first) = place(list, &old[0]) {
                    list.splice(first..first + old.len(), [Arc::clone(new)]);
                }
            }
        });
        let (disk, dir) = (self.shared.disk(), &self.shared.dir);
        let unlink = |path: &Path| match disk.unlink(path) {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        };
        for old in segments.iter().flat_map(|segment| &segment.old) {
            old.retire();
            unlink(&old.index_path())?;
        }
        disk.sync_dir(dir)?;
        for Replacement { old, .. } in segments {
            disk.rename(&cleaned_path(old[0].path()), old[0].path())?;
        }
        disk.sync_dir(dir)?;
        let merged: Vec<_> = segments.iter().flat_map(|segment| &segment.old[1..]).collect();
        for old in &merged {
            unlink(old.path())?;
        }
        if !merged.is_empty() {
            disk.sync_dir(dir)?;
        }
        for Replacement { old, new, .. } in segments {
            disk.rename(&cleaned_path(&old[0].index_path()), &old[0].index_path())?;
            new.set_pinned(false);
        }
        Ok(())
    }
}

/// The index of a segment in the list, unless it was removed or replaced.
fn place<D: Disk>(list: &SegmentList<D>, segment: &Arc<Segment<D>>) -> Option<usize> {
    let found = list.binary_search_by_key(&segment.base, |listed| listed.base).ok()?;
    Arc::ptr_eq(&list[found], segment).then_some(found)
}

/// Deletes the new files that were to replace a segment. A file that cannot be deleted does no
/// harm: the next job or open deletes it.
fn discard<D: Disk>(shared: &Shared<D>, segment: &Segment<D>) {
    for path in [segment.path().to_owned(), segment.index_path()] {
        match shared.disk().unlink(&cleaned_path(&path)) {
            Err(error) if !error.is_not_found() => {
                tracing::debug!(%error, "cannot delete an unused file of compaction");
            }
            _ => {}
        }
    }
}
