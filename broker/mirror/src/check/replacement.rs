//! Finds what a fail-back would delete with the diverged topics that it replaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidemark_controller::{Topic, names::quote};
use tidemark_mirror_core::verdict::Kind;
use tidemark_protocol::{Offset, TopicId, TopicPartition, messages::GroupQueues};

use super::{Check, Key};
use crate::{
    findings::first_halted,
    first_of,
    offsets::{Reading, listing},
    standby::queue_store,
};

/// Most groups that a finding names. The operator has to decide about each of them.
pub(super) const NAMED_MAX: usize = 50;

impl Check<'_> {
    /// `offsets` and `queues` are the source's.
    pub(super) async fn inspect_replaced(
        &mut self,
        offsets: &Reading<Key>,
        queues: &[GroupQueues],
    ) -> Result<(), String> {
        let image = Arc::clone(&self.image);
        let mirror = self.request.name;
        let is_predicted = |it: &Topic| self.topics.get(&it.name).is_some_and(|it| it.is_stopped);
        let predicted = image.topics().filter(|it| is_predicted(it));
        let halted = image.topics_of_mirror(mirror).map(|(topic, _)| topic);
        let halted = halted.filter(|it| first_halted(&image, it).is_some());
        let replaced: BTreeMap<_, _> = predicted.chain(halted).map(|it| (it.id, it)).collect();
        if replaced.is_empty() {
            return Ok(());
        }
        let mut bounds = BTreeMap::new();
        for topic in replaced.values() {
            self.topics.entry(Arc::clone(&topic.name)).and_modify(|it| it.is_stopped = true);
            let text = "may have records that the source lacks, so the fail-back has to delete it, and its \
                        groups continue from the source's offsets";
            self.findings.push(Kind::Diverged.of_topic(&topic.name, text));
            let id = |partition| (TopicPartition { topic_id: topic.id, partition }, Offset::MAX);
            bounds.extend((0..topic.partition_count()).map(id));
        }
        let unknown = |failure| format!("cannot list the groups of the diverged topics: {failure}");
        // This also fails if a coordinator is missing.
        let our_queues = queue_store::export_all(self.mirrors).await.map_err(unknown)?;
        let our_offsets = listing::below(self.mirrors, mirror, &bounds).await.map_err(unknown)?;
        let mut lost = BTreeMap::<TopicId, BTreeSet<String>>::new();
        for (group, ids) in &our_offsets {
            let theirs = offsets.groups.get(group).into_iter().flatten();
            let theirs: BTreeSet<_> = theirs.map(|((name, index), _)| (name, *index)).collect();
            for id in ids {
                if replaced
                    .get(&id.topic_id)
                    .is_some_and(|topic| !theirs.contains(&(&topic.name, id.partition)))
                {
                    lost.entry(id.topic_id).or_default().insert(quote(group));
                }
            }
        }
        let mut lost_queues = BTreeMap::<TopicId, BTreeSet<String>>::new();
        for ours in &our_queues {
            let theirs = queues.iter().find(|it| it.group == ours.group);
            let theirs = theirs.filter(|it| self.request.config.groups.includes(&it.group));
            for topic in ours.topics.iter().filter_map(|(id, _)| replaced.get(id)) {
                let source_id = self.client.cluster.topics.get(&topic.name).and_then(|it| it.id);
                if !theirs.is_some_and(|it| it.topics.iter().any(|(id, _)| Some(*id) == source_id))
                {
                    lost_queues.entry(topic.id).or_default().insert(quote(&ours.group));
                }
            }
        }
        for (id, groups) in lost {
            let text = format!(
                "only this cluster has the offsets of group {}, which would be deleted with it; set them at \
                 the source with `tidemark group seek` and include the group in the mirror, or run `tidemark \
                 group delete` here",
                first_of(NAMED_MAX, groups)
            );
            self.findings.push(Kind::LocalOffsets.of_topic(&replaced[&id].name, text));
        }
        for (id, groups) in lost_queues {
            let text = format!(
                "only this cluster has the progress of share group {}, which would be deleted with it; move \
                 its workers to the source and include the group in the mirror, or run `tidemark group delete` here",
                first_of(NAMED_MAX, groups)
            );
            self.findings.push(Kind::LocalOffsets.of_topic(&replaced[&id].name, text));
        }
        Ok(())
    }
}
