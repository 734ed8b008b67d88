//! Queues (share groups): receiving and acknowledging records.
//!
//! The requests need no session. Each fetch gets a lease, and any client with the lease may acknowledge
//! its records, over any connection.

use serde::{Deserialize, Serialize};

use super::data::wire_enum;
use crate::{Failure, Offset, TopicId, TopicPartition};

/// Starts a share group on topics, and optionally joins it, stays in it or leaves it. It goes to the
/// group's coordinator.
///
/// Fetching needs no membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueHeartbeatRequest {
    pub group: String,
    pub topics: Vec<String>,
    /// Where the group starts in a topic that is new to it, unless `share.auto.offset.reset` is set.
    pub starts_at_end: bool,
    /// A random id that is new for every process, or `http:` and a hash of the topic for the member
    /// that gateways share. `None` only starts the group.
    pub member: Option<String>,
    /// 0 joins, -1 leaves; otherwise the epoch of the last response.
    pub epoch: i32,
    /// For people.
    pub client_id: String,
}

impl QueueHeartbeatRequest {
    pub fn new(group: String, topics: Vec<String>) -> Self {
        let client_id = String::new();
        Self { group, topics, starts_at_end: false, member: None, epoch: 0, client_id }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueHeartbeatResponse {
    pub epoch: i32,
    pub heartbeat_interval_ms: u32,
}

/// Acquires records from the partitions of these topics that the broker leads. The response comes
/// early when the metadata changes. Its payload has the batches of each partition in turn. They may
/// hold records that were not acquired, which the client must skip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueFetchRequest {
    pub group: String,
    pub topics: Vec<TopicId>,
    /// 0 acquires nothing: the response comes as soon as a record is available.
    pub max_records: u32,
    /// The first batch may exceed it.
    pub max_bytes: u32,
    pub max_wait_ms: u32,
    /// `None`: the group's lock duration.
    pub lock_ms: Option<u32>,
    /// Shown as the holder of the records. May be empty.
    pub member: String,
    /// The gaps that the worker has been told of since its last request to this broker. With a list, even an
    /// empty one, a gap is reported until a worker confirms it, and its partition delivers nothing meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_gaps: Option<Vec<QueueGap>>,
    /// Whether the client passes responses on to workers that have no session. A gap then holds up no records.
    /// It is reported until a record of its partition that came with the report is acknowledged, other than by
    /// returning it. It needs `confirmed_gaps`, which is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub relays_gaps: bool,
}

impl QueueFetchRequest {
    pub fn new(group: String, topics: Vec<TopicId>, max_records: u32) -> Self {
        Self {
            group,
            topics,
            max_records,
            max_bytes: u32::MAX,
            max_wait_ms: 0,
            lock_ms: None,
            member: String::new(),
            confirmed_gaps: None,
            relays_gaps: false,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueFetchResponse {
    /// Any client with the lease may acknowledge these records, over any connection.
    pub lease: u64,
    /// How long the records stay locked.
    pub lock_ms: u32,
    /// Only those with records.
    pub partitions: Vec<AcquiredPartition>,
    /// Whether the group has no start in some partition. A heartbeat gives it one.
    pub needs_heartbeat: bool,
    /// The broker's position in the metadata log. When it grows, leaders may have changed.
    pub metadata_index: u64,
    /// Only a request that asks for records gets them. Without `confirmed_gaps`, each is reported once.
    #[serde(default)]
    pub gaps: Vec<QueueGap>,
}

/// Records that retention or a trim has deleted while they were waiting for a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueGap {
    pub partition: TopicPartition,
    /// Where the leader had not looked yet, every offset counts as a record.
    pub records: u64,
    /// All of them were below this offset.
    pub log_start_offset: Offset,
}

impl QueueGap {
    pub fn new(partition: TopicPartition, records: u64, log_start_offset: Offset) -> Self {
        Self { partition, records, log_start_offset }
    }
}

/// The records of one partition in a response. Its batches may have other records too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AcquiredPartition {
    pub partition: TopicPartition,
    /// In ascending order. Every offset has a record.
    pub ranges: Vec<AcquiredRange>,
    pub batch_bytes: u32,
    /// For this long, a worker whose lock was lost in a failover may still be processing the records.
    #[serde(default)]
    pub handover_ms: u32,
    /// The settings of the group when the records were acquired.
    #[serde(default)]
    pub policy: Option<QueuePolicy>,
}

/// The settings of a share group that a worker needs to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each is a field on the wire")]
pub struct QueuePolicy {
    pub delivery_limit: u16,
    pub has_dead_letters: bool,
    pub orders_keys: bool,
    /// Whether a failed record with a key is parked.
    pub parks: bool,
    /// Whether a failed record without a dead letter is kept. Brokers before 0.6.0 discard it.
    #[serde(default)]
    pub keeps: bool,
}

impl AcquiredPartition {
    pub fn new(partition: TopicPartition, ranges: Vec<AcquiredRange>, batch_bytes: u32) -> Self {
        Self { partition, ranges, batch_bytes, handover_ms: 0, policy: None }
    }
}

/// Consecutive records with the same delivery count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AcquiredRange {
    pub start: Offset,
    pub end: Offset,
    /// 1 for the first delivery.
    pub delivery_count: u16,
}

impl AcquiredRange {
    pub fn new(offsets: std::ops::Range<Offset>, delivery_count: u16) -> Self {
        Self { start: offsets.start, end: offsets.end, delivery_count }
    }

    pub fn offsets(&self) -> std::ops::Range<Offset> {
        self.start..self.end
    }
}

/// What a worker does with a record that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[non_exhaustive]
pub enum QueueOutcome {
    /// It was processed, and is never delivered again.
    Accept,
    /// It is to be retried, after the group's backoff and up to its delivery limit.
    Release,
    /// It cannot be processed, and is kept or becomes a dead letter.
    Reject,
    /// It is still being processed: the lock starts again.
    Renew,
    /// Its processing has not begun: it is available at once, and the delivery does not count.
    Return,
}
wire_enum!(QueueOutcome { Accept = 1, Release = 2, Reject = 3, Renew = 4, Return = 5 });

/// Acknowledges records in partitions that the broker leads. It is answered when the outcomes are on
/// stable storage.
///
/// A request may have up to 10,000 records. Accepting, releasing or rejecting a finished or kept
/// record succeeds without effect. A lost lock is `InvalidRecordState`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueAcknowledgeRequest {
    pub group: String,
    pub records: Vec<RecordOutcome>,
    /// For renewals. `None`: the duration that each lock had.
    pub lock_ms: Option<u32>,
}

impl QueueAcknowledgeRequest {
    pub fn new(group: String, records: Vec<RecordOutcome>, lock_ms: Option<u32>) -> Self {
        Self { group, records, lock_ms }
    }
}

/// One record of a [`QueueAcknowledgeRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecordOutcome {
    pub partition: TopicPartition,
    pub offset: Offset,
    pub lease: u64,
    pub outcome: QueueOutcome,
}

impl RecordOutcome {
    pub fn new(
        partition: TopicPartition,
        offset: Offset,
        lease: u64,
        outcome: QueueOutcome,
    ) -> Self {
        Self { partition, offset, lease, outcome }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueAcknowledgeResponse {
    /// In the order of the request.
    pub records: Vec<Result<(), Failure>>,
}
