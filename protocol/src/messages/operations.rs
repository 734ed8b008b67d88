//! Messages for cluster operations: the quorum, brokers, replica reassignments and leader
//! elections.

use serde::{Deserialize, Serialize};

use super::{cluster::VoterId, data::wire_enum, levels::FeatureLevels};
use crate::{BrokerId, Failure, LeaderEpoch, NodeId, Offset, TopicPartition};

/// Asks for the quorum as the active controller sees it. Any other broker forwards the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeQuorumRequest {
    /// Also report the feature levels.
    #[serde(default)]
    pub include_levels: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeQuorumResponse {
    /// The active controller.
    pub leader: NodeId,
    /// The Raft term.
    pub term: u64,
    /// Exclusive end of what is committed in the metadata log.
    pub committed_index: u64,
    /// Exclusive end of the active controller's log.
    pub log_end_index: u64,
    /// Voters first, then those that are catching up to become voters.
    pub members: Vec<QuorumMember>,
    /// `None`: not asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub levels: Option<FeatureLevels>,
}

/// One controller, as the active one sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumMember {
    pub id: VoterId,
    pub is_voter: bool,
    /// Where the others reach it.
    pub address: String,
    /// Exclusive end of its log, as far as the active controller knows.
    pub log_end_index: u64,
    /// Whether it has sent anything within the last election timeout.
    pub is_alive: bool,
}

/// Adds a controller to the quorum, or removes one. Answers when the change is committed.
///
/// Only one change can be in progress. A node must be running to be added, because it has to catch
/// up first; the response is `Timeout` if that takes too long. An active controller that is asked
/// to remove itself transfers its leadership and responds with `NotController`; the client then
/// retries. Adding a voter or removing a node that is none succeeds without effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeQuorumRequest {
    pub node: NodeId,
    /// Where the node listens, to add it; `None` removes it.
    pub add_at: Option<String>,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeQuorumResponse {
    /// The voters after the change.
    pub voters: Vec<VoterId>,
}

/// An operator's change of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum BrokerChange {
    /// Its replicas move to others, and it gets no new ones.
    Drain,
    /// It may get replicas again. Moves that are in progress continue.
    Undrain,
    /// Removed from the cluster. Refused while it is alive or holds replicas.
    Unregister,
}

wire_enum!(BrokerChange { Drain = 0, Undrain = 1, Unregister = 2 });

/// Drains a broker, undoes that, or unregisters it. Answers when the change is committed, not when
/// replicas have moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeBrokerRequest {
    pub broker: BrokerId,
    pub change: BrokerChange,
    /// Check everything, change nothing.
    pub validate_only: bool,
    pub timeout_ms: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeBrokerResponse {
    /// Replicas it holds now.
    pub replicas: u32,
}

/// Moves replicas, or cancels a move. Answers when that is committed to the metadata. The data is
/// then copied in the background, across restarts, and `adding` and `removing` of
/// [`PartitionMetadata`](super::PartitionMetadata) show the progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReassignPartitionsRequest {
    /// May be empty, to set only the throttle.
    pub moves: Vec<PartitionMove>,
    /// Most bytes per second that a broker fetches for replicas that are not in sync yet, from now
    /// on and for all moves; 0: no bound, `None`: as it is.
    pub throttle_bytes_per_second: Option<u64>,
    /// Check everything, change nothing.
    pub validate_only: bool,
    pub timeout_ms: u32,
}

/// Where the replicas of one partition are to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionMove {
    pub partition: TopicPartition,
    /// In order of preference. `None` cancels the move under way.
    pub replicas: Option<Vec<BrokerId>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReassignPartitionsResponse {
    /// In the order of the request.
    pub moves: Vec<Result<(), Failure>>,
}

/// The goal of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum PlanGoal {
    /// As many replicas and leaders on every broker, with as few moves as possible.
    Balance,
    /// The partitions named, on the brokers named.
    Place,
    /// Nothing left on the brokers named.
    Evacuate,
}

wire_enum!(PlanGoal { Balance = 0, Place = 1, Evacuate = 2 });

/// Asks for a plan of moves; changes nothing. [`ReassignPartitionsRequest`] carries it out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanMovesRequest {
    pub goal: PlanGoal,
    /// Only these topics; empty: all.
    pub topics: Vec<String>,
    /// Only these partitions; empty: all of the topics.
    pub partitions: Vec<TopicPartition>,
    /// The brokers that `goal` refers to.
    pub brokers: Vec<BrokerId>,
    /// Replicas per partition afterwards; `None`: as many as there are.
    pub replication_factor: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanMovesResponse {
    /// It omits the partitions that need no move.
    pub moves: Vec<PlannedMove>,
    /// Partitions that have to move and for which there is no other broker.
    #[serde(default)]
    pub stuck: Vec<TopicPartition>,
}

/// One partition's share of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    pub topic: String,
    pub partition: TopicPartition,
    pub from: Vec<BrokerId>,
    /// The preferred leader comes first.
    pub to: Vec<BrokerId>,
}

/// How a leader is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Election {
    /// The first replica, if it is in sync.
    Preferred,
    /// The broker named, if it is in sync.
    Transfer,
    /// The broker named, or else the most complete replica that lives, if the partition has no
    /// leader. With a broker, also if a follower refuses to truncate committed records. Committed
    /// records may be lost.
    Unclean,
}

wire_enum!(Election { Preferred = 0, Transfer = 1, Unclean = 2 });

/// Elects leaders now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectLeadersRequest {
    pub election: Election,
    /// Empty: all partitions whose leader the election would change.
    pub partitions: Vec<TopicPartition>,
    /// The new leader. [`Election::Transfer`] requires it, and [`Election::Unclean`] accepts it.
    pub to: Option<BrokerId>,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectLeadersResponse {
    /// The partitions of the election, and the leader that each has now.
    pub partitions: Vec<(TopicPartition, Result<BrokerId, Failure>)>,
}

/// Asks a leader for the progress of its replicas. Partitions that it does not lead are refused one
/// by one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeReplicasRequest {
    pub partitions: Vec<TopicPartition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeReplicasResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<PartitionReplicas, Failure>>,
}

/// One partition, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionReplicas {
    pub leader_epoch: LeaderEpoch,
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    /// The leader's log end offset.
    pub log_end_offset: Offset,
    /// Size of the leader's log on its disk.
    pub size_bytes: u64,
    /// The leader first.
    pub replicas: Vec<ReplicaProgress>,
    /// At least the size of the records that are only in the bucket. `None`: it is unknown.
    #[serde(default)]
    pub offloaded_bytes: Option<u64>,
}

/// The progress of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaProgress {
    pub broker: BrokerId,
    /// `None` until it reports in this leader epoch.
    pub log_end_offset: Option<Offset>,
    /// End of its fsynced records.
    pub flushed_offset: Option<Offset>,
    /// Bytes of batches that it is missing, as an estimate.
    pub lag_bytes: u64,
    /// Time since it last had every record, in milliseconds, counted at most from the start of the
    /// leader epoch; 0 when it has them now.
    pub lag_ms: u64,
    pub in_sync: bool,
}
