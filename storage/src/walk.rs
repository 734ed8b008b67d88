//! Iterates over the batches of a segment file.
//!
//! Only [`Walk::intact`] verifies a batch. Everything else checks only that it lies within the file.

mod resume;

use std::sync::Arc;

use bytes::Bytes;
use tidemark_protocol::batch::{Batch, BatchError, BatchHeader};

pub(crate) use self::resume::absent_if_damaged;
use crate::{
    disk::{Disk, DiskError, DiskFile},
    index::IndexEntry,
    segment::{self, OpenFile},
};

/// Bytes that are mapped, and read from disk if necessary, at a time.
const WINDOW_BYTES: u64 = 256 << 10;

/// Why a walk cannot continue.
#[derive(Debug)]
pub(crate) enum WalkError {
    /// No valid batch starts here: zeros, garbage, unreadable bytes, or a batch that would reach
    /// beyond the end.
    NoBatch,
    Disk(DiskError),
}

impl From<DiskError> for WalkError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// A walk over the batches in `position..end` of a file.
#[derive(Debug)]
pub(crate) struct Walk<D: Disk> {
    file: Arc<OpenFile<D>>,
    position: u64,
    end: u64,
    window: Bytes,
    window_start: u64,
    /// Read bytes into memory before touching them, so that a read error is an error and not a
    /// signal.
    populate: bool,
    /// Below this position only the bytes that are needed are read, because a larger read failed.
    careful_until: u64,
    /// No window reaches beyond this position unless a batch does.
    window_end_max: u64,
    /// The last failure to read bytes that were needed.
    read_error: Option<DiskError>,
}

impl<D: Disk> Walk<D> {
    pub(crate) fn new(file: Arc<OpenFile<D>>, position: u64, end: u64, populate: bool) -> Self {
        // The file may have been cut by another program. That is damage, but the walk must stay
        // within the mapping.
        let end = end.min(file.file.len());
        Self {
            file,
            position,
            end,
            window: Bytes::new(),
            window_start: position,
            populate,
            careful_until: 0,
            window_end_max: end,
            read_error: None,
        }
    }

    /// The end position of the last read-ahead that failed, if any did.
    pub(crate) fn failed_read_ahead(&self) -> Option<u64> {
        (self.careful_until > 0).then_some(self.careful_until)
    }

    /// Keeps a walk that does not populate away from bytes that may not be in memory.
    pub(crate) fn within(self, window_end_max: u64) -> Self {
        Self { window_end_max: window_end_max.min(self.end), ..self }
    }

    /// The cause of the last [`WalkError::NoBatch`] that was due to unreadable bytes.
    pub(crate) fn take_read_error(&mut self) -> Option<DiskError> {
        self.read_error.take()
    }

    /// Where the next batch starts.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    pub(crate) fn seek(&mut self, position: u64) {
        self.position = position;
    }

    /// The header of the batch at the current position, without moving; `None` at the end.
    pub(crate) fn peek(&mut self) -> Result<Option<BatchHeader>, WalkError> {
        if self.position >= self.end {
            return Ok(None);
        }
        let header = BatchHeader::parse(&self.header_bytes()?)
            .map_err(|_: BatchError| WalkError::NoBatch)?;
        if self.position + header.batch_bytes as u64 > self.end {
            return Err(WalkError::NoBatch);
        }
        Ok(Some(header))
    }

    /// The batch at `at` and the boundary after it, if it has the expected offset and a valid CRC.
    /// That leaves only its leader epoch unverified.
    pub(crate) fn intact(
        &mut self,
        at: &IndexEntry,
    ) -> Result<Option<(BatchHeader, IndexEntry)>, DiskError> {
        self.seek(at.position);
        let mut verified = || {
            let header = self.peek()?.filter(|header| header.base_offset == at.offset);
            let header = header.ok_or(WalkError::NoBatch)?;
            self.batch(&header)?.verify_crc().map_err(|_: BatchError| WalkError::NoBatch)?;
            Ok((header, self.boundary_after(at, &header)?))
        };
        absent_if_damaged(verified())
    }

    /// Moves past the batch of this header, which [`Self::peek`] returned.
    pub(crate) fn skip(&mut self, header: &BatchHeader) {
        self.position += header.batch_bytes as u64;
    }

    /// Moves past the next batch and updates the boundary `at`. Returns `false` at the end.
    pub(crate) fn step(&mut self, at: &mut IndexEntry) -> Result<bool, WalkError> {
        let Some(header) = self.peek()? else { return Ok(false) };
        *at = self.boundary_after(at, &header)?;
        self.skip(&header);
        Ok(true)
    }

    /// The boundary after the batch of this header, which [`Self::peek`] returned.
    pub(crate) fn boundary_after(
        &mut self,
        at: &IndexEntry,
        header: &BatchHeader,
    ) -> Result<IndexEntry, WalkError> {
        Ok(IndexEntry {
            offset: header.next_offset(),
            position: at.position + header.batch_bytes as u64,
            chain: segment::chain(at.chain, &self.header_bytes()?),
            max_timestamp: at.max_timestamp.max(header.max_timestamp),
        })
    }

    /// A copy of the header at the current position. A truncation may be overwriting the original,
    /// and a field must not change after it was checked.
    fn header_bytes(&mut self) -> Result<[u8; BatchHeader::BYTES], WalkError> {
        self.bytes(BatchHeader::BYTES)?.first_chunk().copied().ok_or(WalkError::NoBatch)
    }

    /// The whole batch of this header, which [`Self::peek`] returned.
    pub(crate) fn batch(&mut self, header: &BatchHeader) -> Result<Batch, WalkError> {
        self.bytes(header.batch_bytes)?;
        let from = self.offset_in_window();
        let mut bytes = self.window.slice(from..from + header.batch_bytes);
        Batch::parse(&mut bytes).map_err(|_: BatchError| WalkError::NoBatch)
    }

    fn offset_in_window(&self) -> usize {
        usize::try_from(self.position - self.window_start).expect("a window fits memory")
    }

    /// Reads from the current position up to `end`, or only up to `needed` if there are unreadable
    /// bytes in between. Returns how far it has read.
    fn load(&mut self, needed: u64, end: u64) -> Result<u64, WalkError> {
        if self.position >= self.careful_until && end > needed {
            match self.file.load(self.position..end) {
                Err(error) if error.is_unreadable() => self.careful_until = end,
                loaded => return Ok(loaded.map(|()| end)?),
            }
        }
        match self.file.load(self.position..needed) {
            Err(error) if error.is_unreadable() => {
                self.read_error = Some(error);
                Err(WalkError::NoBatch)
            }
            loaded => Ok(loaded.map(|()| needed)?),
        }
    }

    /// `wanted` bytes at the current position.
    fn bytes(&mut self, wanted: usize) -> Result<&[u8], WalkError> {
        let until = self.position + wanted as u64;
        if until > self.end {
            return Err(WalkError::NoBatch);
        }
        let window_end = self.window_start + self.window.len() as u64;
        if self.position < self.window_start || until > window_end {
            let mut end = self.window_end_max.min(self.position + WINDOW_BYTES).max(until);
            if self.populate {
                end = self.load(until, end)?;
            }
            self.window = self.file.file.slice(self.position..end);
            self.window_start = self.position;
        }
        let from = self.offset_in_window();
        Ok(&self.window[from..from + wanted])
    }
}
