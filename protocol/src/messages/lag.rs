//! Consumer lag messages. The coordinator reports the lag of a group, and the partition leader the
//! lag of an offset.

use serde::{Deserialize, Serialize};

use crate::{Failure, Offset, TimestampMs, TopicPartition};

/// Asks the coordinator how far a group is behind in every partition of the topics that it
/// reads or has committed an offset for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeLagRequest {
    pub group: String,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeLagResponse {
    /// By topic id and partition. All partitions that the caller may not describe become one entry,
    /// with a topic id of all ones and the error `NotAuthorized`.
    pub partitions: Vec<GroupLag>,
}

/// How far a group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLag {
    pub partition: TopicPartition,
    /// The member that reads it.
    pub member: Option<String>,
    /// `None`: nothing is committed, and the lag is counted from the log start.
    pub committed: Option<Offset>,
    pub lag: Result<PartitionLag, Failure>,
    /// Time until the group has caught up, at the rates of the last seconds; `None` when the lag
    /// does not shrink, or the rates are not known yet.
    pub drained_in_ms: Option<u64>,
}

/// How far an offset is behind the end of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionLag {
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    /// Offsets from the requested one to the high watermark; 0 when only ends of transactions and
    /// batches emptied by compaction are left. Compaction may have removed some of the records.
    pub records: u64,
    /// The batches between them, in bytes, as an estimate.
    pub bytes: u64,
    /// Timestamp of the first record that is not read; `None` when there is none.
    pub first_unread_ms: Option<TimestampMs>,
    /// How old that record is, by the leader's clock; 0 when there is none.
    pub age_ms: u64,
    /// Time until retention may delete the first unread record; an estimate for retention by size.
    /// `None`: never, or nothing is unread.
    pub deleted_in_ms: Option<u64>,
    /// Records between the requested offset and the log start: deleted before they were read.
    pub lost_records: u64,
}

/// Asks a leader how far offsets are behind. Partitions it does not lead are refused one by one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasureLagRequest {
    pub offsets: Vec<OffsetToMeasure>,
}

/// An offset in a [`MeasureLagRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetToMeasure {
    pub partition: TopicPartition,
    /// The next record to be read.
    pub offset: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasureLagResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<PartitionLag, Failure>>,
}

/// Asks a broker whether it has throttled the fetches of a group's members in the last 30 s. It
/// requires the ACL `describe` on the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeThrottlingRequest {
    pub group: String,
    /// The client id and the host of each member, as the group's description has them.
    pub clients: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeThrottlingResponse {
    /// For each client that was throttled, its quota in bytes per second. In the order of the request.
    pub rates: Vec<Option<u64>>,
}
