//! Finds the records that can be delivered in batches from a log.
//!
//! Headers are enough for most batches. A batch is decompressed only for its keys, its delay headers, or
//! the offsets that compaction has left in it.
//!
//! Under a group's delay, a scan ends at the first batch that is not due, which costs no memory. A batch
//! that would hold up others because of its timestamp is read instead, and its records are delayed one by
//! one.

use std::{
    hash::{DefaultHasher, Hasher as _},
    ops::Range,
};

use bytes::Bytes;
use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchError, BatchHeader, Record},
    messages::AbortedRecords,
    queue::DELIVER_AT_HEADER,
};

/// A batch may hold up later ones for this long. The clocks of producers differ a little.
const SKEW_MS: TimestampMs = 1_000;

/// What to look for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanRequest {
    pub from: Offset,
    /// The scan ends early when it has found this many entries.
    pub(crate) entries_max: usize,
    /// Whether it looks for the keys of records that the queue knows already.
    pub(crate) is_repeated: bool,
    pub(crate) reads_keys: bool,
    pub(crate) reads_due_times: bool,
    /// The scan ends at a batch that is younger than this.
    pub(crate) delay_ms: u64,
    /// When the scan was requested.
    pub(crate) asked_ms: TimestampMs,
}

/// Whole batches from a log, beginning with the one that holds the first offset.
#[derive(Clone, Debug)]
pub struct Batches {
    pub bytes: Bytes,
    /// They are separate so that the bytes need not be paged in.
    pub headers: Vec<BatchHeader>,
    /// Transactions whose records do not count.
    pub aborted: Vec<AbortedRecords>,
}

/// Consecutive records with the same key and due time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub offsets: Range<Offset>,
    /// A hash. A collision only puts two keys in one order.
    pub(crate) key: Option<u64>,
    pub(crate) due_ms: Option<TimestampMs>,
}

/// The result of a scan. Offsets that it covers and does not list have nothing to deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    pub covered: Range<Offset>,
    pub found: Vec<Found>,
    /// The size of the covered batches.
    pub(crate) bytes: usize,
    /// When the batch after the covered ones is old enough.
    pub(crate) resumes_at_ms: Option<TimestampMs>,
    pub(crate) malformed_headers: u64,
}

impl Batches {
    pub fn new(bytes: Bytes, headers: Vec<BatchHeader>, aborted: Vec<AbortedRecords>) -> Self {
        Self { bytes, headers, aborted }
    }

    /// Each header with the position of its batch in the bytes.
    pub fn iter(&self) -> impl Iterator<Item = (&BatchHeader, Range<usize>)> {
        self.headers.iter().scan(0, |at, header| {
            *at += header.batch_bytes;
            Some((header, *at - header.batch_bytes..*at))
        })
    }

    fn has_records(&self, header: &BatchHeader) -> bool {
        let contains_it = |one: &AbortedRecords| {
            one.producer_id == header.producer_id
                && (one.first_offset..=one.last_offset).contains(&header.base_offset)
        };
        let is_aborted = header.is_transactional() && self.aborted.iter().any(contains_it);
        header.record_count > 0 && !header.is_control() && !is_aborted
    }
}

impl ScanRequest {
    /// Only finds out which offsets have a record.
    pub fn offsets_from(from: Offset) -> Self {
        let (is_repeated, reads_keys, reads_due_times) = (false, false, false);
        Self {
            from,
            entries_max: usize::MAX,
            is_repeated,
            reads_keys,
            reads_due_times,
            delay_ms: 0,
            asked_ms: 0,
        }
    }

    /// Whether [`Self::run`] reads more than headers, so that it may take long.
    pub fn reads_records(&self, batches: &Batches) -> bool {
        batches.headers.iter().any(|header| batches.has_records(header) && self.opens(header))
            || !self.dated_ahead(batches).is_empty()
    }

    /// The base offsets of the batches that are not due, and are dated ahead of the clock or of a later
    /// batch. In descending order.
    fn dated_ahead(&self, batches: &Batches) -> Vec<Offset> {
        let (mut found, mut earliest_ms) = (Vec::new(), self.asked_ms);
        let is_delayed = |header: &&BatchHeader| self.delay_ms > 0 && batches.has_records(header);
        for header in batches.headers.iter().rev().filter(is_delayed) {
            let is_due = self.due_ms(header.max_timestamp) <= self.asked_ms;
            if !is_due && header.max_timestamp > earliest_ms.saturating_add(SKEW_MS) {
                found.push(header.base_offset);
            }
            earliest_ms = earliest_ms.min(header.max_timestamp);
        }
        found
    }

    fn due_ms(&self, timestamp_ms: TimestampMs) -> TimestampMs {
        timestamp_ms.saturating_add_unsigned(self.delay_ms)
    }

    fn opens(&self, header: &BatchHeader) -> bool {
        self.reads_keys || self.reads_due_times || header.record_count <= header.last_offset_delta
    }

    /// Fails if a batch is malformed, or decompresses to more than `limit_bytes`.
    pub fn run(
        &self,
        batches: &Batches,
        wall_ms: TimestampMs,
        limit_bytes: usize,
    ) -> Result<Scan, BatchError> {
        let (covered, found) = (self.from..self.from, Vec::new());
        let mut scan = Scan { covered, found, bytes: 0, resumes_at_ms: None, malformed_headers: 0 };
        let mut dated_ahead = self.dated_ahead(batches);
        for (header, position) in batches.iter() {
            if batches.has_records(header) {
                let due_ms = self.due_ms(header.max_timestamp);
                let is_ahead = dated_ahead.pop_if(|it| *it == header.base_offset).is_some();
                if self.delay_ms > 0 && due_ms > wall_ms && !is_ahead {
                    scan.resumes_at_ms = Some(due_ms);
                    break;
                }
                if !self.opens(header) && !is_ahead {
                    let offsets = header.base_offset.max(self.from)..header.next_offset();
                    scan.push(Found { offsets, key: None, due_ms: None });
                } else {
                    let batch = Batch::parse(&mut batches.bytes.slice(position))?;
                    for record in batch.iter_records_within(limit_bytes)? {
                        let record = record?;
                        if scan.found.len() >= self.entries_max {
                            scan.covered.end = record.offset;
                            return Ok(scan);
                        }
                        self.add(&mut scan, &record, wall_ms);
                    }
                }
            }
            scan.covered.end = header.next_offset();
            scan.bytes += header.batch_bytes;
            if scan.found.len() >= self.entries_max {
                break;
            }
        }
        Ok(scan)
    }

    fn add(&self, scan: &mut Scan, record: &Record, wall_ms: TimestampMs) {
        if record.offset < self.from {
            return;
        }
        let key = record.key.as_deref().filter(|_| self.reads_keys).map(hash);
        let header = record.headers.iter().rfind(|header| header.key == DELIVER_AT_HEADER);
        let due_ms = header.filter(|_| self.reads_due_times).and_then(|header| {
            let text = header.value.as_deref().and_then(|value| str::from_utf8(value).ok());
            let due_ms = text.and_then(|text| text.parse::<TimestampMs>().ok());
            scan.malformed_headers += u64::from(due_ms.is_none());
            due_ms
        });
        let of_group = (self.delay_ms > 0).then(|| self.due_ms(record.timestamp_ms));
        let due_ms = due_ms.max(of_group).filter(|due_ms| *due_ms > wall_ms);
        scan.push(Found { offsets: record.offset..record.offset + 1, key, due_ms });
    }
}

impl Scan {
    /// Whether nothing could be read, as while records are downloaded from the bucket.
    pub fn is_empty(&self) -> bool {
        self.covered.is_empty() && self.resumes_at_ms.is_none()
    }

    fn push(&mut self, found: Found) {
        match self.found.last_mut() {
            // Records with keys stay apart, so that the number of entries bounds their memory.
            Some(last)
                if last.offsets.end == found.offsets.start
                    && (last.key, found.key, last.due_ms) == (None, None, found.due_ms) =>
            {
                last.offsets.end = found.offsets.end;
            }
            _ => self.found.push(found),
        }
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}
