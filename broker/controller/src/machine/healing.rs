//! Repairs that the active controller makes by itself: it gives internal topics three replicas,
//! moves replicas off brokers that stay dead, and adjusts minimum ISR sizes that nobody chose.
//!
//! Replicas move by ordinary reassignments, which remove a replica after all remaining ones are in
//! sync. No repair elects a leader that may lack records.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    BrokerId, TopicId, TopicPartition,
    ids::{AUDIT_TOPIC, REGISTRY_TOPIC},
};

use super::ControllerMachine;
use crate::{
    command::{AlterTopic, Command, Reassign, ReassignPartition},
    image::{Broker, Image, Partition, Topic},
    plan,
    quorum::Quorum,
    record::Record,
};

const INTERNAL_TOPICS: [&str; 4] = ["__groups", "__transactions", REGISTRY_TOPIC, AUDIT_TOPIC];
/// The replicas of an internal topic, and how many of them a commit needs.
const INTERNAL_REPLICAS: usize = 3;
const INTERNAL_MIN_INSYNC: u16 = 2;
/// Most partitions that move off dead brokers at a time.
const MOVING_MAX: usize = 50;
/// Most topics whose minimum ISR rises in one check.
const RAISES_MAX: usize = 50;
const CHECK_INTERVAL_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct Healing {
    next_check_ms: u64,
    /// Since when this controller has seen each broker fenced. A new controller restarts these timers.
    fenced_since_ms: BTreeMap<BrokerId, u64>,
}

impl<Q: Quorum> ControllerMachine<Q> {
    pub(super) fn heal(&mut self, now_ms: u64) {
        let Some(active) = &mut self.active else { return };
        let image = &active.image;
        let healing = &mut active.healing;
        healing.fenced_since_ms.retain(|id, _| image.broker(*id).is_some_and(|it| it.fenced));
        if now_ms < healing.next_check_ms {
            return;
        }
        healing.next_check_ms = now_ms + CHECK_INTERVAL_MS;
        let mut dead = Vec::new();
        for broker in image.brokers().filter(|broker| broker.fenced) {
            let fenced_ms = now_ms - *healing.fenced_since_ms.entry(broker.id).or_insert(now_ms);
            if self.dead_broker_timeout_ms.is_some_and(|timeout_ms| fenced_ms >= timeout_ms) {
                dead.push(broker.id);
            }
        }
        let evacuation = evacuate(image, &dead);
        if evacuation.is_some() {
            tracing::info!(brokers = ?dead, "moving replicas off dead brokers");
        }
        let resize = || shrink_audit_topic(image).or_else(|| grow_internal_topics(image));
        if let Some(command) = evacuation.or_else(resize) {
            self.decide_internal(&command);
        }
        self.raise_minimums();
    }

    fn raise_minimums(&mut self) {
        let Some(active) = &self.active else { return };
        let image = &active.image;
        let raises = image.topics().map(|topic| (topic.id, image.raise_minimum(topic)));
        let due: Vec<_> = raises.filter(|(_, it)| !it.is_empty()).take(RAISES_MAX).collect();
        for (id, records) in due {
            self.propose_minimum(id, records);
        }
    }

    /// Lowers minimum ISR sizes after a reassignment. This takes separate entries, because an entry
    /// changes a partition at most once.
    pub(super) fn lower_minimums(&mut self, topics: BTreeSet<TopicId>) {
        for id in topics {
            let Some(active) = &self.active else { return };
            let records = active.image.lower_minimum(id);
            if !records.is_empty() {
                self.propose_minimum(id, records);
            }
        }
    }

    fn propose_minimum(&mut self, id: TopicId, records: Vec<Record>) {
        if let Err(error) = self.propose(records) {
            tracing::warn!(%error, topic_id = %id, "cannot adjust min_insync_replicas");
        } else if let Some(topic) = self.active.as_ref().and_then(|it| it.image.topic_by_id(id)) {
            tracing::info!(
                topic = %topic.name,
                min_insync_replicas = topic.config.min_insync_replicas,
                "the replication factor has changed"
            );
        }
    }
}

fn reassign(changes: Vec<ReassignPartition>) -> Option<Command> {
    let throttle_bytes_per_second = None;
    let keeps_replica_count = false;
    (!changes.is_empty()).then_some(Command::Reassign(Reassign {
        changes,
        throttle_bytes_per_second,
        keeps_replica_count,
    }))
}

/// Plans as if the dead brokers were draining. They are not marked so, because one that returns
/// should get replicas again.
fn evacuate(image: &Image, dead: &[BrokerId]) -> Option<Command> {
    if dead.is_empty() {
        return None;
    }
    let mut planned = image.clone();
    for broker in dead.iter().filter_map(|id| image.broker(*id)) {
        planned = planned.with_brokers([Broker { draining: true, ..broker.clone() }]);
    }
    let leaves = |partition: &Partition| partition.removing.iter().any(|id| dead.contains(id));
    // Without a leader there is nothing to copy, and the dead broker may hold the only records.
    let led = || image.partitions().filter(|(_, _, partition)| partition.leader.is_some());
    let moving = led().filter(|(_, _, partition)| leaves(partition)).count();
    let affected = led().filter(|(_, _, it)| it.target_replicas().any(|id| dead.contains(&id)));
    let affected =
        affected.map(|(topic, index, partition)| ((topic.id, index).into(), &**partition));
    reassign(plan::drain_partitions(&planned, affected, MOVING_MAX.saturating_sub(moving)).changes)
}

/// Takes the audit topic off draining brokers when no other broker can take their replicas. Every
/// cluster has this topic, so it must not keep a cluster from shrinking below three brokers.
fn shrink_audit_topic(image: &Image) -> Option<Command> {
    let topic = image.topic(AUDIT_TOPIC)?;
    let state = topic.partition(0).filter(|it| it.leader.is_some() && !it.is_reassigning())?;
    let staying: Vec<_> = image.brokers().filter(|it| !it.draining).map(|it| it.id).collect();
    let mut replicas = state.replicas.clone();
    replicas.retain(|id| staying.contains(id));
    let is_stuck = replicas.len() == staying.len() && replicas.len() < state.replicas.len();
    let partition = TopicPartition { topic_id: topic.id, partition: 0 };
    (is_stuck && !replicas.is_empty())
        .then(|| reassign(vec![ReassignPartition { partition, replicas: Some(replicas) }]))?
}

/// The next step for an internal topic that was created while there were fewer than three brokers.
fn grow_internal_topics(image: &Image) -> Option<Command> {
    let brokers: Vec<_> = image.assignable_brokers().collect();
    if brokers.len() < INTERNAL_REPLICAS {
        return None;
    }
    let mut internal = INTERNAL_TOPICS.iter().filter_map(|name| image.topic(name));
    internal.find_map(|topic| add_replicas(topic, &brokers).or_else(|| raise_min_insync(topic)))
}

fn add_replicas(topic: &Topic, brokers: &[&Broker]) -> Option<Command> {
    let short = (0..).zip(&topic.partitions).filter(|(_, partition)| {
        partition.replicas.len() < INTERNAL_REPLICAS
            && partition.leader.is_some()
            && !partition.is_reassigning()
    });
    let changes = short.map(|(index, partition)| {
        let mut replicas = partition.replicas.clone();
        while replicas.len() < INTERNAL_REPLICAS {
            let held = |broker: &&&Broker| replicas.contains(&broker.id);
            let shares_rack = |new: &&&Broker| {
                new.rack.is_some() && brokers.iter().filter(held).any(|old| old.rack == new.rack)
            };
            // Each partition starts at another broker, which spreads the new replicas.
            let in_turn = brokers.iter().cycle().skip(index as usize).take(brokers.len());
            let next = in_turn.filter(|broker| !held(broker)).min_by_key(shares_rack);
            replicas.push(next.expect("there are enough brokers").id);
        }
        let partition = TopicPartition { topic_id: topic.id, partition: index };
        ReassignPartition { partition, replicas: Some(replicas) }
    });
    reassign(changes.collect())
}

/// Raises the minimum ISR only once all replicas are in sync, because an earlier raise would block
/// commits.
fn raise_min_insync(topic: &Topic) -> Option<Command> {
    let is_ready =
        topic.partitions.iter().all(|partition| partition.isr.len() >= INTERNAL_REPLICAS);
    (is_ready && topic.config.min_insync_replicas < INTERNAL_MIN_INSYNC).then(|| {
        Command::AlterTopic(AlterTopic {
            name: topic.name.to_string(),
            set: [("min_insync_replicas".to_owned(), INTERNAL_MIN_INSYNC.to_string())].into(),
            unset: Vec::new(),
            validate_only: false,
            given: None,
        })
    })
}
