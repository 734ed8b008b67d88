//! Scrubbing: verifies the data on disk, bypassing the page cache, so that corruption is found
//! while other replicas or this machine's memory still have the records.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchError, BatchHeader},
};

use super::{
    AttemptError, LogReader, ReadOutcome, Residency, cause, cold::VerifyingWalk, quarantine,
};
use crate::{
    disk::Disk,
    error::ReadError,
    index::IndexEntry,
    segment::{self, OpenFile, Segment},
};

/// The result of one step of a scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    /// Where the next step begins, which is above where this one began. `None`: all durable batches have been verified.
    pub next_offset: Option<Offset>,
    /// Bytes that were read from the disk.
    pub read_bytes: u64,
    /// Offsets whose bytes are damaged on disk. Memory still has them whole, so they are served.
    pub only_in_memory: Option<Range<Offset>>,
}

/// What the disk has from a boundary on.
enum Stored {
    /// Sound batches up to this boundary.
    Sound(IndexEntry),
    /// As [`Stored::Sound`], and the next batch reaches to this position, beyond what was read.
    Cut(IndexEntry, u64),
    /// No sound batch with the expected offset begins here.
    Damaged(IndexEntry),
    /// A header between these boundaries is damaged.
    BrokenChain(IndexEntry, IndexEntry),
}

impl<D: Disk> LogReader<D> {
    /// Verifies durable batches from `offset` on as the disk has them: about `max_bytes`, at least one
    /// batch. May block.
    ///
    /// # Errors
    ///
    /// [`ReadError::Corrupt`] with the offsets that are damaged and refused from now on. The next step
    /// begins behind them.
    pub fn scrub(&self, offset: Offset, max_bytes: usize) -> Result<Scrubbed, ReadError> {
        self.attempt(|| self.try_scrub(offset, max_bytes as u64))
    }

    fn try_scrub(&self, offset: Offset, max_bytes: u64) -> Result<Scrubbed, AttemptError> {
        let flushed = self.flushed_offset();
        let offset = offset.max(self.log_start_offset());
        let step = |next: Offset, read_bytes| Scrubbed {
            next_offset: Some(next).filter(|next| *next < flushed),
            read_bytes,
            only_in_memory: None,
        };
        let upper_bound = match self.sound_until(offset) {
            Err(ReadError::Corrupt { range }) => return Ok(step(range.end, 0)),
            other => other?.min(flushed),
        };
        let segments = self.shared.segments.load_full();
        let following = segments.partition_point(|segment| segment.base <= offset);
        let Some(segment) = following.checked_sub(1).and_then(|index| segments.get(index)) else {
            return Ok(step(flushed, 0));
        };
        let floor = self.load_and_floor(segment, |entry| entry.offset <= offset)?;
        let _index = segment.pin_older();
        let (file, last) = (self.open(segment)?, segment.last());
        if offset < last.offset && self.shared.disk().exists(segment.path()).is_ok_and(|it| !it) {
            return self.unlinked(segment);
        }
        let end = last.position;
        let mut until = end.min(floor.position.saturating_add(max_bytes));
        loop {
            let bytes = file.read_stored(floor.position..until)?;
            let read_bytes = bytes.len() as u64;
            let is_short = floor.position + read_bytes < until;
            let (damaged, refused) = match verify(segment, floor..last, &bytes, offset..upper_bound)
            {
                Stored::Cut(at, _) if at.offset <= offset && is_short => (at, None),
                Stored::Cut(at, more) if at.offset <= offset => {
                    until = more;
                    continue;
                }
                Stored::Sound(at) | Stored::Cut(at, _) => {
                    quarantine::is_stored(&self.shared, &(offset..at.offset));
                    // After a loss of power a segment may end below the log start.
                    let behind = || segments.get(following).map_or(flushed, |next| next.base);
                    let next = if at.position == end { behind() } else { at.offset };
                    return Ok(step(next, read_bytes));
                }
                Stored::Damaged(at) => (at, None),
                Stored::BrokenChain(from, to) => (from, Some(from.offset..to.offset)),
            };
            if let Some(range) = self.whole_in_memory(segment, &file, damaged)? {
                let next = range.end;
                self.shared.set_damage_cause(cause(segment));
                quarantine::add_only_in_memory(&self.shared, range.clone());
                return Ok(Scrubbed { only_in_memory: Some(range), ..step(next, read_bytes) });
            }
            if is_short && self.sound_until(damaged.offset).is_err() {
                // Known unreadable bytes lie between the index entry and `offset`. A read skips them.
                let next = match self.read(offset, Offset::MAX, 1, Residency::Any)? {
                    ReadOutcome::Batches { next_offset, .. } => next_offset,
                    ReadOutcome::Cold => offset,
                };
                return Ok(step(next.max(offset + 1), read_bytes));
            }
            return match refused {
                Some(range) => self.quarantine(segment, range),
                None => self.damage(segment, &file, damaged.position, damaged.offset),
            };
        }
    }

    /// Handles a segment whose file was deleted while it is open. It can be read until it is closed.
    fn unlinked(&self, segment: &Arc<Segment<D>>) -> Result<Scrubbed, AttemptError> {
        if !self.is_listed(segment) {
            return Err(AttemptError::Changed);
        }
        let range = segment.base..segment.last().offset;
        self.shared.set_damage_cause(format!("{} was deleted", segment.path().display()));
        quarantine::add_only_in_memory(&self.shared, range.clone());
        Ok(Scrubbed {
            next_offset: Some(range.end).filter(|next| *next < self.flushed_offset()),
            read_bytes: 0,
            only_in_memory: Some(range),
        })
    }

    /// The offsets from a boundary up to the next one in the index, if a usual read finds them sound:
    /// memory has them, or the disk has them after all.
    fn whole_in_memory(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        from: IndexEntry,
    ) -> Result<Option<Range<Offset>>, AttemptError> {
        if !self.is_listed(segment) {
            return Err(AttemptError::Changed);
        }
        let older = segment.load_older()?;
        let until = segment.entry_after(&older, from.position);
        let until = until.map_or(segment.end(), |entry| entry.position);
        let mut walk = VerifyingWalk::new(segment, file, from);
        Ok(walk.all_until(until)?.map(|end| from.offset..end.offset))
    }
}

/// Looks at the batches in `bytes`, which begin at `floor`. The records of those in front of `wanted` were
/// verified before, or are known to be damaged.
fn verify<D: Disk>(
    segment: &Segment<D>,
    Range { start: floor, end: last }: Range<IndexEntry>,
    bytes: &Bytes,
    wanted: Range<Offset>,
) -> Stored {
    let (mut at, mut confirmed) = (floor, floor);
    let read_until = floor.position + bytes.len() as u64;
    while at.position < last.position && at.offset < wanted.end {
        let from = usize::try_from(at.position - floor.position).expect("it is in memory");
        let mut rest = bytes.slice(from..);
        let header = match BatchHeader::parse(&rest) {
            Ok(header) if header.base_offset == at.offset => header,
            Err(BatchError::Truncated { .. }) if read_until < last.position => {
                let header_end = at.position + BatchHeader::BYTES as u64;
                return Stored::Cut(at, header_end.min(last.position));
            }
            _ => return Stored::Damaged(at),
        };
        let next = IndexEntry {
            offset: header.next_offset(),
            position: at.position + header.batch_bytes as u64,
            chain: segment::chain(at.chain, &rest),
            max_timestamp: at.max_timestamp.max(header.max_timestamp),
        };
        if next.position > last.position {
            return Stored::Damaged(at);
        }
        if next.position > read_until {
            return Stored::Cut(at, next.position);
        }
        let is_sound = |batch: Batch| batch.verify_crc().is_ok();
        if next.offset > wanted.start && !Batch::parse(&mut rest).is_ok_and(is_sound) {
            return Stored::Damaged(at);
        }
        if let Some(entry) = segment.entry_at(next.position, last) {
            if (entry.chain, entry.offset) != (next.chain, next.offset) {
                return Stored::BrokenChain(confirmed, entry);
            }
            confirmed = next;
        }
        at = next;
    }
    Stored::Sound(at)
}
