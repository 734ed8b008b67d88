//! Log recovery: the part that the checkpoint covers is trusted without being read, and the rest is
//! scanned.
//!
//! A scan checks each batch (valid header, CRC, expected offset, an epoch that the [`history`] accepts).
//! It skips damage to deleted batches, and stops at any other failure. The bytes after that point are
//! handled according to whether they are known to have been durable:
//! - If not, they are a torn tail from an interrupted write. They are overwritten with zeros, so
//!   that no later recovery finds them.
//! - If the checkpoint or an index's seal proves that they were durable, they are corrupt. They are
//!   reported, quarantined and left in place, and the log continues after them.
//! - If the checkpoint is lost and there is no second copy, any of them may have been durable. See
//!   [`lost_checkpoint`].
//!
//! Recovery may be interrupted at any point and run again.

mod epochs;
mod history;
mod lost_checkpoint;
mod plan;
mod rewrite;
mod scan;
mod torn;

use std::{
    ops::Range,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use history::History;
use plan::Plan;
use scan::{Scan, Stop};
use tidemark_protocol::Offset;
use torn::Keep;

use super::{DirtyRange, Log, RebuildPolicy, Tail, compact, quarantine, restore::restore_deferred};
use crate::{
    checkpoint::{Checkpoint, RecoveryPoint, SealedSegment},
    config::{APPEND_BYTES_MAX, LogConfig, LogIdentity},
    disk::{Disk, DiskError, DiskFile},
    error::OpenError,
    file_names::{DEFERRED_FILE, DELETED_BELOW_FILE, DELETED_MARKERS_FILE, INCOMPLETE_FILE},
    meta::PartitionMeta,
    segment::{OpenFile, Segment, SegmentStart},
    segment_files::SegmentFiles,
};

pub(super) const EPOCHS_BYTES_MAX: usize = 16 << 20;

/// What happened when a log was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Whether the scan began at the recovery point of a checkpoint. Otherwise the whole log was
    /// read.
    pub from_checkpoint: bool,
    pub scanned_bytes: u64,
    /// Bytes after the last valid batch, which an interrupted write had left. They were removed.
    pub torn_bytes: u64,
    /// Whole batches among them: appended, but never known to be durable. A copy is kept in
    /// `torn/`.
    pub torn_batches: u64,
    /// Segments after the torn one. They were moved to `torn/`.
    pub segments_removed: usize,
    /// Offsets that were durable, and are damaged or missing now.
    pub corrupt: Vec<Range<Offset>>,
    /// A truncation or restart that a crash had interrupted was completed.
    pub truncation_completed: bool,
}

/// Where a log begins and ends according to its small files, before it is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Records below may still be there in part: their deletion has begun.
    pub log_start: Offset,
    /// Records from here on may still be there in part: a truncation or a restart was not
    /// completed.
    pub cut: Option<Offset>,
}

impl Extent {
    /// Reads the small files and changes nothing. For callers that check the contents of a log
    /// before they open it.
    pub fn read<D: Disk>(disk: &D, dir: &Path) -> Result<Self, OpenError> {
        plan::read_extent(disk, dir)
    }
}

/// A log being opened.
struct Opening<D: Disk> {
    log: Log<D>,
    plan: Plan,
    report: Recovery,
    /// The expected offset of the next batch.
    expected: Offset,
    policy: RebuildPolicy,
    history: History,
    /// Whether the log has the `incomplete` marker.
    is_incomplete: bool,
}

impl<D: Disk> Log<D> {
    /// Opens the log in `dir`, or an empty one if the directory has none. `checkpoint` is the log's
    /// entry in the checkpoint file of the data directory. Without it the whole log is read.
    pub fn open(
        files: &SegmentFiles<D>,
        dir: &Path,
        identity: LogIdentity,
        config: LogConfig,
        checkpoint: Option<Checkpoint>,
    ) -> Result<(Self, Recovery), OpenError> {
        Self::open_checking(files, dir, identity, config, checkpoint, RebuildPolicy::default())
    }

    /// With peers, a log gives up what it cannot confirm, or says that it may be wrong.
    pub(super) fn open_checking(
        files: &SegmentFiles<D>,
        dir: &Path,
        identity: LogIdentity,
        config: LogConfig,
        checkpoint: Option<Checkpoint>,
        policy: RebuildPolicy,
    ) -> Result<(Self, Recovery), OpenError> {
        let disk = files.disk();
        let names = super::list_log_dir(disk, dir)?;
        let dir_exists = names.is_some();
        let mut names = names.unwrap_or_default();
        if names.iter().any(|entry| entry.name == DEFERRED_FILE) {
            restore_deferred(disk, dir)?;
            names = disk.list(dir)?;
        }
        let meta = PartitionMeta::read(disk, dir, identity)?;
        let incarnation = checkpoint.as_ref().map(|checkpoint| checkpoint.incarnation);
        let incarnation = incarnation.unwrap_or_else(|| files.fresh_incarnation(0));
        let has_meta = meta.is_some();
        let summary = checkpoint.as_ref().and_then(|checkpoint| {
            let summary = checkpoint.summary.clone()?;
            Some((checkpoint.incarnation, (checkpoint.truncations, summary)))
        });
        let compaction = checkpoint.as_ref().and_then(compact::Stored::of);
        let mut meta = meta.unwrap_or(PartitionMeta { partition: identity.partition, incarnation });
        let mut plan = Plan::make(disk, dir, &meta, &names, checkpoint)?;
        if let Some(restart) = plan.truncations.restart {
            meta.incarnation = restart.incarnation;
        }
        let mut log = Self::empty(files, dir, meta, config);
        log.dir_exists = dir_exists;
        log.unflushed_commits.is_marked = plan.has_unflushed_commits;
        // Only a completed flush shows that the names of the directory and of `partition.meta` are
        // durable. An empty segment gets a recovery point without one.
        log.meta_written = has_meta;
        log.meta_durable = has_meta && plan.recovery_point.is_some_and(|it| it.at.position > 0);
        log.opened_summary =
            summary.filter(|(incarnation, _)| *incarnation == meta.incarnation).map(|it| it.1);
        if names.iter().any(|entry| entry.name == DELETED_BELOW_FILE) {
            log.load_offloaded();
        }
        if names.iter().any(|entry| entry.name == DELETED_MARKERS_FILE) {
            log.load_deleted_markers();
        }
        let history = log.load_history(&mut plan, policy);
        let (expected, report) = (plan.log_start, Recovery::default());
        let is_incomplete = names.iter().any(|entry| entry.name == INCOMPLETE_FILE);
        let mut opening = Opening { log, plan, report, expected, policy, history, is_incomplete };
        opening.run()?;
        if opening.is_doubtful() || opening.is_incomplete {
            let end = opening.log.log_end_offset();
            opening.log.shared.incomplete_from.store(end, Ordering::Release);
        } else if let Some(stored) = compaction {
            opening.log.resume_compaction(stored);
        }
        Ok((opening.log, opening.report))
    }
}

impl<D: Disk> Opening<D> {
    fn run(&mut self) -> Result<(), OpenError> {
        let shared = Arc::clone(&self.log.shared);
        if self.plan.has_quarantine {
            quarantine::load(&shared);
            self.plan.apply_quarantine(&shared.quarantine.load());
        }
        // The last process may have crashed before the file that calls for a removal was durable.
        let is_cut =
            self.plan.pending_truncation.is_some() || self.plan.truncations.restart.is_some();
        if is_cut || !self.plan.obsolete.is_empty() || !self.plan.leftovers.is_empty() {
            shared.disk().sync_dir(&shared.dir)?;
        }
        for leftover in &self.plan.leftovers {
            shared.disk().unlink(&shared.path(leftover))?;
        }
        torn::set_aside(&shared, &self.plan.obsolete, false)?;
        self.log.truncations = self.plan.truncations.clone();
        self.log.replaced = std::mem::take(&mut self.plan.replaced);
        shared.removals_end.store(self.plan.removals_end, Ordering::Release);
        shared.state_files().truncations = self.log.truncations.count();
        self.log.start_marker = self.plan.start_marker.take();
        self.adopt_sealed()?;
        self.report.from_checkpoint = self.plan.recovery_point.is_some();
        match self.plan.recovery_point {
            // Scan if there are further segments: a truncation may have left an empty one after
            // that of the recovery point.
            Some(point) if self.plan.clean && self.plan.scan == [point.segment_base] => {
                self.adopt_recovery_point(&point);
            }
            _ => self.scan_all()?,
        }
        self.adopt_history()?;
        self.complete()?;
        self.conclude_lost_checkpoint()?;
        self.log.publish_epochs();
        Ok(())
    }

    /// Takes over the sealed segments of the checkpoint, and quarantines what is missing of them. It
    /// reads only those that are too short.
    fn adopt_sealed(&mut self) -> Result<(), DiskError> {
        let sealed = std::mem::take(&mut self.plan.sealed);
        let mut list = Vec::with_capacity(sealed.len() + 1);
        let shared = Arc::clone(&self.log.shared);
        for SealedSegment { base, end } in sealed {
            self.report_corrupt(self.expected..base, None);
            let start = SegmentStart {
                recent_from: end,
                end: end.position,
                max_timestamp: end.max_timestamp,
                salt: self.log.meta.salt(base),
                capacity_bytes: end.position,
            };
            let segment = Arc::new(Segment::new(&shared.files, &shared.dir, base, start));
            segment.seal(end);
            if self.plan.short.contains(&base) {
                self.report_corrupt(scan::cut_off(&segment)?, None);
            }
            list.push(segment);
            self.expected = end.offset;
        }
        self.log.segments_with(|segments| *segments = list);
        if let Some(point) = self.plan.recovery_point {
            self.report_corrupt(self.expected..point.segment_base, None);
        }
        Ok(())
    }

    /// Continues where the log was closed, without reading.
    fn adopt_recovery_point(&mut self, point: &RecoveryPoint) {
        let segment = self.segment(point, point.at.position);
        self.push_tail(segment, point);
        self.log.recovery_point = Some(*point);
        self.expected = point.at.offset;
    }

    fn segment(&self, from: &RecoveryPoint, end: u64) -> Arc<Segment<D>> {
        let shared = &self.log.shared;
        let start = SegmentStart {
            recent_from: from.at,
            end,
            max_timestamp: from.at.max_timestamp,
            salt: self.log.meta.salt(from.segment_base),
            capacity_bytes: self.log.config.segment_limit().max(APPEND_BYTES_MAX),
        };
        Arc::new(Segment::new(&shared.files, &shared.dir, from.segment_base, start))
    }

    fn push_tail(&mut self, segment: Arc<Segment<D>>, point: &RecoveryPoint) {
        if let Some(before) = &self.log.tail {
            before.segment.seal(before.at);
        }
        self.log.segments_with(|list| list.push(Arc::clone(&segment)));
        self.log.tail = Some(Tail {
            segment,
            at: point.at,
            last_batch: point.last_batch,
            indexed: point.at.position,
            index_saved: 0,
            created_ms: point.created_ms,
            rolled: point.rolled,
        });
    }

    /// Scans the segments in order, until one ends early.
    fn scan_all(&mut self) -> Result<(), OpenError> {
        let bases = std::mem::take(&mut self.plan.scan);
        if self.plan.recovery_point.is_none()
            && let Some(&first) = bases.first()
            && self.log.segment_count() == 0
        {
            // A first segment above the log start leaves a gap, like any other missing segment.
            self.expected = first.min(self.plan.log_start);
        }
        for (index, &base) in bases.iter().enumerate() {
            let from_recovery_point =
                self.plan.recovery_point.is_some_and(|point| point.segment_base == base);
            if !self.may_follow(base) && !from_recovery_point {
                if base < self.expected || !self.is_corruption(self.expected, Some(base)) {
                    return self.discard(&bases[index..]);
                }
                // The missing segment was durable.
                self.report_corrupt(self.expected..base, None);
            }
            if !self.scan_one(base, bases.get(index + 1).copied())? {
                return self.discard(&bases[index + 1..]);
            }
        }
        Ok(())
    }

    /// Whether a segment may start at `base`: at the end of the one before it, or after a gap that
    /// is below the log start.
    fn may_follow(&self, base: Offset) -> bool {
        base == self.expected || (base > self.expected && base <= self.plan.log_start)
    }

    /// Scans one segment. Returns whether the next one may follow.
    fn scan_one(&mut self, base: Offset, next_base: Option<Offset>) -> Result<bool, OpenError> {
        let meta = self.log.meta;
        let start = RecoveryPoint::at_start(base, meta.salt(base));
        let checkpointed = self.plan.recovery_point.filter(|point| point.segment_base == base);
        let mut from = checkpointed.unwrap_or(start);
        let mut segment = self.segment(&from, from.at.position);
        let file = segment.file()?;
        if !scan::confirms(&file, &from)? {
            tracing::error!(segment = %segment.path().display(), "segment does not match the checkpoint");
            from = start;
            segment = self.segment(&from, 0);
            segment.adopt(Arc::clone(&file));
        }
        let index = plan::read_index(self.log.shared.disk(), &self.log.shared.dir, &meta, base);
        let mut scan = Scan::new(&file, from, &self.history, &self.plan);
        scan.expect(index.as_ref());
        self.expected = from.at.offset;
        self.push_tail(Arc::clone(&segment), &from);
        let stop = loop {
            let stop = scan.run(&segment, self.log.config.index_interval_bytes)?;
            let at = scan.at();
            let complete = next_base == Some(at.offset);
            let read_error = scan.take_read_error();
            if stop == Stop::Truncation || complete {
                break stop;
            }
            let point = checkpointed
                .map(|point| point.at)
                .filter(|point| point.position > at.position && point.offset > at.offset);
            let known = scan.known_after().or(point);
            let log_start = self.plan.log_start;
            let may_continue = match stop {
                Stop::FutureEpoch => self.require_current_epoch().map(|()| true)?,
                Stop::NoBatch => {
                    at.offset < self.plan.durable_end.max(log_start) || self.is_end_unknown()
                }
                Stop::BrokenChain | Stop::Truncation => false,
            };
            let near = if may_continue { scan.after_damage(known)? } else { None };
            let is_durable = (stop == Stop::FutureEpoch && near.is_some())
                || self.is_corruption(at.offset, near.map(|it| it.offset).or(next_base));
            // The file may be shorter now than a known boundary says.
            let next = near.or(known).filter(|entry| entry.position <= file.file.len());
            if !is_durable && next.is_none_or(|next| next.offset > log_start) {
                // Unreadable bytes may be acknowledged records, and must not be cleared as torn.
                read_error.map_or(Ok(()), Err)?;
                break stop;
            }
            // These bytes were durable or deleted, and are damaged now.
            if let Some(entry) = next {
                self.report_corrupt(at.offset..entry.offset, Some(&segment));
                scan.resume(&segment, entry);
            } else {
                let until = next_base.unwrap_or(self.plan.durable_end);
                self.finish_scan(&segment, &file, &scan, from.at.position)?;
                self.report_corrupt(at.offset..until, Some(&segment));
                self.continue_at(until);
                return Ok(true);
            }
        };
        self.finish_scan(&segment, &file, &scan, from.at.position)?;
        if next_base.is_some_and(|next| self.may_follow(next)) {
            return Ok(true);
        }
        self.remove_tail(&segment, &file, stop)?;
        Ok(false)
    }

    /// Removes what follows the last batch of the log.
    fn remove_tail(
        &mut self,
        segment: &Segment<D>,
        file: &Arc<OpenFile<D>>,
        stop: Stop,
    ) -> Result<(), OpenError> {
        let keep = match stop {
            Stop::Truncation => Keep::Nothing,
            _ if self.is_end_unknown() => Keep::Everything,
            _ => Keep::Beginning,
        };
        let cleared = torn::clear(&self.log.shared, segment, file, keep)?;
        if self.plan.pending_truncation.is_some() {
            torn::clear_always(segment, file)?;
        }
        self.report.torn_bytes += cleared.bytes;
        self.report.torn_batches += cleared.batches;
        Ok(())
    }

    /// Publishes the batches that a scan found, and marks them as unflushed.
    fn finish_scan(
        &mut self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        scan: &Scan<D>,
        from: u64,
    ) -> Result<(), OpenError> {
        let at = scan.at();
        rewrite::write_again(file, from..at.position)?;
        self.report.scanned_bytes += at.position - from;
        segment.publish(at);
        self.history = scan.history().clone();
        if at.position > from {
            segment.set_pinned(true);
            self.log.dirty.push(DirtyRange {
                segment: Arc::clone(segment),
                file: Arc::clone(file),
                from,
                seal: None,
            });
        }
        if let Some(tail) = &mut self.log.tail {
            tail.at = at;
            tail.last_batch = scan.last_batch();
            tail.indexed = at.position;
            tail.rolled &= at.position == from;
        }
        self.expected = at.offset;
        Ok(())
    }

    /// Continues the log at `end` in another segment, so that the damaged end of this one is kept.
    fn continue_at(&mut self, end: Offset) {
        self.expected = end;
        if let Some(tail) = &mut self.log.tail {
            tail.rolled = true;
        }
    }

    /// Removes segments after the end of the log.
    fn discard(&mut self, bases: &[Offset]) -> Result<(), OpenError> {
        torn::set_aside(&self.log.shared, bases, self.plan.pending_truncation.is_none())?;
        self.report.segments_removed += bases.len();
        Ok(())
    }

    /// Quarantines offsets that are damaged in this segment, or missing.
    fn report_corrupt(&mut self, range: Range<Offset>, segment: Option<&Segment<D>>) {
        // Offsets below the log start were deleted, so they are not missing.
        let range = range.start.max(self.plan.log_start)..range.end;
        if range.is_empty() {
            return;
        }
        let dir = self.log.shared.dir.display();
        let missing = || format!("a segment in {dir} is missing or too short");
        let cause = segment.map_or_else(missing, super::read::cause);
        tracing::error!(%dir, ?range, cause, "offsets that were durable are missing or damaged");
        self.log.shared.set_damage_cause(cause);
        if !self.log.dir_exists {
            self.log.dir_exists = self.log.shared.create_dir().is_ok();
        }
        let range = quarantine::add(&self.log.shared, range);
        self.report.corrupt.retain(|other| other.end < range.start || other.start > range.end);
        self.report.corrupt.push(range);
    }

    /// Completes the recovery: sets the offsets, corrects the epochs, seals all segments but the
    /// last, and completes an interrupted truncation.
    fn complete(&mut self) -> Result<(), OpenError> {
        let durable_end = self.plan.durable_end;
        if self.expected < durable_end {
            self.report_corrupt(self.expected..durable_end, None);
            self.continue_at(durable_end);
        }
        if let Some(tail) = &self.log.tail
            && tail.rolled
        {
            tail.segment.seal(tail.at);
        }
        let log = &mut self.log;
        let shared = Arc::clone(&log.shared);
        let end = self.expected.max(self.plan.log_start);
        let log_start = self.plan.log_start;
        shared.log_start.store(log_start, Ordering::Release);
        shared.log_end.store(end, Ordering::Release);
        // Only a flush raises this offset, and none follows without dirty bytes. What was not scanned
        // is durable, such as a segment that a repair has written since the checkpoint.
        let flushed = if log.dirty.is_empty() { end } else { durable_end.clamp(log_start, end) };
        shared.flushed.store(flushed, Ordering::Release);
        let is_cut = self.plan.pending_truncation.is_some() || log.truncations.restart.is_some();
        if !is_cut && shared.quarantine.load().last().is_some_and(|range| range.end > end) {
            // What looks like a torn write is known to be damage.
            match log
                .mark_incomplete(format!("the damaged end of the log, from {end}, was removed"))
            {
                Err(error) if error.is_full() => tracing::warn!(%error, "cannot mark a log"),
                other => other?,
            }
        }
        // Damage that a read found earlier may now be after the log end. It must be removed from
        // the list before batches are appended at the same offsets, or they would be refused.
        quarantine::clip(&shared, &(log_start..end))?;
        if end > self.expected
            && let Some(tail) = &mut log.tail
        {
            // Everything was deleted, so the next batch does not follow the last one in its
            // segment.
            tail.segment.seal(tail.at);
            tail.rolled = true;
        }
        self.seal_all_but_the_last();
        self.clip_epochs(log_start..end)?;
        let log = &mut self.log;
        match log.clip_removals(end) {
            Err(error) if error.is_full() => tracing::warn!(%error, "cannot save the removals"),
            other => other?,
        }
        if log.dirty.is_empty() {
            log.recovery_point = log.point_at_end();
        } else {
            log.recovery_point = self.plan.recovery_point;
        }
        if !self.plan.clean {
            // The names of the segments that were found may not be durable: make the next flush
            // sync them.
            log.names_created = 1;
        }
        if let Some(restart) = log.truncations.restart {
            self.report.truncation_completed = true;
            log.complete_restart(restart.offset)?;
        } else if log.truncations.pending.take().is_some() {
            self.report.truncation_completed = true;
            self.complete_truncation()?;
        }
        let front = self.log.deletable_segments(false);
        if front > 0 {
            // The log start must be durable before the segments below it are deleted.
            shared.disk().sync_dir(&shared.dir)?;
        }
        self.log.delete_oldest(front)?;
        Ok(())
    }

    fn complete_truncation(&mut self) -> Result<(), OpenError> {
        let log = &mut self.log;
        let disk = log.shared.disk();
        log.remove_indexes_from(log.log_end_offset())?;
        if let Some(tail) = &log.tail {
            match disk.unlink(&tail.segment.index_path()) {
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => disk.sync_dir(&log.shared.dir)?,
            }
        }
        log.epochs_version += 1;
        log.shared.save_epochs(log.epochs_version, log.epochs.entries())?;
        log.epochs_saved = log.epochs_version;
        log.forget_replacements(log.log_end_offset())?;
        log.save_truncations()?;
        Ok(())
    }

    /// Only the last segment takes more batches.
    fn seal_all_but_the_last(&mut self) {
        let Some(tail) = &self.log.tail else { return };
        for dirty in &mut self.log.dirty {
            if !Arc::ptr_eq(&dirty.segment, &tail.segment) || tail.rolled {
                dirty.seal = dirty.segment.sealed();
            }
        }
    }
}
