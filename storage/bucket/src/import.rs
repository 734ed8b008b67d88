//! Converts data objects back into a local log, for restored topics that are compacted.
//!
//! The new log keeps the offsets, but no trace of transactions: the backup may end before the marker
//! of one, which would then stay open forever.

use bytes::{Bytes, BytesMut};
use tidemark_protocol::{
    LeaderEpoch, Offset,
    batch::{Batch, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, fillers, stamp, with_producer},
};

use crate::{Entry, Object, restore::is_visible};

/// The byte of a batch's header with the transactional flag, and that flag.
const FLAGS_AT: usize = 22;
const TRANSACTIONAL: u8 = 0x10;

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

fn fill(batches: &mut Vec<Batch>, from: Offset, end: Offset, epoch: LeaderEpoch) {
    let in_epoch = |it: Batch| finish(it.bytes()[..].into(), it.header.base_offset, epoch);
    batches.extend(fillers(from..end).map(in_epoch));
}

fn finish(mut batch: BytesMut, base: Offset, epoch: LeaderEpoch) -> Batch {
    stamp(&mut batch, base, epoch);
    let mut bytes: Bytes = with_producer(&batch, NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE);
    Batch::parse(&mut bytes).expect("only valid values were written to a valid header")
}
