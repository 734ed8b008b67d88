//! Converts data objects back into a local log, for restored topics that are compacted.
//!
//! The new log keeps the offsets, but no trace of transactions: the backup may end before the marker
//! of one, which would then stay open forever.

use bytes::{BufMut as _, Bytes, BytesMut};
use tidemark_protocol::{
    LeaderEpoch, Offset,
    batch::{
        Batch, BatchHeader, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, stamp, with_producer,
    },
    ids::NO_TIMESTAMP,
};

use crate::{Entry, Object, restore::is_visible};

/// The byte of a batch's header with the transactional flag, and that flag.
const FLAGS_AT: usize = 22;
const TRANSACTIONAL: u8 = 0x10;
/// Most offsets that one batch can span.
const SPAN_MAX: u64 = i32::MAX.cast_unsigned() as u64 - 1;

/// Batches of `epoch` that cover `from..end` without a gap. Empty ones stand for what is left out.
pub fn batches(
    entry: &Entry,
    object: &Object,
    (from, end): (Offset, Offset),
    epoch: LeaderEpoch,
) -> Vec<Batch> {
    let (mut converted, mut next) = (Vec::new(), from);
    for batch in object.batches(from, end) {
        let header = batch.header;
        let fits = header.base_offset >= next && header.next_offset() <= end;
        if fits && header.record_count > 0 && is_visible(entry, &batch) {
            fill(&mut converted, next, header.base_offset, epoch);
            let mut plain = BytesMut::from(&batch.bytes()[..]);
            plain[FLAGS_AT] &= !TRANSACTIONAL;
            converted.push(finish(plain, header.base_offset, epoch));
            next = header.next_offset();
        }
    }
    fill(&mut converted, next, end, epoch);
    converted
}

fn fill(batches: &mut Vec<Batch>, mut from: Offset, end: Offset, epoch: LeaderEpoch) {
    while from < end {
        let span = (end - from).min(SPAN_MAX);
        let mut empty = BytesMut::with_capacity(BatchHeader::BYTES);
        empty.put_u64(0);
        empty.put_u32(u32::try_from(BatchHeader::BYTES - 12).expect("a header is short"));
        empty.put_u32(0);
        empty.put_u8(2);
        // The CRC and the attributes.
        empty.put_bytes(0, 6);
        empty.put_u32(u32::try_from(span - 1).expect("bounded by `SPAN_MAX`"));
        empty.put_i64(NO_TIMESTAMP);
        empty.put_i64(NO_TIMESTAMP);
        empty.resize(BatchHeader::BYTES, 0);
        batches.push(finish(empty, from, epoch));
        from += span;
    }
}

fn finish(mut batch: BytesMut, base: Offset, epoch: LeaderEpoch) -> Batch {
    stamp(&mut batch, base, epoch);
    let mut bytes: Bytes = with_producer(&batch, NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE);
    Batch::parse(&mut bytes).expect("only valid values were written to a valid header")
}
