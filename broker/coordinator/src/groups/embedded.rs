//! Translates the subscriptions and assignments embedded in the classic protocol to and from their
//! form under server-side assignment. Kafka's protocol uses topic names, whereas the coordinator's
//! records use topic ids.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemark_protocol::{
    PartitionIndex, TopicPartition,
    kafka::{
        StrBytes, decode_assignment, decode_subscription, encode_embedded,
        messages::{
            ConsumerProtocolAssignment, TopicName,
            consumer_protocol_assignment::TopicPartition as AssignedPartitions,
        },
    },
};

use crate::topics::Topics;

/// What a classic member says about itself when it joins.
#[derive(Clone, Debug)]
pub(super) struct Subscribed {
    pub(super) topics: BTreeSet<String>,
    pub(super) rack: Option<String>,
    /// What it goes on consuming while it joins.
    pub(super) owned: BTreeSet<TopicPartition>,
}

/// `None` if the bytes are no subscription of Kafka's consumers.
pub(super) fn read_subscription(metadata: &[u8], topics: &Topics) -> Option<Subscribed> {
    let read = decode_subscription(Bytes::copy_from_slice(metadata))?;
    let owned = read.owned_partitions.iter().map(|of| (&*of.topic.0, &of.partitions[..]));
    Some(Subscribed {
        owned: partitions(owned, topics),
        topics: read.topics.iter().map(ToString::to_string).collect(),
        rack: read.rack_id.map(|rack| rack.to_string()),
    })
}

/// The topics of a subscription. `None` as for [`read_subscription`].
pub(super) fn read_topics(metadata: &[u8]) -> Option<BTreeSet<String>> {
    let read = decode_subscription(Bytes::copy_from_slice(metadata))?;
    Some(read.topics.iter().map(ToString::to_string).collect())
}

/// What the leader of a classic group has assigned to a member.
#[derive(Clone, Debug, Default)]
pub(super) struct Assigned {
    pub(super) partitions: BTreeSet<TopicPartition>,
    /// The leader also sends data of its own, as that of Kafka Streams does.
    pub(super) has_user_data: bool,
}

/// `None` if the bytes are no assignment of Kafka's consumers. Empty ones are one of nothing.
pub(super) fn read_assignment(assignment: &[u8], topics: &Topics) -> Option<Assigned> {
    if assignment.is_empty() {
        return Some(Assigned::default());
    }
    let read = decode_assignment(Bytes::copy_from_slice(assignment))?;
    let assigned = read.assigned_partitions.iter().map(|of| (&*of.topic.0, &of.partitions[..]));
    Some(Assigned {
        partitions: partitions(assigned, topics),
        has_user_data: read.user_data.is_some_and(|data| !data.is_empty()),
    })
}

/// Partitions that do not exist are left out.
fn partitions<'a>(
    named: impl Iterator<Item = (&'a str, &'a [i32])>,
    topics: &Topics,
) -> BTreeSet<TopicPartition> {
    let known = named.filter_map(|(name, partitions)| Some((topics.by_name(name)?.id, partitions)));
    let all = known.flat_map(|(topic_id, partitions)| {
        let partitions = partitions.iter().filter_map(|it| PartitionIndex::try_from(*it).ok());
        partitions.map(move |partition| TopicPartition { topic_id, partition })
    });
    all.filter(|partition| topics.contains(partition)).collect()
}

/// The assignment of a member, in the version of the subscription that it sent.
pub(super) fn write_assignment<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
    metadata: &[u8],
    topics: &Topics,
) -> Vec<u8> {
    let mut by_name: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for partition in partitions {
        let Some(topic) = topics.get(partition.topic_id) else { continue };
        let index = i32::try_from(partition.partition).expect("a topic has fewer partitions");
        by_name.entry(&topic.name).or_default().push(index);
    }
    let assigned = by_name.into_iter().map(|(name, partitions)| {
        AssignedPartitions::default()
            .with_topic(TopicName(StrBytes::from_string(name.to_owned())))
            .with_partitions(partitions)
    });
    let assignment =
        ConsumerProtocolAssignment::default().with_assigned_partitions(assigned.collect());
    let version = metadata.first_chunk().map_or(0, |version| i16::from_be_bytes(*version));
    encode_embedded(&assignment, version).expect("topics have short names").to_vec()
}
