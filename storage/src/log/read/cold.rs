//! Cold reads: bytes that may be corrupt or not in memory. Every served batch is verified.
//!
//! A batch's CRC does not cover its offset, length and leader epoch, but the checksum chain between
//! two index entries does. A read therefore continues past the batches that it serves, up to the
//! next index entry or the end of the segment, where the chain is also known.

use std::sync::{Arc, atomic::Ordering};

use super::{AttemptError, LogReader, ReadOutcome, ReadRequest, answer, nothing};
use crate::{
    disk::{BatchStart, Disk, DiskError, FileSlice},
    index::IndexEntry,
    segment::{OpenFile, Segment},
    walk::{Walk, WalkError},
};

/// A walk through a segment that verifies the batches.
pub(super) struct VerifyingWalk<'a, D: Disk> {
    segment: &'a Segment<D>,
    walk: Walk<D>,
    at: IndexEntry,
    /// The last boundary that matches an entry of the index.
    confirmed: IndexEntry,
    /// Where the segment ended when the walk began.
    last: IndexEntry,
}

/// What is at the position of the walk.
enum NextBatch {
    /// A batch. The boundary is the one after it.
    Batch(IndexEntry),
    End,
    /// No valid batch with the expected offset.
    Damage,
    /// A header between the last confirmed boundary and this one is damaged.
    BrokenChain(IndexEntry),
}

impl<'a, D: Disk> VerifyingWalk<'a, D> {
    pub(super) fn new(segment: &'a Segment<D>, file: &Arc<OpenFile<D>>, from: IndexEntry) -> Self {
        let last = segment.last();
        let walk = Walk::new(Arc::clone(file), from.position, last.position, true);
        Self { segment, walk, at: from, confirmed: from, last }
    }

    /// The boundary at or after `position`, if all batches up to there are sound.
    pub(super) fn all_until(&mut self, position: u64) -> Result<Option<IndexEntry>, DiskError> {
        while self.at.position < position {
            match self.next(|_| true)? {
                NextBatch::Batch(_) => {}
                NextBatch::End | NextBatch::Damage | NextBatch::BrokenChain(_) => return Ok(None),
            }
        }
        Ok(Some(self.at))
    }

    /// Verifies the next batch and moves past it. Its CRC is checked only if `check_crc` returns
    /// true for the boundary after it.
    fn next(
        &mut self,
        check_crc: impl FnOnce(&IndexEntry) -> bool,
    ) -> Result<NextBatch, DiskError> {
        match self.try_next(check_crc) {
            Ok(met) => Ok(met),
            Err(WalkError::NoBatch) => Ok(NextBatch::Damage),
            Err(WalkError::Disk(error)) => Err(error),
        }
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
                return Ok(NextBatch::BrokenChain(entry));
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
            // A quarantined batch ends the walk, so that its header does not break the chain for
            // those before it.
            let is_quarantined = || start.is_some() && self.sound_until(offset).is_err();
            match verified.next(|next| serves(next) || claims(next) || is_quarantined())? {
                NextBatch::End => break,
                NextBatch::Batch(next) if serves(&next) => {
                    start.get_or_insert(BatchStart { position, offset });
                    end = next;
                }
                NextBatch::Batch(next) => complete |= next.offset > request.offset,
                // The damage is after the batches to be served. The next read will find it.
                NextBatch::Damage if complete => break,
                NextBatch::Damage if start.is_some() => break,
                NextBatch::Damage => {
                    return self.damage(segment, file, position, offset);
                }
                NextBatch::BrokenChain(entry) => {
                    let good = verified.confirmed;
                    if start.is_some_and(|start| start.position < good.position) {
                        end = good;
                        break;
                    }
                    return self.quarantine(segment, good.offset..entry.offset);
                }
            }
        }
        if let Some(start) = start.filter(|_| verified.confirmed.position < end.position)
            && let Some(wrong) = self.first_with_wrong_epoch(file, start, end.position)?
        {
            if wrong.position == start.position {
                return self.damage(segment, file, wrong.position, wrong.offset);
            }
            end = IndexEntry { position: wrong.position, offset: wrong.offset, ..end };
        }
        if let Some(until) = verified.walk.failed_read_ahead() {
            self.find_unreadable(segment, file, floor, until);
        }
        if let Some(start) = start {
            file.mark_verified(start.position..end.position);
        }
        Ok(if start.is_none() && complete {
            Some(nothing(request))
        } else {
            answer(segment, file, (start, end.position), end.offset, None)
        })
    }

    /// The first batch from `at` up to the position `until` whose leader epoch contradicts the log's
    /// history. It replaces the checksum chain when damage keeps a read from the next index entry.
    fn first_with_wrong_epoch(
        &self,
        file: &Arc<OpenFile<D>>,
        mut at: BatchStart,
        until: u64,
    ) -> Result<Option<BatchStart>, DiskError> {
        let epochs = self.shared.epochs.load();
        let mut walk = Walk::new(Arc::clone(file), at.position, until, true);
        while at.position < until {
            let is_known = |epoch| epochs.epoch_at(at.offset).is_none_or(|known| known == epoch);
            let header = match walk.peek() {
                Ok(Some(header)) if is_known(header.leader_epoch) => header,
                Ok(_) | Err(WalkError::NoBatch) => return Ok(Some(at)),
                Err(WalkError::Disk(error)) => return Err(error),
            };
            walk.skip(&header);
            at = BatchStart { position: walk.position(), offset: header.next_offset() };
        }
        Ok(None)
    }

    /// See [`Segment::load_older`]. Quarantines unreadable bytes that a rebuild of the index meets.
    pub(in crate::log) fn older_index(
        &self,
        segment: &Arc<Segment<D>>,
    ) -> Result<Arc<Vec<IndexEntry>>, DiskError> {
        let failed_file = || segment.open_file().filter(|file| file.read_error().is_some());
        let had_failed = failed_file().is_some();
        let older = segment.load_older()?;
        if let Some(file) = failed_file().filter(|_| !had_failed) {
            let floor = segment.floor_in(&older, |entry| entry.offset <= self.log_start_offset());
            self.find_unreadable(segment, &file, floor, segment.end());
        }
        Ok(older)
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
    ) {
        if self.damaged_from().is_some() {
            return;
        }
        let log_start = self.log_start_offset();
        let mut verified = VerifyingWalk::new(segment, file, floor);
        let found: Result<(), _> = loop {
            let IndexEntry { position, offset, .. } = verified.at;
            match verified.next(|next| next.offset > log_start) {
                Ok(NextBatch::Batch(next)) if next.position < until => {}
                Ok(NextBatch::Batch(_) | NextBatch::End) | Err(_) => return,
                Ok(NextBatch::Damage) => break self.damage(segment, file, position, offset),
                Ok(NextBatch::BrokenChain(entry)) => {
                    break self.quarantine(segment, verified.confirmed.offset..entry.offset);
                }
            }
        };
        if matches!(found, Err(AttemptError::Failed(_))) {
            self.shared.has_unreported_damage.store(true, Ordering::Release);
        }
    }
}
