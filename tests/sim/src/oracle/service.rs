//! What must hold while faults last. The probers' own experience is the truth.
//!
//! - L21, liveness: faults of a minority keep no client unserved for [`OUTAGE_US`].
//! - S52, health: no node calls the cluster healthy while a client has been unserved for [`REPORT_US`].
//! - L22, health: without faults, every node calls the cluster healthy.
//! - S53, stability: a fault changes a partition's leader only a few times, and none if all share it.
//! - S54, retention: no replica deletes a record before its time.

use tidemark_protocol::{LeaderEpoch, NodeId, messages::Verdict as Health};

use super::{Verdict, require, violation};
use crate::sim::{
    client::prober::PROBED,
    core::{Micros, SECOND},
    world::World,
};

pub const OUTAGE_US: Micros = 20 * SECOND;
const REPORT_US: Micros = 15 * SECOND;

/// Names a client that has not been served for this long.
pub fn unserved(world: &World, for_us: Micros) -> Option<String> {
    let is_late = |at_us| world.core.now_us() - at_us >= for_us;
    let prober = world.probers.values().find(|it| it.served_us.is_none_or(is_late))?;
    Some(format!(
        "{:?} {} has not been served for {} s",
        prober.probe,
        prober.index,
        for_us / SECOND
    ))
}

pub fn check_served(world: &World) -> Verdict {
    unserved(world, OUTAGE_US).map_or(Ok(()), |client| Err(violation("L21", client)))
}

pub fn check_not_healthy(world: &mut World) -> Verdict {
    let Some(client) = unserved(world, REPORT_US) else { return Ok(()) };
    world.core.figures.check("verdicts during an outage");
    world.nodes.values().try_for_each(|node| {
        let verdict = node.process().map(|it| Health::of(&it.broker.health()));
        require(verdict != Some(Health::Good), "S52", || {
            format!("node {} calls the cluster healthy, but {client}", node.id)
        })
    })
}

pub fn check_healthy(world: &World) -> Verdict {
    world.nodes.values().try_for_each(|node| {
        let findings = node.process().map(|it| it.broker.health());
        let is_good = findings.as_deref().map(Health::of) == Some(Health::Good);
        require(is_good, "L22", || format!("node {} finds {findings:?}", node.id))
    })
}

pub fn leader_epochs(world: &World) -> Vec<LeaderEpoch> {
    let topics = world.model.metadata.image.topics();
    topics.flat_map(|topic| &topic.partitions).map(|it| it.leader_epoch).collect()
}

/// `changes_max` gets the replicas of a partition.
pub fn check_stable(
    world: &World,
    before: &[LeaderEpoch],
    changes_max: impl Fn(&[NodeId]) -> LeaderEpoch,
) -> Verdict {
    let after = leader_epochs(world);
    let partitions = world.model.metadata.image.topics().flat_map(|topic| &topic.partitions);
    let is_stable = partitions
        .zip(before)
        .all(|(it, before)| it.leader_epoch - before <= changes_max(&it.replicas));
    require(is_stable, "S53", || format!("the leader epochs went from {before:?} to {after:?}"))
}

/// Assumes that no record of the probers is older than the current retention.
pub fn check_kept(world: &World) -> Verdict {
    let topic = world.model.metadata.image.topic(PROBED).expect("it is never deleted");
    world.model.replicas.iter().try_for_each(|((node, id), replica)| {
        require(id.topic_id != topic.id || replica.start == 0, "S54", || {
            format!("node {node} has deleted {id} below {}", replica.start)
        })
    })
}
