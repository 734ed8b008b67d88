//! Produce, fetch and subscribe: the messages that carry record batches in their payload.

use serde::{Deserialize, Serialize};

use super::transactions::{Isolation, StablePart};
use crate::{Failure, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};

/// Which replicas must have the records before the broker answers a produce request (Kafka's
/// `acks`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Acks {
    /// No response is sent, so failures are silent. `durability` is ignored.
    None,
    /// The leader has appended the records, and with [`Durability::Disk`] has fsynced them. They
    /// can be lost if the leader fails.
    Leader,
    /// Every in-sync replica has the records, with the topic's durability, or with the request's if
    /// that is stronger.
    #[default]
    All,
}

/// How durable a copy must be before it counts towards `acks`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Durability {
    /// What the topic is configured to: the default.
    #[default]
    Topic,
    /// In memory (the page cache): survives the process, not the machine.
    Memory,
    /// On stable storage: flushed, and the device confirmed it.
    Disk,
}

macro_rules! wire_enum {
    ($name:ident { $($variant:ident = $code:literal),+ }) => {
        impl From<$name> for u8 {
            fn from(value: $name) -> Self { match value { $($name::$variant => $code),+ } }
        }
        impl TryFrom<u8> for $name {
            type Error = String;
            fn try_from(code: u8) -> Result<Self, String> {
                match code {
                    $($code => Ok(Self::$variant),)+
                    other => Err(format!(concat!("no ", stringify!($name), " has code {}"), other)),
                }
            }
        }
    };
}
pub(crate) use wire_enum;

wire_enum!(Acks { None = 0, Leader = 1, All = 2 });
wire_enum!(Durability { Topic = 0, Memory = 1, Disk = 2 });

/// Appends batches to partitions this broker leads. Payload: the batches of the first partition,
/// then those of the second, and so on, each partition's part `batch_bytes` long.
///
/// Partitions succeed and fail one by one. With [`Acks::None`] there is no response frame.
///
/// If the lengths do not add up to the length of the payload, the request fails with
/// `InvalidRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProduceRequest {
    pub acks: Acks,
    /// The durability that a replica must reach to acknowledge.
    pub durability: Durability,
    /// How long to wait for `acks`, in milliseconds; after it the answer is `Timeout`, and the
    /// records may yet become readable.
    pub timeout_ms: u32,
    pub partitions: Vec<ProducePartition>,
    /// The transactional id that the transactional batches belong to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactional_id: Option<String>,
}

/// One partition's share of a [`ProduceRequest`]. Its batches are appended all or nothing. They
/// must be either all new or all retries; a mix fails with `InvalidRequest`.
///
/// A batch fails with `BatchTooLarge` if it exceeds the topic's `max_batch_bytes`, and with
/// `DamagedBatch` if its CRC does not match. The partition fails with `InvalidBatch` unless it has
/// a batch, and each batch meets these conditions:
///
/// - It ends within the partition's part of the payload.
/// - Its magic is 2, its codec is known, and its base offset is not negative.
/// - It has at least one record. The record count is the last offset delta + 1, and the offset
///   deltas are 0, 1, 2 and so on.
/// - Each record matches its length, the records fill the batch exactly, and they are within the
///   protocol's limits. The keys of headers are UTF-8.
/// - The max timestamp is the largest timestamp of its records, or -1 if all are negative.
/// - Attribute bits 3 and 5 to 15 are 0.
/// - A batch with a producer id has an epoch and a sequence number. A transactional batch has a
///   producer id.
/// - In a compacted topic, every record has a key.
///
/// The broker does not check the records' attributes, or that the base timestamp is that of the
/// first record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducePartition {
    pub partition: TopicPartition,
    /// The leader epoch that the client knows; `None` skips the check.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Length of this partition's batches in the payload, in bytes.
    pub batch_bytes: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProduceResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<ProduceReceipt, Failure>>,
}

/// The durability that the records have reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProduceReceipt {
    /// Offset of the first record appended; the rest follow without a gap.
    pub base_offset: Offset,
    /// Number of records appended.
    pub record_count: u32,
    pub leader_epoch: LeaderEpoch,
    /// The durability every counted copy had when this was sent: memory or disk.
    pub durability: Durability,
    /// Replicas known to hold the records in memory, the leader among them.
    pub replicas_memory: u16,
    /// Replicas known to hold the records on stable storage, the leader among them.
    pub replicas_durable: u16,
    /// First offset of the partition that still exists.
    pub log_start_offset: Offset,
}

/// Reads batches below the high watermark.
///
/// Answers when `min_bytes` can be read over all partitions, when any partition fails, or after
/// `max_wait_ms`. The first batch found is returned whole even when it is longer than `max_bytes`,
/// so that a reader always makes progress; it may start below the offset asked for, since batches
/// are never split.
///
/// An offset below the log start or above the leader's log end fails with `OffsetOutOfRange`. One
/// between the high watermark and the log end waits. A partition that fails completes the whole
/// fetch, so remove it from the list or back off before the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchRequest {
    /// With 0, the broker responds immediately.
    pub max_wait_ms: u32,
    /// With 0, the broker responds immediately. A partition that has more records than one read
    /// returns counts with its `max_bytes`.
    pub min_bytes: u32,
    /// Most payload bytes in the answer, over all partitions. The broker may apply a lower limit.
    pub max_bytes: u32,
    /// Served in this order. Only the first batch of the answer may exceed the bounds: rotate the
    /// list, or a long batch blocks its partition.
    pub partitions: Vec<FetchPartition>,
    #[serde(default)]
    pub isolation: Isolation,
    /// The consumer's rack. Unless it is absent or empty, an in-sync follower serves the request
    /// too, up to its own high watermark. The client chooses that follower from `isr` and the
    /// brokers' `rack` in the metadata. A follower reports every failure of a partition as
    /// `NotLeader`. Read from the leader for a while after that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
}

/// One partition's share of a [`FetchRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchPartition {
    pub partition: TopicPartition,
    pub leader_epoch: Option<LeaderEpoch>,
    /// The next offset to read.
    pub offset: Offset,
    /// Most payload bytes from this partition.
    pub max_bytes: u32,
}

/// Payload: the batches of each partition in the order of the request. A partition that failed has
/// none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<FetchedPartition, Failure>>,
}

/// The state of one partition and the length of its share of the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedPartition {
    /// Exclusive end of what may be read.
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    /// Length of this partition's batches in the payload, in bytes.
    pub batch_bytes: u32,
    /// Only for readers with [`Isolation::ReadCommitted`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable: Option<StablePart>,
}

/// Asks to be sent batches as they become readable, without polling.
///
/// The response says that the subscription stands. Then the broker sends `Push` frames with the
/// request's correlation, each a [`PushHeader`] and batches of one partition, while it has credit:
/// every payload byte spends one, a `Credit` frame ([`CreditHeader`]) adds some, and a push may
/// overdraw by one batch, so that a batch larger than the credit still arrives.
///
/// A subscription ends with exactly one last push, without a partition and with the outcome
/// `Cancelled`: after a `Cancel` frame (drop the pushes in between), when no partition is left, or
/// when the broker stops. After it the correlation is free.
///
/// The balance of credit is an i64 without a cap. Treat any push without a partition as the last
/// one, whatever its code. A `Cancel` frame that crosses the last push has no effect, and a closed
/// connection ends its subscriptions without a last push. A connection may have 256 subscriptions;
/// further ones fail with `Overloaded`. List each partition only once, because its pushes would be
/// indistinguishable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscribeRequest {
    /// The initial credit.
    pub credit_bytes: u32,
    /// Most payload bytes in one push, except that a batch is never split. The broker may apply a
    /// lower limit.
    pub max_push_bytes: u32,
    pub partitions: Vec<SubscribePartition>,
    #[serde(default)]
    pub isolation: Isolation,
    /// As in [`FetchRequest::rack`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
}

/// One partition of a [`SubscribeRequest`] and where to begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscribePartition {
    pub partition: TopicPartition,
    pub leader_epoch: Option<LeaderEpoch>,
    /// As in a fetch, the first batch may start below it, and an offset that is out of range fails.
    pub offset: Offset,
}

/// One outcome per partition; those that failed are not part of the subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscribeResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<SubscribedPartition, Failure>>,
}

/// Where a partition stood when the subscription began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscribedPartition {
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    pub leader_epoch: LeaderEpoch,
}

/// Header of a `Push` frame. An error ends the subscription for that partition. In the last push,
/// which ends the whole subscription, `partition` is `None`.
///
/// A push with an error has no payload. A successful push without a payload reports a new high
/// watermark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushHeader {
    pub partition: Option<TopicPartition>,
    /// Its `batch_bytes` is the length of the payload.
    pub outcome: Result<FetchedPartition, Failure>,
}

/// Header of a `Credit` frame; its correlation names the subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreditHeader {
    /// The amount that is added to the credit.
    pub bytes: u32,
}

/// Shorthand for building partitions in requests.
impl From<(TopicId, PartitionIndex)> for TopicPartition {
    fn from((topic_id, partition): (TopicId, PartitionIndex)) -> Self {
        Self { topic_id, partition }
    }
}
