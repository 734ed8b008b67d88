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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitProducerIdRequest {
    pub timeout_ms: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transaction: Option<TransactionalProducer>,
}

/// A producer with a transactional id. Its predecessor is fenced, and the transaction that it left
/// open is aborted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalProducer {
    pub transactional_id: String,
    /// A transaction that is open for longer is aborted.
    pub transaction_timeout_ms: u32,
    /// From a producer that continues after an error: its identity so far. Any but the current one
    /// is refused.
    pub expected: Option<ProducerIdentity>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitProducerIdResponse {
    pub producer: ProducerIdentity,
}

/// Ends the open transaction, if there is one. Answered when the decision is safe; the markers are
/// written after that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndTransactionRequest {
    pub transactional_id: String,
    pub producer: ProducerIdentity,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTransactionalOffsetsRequest {
    pub transactional_id: String,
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
    Ongoing,
    /// Decided to commit; some partitions have no marker yet.
    Committing,
    Aborting,
    Committed,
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

/// Lists the transactional ids that the broker coordinates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTransactionsRequest {}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTransactionsResponse {
    /// Sorted by transactional id.
    pub transactions: Vec<ListedTransaction>,
    /// Partitions of the internal topic led here whose transactional ids are missing, and why.
    #[serde(default)]
    pub unavailable: Vec<UnavailableTransactions>,
    /// Partitions of the internal topic whose transactional ids are all listed.
    #[serde(default)]
    pub partitions: Vec<PartitionIndex>,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteMarkersRequest {
    /// In the epoch after the transaction's.
    pub producer: ProducerIdentity,
    /// Leader epoch of the coordinator's partition.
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

/// Records that the reader skips: the producer's transactional ones from `first_offset` to
/// `last_offset`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedRecords {
    pub producer_id: i64,
    pub first_offset: Offset,
    pub last_offset: Offset,
}
