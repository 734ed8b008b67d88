//! The read path: returns whole batches as slices of the mapped file.
//!
//! A reader holds no lock while it waits for the disk. It loads the log end before the segment
//! list, so that the list covers the end. If a truncation happens in between, the segment is no
//! longer in the list, and the read is retried.
//!
//! Bytes are *hot* if this process has recently written or verified them and the kernel reports
//! them as resident. They are served after checking only a few headers. All other bytes are *cold*:
//! they are first read into memory, so that an I/O error is an error and not a signal, and are
//! verified (CRC, contiguity, checksum chain) before they are served. Corrupt or unreadable bytes are
//! quarantined: recorded, rejected from then on, and never deleted by a read.

mod cached;
mod cold;
mod damage;
mod hot;
mod scrub;
mod search;
mod survey;

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use tidemark_protocol::{Offset, TimestampMs, batch::batches, ids::NO_TIMESTAMP};

pub(super) use self::damage::cause;
pub use self::scrub::Scrubbed;
use super::{Shared, external_timestamp, quarantine};
use crate::{
    disk::{BatchStart, Disk, DiskFile, FileSlice, Tally},
    error::ReadError,
    index::IndexEntry,
    segment::{OpenFile, Segment},
};

/// A read is retried after a concurrent truncation or deletion, and fails after this many attempts.
const ATTEMPTS_MAX: usize = 8;
/// Maximum number of emptied segments that one consumer read skips.
const EMPTIED_MAX: usize = 1000;

/// Whether a read may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Residency {
    /// Serve only data that is known to be in memory. Never blocks.
    Hot,
    /// Read from disk if necessary, and verify the data.
    Any,
}

/// The result of a read. The bytes are in memory; a [`FileSlice`] also refers to their file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadOutcome<B = Bytes> {
    /// Consecutive whole batches. Empty if there is nothing below the upper bound yet.
    Batches {
        bytes: B,
        /// Where the next read continues.
        next_offset: Offset,
    },
    /// The batches may not be in memory: read again with [`Residency::Any`], on a thread that may
    /// block.
    Cold,
}

impl From<ReadOutcome<FileSlice>> for ReadOutcome {
    fn from(outcome: ReadOutcome<FileSlice>) -> Self {
        match outcome {
            ReadOutcome::Batches { bytes, next_offset } => {
                Self::Batches { bytes: bytes.into(), next_offset }
            }
            ReadOutcome::Cold => Self::Cold,
        }
    }
}

/// A reader of a log. It is cheap to clone and can be used on any thread. It stays usable after the
/// log was deleted, but then finds no batches.
#[derive(Debug)]
pub struct LogReader<D: Disk> {
    pub(super) shared: Arc<Shared<D>>,
}

impl<D: Disk> Clone for LogReader<D> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

/// Why an attempt to read failed.
enum AttemptError {
    Failed(ReadError),
    /// The log changed during the read, which must start again.
    Changed,
}

impl<E: Into<ReadError>> From<E> for AttemptError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The arguments of a read.
#[derive(Clone, Copy)]
struct ReadRequest {
    offset: Offset,
    upper_bound: Offset,
    max_bytes: u64,
    residency: Residency,
}

impl<D: Disk> LogReader<D> {
    pub(super) fn new(shared: Arc<Shared<D>>) -> Self {
        Self { shared }
    }

    /// Offset of the oldest readable record.
    pub fn log_start_offset(&self) -> Offset {
        self.shared.log_start.load(Ordering::Acquire)
    }

    /// See [`super::Log::removals_end`]. Call it after a read, so that it covers the batches that
    /// were read.
    pub fn removals_end(&self) -> Offset {
        self.shared.removals_end.load(Ordering::Acquire)
    }

    /// Offset after the last record.
    pub fn log_end_offset(&self) -> Offset {
        self.shared.log_end.load(Ordering::Acquire)
    }

    /// All records below this offset are durable.
    pub fn flushed_offset(&self) -> Offset {
        self.shared.flushed.load(Ordering::Acquire)
    }

    /// Bytes of batches in the log.
    pub fn size_bytes(&self) -> u64 {
        self.shared.size_bytes()
    }

    pub fn segment_count(&self) -> usize {
        self.shared.segments.load().len()
    }

    /// Whether raising the log start to `offset` would delete a segment.
    pub fn has_segment_below(&self, offset: Offset) -> bool {
        let segments = self.shared.segments.load();
        let first_end = segments.get(1).map_or(self.log_end_offset(), |second| second.base);
        !segments.is_empty() && first_end <= offset
    }

    /// Newest timestamp in the log, [`NO_TIMESTAMP`] when there is none.
    pub fn max_timestamp_ms(&self) -> TimestampMs {
        // The cache comes first: its batches may move to the last segment meanwhile.
        let cached = self.shared.cache.max_timestamp();
        let segments = self.shared.segments.load();
        segments
            .iter()
            .map(|segment| segment.max_timestamp())
            .chain(cached)
            .max()
            .map_or(NO_TIMESTAMP, external_timestamp)
    }

    /// The offset ranges that are known to be corrupt, in order.
    pub fn quarantined(&self) -> Arc<Vec<Range<Offset>>> {
        self.shared.quarantine.load_full()
    }

    /// See [`super::Log::damaged_from`].
    pub fn damaged_from(&self) -> Option<Offset> {
        self.shared.damaged_from()
    }

    /// Reads whole batches, beginning with the one that contains `offset`, or that follows it after
    /// compaction. All of them end at or below `upper_bound`, and they have at most `max_bytes`,
    /// except that a single batch may be larger.
    ///
    /// The first batch may begin before `offset`. `offset` may be the log end. Beyond that, or
    /// below the log start, the read fails with [`ReadError::OutOfRange`].
    pub fn read(
        &self,
        offset: Offset,
        upper_bound: Offset,
        max_bytes: usize,
        residency: Residency,
    ) -> Result<ReadOutcome, ReadError> {
        self.slice(offset, upper_bound, max_bytes, residency).map(Into::into)
    }

    /// Like [`Self::read`], for bytes that can also be sent from the file.
    pub fn slice(
        &self,
        offset: Offset,
        upper_bound: Offset,
        max_bytes: usize,
        residency: Residency,
    ) -> Result<ReadOutcome<FileSlice>, ReadError> {
        let request = ReadRequest { offset, upper_bound, max_bytes: max_bytes as u64, residency };
        self.attempt(|| self.try_read(request))
    }

    /// Like [`Self::read`], for consumers: skips batches that compaction has emptied, as long as
    /// records follow.
    ///
    /// Each emptied segment is one batch without records. librdkafka interprets a response with no
    /// record at or after its offset as a batch that is too large to fetch, and gives up after ten.
    pub fn read_records(
        &self,
        offset: Offset,
        upper_bound: Offset,
        max_bytes: usize,
        residency: Residency,
    ) -> Result<ReadOutcome, ReadError> {
        self.slice_records(offset, upper_bound, max_bytes, residency).map(Into::into)
    }

    /// Like [`Self::read_records`], for bytes that can also be sent from the file.
    pub fn slice_records(
        &self,
        offset: Offset,
        upper_bound: Offset,
        max_bytes: usize,
        residency: Residency,
    ) -> Result<ReadOutcome<FileSlice>, ReadError> {
        let mut outcome = self.slice(offset, upper_bound, max_bytes, residency)?;
        for _ in 0..EMPTIED_MAX {
            let ReadOutcome::Batches { bytes, next_offset } = &outcome else { break };
            if bytes.is_empty() || *next_offset >= upper_bound || has_record(bytes.bytes(), offset)
            {
                break;
            }
            match self.slice(*next_offset, upper_bound, max_bytes, residency) {
                Ok(ReadOutcome::Batches { bytes, .. }) if bytes.is_empty() => break,
                Ok(next) => outcome = next,
                // The consumer's next read starts there and reports the error.
                Err(_) => break,
            }
        }
        Ok(outcome)
    }

    /// Makes the next read at `offset` verify its batches even if they are in memory. For batches
    /// that a receiver has found corrupt.
    pub fn verify_again(&self, offset: Offset) {
        let segments = self.shared.segments.load();
        let following = segments.partition_point(|segment| segment.base <= offset);
        let segment = following.checked_sub(1).map(|index| &segments[index]);
        if let Some(file) = segment.and_then(|segment| segment.open_file()) {
            file.forget(0..u64::MAX);
        }
    }

    fn attempt<T>(
        &self,
        mut read: impl FnMut() -> Result<T, AttemptError>,
    ) -> Result<T, ReadError> {
        for _ in 1..ATTEMPTS_MAX {
            match read() {
                Ok(answer) => return Ok(answer),
                Err(AttemptError::Failed(error)) => return Err(error),
                Err(AttemptError::Changed) => {}
            }
        }
        match read() {
            Ok(answer) => Ok(answer),
            Err(AttemptError::Failed(error)) => Err(error),
            // Every attempt raced with a deletion of the requested records.
            Err(AttemptError::Changed) => Err(self.out_of_range(self.log_start_offset())),
        }
    }

    fn out_of_range(&self, offset: Offset) -> ReadError {
        let range = self.log_start_offset()..self.log_end_offset();
        ReadError::OutOfRange { offset, range }
    }

    fn try_read(&self, request: ReadRequest) -> Result<ReadOutcome<FileSlice>, AttemptError> {
        let log_end = self.log_end_offset();
        if request.offset > log_end || request.offset < self.log_start_offset() {
            return Err(self.out_of_range(request.offset).into());
        }
        let nothing = nothing(request);
        let upper_bound = request.upper_bound.min(log_end);
        if request.offset >= upper_bound {
            return Ok(nothing);
        }
        let mut request = ReadRequest { upper_bound, ..request };
        if let Some(outcome) = self.read_cached(request)? {
            return Ok(outcome);
        }
        let segments = self.shared.segments.load_full();
        let first = segments.partition_point(|segment| segment.base <= request.offset);
        if first == 0 {
            // The oldest segments are missing, and must not be skipped.
            self.sound_until(request.offset)?;
        }
        for segment in &segments[first.saturating_sub(1)..] {
            if segment.base >= upper_bound {
                break;
            }
            // Compaction may have removed the requested offset and everything after it in its
            // segment.
            request.offset = request.offset.max(segment.base);
            request.upper_bound = self.sound_until(request.offset)?.min(upper_bound);
            if let Some(outcome) = self.read_segment(segment, request)? {
                return Ok(self.continue_in_cache(outcome, request));
            }
        }
        Ok(nothing)
    }

    /// Reads from one segment. `None` if it has nothing at or after the offset.
    fn read_segment(
        &self,
        segment: &Arc<Segment<D>>,
        request: ReadRequest,
    ) -> Result<Option<ReadOutcome<FileSlice>>, AttemptError> {
        let before = |entry: &IndexEntry| entry.offset <= request.offset;
        if request.residency == Residency::Hot {
            let Some(file) = segment.open_file() else { return Ok(Some(ReadOutcome::Cold)) };
            let Some(floor) = segment.floor(before) else { return Ok(Some(ReadOutcome::Cold)) };
            return Ok(hot::read(segment, &file, floor, request)?);
        }
        let floor = match segment.floor(before) {
            Some(floor) => floor,
            None => self.load_and_floor(segment, before)?,
        };
        let _index = segment.pin_older();
        let file = self.open(segment)?;
        match hot::read(segment, &file, floor, request)? {
            Some(ReadOutcome::Cold) => self.read_cold(segment, &file, floor, request),
            found => Ok(found),
        }
    }

    fn open(&self, segment: &Arc<Segment<D>>) -> Result<Arc<OpenFile<D>>, AttemptError> {
        segment.file().or_else(|error| self.cannot_open(segment, error))
    }

    fn load_and_floor(
        &self,
        segment: &Arc<Segment<D>>,
        before: impl Fn(&IndexEntry) -> bool,
    ) -> Result<IndexEntry, AttemptError> {
        let older = self.older_index(segment).or_else(|error| self.cannot_open(segment, error))?;
        Ok(segment.floor_in(&older, before))
    }

    pub(super) fn is_listed(&self, segment: &Arc<Segment<D>>) -> bool {
        self.shared.segments.load().iter().any(|listed| Arc::ptr_eq(listed, segment))
    }

    /// The first offset after `offset` that is known to be corrupt. Fails if `offset` itself is.
    fn sound_until(&self, offset: Offset) -> Result<Offset, ReadError> {
        let quarantine = self.shared.quarantine.load();
        match quarantine.iter().find(|range| range.end > offset) {
            Some(range) if range.start <= offset => {
                Err(ReadError::Corrupt { range: range.clone() })
            }
            Some(range) => Ok(range.start),
            None => Ok(Offset::MAX),
        }
    }

    /// All ranges that are known to be corrupt on disk, including those that memory still has.
    pub fn ranges_to_repair(&self) -> Vec<Range<Offset>> {
        quarantine::all(&self.shared)
    }

    /// Deletes the temporary files of a [`super::RepairJob`] that was not installed.
    pub fn discard_repair(&self) {
        super::repair::discard(&self.shared);
    }
}

/// The result if there is nothing to serve at the requested offset.
fn nothing(request: ReadRequest) -> ReadOutcome<FileSlice> {
    ReadOutcome::Batches { bytes: FileSlice::default(), next_offset: request.offset }
}

/// A compacted batch that decompresses to more than this is served without inspecting its records.
const GAP_CHECK_BYTES_MAX: usize = 16 << 20;

/// Whether one of the batches has a record at or after `offset`.
fn has_record(bytes: &Bytes, offset: Offset) -> bool {
    batches(bytes.clone()).any(|batch| {
        // Serve an undecodable batch, so that the reader sees the error.
        let Ok(batch) = batch else { return true };
        let header = &batch.header;
        let (base, count) = (header.base_offset, u64::from(header.record_count));
        if count == 0 || base >= offset || base + count == header.next_offset() {
            return count > 0;
        }
        let Ok(mut records) = batch.iter_records_within(GAP_CHECK_BYTES_MAX) else { return true };
        records.any(|record| record.is_ok_and(|record| record.offset >= offset))
    })
}

/// The batches from `start` to the position `end`, if there are any.
fn answer<D: Disk>(
    segment: &Segment<D>,
    file: &Arc<OpenFile<D>>,
    start: Option<BatchStart>,
    end: u64,
    next_offset: Offset,
    tally: Option<Tally>,
) -> Option<ReadOutcome<FileSlice>> {
    let start = start.filter(|start| start.position < end)?;
    debug_assert!(end <= segment.end());
    let bytes = file.file.file_slice(start.position..end).of_batches(file, start, tally);
    Some(ReadOutcome::Batches { bytes, next_offset })
}
