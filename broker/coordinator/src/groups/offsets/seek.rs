//! Administrative offset resets and their undo. Every reset saves the previous offsets.

use std::collections::BTreeMap;

use tidemark_protocol::{ErrorCode, Failure, Offset, TopicPartition, messages::OffsetToCommit};

use super::OffsetManager;
use crate::{
    decision::Now,
    groups::{
        checks::{check_group_name, check_name, unknown_group},
        footprint::{Footprint, OFFSET_BYTES},
        record::{Change, OffsetValue, Seek, SeekChange},
        request::{CommitOffsets, NO_OFFSET, SeekOffsets, UndoSeek},
    },
    limits::{GROUP_OFFSETS_MAX, METADATA_BYTES_MAX, SEEKS_KEPT},
};

/// The author of a change that a non-member committed. Records contain it: never change it.
const BY_COMMIT: &str = "a commit from outside";

impl OffsetManager<'_> {
    pub(in crate::groups) fn seek_offsets(
        &mut self,
        now: Now,
        seek: &SeekOffsets,
    ) -> Result<Seek, Failure> {
        let SeekOffsets { group, by, offsets, dry_run } = seek;
        self.check_seek(group, by)?;
        self.context.check_group_count(group)?;
        for (partition, _) in offsets {
            if !self.context.topics.contains(partition) {
                let message = format!("there is no partition {partition}");
                return Err(Failure::new(ErrorCode::UnknownTopicOrPartition, message));
            }
        }
        let known = self.context.state.group(group).map_or(0, |group| group.offsets.len());
        if known + offsets.len() > GROUP_OFFSETS_MAX {
            let message = format!("a group can have at most {GROUP_OFFSETS_MAX} offsets");
            return Err(Failure::new(ErrorCode::GroupFull, message));
        }
        let changes = offsets
            .iter()
            .map(|(partition, offset)| self.change(group, *partition, Some(*offset)))
            .collect();
        let seek = Seek { at_ms: now.wall_ms, by: by.clone(), undo_of: None, changes };
        check_size(&seek)?;
        let new = seek.changes.iter().filter(|change| change.before.is_none());
        self.context.check_memory(new.count() * OFFSET_BYTES)?;
        // An undo after a repeated seek must restore the offsets from before the first one.
        let has_effect = seek.changes.iter().any(|change| change.before != change.after);
        if !dry_run && has_effect {
            self.apply_seek(now, group, &seek, |_| String::new());
        }
        Ok(seek)
    }

    pub(in crate::groups) fn undo_seek(
        &mut self,
        now: Now,
        undo: &UndoSeek,
    ) -> Result<Seek, Failure> {
        let UndoSeek { group, by, id, dry_run } = undo;
        self.check_seek(group, by)?;
        let found = self.context.state.group(group).ok_or_else(|| unknown_group(group))?;
        let undone = match id {
            Some(id) => found.seeks.get_key_value(id),
            None => found.seeks.last_key_value(),
        };
        let Some((id, undone)) = undone.map(|(id, seek)| (*id, seek.clone())) else {
            let message = format!("group {group:?} has no such offset reset to undo");
            return Err(Failure::new(ErrorCode::UnknownSeek, message));
        };
        // Partitions of topics that were deleted since are left out.
        let exists =
            undone.changes.iter().filter(|one| self.context.topics.contains(&one.partition));
        let changes: Vec<SeekChange> =
            exists.map(|one| self.change(group, one.partition, one.before)).collect();
        if changes.is_empty() {
            let message = "the topics of this change have been deleted".to_owned();
            return Err(Failure::new(ErrorCode::UnknownSeek, message));
        }
        let seek = Seek { at_ms: now.wall_ms, by: by.clone(), undo_of: Some(id), changes };
        check_size(&seek)?;
        if !dry_run {
            self.apply_seek(now, group, &seek, |partition| {
                let before = undone.changes.iter().find(|one| one.partition == *partition);
                before.map_or_default(|one| one.before_metadata.clone())
            });
        }
        Ok(seek)
    }

    /// The offsets that a non-member's commit replaces in a group that has had members. Kafka's
    /// tools reset a group by such a commit, and an administrator can undo it. `None` for commits
    /// of members. Also `None` in a group that never had members, where consumers with manual
    /// assignment store their progress, and when the replaced metadata is too large to keep.
    pub(super) fn commit_as_seek(&self, now: Now, commit: &CommitOffsets) -> Option<Seek> {
        let CommitOffsets { group, committer, offsets } = commit;
        if committer.member().is_some() && !self.is_standalone(group, committer) {
            return None;
        }
        let found = self.context.state.group(group)?;
        let has_had_members = found.epochs.is_some() || found.classic.is_some();
        if !has_had_members {
            return None;
        }
        let change = |one: &OffsetToCommit| {
            let after = (one.offset != NO_OFFSET).then_some(one.offset);
            self.change(group, one.partition, after)
        };
        let changes = offsets.iter().map(change).collect();
        let seek = Seek { at_ms: now.wall_ms, by: BY_COMMIT.to_owned(), undo_of: None, changes };
        check_size(&seek).is_ok().then_some(seek)
    }

    /// Keeps the offsets that a non-member's commit has replaced.
    pub(super) fn write_reset(&mut self, group: &str, reset: &Seek) {
        match self.merge_into_last(group, reset) {
            Some((id, merged)) => {
                self.context.write(Change::Seek(group.to_owned(), id, Some(merged)));
            }
            None => self.write_seek(group, reset),
        }
    }

    /// Merges the reset into the group's last change, if that was such a commit too and this one
    /// continues it. A consumer with manual assignment may use the group's name. Its commits must
    /// not push all other changes out of the history.
    fn merge_into_last(&self, group: &str, reset: &Seek) -> Option<(u64, Seek)> {
        let (id, last) = self.context.state.group(group)?.seeks.last_key_value()?;
        let new: BTreeMap<_, _> = reset.changes.iter().map(|one| (one.partition, one)).collect();
        let mut merged = Seek { at_ms: reset.at_ms, ..last.clone() };
        let mut known = 0;
        for old in &mut merged.changes {
            let Some(new) = new.get(&old.partition) else { continue };
            if new.before != old.after {
                return None;
            }
            old.after = new.after;
            known += 1;
        }
        (last.by == BY_COMMIT && known == new.len()).then_some((*id, merged))
    }

    /// The changes that can be undone, oldest first.
    pub(in crate::groups) fn seek_history(&self, group: &str) -> Result<Vec<(u64, Seek)>, Failure> {
        let found = self.context.state.group(group).ok_or_else(|| unknown_group(group))?;
        Ok(found.seeks.iter().map(|(id, seek)| (*id, seek.clone())).collect())
    }

    fn check_seek(&self, group: &str, by: &str) -> Result<(), Failure> {
        check_group_name(group)?;
        check_name("requester name", by)?;
        self.check_empty(group)
    }

    fn change(&self, group: &str, partition: TopicPartition, after: Option<Offset>) -> SeekChange {
        let found = self.context.state.group(group).and_then(|group| group.offsets.get(&partition));
        let before = found.map(|committed| committed.value.offset);
        let metadata = found.map(|committed| committed.value.metadata.clone());
        SeekChange { partition, before, before_metadata: metadata.unwrap_or_default(), after }
    }

    fn apply_seek(
        &mut self,
        now: Now,
        group: &str,
        seek: &Seek,
        metadata: impl Fn(&TopicPartition) -> String,
    ) {
        self.write_seek(group, seek);
        for change in &seek.changes {
            let partition = change.partition;
            let Some(offset) = change.after else {
                self.drop_offset(group, partition);
                continue;
            };
            let value = OffsetValue {
                offset,
                leader_epoch: None,
                metadata: metadata(&partition),
                committed_ms: now.wall_ms,
                position: None,
            };
            self.context.write(Change::Offset(group.to_owned(), partition, Some(value)));
        }
    }

    /// Adds the change to the group's history. Removes the oldest one if there are too many, or if
    /// memory is short.
    fn write_seek(&mut self, group: &str, seek: &Seek) {
        let seeks = self.context.state.group(group).map(|group| &group.seeks);
        let ids: Vec<u64> = seeks.map_or_default(|seeks| seeks.keys().copied().collect());
        let id = ids.last().map_or(1, |last| last + 1);
        let kept =
            if self.context.has_memory(seek.bytes()) { SEEKS_KEPT } else { ids.len().max(1) };
        let too_many = (ids.len() + 1).saturating_sub(kept);
        for oldest in &ids[..too_many] {
            self.context.write(Change::Seek(group.to_owned(), *oldest, None));
        }
        self.context.write(Change::Seek(group.to_owned(), id, Some(seek.clone())));
    }
}

/// The replaced metadata has to fit one record.
fn check_size(seek: &Seek) -> Result<(), Failure> {
    let bytes: usize = seek.changes.iter().map(|change| change.before_metadata.len()).sum();
    if bytes <= METADATA_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "these offsets have {bytes} bytes of metadata, and at most {METADATA_BYTES_MAX} can be \
         kept for undo: change fewer offsets at a time"
    );
    Err(Failure::new(ErrorCode::TooLarge, message))
}
