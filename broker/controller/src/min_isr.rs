//! Makes a `min_insync_replicas` that nobody chose follow the replication factor. See
//! `docs/design/replication.md`.
//!
//! # Invariants
//!
//! - The minimum rises only while all replicas of the topic are in sync, and only to a majority of its
//!   smallest partition. So a raise blocks no write.
//! - It falls only with a reassignment that removes replicas, and only to a majority of the largest partition.
//! - A topic's own value never changes, and a default of the cluster stays in effect.

use std::collections::BTreeSet;

use tidemark_protocol::{TopicId, is_internal_topic};

use crate::{
    command::Command,
    decide::alter_topic::partition_records,
    image::{Image, Topic},
    record::Record,
    settings::{self, MIN_INSYNC_REPLICAS, min_insync_replicas_for},
};

impl Image {
    /// The records that raise the minimum of a topic whose added replicas are in sync. Empty: none is due.
    pub fn raise_minimum(&self, topic: &Topic) -> Vec<Record> {
        let Some(minimum) = derived_minimum(topic) else { return Vec::new() };
        let mut partitions = topic.partitions.iter();
        let has_outgrown = partitions.all(|partition| {
            min_insync_replicas_for(partition.replicas.len()) > minimum
                && partition.isr.len() == partition.replicas.len()
                && !partition.is_reassigning()
        });
        match has_outgrown.then(|| replica_counts(topic).min()).flatten() {
            Some(replicas) => self.derive_minimum(topic, replicas),
            None => Vec::new(),
        }
    }

    /// The topics to pass to [`Self::lower_minimum`] once the command has been applied to this image. A minimum
    /// that is above the majority already was left by an earlier release, and may be what the owner wants.
    pub fn lowerable_by(&self, command: &Command) -> BTreeSet<TopicId> {
        let Command::Reassign(reassign) = command else { return BTreeSet::new() };
        let mut ids: BTreeSet<_> =
            reassign.changes.iter().map(|change| change.partition.topic_id).collect();
        ids.retain(|id| self.lower_minimum(*id).is_empty());
        ids
    }

    /// The records that lower the minimum of a topic which is losing replicas. Empty: none is due.
    pub fn lower_minimum(&self, id: TopicId) -> Vec<Record> {
        let Some(topic) = self.topic_by_id(id) else { return Vec::new() };
        match derived_minimum(topic).zip(replica_counts(topic).max()) {
            Some((minimum, replicas)) if min_insync_replicas_for(replicas) < minimum => {
                self.derive_minimum(topic, replicas)
            }
            _ => Vec::new(),
        }
    }

    fn derive_minimum(&self, topic: &Topic, replicas: usize) -> Vec<Record> {
        let settings = settings::in_force(&topic.given, settings::default_minimum(replicas));
        let effective = self.with_inherited(topic.id, &topic.name, &settings, &topic.given);
        let config = effective.config().expect("only the minimum differs from valid settings");
        let given = Some(topic.given.clone());
        let mut records =
            vec![Record::TopicSettingsChanged { topic_id: topic.id, settings, given }];
        records.extend(partition_records(self, topic, &config, self.leader_racks(topic)));
        records
    }
}

/// The stored minimum, unless the owner has chosen it. Internal topics have a rule of their own.
fn derived_minimum(topic: &Topic) -> Option<usize> {
    if topic.given.contains_key(MIN_INSYNC_REPLICAS) || is_internal_topic(&topic.name) {
        return None;
    }
    topic.minimum.as_ref().map_or(Some(1), |minimum| minimum.parse().ok())
}

/// The number of replicas that each partition has after its current reassignment.
fn replica_counts(topic: &Topic) -> impl Iterator<Item = usize> {
    topic.partitions.iter().map(|partition| partition.target_replicas().count())
}
