//! Converts record batches to message sets within the memory budget.
//!
//! When memory is short, a response shrinks to the connection's reserve and does not wait. So consumers that never read
//! their responses cannot stop the others. Only a message that exceeds the reserve has to wait.

use std::time::Duration;

use bytes::Bytes;
use tidemark_node::Node;
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    kafka::message_set::{Bounds, Converted, NotConverted, to_set},
    limits::BATCH_BYTES_MAX,
};
use tidemark_runtime::memory::{CONNECTION_RESERVE_BYTES, Lease};
use tokio::time::timeout;

/// One response takes at most this fraction of the pool, and [`RESPONSE_BYTES_MAX`], unless its first message is larger.
const POOL_DIVISOR: usize = 4;
const RESPONSE_BYTES_MAX: usize = 24 << 20;
/// Longest wait for the memory of a large message. The response is empty then, and the consumer fetches again.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);

/// Converts the partitions of one response.
pub(super) struct Converter<'n> {
    node: &'n Node,
    magic: u8,
    converted_bytes: usize,
    /// Covers what exceeds the connection's reserve.
    lease: Lease,
}

impl<'n> Converter<'n> {
    pub(super) fn new(node: &'n Node, magic: u8) -> Self {
        Self { node, magic, converted_bytes: 0, lease: node.memory.conversion.charge(0) }
    }

    /// The messages from offset `from` on, about `bytes_max` of them. `None`: the response has no room for one.
    pub(super) async fn convert(
        &mut self,
        records: Bytes,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Option<Converted>, Failure> {
        if records.is_empty() {
            return Ok(Some(Converted { set: records, next: from }));
        }
        let wanted_bytes = self.converted_bytes.saturating_add(bytes_max);
        self.lease.try_grow(beyond_reserve(wanted_bytes.min(self.response_bytes_max())));
        let mut outcome = self.attempt(&records, from, bytes_max).await?;
        if let Err(NotConverted::NoRoom { message_bytes }) = outcome
            && self.make_room(message_bytes).await?
        {
            outcome = self.attempt(&records, from, bytes_max).await?;
        }
        self.converted_bytes += outcome.as_ref().map_or(0, |converted| converted.set.len());
        self.lease.resize(beyond_reserve(self.converted_bytes));
        match outcome {
            Ok(converted) => Ok(Some(converted)),
            Err(NotConverted::Batch(error)) => Err(Failure::new(error.code(), error.to_string())),
            Err(_no_room) => Ok(None),
        }
    }

    /// What the response must hold until it is sent.
    pub(super) fn into_lease(self) -> Option<Lease> {
        Some(self.lease).filter(|lease| lease.bytes() > 0)
    }

    async fn attempt(
        &self,
        records: &Bytes,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Result<Converted, NotConverted>, Failure> {
        let Self { node, magic, .. } = *self;
        let room_bytes = CONNECTION_RESERVE_BYTES + self.lease.bytes() - self.converted_bytes;
        let within = move |records, limit_bytes| {
            to_set(records, magic, from, Bounds::new(bytes_max, room_bytes, limit_bytes))
        };
        match within(records.clone(), node.memory.inline_decompression_bytes()) {
            Err(NotConverted::Batch(error)) if error.exceeds_decompression_limit() => {
                let records = records.clone();
                node.memory.decompress(&node.tasks, move || within(records, usize::MAX)).await
            }
            outcome => Ok(outcome),
        }
    }

    /// Gets the memory for one message. Only the first of a response waits for it.
    async fn make_room(&mut self, message_bytes: usize) -> Result<bool, Failure> {
        let pool = &self.node.memory.conversion;
        let limit_bytes = pool.capacity_bytes().max(BATCH_BYTES_MAX);
        if message_bytes > limit_bytes {
            let message = format!(
                "a record of {message_bytes} bytes is too large to convert for a consumer from before Kafka 0.11, the limit is \
                 {limit_bytes}; upgrade the consumer, or raise `memory_bytes`"
            );
            return Err(Failure::new(ErrorCode::BatchTooLarge, message));
        }
        let total_bytes = self.converted_bytes + message_bytes;
        if self.converted_bytes > 0 {
            return Ok(total_bytes <= self.response_bytes_max()
                && self.lease.try_grow(beyond_reserve(total_bytes)));
        }
        self.lease.resize(0);
        let granted = timeout(MEMORY_TIMEOUT, pool.claim(beyond_reserve(total_bytes))).await;
        Ok(granted.map(|lease| self.lease = lease).is_ok())
    }

    fn response_bytes_max(&self) -> usize {
        (self.node.memory.conversion.capacity_bytes() / POOL_DIVISOR).min(RESPONSE_BYTES_MAX)
    }
}

fn beyond_reserve(bytes: usize) -> usize {
    bytes.saturating_sub(CONNECTION_RESERVE_BYTES)
}
