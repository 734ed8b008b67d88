//! Commands that change partition replicas and leaders. [`crate::Image::decide`] validates them.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, Failure, LeaderEpoch, PartitionEpoch, PartitionIndex, TopicId,
    TopicPartition,
};

/// A leader's changes to in-sync sets. Each is a compare-and-swap on the partition epoch, with an
/// outcome of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterPartitions {
    /// The leader of the partitions, with the epoch of its registration.
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub changes: Vec<AlterPartition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterPartition {
    pub topic_id: TopicId,
    pub partition: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the change is based on.
    pub partition_epoch: PartitionEpoch,
    pub isr: Vec<IsrMember>,
    /// The member of `isr` to which the leader hands over. A controller of 0.5.0 ignores it.
    #[serde(default)]
    pub successor: Option<BrokerId>,
}

/// An in-sync replica, with the broker epoch that the leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrMember {
    pub id: BrokerId,
    pub broker_epoch: BrokerEpoch,
}

/// A partition after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub isr: Vec<BrokerId>,
    pub partition_epoch: PartitionEpoch,
}

/// How the new leader is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Election {
    /// The first replica in order of preference, if it may lead; otherwise nothing changes.
    Preferred,
    /// The given broker, if it is in sync; otherwise nothing changes.
    Transfer { to: BrokerId },
    /// For partitions without a leader: any replica that is alive, even if committed records are
    /// lost.
    Unclean,
}

/// Elects leaders at once, so records that only the present leader has are lost. A planned change is
/// proposed by the leader instead, as [`AlterPartition::successor`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectLeaders {
    pub election: Election,
    /// `None`: all partitions for which the election changes the leader, up to the limit of one
    /// request.
    pub partitions: Option<Vec<TopicPartition>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elected {
    /// The new leaders: in the order of the request or, if it named no partitions, only where the
    /// leader changed.
    pub partitions: Vec<(TopicPartition, Result<BrokerId, Failure>)>,
    /// Partitions that are left for a repetition of the same command.
    pub remaining: u32,
}

/// Moves replicas. Each partition has an outcome of its own, which says that its move has begun,
/// not that it is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reassign {
    pub changes: Vec<ReassignPartition>,
    /// Also sets the cluster's replication throttle; 0 removes it.
    pub throttle_bytes_per_second: Option<u64>,
    /// Refuse a change of the number of replicas. Controllers of earlier versions do not look at
    /// it.
    #[serde(default)]
    pub keeps_replica_count: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReassignPartition {
    pub partition: TopicPartition,
    /// The new replicas, in order of preference; `None` cancels the current reassignment.
    pub replicas: Option<Vec<BrokerId>>,
}
