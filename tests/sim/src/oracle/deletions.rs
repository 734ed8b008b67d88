//! S36, a log start rises only because of retention, offloading, or a requested trim. (S5 checks
//! the truncations at the other end of a log.)
//!
//! S37, an acknowledged trim is never undone: no later leader serves from a lower log start.
//!
//! S39, no follower refuses a truncation. That safeguard exists for combinations of faults that no
//! run injects.

use std::collections::BTreeMap;

use tidemark_protocol::{Offset, TopicPartition};

use super::{Model, ReplicaKey, Verdict, require};
use crate::sim::world::World;

/// No run lasts this long, so a longer retention never deletes a record.
const RUN_MS_MAX: u64 = 3_600_000;

/// The highest offset to which each partition was trimmed.
#[derive(Debug, Default)]
pub struct Trims {
    requested: BTreeMap<TopicPartition, Offset>,
    acknowledged: BTreeMap<TopicPartition, Offset>,
}

impl Model {
    pub fn trim_requested(&mut self, partition: TopicPartition, before: Offset) {
        let known = self.trims.requested.entry(partition).or_insert(0);
        *known = before.max(*known);
    }

    pub fn trim_acknowledged(&mut self, partition: TopicPartition, before: Offset) -> Verdict {
        let known = self.trims.acknowledged.entry(partition).or_insert(0);
        *known = before.max(*known);
        check_leader(self, partition)
    }
}

/// Checks a replica's new log start offset.
pub fn check_start(model: &Model, (node, partition): ReplicaKey, start: Offset) -> Verdict {
    let image = &model.metadata.image;
    let Some(topic) = image.topic_by_id(partition.topic_id) else { return Ok(()) };
    let has_retention = topic.config.retention_bytes.is_some()
        || topic.config.retention_ms.is_some_and(|ms| ms < RUN_MS_MAX);
    let trimmed = model.trims.requested.get(&partition).copied().unwrap_or(0);
    let allowed = trimmed.max(image.tiering(partition).floor);
    require(start <= allowed || has_retention || model.may_have_lost_data(partition), "S36", || {
        format!(
            "node {node} has moved the start of {partition} to {start}, but only {allowed} may be deleted"
        )
    })
}

/// Checks the leader of the newest epoch, if it serves consumers.
pub(super) fn check_leader(model: &Model, partition: TopicPartition) -> Verdict {
    let Some(&trimmed) = model.trims.acknowledged.get(&partition) else { return Ok(()) };
    let Some(assigned) = model.metadata.partition(partition) else { return Ok(()) };
    let Some(leader) = assigned.leader else { return Ok(()) };
    let Some(replica) = model.replicas.get(&(leader, partition)) else { return Ok(()) };
    let leads = replica.led.as_ref().is_some_and(|led| led.epoch == assigned.leader_epoch);
    let start = replica.start;
    require(start >= trimmed || !leads || model.may_have_lost_data(partition), "S37", || {
        format!("{partition} was trimmed to {trimmed}, but node {leader} leads it from {start}")
    })
}

pub fn check_refusals(world: &World) -> Verdict {
    world.model.replicas.keys().try_for_each(|&(node, partition)| {
        let process = world.nodes[&node].process();
        let refuses = process.is_some_and(|it| it.broker.refuses_truncation(partition));
        require(!refuses || world.model.may_have_lost_data(partition), "S39", || {
            format!("node {node} refuses to truncate {partition}")
        })
    })
}
