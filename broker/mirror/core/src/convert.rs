//! Converts message formats 0 and 1, which logs from before Kafka 0.11 may still have.
//!
//! Each message becomes one batch, so the result does not depend on where a fetch starts or ends.

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::BatchError,
    kafka::message_set::stored_to_batch,
    limits::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX},
};

use crate::{Halt, copy::MAGIC_AT};

/// The offset and the length in front of a message or a batch.
const PREFIX_BYTES: usize = 12;

/// The whole messages and batches at the front of `records`, each with whether its format is old. The
/// last one may be an error.
fn entries(mut records: &[u8]) -> impl Iterator<Item = Result<(&[u8], bool), BatchError>> {
    std::iter::from_fn(move || {
        let is_old = *records.get(MAGIC_AT)? < 2;
        let length = u32::from_be_bytes(*records[8..].first_chunk()?) as usize;
        let batch_bytes = PREFIX_BYTES.saturating_add(length);
        let error = if batch_bytes > BATCH_BYTES_MAX {
            BatchError::TooLarge { batch_bytes, limit_bytes: BATCH_BYTES_MAX }
        } else if batch_bytes <= MAGIC_AT {
            BatchError::Header("its length is less than a header's")
        } else {
            let (entry, rest) = records.split_at_checked(batch_bytes)?;
            records = rest;
            return Some(Ok((entry, is_old)));
        };
        records = &[];
        Some(Err(error))
    })
}

/// Whether the records of a response need [`convert`].
pub fn has_old_format(records: &[u8]) -> bool {
    records.get(MAGIC_AT).is_some_and(|magic| *magic < 2)
        || entries(records).any(|entry| matches!(entry, Ok((_, true))))
}

/// The records of a response to a fetch from `offset`, as record batches. They end after the batch that
/// exceeds `bytes_max`. An invalid message is an error only at the front, so that those before it are
/// copied.
pub fn convert(records: &Bytes, offset: Offset, bytes_max: usize) -> Result<Bytes, Halt> {
    let (mut converted, mut plain_bytes) = (Vec::new(), 0);
    for entry in entries(records) {
        let added = entry.and_then(|(entry, is_old)| {
            if is_old {
                let (batch, bytes) = stored_to_batch(records.slice_ref(entry))?;
                converted.extend_from_slice(batch.bytes());
                plain_bytes += bytes;
            } else {
                converted.extend_from_slice(entry);
            }
            Ok(())
        });
        match added {
            Err(error) if converted.is_empty() => return Err(Halt::Unsupported(offset, error)),
            Ok(()) if converted.len() < bytes_max && plain_bytes < BATCH_DECOMPRESSED_BYTES_MAX => {
            }
            _ => break,
        }
    }
    Ok(converted.into_boxed_slice().into())
}
