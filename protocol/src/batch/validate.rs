//! Validates a producer's batch before the broker appends it. This is on the hot path: one pass for
//! the CRC, and one over the record lengths.

use super::{
    Batch, BatchError, Checked, NO_PRODUCER_ID, TimestampType,
    records::{Fields, decompressed},
};
use crate::ids::NO_TIMESTAMP;

/// Checks all but the header's largest timestamp.
pub(super) fn for_append(
    batch: &Batch,
    max_batch_bytes: usize,
    limit_bytes: usize,
) -> Result<Checked, BatchError> {
    let header = &batch.header;
    if header.batch_bytes > max_batch_bytes {
        return Err(BatchError::TooLarge {
            batch_bytes: header.batch_bytes,
            limit_bytes: max_batch_bytes,
        });
    }
    batch.verify_crc()?;
    check_header(batch)?;
    check_records(batch, limit_bytes)
}

fn check_header(batch: &Batch) -> Result<(), BatchError> {
    let header = &batch.header;
    if header.record_count == 0 {
        return Err(BatchError::Header("a batch must have at least one record"));
    }
    if header.record_count != header.last_offset_delta + 1 {
        return Err(BatchError::Header("the record count does not match the last offset delta"));
    }
    if header.is_control() {
        return Err(BatchError::Header("only the broker may write control batches"));
    }
    if header.timestamp_type() == TimestampType::LogAppend {
        return Err(BatchError::Header("only the broker may set append timestamps"));
    }
    if header.has_reserved_bits() {
        return Err(BatchError::Header("reserved attribute bits are set"));
    }
    if header.producer_id < NO_PRODUCER_ID {
        return Err(BatchError::Header("the producer id is negative"));
    }
    let idempotent = header.producer_id != NO_PRODUCER_ID;
    if idempotent && (header.producer_epoch < 0 || header.base_sequence < 0) {
        return Err(BatchError::Header("a producer id needs an epoch and a sequence"));
    }
    if header.is_transactional() && !idempotent {
        return Err(BatchError::Header("a transactional batch needs a producer id"));
    }
    Ok(())
}

fn check_records(batch: &Batch, limit_bytes: usize) -> Result<Checked, BatchError> {
    let header = &batch.header;
    let bytes = decompressed(batch, limit_bytes)?;
    let mut rest = &bytes[..];
    // As in Kafka, records from before 1970 do not date their batch.
    let mut max_timestamp = NO_TIMESTAMP;
    for index in 0..header.record_count {
        let refused = |reason| BatchError::Record { index, reason };
        let fields = Fields::read(&mut rest).map_err(refused)?;
        if fields.offset_delta != index {
            return Err(refused("its offset delta is not consecutive"));
        }
        let timestamp = header
            .base_timestamp
            .checked_add(fields.timestamp_delta)
            .ok_or_else(|| refused("its timestamp overflows"))?;
        max_timestamp = max_timestamp.max(timestamp);
    }
    if !rest.is_empty() {
        return Err(BatchError::Tail("bytes are left over"));
    }
    Ok(Checked { max_timestamp, record_bytes: bytes.len() })
}
