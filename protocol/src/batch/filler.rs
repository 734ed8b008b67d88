//! Batches that a broker writes into a log that it has copied: fillers and barriers.
//!
//! A barrier is a control batch with the key `00 00 54 42`. In version 1 its value is six zero bytes.
//! Version 2 appends a big-endian i64: the lowest producer id that is carried over.

use std::ops::Range;

use bytes::Bytes;

use super::{Batch, BatchBuilder, BatchHeader, CONTROL_BIT, Compression};
use crate::{Offset, TimestampMs, ids::NO_TIMESTAMP};

/// Most offsets that one batch can span.
const SPAN_MAX: u32 = i32::MAX.cast_unsigned() - 1;
/// Version 0, and a control type far from Kafka's.
const BARRIER_KEY: [u8; 4] = [0, 0, b'T', b'B'];
/// The value of a marker, for clients that read it before they look at the type.
const BARRIER_VALUE: [u8; 6] = [0; 6];

/// Batches without records that cover a range of offsets, because logs have no gaps.
pub fn fillers(offsets: Range<Offset>) -> impl Iterator<Item = Batch> {
    let end = offsets.end;
    offsets.step_by(SPAN_MAX as usize).map(move |base_offset| {
        let span = u32::try_from(end - base_offset).map_or(SPAN_MAX, |span| span.min(SPAN_MAX));
        let header = BatchHeader::empty(base_offset, 0, span - 1, NO_TIMESTAMP);
        Batch { header, bytes: Bytes::from_static(&[0; BatchHeader::BYTES]) }.with_header(header)
    })
}

/// The control batch after which a partition knows none of the producers before it. Their ids came
/// from another cluster.
pub fn barrier(timestamp_ms: TimestampMs) -> Batch {
    barrier_with(timestamp_ms, &BARRIER_VALUE)
}

/// A [`barrier`] after which the source's idempotent producers may continue, if their ids are at least
/// `kept_from`.
pub fn barrier_keeping(timestamp_ms: TimestampMs, kept_from: i64) -> Batch {
    barrier_with(timestamp_ms, &[&BARRIER_VALUE[..], &kept_from.to_be_bytes()].concat())
}

/// The `kept_from` of [`barrier_keeping`]. `None` for a plain barrier.
pub fn kept_by_barrier(barrier: &Batch) -> Option<i64> {
    let value = barrier.iter_records_within(0).ok()?.next()?.ok()?.value?;
    value.get(BARRIER_VALUE.len()..)?.first_chunk().copied().map(i64::from_be_bytes)
}

/// Whether the header is that of a barrier. Every other control batch in a log ends a transaction.
pub fn is_barrier_header(header: &BatchHeader) -> bool {
    header.attributes == CONTROL_BIT && header.record_count > 0
}

/// The batch without records that Kafka's consumers get in place of a barrier.
pub fn emptied_barrier(barrier: &BatchHeader) -> Batch {
    let filler = fillers(barrier.base_offset..barrier.next_offset()).next();
    let filler = filler.expect("a batch has at least one offset");
    filler.with_header(BatchHeader { leader_epoch: barrier.leader_epoch, ..filler.header })
}

fn barrier_with(timestamp_ms: TimestampMs, value: &[u8]) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(timestamp_ms, Some(&BARRIER_KEY), Some(value), &[]);
    let batch = builder.build().and_then(|mut bytes| Batch::parse(&mut bytes));
    let batch = batch.expect("one small record is within all limits");
    // It belongs to no transaction, so compaction keeps it.
    batch.with_header(BatchHeader { attributes: CONTROL_BIT, ..batch.header })
}

/// Whether a batch is a [`barrier`].
pub fn is_barrier(batch: &Batch) -> bool {
    let first = || batch.iter_records_within(0).ok()?.next()?.ok()?.key;
    batch.header.attributes == CONTROL_BIT && first().is_some_and(|key| key == BARRIER_KEY[..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_stored_forms_of_a_barrier_are_read() {
        let with_id: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0];
        for (value, kept_from) in [(&[0; 6][..], None), (with_id, Some(1 << 50))] {
            let stored = barrier_with(1, value);
            assert!(is_barrier(&stored) && is_barrier_header(&stored.header));
            assert_eq!(kept_by_barrier(&stored), kept_from);
            let written = kept_from.map_or_else(|| barrier(1), |id| barrier_keeping(1, id));
            assert_eq!(written.bytes(), stored.bytes());
        }
    }
}
