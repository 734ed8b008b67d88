//! The encoding of journal frames and entries. Numbers are big-endian.
//!
//! ```text
//! frame   "TDMJ" | u64 run id | u64 sequence | u32 body bytes | u32 body CRC-32 | u32 header CRC-32
//!         | entries | zeros up to a multiple of 4 KiB
//! entry   topic id (16) | u32 partition | u64 incarnation | u64 truncations | u64 segment base
//!         | u64 position | u64 end offset | u32 batch bytes | u8 name bytes | topic name | batches
//! ```
//!
//! Frames start on page boundaries, so a page that holds acknowledged data is never written again
//! while it is needed. The format version is that of the state file.

use std::ops::Range;

use bytes::{Buf, BufMut};
use tidemark_protocol::{Offset, TopicId, TopicPartition, batch::BatchHeader};

use crate::{
    config::{APPEND_BYTES_MAX, SEGMENT_BYTES_MAX},
    disk::PAGE_BYTES,
    meta::PartitionMeta,
};

const MAGIC: [u8; 4] = *b"TDMJ";
pub(super) const HEADER_BYTES: usize = 32;
const HEADER_CRC_AT: usize = HEADER_BYTES - 4;
/// Most bytes of a frame, without its padding.
pub(super) const FRAME_BYTES_MAX: usize = 4 << 20;
const ENTRY_FIXED_BYTES: usize = 65;

/// The space that a frame of this length takes in a file.
pub(super) fn padded(frame_bytes: usize) -> u64 {
    (frame_bytes as u64).next_multiple_of(PAGE_BYTES)
}

/// Fills in the header of a frame, for which `frame` has room in front of its entries, and pads it.
pub(super) fn seal_frame(frame: &mut Vec<u8>, run_id: u64, sequence: u64) {
    let (header, body) = frame.split_at_mut(HEADER_BYTES);
    let (checked, header_crc) = header.split_at_mut(HEADER_CRC_AT);
    let mut fields = &mut *checked;
    fields.put_slice(&MAGIC);
    fields.put_u64(run_id);
    fields.put_u64(sequence);
    fields.put_u32(u32::try_from(body.len()).expect("a frame is far below 4 GiB"));
    fields.put_u32(crc32fast::hash(body));
    header_crc.copy_from_slice(&crc32fast::hash(checked).to_be_bytes());
    frame.resize(usize::try_from(padded(frame.len())).expect("a frame fits in memory"), 0);
}

/// The sequence number and the body of the frame at the start of `bytes`. `None` unless it is
/// intact, belongs to this run, and has a sequence number of at least `tail`.
pub(super) fn parse_frame(bytes: &[u8], run_id: u64, tail: u64) -> Option<(u64, &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let mut fields = header.strip_prefix(&MAGIC)?;
    let (found_run_id, sequence) = (fields.get_u64(), fields.get_u64());
    let (body_bytes, body_crc) = (fields.get_u32(), fields.get_u32());
    let is_intact = fields.get_u32() == crc32fast::hash(&header[..HEADER_CRC_AT]);
    if !is_intact || found_run_id != run_id || sequence < tail {
        return None;
    }
    let body = rest.get(..usize::try_from(body_bytes).ok()?)?;
    (crc32fast::hash(body) == body_crc).then_some((sequence, body))
}

/// The run id of the frame at the start of `bytes`, if that frame is intact.
pub(super) fn run_id(bytes: &[u8]) -> Option<u64> {
    let run_id = u64::from_be_bytes(*bytes.get(MAGIC.len()..)?.first_chunk()?);
    parse_frame(bytes, run_id, 0).map(|_| run_id)
}

/// Where the batches of an entry belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryHeader<'a> {
    /// The name of the topic's directory.
    pub topic: &'a str,
    pub log: PartitionMeta,
    /// How often the log had been truncated.
    pub truncations: u64,
    pub segment_base: Offset,
    /// Where the first batch starts in the segment.
    pub position: u64,
    /// The offset after the last batch.
    pub end_offset: Offset,
}

impl EntryHeader<'_> {
    /// The length of the encoded header. `None`: the topic name is not a valid directory name.
    pub(crate) fn encoded_bytes(&self) -> Option<usize> {
        let is_valid = is_name(self.topic) && u8::try_from(self.topic.len()).is_ok();
        is_valid.then_some(ENTRY_FIXED_BYTES + self.topic.len())
    }

    /// Encodes the header of an entry with `batch_bytes` of batches.
    pub(crate) fn encode(&self, batch_bytes: usize, out: &mut Vec<u8>) {
        out.put_slice(&self.log.partition.topic_id.0);
        out.put_u32(self.log.partition.partition);
        out.put_u64(self.log.incarnation);
        out.put_u64(self.truncations);
        out.put_u64(self.segment_base);
        out.put_u64(self.position);
        out.put_u64(self.end_offset);
        out.put_u32(u32::try_from(batch_bytes).expect("an entry is small"));
        out.put_u8(u8::try_from(self.topic.len()).expect("`encoded_bytes` has checked the name"));
        out.put_slice(self.topic.as_bytes());
    }
}

/// A decoded entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub header: EntryHeader<'a>,
    pub batches: &'a [u8],
    /// The whole entry.
    pub encoded: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Takes one entry off the front of `bytes`. `None`: it is malformed.
    pub(crate) fn parse(bytes: &mut &'a [u8]) -> Option<Self> {
        let (fixed, rest) = bytes.split_first_chunk::<ENTRY_FIXED_BYTES>()?;
        let (topic_id, mut fields) = fixed.split_first_chunk()?;
        let partition =
            TopicPartition { topic_id: TopicId(*topic_id), partition: fields.get_u32() };
        let log = PartitionMeta { partition, incarnation: fields.get_u64() };
        let (truncations, segment_base) = (fields.get_u64(), fields.get_u64());
        let (position, end_offset) = (fields.get_u64(), fields.get_u64());
        let (batch_bytes, name_bytes) = (fields.get_u32(), fields.get_u8());
        let (topic, rest) = rest.split_at_checked(name_bytes.into())?;
        let topic = std::str::from_utf8(topic).ok().filter(|topic| is_name(topic))?;
        let (batches, rest) = rest.split_at_checked(usize::try_from(batch_bytes).ok()?)?;
        if position.checked_add(batch_bytes.into())? > SEGMENT_BYTES_MAX + APPEND_BYTES_MAX {
            return None;
        }
        let encoded = &bytes[..bytes.len() - rest.len()];
        *bytes = rest;
        let header = EntryHeader { topic, log, truncations, segment_base, position, end_offset };
        Some(Self { header, batches, encoded })
    }

    /// The offsets of its batches. `None`: it has no valid one.
    pub(crate) fn offsets(&self) -> Option<Range<Offset>> {
        let first = BatchHeader::parse(self.batches).ok()?;
        Some(first.base_offset..self.header.end_offset)
    }

    /// Where the last batch ends in the segment.
    pub(crate) fn end_position(&self) -> u64 {
        self.header.position + self.batches.len() as u64
    }
}

/// Whether the name denotes a directory directly below another.
fn is_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '\0'])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header(topic: &str) -> EntryHeader<'_> {
        let log = PartitionMeta { partition: (TopicId([7; 16]), 3).into(), incarnation: 9 };
        EntryHeader { topic, log, truncations: 1, segment_base: 100, position: 61, end_offset: 105 }
    }

    fn entry() -> Vec<u8> {
        let mut bytes = Vec::new();
        header("orders").encode(5, &mut bytes);
        [&bytes, &b"batch"[..]].concat()
    }

    #[test]
    fn a_frame_is_accepted_only_intact_of_its_run_and_from_the_tail_on() {
        let mut frame = [vec![0; HEADER_BYTES], entry()].concat();
        let length = frame.len();
        seal_frame(&mut frame, 42, 7);
        assert_eq!(frame.len(), 4096);
        let (sequence, mut body) = parse_frame(&frame, 42, 7).unwrap();
        let parsed = Entry::parse(&mut body).unwrap();
        assert_eq!((sequence, parsed.header, parsed.batches), (7, header("orders"), &b"batch"[..]));
        assert!(body.is_empty());
        assert_eq!((parse_frame(&frame, 43, 7), parse_frame(&frame, 42, 8)), (None, None));
        for bit in 0..length * 8 {
            let mut corrupt = frame.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse_frame(&corrupt, 42, 0), None, "bit {bit}");
        }
    }

    #[test]
    fn a_name_that_leaves_the_topics_directory_is_refused() {
        for name in ["../../", "a/b/cd", "ab\0cde"] {
            assert_eq!(header(name).encoded_bytes(), None);
            let mut bytes = entry();
            bytes[ENTRY_FIXED_BYTES..][..6].copy_from_slice(name.as_bytes());
            assert_eq!(Entry::parse(&mut &bytes[..]), None, "{name:?}");
        }
    }

    proptest! {
        #[test]
        fn a_changed_entry_stays_within_its_bytes_and_a_segment(
            changes in proptest::collection::vec((0..76_usize, any::<u8>()), 0..6),
            length in 60..=76_usize,
        ) {
            let mut bytes = entry();
            for (at, byte) in changes {
                bytes[at] = byte;
            }
            let mut rest = &bytes[..length];
            if let Some(entry) = Entry::parse(&mut rest) {
                prop_assert_eq!(entry.encoded.len() + rest.len(), length);
                prop_assert!(entry.end_position() < 1 << 32);
            }
        }
    }
}
