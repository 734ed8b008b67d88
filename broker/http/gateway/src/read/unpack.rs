//! Decompresses a batch for a caller, within the memory budget.

use tidemark_protocol::{
    batch::{Batch, BatchError, Record, Records},
    limits::BATCH_DECOMPRESSED_BYTES_MAX,
};

use crate::{ApiError, Call, Reservation};

/// What a batch may decompress to before it needs a reservation of its own.
const DECOMPRESSED_BYTES_MIN: usize = 512 << 10;

/// The unread records of a batch.
pub(crate) struct Unpacked {
    records: Records,
    memory: Option<Reservation>,
}

impl Unpacked {
    /// The size of a decompressed batch is not known in advance, so the limit grows in steps.
    pub(crate) fn new(
        call: &Call,
        batch: &Batch,
        corrupt: impl FnOnce(&BatchError) -> ApiError,
    ) -> Result<Self, ApiError> {
        let (mut limit_bytes, mut memory) = (DECOMPRESSED_BYTES_MIN, None);
        loop {
            match batch.iter_records_within(limit_bytes) {
                Ok(records) => return Ok(Self { records, memory }),
                Err(error)
                    if error.exceeds_decompression_limit()
                        && limit_bytes < BATCH_DECOMPRESSED_BYTES_MAX =>
                {
                    limit_bytes *= 4;
                    drop(memory);
                    memory = Some(call.reserve(limit_bytes)?);
                }
                Err(error) => return Err(corrupt(&error)),
            }
        }
    }

    /// Whether the batch has a reservation, which ends before its records are sent.
    pub(crate) fn is_large(&self) -> bool {
        self.memory.is_some()
    }
}

impl Iterator for Unpacked {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.records.next()
    }
}

/// Copies a record, so that it does not keep its batch in memory.
pub(crate) fn detach(record: &mut Record) {
    let headers = record.headers.iter_mut().map(|header| &mut header.value);
    for part in headers.chain([&mut record.key, &mut record.value]).flatten() {
        *part = bytes::Bytes::copy_from_slice(part);
    }
}
