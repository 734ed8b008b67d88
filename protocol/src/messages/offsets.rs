//! Messages to look up offsets by position or timestamp, and to delete records from the start of a
//! log.

use serde::{Deserialize, Serialize};

use super::{data::wire_enum, transactions::Isolation};
use crate::{Failure, LeaderEpoch, Offset, TimestampMs, TopicPartition};

/// Which position of a partition to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum OffsetQuery {
    /// The log start offset.
    Earliest,
    /// The high watermark: where the next readable record will be.
    Latest,
    /// The first readable record with a timestamp at or after the one given, or else the high
    /// watermark. A record without a timestamp is compared as -1.
    Timestamp,
    /// The first readable record with the largest timestamp, or the high watermark if no record has
    /// a timestamp.
    MaxTimestamp,
}

wire_enum!(OffsetQuery { Earliest = 0, Latest = 1, Timestamp = 2, MaxTimestamp = 3 });

/// Finds an offset in each partition, by position or by time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOffsetsRequest {
    pub partitions: Vec<ListOffsetsPartition>,
    /// For `ReadCommitted`, the latest offset is the last stable one.
    #[serde(default, skip_serializing_if = "Isolation::is_default")]
    pub isolation: Isolation,
}

/// One partition's share of a [`ListOffsetsRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOffsetsPartition {
    pub partition: TopicPartition,
    pub leader_epoch: Option<LeaderEpoch>,
    pub query: OffsetQuery,
    /// Only for [`OffsetQuery::Timestamp`]; 0 otherwise.
    pub timestamp_ms: TimestampMs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOffsetsResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<ListedOffset, Failure>>,
}

/// The answer for one partition. A time after the last readable record answers the high watermark
/// with `NO_TIMESTAMP`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedOffset {
    pub offset: Offset,
    /// Timestamp of the record found, [`crate::ids::NO_TIMESTAMP`] when the answer is not a record.
    pub timestamp_ms: TimestampMs,
    pub leader_epoch: LeaderEpoch,
}

/// Deletes the records below an offset, for good. A partition succeeds once every replica in its
/// ISR and ELR has deleted them. The whole request fails with `Timeout` after `timeout_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecordsRequest {
    pub timeout_ms: u32,
    pub partitions: Vec<DeleteRecordsPartition>,
    /// If it is unclear whether the later records that have left the disks were deleted or
    /// offloaded, they were offloaded. It requires the ACL `alter cluster`.
    #[serde(default)]
    pub keeps_offloaded: bool,
}

/// One partition and its new log start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecordsPartition {
    pub partition: TopicPartition,
    /// The new log start offset; at most the high watermark, which `None` stands for.
    pub before_offset: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecordsResponse {
    /// The log start offset of each partition after the request, in its order.
    pub partitions: Vec<Result<Offset, Failure>>,
}
