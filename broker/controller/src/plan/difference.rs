//! Diffs two images to find the work for one broker. Topics that both images share in memory are
//! skipped, unless a broker has changed, which may affect every partition with a replica on it.

use std::{collections::BTreeSet, sync::Arc};

use tidemark_protocol::{BrokerEpoch, BrokerId, TopicPartition};

use crate::image::{Broker, Image, Partition, Topic};

/// A partition with a replica on the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalPartition {
    pub id: TopicPartition,
    pub topic: Arc<Topic>,
    pub partition: Arc<Partition>,
}

/// Carry out in this order: a new topic may have the name of a deleted one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// Topics that were deleted, on any broker; in their last state.
    pub deleted_topics: Vec<Arc<Topic>>,
    /// Partitions of deleted topics: delete their files. In their last state.
    pub delete: Vec<LocalPartition>,
    /// Partitions that moved to other brokers: delete their files. In their last state.
    pub release: Vec<LocalPartition>,
    /// Partitions that are new on this broker: open their logs, and assign them.
    pub open: Vec<LocalPartition>,
    /// Partitions that stay, with a change that their replica or log has to know: leader, epochs,
    /// replica sets, settings, or another replica's broker.
    pub assign: Vec<LocalPartition>,
}

/// The broker of a replica, as the partition's leader has to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaBroker {
    pub id: BrokerId,
    /// 0 if the broker is not registered.
    pub broker_epoch: BrokerEpoch,
    /// Whether it may lead and be in sync.
    pub eligible: bool,
    /// Whether it has begun a controlled shutdown, and has not started since.
    pub is_stopped: bool,
}

/// The brokers of a partition's replicas, in order of preference.
pub fn replica_brokers(image: &Image, partition: &Partition) -> Vec<ReplicaBroker> {
    let member = |id: &BrokerId| {
        let broker = image.broker(*id);
        ReplicaBroker {
            id: *id,
            broker_epoch: broker.map_or(0, |broker| broker.epoch),
            eligible: broker.is_some_and(Broker::is_eligible),
            is_stopped: broker.is_some_and(|it| it.in_controlled_shutdown),
        }
    };
    partition.replicas.iter().map(member).collect()
}

/// The work of `broker` from `before` to `after`. From the empty image, it opens every partition
/// that it holds.
///
/// # Panics
/// If `after` is older than `before`: topics that are merely missing from an older image must not
/// be deleted.
pub fn difference(before: &Image, after: &Image, broker: BrokerId) -> Difference {
    assert!(
        after.metadata_index() >= before.metadata_index(),
        "the metadata index decreases from {} to {}",
        before.metadata_index(),
        after.metadata_index()
    );
    let mut difference = Difference::default();
    let is_gone = |topic: &&Arc<Topic>| after.topic_by_id(topic.id).is_none();
    for topic in before.topics_unshared(after).into_iter().filter(is_gone) {
        difference.delete.extend(local_partitions(topic, broker));
        difference.deleted_topics.push(Arc::clone(topic));
    }
    let changed = changed_brokers(before, after);
    let topics = if changed.is_empty() {
        after.topics_unshared(before)
    } else {
        after.topics_by_id().collect()
    };
    for topic in topics {
        let known = before.topic_by_id(topic.id);
        if !changed.is_empty() || known.is_none_or(|known| !Arc::ptr_eq(known, topic)) {
            compare(known, topic, broker, &changed, &mut difference);
        }
    }
    let Difference { deleted_topics, delete, release, open, assign } = &mut difference;
    deleted_topics.sort_by(|one, other| one.name.cmp(&other.name));
    for partitions in [delete, release, open, assign] {
        partitions.sort_by(|one, other| one.topic.name.cmp(&other.topic.name));
    }
    difference
}

fn compare(
    known: Option<&Arc<Topic>>,
    topic: &Arc<Topic>,
    broker: BrokerId,
    changed: &BTreeSet<BrokerId>,
    difference: &mut Difference,
) {
    let has_same_config = known.is_some_and(|known| known.config == topic.config);
    for (partition, now) in (0..).zip(&topic.partitions) {
        let old = known.and_then(|known| known.partition(partition));
        let id = TopicPartition { topic_id: topic.id, partition };
        let as_now = || LocalPartition { id, topic: Arc::clone(topic), partition: Arc::clone(now) };
        let was_here = old.filter(|old| old.replicas.contains(&broker));
        match (was_here, now.replicas.contains(&broker)) {
            (None, false) => {}
            (None, true) => difference.open.push(as_now()),
            (Some(old), false) => {
                let topic = known.expect("the old partition is from it");
                let (topic, partition) = (Arc::clone(topic), Arc::clone(old));
                difference.release.push(LocalPartition { id, topic, partition });
            }
            (Some(old), true) => {
                let is_same = (Arc::ptr_eq(old, now) || old == now)
                    && has_same_config
                    && !now.replicas.iter().any(|id| changed.contains(id));
                if !is_same {
                    difference.assign.push(as_now());
                }
            }
        }
    }
}

/// Brokers whose registration or eligibility differs between the images.
fn changed_brokers(before: &Image, after: &Image) -> BTreeSet<BrokerId> {
    if Arc::ptr_eq(&before.brokers, &after.brokers) {
        return BTreeSet::new();
    }
    let as_member =
        |broker: &Broker| (broker.epoch, broker.is_eligible(), broker.in_controlled_shutdown);
    let ids = before.brokers().chain(after.brokers()).map(|broker| broker.id);
    ids.filter(|id| before.broker(*id).map(as_member) != after.broker(*id).map(as_member)).collect()
}

fn local_partitions(topic: &Arc<Topic>, broker: BrokerId) -> impl Iterator<Item = LocalPartition> {
    let partitions = (0..).zip(&topic.partitions);
    partitions.filter(move |(_, partition)| partition.replicas.contains(&broker)).map(
        |(index, partition)| LocalPartition {
            id: TopicPartition { topic_id: topic.id, partition: index },
            topic: Arc::clone(topic),
            partition: Arc::clone(partition),
        },
    )
}
