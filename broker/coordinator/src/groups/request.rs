//! Requests to a group coordinator, its responses and its effects. Plain values.

use std::collections::{BTreeMap, BTreeSet};

pub use tidemark_protocol::messages::{GroupState, OffsetToCommit, RemovalReason};
use tidemark_protocol::{ErrorCode, LeaderEpoch, Offset, TimestampMs, TopicId, TopicPartition};

use super::{
    assignor::Assignor,
    record::{MemberState, Seek},
};
use crate::{ProducerEpoch, ProducerId};

/// Epoch of a heartbeat that joins.
pub const JOIN_EPOCH: i32 = 0;
/// Epoch of a heartbeat that leaves for good.
pub const LEAVE_EPOCH: i32 = -1;
/// Epoch of a heartbeat of a static member that leaves temporarily.
pub const LEAVE_STATIC_EPOCH: i32 = -2;
/// The protocol type of consumers, in groups of either protocol.
pub const CONSUMER: &str = "consumer";

/// A request to a group coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRequest {
    Heartbeat(Heartbeat),
    JoinGroup(JoinGroup),
    SyncGroup(SyncGroup),
    ClassicHeartbeat(ClassicHeartbeat),
    LeaveGroup(LeaveGroup),
    CommitOffsets(CommitOffsets),
    FetchOffsets(FetchOffsets),
    DeleteOffsets(DeleteOffsets),
    SeekOffsets(SeekOffsets),
    UndoSeek(UndoSeek),
    SeekHistory { group: String },
    CommitTransactionalOffsets(CommitTransactionalOffsets),
    EndTransaction(EndTransaction),
    ListGroups,
    DescribeGroup { group: String },
    DeleteGroup { group: String },
    RemoveMember(RemoveMember),
}

/// The response to a request, one variant each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupResponse {
    Heartbeat(HeartbeatResponse),
    JoinGroup(JoinedGroup),
    /// To a member that joins without an id: it must join again with this one.
    MemberIdRequired {
        member: String,
    },
    SyncGroup(SyncedGroup),
    ClassicHeartbeat,
    /// One result for each member of the request.
    LeaveGroup(Vec<Result<(), ErrorCode>>),
    /// One result for each partition of the request.
    CommitOffsets(Vec<Result<(), ErrorCode>>),
    FetchOffsets(Vec<FetchedOffset>),
    /// One result for each partition of the request.
    DeleteOffsets(Vec<Result<(), ErrorCode>>),
    /// What the request changed, or would change.
    SeekOffsets(Seek),
    /// What the request changed, or would change.
    UndoSeek(Seek),
    /// Ids and changes, oldest first.
    SeekHistory(Vec<(u64, Seek)>),
    CommitTransactionalOffsets(Vec<Result<(), ErrorCode>>),
    EndTransaction,
    ListGroups(Vec<GroupListing>),
    DescribeGroup(GroupDescription),
    DeleteGroup,
    RemoveMember,
}

/// The heartbeat of a member of a group with server-side assignment: it joins, stays or leaves, and
/// reports the partitions that it owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    pub group: String,
    /// A random id that the member chooses for every process.
    pub member: String,
    /// [`JOIN_EPOCH`], [`LEAVE_EPOCH`], [`LEAVE_STATIC_EPOCH`], or the epoch of the last response.
    pub epoch: i32,
    /// Grows with every request of the member, on whatever connection. It lets the coordinator
    /// ignore a request that arrives after a later one. `None`, from Kafka's clients, means that
    /// the requests arrive in order.
    pub sequence: Option<u64>,
    pub instance: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub host: String,
    /// As whom the member is logged in, see [`Reader`](crate::topics::Reader). Its pattern matches what this user may read.
    pub user: Option<String>,
    /// Required to join. Later `None` means unchanged.
    pub subscription: Option<Subscription>,
    /// Required to join. Later `None` means unchanged.
    pub rebalance_timeout_ms: Option<u32>,
    /// The assignor that the member prefers. The group uses the one that most members prefer.
    pub assignor: Option<String>,
    /// All partitions that the member consumes or may be about to consume. It includes revoked
    /// partitions until the member has stopped using them. `None` means unchanged.
    pub owned: Option<BTreeSet<TopicPartition>>,
    /// The member leaves because its application has not polled within its processing deadline.
    pub missed_processing_deadline: bool,
}

/// The topics that a member wants to consume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub topics: BTreeSet<String>,
    /// Also subscribes to every topic whose whole name matches, now and later, except internal
    /// topics.
    pub regex: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The epoch for the member's next heartbeat.
    pub epoch: i32,
    /// The next heartbeat is due after this time at the latest.
    pub heartbeat_interval_ms: u64,
    /// The member must stop consuming this long after the last heartbeat that was answered.
    pub session_timeout_ms: u64,
    /// The partitions that the member may consume. It must revoke all others and then report that.
    /// `None` if these are the partitions that the member reported.
    pub assignment: Option<BTreeSet<TopicPartition>>,
}

/// A member of a classic group joins, or rejoins for the next generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinGroup {
    pub group: String,
    /// Empty for a member that has no id yet.
    pub member: String,
    /// The id for such a member: random, made by the broker.
    pub new_member: String,
    /// Whether a member without an id must first fetch one and join again. A broken connection then
    /// leaves no member behind.
    pub require_known_member: bool,
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    pub protocol_type: String,
    /// The protocols that the member supports, in order of preference, each with its metadata.
    pub protocols: Vec<(String, Vec<u8>)>,
}

/// The generation that a classic member has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedGroup {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    pub member: String,
    /// All members for the leader, empty for others.
    pub members: Vec<JoinedMember>,
    /// The leader's earlier id, if it has restarted as `member`. The assignment stays valid, so it must
    /// not assign again. A client that cannot be told to skip the assignment hears that this id leads.
    pub previous_leader: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member: String,
    pub instance: Option<String>,
    pub metadata: Vec<u8>,
}

/// A classic member asks for its assignment. The leader's request brings all assignments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncGroup {
    pub group: String,
    pub member: String,
    pub instance: Option<String>,
    pub generation: i32,
    /// Must match the group's, if present.
    pub protocol_type: Option<String>,
    /// Must match the group's, if present.
    pub protocol: Option<String>,
    /// The assignment of each member, from the leader. Members without an entry get an empty one.
    pub assignments: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncedGroup {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Vec<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClassicHeartbeat {
    pub group: String,
    pub member: String,
    pub instance: Option<String>,
    pub generation: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaveGroup {
    pub group: String,
    pub members: Vec<LeavingMember>,
}

/// Identified by its id, its instance, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeavingMember {
    /// Empty means the member that holds the instance.
    pub member: String,
    pub instance: Option<String>,
}

/// Who commits offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Committer {
    /// An administrator, or a consumer that assigns partitions to itself. Allowed only while the
    /// group has no members.
    NonMember,
    /// A Kafka producer too old to name the member whose offsets it commits. It is trusted, as in
    /// Kafka, but only within a transaction.
    LegacyProducer,
    /// A member, with its epoch or, in a classic group, its generation. It commits only for the
    /// partitions that it holds.
    Member { member: String, epoch: i32, instance: Option<String> },
    /// A member that uses Kafka's protocol. As in Kafka, its epoch alone counts: it may commit for
    /// partitions that it does not hold.
    KafkaMember { member: String, epoch: i32, instance: Option<String> },
}

impl Committer {
    /// The member's id.
    pub fn member(&self) -> Option<&str> {
        match self {
            Self::Member { member, .. } | Self::KafkaMember { member, .. } => Some(member),
            Self::NonMember | Self::LegacyProducer => None,
        }
    }
}

/// Committed in place of an offset, it removes the one that the group has for the partition.
pub const NO_OFFSET: Offset = Offset::MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOffsets {
    pub group: String,
    pub committer: Committer,
    pub offsets: Vec<OffsetToCommit>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchOffsets {
    pub group: String,
    /// The member that asks, with its epoch. The coordinator then refuses an outdated epoch.
    pub member: Option<(String, i32)>,
    /// `None` means all partitions with a committed offset.
    pub partitions: Option<Vec<TopicPartition>>,
    /// Refuse partitions that have a pending offset in an open transaction.
    pub require_stable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedOffset {
    pub partition: TopicPartition,
    /// `None`: nothing is committed.
    pub outcome: Result<Option<CommittedOffset>, ErrorCode>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: Offset,
    pub leader_epoch: Option<LeaderEpoch>,
    pub metadata: String,
    pub committed_ms: TimestampMs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteOffsets {
    pub group: String,
    pub partitions: Vec<TopicPartition>,
}

/// Sets offsets of a group without members, and keeps the previous ones for undo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeekOffsets {
    pub group: String,
    /// Who asks, for the history.
    pub by: String,
    pub offsets: Vec<(TopicPartition, Offset)>,
    /// Only report what would change.
    pub dry_run: bool,
}

/// Restores the offsets that a seek replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoSeek {
    pub group: String,
    pub by: String,
    /// `None` means the last seek.
    pub id: Option<u64>,
    /// Only report what would change.
    pub dry_run: bool,
}

/// Offsets that take effect when their transaction commits, and only then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitTransactionalOffsets {
    pub group: String,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// From [`super::GroupCoordinator::begin_verification`], which the broker calls before it asks
    /// the transaction coordinator. `None` if no verification was needed.
    pub guard: Option<u64>,
    pub committer: Committer,
    pub offsets: Vec<OffsetToCommit>,
}

/// Whether a producer's transaction must be verified before it commits offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// The transaction has pending offsets here already.
    NotNeeded,
    /// Ask the transaction coordinator to add this partition, then send the request with this
    /// guard.
    Needed { guard: u64 },
}

/// The end of a transaction, as the transaction coordinator decided it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTransaction {
    pub producer_id: ProducerId,
    /// The epoch after the transaction's (KIP-890), or the transaction's own if the producer keeps
    /// it.
    pub producer_epoch: ProducerEpoch,
    pub keeps_epoch: bool,
    pub coordinator_epoch: i32,
    pub commit: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupListing {
    pub group: String,
    pub state: GroupState,
    pub is_classic: bool,
    /// `consumer`, or the type that the members of a classic group have, such as `connect`. Empty
    /// if the group only has offsets and never had members.
    pub protocol_type: String,
    pub members: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    pub group: String,
    pub state: GroupState,
    pub is_classic: bool,
    /// The group epoch, or the generation of a classic group.
    pub epoch: i32,
    /// As in [`GroupListing`].
    pub protocol_type: String,
    /// The protocol that a classic group has selected: its leader's assignor.
    pub protocol: Option<String>,
    /// The assignor of a group with server-side assignment.
    pub assignor: Option<Assignor>,
    pub members: Vec<MemberDescription>,
    /// The most recent removals of members, oldest first, since this coordinator started.
    pub removals: Vec<Removal>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDescription {
    pub member: String,
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub epoch: i32,
    pub state: MemberState,
    /// A static member that left temporarily and keeps its place.
    pub is_away: bool,
    pub assigned: BTreeSet<TopicPartition>,
    /// The partitions that it was asked to revoke.
    pub revoking: BTreeSet<TopicPartition>,
    pub target: BTreeSet<TopicPartition>,
    /// It uses the classic protocol. The group may have members of both.
    pub is_classic: bool,
    /// What a member with server-side assignment said when it joined.
    pub subscription: Subscription,
    pub rack: Option<String>,
    /// The subscription of a classic member and the assignment from its leader. Opaque bytes.
    pub classic_metadata: Vec<u8>,
    pub classic_assignment: Vec<u8>,
    /// When its session ends without another heartbeat, on the monotonic clock.
    pub session_deadline_ms: Option<u64>,
    /// When it is removed unless it has revoked its partitions, on the monotonic clock.
    pub revocation_deadline_ms: Option<u64>,
}

/// An operator removes a member, by its id or by its instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveMember {
    pub group: String,
    pub member: MemberName,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberName {
    Id(String),
    Instance(String),
}

/// What the broker must do besides sending the responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEffect {
    /// A heartbeat of the member now has a change to report. If the broker is holding one, it must respond.
    Nudge { group: String, member: String },
    /// A member was removed: for the log and the metrics.
    Removed { group: String, removal: Removal },
    /// The topic was deleted, and with it the group's offsets in it.
    OffsetsDropped { group: String, topic_id: TopicId },
    /// The group had no members for longer than its offsets are kept, and is gone with them.
    Expired { group: String },
}

/// A member that is no longer in its group, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    pub member: String,
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub reason: RemovalReason,
    pub at_ms: TimestampMs,
}
