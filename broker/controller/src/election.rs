//! Elections that compare logs, for partitions whose ISR has no member that can lead. See
//! `docs/design/elections.md`.
//!
//! The metadata only says which replicas once had every committed record: the *candidates*. Any one
//! of them may have lost some since, without knowing it. So a node asks the replicas for the state of
//! their logs, [`Comparison`] chooses among them, and the controller commits that choice as
//! [`ElectCompared`] if the partition has not changed meanwhile.
//!
//! # Invariants
//!
//! 1. A clean election chooses a candidate.
//! 2. Its log reaches every offset that any replica knows to be committed.
//! 3. It has had no unclean shutdown, or was compared with a second candidate, if there is one. So it
//!    has every committed record if at most one disk has lost any, and that is not the only candidate's.
//! 4. No claim exceeds the partition's leader epoch. A log whose last epoch does is unknown. No
//!    comparison chooses it, clean or unclean, and no other replica deletes records because of it.
//!
//! [`Comparison`] asserts them for each choice. `replica.rs` reduces a report to the columns of the
//! decision table, `table.rs` has the table, and `unclean.rs` ranks replicas when a loss is accepted.

mod comparison;
mod replica;
mod table;
mod unclean;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, Failure, PartitionEpoch, TopicPartition, messages::ReplicaLog,
};

pub use self::comparison::Comparison;
use crate::{
    image::{Broker, Image, Partition},
    settings::TopicConfig,
};

/// A replica's broker with its log, or the reason why that is unknown.
pub type LogReport = (BrokerId, Result<ReplicaLog, Failure>);

/// Commits the outcome of comparisons. An election whose partition or broker has changed since is
/// skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectCompared {
    pub elections: Vec<Choice>,
}

impl ElectCompared {
    pub const fn new(elections: Vec<Choice>) -> Self {
        Self { elections }
    }
}

/// The replica that a comparison has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub partition: TopicPartition,
    /// The partition epoch that the comparison was based on.
    pub partition_epoch: PartitionEpoch,
    pub leader: BrokerId,
    /// The run of the broker whose log was compared.
    pub broker_epoch: BrokerEpoch,
    /// The leader may lack committed records, and the metadata records that loss as accepted.
    pub is_unclean: bool,
    /// The replicas that were live during the comparison, as `live_replicas` returns them.
    live_replicas: u64,
}

impl Choice {
    /// Whether the controller would still commit it.
    pub fn applies_to(&self, image: &Image) -> bool {
        let is_same_run = |it: &Broker| it.epoch == self.broker_epoch && it.is_readable();
        let is_unchanged = |it: &Arc<Partition>| {
            it.partition_epoch == self.partition_epoch && it.replicas.contains(&self.leader)
        };
        // A replica that has returned since the comparison may have the records that would be lost.
        let has_seen_all = |it: &Arc<Partition>| {
            !self.is_unclean || live_replicas(image, it) & !self.live_replicas == 0
        };
        image.broker(self.leader).is_some_and(is_same_run)
            && image
                .partition(self.partition)
                .is_some_and(|it| is_unchanged(it) && has_seen_all(it))
    }
}

/// One bit for each position in the partition's replicas, which is set if that broker can lead. A
/// reassignment has at most twice the 32 replicas of a partition.
fn live_replicas(image: &Image, partition: &Partition) -> u64 {
    let live = (0..u64::BITS).zip(&partition.replicas).filter(|(_, id)| image.is_eligible(**id));
    live.map(|(position, _)| 1 << position).sum()
}

impl Partition {
    /// The replicas that had every committed record, in order of preference.
    pub fn candidates(&self) -> Vec<BrokerId> {
        let is_candidate = |id: &BrokerId| {
            self.isr.contains(id) || self.elr.contains(id) || self.last_known_leader == Some(*id)
        };
        self.replicas.iter().copied().filter(is_candidate).collect()
    }
}

impl Image {
    /// Whether the partition lacks a leader that accepts records, and a comparison may find one.
    pub fn needs_comparison(&self, id: TopicPartition) -> bool {
        let Ok((topic, partition)) = self.require_partition(id) else { return false };
        self.may_elect(&topic.config, partition)
    }

    /// The partitions that [need a comparison](Self::needs_comparison), except for some that were the
    /// same in `before`.
    pub fn new_comparisons(&self, before: &Self) -> Vec<TopicPartition> {
        let topics = if Arc::ptr_eq(&self.brokers, &before.brokers) {
            self.topics_unshared(before)
        } else {
            self.topics_by_id().collect()
        };
        let needed = topics.into_iter().flat_map(|topic| {
            let all = (0..).zip(&topic.partitions);
            all.filter(|(_, partition)| self.may_elect(&topic.config, partition))
                .map(|(partition, _)| TopicPartition { topic_id: topic.id, partition })
        });
        needed.collect()
    }

    fn may_elect(&self, config: &TopicConfig, partition: &Partition) -> bool {
        if self.has_writable_leader(partition) {
            return false;
        }
        let others = if config.unclean_leader_election {
            partition.replicas.clone()
        } else {
            partition.candidates()
        };
        others.into_iter().any(|id| partition.leader != Some(id) && self.is_readable(id))
    }

    /// Whether a broker is registered, and neither fenced nor stopping.
    pub fn is_readable(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(Broker::is_readable)
    }
}
