//! Finds the groups that an adoption would move back, because they have stayed in this cluster.
//!
//! Invariant: offsets are compared only in a partition whose log the source continues. In any other
//! partition, the same offset is another record, so advice to move the group there would make it
//! skip records.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_controller::names::quote;
use tidemark_mirror_core::verdict::Kind;
use tidemark_node::coordinators::topics::{GROUPS, partition_of_group};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{FetchOffsetsRequest, GroupQueues},
};

use super::{Check, Key, replacement::NAMED_MAX};
use crate::{Mirrors, first_of, offsets::Reading, standby::queue_store, supervisor::supervisor};

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(8);

type Offsets = BTreeMap<TopicPartition, Offset>;

impl Check<'_> {
    /// `offsets` and `queues` are the source's. A group with members there has moved, so its positions there count.
    pub(super) async fn inspect_positions(
        &mut self,
        offsets: &Reading<Key>,
        queues: &[GroupQueues],
    ) -> Result<(), String> {
        let image = Arc::clone(&self.image);
        if self.continued.is_empty() || image.topic(GROUPS).is_none() {
            return Ok(());
        }
        let mut stayed = BTreeMap::<Arc<str>, BTreeSet<String>>::new();
        let mut compare =
            |group: &str, ours: &Offsets, (name, partition): &Key, at_source: Offset| {
                let id = TopicPartition { topic_id: image.topic(name)?.id, partition: *partition };
                let moves_back = self.continued.contains(&id) && at_source < *ours.get(&id)?;
                moves_back.then(|| stayed.entry(name.clone()).or_default().insert(quote(group)))
            };
        let unknown = |failure| format!("cannot read the offsets of the groups here: {failure}");
        for (group, theirs) in &offsets.groups {
            if offsets.active.contains(group) {
                continue;
            }
            let ours = committed(self.mirrors, group).await.map_err(unknown)?;
            for (key, theirs) in theirs {
                theirs.offset.and_then(|offset| compare(group, &ours, key, offset));
            }
        }
        let idle = queues.iter().filter(|queue| !queue.has_members);
        let idle = idle.filter(|queue| self.request.config.groups.includes(&queue.group));
        let idle: BTreeMap<_, _> = idle.map(|queue| (&queue.group, queue)).collect();
        let source_topics = self.client.cluster.topics.iter();
        let names: BTreeMap<_, _> =
            source_topics.filter_map(|(name, topic)| Some((topic.id?, name))).collect();
        for queue in queue_store::export_all(self.mirrors).await.map_err(unknown)? {
            let Some(theirs) = idle.get(&queue.group) else { continue };
            let ours = frontiers(&queue);
            for (id, frontier) in frontiers(theirs) {
                let Some(&name) = names.get(&id.topic_id) else { continue };
                compare(&queue.group, &ours, &(Arc::clone(name), id.partition), frontier);
            }
        }
        for (topic, groups) in stayed {
            let text = format!(
                "group {} is further here than at the source, and would get records again; move it forward at \
                 the source with `tidemark group seek`, or run `tidemark group delete` here to take the \
                 source's offsets",
                first_of(NAMED_MAX, groups)
            );
            self.findings.push(Kind::LocalOffsets.of_topic(&topic, text));
        }
        Ok(())
    }
}

fn frontiers(queue: &GroupQueues) -> Offsets {
    let mut frontiers = Offsets::new();
    for &(topic_id, ref summaries) in &queue.topics {
        for summary in summaries {
            let id = TopicPartition { topic_id, partition: summary.partition };
            frontiers.extend(summary.frontier.map(|frontier| (id, frontier)));
        }
    }
    frontiers
}

/// A group's offsets in this cluster.
async fn committed(mirrors: &Mirrors, group: &str) -> Result<Offsets, Failure> {
    let node = &mirrors.node;
    let group = group.to_owned();
    let leaderless = || Failure::new(ErrorCode::NotCoordinator, "a group has no coordinator");
    let (coordinator, _) = supervisor(&node.image(), &group).ok_or_else(leaderless)?;
    if coordinator == node.id {
        let partition = partition_of_group(&node.image(), &group)?;
        let reading = mirrors.coordinators.groups.visit(partition, move |machine| {
            let offsets =
                machine.state().group(&group).into_iter().flat_map(|group| &group.offsets);
            offsets.map(|(id, committed)| (*id, committed.value.offset)).collect()
        });
        return reading.await;
    }
    let request = FetchOffsetsRequest {
        group,
        member: None,
        partitions: None,
        require_stable: false,
        with_negative: false,
    };
    let (response, _) =
        node.control.peers().ask(coordinator, &request, COORDINATOR_TIMEOUT).await?;
    let fetched = response.partitions.into_iter();
    Ok(fetched.filter_map(|it| Some((it.partition, it.outcome.ok()??.offset))).collect())
}
