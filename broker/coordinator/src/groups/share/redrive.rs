//! Remembers which dead letters were redriven: an offset in each partition below which all were, and the
//! ranges beyond it.

use std::collections::BTreeSet;

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{OffsetSet, REDRIVEN_RANGES_MAX},
};

use super::{ShareGroup, ShareGroups, record::ShareChange};
use crate::limits::SHARE_PARTITIONS_MAX;

impl ShareGroup {
    /// All redriven letters, by partition.
    pub fn redriven_letters(&self) -> Vec<(TopicPartition, OffsetSet)> {
        self.letter_partitions().into_iter().map(|id| (id, self.redriven_in(id))).collect()
    }

    pub(super) fn letter_partitions(&self) -> BTreeSet<TopicPartition> {
        self.redriven.keys().chain(self.redriven_later.keys()).copied().collect()
    }

    fn redriven_in(&self, id: TopicPartition) -> OffsetSet {
        let first = self.redriven.get(&id).map(|end| 0..*end);
        let later = self.redriven_later.get(&id).into_iter().flat_map(OffsetSet::ranges);
        first.into_iter().chain(later).collect()
    }
}

impl ShareGroups<'_> {
    /// Notes that the group's dead letters below an offset were redriven.
    pub fn commit_redrive(
        &mut self,
        name: &str,
        id: TopicPartition,
        end: Offset,
    ) -> Result<(), Failure> {
        self.mark_redriven(name, id, &(0..end).into())
    }

    /// Notes that these dead letters of the group were redriven.
    pub fn mark_redriven(
        &mut self,
        name: &str,
        id: TopicPartition,
        letters: &OffsetSet,
    ) -> Result<(), Failure> {
        let group = self.group(name)?;
        if group.redriven.len() >= SHARE_PARTITIONS_MAX && !group.redriven.contains_key(&id) {
            let message = format!("a group can redrive {SHARE_PARTITIONS_MAX} partitions");
            return Err(Failure::new(ErrorCode::GroupFull, message));
        }
        if !self.context.topics.contains(&id) {
            return Ok(());
        }
        let all = group.redriven_in(id).union(letters);
        let (end, later) = (all.first_absent(0), all.after_first_gap());
        let others = group.redriven_later.iter().filter(|(other, _)| **other != id);
        let count = others.map(|(_, it)| it.ranges().len()).sum::<usize>() + later.ranges().len();
        if count > REDRIVEN_RANGES_MAX {
            let message = format!(
                "a group can remember {REDRIVEN_RANGES_MAX} ranges of redriven letters between \
                 pending ones; redrive the pending ones first"
            );
            return Err(Failure::new(ErrorCode::GroupFull, message));
        }
        let later = Some(later).filter(|it| !it.is_empty());
        let has_other_ranges = group.redriven_later.get(&id) != later.as_ref();
        if group.redriven.get(&id).copied().unwrap_or(0) < end {
            self.write(name, ShareChange::Redrive(id, Some(end)));
        }
        if has_other_ranges {
            self.write(name, ShareChange::RedrivenLater(id, later));
        }
        Ok(())
    }
}
