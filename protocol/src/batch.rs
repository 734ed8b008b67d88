//! Kafka's record batch format v2, byte for byte: the unit of data on the wire and on disk.
//!
//! A [`Batch`] is a zero-copy view of shared bytes, and is decompressed only when its records are
//! read. Older batch formats are rejected. A broker changes only bytes outside the CRC, with
//! [`stamp`].

mod builder;
mod filler;
mod header;
mod records;
mod subset;
mod validate;
mod varint;

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};

pub use builder::{BatchBuilder, put_record};
pub use filler::{
    barrier, barrier_keeping, emptied_barrier, fillers, is_barrier, is_barrier_header,
    kept_by_barrier,
};
pub use header::{BatchHeader, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, TimestampType};
use header::{CONTROL_BIT, TIMESTAMP_TYPE_BIT, TRANSACTIONAL_BIT};
pub use records::{Record, RecordHeader, RecordParts, Records};

pub use crate::compression::Compression;
use crate::{
    ErrorCode, LeaderEpoch, Offset, TimestampMs, compression::CompressionError, ids::NO_TIMESTAMP,
};

/// Why bytes are not a batch, or not one that a broker accepts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("a batch needs {needed_bytes} bytes, there are {available_bytes}")]
    Truncated { needed_bytes: usize, available_bytes: usize },
    #[error("record batches have magic 2, this one has {0}")]
    UnsupportedMagic(u8),
    #[error("a batch of {batch_bytes} bytes is over the limit of {limit_bytes}")]
    TooLarge { batch_bytes: usize, limit_bytes: usize },
    #[error("batch CRC is {stored:#010x}, computed {computed:#010x}")]
    Crc { stored: u32, computed: u32 },
    #[error("batch header: {0}")]
    Header(&'static str),
    #[error("record {index} of the batch: {reason}")]
    Record { index: u32, reason: &'static str },
    #[error("after the last record: {0}")]
    Tail(&'static str),
    #[error("records: {0}")]
    Compression(#[from] CompressionError),
}

impl BatchError {
    /// The code a response carries for this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::TooLarge { .. } => ErrorCode::BatchTooLarge,
            Self::Crc { .. } => ErrorCode::DamagedBatch,
            Self::Truncated { .. }
            | Self::UnsupportedMagic(_)
            | Self::Header(_)
            | Self::Record { .. }
            | Self::Tail(_)
            | Self::Compression(_) => ErrorCode::InvalidBatch,
        }
    }

    /// Whether decompression stopped at the caller's limit or at the protocol's.
    pub fn exceeds_decompression_limit(&self) -> bool {
        matches!(self, Self::Compression(CompressionError::TooLarge { .. }))
    }
}

/// What [`Batch::validate_for_append`] has found in the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checked {
    /// The largest timestamp of a record, which the header may state wrongly.
    pub max_timestamp: TimestampMs,
    /// The size of the records after decompression.
    pub record_bytes: usize,
}

/// One batch: its header, parsed, and all its bytes. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub header: BatchHeader,
    bytes: Bytes,
}

impl Batch {
    /// Splits one batch off the front of `bytes`; on an error `bytes` is as before. Checks bounds
    /// and the header's sanity, neither CRC nor records.
    pub fn parse(bytes: &mut Bytes) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(bytes)?;
        if bytes.len() < header.batch_bytes {
            return Err(BatchError::Truncated {
                needed_bytes: header.batch_bytes,
                available_bytes: bytes.len(),
            });
        }
        Ok(Self { header, bytes: bytes.split_to(header.batch_bytes) })
    }

    /// All bytes, from base offset to last record.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Checks everything from the attributes on against the stored CRC.
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        let computed = crc32c(&self.bytes[BatchHeader::CRC_FROM..]);
        if computed != self.header.crc {
            return Err(BatchError::Crc { stored: self.header.crc, computed });
        }
        Ok(())
    }

    /// The records one by one, decompressed within limits if need be. Keys and values are slices of
    /// the batch or of what it decompressed to. A batch that was compacted may hold fewer records
    /// than its offsets say.
    pub fn iter_records(&self) -> Result<Records, BatchError> {
        self.iter_records_within(usize::MAX)
    }

    /// Like [`Self::iter_records`], unless the records decompress to more than `limit_bytes`.
    pub fn iter_records_within(&self, limit_bytes: usize) -> Result<Records, BatchError> {
        Records::new(self, limit_bytes)
    }

    /// Shows each record to `visit` without allocating for it, until that breaks.
    pub fn visit_records<B>(
        &self,
        mut visit: impl FnMut(RecordParts<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, BatchError> {
        let bytes = records::decompressed(self, usize::MAX)?;
        let mut rest = &bytes[..];
        for index in 0..self.header.record_count {
            let fields = records::Fields::read(&mut rest);
            let fields = fields.map_err(|reason| BatchError::Record { index, reason })?;
            if let flow @ ControlFlow::Break(_) = visit(fields.parts()) {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// All records at once.
    pub fn records(&self) -> Result<Vec<Record>, BatchError> {
        self.iter_records()?.collect()
    }

    /// What a broker checks before it accepts a batch from a producer: size, CRC, header, and that the
    /// records are well-formed, contiguous, as many as the header says, and decompress to at most
    /// `limit_bytes`.
    ///
    /// The header's largest timestamp is left to the caller, which must pass the result to
    /// [`Self::require_max_timestamp`] or [`Self::correct_max_timestamp`].
    pub fn validate_for_append(
        &self,
        max_batch_bytes: usize,
        limit_bytes: usize,
    ) -> Result<Checked, BatchError> {
        validate::for_append(self, max_batch_bytes, limit_bytes)
    }

    /// Refuses a header whose largest timestamp is not that of the records: the time index is built from it.
    pub fn require_max_timestamp(&self, checked: Checked) -> Result<(), BatchError> {
        if checked.max_timestamp != self.header.max_timestamp.max(NO_TIMESTAMP) {
            return Err(BatchError::Header("the maximum timestamp does not match any record"));
        }
        Ok(())
    }

    /// The batch with the records' largest timestamp in its header, in a copy if that differs. Some of
    /// Kafka's producers send another one (Sarama until 2025, kafkajs), and Kafka's brokers correct it too.
    #[must_use]
    pub fn correct_max_timestamp(self, Checked { max_timestamp, .. }: Checked) -> Self {
        if max_timestamp == self.header.max_timestamp {
            return self;
        }
        self.with_header(BatchHeader { max_timestamp, ..self.header })
    }

    /// The batch with one timestamp for all records, set by the broker, in a copy.
    #[must_use]
    pub fn with_append_time(&self, at: TimestampMs) -> Self {
        let attributes = self.header.attributes | TIMESTAMP_TYPE_BIT;
        self.with_header(BatchHeader { attributes, max_timestamp: at, ..self.header })
    }

    fn with_header(&self, mut header: BatchHeader) -> Self {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        header.seal(&mut bytes);
        Self { header, bytes: bytes.freeze() }
    }

    fn record_bytes(&self) -> Bytes {
        self.bytes.slice(BatchHeader::BYTES..)
    }
}

/// The batches in `payload`, one after the other. Ends after the first error; an incomplete batch
/// at the end is an error.
pub fn batches(mut payload: Bytes) -> impl Iterator<Item = Result<Batch, BatchError>> {
    std::iter::from_fn(move || {
        if payload.is_empty() {
            return None;
        }
        let batch = Batch::parse(&mut payload);
        if batch.is_err() {
            payload.clear();
        }
        Some(batch)
    })
}

/// Writes base offset and leader epoch, the only bytes that a broker changes. The CRC does not
/// cover them.
///
/// # Panics
/// When `batch` is shorter than a batch header.
pub fn stamp(batch: &mut [u8], base_offset: Offset, leader_epoch: LeaderEpoch) {
    assert!(batch.len() >= BatchHeader::BYTES, "not a batch: {} bytes", batch.len());
    batch[0..8].copy_from_slice(&base_offset.to_be_bytes());
    batch[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// Gives a batch another producer id, epoch and base sequence, and the CRC that goes with them. For
/// producers, before they send the batch: in a log these never change.
///
/// # Panics
/// When `batch` is shorter than a batch header.
pub fn with_producer(batch: &[u8], id: i64, epoch: i16, sequence: i32) -> Bytes {
    assert!(batch.len() >= BatchHeader::BYTES, "not a batch: {} bytes", batch.len());
    let mut batch = BytesMut::from(batch);
    batch[43..51].copy_from_slice(&id.to_be_bytes());
    batch[51..53].copy_from_slice(&epoch.to_be_bytes());
    batch[53..57].copy_from_slice(&sequence.to_be_bytes());
    let crc = crc32c(&batch[BatchHeader::CRC_FROM..]);
    batch[BatchHeader::CRC_AT..BatchHeader::CRC_FROM].copy_from_slice(&crc.to_be_bytes());
    batch.freeze()
}

/// CRC-32C (Castagnoli), as record batches carry it.
pub fn crc32c(bytes: &[u8]) -> u32 {
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes);
    u32::try_from(crc).expect("a 32-bit CRC fits 32 bits")
}

#[cfg(test)]
mod tests;
