//! Consumer groups: coordinators, membership, committed offsets, and an operator's requests.
//!
//! All requests but [`FindCoordinatorRequest`], [`ListGroupsRequest`] and [`MeasureLagRequest`] go
//! to the group's coordinator. A group is identified by its name.

use serde::{Deserialize, Serialize};

use super::data::wire_enum;
use crate::{BrokerId, Failure, LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicPartition};

/// What a coordinator coordinates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum CoordinatorKind {
    /// A consumer group, by its name.
    Group,
    /// A transactional producer, by its transactional id.
    Transaction,
}

wire_enum!(CoordinatorKind { Group = 0, Transaction = 1 });

/// Asks any broker for the coordinator of a group or transactional id. Creates the internal topic
/// if there is none yet.
///
/// Look the coordinator up again after `NotCoordinator`, `NotReady` or a lost connection. After
/// `CoordinatorLoading`, back off and retry on the same broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindCoordinatorRequest {
    pub kind: CoordinatorKind,
    pub key: String,
    pub timeout_ms: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindCoordinatorResponse {
    pub broker: BrokerId,
    /// The partition of the internal topic whose leader is the coordinator.
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
}

/// The topics that a member subscribes to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSubscription {
    /// By name; they need not exist yet.
    pub topics: Vec<String>,
    /// Also every topic whose whole name matches, except internal ones.
    pub regex: Option<String>,
}

/// Joins a group, stays in it, or leaves it. A member sends one at a time.
///
/// The next heartbeat on the same connection releases a response that the broker is holding back.
/// Two members never consume a partition at the same time if each follows these rules:
///
/// 1. It chooses a new random `member` for each process, and increases `sequence` with every
///    request, also across connections.
/// 2. It reports in `owned` every partition that it consumes or may be about to consume, from the
///    response that assigned it until it has released it.
/// 3. It releases every partition that is missing from a response's `assignment` within
///    `rebalance_timeout_ms` of sending the request, and then reports that.
/// 4. It stops consuming if no request that it sent within the last `session_timeout_ms` has
///    received a response.
///
/// After `UnknownMember` or `FencedMemberEpoch`, a member releases all its partitions and joins
/// again with epoch 0. After `StaleRequest`, it retries with a higher `sequence`. A new coordinator
/// responds with `StaleRequest` if the first request that it sees from a member joins, leaves or
/// releases partitions, because that request may be stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHeartbeatRequest {
    pub group: String,
    /// A random id that the member chooses, new for every process.
    pub member: String,
    /// 0 joins, -1 leaves, -2 leaves and keeps the place of a static member; else the epoch of the
    /// last answer.
    pub epoch: i32,
    /// Grows with every request of the member. A request that arrives after a later one changes
    /// nothing.
    pub sequence: u64,
    /// Name of a static member, which keeps its place over restarts.
    pub instance: Option<String>,
    pub rack: Option<String>,
    /// For people.
    pub client_id: String,
    /// Needed to join; `None` later: unchanged.
    pub subscription: Option<GroupSubscription>,
    /// How long the member may take to give up partitions. Needed to join; `None` later: unchanged.
    pub rebalance_timeout_ms: Option<u32>,
    /// The assignor that the member prefers; the group uses that of the majority.
    pub assignor: Option<String>,
    /// All partitions that the member consumes or may begin to consume. `None`: unchanged.
    pub owned: Option<Vec<TopicPartition>>,
    /// With a leave: the application did not poll again within its processing deadline.
    pub missed_processing_deadline: bool,
    /// How long the coordinator may delay the answer while nothing has changed.
    pub wait_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHeartbeatResponse {
    /// The member sends it in the next heartbeat.
    pub epoch: i32,
    /// When to send it, counted from this answer; 0: now.
    pub heartbeat_interval_ms: u32,
    /// The member must stop consuming this long after it sent the request, unless a later one is
    /// answered.
    pub session_timeout_ms: u32,
    /// The partitions that the member may consume. It must drop all others and then report that.
    /// `None`: those it reported as owned.
    pub assignment: Option<Vec<TopicPartition>>,
}

/// Identifies a member in requests other than heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    pub member: String,
    pub epoch: i32,
    pub instance: Option<String>,
}

/// Commits offsets. Answered when they are on stable storage on every in-sync replica.
///
/// A member may commit only for the partitions that it owns, including those that it has not
/// finished revoking. Other partitions fail with `NotAssigned`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitOffsetsRequest {
    pub group: String,
    /// `None`: the sender is no member, and the group must have none.
    pub member: Option<GroupMember>,
    pub offsets: Vec<OffsetToCommit>,
    pub timeout_ms: u32,
}

/// One partition's share of a [`CommitOffsetsRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetToCommit {
    pub partition: TopicPartition,
    /// The next record to read. The value 2^64 - 1 deletes the committed offset.
    pub offset: Offset,
    /// Of the last record read.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Free text of the consumer, at most 4096 bytes.
    pub metadata: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitOffsetsResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<(), Failure>>,
}

/// Reads committed offsets. The response contains only commits that can no longer be lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchOffsetsRequest {
    pub group: String,
    /// If given, the request fails unless the member and its epoch are current.
    pub member: Option<GroupMember>,
    /// `None`: all there are.
    pub partitions: Option<Vec<TopicPartition>>,
    /// Refuse partitions with an offset in a transaction that has not ended.
    pub require_stable: bool,
    /// Whether a Kafka client's negative offset -n is returned as 2^64 - 1 - n. Otherwise it counts
    /// as none. Only a broker that forwards the request of a Kafka client sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_negative: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchOffsetsResponse {
    pub partitions: Vec<FetchedOffset>,
}

/// What is committed for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedOffset {
    pub partition: TopicPartition,
    /// `None`: nothing is committed.
    pub outcome: Result<Option<CommittedOffset>, Failure>,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    pub offset: Offset,
    pub leader_epoch: Option<LeaderEpoch>,
    pub metadata: String,
    pub committed_ms: TimestampMs,
}

/// Removes committed offsets. Refused one by one for topics that members read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteOffsetsRequest {
    pub group: String,
    pub partitions: Vec<TopicPartition>,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteOffsetsResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<(), Failure>>,
}

/// Sets a group's offsets. It fails with `GroupNotEmpty` while the group has members.
/// [`UndoSeekRequest`] restores the old offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeekGroupRequest {
    pub group: String,
    /// The name of the operator, for the history.
    pub by: String,
    pub offsets: Vec<SeekTarget>,
    /// Report the changes without making them.
    pub dry_run: bool,
    pub timeout_ms: u32,
}

/// Where a group continues in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeekTarget {
    pub partition: TopicPartition,
    pub offset: Offset,
}

/// An operator's change of a group's offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSeek {
    /// Grows within the group; `None` in the answer to the request that makes the change, and in a
    /// dry run.
    pub id: Option<u64>,
    pub at_ms: TimestampMs,
    pub by: String,
    /// The change that this one undid.
    pub undo_of: Option<u64>,
    pub changes: Vec<OffsetChange>,
}

/// One partition's part in a [`GroupSeek`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetChange {
    pub partition: TopicPartition,
    /// `None`: nothing was committed.
    pub before: Option<Offset>,
    /// `None`: the committed offset was removed.
    pub after: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeekGroupResponse {
    /// The changes, also those of a dry run.
    pub seek: GroupSeek,
}

/// Restores the offsets that were replaced by a [`SeekGroupRequest`], or by a non-member's commit
/// to a group that has had members. An undo can itself be undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoSeekRequest {
    pub group: String,
    pub by: String,
    /// `None`: the last change.
    pub id: Option<u64>,
    /// Report the changes without making them.
    pub dry_run: bool,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoSeekResponse {
    /// The changes, also those of a dry run.
    pub seek: GroupSeek,
}

/// Asks for the last ten changes that operators have made to a group's offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeekHistoryRequest {
    pub group: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeekHistoryResponse {
    /// Oldest first.
    pub seeks: Vec<GroupSeek>,
}

/// The state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum GroupState {
    /// No members; perhaps offsets.
    Empty,
    /// Members still have to release or take over partitions.
    Reconciling,
    Stable,
    /// Classic: the coordinator waits for members to join.
    PreparingRebalance,
    /// Classic: the coordinator waits for the leader's assignment.
    CompletingRebalance,
}

wire_enum!(GroupState {
    Empty = 0,
    Reconciling = 1,
    Stable = 2,
    PreparingRebalance = 3,
    CompletingRebalance = 4
});

/// Asks a broker for the groups that it coordinates: ask all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListGroupsRequest {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListGroupsResponse {
    pub groups: Vec<GroupListing>,
    /// Partitions of the internal topic led here whose groups are missing, and why.
    pub unavailable: Vec<UnavailableGroups>,
    /// Partitions of the internal topic whose groups are all listed. A partition that no broker
    /// reports has no coordinator at present.
    #[serde(default)]
    pub partitions: Vec<PartitionIndex>,
}

/// One group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupListing {
    pub group: String,
    pub state: GroupState,
    pub is_classic: bool,
    pub members: u32,
}

/// A coordinator that cannot list its groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnavailableGroups {
    pub partition: TopicPartition,
    pub failure: Failure,
}

/// The [protocol](DescribeGroupResponse::protocol) of a Streams group (KIP-1071). Such a group is in the
/// state `PreparingRebalance` while its topics are missing or wrongly partitioned, and in
/// `CompletingRebalance` while an assignment is pending.
pub const STREAMS: &str = "streams";

/// Asks for one group in full.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeGroupRequest {
    pub group: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeGroupResponse {
    pub group: String,
    pub state: GroupState,
    pub is_classic: bool,
    /// Grows with every change of members, subscriptions or topics; the generation of a classic
    /// group.
    pub epoch: i32,
    /// The assignor of a classic group's leader, `share` for a share group, or [`STREAMS`] for a
    /// Streams group. A Streams group is `PreparingRebalance` while its topics do not fit, and
    /// `CompletingRebalance` while an assignment is pending.
    pub protocol: Option<String>,
    pub coordinator: BrokerId,
    pub members: Vec<MemberDescription>,
    /// The last ten members that were removed since this coordinator took over, oldest first.
    pub removals: Vec<MemberRemoval>,
}

/// One member, as its coordinator sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDescription {
    pub member: String,
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub epoch: i32,
    pub state: MemberState,
    /// The partitions that it may consume.
    pub assigned: Vec<TopicPartition>,
    /// The partitions that it has to release.
    pub revoking: Vec<TopicPartition>,
    /// The partitions that it gets in the end.
    pub target: Vec<TopicPartition>,
    /// Time until it is removed, unless it sends a heartbeat.
    pub session_left_ms: Option<u64>,
    /// Time until it is removed, unless it releases the partitions in `revoking`.
    pub revocation_left_ms: Option<u64>,
    /// The topics of its subscription that do not exist.
    #[serde(default)]
    pub missing_topics: Vec<String>,
}

/// How far a member is with its assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum MemberState {
    /// It has its target assignment.
    Stable,
    /// It has to release partitions and has not confirmed that.
    Revoking,
    /// It waits for partitions that others still hold.
    Waiting,
    /// A static member that left and keeps its place.
    Away,
}

wire_enum!(MemberState { Stable = 0, Revoking = 1, Waiting = 2, Away = 3 });

/// A member that is no longer in its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRemoval {
    pub member: String,
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub reason: RemovalReason,
    pub at_ms: TimestampMs,
}

/// Why a member is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum RemovalReason {
    Left,
    /// Its application did not poll again within its processing deadline.
    MissedProcessingDeadline,
    /// No heartbeat within the session timeout.
    SessionTimedOut,
    /// It did not release its partitions within its rebalance timeout.
    MissedRebalanceDeadline,
    /// An operator removed it.
    Kicked,
    /// Another process took over its place as a static member.
    Replaced,
}

wire_enum!(RemovalReason {
    Left = 0,
    MissedProcessingDeadline = 1,
    SessionTimedOut = 2,
    MissedRebalanceDeadline = 3,
    Kicked = 4,
    Replaced = 5
});

/// Deletes a group and its offsets. It fails with `GroupNotEmpty` while the group has members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteGroupRequest {
    pub group: String,
    pub timeout_ms: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteGroupResponse {}

/// Removes a member from its group. Its partitions are reassigned immediately, and its commits are
/// rejected. It may join again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveMemberRequest {
    pub group: String,
    /// Its id, or its name as a static member.
    pub name: String,
    pub is_instance: bool,
    pub timeout_ms: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveMemberResponse {}
