//! Deleting the oldest records: on request, by age or by size.
//!
//! Only whole segments are deleted, never one with records at or above the high watermark, and
//! never the one that is being written, unless it was rolled first. The new log start is recorded
//! durably before any file is deleted. A power loss may undo some of the deletions, in any order.
//! With the log start recorded, the next open repeats them; without it, the gaps would look like
//! lost data.

use std::sync::{Arc, atomic::Ordering};

use tidemark_protocol::Offset;

use super::{Log, quarantine};
use crate::{
    config::LogConfig,
    disk::{Disk, DiskError},
    error::StorageError,
    segment::Segment,
};

/// Retention believes a timestamp that is at most this far ahead. The alternative is the time of the
/// file, which rests on this node's clock alone.
const AHEAD_MS_MAX: u64 = 3_600_000;

/// What retention deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionStats {
    pub segments: usize,
    pub bytes: u64,
    /// The part of `bytes` that was deleted only because the log was too large.
    pub oversize_bytes: u64,
    pub log_start: Offset,
}

/// The result of raising the log start.
struct TrimOutcome {
    segments: usize,
    bytes: u64,
    /// Whether the new start is on disk.
    recorded: Result<(), DiskError>,
}

/// What retention is about to delete.
struct Expiry {
    start: Offset,
    /// Of the segments that go only because the log is too large.
    oversize_bytes: u64,
}

impl<D: Disk> Log<D> {
    /// Rolls the segment that is being written if it is old enough.
    pub fn roll_if_due(&mut self, now_ms: u64) {
        let segment_ms = self.segment_ms();
        let Some(tail) = &mut self.tail else { return };
        if tail.rolled || tail.at.position == 0 {
            return;
        }
        let created_ms = *tail.created_ms.get_or_insert(now_ms);
        if now_ms.saturating_sub(created_ms) >= segment_ms {
            self.roll();
        }
    }

    /// Rolls the segment that is being written if it has at least `bytes`, so that it can be deleted.
    pub fn roll_if_larger(&mut self, bytes: u64) {
        if self.tail.as_ref().is_some_and(|tail| tail.segment.end() >= bytes) {
            self.roll();
        }
    }

    /// How long a segment takes records. Only closed segments are compacted, so it is no longer than
    /// records may wait for that.
    pub(super) fn segment_ms(&self) -> u64 {
        let LogConfig { segment_ms, max_compaction_lag_ms, cleanup, .. } = self.config;
        if cleanup.compact { segment_ms.min(max_compaction_lag_ms) } else { segment_ms }
    }

    /// Raises the log start to `before`, at most to the log end, and deletes the segments that are
    /// wholly below it. Returns the log start. Durable when it returns `Ok`.
    pub fn trim(&mut self, before: Offset) -> Result<Offset, StorageError> {
        let range = self.log_start_offset()..self.log_end_offset();
        if before > range.end {
            return Err(StorageError::OutOfRange { offset: before, range });
        }
        let start = before.max(range.start);
        if start > range.start || self.unrecorded_start == Some(start) {
            self.trim_front(start)?.recorded?;
        }
        Ok(start)
    }

    /// Raises the log start and deletes the segments below it. The log start is recorded first. If
    /// the disk is too full even for a start marker, segments are deleted one by one until it is
    /// possible. After a crash in between they count as missing, which is safe.
    fn trim_front(&mut self, start: Offset) -> Result<TrimOutcome, StorageError> {
        if self.shared.cache.may_have(start.saturating_sub(1)) {
            // The log start must not pass the end of the segments.
            self.write_cached_or_fence()?;
        }
        let mut recorded = self.record_higher_start(start);
        self.raise_log_start(start);
        if start == self.log_end_offset() {
            self.roll();
        }
        let (mut segments, mut bytes) = (0, 0);
        while recorded.as_ref().is_err_and(DiskError::is_full) && self.deletable_segments(false) > 0
        {
            bytes += self.delete_oldest(1)?;
            segments += 1;
            self.shared.disk().sync_dir(&self.shared.dir)?;
            recorded = self.record_higher_start(start);
        }
        if recorded.is_ok() {
            // A history that starts above the recorded start would show that `log-start` is lost.
            if self.epochs.truncate_from_start(start) {
                self.epochs_version += 1;
            }
            // Save the epoch history first: the batches from which it could be rebuilt are about to
            // be deleted.
            match self.save_own_epochs() {
                Err(error) if error.is_full() => {
                    tracing::warn!(%error, "cannot save the leader epochs");
                }
                other => other?,
            }
            let front = self.deletable_segments(true);
            segments += front;
            bytes += self.delete_oldest(front)?;
        }
        Ok(TrimOutcome { segments, bytes, recorded })
    }

    /// Deletes segments that are too old, or that make the log too large, oldest first. Keeps every
    /// segment with records at or above `last_stable_offset`, which is the high watermark if there
    /// is no open transaction.
    pub fn apply_retention(
        &mut self,
        last_stable_offset: Offset,
        now_ms: u64,
    ) -> Result<RetentionStats, StorageError> {
        let before = self.log_start_offset();
        let mut deleted = RetentionStats { log_start: before, ..RetentionStats::default() };
        if !self.config.cleanup.delete {
            return Ok(deleted);
        }
        let Expiry { start, oversize_bytes } = self.expiry(last_stable_offset, now_ms);
        if start > before || self.unrecorded_start == Some(start) {
            let trimmed = self.trim_front(start)?;
            (deleted.segments, deleted.bytes) = (trimmed.segments, trimmed.bytes);
            // On a full disk some segments may not be deleted yet.
            deleted.oversize_bytes = oversize_bytes.min(deleted.bytes);
            match trimmed.recorded {
                // On a full disk the next run deletes the rest.
                Err(error) if !error.is_full() => return Err(error.into()),
                _ => {}
            }
            deleted.log_start = start;
        }
        Ok(deleted)
    }

    /// The log start that [`Self::apply_retention`] would set.
    pub fn retained_start(&self, last_stable_offset: Offset, now_ms: u64) -> Offset {
        if !self.config.cleanup.delete {
            return self.log_start_offset();
        }
        self.expiry(last_stable_offset, now_ms).start
    }

    fn expiry(&self, last_stable_offset: Offset, now_ms: u64) -> Expiry {
        let segments = self.shared.segments.load_full();
        let mut total: u64 = segments.iter().map(|segment| segment.end()).sum();
        let mut expiry = Expiry { start: self.log_start_offset(), oversize_bytes: 0 };
        for (index, segment) in segments.iter().enumerate() {
            // Not the base of the next segment: missing offsets in between may be younger.
            let end = segment.last().offset;
            let last = index + 1 == segments.len();
            let expired = self.is_expired(segment, now_ms);
            let oversize =
                self.config.retention_bytes.is_some_and(|max| total - segment.end() >= max);
            // An empty segment must not stop retention: a power loss may leave one at the start of
            // the log.
            let empty = segment.end() == 0;
            // The last segment is never deleted because of the log's size, only because of its age.
            let goes = if last { expired && !empty } else { expired || oversize || empty };
            if end > last_stable_offset || !goes {
                break;
            }
            total -= segment.end();
            // An empty segment may have lost its records, so it alone does not raise the start.
            if expired || oversize {
                expiry.start = expiry.start.max(end);
            }
            expiry.oversize_bytes += if expired { 0 } else { segment.end() };
        }
        expiry
    }

    fn is_expired(&self, segment: &Segment<D>, now_ms: u64) -> bool {
        let Some(retention_ms) = self.config.retention_ms else { return false };
        let written_ms = self.written_ms(segment, now_ms.saturating_add(AHEAD_MS_MAX));
        written_ms.is_some_and(|written_ms| now_ms.saturating_sub(written_ms) > retention_ms)
    }

    /// When the newest record of the segment was written, as far as that can be told.
    pub(super) fn written_ms(&self, segment: &Segment<D>, now_ms: u64) -> Option<u64> {
        match u64::try_from(segment.max_timestamp()) {
            Ok(newest) if newest <= now_ms => Some(newest),
            // Without a timestamp, or with one in the future, the age is that of the file: one
            // record with a wrong date must not keep everything behind it.
            _ => match self.shared.disk().modified_ms(segment.path()) {
                Ok(modified_ms) => Some(modified_ms),
                Err(error) => {
                    tracing::warn!(%error, "a segment is kept because its age is unknown");
                    None
                }
            },
        }
    }

    fn raise_log_start(&mut self, start: Offset) {
        self.shared.log_start.store(start, Ordering::Release);
        // Deleted records need no flush.
        self.shared.flushed.fetch_max(start, Ordering::Release);
        if let Err(error) = quarantine::clip_below(&self.shared, start) {
            // This is harmless: nothing is ever written below the log start again.
            tracing::debug!(%error, "cannot save the list of damaged offsets");
        }
    }

    /// The number of segments that are wholly below the log start. The last segment counts only if
    /// it takes no more batches and the log start is `recorded` on disk: otherwise only the name of
    /// that segment may show where the log ends.
    pub(super) fn deletable_segments(&self, recorded: bool) -> usize {
        let start = self.log_start_offset();
        let segments = self.shared.segments.load();
        let followed = segments.iter().skip(1).take_while(|next| next.base <= start).count();
        let all = followed + 1 == segments.len()
            && start == self.log_end_offset()
            && self.tail.as_ref().is_some_and(|tail| tail.rolled);
        followed + usize::from(recorded && all)
    }

    /// Deletes the oldest segments. Returns their size in bytes.
    pub(super) fn delete_oldest(&mut self, count: usize) -> Result<u64, DiskError> {
        let segments = self.shared.segments.load_full();
        if count > 0 && count == segments.len() {
            self.tail = None;
            self.recovery_point = None;
        }
        let gone = &segments[..count];
        self.segments_with(|list| drop(list.drain(..count)));
        self.dirty.retain(|dirty| !gone.iter().any(|gone| Arc::ptr_eq(gone, &dirty.segment)));
        let mut bytes = 0;
        for segment in gone {
            bytes += segment.end();
            self.unlink(segment)?;
        }
        Ok(bytes)
    }

    /// Removes a segment's files. Readers that have them open can still read them.
    pub(super) fn unlink(&self, segment: &Segment<D>) -> Result<(), DiskError> {
        let _names = self.shared.state_files();
        for path in [segment.index_path(), segment.path().to_owned()] {
            match self.shared.disk().unlink(&path) {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
