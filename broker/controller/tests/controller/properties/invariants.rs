//! Invariants of every image, and of every change from one image to the next.

use std::collections::BTreeSet;

use tidemark_controller::{
    Image, Partition, Topic,
    settings::{MIN_INSYNC_REPLICAS, min_insync_replicas_for},
};
use tidemark_protocol::BrokerId;

pub(crate) fn check(image: &Image) {
    let topics: Vec<_> = image.topics().collect();
    assert!(topics.is_sorted_by(|a, b| a.name < b.name));
    let partitions: u32 = topics.iter().map(|topic| topic.partition_count()).sum();
    assert_eq!(partitions, image.partition_count());
    assert_eq!(topics.len(), image.topic_count());
    for topic in topics {
        assert_eq!(image.topic(&topic.name), Some(topic));
        assert_eq!(image.topic_by_id(topic.id), Some(topic));
        assert!(topic.partition_count() > 0);
        for partition in &topic.partitions {
            check_partition(image, topic, partition);
        }
    }
}

fn check_partition(image: &Image, topic: &Topic, partition: &Partition) {
    let set = |list: &[BrokerId]| {
        let set: BTreeSet<_> = list.iter().copied().collect();
        assert_eq!(set.len(), list.len(), "{partition:?}");
        set
    };
    let [replicas, isr, elr] =
        [&partition.replicas, &partition.isr, &partition.elr].map(|list| set(list));
    let [adding, removing] = [&partition.adding, &partition.removing].map(|list| set(list));
    assert!(!replicas.is_empty(), "{partition:?}");
    assert!(replicas.iter().all(|id| image.broker(*id).is_some()), "{partition:?}");
    assert!(isr.is_subset(&replicas) && elr.is_subset(&replicas), "{partition:?}");
    assert!(isr.is_disjoint(&elr), "{partition:?}");
    assert!(adding.is_subset(&replicas) && removing.is_subset(&replicas), "{partition:?}");
    assert!(adding.is_disjoint(&removing) && removing.len() < replicas.len(), "{partition:?}");
    assert_eq!(partition.leader.is_none(), isr.is_empty(), "{partition:?}");
    assert!(partition.leader.is_none_or(|id| isr.contains(&id)), "{partition:?}");
    let is_only_read = |id| {
        let broker = image.broker(id).unwrap();
        broker.read_only && !broker.fenced && isr.len() == 1
    };
    assert!(isr.iter().all(|id| image.is_eligible(*id) || is_only_read(*id)), "{partition:?}");
    if isr.len() >= partition.min_insync_replicas(&topic.config) {
        assert!(elr.is_empty(), "{partition:?}");
    }
    if let Some(last) = partition.last_known_leader {
        assert!(partition.leader.is_none() && replicas.contains(&last), "{partition:?}");
    }
    let could_lead = replicas.len() == 1 && elr.iter().any(|id| image.is_eligible(*id));
    assert!(
        partition.leader.is_some() || !could_lead,
        "{partition:?}: the only replica could lead"
    );
    // A move also waits for the verification of the others if it adds no replica, and for the handover of a
    // leader that it removes.
    if !partition.adding.is_empty() && partition.successor_after_move().is_none() {
        let stay = replicas.difference(&removing);
        assert!(!stay.into_iter().all(|id| isr.contains(id)), "{partition:?}: complete");
    }
}

/// Epochs increase by at most one, and a new leader has a new epoch.
pub(crate) fn check_step(before: &Image, after: &Image) {
    assert_eq!(after.metadata_index(), before.metadata_index() + 1);
    for broker in before.brokers() {
        assert!(after.broker(broker.id).is_none_or(|now| now.epoch >= broker.epoch));
    }
    for old in before.topics() {
        let Some(new) = after.topic_by_id(old.id) else { continue };
        assert!(new.partition_count() >= old.partition_count());
        for (old, new) in old.partitions.iter().zip(&new.partitions) {
            let leader_epochs = new.leader_epoch - old.leader_epoch;
            let partition_epochs = new.partition_epoch - old.partition_epoch;
            assert!(leader_epochs <= 1 && partition_epochs <= 1, "{old:?} {new:?}");
            assert!(old == new || partition_epochs == 1, "{old:?} {new:?}");
            assert!(leader_epochs <= partition_epochs, "{old:?} {new:?}");
            let has_lost_replica = old.replicas.iter().any(|id| !new.replicas.contains(id));
            let is_anew = old.leader != new.leader || has_lost_replica;
            assert_eq!(leader_epochs == 1, is_anew, "{old:?} {new:?}");
        }
    }
}

/// The topics whose minimum ISR nobody chose.
fn with_derived_minimum(image: &Image) -> impl Iterator<Item = &Topic> {
    image.topics().map(|topic| &**topic).filter(|it| !it.given.contains_key(MIN_INSYNC_REPLICAS))
}

fn majorities(topic: &Topic) -> impl Iterator<Item = usize> {
    topic.partitions.iter().map(|it| min_insync_replicas_for(it.target_replicas().count()))
}

fn is_in_sync(topic: &Topic) -> bool {
    topic.partitions.iter().all(|it| it.isr.len() == it.replicas.len() && !it.is_reassigning())
}

/// Once all replicas are in sync, a write needs a majority of them.
pub(crate) fn check_raised(image: &Image) {
    for topic in with_derived_minimum(image).filter(|topic| is_in_sync(topic)) {
        let minimum = usize::from(topic.config.min_insync_replicas);
        assert!(majorities(topic).any(|majority| minimum >= majority), "{topic:?}");
    }
}

/// A write needs no more than a majority of the replicas that stay.
pub(crate) fn check_lowered(image: &Image) {
    for topic in with_derived_minimum(image) {
        let minimum = usize::from(topic.config.min_insync_replicas);
        assert!(majorities(topic).any(|majority| minimum <= majority), "{topic:?}");
    }
}

/// The controller changes no chosen minimum, and after a raise every partition can lose a replica.
pub(crate) fn check_adjustment(before: &Image, after: &Image) {
    for (old, new) in before.topics().zip(after.topics()) {
        assert_eq!(old.given, new.given);
        let minimum = new.config.min_insync_replicas;
        if old.given.contains_key(MIN_INSYNC_REPLICAS) {
            assert_eq!(old.config.min_insync_replicas, minimum);
        } else if minimum > old.config.min_insync_replicas {
            assert!(new.partitions.iter().all(|it| it.isr.len() > minimum.into()), "{new:?}");
        }
    }
}
