//! Plans moves of partitions onto given brokers, with a given number of replicas, or off given
//! brokers.

use tidemark_protocol::{BrokerId, ErrorCode, Failure, PartitionIndex, TopicId, TopicPartition};

use super::moves::{Moves, PlannedLoad, drain_partitions, existing};
use crate::{
    assignment::{Candidate, assign, assignable_candidates},
    command::ReassignPartition,
    definitions::REPLICAS_MAX,
    image::{Broker, Image},
};

/// Plans moves that put `partitions` on `brokers` (if empty: on any that may get replicas), each
/// with `replication_factor` replicas (`None`: as many as now). Replicas on these brokers stay
/// where possible. The others are chosen so that each partition is in as many racks as possible and
/// leaders are even.
pub fn place(
    image: &Image,
    partitions: &[TopicPartition],
    brokers: &[BrokerId],
    replication_factor: Option<u16>,
) -> Result<Moves, Failure> {
    for broker in brokers {
        image.require_broker(*broker)?;
    }
    let is_wanted = |place: &Candidate| brokers.is_empty() || brokers.contains(&place.broker);
    let candidates: Vec<_> = assignable_candidates(image).into_iter().filter(is_wanted).collect();
    let mut load = PlannedLoad::of(image, partitions);
    let mut moves = Moves::default();
    for (turn, id) in (0..).zip(partitions) {
        let Some(partition) = image.partition(*id) else {
            let message = format!("there is no partition {id}");
            return Err(Failure::new(ErrorCode::UnknownTopicOrPartition, message));
        };
        let present: Vec<_> = partition.target_replicas().collect();
        let wanted = replication_factor.map_or(present.len(), usize::from);
        check(wanted, candidates.len())?;
        load.count(id.topic_id, &present, -1);
        let mut target = target_replicas(&load, &candidates, id.topic_id, &present, wanted, turn);
        if target != present {
            load.put_leader_first(id.topic_id, &mut target);
        }
        load.count(id.topic_id, &target, 1);
        if target != present {
            moves.changes.push(ReassignPartition { partition: *id, replicas: Some(target) });
        }
    }
    Ok(moves)
}

/// The brokers for a partition that is on `present` and needs `wanted` replicas on `candidates`.
/// `turn` counts the partitions.
fn target_replicas(
    load: &PlannedLoad<'_>,
    candidates: &[Candidate],
    topic: TopicId,
    present: &[BrokerId],
    wanted: usize,
    turn: PartitionIndex,
) -> Vec<BrokerId> {
    let stays = |id: &BrokerId| candidates.iter().any(|place| place.broker == *id);
    let mut target: Vec<_> = present.iter().copied().filter(stays).collect();
    while target.len() > wanted {
        let Some(place) = load.choose_removal(topic, &target) else { break };
        target.remove(place);
    }
    if target.len() == wanted {
        return target;
    }
    // Assigns as if the partition were new. `turn` varies the first broker, which decides between
    // equal ones.
    let fresh = assign(candidates, turn..turn + 1, wanted, 0, load.leader_racks(topic))
        .into_iter()
        .flatten();
    let candidates: Vec<_> = fresh.chain(candidates.iter().map(|place| place.broker)).collect();
    while target.len() < wanted {
        let choose_broker = load.choose_broker(topic, &candidates, &target, target.is_empty());
        let Some(choose_broker) = choose_broker else { break };
        target.push(choose_broker);
    }
    target
}

/// Plans at most `moves_max` moves of `partitions` off `brokers`. Looks for stuck partitions among
/// all of them, because they decide whether it is useful to begin.
pub fn evacuate(
    image: &Image,
    partitions: &[TopicPartition],
    brokers: &[BrokerId],
    moves_max: usize,
) -> Result<Moves, Failure> {
    let mut without = image.clone();
    for id in brokers {
        let broker = image.require_broker(*id)?;
        without = without.with_brokers([Broker { draining: true, ..broker.clone() }]);
    }
    // Skips partitions that leave only other draining brokers.
    let here = existing(image, partitions)
        .filter(|(_, it)| it.target_replicas().any(|id| brokers.contains(&id)));
    Ok(drain_partitions(&without, here, usize::MAX).at_most(moves_max))
}

fn check(replicas: usize, brokers: usize) -> Result<(), Failure> {
    let refuse = |message| Err(Failure::new(ErrorCode::InvalidPartitions, message));
    if !(1..=usize::from(REPLICAS_MAX)).contains(&replicas) {
        return refuse(format!(
            "a partition must have 1 to {REPLICAS_MAX} replicas, not {replicas}"
        ));
    }
    if replicas > brokers {
        return refuse(format!(
            "{replicas} replicas need {replicas} brokers that are alive and not draining, but \
             only {brokers} of the given ones are; name more brokers, or lower the replication \
             factor"
        ));
    }
    Ok(())
}
