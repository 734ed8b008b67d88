//! Reading bytes that are in memory and need no check. Only a few headers are looked at, so that
//! most of what is served is not even mapped.

use std::sync::Arc;

use tidemark_protocol::{Offset, batch::BatchHeader};

use super::{AttemptError, LogReader, ReadOutcome, ReadRequest, answer, nothing};
use crate::{
    disk::{Disk, DiskError, DiskFile, FileSlice, Tally},
    index::IndexEntry,
    segment::{OpenFile, Segment},
    walk::{Walk, WalkError},
};

/// What a read may touch beyond the bytes that it asks for: batches before the requested offset,
/// and a first batch that is larger.
const MARGIN_BYTES: u64 = 1 << 20;

/// A walk through the part of a segment that is hot.
struct HotWalk<D: Disk> {
    walk: Walk<D>,
    /// Where the hot bytes end, and the segment.
    until: u64,
    end: u64,
}

/// What is at the position of the walk.
enum Next {
    Batch(BatchHeader),
    End,
    /// No valid batch with the expected offset.
    Damage,
    /// A batch that is not hot, or not as a whole.
    Cold,
}

impl<D: Disk> HotWalk<D> {
    /// `None` if what follows the floor is not hot.
    fn new(
        segment: &Segment<D>,
        file: &Arc<OpenFile<D>>,
        floor: IndexEntry,
        hot_from: u64,
        max_bytes: u64,
    ) -> Option<Self> {
        let (from, end) = (floor.position, segment.end());
        let until = if from >= hot_from {
            end
        } else {
            let wanted = from.saturating_add(max_bytes).saturating_add(MARGIN_BYTES);
            let until = file.checked.until(from, end)?.min(wanted);
            // Asked again afterwards: what was read from disk in between is not known.
            let is_hot = file.file.is_resident(from..until)
                && file.checked.until(from, end).is_some_and(|known| known >= until);
            is_hot.then_some(until)?
        };
        let walk = Walk::new(Arc::clone(file), from, end, false);
        Some(Self { walk, until, end })
    }

    fn next(&mut self, expected: Offset) -> Result<Next, DiskError> {
        let position = self.walk.position();
        let is_cold = |bytes: usize| self.until < self.end && position + bytes as u64 > self.until;
        if is_cold(BatchHeader::BYTES) {
            return Ok(Next::Cold);
        }
        Ok(match self.walk.peek() {
            Ok(Some(header)) if header.base_offset != expected => Next::Damage,
            Ok(Some(header)) if is_cold(header.batch_bytes) => Next::Cold,
            Ok(Some(header)) => Next::Batch(header),
            Ok(None) => Next::End,
            Err(WalkError::NoBatch) => Next::Damage,
            Err(WalkError::Disk(error)) => return Err(error),
        })
    }
}

impl<D: Disk> LogReader<D> {
    /// Reads from one segment, from a boundary on. [`ReadOutcome::Cold`] if that may have to wait
    /// for the disk, or needs a check. `None` if the segment has nothing at or after the offset.
    pub(super) fn read_hot(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        floor: IndexEntry,
        hot_from: u64,
        request: ReadRequest,
    ) -> Result<Option<ReadOutcome<FileSlice>>, AttemptError> {
        let Some(mut hot) = HotWalk::new(segment, file, floor, hot_from, request.max_bytes) else {
            return Ok(Some(ReadOutcome::Cold));
        };
        let mut start = None;
        let mut next_offset = floor.offset;
        // The batches between the floor and the start, and those from there on.
        let (mut skipped, mut tally) = (0, Some(Tally::default()));
        loop {
            let position = hot.walk.position();
            let header = match hot.next(next_offset)? {
                Next::Batch(header) => header,
                Next::End => break,
                // The next read will find it.
                Next::Damage | Next::Cold if start.is_some() => break,
                Next::Damage => return self.damage(segment, file, position, next_offset),
                Next::Cold => return Ok(Some(ReadOutcome::Cold)),
            };
            if header.next_offset() > request.upper_bound {
                if start.is_some() {
                    break;
                }
                // An empty result claims that the batch reaches beyond the upper bound. The header
                // may be damaged, so verify the batch first.
                return match hot.walk.batch(&header) {
                    Err(WalkError::Disk(error)) => Err(error.into()),
                    Ok(batch) if batch.verify_crc().is_ok() => Ok(Some(nothing(request))),
                    _ => self.damage(segment, file, position, next_offset),
                };
            }
            if header.next_offset() > request.offset {
                let first = *start.get_or_insert(position);
                let until = first.saturating_add(request.max_bytes);
                if position > first && position + header.batch_bytes as u64 > until {
                    break;
                }
                if position == first {
                    // Skip to the last index entry that this read covers.
                    let until = until.min(hot.until);
                    let near = segment.floor(|entry| {
                        entry.position <= until && entry.offset <= request.upper_bound
                    });
                    if let Some(near) = near.filter(|near| near.position > position) {
                        let records = near.offset - header.base_offset;
                        let batches = segment.recent.batches_between(&floor, &near);
                        tally = batches.map(|all| Tally::default().and(all - skipped, records));
                        next_offset = near.offset;
                        hot.walk.seek(near.position);
                        continue;
                    }
                }
                tally = tally.map(|tally| tally.and(1, header.record_count.into()));
            } else {
                skipped += 1;
            }
            next_offset = header.next_offset();
            hot.walk.skip(&header);
        }
        Ok(answer(segment, file, (start, hot.walk.position()), next_offset, tally))
    }
}
