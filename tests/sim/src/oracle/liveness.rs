//! L1 to L14, liveness: goals that the cluster must reach after all faults have ended. An unmet
//! goal reports what it is waiting for, and fails the run at the deadline.
//!
//! First the cluster must recover. Then new writes must succeed and be read. Finally all clients
//! stop, and all replicas must converge.

mod coordination;

use std::collections::BTreeMap;

use tidemark_protocol::{NodeId, Offset, TopicPartition};

use super::{Violation, marks::Held, model::ReplicaState, violation};
use crate::sim::{client::registrar::Registrar, node::Node, world::World};

/// The limit on queued items in one process of a healthy cluster.
const WAITING_MAX: usize = 2_000;
/// The limits on messages in transit and on pending timers.
const IN_FLIGHT_MAX: usize = 20_000;
const TIMERS_MAX: usize = 50_000;

/// Tracks the progress toward the liveness goals.
#[derive(Debug)]
pub struct Goals {
    /// The committed end offsets at the time when the cluster had recovered. New writes must go
    /// beyond them.
    ordered: Option<BTreeMap<TopicPartition, Offset>>,
    are_writes_done: bool,
}

impl Goals {
    /// Starts to track the goals, right after all faults have been healed.
    pub fn begin(world: &mut World) -> Self {
        for consumer in world.consumers.values_mut() {
            consumer.speed_up();
        }
        for member in world.members.values_mut() {
            member.speed_up();
        }
        for classic in world.classics.values_mut() {
            classic.speed_up();
        }
        for member in world.streams.values_mut() {
            member.speed_up();
        }
        Self { ordered: None, are_writes_done: false }
    }

    /// Returns the first goal that has not been reached, if any.
    pub fn unmet(&mut self, world: &mut World) -> Option<Violation> {
        if let Some(unmet) = unrecovered_cluster(world) {
            return Some(unmet);
        }
        let ends = |world: &World| {
            let ids = served(world);
            ids.into_iter().map(|id| (id, committed_end(world, id))).collect::<BTreeMap<_, _>>()
        };
        let ordered = self.ordered.get_or_insert_with(|| ends(world));
        if !self.are_writes_done {
            if let Some(unmet) = unread_writes(world, ordered) {
                return Some(unmet);
            }
            self.are_writes_done = true;
            for producer in world.producers.values_mut() {
                producer.is_done = true;
            }
            for transactor in world.transactors.values_mut() {
                transactor.is_done = true;
            }
            for member in world.members.values_mut() {
                member.is_done = true;
            }
            for classic in world.classics.values_mut() {
                classic.is_done = true;
            }
            for member in world.streams.values_mut() {
                member.is_done = true;
            }
            for copier in world.copiers.values_mut() {
                copier.drain();
            }
            world.registrar.iter_mut().for_each(Registrar::audit);
        }
        coordination::unmet(world)
            .or_else(|| {
                world
                    .awaits_registry()
                    .then(|| violation("L14", "a node does not list the schemas"))
            })
            .or_else(|| unanswered_produces(world))
            .or_else(|| unequal_replicas(world))
            .or_else(|| overlong_queues(world))
            .or_else(|| super::placement::misplaced_leader(world))
    }
}

/// The partitions that must become available, which are those with an electable replica. There may
/// be none if a disk was replaced while the other replicas were down. An operator must then decide
/// whether to elect another replica, and S6 checks that the data still exists.
pub fn served(world: &World) -> Vec<TopicPartition> {
    let mut partitions = world.partitions();
    partitions.retain(|partition| {
        let assigned = world.model.metadata.partition(*partition).expect("it was just listed");
        let is_stuck = assigned.leader.is_none()
            && assigned.isr.is_empty()
            && assigned.elr.is_empty()
            && assigned.last_known_leader.is_none();
        let is_left = is_stuck && world.model.wiped.contains(partition);
        // The last copy of the partition's newest records is damaged, so only an operator may elect
        // a leader.
        let is_damaged = |id: &_| world.model.damaged.contains(&(*id, *partition));
        let is_stopped = assigned.leader.is_none()
            && world.model.lost.contains(partition)
            && assigned.isr.is_empty()
            && !assigned.elr.is_empty()
            && assigned.elr.iter().all(is_damaged);
        !is_left && !is_stopped && !waits_for_lost(world, *partition)
    });
    partitions
}

/// Whether a replica waits for records that are damaged on its leader's disk while the last other
/// copy is gone. An operator decides whether to skip them.
fn waits_for_lost(world: &World, partition: TopicPartition) -> bool {
    let model = &world.model;
    let assigned = model.metadata.partition(partition).expect("it was just listed");
    let Some(leader) = assigned.leader.filter(|_| model.lost.contains(&partition)) else {
        return false;
    };
    let end = |node| model.replicas.get(&(node, partition)).map(ReplicaState::end);
    let Some(process) = world.nodes[&leader].process() else { return false };
    let is_readable = |from: Offset, to: Offset| {
        let bytes = process.broker.read_log(partition, from, to);
        Held::read(bytes, (from, to)).readable() > 0
    };
    let behind = assigned.replicas.iter().filter(|id| !assigned.isr.contains(id));
    behind.filter_map(|id| Some((end(*id)?, end(leader)?))).any(|(from, to)| {
        from < to && model.damaged.contains(&(leader, partition)) && !is_readable(from, to)
    })
}

fn unrecovered_cluster(world: &World) -> Option<Violation> {
    let up = || world.nodes.values().filter_map(|node| Some((node.id, node.process()?)));
    if up().count() < world.nodes.len() {
        return Some(violation("L2", "not every node is up"));
    }
    if !world.wiped.is_empty() {
        return Some(violation("L1", format!("the disks of {:?} have no vote yet", world.wiped)));
    }
    let statuses: Vec<_> = up().filter_map(|(_, process)| process.broker.quorum()).collect();
    let leaders = statuses.iter().filter(|status| status.is_leader).count();
    let known = statuses.first().and_then(|status| status.leader);
    if leaders != 1 || known.is_none() || statuses.iter().any(|status| status.leader != known) {
        return Some(violation("L1", format!("{leaders} controllers lead the quorum")));
    }
    let image = &world.model.metadata.image;
    for (id, process) in up() {
        if !image.is_eligible(id) || !process.broker.is_active() {
            return Some(violation("L2", format!("broker {id} is fenced: {:?}", image.broker(id))));
        }
        let (has, all) = (process.broker.assigned_index(), world.model.metadata.end());
        if has < all {
            return Some(violation(
                "L4",
                format!("broker {id} has applied {has} of {all} metadata entries"),
            ));
        }
    }
    if !world.admin.is_idle() {
        return Some(violation("L5", "the administrator waits for a response"));
    }
    for partition in served(world) {
        let assigned = image.partition(partition).expect("it was just listed");
        let Some(leader) = assigned.leader else {
            return Some(violation("L3", format!("no broker leads {partition}: {assigned:?}")));
        };
        if assigned.is_reassigning() {
            return Some(violation(
                "L8",
                format!("{partition} is still being reassigned: {assigned:?}"),
            ));
        }
        if assigned.isr.len() < assigned.replicas.len() {
            let lagging: Vec<_> = assigned
                .replicas
                .iter()
                .map(|id| (id, world.model.replicas.get(&(*id, partition)).map(ReplicaState::end)))
                .collect();
            return Some(violation(
                "L7",
                format!("{partition} is not in sync: {assigned:?}; ends {lagging:?}"),
            ));
        }
        let led = world.model.replicas.get(&(leader, partition)).and_then(|it| it.led.as_ref());
        let Some(led) = led else {
            return Some(violation(
                "L3",
                format!("{leader} does not know that it leads {partition}"),
            ));
        };
        if led.maximal_isr.len() != led.isr.len() {
            return Some(violation("L5", format!("a change of {partition} is pending: {led:?}")));
        }
    }
    None
}

fn unread_writes(world: &World, ordered: &BTreeMap<TopicPartition, Offset>) -> Option<Violation> {
    for (partition, before) in ordered {
        if !world.is_plain(*partition) {
            continue;
        }
        if committed_end(world, *partition) <= *before {
            return Some(violation(
                "L11",
                format!("nothing new is committed in {partition} after {before}"),
            ));
        }
        for consumer in world.consumers.values() {
            let at = consumer.positions().get(partition).copied().unwrap_or(0);
            if at <= *before {
                let text = format!("a consumer of {partition} is at {at}, not beyond {before}");
                return Some(violation("L11", text));
            }
        }
    }
    None
}

fn unanswered_produces(world: &World) -> Option<Violation> {
    let waiting = world.producers.values().map(crate::sim::client::producer::Producer::pending);
    let waiting: usize = waiting.sum();
    (waiting > 0).then(|| violation("L6", format!("{waiting} produce requests have no response")))
}

/// The committed end offset of a partition, or its leader's high watermark if the partition may
/// have lost data.
fn committed_end(world: &World, partition: TopicPartition) -> Offset {
    if !world.model.may_have_lost_data(partition) {
        return world.model.committed_end(partition);
    }
    let leader = world.model.metadata.partition(partition).and_then(|assigned| assigned.leader);
    let replica = leader.and_then(|leader| world.model.replicas.get(&(leader, partition)));
    replica.map_or(0, |replica| replica.high_watermark)
}

/// Whether a replica has all committed records or, if the partition may have lost data, the same
/// records as its leader.
fn has_all(world: &mut World, node: NodeId, partition: TopicPartition, leader: NodeId) -> bool {
    if !world.model.may_have_lost_data(partition) {
        return world.model.is_complete((node, partition));
    }
    let replica = |node| world.model.replicas.get(&(node, partition));
    let (Some(own), Some(its)) = (replica(node), replica(leader)) else { return false };
    (own.start.max(its.start)..its.end()).all(|offset| match (own.mark(offset), its.mark(offset)) {
        (Some(mine), Some(other)) => mine == other,
        _ => offset < own.end(),
    })
}

fn unequal_replicas(world: &mut World) -> Option<Violation> {
    for partition in served(world) {
        let end = committed_end(world, partition);
        let assigned = world.model.metadata.partition(partition)?;
        let (replicas, leader) = (assigned.replicas.clone(), assigned.leader?);
        for node in replicas {
            if !has_all(world, node, partition, leader) {
                return Some(violation(
                    "L7",
                    format!("node {node} does not have all {end} records of {partition}"),
                ));
            }
            let replica = &world.model.replicas[&(node, partition)];
            if replica.end() != end || replica.high_watermark != end {
                let text = format!(
                    "node {node} has {partition} up to {}, watermark {}; {end} are committed",
                    replica.end(),
                    replica.high_watermark
                );
                return Some(violation("L7", text));
            }
        }
        for consumer in world.consumers.values().filter(|_| world.is_plain(partition)) {
            let at = consumer.positions().get(&partition).copied().unwrap_or(0);
            if at < end {
                let text = format!("a consumer of {partition} is at {at} of {end}");
                return Some(violation("L11", text));
            }
        }
    }
    None
}

fn overlong_queues(world: &World) -> Option<Violation> {
    for (id, process) in world.nodes.values().filter_map(|it: &Node| Some((it.id, it.process()?))) {
        let waiting = process.broker.waiting();
        if waiting > WAITING_MAX {
            return Some(violation("L12", format!("{waiting} items are queued in node {id}")));
        }
    }
    let (in_flight, timers) = (world.net.in_flight(), world.core.queued());
    if in_flight > IN_FLIGHT_MAX || timers > TIMERS_MAX {
        return Some(violation("L12", format!("{in_flight} messages in flight, {timers} timers")));
    }
    None
}
