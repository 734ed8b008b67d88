//! Messages for idempotent producers, whose duplicate batches the broker detects, and for
//! transactions.
//!
//! A transaction begins with its first batch or offset and ends with [`EndTransactionRequest`].
//! Except for produce, requests with a transactional id go to its coordinator: see
//! [`super::FindCoordinatorRequest`].

use serde::{Deserialize, Serialize};

use super::{
    data::wire_enum,
    groups::{GroupMember, OffsetToCommit},
};
use crate::{Failure, Offset, PartitionIndex, TimestampMs, TopicPartition};

/// The identity of a producer; its batches carry both numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProducerIdentity {
    /// Never negative, and never given to another producer.
    pub producer_id: i64,
    /// Never negative. A broker refuses an epoch lower than the highest one it has seen.
    pub epoch: i16,
}

/// Asks for the identity of a new producer.
///
/// Without `transaction` any broker answers, with a new producer id and epoch 0.
///
/// Ids are never reused, so a retry is safe. A partition remembers the last five batches of each
/// producer. It answers a retry of one of them with the original offsets, a gap in the sequence
/// numbers with `OutOfOrderSequence`, and an old epoch with `InvalidProducerEpoch`.
///
/// A partition forgets a producer after a day without writes, or after `producer_idle_timeout` if
/// memory is short. At the memory limit, the batches of new producers fail with `Overloaded`. The
/// first batch of an unknown producer may have any sequence number. But if an earlier batch may
/// have failed with a retriable error on the same connection within the last minute, it fails with
/// `NotReady`, and only its retry is appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitProducerIdRequest {
    pub timeout_ms: u32,
    /// With it, the request goes to the transaction's coordinator. That responds with
    /// `ConcurrentTransactions` while it aborts the predecessor's transaction, and with `NotReady`
    /// while it has no producer ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transaction: Option<TransactionalProducer>,
}

/// A producer with a transactional id. Its predecessor is fenced, and the transaction that it left
/// open is aborted.
///
/// A transactional id expires after 7 days without use. Its producer then gets `InvalidProducerId`,
/// and can ask for a new producer id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalProducer {
    /// It has 1 to 1,000 bytes.
    pub transactional_id: String,
    /// A transaction that is open for longer is aborted. It must not exceed the broker's
    /// `transaction_timeout_max`.
    pub transaction_timeout_ms: u32,
    /// From a producer that continues after an error: its identity so far. It gets its next
    /// identity, or `ProducerFenced` if another process has taken over.
    pub expected: Option<ProducerIdentity>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitProducerIdResponse {
    pub producer: ProducerIdentity,
}

/// Ends the open transaction, if there is one. Answered when the decision is safe; the markers are
/// written after that.
///
/// A retry with the same identity gets the same response. `TransactionAborted` means that the
/// cluster has aborted the transaction, after a timeout or for an operator. The producer then sends
/// [`InitProducerIdRequest`] with `expected`.
///
/// A marker is a control batch with one record. Its key is an i16 version and an i16 type, 0 for
/// abort and 1 for commit. Its value is an i16 version and the i32 coordinator epoch. Every
/// transaction has its own producer epoch, and its marker carries the next one. A delayed batch
/// belongs to the transaction if it arrives before the marker, and is rejected afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndTransactionRequest {
    pub transactional_id: String,
    /// The transaction's producer id and epoch.
    pub producer: ProducerIdentity,
    /// Whether to commit. Otherwise the transaction is aborted.
    pub commit: bool,
    pub timeout_ms: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndTransactionResponse {
    /// The identity for the next transaction. Sequences begin at 0 in every partition.
    pub producer: ProducerIdentity,
}

/// Commits a group's offsets as part of a transaction: they take effect if it commits. For the
/// coordinator of the group.
///
/// If a transaction commits several offsets for one partition, the last to arrive wins. After a
/// lost response, a producer may retry with the same offsets. It must not send different ones for
/// those partitions, because the earlier request could arrive last; it aborts instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTransactionalOffsetsRequest {
    pub transactional_id: String,
    /// The transaction's producer id and epoch.
    pub producer: ProducerIdentity,
    pub group: String,
    /// `None`: the sender is no member, and the group must have none.
    pub member: Option<GroupMember>,
    pub offsets: Vec<OffsetToCommit>,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTransactionalOffsetsResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<(), Failure>>,
}

/// The state of a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum TransactionStatus {
    /// It has had no transaction since its producer was initialized.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// Decided to commit; some partitions have no marker yet.
    Committing,
    /// The abort is decided, and markers are being written.
    Aborting,
    /// The last transaction was committed, and all markers are written.
    Committed,
    /// The last transaction was aborted, and all markers are written.
    Aborted,
}

wire_enum!(TransactionStatus {
    Empty = 0,
    Ongoing = 1,
    Committing = 2,
    Aborting = 3,
    Committed = 4,
    Aborted = 5
});

/// Lists the transactional ids that the broker coordinates. Ask every broker for a complete list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTransactionsRequest {
    /// Asks for one page, which begins at this transactional id. Without it, all ids must fit in one response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTransactionsResponse {
    /// Sorted by transactional id.
    pub transactions: Vec<ListedTransaction>,
    /// Partitions of the internal topic led here whose transactional ids are missing, and why.
    #[serde(default)]
    pub unavailable: Vec<UnavailableTransactions>,
    /// Partitions of the internal topic whose transactional ids are all listed. A partition that no
    /// broker reports has no coordinator at present.
    #[serde(default)]
    pub partitions: Vec<PartitionIndex>,
    /// The `from` of the next page, unless this is the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A coordinator that cannot list its transactional ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnavailableTransactions {
    pub partition: TopicPartition,
    pub failure: Failure,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedTransaction {
    pub transactional_id: String,
    pub producer: ProducerIdentity,
    pub status: TransactionStatus,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeTransactionRequest {
    pub transactional_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeTransactionResponse {
    pub producer: ProducerIdentity,
    pub status: TransactionStatus,
    pub transaction_timeout_ms: u32,
    /// When the present transaction, or the last one, began; -1 if there was none.
    pub started_ms: TimestampMs,
    /// When the coordinator last wrote a record about it.
    pub updated_ms: TimestampMs,
    /// Also those that have no marker yet. A partition of the groups' topic stands for committed
    /// offsets.
    pub partitions: Vec<TopicPartition>,
}

/// Aborts the open transaction of a transactional id, for an operator. The producer's next request
/// fails, and it may begin its next transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortTransactionRequest {
    pub transactional_id: String,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortTransactionResponse {}

/// Lists the open transactions in the partitions that the broker leads, also those that no
/// coordinator knows.
///
/// A transaction that no coordinator knows never ends by itself. To end it, send
/// [`WriteMarkersRequest`] with `keeps_epoch` to the partition's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOpenTransactionsRequest {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOpenTransactionsResponse {
    /// The oldest first, and at most [`crate::limits::REQUEST_PARTITIONS_MAX`].
    pub transactions: Vec<OpenTransaction>,
    /// Partitions of the groups' topic led here that cannot list theirs, and why.
    pub unavailable: Vec<UnavailableTransactions>,
}

/// A transaction as one partition knows it. In a partition of the groups' topic it has committed
/// offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OpenTransaction {
    pub partition: TopicPartition,
    /// In the epoch of the transaction.
    pub producer: ProducerIdentity,
    /// The highest epoch of a coordinator that has ended a transaction of this producer there; -1:
    /// none has.
    pub coordinator_epoch: i32,
    /// When it began there.
    pub started_ms: TimestampMs,
}

/// Asks the coordinator to add partitions to a transaction. Their leader sends it before it appends
/// the first batch there.
///
/// It fails with `ConcurrentTransactions` while the previous transaction is still ending.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTransactionRequest {
    pub transactional_id: String,
    pub producer: ProducerIdentity,
    pub partitions: Vec<TopicPartition>,
    /// The metadata index at which the leader knows the partitions; the coordinator needs at least
    /// as much.
    pub metadata_index: u64,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTransactionResponse {}

/// Tells the leader of partitions how a transaction has ended. From the coordinator.
///
/// It can be repeated. A client with the ACL `alter cluster` may also send it, to end a transaction
/// that no coordinator knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteMarkersRequest {
    /// In the epoch after the transaction's.
    pub producer: ProducerIdentity,
    /// Leader epoch of the coordinator's partition. It is rejected if a higher one has been seen.
    pub coordinator_epoch: i32,
    pub commit: bool,
    pub partitions: Vec<TopicPartition>,
    pub timeout_ms: u32,
    /// `producer` has the transaction's own epoch: for Kafka clients without KIP-890, and for
    /// operators who end a transaction that no coordinator knows.
    #[serde(default, skip_serializing_if = "is_false")]
    pub keeps_epoch: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands in a reference")]
fn is_false(value: &bool) -> bool {
    !*value
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteMarkersResponse {
    /// In the order of the request. `Ok`: the marker is committed there.
    pub partitions: Vec<Result<(), Failure>>,
}

/// Which records of transactions a reader gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Isolation {
    /// Everything below the high watermark, also of open and aborted transactions.
    #[default]
    ReadUncommitted,
    /// Everything below the last stable offset, except records of aborted transactions.
    ReadCommitted,
}

wire_enum!(Isolation { ReadUncommitted = 0, ReadCommitted = 1 });

impl Isolation {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands in a reference")]
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// What a `ReadCommitted` reader needs to know about the batches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StablePart {
    /// Exclusive end of what such a reader may read.
    pub last_stable_offset: Offset,
    /// Aborted transactions with records in the batches. The reader skips them.
    pub aborted: Vec<AbortedRecords>,
}

/// Records that the reader skips: the producer's transactional batches whose base offset is from
/// `first_offset` to `last_offset`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedRecords {
    pub producer_id: i64,
    pub first_offset: Offset,
    pub last_offset: Offset,
}
