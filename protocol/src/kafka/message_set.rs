//! Message sets, the format that preceded record batches: magic 0, and magic 1, which adds
//! timestamps.
//!
//! Producers write them with Produce below version 3, and consumers that use Fetch below version 4
//! can read nothing else. Logs store only record batches, so this module converts in both
//! directions.

mod stored;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use twox_hash::XxHash32;

pub use self::stored::stored_to_batch;
use crate::{
    Offset, TimestampMs,
    batch::{Batch, BatchBuilder, BatchError, Compression, Record, TimestampType, batches},
    compression::CompressionError,
    ids::NO_TIMESTAMP,
    limits,
};

/// Offset and length in front of every message.
const ENTRY_BYTES: usize = 12;
/// Where the magic number is, in a message set as in a record batch.
const MAGIC_AT: usize = 16;
/// CRC, magic, attributes, and the lengths of key and value.
const MESSAGE_BYTES_MIN: usize = 14;
/// The magic number that brings timestamps.
const WITH_TIMESTAMP: u8 = 1;
const RECORD_BATCH: u8 = 2;
const CODEC_BITS: u8 = 0b111;
const APPEND_TIME_BIT: u8 = 0b1000;
/// The magic number, the flags, and the block size of an LZ4 frame.
const LZ4_HEAD_BYTES: usize = 6;
const LZ4_SIZE_FLAG: u8 = 0b1000;

/// A record batch with the messages of `set`, in the codec that they came in. What is a record batch
/// already stays as it is. Fails if the compressed messages together decompress to more than
/// `limit_bytes`.
pub fn to_batch(set: Bytes, limit_bytes: usize) -> Result<Bytes, BatchError> {
    if set.is_empty() || set.get(MAGIC_AT) == Some(&RECORD_BATCH) {
        return Ok(set);
    }
    let mut codec = Compression::None;
    for message in Messages::of(set.clone()) {
        codec = Some(message?.codec).filter(|it| *it != Compression::None).unwrap_or(codec);
    }
    let mut builder = BatchBuilder::new(codec);
    let mut push = |message: &Message| {
        builder.push(message.timestamp_ms, message.key.as_deref(), message.value.as_deref(), &[]);
    };
    let limit_bytes = limit_bytes.min(limits::BATCH_DECOMPRESSED_BYTES_MAX);
    let mut left_bytes = limit_bytes;
    for message in Messages::of(set) {
        let message = message?;
        if message.codec == Compression::None {
            push(&message);
            continue;
        }
        let unpacked = message.unpacked(left_bytes).map_err(|error| {
            let whole = CompressionError::TooLarge { codec: message.codec, limit_bytes };
            if error.exceeds_decompression_limit() { whole.into() } else { error }
        })?;
        left_bytes -= unpacked.len();
        for inner in Messages::of(unpacked) {
            let inner = inner?;
            if inner.codec != Compression::None {
                return Err(inner.refused("it is compressed twice"));
            }
            push(&inner);
        }
    }
    builder.build()
}

/// One message, with its CRC checked.
struct Message {
    index: u32,
    /// Meaningless in a producer's request.
    offset: u64,
    magic: u8,
    codec: Compression,
    is_append_time: bool,
    timestamp_ms: TimestampMs,
    key: Option<Bytes>,
    value: Option<Bytes>,
}

impl Message {
    fn refused(&self, reason: &'static str) -> BatchError {
        BatchError::Record { index: self.index, reason }
    }

    /// The message set that a compressed message holds.
    fn unpacked(&self, limit_bytes: usize) -> Result<Bytes, BatchError> {
        let packed =
            self.value.clone().ok_or_else(|| self.refused("it is compressed, and empty"))?;
        let packed = if self.codec == Compression::Lz4 && self.magic < WITH_TIMESTAMP {
            with_right_checksum(&packed)
        } else {
            packed
        };
        Ok(self.codec.decompress(&packed, limit_bytes)?.into())
    }
}

/// Clients that write magic 0 compute the checksum of an LZ4 frame's header over too many bytes
/// (KAFKA-3160).
fn with_right_checksum(frame: &Bytes) -> Bytes {
    let size_bytes =
        if frame.get(4).is_some_and(|flags| flags & LZ4_SIZE_FLAG != 0) { 8 } else { 0 };
    let checksum_at = LZ4_HEAD_BYTES + size_bytes;
    if frame.len() <= checksum_at {
        return frame.clone();
    }
    let mut mended = BytesMut::from(&frame[..]);
    let [_, checksum, ..] = XxHash32::oneshot(0, &frame[4..checksum_at]).to_le_bytes();
    mended[checksum_at] = checksum;
    mended.freeze()
}

/// The messages of a set. After an error it ends.
struct Messages {
    left: Bytes,
    index: u32,
}

impl Iterator for Messages {
    type Item = Result<Message, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left.is_empty() {
            return None;
        }
        let read = self.read();
        self.index += 1;
        if read.is_err() {
            self.left.clear();
        }
        Some(read)
    }
}

impl Messages {
    fn of(set: Bytes) -> Self {
        Self { left: set, index: 0 }
    }

    fn read(&mut self) -> Result<Message, BatchError> {
        let index = self.index;
        let refused = |reason| BatchError::Record { index, reason };
        if self.left.len() < ENTRY_BYTES {
            return Err(refused("its length is truncated"));
        }
        let offset = self.left.get_u64();
        let length = usize::try_from(self.left.get_i32()).ok();
        let length = length.filter(|length| (MESSAGE_BYTES_MIN..=self.left.len()).contains(length));
        let mut body = self.left.split_to(length.ok_or_else(|| refused("its length is wrong"))?);
        let stored = body.get_u32();
        let computed = crc32fast::hash(&body);
        if stored != computed {
            return Err(BatchError::Crc { stored, computed });
        }
        let magic = body.get_u8();
        if magic > WITH_TIMESTAMP {
            return Err(refused("its magic is neither 0 nor 1"));
        }
        let attributes = body.get_u8();
        let codec = Compression::from_code(attributes & CODEC_BITS);
        let codec = codec.filter(|codec| *codec != Compression::Zstd);
        let codec = codec.ok_or_else(|| refused("its codec is unknown"))?;
        let mut timestamp_ms = NO_TIMESTAMP;
        if magic >= WITH_TIMESTAMP {
            timestamp_ms = body.try_get_i64().map_err(|_short| refused("it has no timestamp"))?;
        }
        let key = read_bytes(&mut body).ok_or_else(|| refused("its key is malformed"))?;
        let value = read_bytes(&mut body).ok_or_else(|| refused("its value is malformed"))?;
        if !body.is_empty() {
            return Err(refused("its fields do not fill its length"));
        }
        let is_append_time = magic >= WITH_TIMESTAMP && attributes & APPEND_TIME_BIT != 0;
        Ok(Message { index, offset, magic, codec, is_append_time, timestamp_ms, key, value })
    }
}

/// A length and as many bytes, or -1 and none. The outer `None`: malformed.
#[expect(clippy::option_option, reason = "malformed, absent and present are three things")]
fn read_bytes(body: &mut Bytes) -> Option<Option<Bytes>> {
    let length = body.try_get_i32().ok()?;
    if length == -1 {
        return Some(None);
    }
    let length = usize::try_from(length).ok().filter(|length| *length <= body.len())?;
    Some(Some(body.split_to(length)))
}

/// What [`to_set`] has made of record batches.
#[derive(Debug, PartialEq, Eq)]
pub struct Converted {
    /// The messages, not compressed. Empty when the batches hold none at or behind the offset that
    /// was asked for.
    pub set: Bytes,
    /// The offset behind the last batch that was read.
    pub next: Offset,
}

/// The memory that [`to_set`] may use.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Bounds {
    /// The size that the consumer asked for. The first message may exceed it.
    pub bytes_max: usize,
    /// The size that the set never exceeds.
    pub room_bytes: usize,
    /// Most bytes that one batch may decompress to.
    pub decompressed_bytes_max: usize,
}

impl Bounds {
    /// Converts everything. Only for input that is trusted.
    pub const UNLIMITED: Self =
        Self { bytes_max: usize::MAX, room_bytes: usize::MAX, decompressed_bytes_max: usize::MAX };

    pub fn new(bytes_max: usize, room_bytes: usize, decompressed_bytes_max: usize) -> Self {
        Self { bytes_max, room_bytes, decompressed_bytes_max }
    }
}

/// Why [`to_set`] returns no message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotConverted {
    #[error("the first message needs {message_bytes} bytes")]
    NoRoom { message_bytes: usize },
    #[error(transparent)]
    Batch(#[from] BatchError),
}

/// A message set with the records of `records` from offset `from` on: all of them, or as many as fill
/// [`Bounds::bytes_max`], and one at least. Marks of transactions and the records' headers are left
/// out: there is no place for them.
pub fn to_set(
    records: Bytes,
    magic: u8,
    from: Offset,
    bounds: Bounds,
) -> Result<Converted, NotConverted> {
    let (mut set, mut next) = (Vec::new(), from);
    'batches: for batch in batches(records) {
        let batch = batch?;
        next = batch.header.next_offset().max(next);
        if batch.header.is_control() || batch.header.last_offset() < from {
            continue;
        }
        for record in batch.iter_records_within(bounds.decompressed_bytes_max)? {
            let record = record?;
            if record.offset < from {
                continue;
            }
            let message_bytes = message_bytes(&record);
            if set.is_empty() && message_bytes > bounds.room_bytes {
                return Err(NotConverted::NoRoom { message_bytes });
            }
            if !set.is_empty()
                && set.len() + message_bytes > bounds.bytes_max.min(bounds.room_bytes)
            {
                break 'batches;
            }
            set.reserve(message_bytes);
            put(&mut set, magic, &batch, &record);
        }
    }
    Ok(Converted { set: set.into_boxed_slice().into(), next })
}

/// With the timestamp that magic 1 has.
fn message_bytes(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    ENTRY_BYTES
        + MESSAGE_BYTES_MIN
        + size_of::<TimestampMs>()
        + length(&record.key)
        + length(&record.value)
}

fn put(set: &mut Vec<u8>, magic: u8, batch: &Batch, record: &Record) {
    set.put_u64(record.offset);
    let length_at = set.len();
    set.put_i32(0);
    set.put_u32(0);
    let checked_from = set.len();
    set.put_u8(magic);
    if magic >= WITH_TIMESTAMP {
        let is_append_time = batch.header.timestamp_type() == TimestampType::LogAppend;
        set.put_u8(if is_append_time { APPEND_TIME_BIT } else { 0 });
        set.put_i64(record.timestamp_ms);
    } else {
        set.put_u8(0);
    }
    put_bytes(set, record.key.as_deref());
    put_bytes(set, record.value.as_deref());
    let crc = crc32fast::hash(&set[checked_from..]);
    let length = set.len() - length_at - size_of::<i32>();
    let length = i32::try_from(length).expect("a record is far below 2 GiB");
    set[length_at..length_at + 4].copy_from_slice(&length.to_be_bytes());
    set[length_at + 4..checked_from].copy_from_slice(&crc.to_be_bytes());
}

fn put_bytes(set: &mut impl BufMut, bytes: Option<&[u8]>) {
    let length = bytes.map_or(Ok(-1), |bytes| i32::try_from(bytes.len()));
    set.put_i32(length.expect("a record is far below 2 GiB"));
    set.put_slice(bytes.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(magic: u8, messages: &[(Option<&str>, &str)]) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::None);
        for (key, value) in messages {
            builder.push(77, key.map(str::as_bytes), Some(value.as_bytes()), &[]);
        }
        to_set(builder.build().unwrap(), magic, 0, Bounds::UNLIMITED).unwrap().set
    }

    /// A message whose value is a compressed set.
    fn packed(magic: u8, codec: Compression, set: &[u8]) -> BytesMut {
        let mut value = Vec::new();
        codec.compress(set, &mut value).unwrap();
        let mut packed = BytesMut::new();
        packed.put_u64(0);
        let body_bytes = MESSAGE_BYTES_MIN + value.len() + usize::from(magic) * 8;
        packed.put_u32(u32::try_from(body_bytes).unwrap());
        packed.put_u32(0);
        packed.put_slice(&[magic, codec.code()]);
        packed.put_bytes(0, usize::from(magic) * 8);
        packed.put_i32(-1);
        put_bytes(&mut packed, Some(&value));
        let crc = crc32fast::hash(&packed[16..]);
        packed[12..16].copy_from_slice(&crc.to_be_bytes());
        packed
    }

    fn records(batch: Bytes) -> Vec<(Option<Bytes>, Option<Bytes>, TimestampMs)> {
        let batch = batches(batch).next().unwrap().unwrap();
        let checked = batch.validate_for_append(limits::BATCH_BYTES_MAX, usize::MAX).unwrap();
        batch.require_max_timestamp(checked).unwrap();
        let records = batch.records().unwrap().into_iter();
        records.map(|record| (record.key, record.value, record.timestamp_ms)).collect()
    }

    #[test]
    fn a_message_is_what_kafka_0_8_writes() {
        // Offset, length, CRC, magic, attributes, key and value, as the format is described.
        let expected = b"\0\0\0\0\0\0\0\0\0\0\0\x10\x1f\xec\xd7\x0a\0\0\0\0\0\x01k\0\0\0\x01v";
        assert_eq!(&set(0, &[(Some("k"), "v")])[..], expected);
    }

    #[test]
    fn sets_of_both_kinds_become_batches_in_every_codec() {
        let messages = [(Some("k"), "v"), (None, "w")];
        for magic in [0, 1] {
            let timestamp = if magic == 0 { NO_TIMESTAMP } else { 77 };
            let expected = vec![
                (Some(Bytes::from("k")), Some(Bytes::from("v")), timestamp),
                (None, Some(Bytes::from("w")), timestamp),
            ];
            let plain = set(magic, &messages);
            assert_eq!(records(to_batch(plain.clone(), usize::MAX).unwrap()), expected);
            for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4] {
                let packed = packed(magic, codec, &plain).freeze();
                let batch = to_batch(packed, usize::MAX).unwrap();
                assert_eq!(records(batch), expected, "{codec} {magic}");
            }
        }
    }

    #[test]
    fn what_is_malformed_is_refused() {
        let plain = set(1, &[(Some("key"), "value")]);
        for end in 1..plain.len() {
            assert!(to_batch(plain.slice(..end), usize::MAX).is_err(), "{end} bytes");
        }
        for at in 8..plain.len() {
            let mut flipped = plain.to_vec();
            flipped[at] ^= 0x40;
            assert!(to_batch(flipped.into(), usize::MAX).is_err(), "byte {at}");
        }
        let twice = packed(1, Compression::Gzip, &packed(1, Compression::Gzip, &plain));
        assert!(
            to_batch(twice.freeze(), usize::MAX)
                .unwrap_err()
                .to_string()
                .contains("compressed twice")
        );
    }

    #[test]
    fn the_limit_on_decompression_is_for_all_messages_together() {
        let plain = set(1, &[(None, &"x".repeat(1000))]);
        let three = Bytes::from(packed(1, Compression::Gzip, &plain).repeat(3));
        assert_eq!(records(to_batch(three.clone(), 3 * plain.len()).unwrap()).len(), 3);
        let refused = to_batch(three, 3 * plain.len() - 1).unwrap_err();
        assert!(refused.exceeds_decompression_limit(), "{refused}");
    }

    #[test]
    fn a_message_without_room_is_measured_and_not_copied() {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        builder.push(5, None, Some(&[0; 1000]), &[]);
        let batch = builder.build().unwrap();
        let within = |room_bytes, decompressed_bytes_max| {
            let bounds = Bounds::new(0, room_bytes, decompressed_bytes_max);
            to_set(batch.clone(), 1, 0, bounds)
        };
        assert_eq!(within(1033, 2000), Err(NotConverted::NoRoom { message_bytes: 1034 }));
        assert_eq!(within(1034, 2000).unwrap().set.len(), 1034);
        let Err(NotConverted::Batch(refused)) = within(1034, 1000) else { panic!("it fits") };
        assert!(refused.exceeds_decompression_limit());
    }

    #[test]
    fn a_reader_gets_on_whatever_it_finds() {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        for value in ["a", "b", "c"] {
            builder.push(5, None, Some(value.as_bytes()), &[]);
        }
        let batch = builder.build().unwrap();
        // The smallest limit has room for one message, from any offset on.
        for from in 0..3 {
            let found =
                to_set(batch.clone(), 1, from, Bounds { bytes_max: 0, ..Bounds::UNLIMITED })
                    .unwrap();
            assert_eq!(found.set.slice(..8).get_u64(), from);
            assert_eq!(
                (found.set.last(), found.next),
                (Some(&b"abc"[usize::try_from(from).unwrap()]), 3)
            );
        }
        let mut mark = BatchBuilder::new(Compression::None).with_producer(1, 0, -1).into_control();
        mark.push(5, Some(&[0, 0, 0, 1]), Some(&[0; 6]), &[]);
        let found =
            to_set(mark.build().unwrap(), 1, 0, Bounds { bytes_max: 1000, ..Bounds::UNLIMITED })
                .unwrap();
        assert_eq!(found, Converted { set: Bytes::new(), next: 1 });
    }
}
