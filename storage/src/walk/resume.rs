//! Finds the batch that follows a damaged one.
//!
//! A record may contain bytes that look like a batch, so a valid header alone proves nothing. A
//! boundary is accepted only if two independent things agree on it.

use std::ops::Range;

use tidemark_protocol::{
    LeaderEpoch, Offset,
    batch::{BatchHeader, crc32c, stamp},
    limits::BATCH_BYTES_MAX,
};

use super::{Walk, WalkError};
use crate::{
    disk::{Disk, DiskError, DiskFile, pages},
    epochs::EpochHistory,
    index::IndexEntry,
    segment,
};

/// Where the length field and the magic byte are in a header.
const LENGTH: Range<usize> = 8..12;
const MAGIC_AT: usize = 16;
/// The bytes of a batch that its length field does not count.
const LENGTH_EXCLUDES: u32 = 12;
const HEADER_BYTES: u64 = BatchHeader::BYTES as u64;

impl<D: Disk> Walk<D> {
    /// The boundary after the damaged batch at `at`. If that is lost among deleted batches, it is a
    /// later one, at most that of the batch with `log_start`. `until` is the next boundary that is
    /// known, and the result is not beyond it. Its checksum is right only if the header could be restored.
    pub(crate) fn after_damage(
        &mut self,
        at: IndexEntry,
        until: Option<IndexEntry>,
        log_start: Offset,
        epochs: &EpochHistory,
    ) -> Result<Option<IndexEntry>, DiskError> {
        let end = self.end_before(until);
        let fits = |next: &IndexEntry| {
            until.is_none_or(|until| {
                next.offset <= until.offset
                    && next.offset.cmp(&until.offset) == next.position.cmp(&until.position)
            })
        };
        // The log may start inside this batch, and so may the history.
        let epoch = epochs.epoch_at(at.offset.max(log_start)).unwrap_or(0);
        let mut found = self.end_of_damaged(at, until, epoch)?.filter(fits);
        if found.is_none() && at.offset < log_start {
            let search = at.position + 1..end;
            found =
                self.search(search, at.offset + 1..log_start + 1, |walk, position, offset| {
                    let from = IndexEntry { offset, position, ..at };
                    Ok(walk.leads_on(from, until)?.then_some(from))
                })?;
        }
        Ok(found)
    }

    fn end_before(&self, until: Option<IndexEntry>) -> u64 {
        until.map_or(self.end, |until| until.position.min(self.end))
    }

    /// Where a batch ends whose header is still readable: where its length field leads, if the next
    /// offset is there, its CRC is valid, or the later batches fill the space up to `until`. Otherwise
    /// at a position that has the next offset and makes its CRC valid.
    fn end_of_damaged(
        &mut self,
        at: IndexEntry,
        until: Option<IndexEntry>,
        epoch: LeaderEpoch,
    ) -> Result<Option<IndexEntry>, DiskError> {
        self.seek(at.position);
        let Some(mut bytes) = absent_if_damaged(self.header_bytes())? else { return Ok(None) };
        let length = u32::from_be_bytes(bytes[LENGTH].try_into().expect("it has four bytes"));
        bytes[MAGIC_AT] = 2;
        stamp(&mut bytes, at.offset, epoch);
        let ending_at = |position: u64| {
            let length = u32::try_from(position - at.position).expect("a batch is not that long");
            let mut restored = bytes;
            restored[LENGTH].copy_from_slice(&(length - LENGTH_EXCLUDES).to_be_bytes());
            restored
        };
        let shortest = ending_at(at.position + HEADER_BYTES);
        let Ok(header) = BatchHeader::parse(&shortest) else { return Ok(None) };
        let (offset, max_timestamp) =
            (header.next_offset(), at.max_timestamp.max(header.max_timestamp));
        let boundary = |position| {
            let chain = segment::chain(at.chain, &ending_at(position));
            IndexEntry { offset, position, chain, max_timestamp }
        };
        let has_crc = |walk: &mut Self, position: u64| {
            walk.seek(at.position);
            let length = usize::try_from(position - at.position).expect("a batch fits memory");
            let bytes = absent_if_damaged(walk.bytes(length))?;
            Ok(bytes.is_some_and(|it| crc32c(&it[BatchHeader::CRC_FROM..]) == header.crc))
        };
        let end = self.end_before(until);
        let ends = at.position + HEADER_BYTES..end.min(at.position + BATCH_BYTES_MAX as u64) + 1;
        let stated = at.position + u64::from(LENGTH_EXCLUDES) + u64::from(length);
        if ends.contains(&stated) {
            self.seek(stated);
            let next = absent_if_damaged(self.bytes(size_of::<Offset>()))?;
            if next.is_some_and(|next| *next == offset.to_be_bytes())
                || has_crc(self, stated)?
                || self.fills(boundary(stated), until)?
            {
                return Ok(Some(boundary(stated)));
            }
        }
        self.search(ends, offset..offset + 1, |walk, position, _| {
            Ok(has_crc(walk, position)?.then(|| boundary(position)))
        })
    }

    /// Whether the batches from `at` on have exactly the bytes and the number of offsets up to `until`.
    /// Their base offsets may be damaged.
    fn fills(&mut self, at: IndexEntry, until: Option<IndexEntry>) -> Result<bool, DiskError> {
        let Some(until) = until.filter(|until| at.position < until.position) else {
            return Ok(false);
        };
        let mut offset = at.offset;
        self.seek(at.position);
        while self.position < until.position {
            let Some(header) = absent_if_damaged(self.peek())?.flatten() else { break };
            offset += u64::from(header.last_offset_delta) + 1;
            self.skip(&header);
        }
        Ok((offset, self.position) == (until.offset, until.position))
    }

    /// Whether headers follow each other from `at` up to `until`, or else up to the unused space.
    fn leads_on(
        &mut self,
        mut at: IndexEntry,
        until: Option<IndexEntry>,
    ) -> Result<bool, DiskError> {
        self.seek(at.position);
        while until.is_none_or(|until| at.position < until.position) {
            let header = absent_if_damaged(self.peek())?.flatten();
            let Some(header) = header.filter(|header| header.base_offset == at.offset) else {
                break;
            };
            self.skip(&header);
            (at.offset, at.position) = (header.next_offset(), self.position);
        }
        if let Some(until) = until {
            return Ok((at.offset, at.position) == (until.offset, until.position));
        }
        let rest = usize::try_from(HEADER_BYTES.min(self.end - at.position)).expect("it is small");
        Ok(absent_if_damaged(self.bytes(rest))?.is_some_and(|rest| rest.iter().all(|it| *it == 0)))
    }

    /// The first result of `accept` for the positions that have a header with one of these base
    /// offsets. It skips unreadable pages.
    fn search(
        &mut self,
        positions: Range<u64>,
        offsets: Range<Offset>,
        mut accept: impl FnMut(&mut Self, u64, Offset) -> Result<Option<IndexEntry>, DiskError>,
    ) -> Result<Option<IndexEntry>, DiskError> {
        // The magic byte is rare enough to find the few positions that are worth parsing.
        let shift = MAGIC_AT as u64;
        let magic_bytes = positions.start + shift..(positions.end + shift).min(self.end);
        for page in pages(magic_bytes).filter(|page| !page.is_empty()) {
            match self.file.load(page.clone()) {
                Err(error) if error.is_unreadable() => continue,
                loaded => loaded?,
            }
            let bytes = self.file.file.slice(page.clone());
            for (position, _) in (page.start - shift..).zip(bytes).filter(|(_, byte)| *byte == 2) {
                self.seek(position);
                if let Some(header) = absent_if_damaged(self.peek())?.flatten()
                    && offsets.contains(&header.base_offset)
                    && let Some(found) = accept(self, position, header.base_offset)?
                {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

/// `None` for bytes that are no batch or cannot be read.
pub(crate) fn absent_if_damaged<T>(read: Result<T, WalkError>) -> Result<Option<T>, DiskError> {
    match read {
        Ok(found) => Ok(Some(found)),
        Err(WalkError::NoBatch) => Ok(None),
        Err(WalkError::Disk(error)) => Err(error),
    }
}
