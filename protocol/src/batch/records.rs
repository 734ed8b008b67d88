//! Iterates over the records of a batch as slices.
//!
//! Decoding stops at the first malformed record. [`super::validate`] checks whether a whole batch
//! may be appended.
#![expect(
    clippy::inline_always,
    reason = "the broker needs few of the fields that a call would return"
)]

use std::ops::Range;

use bytes::Bytes;

use super::{Batch, BatchError, Compression, TimestampType, varint};
use crate::{Offset, TimestampMs, limits};

/// A record as a consumer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: Offset,
    pub timestamp_ms: TimestampMs,
    pub key: Option<Bytes>,
    /// `None` is a tombstone in compacted topics.
    pub value: Option<Bytes>,
    pub headers: Vec<RecordHeader>,
}

/// A named value beside a record. Names may repeat.
///
/// Kafka's clients may send any bytes for a name. What is not UTF-8 is replaced here, as in Kafka's
/// Java client; [`Records::raw_headers`] has the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    pub key: String,
    pub value: Option<Bytes>,
}

/// The records of one batch in order of offset. After an error it ends.
#[derive(Debug)]
pub struct Records {
    bytes: Bytes,
    at: usize,
    index: u32,
    left: u32,
    base_offset: Offset,
    last_offset_delta: u32,
    next_offset_delta: u32,
    base_timestamp: TimestampMs,
    /// The timestamp of all records, if the broker has set it.
    append_timestamp: Option<TimestampMs>,
    /// Those of the record that came last.
    headers: Range<usize>,
}

impl Records {
    pub(super) fn new(batch: &Batch, limit_bytes: usize) -> Result<Self, BatchError> {
        let header = &batch.header;
        Ok(Self {
            bytes: decompressed(batch, limit_bytes)?,
            at: 0,
            index: 0,
            left: header.record_count,
            base_offset: header.base_offset,
            last_offset_delta: header.last_offset_delta,
            next_offset_delta: 0,
            base_timestamp: header.base_timestamp,
            append_timestamp: match header.timestamp_type() {
                TimestampType::Create => None,
                TimestampType::LogAppend => Some(header.max_timestamp),
            },
            headers: 0..0,
        })
    }

    /// The headers of the record that came last, as they are in the batch, without their number.
    /// They can be copied into another batch as they are.
    pub fn raw_headers(&self) -> Bytes {
        self.bytes.slice(self.headers.clone())
    }

    fn decode(&mut self) -> Result<Record, &'static str> {
        let mut rest = &self.bytes[self.at..];
        let fields = Fields::read(&mut rest)?;
        self.at = self.bytes.len() - rest.len();
        if fields.offset_delta < self.next_offset_delta
            || fields.offset_delta > self.last_offset_delta
        {
            return Err("its offset is out of order or outside the batch");
        }
        self.next_offset_delta = fields.offset_delta + 1;
        let timestamp_ms = match self.append_timestamp {
            Some(timestamp_ms) => timestamp_ms,
            None => self
                .base_timestamp
                .checked_add(fields.timestamp_delta)
                .ok_or("its timestamp overflows")?,
        };
        // `Bytes::slice_ref` does the same, and makes reading a quarter slower.
        let slice = |part: Option<&[u8]>| {
            let start = part?.as_ptr().addr() - self.bytes.as_ptr().addr();
            Some(self.bytes.slice(start..start + part?.len()))
        };
        let mut headers = Vec::with_capacity(fields.header_count);
        let mut unread = fields.headers;
        for _ in 0..fields.header_count {
            let (key, value) = read_header(&mut unread)?;
            let key = String::from_utf8_lossy(key).into_owned();
            headers.push(RecordHeader { key, value: slice(value) });
        }
        self.headers = self.at - fields.headers.len()..self.at;
        Ok(Record {
            offset: self.base_offset + u64::from(fields.offset_delta),
            timestamp_ms,
            key: slice(fields.key),
            value: slice(fields.value),
            headers,
        })
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            let surplus = self.at < self.bytes.len();
            self.at = self.bytes.len();
            return surplus.then_some(Err(BatchError::Tail("bytes are left over")));
        }
        self.left -= 1;
        let index = self.index;
        self.index += 1;
        let record = self.decode().map_err(|reason| BatchError::Record { index, reason });
        if record.is_err() {
            (self.left, self.at) = (0, self.bytes.len());
        }
        Some(record)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // A record takes at least seven bytes, so a false count reserves little.
        let possible = (self.bytes.len() - self.at) / RECORD_BYTES_MIN;
        ((self.left as usize).min(possible), None)
    }
}

/// Length, attributes, two deltas, two lengths, header count: one byte each.
const RECORD_BYTES_MIN: usize = 7;

/// The records' bytes: the batch's own, or what they decompress to within `limit_bytes` and the protocol's limit.
pub(super) fn decompressed(batch: &Batch, limit_bytes: usize) -> Result<Bytes, BatchError> {
    let bytes = batch.record_bytes();
    match batch.header.compression() {
        Compression::None => Ok(bytes),
        codec => {
            let limit_bytes = limit_bytes.min(limits::BATCH_DECOMPRESSED_BYTES_MAX);
            Ok(codec.decompress(&bytes, limit_bytes)?.into())
        }
    }
}

/// The parts of one record. Its headers have been checked.
pub(super) struct Fields<'a> {
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: u32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    header_count: usize,
    headers: &'a [u8],
}

/// The contents of a record, borrowed from its batch.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RecordParts<'a> {
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    headers: &'a [u8],
}

impl<'a> RecordParts<'a> {
    /// The value of the last header with this name.
    #[inline]
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        let mut unread = self.headers;
        let headers = std::iter::from_fn(|| read_header(&mut unread).ok());
        headers.filter(|(key, _)| *key == name.as_bytes()).last()?.1
    }
}

impl<'a> Fields<'a> {
    #[inline]
    pub(super) fn parts(&self) -> RecordParts<'a> {
        RecordParts { key: self.key, value: self.value, headers: self.headers }
    }

    /// Takes a record from the front.
    #[inline(always)]
    pub(super) fn read(records: &mut &'a [u8]) -> Result<Self, &'static str> {
        let body_bytes = varint::read_i32(records).ok_or("its length is malformed")?;
        let body_bytes = usize::try_from(body_bytes).map_err(|_| "its length is negative")?;
        let body = records.split_off(..body_bytes).ok_or("it is longer than the batch")?;
        // One byte of attributes, none of them in use.
        let (_, mut rest) = body.split_first().ok_or("it is empty")?;
        let rest = &mut rest;
        let timestamp_delta = varint::read_long(rest).ok_or("its timestamp delta is malformed")?;
        let offset_delta = varint::read_i32(rest)
            .and_then(|delta| u32::try_from(delta).ok())
            .ok_or("its offset delta is malformed")?;
        let key = read_part(rest).ok_or("its key is malformed")?;
        let value = read_part(rest).ok_or("its value is malformed")?;
        let header_count = varint::read_i32(rest)
            .and_then(|count| usize::try_from(count).ok())
            .ok_or("its header count is malformed")?;
        if header_count > limits::RECORD_HEADERS_MAX {
            return Err("it has too many headers");
        }
        let headers = *rest;
        for _ in 0..header_count {
            read_header(rest)?;
        }
        if !rest.is_empty() {
            return Err("its fields do not fill its length");
        }
        Ok(Self { timestamp_delta, offset_delta, key, value, header_count, headers })
    }
}

/// A length and as many bytes, or -1 and none. The outer `None`: malformed.
#[inline(always)]
#[expect(clippy::option_option, reason = "malformed, absent and present are three things")]
fn read_part<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match varint::read_i32(bytes)? {
        -1 => Some(None),
        length => bytes.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

#[inline(always)]
fn read_header<'a>(bytes: &mut &'a [u8]) -> Result<(&'a [u8], Option<&'a [u8]>), &'static str> {
    let key = read_part(bytes).flatten().ok_or("the key of a header is malformed")?;
    let value = read_part(bytes).ok_or("the value of a header is malformed")?;
    Ok((key, value))
}
