//! The search for the first record at or after a timestamp.
//!
//! Transaction markers do not count: a marker has the time of its commit, which may be far later than that of the
//! records after it.

use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchError, Record},
    limits::BATCH_DECOMPRESSED_BYTES_MAX,
};

use super::{
    AttemptError, LogReader,
    cold::{NextBatch, VerifyingWalk},
};
use crate::{disk::Disk, error::ReadError, index::IndexEntry};

impl<D: Disk> LogReader<D> {
    /// The offset and timestamp of the first record below `upper_bound` whose timestamp is at least
    /// `timestamp`. May read from disk.
    pub fn offset_for_timestamp(
        &self,
        timestamp: TimestampMs,
        upper_bound: Offset,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        let found = self.offset_for_timestamp_within(timestamp, upper_bound, usize::MAX)?;
        Ok(found.expect("a batch beyond the protocol's limit counts as corrupt"))
    }

    /// Like [`Self::offset_for_timestamp`]. Returns the inner error if the search would have to
    /// decompress a batch to more than `limit_bytes`.
    pub fn offset_for_timestamp_within(
        &self,
        timestamp: TimestampMs,
        upper_bound: Offset,
        limit_bytes: usize,
    ) -> Result<TimestampSearch, ReadError> {
        let found =
            self.attempt(|| self.try_offset_for_timestamp(timestamp, upper_bound, limit_bytes))?;
        // If quarantined offsets come right before the result, the record may be among them.
        let end = upper_bound.min(self.log_end_offset());
        if let Ok(hit) = &found
            && let Some(before) = hit.map_or(end, |(offset, _)| offset).checked_sub(1)
            && before >= self.log_start_offset()
        {
            self.sound_until(before)?;
        }
        Ok(found)
    }

    fn try_offset_for_timestamp(
        &self,
        timestamp: TimestampMs,
        upper_bound: Offset,
        limit_bytes: usize,
    ) -> Result<TimestampSearch, AttemptError> {
        let upper_bound = upper_bound.min(self.log_end_offset());
        let log_start = self.log_start_offset();
        // The cache comes first: its batches may move to the last segment meanwhile.
        let cached = self.shared.cache.batches();
        let search = |batch: &Batch| first_record(batch, timestamp, log_start, limit_bytes);
        let segments = self.shared.segments.load_full();
        for segment in segments.iter().take_while(|segment| segment.base < upper_bound) {
            if segment.max_timestamp() < timestamp {
                continue;
            }
            let before =
                |entry: &IndexEntry| entry.max_timestamp < timestamp || entry.offset <= log_start;
            let floor = self.load_and_floor(segment, before)?;
            let _index = segment.pin_older();
            let file = self.open(segment)?;
            let mut walk = VerifyingWalk::new(segment, &file, floor);
            let may_have =
                |next: &IndexEntry| next.max_timestamp >= timestamp && next.offset > log_start;
            while walk.at.offset < upper_bound {
                let from = walk.at;
                let batch = match walk.next(may_have)? {
                    NextBatch::End => break,
                    NextBatch::Batch(next) if !may_have(&next) => continue,
                    NextBatch::Batch(_) => walk.passed(from)?,
                    NextBatch::Damage => None,
                };
                let Some(batch) = batch else {
                    let wanted = walk.confirmed.offset.max(log_start);
                    return self.damage(segment, &file, walk.confirmed, wanted);
                };
                if batch.header.max_timestamp < timestamp {
                    continue;
                }
                // The record may be among quarantined offsets before the marker.
                if batch.header.is_control() && from.offset > log_start {
                    self.sound_until(from.offset - 1)?;
                }
                match search(&batch) {
                    Ok(None) => {}
                    Ok(hit) => return Ok(Ok(hit.filter(|(offset, _)| *offset < upper_bound))),
                    Err(error) if exceeds(&error, limit_bytes) => return Ok(Err(error)),
                    Err(_) => return self.quarantine(segment, from.offset..walk.at.offset),
                }
            }
        }
        for batch in cached.iter().filter(|batch| batch.header.max_timestamp >= timestamp) {
            let range = batch.header.base_offset..batch.header.next_offset();
            match search(batch) {
                Ok(None) => {}
                _ if range.start >= upper_bound => break,
                Ok(hit) => return Ok(Ok(hit.filter(|(offset, _)| *offset < upper_bound))),
                Err(error) if exceeds(&error, limit_bytes) => return Ok(Err(error)),
                Err(_) => return Err(ReadError::Corrupt { range }.into()),
            }
        }
        Ok(Ok(None))
    }
}

/// The offset and timestamp of the batch's first record at or after both `timestamp` and `log_start`.
fn first_record(
    batch: &Batch,
    timestamp: TimestampMs,
    log_start: Offset,
    limit_bytes: usize,
) -> TimestampSearch {
    if batch.header.is_control() {
        return Ok(None);
    }
    let is_before = |record: &Record| record.timestamp_ms < timestamp || record.offset < log_start;
    let mut records = batch.iter_records_within(limit_bytes)?;
    let hit = records.find(|record| !record.as_ref().is_ok_and(is_before)).transpose()?;
    Ok(hit.map(|record| (record.offset, record.timestamp_ms)))
}

/// Whether a batch failed only the caller's limit on decompression, and not the protocol's.
fn exceeds(error: &BatchError, limit_bytes: usize) -> bool {
    error.exceeds_decompression_limit() && limit_bytes < BATCH_DECOMPRESSED_BYTES_MAX
}

type TimestampSearch = Result<Option<(Offset, TimestampMs)>, BatchError>;
