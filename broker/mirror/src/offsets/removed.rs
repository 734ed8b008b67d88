//! Finds the copied offsets that the source no longer has.
//!
//! A group is also missing from the source's list while its coordinator is down, or when an ACL hides
//! it. An offset is therefore removed only after its coordinator has confirmed that it is gone.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::names::quote;
use tidemark_mirror_core::kafka::{Limit, OffsetFetch, Wanted};
use tidemark_protocol::{Failure, TopicPartition, messages::CopyProgress};

use super::{
    Reading,
    listing::{self, Offsets},
};
use crate::{Mirrors, client::Client, some_of};

/// Kafka's error for a group that does not exist, or is of a type without offsets.
const GROUP_ID_NOT_FOUND: i16 = 69;

/// The offsets in this cluster that the reading lacks, in the partitions that it was for.
async fn missing(
    mirrors: &Mirrors,
    name: &str,
    reading: &Reading<TopicPartition>,
    partitions: &BTreeMap<TopicPartition, &(TopicPartition, i32, Wanted)>,
) -> Result<Offsets, Failure> {
    let read: BTreeSet<_> = reading
        .groups
        .iter()
        .flat_map(|(group, offsets)| offsets.iter().map(move |(id, _)| (group.as_str(), *id)))
        .collect();
    let is_missing = |group: &str, id| partitions.contains_key(&id) && !read.contains(&(group, id));
    listing::replaceable(mirrors, name, is_missing).await
}

/// Adds the offsets to remove to the reading. Returns a finding about the groups that were copied
/// before, and that the reading lacks although the source may still have them.
pub(crate) async fn find(
    mirrors: &Mirrors,
    name: &str,
    client: &mut Client,
    reading: &mut Reading<TopicPartition>,
    partitions: &[(TopicPartition, i32, Wanted)],
    progress: &BTreeMap<TopicPartition, CopyProgress>,
) -> Result<Option<String>, String> {
    let partitions: BTreeMap<_, _> = partitions.iter().map(|it| (it.0, it)).collect();
    let missing = missing(mirrors, name, reading, &partitions).await;
    let missing = missing.map_err(|failure| format!("cannot list the group offsets: {failure}"))?;
    let image = mirrors.node.image();
    let patterns = &image.require_mirror(name).map_err(|failure| failure.message)?.config.groups;
    let (mut unconfirmed, mut gone): (Offsets, Offsets) =
        missing.into_iter().partition(|(group, _)| patterns.includes(group));
    let mut unread = BTreeSet::new();
    // Only the coordinator responds without an error.
    for broker in client.brokers() {
        let groups: Vec<_> = unconfirmed.keys().cloned().collect();
        let calls: Vec<_> = groups.iter().map(|group| OffsetFetch::new(group, true)).collect();
        for (group, topics) in groups.iter().zip(client.call_all(broker, &calls).await?) {
            let topics = match topics {
                Ok(topics) => topics,
                Err(GROUP_ID_NOT_FOUND) => Vec::new(),
                Err(_) => continue,
            };
            let all = topics.iter().flat_map(|(topic, all)| all.iter().map(move |it| (topic, it)));
            let present: BTreeSet<_> = all
                .filter(|(_, it)| it.offset.is_some() || it.error != 0)
                .map(|(topic, it)| (topic.as_str(), it.partition))
                .collect();
            let (found, absent): (Vec<_>, Vec<_>) = unconfirmed
                .remove(group)
                .into_iter()
                .flatten()
                .partition(|id| present.contains(&(&*partitions[id].2.topic, id.partition)));
            unread.extend((!found.is_empty()).then(|| group.clone()));
            gone.insert(group.clone(), absent);
        }
    }
    // The offsets of a topic that was deleted meanwhile are gone too, but its copy needs them.
    let affected: BTreeSet<_> = gone.values().flatten().collect();
    let affected: Vec<_> = affected.into_iter().map(|id| partitions[id].clone()).collect();
    let ends = client.limits(&affected, Limit::HighWatermark).await?;
    let continues = |id: &TopicPartition| {
        let copy = progress.get(id).filter(|it| it.is_following);
        copy.is_some_and(|copy| ends[id].as_ref().is_ok_and(|end| *end >= copy.high_watermark))
    };
    for (group, ids) in gone {
        reading.removed.extend(ids.into_iter().filter(continues).map(|id| (group.clone(), id)));
    }
    unread.extend(unconfirmed.into_keys());
    Ok((!unread.is_empty()).then(|| {
        format!(
            "the source does not list the offsets of group {}, so their copies may be outdated; \
             check its coordinator and the ACL `Describe`, or use `tidemark mirror alter {name} \
             --exclude-groups`",
            some_of(unread.iter().map(|group| quote(group)))
        )
    }))
}
