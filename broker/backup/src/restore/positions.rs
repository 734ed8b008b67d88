//! Decides where restored groups continue.
//!
//! Invariant: a group that has committed in a topic gets an offset in each of its partitions, no later than
//! the one that it had at the cut unless those records are gone. Without one it would fall back to its
//! `auto.offset.reset`, which could skip all records.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_controller::names::quote;
use tidemark_coordinator::groups::{record::OffsetValue, signed_offset};
use tidemark_protocol::{Failure, Offset, TopicPartition, messages::OffsetToCommit};

use super::{PARTITIONS_IN_FLIGHT, Restore, groups::Targets, partition};

/// By group, and by partition of the source.
pub(super) type Offsets = BTreeMap<String, BTreeMap<TopicPartition, OffsetValue>>;

/// What the backup has of the commits of some groups.
#[derive(Clone, Copy)]
pub(super) struct Commits<'a> {
    pub(super) at_cut: &'a Offsets,
    /// Empty unless it is later than the cut.
    pub(super) last: &'a Offsets,
    /// Whether no commit can be missing, so that a partition without one never had any.
    pub(super) is_final: bool,
}

/// The commits of one group in one partition.
#[derive(Clone, Copy, Debug)]
struct Position {
    at_cut: Option<Offset>,
    last: Option<Offset>,
}

impl Position {
    fn needs_start(self) -> bool {
        self.at_cut.is_none() || self.at_cut < self.last
    }

    /// `start` is the log start, if [`Self::needs_start`].
    fn resumed(self, start: Offset) -> Offset {
        match (self.at_cut, self.last) {
            (None, _) => start,
            // Retention may since have deleted records that the group had yet to read at the cut.
            (Some(offset), Some(last)) if offset < last => offset.max(start.min(last)),
            (Some(offset), _) => offset,
        }
    }
}

/// The log start and end offsets of the restored partitions. A log start is downloaded once.
pub(crate) struct Starts<'a> {
    pub(super) restore: &'a Restore<'a>,
    known: BTreeMap<TopicPartition, Offset>,
}

impl<'a> Starts<'a> {
    pub(super) fn new(restore: &'a Restore<'a>) -> Self {
        Self { restore, known: BTreeMap::new() }
    }

    async fn load(&mut self, mut ids: BTreeSet<TopicPartition>) -> Result<(), Failure> {
        ids.retain(|id| !self.known.contains_key(id));
        let restore = self.restore;
        let loading = stream::iter(ids).map(|id| async move {
            partition::restored(restore, id).await.map(|manifest| (id, manifest.start))
        });
        let loaded: Vec<_> = loading.buffered(PARTITIONS_IN_FLIGHT).try_collect().await?;
        self.known.extend(loaded);
        Ok(())
    }

    pub(super) async fn start_of(&mut self, id: TopicPartition) -> Result<Offset, Failure> {
        self.load([id].into()).await.map(|()| self.known[&id])
    }

    /// `None`: the partition was not restored.
    pub(super) fn end_of(&self, id: TopicPartition) -> Option<Offset> {
        self.restore.broker.image().tiering(id).origin.map(|(_, end)| end)
    }

    pub(super) fn warn_of_late_start(&self, group: &str) {
        self.restore.report.warn(format!(
            "group {} had no progress in some partitions at the cut, so it reads them from their start",
            quote(group)
        ));
    }
}

impl<'a> Commits<'a> {
    fn value(offsets: &'a Offsets, group: &str, id: TopicPartition) -> Option<&'a OffsetValue> {
        offsets.get(group)?.get(&id)
    }

    fn position(self, group: &str, id: TopicPartition) -> Position {
        let [at_cut, last] = [self.at_cut, self.last]
            .map(|offsets| signed_offset::position(Self::value(offsets, group, id)?.offset));
        Position { at_cut, last }
    }

    /// The groups, and the partitions of the source in which they get an offset.
    fn wanted(self, targets: &Targets) -> BTreeSet<(&'a str, TopicPartition)> {
        let all = self.at_cut.iter().chain(self.last).flat_map(|(group, offsets)| {
            let valid =
                offsets.iter().filter(|(_, it)| signed_offset::position(it.offset).is_some());
            valid.map(|(id, _)| (group.as_str(), *id))
        });
        if self.is_final {
            return all.collect();
        }
        let topics: BTreeSet<_> = all.map(|(group, id)| (group, id.topic_id)).collect();
        let whole = topics.into_iter().flat_map(|(group, topic_id)| {
            let partitions = 0..targets[&topic_id].partitions;
            partitions.map(move |partition| (group, TopicPartition { topic_id, partition }))
        });
        whole.collect()
    }
}

/// The offsets to commit in the restored partitions, by group.
pub(super) async fn translate(
    starts: &mut Starts<'_>,
    targets: &Targets,
    commits: Commits<'_>,
) -> Result<BTreeMap<String, Vec<OffsetToCommit>>, Failure> {
    let wanted = commits.wanted(targets);
    let restored =
        |old: TopicPartition| TopicPartition { topic_id: targets[&old.topic_id].id, ..old };
    let late = wanted.iter().filter(|(group, old)| commits.position(group, *old).needs_start());
    let late = late.map(|(_, old)| restored(*old)).filter(|id| starts.end_of(*id) > Some(0));
    let late = late.collect();
    starts.load(late).await?;
    let mut translated: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for (group, old) in wanted {
        let (partition, position) = (restored(old), commits.position(group, old));
        let Some(end) = starts.end_of(partition) else { continue };
        let start = starts.known.get(&partition).copied().unwrap_or(0);
        if position.at_cut.is_none() && start < end {
            starts.warn_of_late_start(group);
        }
        // Without a cut, the commit may have been copied later than the records.
        let offset = position.resumed(start).min(end);
        let metadata = Commits::value(commits.at_cut, group, old).map(|it| it.metadata.clone());
        let metadata = metadata.unwrap_or_default();
        let offset = OffsetToCommit { partition, offset, leader_epoch: None, metadata };
        translated.entry(group.to_owned()).or_default().push(offset);
    }
    Ok(translated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_passes_no_record_that_it_had_not_read_at_the_cut() {
        let offsets = || [None].into_iter().chain((0..5).map(Some));
        for (at_cut, last) in offsets().flat_map(|at_cut| offsets().map(move |last| (at_cut, last)))
        {
            let position = Position { at_cut, last };
            for start in 0..5 {
                let resumed = position.resumed(start);
                let unread = at_cut.unwrap_or(0);
                assert!((unread..=unread.max(start)).contains(&resumed), "{position:?} {start}");
                assert!(position.needs_start() || resumed == position.resumed(0), "{position:?}");
            }
        }
    }
}
