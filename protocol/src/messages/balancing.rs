//! Balancing: the brokers' load reports, plans with their reasons, and the continuous balancer.

use serde::{Deserialize, Serialize};

use crate::{BrokerEpoch, BrokerId, Offset, PartitionIndex, TimestampMs, TopicPartition};

/// Asks a broker for its disk space, and for a page of its replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReportLoadRequest {
    /// The last partition of the previous page.
    pub after: Option<TopicPartition>,
    /// Whether the rates of the next such request begin now.
    pub begins_window: bool,
}

/// The load of one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReportLoadResponse {
    pub broker_epoch: BrokerEpoch,
    /// The size of the file system, less `disk_reserve_bytes`. It is 0 until it has been measured.
    pub capacity_bytes: u64,
    /// The part of the file system that is not free, whatever occupies it.
    pub used_bytes: u64,
    /// Whether a replica has damage that is not repaired yet.
    pub has_damage: bool,
    /// Sorted by partition.
    pub replicas: Vec<ReplicaLoad>,
    pub has_more: bool,
}

/// The size and the traffic of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaLoad {
    pub partition: TopicPartition,
    /// On the local disk, so without offloaded records.
    pub size_bytes: u64,
    pub log_end_offset: Offset,
    /// Bytes per second that it has appended as the leader.
    pub write_rate: u64,
    /// Bytes per second that it has sent to consumers.
    pub read_rate: u64,
}

impl ReplicaLoad {
    /// An empty replica without traffic.
    pub fn new(partition: TopicPartition) -> Self {
        Self { partition, size_bytes: 0, log_end_offset: 0, write_rate: 0, read_rate: 0 }
    }
}

/// Asks any broker which moves would balance the cluster now. It changes nothing.
///
/// It requires the same ACLs as [`PlanMovesRequest`](super::PlanMovesRequest).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanBalanceRequest {
    /// The topics that may move. Empty: all.
    pub topics: Vec<String>,
}

/// A plan, which `reassign_partitions` carries out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanBalanceResponse {
    pub moves: Vec<ExplainedMove>,
    /// What the plan could not consider or achieve, in one sentence each.
    pub notes: Vec<String>,
}

/// One partition's share of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExplainedMove {
    pub partition: TopicPartition,
    pub from: Vec<BrokerId>,
    pub to: Vec<BrokerId>,
    /// One for each replica that moves, and for a new preferred leader.
    pub reasons: Vec<String>,
}

impl ExplainedMove {
    /// A move without reasons.
    pub fn new(partition: TopicPartition, from: Vec<BrokerId>, to: Vec<BrokerId>) -> Self {
        Self { partition, from, to, reasons: Vec::new() }
    }
}

/// Changes the settings of the continuous balancer that it names, and reads its state. Any broker
/// answers.
///
/// Reading requires the ACL `describe cluster`, and a change `alter cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BalancerRequest {
    pub enabled: Option<bool>,
    /// Most replicas that it copies at a time.
    pub moves_max: Option<u32>,
    /// The time between two rounds.
    pub interval_ms: Option<u64>,
    /// The topics that it leaves alone, as patterns in which `*` matches anything.
    pub exclude: Option<Vec<String>>,
    pub timeout_ms: u32,
}

/// The settings and the state of the continuous balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BalancerResponse {
    pub enabled: bool,
    pub moves_max: u32,
    pub interval_ms: u64,
    pub exclude: Vec<String>,
    /// `off`, `paused`, `moving`, `balanced` or `limited`.
    pub state: String,
    /// The reason for the state, for people.
    pub detail: String,
    /// As they will be after the running moves. Empty unless all brokers have reported.
    pub brokers: Vec<BrokerUsage>,
    /// The latest 1,000 moves in topics that the caller may describe, the newest first.
    pub moves: Vec<BalancerMove>,
    /// Why a topic's `leader_racks` cannot be honoured, in one sentence each.
    pub warnings: Vec<String>,
}

/// What one broker holds and serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BrokerUsage {
    pub broker: BrokerId,
    pub replicas: u32,
    /// The partitions of which it is the preferred leader.
    pub leaders: u32,
    pub log_bytes: u64,
    /// Its logs relative to the size of its disk, in percent of the mean.
    pub disk_percent: u32,
    /// How full its file system is.
    pub full_percent: u32,
    /// Bytes per second in and out, for clients and for replication.
    pub traffic_rate: u64,
    /// In percent of the mean.
    pub traffic_percent: u32,
}

/// A move that the continuous balancer has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BalancerMove {
    pub time_ms: TimestampMs,
    pub topic: String,
    pub partition: PartitionIndex,
    /// `replica`, or `leader` if only the preferred leader changes.
    pub kind: String,
    pub from: BrokerId,
    pub to: BrokerId,
    pub bytes: u64,
    /// `full_disk`, `leader_racks`, `disk`, `traffic`, `replicas` or `leaders`.
    pub goal: String,
    /// Why it was begun, and why it was cancelled if it was.
    pub reason: String,
    /// `moving`, `moved`, `cancelled`, or `replaced` by another reassignment.
    pub status: String,
}
