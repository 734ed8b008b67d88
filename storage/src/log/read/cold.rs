//! Cold reads: bytes that may be corrupt or not in memory. Every served batch is verified.
//!
//! A batch's CRC does not cover its offset, length and leader epoch, but the checksum chain between
//! two index entries does. A read therefore continues past the batches that it serves, up to the
//! next index entry or the end of the segment, where the chain is also known. It serves nothing that
//! the chain has not confirmed. If there is damage on the way, a [survey](super::survey) adds entries.

use std::sync::Arc;

use tidemark_protocol::batch::Batch;

use super::{AttemptError, LogReader, ReadOutcome, ReadRequest, answer, nothing};
use crate::{
    disk::{BatchStart, Disk, DiskError, FileSlice},
    index::IndexEntry,
    segment::{OpenFile, Segment},
    walk::{Walk, WalkError, absent_if_damaged},
};

/// A walk through a segment that verifies the batches.
pub(super) struct VerifyingWalk<'a, D: Disk> {
    segment: &'a Segment<D>,
    walk: Walk<D>,
    pub at: IndexEntry,
    /// The last boundary that matches an entry of the index.
    pub confirmed: IndexEntry,
    /// Where the segment ended when the walk began.
    last: IndexEntry,
}

/// What is at the position of the walk.
pub(super) enum NextBatch {
    /// A batch. The boundary is the one after it.
    Batch(IndexEntry),
    End,
    /// This batch is damaged, or a header since the last confirmed boundary.
    Damage,
}

impl<'a, D: Disk> VerifyingWalk<'a, D> {
    pub(super) fn new(segment: &'a Segment<D>, file: &Arc<OpenFile<D>>, from: IndexEntry) -> Self {
        let last = segment.last();
        let walk = Walk::new(Arc::clone(file), from.position, last.position, true);
        Self { segment, walk, at: from, confirmed: from, last }
    }

    /// The batch at `from`, which the walk has just passed.
    pub(super) fn passed(&mut self, from: IndexEntry) -> Result<Option<Batch>, DiskError> {
        self.walk.seek(from.position);
        let header = absent_if_damaged(self.walk.peek())?.flatten();
        let batch = header.map(|header| absent_if_damaged(self.walk.batch(&header))).transpose()?;
        self.walk.seek(self.at.position);
        Ok(batch.flatten())
    }

    /// Verifies the next batch and moves past it. Its CRC is checked only if `check_crc` returns
    /// true for the boundary after it.
    pub(super) fn next(
        &mut self,
        check_crc: impl FnOnce(&IndexEntry) -> bool,
    ) -> Result<NextBatch, DiskError> {
        Ok(absent_if_damaged(self.try_next(check_crc))?.unwrap_or(NextBatch::Damage))
    }

    fn try_next(
        &mut self,
        check_crc: impl FnOnce(&IndexEntry) -> bool,
    ) -> Result<NextBatch, WalkError> {
        let Some(header) = self.walk.peek()? else {
            // The file may end before the segment does.
            let is_cut = self.at.position < self.last.position;
            return Ok(if is_cut { NextBatch::Damage } else { NextBatch::End });
        };
        if header.base_offset != self.at.offset {
            return Ok(NextBatch::Damage);
        }
        let next = self.walk.boundary_after(&self.at, &header)?;
        if check_crc(&next) && self.walk.batch(&header)?.verify_crc().is_err() {
            return Ok(NextBatch::Damage);
        }
        if let Some(entry) = self.segment.entry_at(next.position, self.last) {
            if entry.chain != next.chain || entry.offset != next.offset {
                return Ok(NextBatch::Damage);
            }
            self.confirmed = next;
        }
        self.walk.skip(&header);
        self.at = next;
        Ok(NextBatch::Batch(next))
    }

    fn is_confirmed(&self) -> bool {
        self.at.position == self.confirmed.position
    }
}

impl<D: Disk> LogReader<D> {
    /// Reads from one segment, from a boundary on. `None` if it has nothing at or after the offset.
    pub(super) fn read_cold(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        floor: IndexEntry,
        request: ReadRequest,
    ) -> Result<Option<ReadOutcome<FileSlice>>, AttemptError> {
        let mut verified = VerifyingWalk::new(segment, file, floor);
        let mut start: Option<BatchStart> = None;
        let mut end = floor;
        let mut complete = false;
        while !(complete && verified.is_confirmed()) {
            let IndexEntry { position, offset, .. } = verified.at;
            let fits = |next: &IndexEntry| {
                let size = next.position - start.map_or(position, |start| start.position);
                next.offset <= request.upper_bound && (start.is_none() || size <= request.max_bytes)
            };
            let holds = |next: &IndexEntry| !complete && next.offset > request.offset;
            let serves = |next: &IndexEntry| holds(next) && fits(next);
            // The CRC is also checked for a batch that has the requested offset but reaches beyond
            // the upper bound. The empty result claims that it does, and the header that says so
            // may be damaged.
            let claims = |next: &IndexEntry| start.is_none() && holds(next);
            match verified.next(|next| serves(next) || claims(next))? {
                NextBatch::End => break,
                NextBatch::Batch(next) if serves(&next) => {
                    start.get_or_insert(BatchStart { position, offset });
                    end = next;
                }
                NextBatch::Batch(next) => complete |= next.offset > request.offset,
                NextBatch::Damage => {
                    let confirmed = verified.confirmed;
                    if start.is_none_or(|start| confirmed.position <= start.position) {
                        return self.damage(segment, file, confirmed, request.offset);
                    }
                    // The next read will find the damage.
                    end = confirmed;
                    break;
                }
            }
        }
        if let Some(until) = verified.walk.failed_read_ahead() {
            self.find_unreadable(segment, file, floor, until)?;
        }
        if let Some(start) = start {
            file.mark_verified(start.position..end.position);
        }
        Ok(if start.is_none() && complete {
            Some(nothing(request))
        } else {
            answer(segment, file, start, end.position, end.offset, None)
        })
    }

    /// See [`Segment::load_older`]. Quarantines the damage that a rebuild of the index meets.
    pub(in crate::log) fn older_index(
        &self,
        segment: &Arc<Segment<D>>,
    ) -> Result<Arc<Vec<IndexEntry>>, DiskError> {
        let older = segment.load_older()?;
        if segment.take_needs_survey() {
            let until = segment.recent_from.position;
            let from = segment.floor_in(&older, |entry| entry.position < until);
            self.note_unreported(&self.survey(segment, &segment.file()?, from)?);
        }
        Ok(older)
    }

    /// Whether a read has met unreadable bytes, and yet no damage is known.
    pub fn has_failed_reads(&self) -> bool {
        let has_failed = |segment: &Arc<Segment<D>>| {
            segment.open_file().is_some_and(|file| file.failed_read().is_some())
        };
        self.shared.files.has_failed_reads()
            && self.damaged_from().is_none()
            && self.shared.segments.load().iter().any(has_failed)
    }

    /// Quarantines the first live batches that a failed read has hit, whichever reader made it. May block.
    pub fn examine_failed_reads(&self) -> Result<(), DiskError> {
        for segment in self.shared.segments.load_full().iter() {
            let Some(file) = segment.open_file().filter(|_| self.damaged_from().is_none()) else {
                continue;
            };
            let Some(failed) = file.failed_read().take() else { continue };
            let (older, start) = (self.older_index(segment)?, self.log_start_offset());
            let is_before =
                |it: &IndexEntry| it.position <= failed.bytes.start || it.offset <= start;
            self.find_unreadable(
                segment,
                &file,
                segment.floor_in(&older, is_before),
                failed.bytes.end,
            )?;
            // The examination has failed on the same bytes.
            file.failed_read().take();
        }
        Ok(())
    }

    /// Quarantines the first damage between `floor` and the position `until`. A read has met
    /// unreadable bytes there without needing them, and their repair should not wait for the
    /// scrubber. Reading a bad sector can take seconds, so a log with known damage is left alone.
    fn find_unreadable(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        floor: IndexEntry,
        until: u64,
    ) -> Result<(), DiskError> {
        if self.damaged_from().is_some() {
            return Ok(());
        }
        let log_start = self.log_start_offset();
        let mut verified = VerifyingWalk::new(segment, file, floor);
        loop {
            match verified.next(|next| next.offset > log_start)? {
                NextBatch::Batch(next) if next.position < until => {}
                NextBatch::Batch(_) | NextBatch::End => return Ok(()),
                NextBatch::Damage => break,
            }
        }
        self.note_unreported(&self.survey(segment, file, verified.confirmed)?);
        Ok(())
    }
}
