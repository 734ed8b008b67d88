//! Offsets that a mirror copies from another cluster.
//!
//! They are stored at position 0, before every commit of this log. That tells them from the group's
//! own commits for good, and lets a pending transactional commit win.

use std::collections::BTreeMap;

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs, TopicId, TopicPartition, messages::OffsetToCommit,
};

use super::OffsetManager;
use crate::{
    decision::Now,
    groups::{
        State,
        checks::check_group_name,
        record::{Change, OffsetValue},
        state::Group,
    },
};

/// A group's offsets in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorOffsets {
    pub group: String,
    /// Each with the time at which its topic became a copy. The group's own commits since then stay.
    pub offsets: Vec<(OffsetToCommit, TimestampMs)>,
    /// Partitions in which the source has no offset. Only copied offsets are removed.
    pub removed: Vec<TopicPartition>,
    /// When the first of their topics became a copy. A group that has committed here since then, or has members
    /// here, keeps all its offsets.
    pub removed_since_ms: TimestampMs,
}

impl MirrorOffsets {
    pub fn new(group: String, offsets: Vec<(OffsetToCommit, TimestampMs)>) -> Self {
        Self { group, offsets, removed: Vec::new(), removed_since_ms: TimestampMs::MAX }
    }
}

impl State {
    /// The groups and partitions whose offsets a mirror replaces, in order and beyond `after`.
    /// `since_ms` tells when a topic became a copy, if it is one.
    pub fn replaceable_offsets<'a>(
        &'a self,
        since_ms: &'a impl Fn(TopicId) -> Option<TimestampMs>,
        after: Option<(&'a str, TopicPartition)>,
    ) -> impl Iterator<Item = (&'a str, TopicPartition)> {
        let groups = self.groups().filter(move |(name, _)| after.is_none_or(|it| it.0 <= *name));
        let all = groups.flat_map(move |(name, group)| {
            group.offsets.iter().filter_map(move |(id, committed)| {
                (!is_own(&committed.value, since_ms(id.topic_id)?)).then_some((name, *id))
            })
        });
        all.filter(move |one| after < Some(*one))
    }

    /// The groups and partitions with an offset below the partition's bound, in order and beyond `after`.
    pub fn offsets_below<'a>(
        &'a self,
        bounds: &'a BTreeMap<TopicPartition, Offset>,
        after: Option<(&'a str, TopicPartition)>,
    ) -> impl Iterator<Item = (&'a str, TopicPartition)> {
        let groups = self.groups().filter(move |(name, _)| after.is_none_or(|it| it.0 <= *name));
        let all = groups.flat_map(move |(name, group)| {
            group.offsets.iter().filter_map(move |(id, committed)| {
                (committed.value.offset < *bounds.get(id)?).then_some((name, *id))
            })
        });
        all.filter(move |one| after < Some(*one))
    }
}

/// Whether the group has committed the offset in this cluster, after its topic became a copy.
fn is_own(value: &OffsetValue, since_ms: TimestampMs) -> bool {
    value.position != Some(0) && value.committed_ms >= since_ms
}

impl OffsetManager<'_> {
    /// Returns an outcome for each offset and each removal: `GroupNotEmpty` if the group has committed another here.
    pub(in crate::groups) fn mirror_offsets(
        &mut self,
        now: Now,
        MirrorOffsets { group, offsets, removed, removed_since_ms }: &MirrorOffsets,
    ) -> Result<Vec<Result<(), ErrorCode>>, Failure> {
        check_group_name(group)?;
        self.context.check_group_count(group)?;
        let store = |(offset, since_ms): &(OffsetToCommit, TimestampMs)| {
            // The source's leader epochs mean nothing here.
            let value = self.offset_value(now, offset)?;
            let value = OffsetValue { leader_epoch: None, position: Some(0), ..value };
            let known = self.context.state.group(group);
            let before = known.and_then(|known| known.offsets.get(&offset.partition));
            if let Some(before) = before.map(|before| &before.value) {
                let is_own = is_own(before, *since_ms);
                if is_own && before.offset != value.offset {
                    return Err(ErrorCode::GroupNotEmpty);
                }
                if is_own
                    || *before
                        == (OffsetValue { committed_ms: before.committed_ms, ..value.clone() })
                {
                    return Ok(());
                }
            }
            self.check_room(group, offset)?;
            self.context.write(Change::Offset(group.clone(), offset.partition, Some(value)));
            Ok(())
        };
        let mut outcomes: Vec<_> = offsets.iter().map(store).collect();
        let has_committed =
            |it: &Group| it.offsets.values().any(|it| is_own(&it.value, *removed_since_ms));
        let known = self.context.state.group(group).filter(|_| !removed.is_empty());
        let is_in_use = known.is_some_and(|it| it.has_members() || has_committed(it));
        for partition in removed {
            let known = self.context.state.group(group).and_then(|it| it.offsets.get(partition));
            outcomes.push(match known.map(|it| it.value.position) {
                Some(Some(0)) if !is_in_use => {
                    self.context.write(Change::Offset(group.clone(), *partition, None));
                    Ok(())
                }
                Some(_) => Err(ErrorCode::GroupNotEmpty),
                None => Ok(()),
            });
        }
        Ok(outcomes)
    }
}
