//! B12 and B17 for groups: a restored cluster has their offsets as of the cut, and the output of
//! everything below those offsets.

use std::collections::BTreeSet;

use tidemark_bucket::restore::End;
use tidemark_protocol::{Offset, TopicPartition, messages::FetchOffsetsRequest};

use super::{Source, plans::Wanted, restore::Restored};
use crate::{
    oracle::{Violation, require},
    sim::{heal::RunError, shape::GROUPS, world::World},
};

impl World {
    pub(super) fn compare_groups(
        &mut self,
        source: &Source,
        restored: &[Restored],
    ) -> Result<(), RunError> {
        let ends = self.ends_of_groups(source)?;
        let backup = self.backup.as_ref().expect("the run has a bucket");
        let end_of = |id| {
            let output = restored.iter().find(|it| it.source == id && !it.is_beyond_history);
            output.map(|it| it.offsets.end)
        };
        let is_consistent = backup.restored.end == End::Cut;
        let committing = backup.restored.cut.as_ref().map_or_default(|it| it.committing.clone());
        let (mut difference, mut offsets) =
            (None, backup.tiers.group_offsets(&self.model, &ends, &committing));
        let committed = offsets.iter().filter(|(_, offset)| offset.is_some());
        let read: BTreeSet<_> =
            committed.map(|((group, id), _)| (group.clone(), id.topic_id)).collect();
        // Without an offset in a partition of a topic that it reads, a group could start at the end.
        for (group, topic_id) in read {
            for it in restored.iter().filter(|it| it.source.topic_id == topic_id) {
                offsets.entry((group.clone(), it.source)).or_default().get_or_insert(0);
            }
        }
        for ((group, from), offset) in offsets {
            let Some(target) = restored.iter().find(|it| it.source == from) else { continue };
            let found = self.committed_offset(&group, target.id)?;
            self.core.figures.check("restored group offsets");
            let tiers = &self.backup.as_ref().expect("the run has a bucket").tiers;
            tiers.has_outputs(&self.model, (&group, from, found.unwrap_or(0)), end_of)?;
            if is_consistent && found == offset {
                tiers.has_no_later_outputs(&self.model, (&group, from, found.unwrap_or(0)))?;
            }
            let expected = offset.map(|it| it.min(target.offsets.end));
            // A group that has committed after the cut may be moved up to the log start.
            if !(expected..=expected.max(Some(target.offsets.start))).contains(&found) {
                difference = Some(format!("{group} is at {found:?} of {from}, not {expected:?}"));
            }
        }
        Ok(require(difference.is_none(), "B12", || difference.unwrap_or_default())?)
    }

    /// The end offsets of the offsets topic's partitions as of the cut.
    fn ends_of_groups(&self, source: &Source) -> Result<Vec<(TopicPartition, Offset)>, Violation> {
        let backup = self.backup.as_ref().expect("the run has a bucket");
        let Some(topic) = self.model.metadata.image.topic(GROUPS) else { return Ok(Vec::new()) };
        let ends = (0..topic.partition_count()).map(|partition| {
            let id = TopicPartition { topic_id: topic.id, partition };
            if let Some(cut) = &backup.restored.cut {
                return Ok((id, cut.position(id).map_or(0, |it| it.end)));
            }
            let plan = match backup.restored.start_ms {
                Some(ms) => {
                    backup.check_by_time(&self.model, id, &Wanted::at_time(ms), source.taken_us)?
                }
                None => backup.plan(id, &Wanted::default())?,
            };
            Ok((id, plan.state.end))
        });
        ends.collect()
    }

    fn committed_offset(
        &mut self,
        group: &str,
        partition: TopicPartition,
    ) -> Result<Option<Offset>, RunError> {
        // A restore that has no offsets to store does not create their topic.
        if self.backup().chains.image().topic(GROUPS).is_none() {
            return Ok(None);
        }
        let (group, partitions) = (group.to_owned(), Some(vec![partition]));
        let request = FetchOffsetsRequest {
            group,
            member: None,
            partitions,
            require_stable: false,
            with_negative: false,
        };
        let found = self.retry(None, |world, node| {
            Ok(world.call(node, &request)?.and_then(|mut it| it.partitions.remove(0).outcome))
        })?;
        Ok(found.map(|it| it.offset))
    }
}
