//! Partition reassignment. It first adds replicas, waits until all target replicas are in the ISR,
//! and then removes the others. The ISR change that meets this condition completes it, unless it
//! [adds no replica or removes the leader](crate::moves). A reassignment is rejected if no replica
//! with all committed records would remain.

use std::collections::BTreeSet;

use tidemark_protocol::{BrokerId, ErrorCode, Failure, TopicPartition};

use super::{
    Changes,
    change::{Change, ChangedPartition},
    check_request_partitions, duplicate_partition,
    placement::{check_brokers, check_not_draining},
    throttle,
};
use crate::{
    command::{Answer, Reassign, ReassignPartition},
    image::{Image, Partition},
    record::{Decision, Record},
};

pub(super) fn decide(image: &Image, command: &Reassign) -> Result<Decision, Failure> {
    check_request_partitions(command.changes.len())?;
    let (changed, outcomes) = reassign_each(image, &command.changes, command.keeps_replica_count);
    let limit = command.throttle_bytes_per_second;
    // 0 removes the throttle.
    let bound = limit.filter(|limit| *limit > 0);
    let mut records: Vec<_> = limit.and_then(|_| throttle(image, bound)).into_iter().collect();
    records.extend(changed);
    let accepted = command.changes.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
    records.extend(image.hold_reassigned(accepted.map(|(change, _)| change)));
    Ok((records, Answer::Reassigned(outcomes)))
}

/// The records of the reassignments that are possible, and the outcome of each.
pub(crate) fn reassign_each(
    image: &Image,
    wanted: &[ReassignPartition],
    keeps_count: bool,
) -> (Vec<Record>, Vec<Result<(), Failure>>) {
    let (mut seen, mut changes) = (BTreeSet::new(), Changes::default());
    let mut outcomes = Vec::with_capacity(wanted.len());
    for change in wanted {
        outcomes.push(reassign(image, change, keeps_count, &mut seen).map(|after| {
            changes.add(change.partition.topic_id, change.partition.partition, after);
        }));
    }
    (changes.into_records().collect(), outcomes)
}

fn reassign(
    image: &Image,
    change: &ReassignPartition,
    keeps_count: bool,
    seen: &mut BTreeSet<TopicPartition>,
) -> Result<Option<ChangedPartition>, Failure> {
    let (topic, partition) = image.require_partition(change.partition)?;
    if !seen.insert(change.partition) {
        return Err(duplicate_partition(topic, change.partition.partition));
    }
    let may_be_unclean = topic.config.unclean_leader_election;
    let base = Change::of(image, &topic.config, partition);
    let changed = match &change.replicas {
        Some(target) => {
            check_target(image, partition, target)?;
            if keeps_count {
                check_count(partition, target)?;
            }
            base.reassign_to(target)
        }
        None if partition.is_reassigning() => match image.replicas_before_move(change.partition) {
            Some(before) => base.reassign_to(&before),
            None => base.cancel_reassignment(),
        },
        None => return Err(invalid("the partition is not being reassigned".to_owned())),
    };
    match changed.with_leader_racks(image.leader_racks(topic)).build() {
        Some(after) if !may_be_unclean && loses_all(partition, &after.state) => {
            Err(invalid(format!(
                "this would remove every replica with all committed records, {:?}; keep one of \
                 them",
                partition.candidates()
            )))
        }
        Some(after) if !may_be_unclean && loses_last_leader(partition, &after.state) => {
            Err(invalid(format!(
                "this would remove the last leader while no other replica can lead; wait until \
                 one of the eligible replicas, {:?}, is in the ISR",
                after.state.elr
            )))
        }
        after => Ok(after),
    }
}

fn check_target(image: &Image, partition: &Partition, target: &[BrokerId]) -> Result<(), Failure> {
    check_brokers(image, target)?;
    for id in target.iter().filter(|id| !partition.replicas.contains(id)) {
        if !image.require_broker(*id)?.is_eligible() {
            return Err(invalid(format!(
                "broker {id} is not alive and cannot get new replicas; start it, or choose another"
            )));
        }
        check_not_draining(image, *id)?;
    }
    Ok(())
}

/// Refuses more or fewer replicas than the partition has, or will have after its present move.
fn check_count(partition: &Partition, target: &[BrokerId]) -> Result<(), Failure> {
    let (present, wanted) = (partition.target_replicas().count(), target.len());
    if wanted == present {
        return Ok(());
    }
    let message = format!("The replication factor is changed from {present} to {wanted}");
    Err(Failure::new(ErrorCode::InvalidPartitions, message))
}

/// Whether the change removes every replica that has all committed records.
fn loses_all(before: &Partition, after: &Partition) -> bool {
    let holders = before.candidates();
    !holders.is_empty() && !holders.iter().any(|id| after.replicas.contains(id))
}

/// Whether the change removes the last leader of a partition that has no leader. The eligible
/// replicas may have lost records, which only a comparison of logs can show.
fn loses_last_leader(before: &Partition, after: &Partition) -> bool {
    let last = before.leader.or(before.last_known_leader);
    after.leader.is_none() && last.is_some_and(|last| !after.replicas.contains(&last))
}

fn invalid(message: String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}
