//! ISR changes and handovers proposed by leaders. Each is a compare-and-swap on the partition epoch. The
//! error tells whether the controller or the leader has stale metadata.

use std::collections::BTreeSet;

use tidemark_protocol::{BrokerId, ErrorCode, Failure, TopicPartition};

use super::{
    Changes,
    change::{Change, ChangedPartition},
    check_request_partitions, duplicate_partition,
};
use crate::{
    command::{AlterPartition, AlterPartitions, Answer, IsrMember, PartitionState},
    image::{Broker, Image, Partition},
    record::Decision,
};

pub(super) fn decide(image: &Image, command: &AlterPartitions) -> Result<Decision, Failure> {
    check_request_partitions(command.changes.len())?;
    image.require_run(command.broker_id, command.broker_epoch)?;
    let mut seen = BTreeSet::new();
    let mut changes = Changes::default();
    let mut outcomes = Vec::with_capacity(command.changes.len());
    for change in &command.changes {
        let outcome = alter(image, command.broker_id, change, &mut seen);
        outcomes.push(outcome.map(|after| {
            let state = state_of(&after.state);
            changes.add(change.topic_id, change.partition, Some(after));
            state
        }));
    }
    Ok((changes.into_records().collect(), Answer::PartitionsAltered(outcomes)))
}

/// The partition after the change. Its partition epoch increases even if nothing else changes.
fn alter(
    image: &Image,
    sender: BrokerId,
    change: &AlterPartition,
    seen: &mut BTreeSet<TopicPartition>,
) -> Result<ChangedPartition, Failure> {
    let id = TopicPartition { topic_id: change.topic_id, partition: change.partition };
    let (topic, partition) = image.require_partition(id)?;
    check_base(sender, partition, change)?;
    check_members(image, sender, partition, &change.isr)?;
    if !seen.insert(id) {
        return Err(duplicate_partition(topic, change.partition));
    }
    let isr: Vec<_> = change.isr.iter().map(|member| member.id).collect();
    let leader = change.successor.unwrap_or(sender);
    if !isr.contains(&leader) {
        let message = format!("the ISR must include the successor, broker {leader}");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    // A leader withdraws an earlier proposal by proposing the committed set again. That must
    // invalidate the partition epoch of the earlier proposal, in case a copy of it arrives late.
    let after = Change::of(image, &topic.config, partition)
        .with_isr(isr)
        .elect_broker(leader)
        .force()
        .build();
    Ok(after.expect("a forced change always applies"))
}

/// Checks that the sender leads the partition and knows its present state.
fn check_base(
    sender: BrokerId,
    partition: &Partition,
    change: &AlterPartition,
) -> Result<(), Failure> {
    let refuse = |code, message: String| Err(Failure::new(code, message));
    let Partition { leader, leader_epoch, partition_epoch, .. } = partition;
    let is_behind = change.partition_epoch > *partition_epoch;
    if change.leader_epoch > *leader_epoch || is_behind {
        let message = "the leader has newer metadata than this controller";
        return refuse(ErrorCode::NotController, message.to_owned());
    }
    if change.leader_epoch < *leader_epoch {
        let message =
            format!("the partition is in leader epoch {leader_epoch}, not {}", change.leader_epoch);
        return refuse(ErrorCode::FencedLeaderEpoch, message);
    }
    if *leader != Some(sender) {
        let message = format!("broker {sender} does not lead the partition");
        return refuse(ErrorCode::InvalidRequest, message);
    }
    if change.partition_epoch < *partition_epoch {
        let message = format!(
            "the partition has partition epoch {partition_epoch}, not {}",
            change.partition_epoch
        );
        return refuse(ErrorCode::InvalidUpdateVersion, message);
    }
    Ok(())
}

/// Checks that the new set is valid, and that the registered run of each of its brokers may be in
/// sync.
fn check_members(
    image: &Image,
    sender: BrokerId,
    partition: &Partition,
    isr: &[IsrMember],
) -> Result<(), Failure> {
    let is_repeated =
        |place: usize, id: BrokerId| isr[..place].iter().any(|member| member.id == id);
    for (place, member) in isr.iter().enumerate() {
        if !partition.replicas.contains(&member.id) || is_repeated(place, member.id) {
            let message = format!("broker {} is not a replica, or is in the ISR twice", member.id);
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
    }
    if !isr.iter().any(|member| member.id == sender) {
        let message = "the ISR must include the leader";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    for member in isr {
        let is_same_run = |epoch| epoch == member.broker_epoch;
        // A read-only leader may still report which replicas are in sync. It leaves the set itself.
        let may_be_in_sync = |broker: &Broker| broker.is_eligible() || member.id == sender;
        let broker = image.broker(member.id);
        if !broker.is_some_and(|broker| may_be_in_sync(broker) && is_same_run(broker.epoch)) {
            let message = format!(
                "broker {} is fenced, read-only, stopping, or no longer registered with epoch {}",
                member.id, member.broker_epoch
            );
            return Err(Failure::new(ErrorCode::IneligibleReplica, message));
        }
    }
    Ok(())
}

fn state_of(partition: &Partition) -> PartitionState {
    PartitionState {
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        isr: partition.isr.clone(),
        partition_epoch: partition.partition_epoch,
    }
}
