//! S50, S51 and L20: preferred racks and continuous balancing.

use std::collections::BTreeSet;

use tidemark_controller::{Image, Partition, Topic, balancing::Move, plan::Goal};
use tidemark_protocol::{BrokerId, TopicPartition};

use super::{Verdict, Violation, liveness::served, require, violation};
use crate::sim::{figures::Figures, world::World};

/// Checks one committed entry, given the images before and after it.
pub(super) fn check((before, after): (&Image, &Image), figures: &mut Figures) -> Verdict {
    check_racks(before, after, figures)?;
    let (balancing, earlier) = (after.balancing(), before.balancing());
    if balancing.round_ms() == earlier.round_ms() {
        return Ok(());
    }
    for begun in balancing.moves().filter(|it| it.begun_ms == balancing.round_ms()) {
        figures.happened("balancer moves");
        let broken = broken_rule(before, after, begun);
        require(broken.is_none(), "S51", || format!("{begun:?} {}", broken.unwrap_or_default()))?;
    }
    Ok(())
}

fn partitions(image: &Image) -> impl Iterator<Item = (&Topic, u32, &Partition)> {
    image.topics().flat_map(|topic| {
        (0..).zip(&topic.partitions).map(move |(index, state)| (&**topic, index, &**state))
    })
}

/// S50: replicas are in the order of their racks, and a failover takes the best rack that is in sync.
fn check_racks(before: &Image, after: &Image, figures: &mut Figures) -> Verdict {
    for (topic, partition, state) in partitions(after) {
        let racks = after.leader_racks(topic);
        if racks.is_empty() {
            continue;
        }
        let id = TopicPartition { topic_id: topic.id, partition };
        let rank = |id: BrokerId| racks.rank_of(after, id);
        require(state.target_replicas().map(rank).is_sorted(), "S50", || {
            format!("the replicas of {id} are not in the order of {racks:?}: {state:?}")
        })?;
        let previous = before.partition(id).and_then(|it| it.leader);
        let has_failed = previous.is_some_and(|id| !after.is_eligible(id));
        let Some(leader) = state.leader.filter(|_| has_failed && state.leader != previous) else {
            continue;
        };
        figures.happened("failovers with preferred racks");
        require(better(after, state, leader, rank).is_none(), "S50", || {
            format!("{id} has failed over to a rack that {racks:?} ranks lower: {state:?}")
        })?;
    }
    Ok(())
}

/// A replica that could lead, and whose rack ranks above the leader's.
fn better(
    image: &Image,
    state: &Partition,
    leader: BrokerId,
    rank: impl Fn(BrokerId) -> usize,
) -> Option<BrokerId> {
    let is_ready = |id| image.broker(id).is_some_and(|it| it.is_eligible() && !it.draining);
    let mut replicas = state.target_replicas();
    replicas.find(|id| state.isr.contains(id) && is_ready(*id) && rank(*id) < rank(leader))
}

/// S51: the rule of the balancer that a new move breaks.
fn broken_rule(before: &Image, after: &Image, begun: &Move) -> Option<&'static str> {
    let (step, settings) = (begun.step, before.balancing().settings());
    let racks = |image: &Image| {
        let replicas =
            image.partition(step.partition).into_iter().flat_map(|it| it.target_replicas());
        replicas.map(|id| image.rack_of(id)).collect::<BTreeSet<_>>().len()
    };
    let earlier = before.balancing().moves().filter(|it| it.step.partition == step.partition);
    let earlier: Vec<&Move> = earlier.filter(|it| it.cancelled.is_none()).collect();
    let is_return = |new: &Move| {
        earlier.iter().any(|old| {
            (old.step.kind, old.step.from) == (new.step.kind, new.step.to) && is_recent(old, new)
        })
    };
    let has_returned = earlier.iter().any(|old| is_recent(old, begun) && is_return(old));
    let is_unhealthy = partitions(before).any(|(_, _, state)| {
        let is_behind = |id| !state.isr.contains(id) && !state.adding.contains(id);
        state.replicas.iter().any(|id| !before.is_eligible(*id))
            || (step.goal != Goal::FullDisk && state.replicas.iter().any(is_behind))
    });
    let reassigning = partitions(before).filter(|(_, _, state)| state.is_reassigning()).count();
    let running = after.running_moves().count();
    let is_over = running > (settings.moves_max as usize).max(before.running_moves().count());
    [
        (!settings.is_enabled, "began while balancing was off"),
        (is_unhealthy, "began while a replica was down or behind"),
        (reassigning > before.running_moves().count(), "began during another reassignment"),
        (is_over, "exceeds the limit on moves"),
        (racks(after) < racks(before), "leaves the partition in fewer racks"),
        (is_return(begun) && step.goal != Goal::FullDisk, "reverses an earlier move"),
        (is_return(begun) && has_returned, "is the partition's second return in 24 hours"),
    ]
    .into_iter()
    .find_map(|(is_broken, rule)| is_broken.then_some(rule))
}

/// Whether `old` began in the 24 hours before `new`.
fn is_recent(old: &Move, new: &Move) -> bool {
    (1..24 * 60 * 60 * 1000).contains(&new.begun_ms.saturating_sub(old.begun_ms))
}

/// L20: every leader is in the best rack that has a replica in sync.
pub(super) fn misplaced_leader(world: &World) -> Option<Violation> {
    let image = &world.model.metadata.image;
    served(world).into_iter().find_map(|id| {
        let (topic, state) = (image.topic_by_id(id.topic_id)?, image.partition(id)?);
        let racks = image.leader_racks(topic);
        let better = better(image, state, state.leader?, |id| racks.rank_of(image, id))?;
        Some(violation("L20", format!("broker {better} should lead {id}: {state:?}")))
    })
}
