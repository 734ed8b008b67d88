//! Hot reads: bytes that are in memory and need no verification. Only a few headers are inspected,
//! so most of the served data is not even mapped.
//!
//! The headers between the index entry and the first served batch need no verification: if one is
//! corrupt, the walk does not reach a batch with the expected offset.

use std::{ops::Range, sync::Arc};

use tidemark_protocol::{Offset, batch::BatchHeader};

use super::{ReadOutcome, ReadRequest, answer, nothing};
use crate::{
    disk::{BatchStart, Disk, DiskError, FileSlice, Tally},
    index::IndexEntry,
    segment::{OpenFile, Segment},
    walk::{Walk, WalkError},
};

/// What a read may have to skip between the index entry and the requested offset.
const SKIPPED_BYTES_MAX: u64 = 64 << 10;

/// A walk through the part of a segment that is hot.
struct HotWalk<'a, D: Disk> {
    file: &'a OpenFile<D>,
    walk: Walk<D>,
    /// What may be served. Everything from the floor to its end is in memory.
    hot: Range<u64>,
    /// Where the segment ends.
    end: u64,
}

/// What is at the position of the walk.
enum Next {
    Batch(BatchHeader),
    End,
    /// No valid batch with the expected offset, or one that is not hot as a whole.
    Cold,
}

impl<'a, D: Disk> HotWalk<'a, D> {
    /// `None` if what follows the floor is not hot.
    fn new(
        segment: &Segment<D>,
        file: &'a Arc<OpenFile<D>>,
        floor: IndexEntry,
        max_bytes: u64,
    ) -> Option<Self> {
        let (from, end) = (floor.position, segment.end());
        let mut hot = end..end;
        if from < end {
            let latest_start = from + SKIPPED_BYTES_MAX;
            hot = file.verified_from(from).filter(|run| run.start <= latest_start)?;
            hot.end = hot.end.min(end).min(latest_start.saturating_add(max_bytes));
            if hot.is_empty() || !file.is_hot(from..hot.end, hot.start) {
                return None;
            }
        }
        let walk = Walk::new(Arc::clone(file), from, end, false).within(hot.end);
        Some(Self { file, walk, hot, end })
    }

    /// `is_first`: nothing is served yet, so the batch may be longer than the read was meant to be.
    fn next(&mut self, expected: Offset, is_first: bool) -> Result<Next, DiskError> {
        let position = self.walk.position();
        if position >= self.end {
            return Ok(Next::End);
        }
        if position + BatchHeader::BYTES as u64 > self.hot.end {
            return Ok(Next::Cold);
        }
        let header = match self.walk.peek() {
            Ok(Some(header)) if header.base_offset == expected => header,
            Err(WalkError::Disk(error)) => return Err(error),
            Ok(_) | Err(WalkError::NoBatch) => return Ok(Next::Cold),
        };
        let rest = self.hot.end..position + header.batch_bytes as u64;
        if !rest.is_empty() {
            if !(is_first && self.file.is_hot(rest.clone(), rest.start)) {
                return Ok(Next::Cold);
            }
            self.hot.end = rest.end;
        }
        Ok(Next::Batch(header))
    }
}

/// Reads from one segment, from a boundary on. [`ReadOutcome::Cold`] if that may have to wait for
/// the disk, or needs verification. `None` if the segment has nothing at or after the offset.
pub(super) fn read<D: Disk>(
    segment: &Segment<D>,
    file: &Arc<OpenFile<D>>,
    floor: IndexEntry,
    request: ReadRequest,
) -> Result<Option<ReadOutcome<FileSlice>>, DiskError> {
    let Some(mut walk) = HotWalk::new(segment, file, floor, request.max_bytes) else {
        return Ok(Some(ReadOutcome::Cold));
    };
    let mut start = None;
    let mut next_offset = floor.offset;
    // The batches between the floor and the start, and those from there on.
    let (mut skipped, mut tally) = (0, Some(Tally::default()));
    loop {
        let position = walk.walk.position();
        let header = match walk.next(next_offset, start.is_none())? {
            Next::Batch(header) => header,
            // The next read will verify what is cold.
            Next::End | Next::Cold if start.is_some() => break,
            Next::End if position == floor.position => break,
            // Only a verifying read may conclude that the offset is not in the segment.
            Next::End | Next::Cold => return Ok(Some(ReadOutcome::Cold)),
        };
        if header.next_offset() > request.upper_bound {
            if start.is_some() {
                break;
            }
            // An empty result claims that the batch reaches beyond the upper bound. The header
            // may be corrupt, so verify the batch first.
            return match walk.walk.batch(&header) {
                Err(WalkError::Disk(error)) => Err(error),
                Ok(batch) if batch.verify_crc().is_ok() => Ok(Some(nothing(request))),
                _ => Ok(Some(ReadOutcome::Cold)),
            };
        }
        if header.next_offset() > request.offset {
            if position < walk.hot.start {
                return Ok(Some(ReadOutcome::Cold));
            }
            let first = start.get_or_insert(BatchStart { position, offset: next_offset }).position;
            let until = first.saturating_add(request.max_bytes);
            if position > first && position + header.batch_bytes as u64 > until {
                break;
            }
            if position == first {
                // Skip to the last index entry that this read covers.
                let until = until.min(walk.hot.end);
                let near = segment
                    .floor(|entry| entry.position <= until && entry.offset <= request.upper_bound);
                if let Some(near) = near.filter(|near| near.position > position) {
                    let records = near.offset - header.base_offset;
                    let batches = segment.recent.batches_between(&floor, &near);
                    tally = batches.map(|all| Tally::default().and(all - skipped, records));
                    next_offset = near.offset;
                    walk.walk.seek(near.position);
                    continue;
                }
            }
            tally = tally.map(|tally| tally.and(1, header.record_count.into()));
        } else {
            skipped += 1;
        }
        next_offset = header.next_offset();
        walk.walk.skip(&header);
    }
    Ok(answer(segment, file, start, walk.walk.position(), next_offset, tally))
}
