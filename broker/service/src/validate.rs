//! Validates the batches of a produce request against a topic's settings, in bounded memory.

use bytes::Bytes;
use tidemark_controller::TopicConfig;
use tidemark_partitions::shard::Batches;
use tidemark_protocol::{
    ErrorCode, Failure,
    batch::{Batch, BatchError, batches},
};
use tidemark_runtime::{
    clock::Clock,
    memory::{INLINE_DECOMPRESSION_BYTES_MIN, Memory},
    metrics::Protocol,
};

use crate::record_times::{RefusedRecord, Times, records_that};

/// Compression ratio up to which a request is validated on its network thread, however large it is.
const INLINE_RATIO_MAX: usize = 16;
/// A connection yields to other tasks after decompressing this much.
const YIELD_BYTES: usize = 512 << 10;

/// The reason why batches were rejected.
#[derive(Debug)]
pub struct BatchRejection {
    pub(super) failure: Failure,
    pub(super) records: Vec<RefusedRecord>,
}

impl From<Failure> for BatchRejection {
    fn from(failure: Failure) -> Self {
        Self { failure, records: Vec::new() }
    }
}

/// A request's remaining decompression budget. It bounds a network thread's memory, and keeps its
/// CPU time proportional to the bytes that the client has sent.
#[derive(Debug)]
pub struct Expansion {
    batch_bytes_max: usize,
    left_bytes: usize,
    unyielded_bytes: usize,
    is_exceeded: bool,
}

impl Expansion {
    /// For a request of `request_bytes` on a network thread.
    pub fn inline(memory: &Memory, request_bytes: usize) -> Self {
        let left_bytes = INLINE_DECOMPRESSION_BYTES_MIN + request_bytes * INLINE_RATIO_MAX;
        Self {
            batch_bytes_max: memory.inline_decompression_bytes(),
            left_bytes,
            ..Self::unlimited()
        }
    }

    /// For work under [`Memory::decompress`].
    pub(super) fn unlimited() -> Self {
        Self {
            batch_bytes_max: usize::MAX,
            left_bytes: usize::MAX,
            unyielded_bytes: 0,
            is_exceeded: false,
        }
    }

    /// The maximum decompressed size of the next batch.
    pub fn limit_bytes(&self) -> usize {
        self.batch_bytes_max.min(self.left_bytes)
    }

    fn spend(&mut self, bytes: usize) {
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
        self.unyielded_bytes += bytes;
    }

    /// Whether the last rejection was due to this budget, in which case the batch should be
    /// retried.
    pub(super) fn take_exceeded(&mut self) -> bool {
        std::mem::take(&mut self.is_exceeded)
    }

    /// Whether the connection should yield now.
    pub(super) fn take_yield(&mut self) -> bool {
        let is_due = self.unyielded_bytes >= YIELD_BYTES;
        if is_due {
            self.unyielded_bytes = 0;
        }
        is_due
    }

    fn check(
        &mut self,
        batch: Batch,
        max_bytes: usize,
        protocol: Protocol,
    ) -> Result<Batch, BatchError> {
        let checked =
            batch.validate_for_append(max_bytes, self.limit_bytes()).inspect_err(|error| {
                if error.exceeds_decompression_limit() {
                    self.is_exceeded = true;
                    self.spend(self.limit_bytes());
                }
            })?;
        self.spend(checked.record_bytes.saturating_sub(batch.header.batch_bytes));
        match protocol {
            Protocol::Native => batch.require_max_timestamp(checked).map(|()| batch),
            Protocol::Kafka => Ok(batch.correct_max_timestamp(checked)),
        }
    }
}

/// Parses batches that have just been received. Fails unless all of them satisfy the topic's settings.
pub fn validate(
    bytes: &Bytes,
    config: &TopicConfig,
    protocol: Protocol,
    clock: &Clock,
    expansion: &mut Expansion,
) -> Result<Batches, BatchRejection> {
    if bytes.is_empty() {
        let message = "there is no batch to append";
        return Err(Failure::new(ErrorCode::InvalidBatch, message).into());
    }
    let times = Times::accepted(config, protocol, clock);
    let mut found = Batches::new();
    let mut records_before = 0;
    for (index, batch) in batches(bytes.clone()).enumerate() {
        let max_bytes = config.max_batch_bytes as usize;
        let batch = batch.and_then(|batch| expansion.check(batch, max_bytes, protocol));
        let batch = batch.map_err(|error| {
            Failure::new(error.code(), format!("batch {index} of the request: {error}"))
        })?;
        let refused = |code, why: String, records: Vec<RefusedRecord>| {
            let failure = Failure::new(code, format!("batch {index} of the request has {why}"));
            let records = records.into_iter().map(|(at, why)| (records_before + at, why)).collect();
            BatchRejection { failure, records }
        };
        if config.cleanup_policy.compact {
            let without_key = records_that(&batch, |record| {
                record.key.is_none().then(|| "it has no key, and the topic is compacted".to_owned())
            });
            if !without_key.is_empty() {
                let why = "a record without a key; the topic is compacted by key".to_owned();
                return Err(refused(ErrorCode::InvalidBatch, why, without_key));
            }
        }
        let (stamped, untimely) = times.apply(batch);
        if !untimely.is_empty() {
            let why = format!("a record whose timestamp is not {times}");
            return Err(refused(ErrorCode::InvalidTimestamp, why, untimely));
        }
        records_before += stamped.header.record_count;
        found.push(stamped);
    }
    Ok(found)
}
