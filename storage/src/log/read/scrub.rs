//! Scrubbing: verifies the data on disk, bypassing the page cache, so that corruption is found
//! while other replicas or this machine's memory still have the records.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchError, BatchHeader},
};

use super::{AttemptError, LogReader, cause, quarantine};
use crate::{
    disk::{Disk, DiskError, DiskFile as _},
    error::ReadError,
    index::IndexEntry,
    segment::{self, OpenFile, Segment},
    walk::Walk,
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
struct Stored {
    /// The batches up to here are sound.
    at: IndexEntry,
    /// The last boundary up to there that matches an entry of the index.
    confirmed: IndexEntry,
    next: Next,
}

/// What follows the sound batches.
enum Next {
    /// Nothing that was to be verified.
    End,
    /// A batch that reaches to this position, beyond what was read.
    Cut(u64),
    /// A damaged batch, or the proof of a damaged header since the confirmed boundary.
    Damage,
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
        let before = |entry: &IndexEntry| entry.offset <= offset;
        let floor = self.load_and_floor(segment, before)?;
        let _index = segment.pin_older();
        let (file, last) = (self.open(segment)?, segment.last());
        let behind = segments.get(following).map_or(flushed, |next| next.base);
        // The write cache has durable batches beyond the segment. After a loss of power, a segment may
        // also end below the log start.
        if offset >= last.offset {
            return Ok(step(behind, 0));
        }
        if self.shared.disk().exists(segment.path()).is_ok_and(|it| !it) {
            return self.unlinked(segment);
        }
        let end = last.position;
        let mut until = end.min(floor.position.saturating_add(max_bytes));
        let (Stored { at, confirmed, .. }, read_bytes) = loop {
            let bytes = file.read_stored(floor.position..until)?;
            let read_bytes = bytes.len() as u64;
            let stored = verify(segment, floor..last, &bytes, offset..upper_bound);
            let is_short = floor.position + read_bytes < until;
            match stored.next {
                Next::Cut(more) if stored.at.offset <= offset && !is_short => {
                    until = more.max(end.min(until + read_bytes));
                }
                Next::Cut(_) if is_short => break (stored, read_bytes),
                Next::Damage => break (stored, read_bytes),
                Next::End | Next::Cut(_) => {
                    quarantine::is_stored(&self.shared, &(offset..stored.at.offset));
                    let next = if stored.at.position == end { behind } else { stored.at.offset };
                    return Ok(step(next, read_bytes));
                }
            }
        };
        // A survey reads as consumers do, so it sees what memory has.
        let found = self.survey(segment, &file, confirmed)?;
        if let Some(range) = found.iter().find(|range| range.end > offset) {
            return Err(ReadError::Corrupt { range: range.clone() }.into());
        }
        self.note_unreported(&found);
        let older = segment.load_older()?;
        if !self.is_listed(segment) || segment.floor_in(&older, before) != floor {
            // The index may now lead past deleted or quarantined batches.
            return Err(AttemptError::Changed);
        }
        let suspect = confirmed..segment.entry_after(&older, at.position);
        let next = suspect.end.offset;
        let range = differing(&file, suspect)?;
        self.shared.set_damage_cause(cause(segment));
        quarantine::add_only_in_memory(&self.shared, range.clone());
        Ok(Scrubbed { only_in_memory: Some(range), ..step(next, read_bytes) })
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
}

/// The offsets from the first to the last of these batches that the disk has otherwise than memory. The
/// next process refuses them unless the journal restores them, so they must include no intact batch
/// before or after the damage.
fn differing<D: Disk>(
    file: &Arc<OpenFile<D>>,
    Range { start, end }: Range<IndexEntry>,
) -> Result<Range<Offset>, DiskError> {
    let stored = file.read_stored(start.position..end.position)?;
    let mut walk = Walk::new(Arc::clone(file), start.position, end.position, true);
    let (mut at, mut found) = (start, None::<Range<Offset>>);
    let index = |at: IndexEntry| usize::try_from(at.position - start.position).expect("it is read");
    while at.position < end.position {
        // Memory may have dropped it meanwhile, and the rest is then unknown.
        let intact = walk.intact(&at)?.map(|(_, next)| next);
        let next = intact.unwrap_or(end);
        let is_same = intact.is_some()
            && stored.get(index(at)..index(next))
                == Some(&file.file.slice(at.position..next.position)[..]);
        if !is_same {
            found = Some(found.map_or(at.offset, |found| found.start)..next.offset);
        }
        at = next;
    }
    Ok(found.unwrap_or(start.offset..end.offset))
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
    let next = loop {
        if at.position >= last.position || at.offset >= wanted.end {
            break Next::End;
        }
        let from = usize::try_from(at.position - floor.position).expect("it is in memory");
        let mut rest = bytes.slice(from..);
        let header = match BatchHeader::parse(&rest) {
            Ok(header) if header.base_offset == at.offset => header,
            Err(BatchError::Truncated { .. }) if read_until < last.position => {
                break Next::Cut((at.position + BatchHeader::BYTES as u64).min(last.position));
            }
            _ => break Next::Damage,
        };
        let next = IndexEntry {
            offset: header.next_offset(),
            position: at.position + header.batch_bytes as u64,
            chain: segment::chain(at.chain, &rest),
            max_timestamp: at.max_timestamp.max(header.max_timestamp),
        };
        if next.position > last.position {
            break Next::Damage;
        }
        if next.position > read_until {
            break Next::Cut(next.position);
        }
        let is_sound = |batch: Batch| batch.verify_crc().is_ok();
        if next.offset > wanted.start && !Batch::parse(&mut rest).is_ok_and(is_sound) {
            break Next::Damage;
        }
        if let Some(entry) = segment.entry_at(next.position, last) {
            if (entry.chain, entry.offset) != (next.chain, next.offset) {
                break Next::Damage;
            }
            confirmed = next;
        }
        at = next;
    };
    Stored { at, confirmed, next }
}
