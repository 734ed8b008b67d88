//! Batches that a broker writes into a log that it has copied: fillers and barriers.

use std::ops::Range;

use bytes::Bytes;

use super::{
    Batch, BatchBuilder, BatchHeader, CONTROL_BIT, Compression, NO_PRODUCER_EPOCH, NO_PRODUCER_ID,
    NO_SEQUENCE,
};
use crate::{Offset, TimestampMs, ids::NO_TIMESTAMP};

/// Most offsets that one batch can span.
const SPAN_MAX: u32 = i32::MAX.cast_unsigned() - 1;
/// Version 0, and a control type far from Kafka's. Clients skip types that they do not know.
const BARRIER_KEY: [u8; 4] = [0, 0, b'T', b'B'];
/// The value of a marker, for clients that read it before they look at the type.
const BARRIER_VALUE: [u8; 6] = [0; 6];

/// Batches without records that cover a range of offsets, because logs have no gaps.
pub fn fillers(offsets: Range<Offset>) -> impl Iterator<Item = Batch> {
    let end = offsets.end;
    offsets.step_by(SPAN_MAX as usize).map(move |base_offset| {
        let span = u32::try_from(end - base_offset).map_or(SPAN_MAX, |span| span.min(SPAN_MAX));
        let header = BatchHeader {
            base_offset,
            batch_bytes: BatchHeader::BYTES,
            leader_epoch: 0,
            crc: 0,
            attributes: 0,
            last_offset_delta: span - 1,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            base_sequence: NO_SEQUENCE,
            record_count: 0,
        };
        Batch { header, bytes: Bytes::from_static(&[0; BatchHeader::BYTES]) }.with_header(header)
    })
}

/// The control batch after which a partition knows none of the producers before it. Their ids came
/// from another cluster.
pub fn barrier(timestamp_ms: TimestampMs) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(timestamp_ms, Some(&BARRIER_KEY), Some(&BARRIER_VALUE), &[]);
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
