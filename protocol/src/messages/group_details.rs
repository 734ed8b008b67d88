//! What lists and descriptions of groups show beyond their members.

use serde::{Deserialize, Serialize};

use super::GroupLag;
use crate::{Failure, TopicId};

/// Asks a broker for the total lag of groups that it coordinates.
///
/// A group that the caller may not describe gets an error, which is not audited as a denial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SummarizeGroupsRequest {
    /// At most [`Self::GROUPS_MAX`].
    pub groups: Vec<String>,
    /// Counts only the partitions of this topic.
    pub topic: Option<TopicId>,
    pub timeout_ms: u32,
}

impl SummarizeGroupsRequest {
    pub const GROUPS_MAX: usize = 500;
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SummarizeGroupsResponse {
    /// In the order of the request.
    pub groups: Vec<Result<GroupSummary, Failure>>,
}

/// The lag of a group over its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupSummary {
    /// See [`DescribeGroupResponse::protocol`](super::DescribeGroupResponse::protocol).
    pub protocol: Option<String>,
    /// Whether the group reads, or has an offset in, any partition that counts.
    pub has_partitions: bool,
    /// Whether the lag of some partitions is unknown, so that the sums are lower bounds.
    pub is_partial: bool,
    pub records: u64,
    /// The age of the oldest unread record.
    pub age_ms: u64,
    /// Records that were deleted before they were read.
    pub lost_records: u64,
    /// The time until retention may delete unread records.
    pub deleted_in_ms: Option<u64>,
}

impl GroupSummary {
    /// Adds up the partitions of `topic`, or else all.
    pub fn of(lags: &[GroupLag], topic: Option<TopicId>) -> Self {
        let mut sum = Self::default();
        for one in lags.iter().filter(|it| topic.is_none_or(|id| id == it.partition.topic_id)) {
            sum.has_partitions = true;
            sum.is_partial |= one.lag.is_err();
            let Ok(lag) = &one.lag else { continue };
            sum.records += lag.records;
            sum.age_ms = sum.age_ms.max(lag.age_ms);
            sum.lost_records += lag.lost_records;
            sum.deleted_in_ms = [sum.deleted_in_ms, lag.deleted_in_ms].into_iter().flatten().min();
        }
        sum
    }
}

/// Asks the coordinator of a Streams group for its tasks.
///
/// It requires the ACL `describe` on the group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeTasksRequest {
    pub group: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeTasksResponse {
    /// Why the group is not ready. It names topics only if the caller may describe all of the
    /// group's.
    pub problem: Option<String>,
    pub members: Vec<MemberTasks>,
}

/// The tasks of one member. Kafka Streams writes a task as its subtopology and partition, as in `0_3`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberTasks {
    pub member: String,
    pub active: Vec<String>,
    pub standby: Vec<String>,
}
