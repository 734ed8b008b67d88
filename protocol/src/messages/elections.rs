//! What replicas report about their logs when a partition has no leader, and the election that follows
//! from it. See `docs/design/elections.md`.

use serde::{Deserialize, Serialize};

use crate::{BrokerEpoch, BrokerId, Failure, LeaderEpoch, Offset, TopicPartition};

/// Asks a broker for the state of its own replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeLogsRequest {
    /// The broker responds once it has applied the metadata up to this index (exclusive).
    pub metadata_index: u64,
    pub partitions: Vec<TopicPartition>,
    /// A follower that is about to stop. From now on, the leader acknowledges no record before it is committed.
    #[serde(default)]
    pub stopping: Option<BrokerId>,
}

impl DescribeLogsRequest {
    pub const fn new(metadata_index: u64, partitions: Vec<TopicPartition>) -> Self {
        Self { metadata_index, partitions, stopping: None }
    }
}

/// The state of a broker's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeLogsResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<ReplicaLog, Failure>>,
}

/// The log of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "they are independent fields of a message")]
pub struct ReplicaLog {
    /// The epoch of the broker's registration.
    pub broker_epoch: BrokerEpoch,
    /// The partition's leader epoch in the metadata that the replica has applied.
    pub leader_epoch: LeaderEpoch,
    pub log_start_offset: Offset,
    pub log_end_offset: Offset,
    /// The newest epoch in the log's history.
    pub last_epoch: Option<LeaderEpoch>,
    /// Exclusive end of the records that the replica knows to be committed.
    pub committed_offset: Offset,
    /// The start of the first corrupt range of offsets, and the exclusive end of the last. An empty
    /// range at the log end says that the log may lack its newest records.
    pub corrupt: Option<(Offset, Offset)>,
    /// The broker has had no unclean shutdown since this replica was last in the ISR.
    pub is_clean: bool,
    /// The replica has committed records that its leader lacks, and refuses to truncate them.
    pub refuses_truncation: bool,
    /// The log was incomplete, and no other has confirmed it since. An operator may have accepted it.
    #[serde(default)]
    pub is_unconfirmed: bool,
    /// As the leader, it would have open transactions that may have lost their markers.
    #[serde(default)]
    pub has_unconfirmed_transactions: bool,
    /// The records from here to the log start are offloaded, and earlier ones are deleted.
    #[serde(default)]
    pub deleted_below: Option<Offset>,
}

/// Makes replicas of partitions without a leader apply deletions that another replica has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RaiseLogStartsRequest {
    /// Each partition with its leader epoch and its new log start. A replica in another epoch ignores it.
    pub partitions: Vec<(TopicPartition, LeaderEpoch, Offset)>,
    /// For each of `partitions`, [`ReplicaLog::deleted_below`]. Missing entries are unknown.
    #[serde(default)]
    pub deleted_below: Vec<Option<Offset>>,
}

impl RaiseLogStartsRequest {
    pub const fn new(partitions: Vec<(TopicPartition, LeaderEpoch, Offset)>) -> Self {
        Self { partitions, deleted_below: Vec::new() }
    }
}

/// The broker has handled the request. [`DescribeLogsRequest`] shows the result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RaiseLogStartsResponse {}

/// Compares the logs of partitions, and asks which replica an election would choose. Changes nothing.
///
/// Any broker answers, for up to [`Self::PARTITIONS_MAX`] partitions. It requires the ACL
/// `describe cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanElectionsRequest {
    pub partitions: Vec<TopicPartition>,
}

impl PlanElectionsRequest {
    /// Most partitions in one request.
    pub const PARTITIONS_MAX: usize = 500;

    pub const fn new(partitions: Vec<TopicPartition>) -> Self {
        Self { partitions }
    }
}

/// The outcome of the comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanElectionsResponse {
    /// In the order of the request.
    pub partitions: Vec<Result<ElectionPlan, Failure>>,
}

/// The replicas of one partition, and the leaders that elections would choose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ElectionPlan {
    /// Each replica's broker with its log, or the reason why that is unknown. In order of preference.
    pub replicas: Vec<(BrokerId, Result<ReplicaLog, Failure>)>,
    /// The replicas that had every committed record, according to the metadata.
    pub candidates: Vec<BrokerId>,
    /// The replica that the controller elects by itself, or the reason why it cannot.
    pub clean: Result<BrokerId, Failure>,
    /// The replica that an unclean election chooses, or the reason why there is none.
    pub unclean: Result<BrokerId, Failure>,
}

impl ElectionPlan {
    /// A plan without replicas yet.
    pub const fn new(clean: Result<BrokerId, Failure>, unclean: Result<BrokerId, Failure>) -> Self {
        Self { replicas: Vec::new(), candidates: Vec::new(), clean, unclean }
    }
}
