//! Reports elections that may have lost committed records, for the operator's log.

use std::sync::Arc;

use tidemark_protocol::TopicPartition;

use super::event::{ControllerEffect, UncleanElection};
use crate::{
    image::{Image, Topic},
    record::{PartitionChange, Record},
    settings::TopicDurability,
};

/// The unclean elections among the records, which are not applied to `before` yet.
pub(super) fn unclean_elections(
    before: &Image,
    records: &[Record],
) -> impl Iterator<Item = ControllerEffect> {
    let changes = records.iter().filter_map(|record| match record {
        Record::PartitionsChanged { topic_id, changes } => {
            Some((before.topic_by_id(*topic_id)?, changes))
        }
        _ => None,
    });
    changes
        .flat_map(|(topic, changes)| {
            changes.iter().filter_map(|change| unclean_election(topic, change))
        })
        .map(ControllerEffect::Audit)
}

fn unclean_election(topic: &Topic, change: &PartitionChange) -> Option<UncleanElection> {
    let before = topic.partition(change.partition)?;
    let leader = change.state.leader?;
    // The last leader is back after an unclean stop, and had the only complete copy. With
    // durability `memory`, committed records survive a crash of the process, but perhaps not one of
    // the machine.
    let is_last_leader = before.last_known_leader == Some(leader)
        && before.isr.is_empty()
        && before.elr.is_empty()
        && topic.config.durability == TopicDurability::Memory;
    if !change.is_unclean && !is_last_leader {
        return None;
    }
    let had_all = before.isr.iter().chain(&before.elr).chain(&before.last_known_leader);
    let mut passed_over: Vec<_> = had_all.copied().filter(|id| *id != leader).collect();
    passed_over.sort_unstable();
    passed_over.dedup();
    Some(UncleanElection {
        topic: Arc::clone(&topic.name),
        id: TopicPartition { topic_id: topic.id, partition: change.partition },
        leader,
        leader_epoch: change.state.leader_epoch,
        is_last_leader,
        passed_over,
    })
}
