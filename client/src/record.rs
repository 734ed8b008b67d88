//! The record types that applications produce and consume.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_protocol::{
    LeaderEpoch, Offset, PartitionIndex, TimestampMs,
    batch::{Batch, Record, RecordHeader},
    messages::{Acks, Durability, ProduceReceipt},
};

/// A record to send.
#[derive(Clone, Debug)]
pub struct ProducerRecord {
    /// The topic's name. Clone one `Arc` for many records: that costs no allocation.
    pub topic: Arc<str>,
    /// `None`: chosen by the hash of the key, as Kafka does; without a key, by the producer.
    pub partition: Option<PartitionIndex>,
    /// In milliseconds since the Unix epoch. `None`: the time when the producer accepts the record.
    pub timestamp_ms: Option<TimestampMs>,
    /// Records with the same key go to the same partition, in order.
    pub key: Option<Bytes>,
    /// `None` deletes the key in compacted topics (a tombstone).
    pub value: Option<Bytes>,
    /// Names and values that travel with the record, at most 1,024.
    pub headers: Vec<RecordHeader>,
    /// `None`: as in [`ProducerConfig::acks`](crate::ProducerConfig::acks).
    pub acks: Option<Acks>,
    /// `None`: as in [`ProducerConfig::durability`](crate::ProducerConfig::durability).
    pub durability: Option<Durability>,
}

impl ProducerRecord {
    /// A record for this topic, without key and value.
    pub fn to(topic: impl Into<Arc<str>>) -> Self {
        Self {
            topic: topic.into(),
            partition: None,
            timestamp_ms: None,
            key: None,
            value: None,
            headers: Vec::new(),
            acks: None,
            durability: None,
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the value.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = Some(value.into());
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push(RecordHeader { key: key.into(), value: Some(value.into()) });
        self
    }

    /// Sends the record to this partition instead of one that the producer chooses.
    #[must_use]
    pub fn partition(mut self, partition: PartitionIndex) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn timestamp_ms(mut self, timestamp_ms: TimestampMs) -> Self {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }

    /// Overrides the producer's `acks` for this record. Records with different `acks` do not share
    /// a batch.
    #[must_use]
    pub fn acks(mut self, acks: Acks) -> Self {
        self.acks = Some(acks);
        self
    }

    /// Overrides the producer's `durability` for this record. Records with different durability do
    /// not share a batch.
    #[must_use]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = Some(durability);
        self
    }

    /// Upper bound for the bytes that the record takes in a batch.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        /// Varints of length, timestamp, offset, key length, value length and header count.
        const RECORD_OVERHEAD_BYTES_MAX: usize = 36;
        const HEADER_OVERHEAD_BYTES_MAX: usize = 10;
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers: usize = self
            .headers
            .iter()
            .map(|header| HEADER_OVERHEAD_BYTES_MAX + header.key.len() + length(&header.value))
            .sum();
        RECORD_OVERHEAD_BYTES_MAX + length(&self.key) + length(&self.value) + headers
    }
}

/// Where a record was written, and how safe it was when the broker answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The partition that the record was sent to.
    pub partition: PartitionIndex,
    /// `None` with [`Acks::None`]: the broker does not answer.
    pub offset: Option<Offset>,
    /// The record's timestamp, in milliseconds since the Unix epoch. A topic may be configured to
    /// store the time of appending instead.
    pub timestamp_ms: TimestampMs,
    /// The broker's receipt for this partition's share of the request. `None` with [`Acks::None`].
    pub receipt: Option<Arc<ProduceReceipt>>,
}

/// A record read from a topic.
///
/// Key and value are slices of a larger buffer (one response of the broker), which stays in memory
/// as long as one of them does. Copy what you keep for long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumedRecord {
    /// The topic's name.
    pub topic: Arc<str>,
    /// Counted from 0.
    pub partition: PartitionIndex,
    /// The record's number in its partition, from 0. Numbers may be missing, for example after
    /// compaction.
    pub offset: Offset,
    /// In milliseconds since the Unix epoch.
    pub timestamp_ms: TimestampMs,
    /// `None` if the record was sent without a key.
    pub key: Option<Bytes>,
    /// `None` in a tombstone, which deletes the key in compacted topics.
    pub value: Option<Bytes>,
    /// In the order in which they were sent.
    pub headers: Vec<RecordHeader>,
    /// Epoch of the leader that appended the record.
    pub leader_epoch: LeaderEpoch,
}

impl ConsumedRecord {
    pub(crate) fn new(
        topic: Arc<str>,
        partition: PartitionIndex,
        leader_epoch: LeaderEpoch,
        record: Record,
    ) -> Self {
        let Record { offset, timestamp_ms, key, value, headers } = record;
        Self { topic, partition, offset, timestamp_ms, key, value, headers, leader_epoch }
    }
}

/// A batch read from a topic, as the broker stores it.
#[derive(Clone, Debug)]
pub struct ConsumedBatch {
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    /// The batch. Skip its records below `position`: after a seek the first batch may begin
    /// earlier.
    pub batch: Batch,
    /// The consumer's position when it returned the batch.
    pub position: Offset,
    /// The partition's high watermark when the broker sent the batch.
    pub high_watermark: Offset,
}
