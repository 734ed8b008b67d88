//! Committed offsets. This file fetches and deletes them, and deletes groups. Commits, resets and
//! expiry have their own files.

mod commit;
mod expire;
mod mirror;
mod seek;
mod transactional;

use tidemark_protocol::{ErrorCode, Failure, TopicId, TopicPartition};

use self::commit::CommitKind;
pub use self::mirror::MirrorOffsets;
pub(super) use self::transactional::Guards;
use super::{
    GroupEffect,
    checks::{check_group_name, unknown_group, unknown_member},
    classic::{ClassicMembership, illegal_generation},
    context::Context,
    record::Change,
    request::{CommittedOffset, DeleteOffsets, FetchOffsets, FetchedOffset},
    state::{Committed, Group},
};

/// Commits, fetches, resets and expires the offsets of groups of either protocol.
pub(super) struct OffsetManager<'a> {
    context: &'a mut Context,
    guards: &'a mut Guards,
}

impl<'a> OffsetManager<'a> {
    pub(super) fn new(context: &'a mut Context, guards: &'a mut Guards) -> Self {
        Self { context, guards }
    }

    pub(super) fn fetch_offsets(
        &self,
        fetch: &FetchOffsets,
    ) -> Result<Vec<FetchedOffset>, Failure> {
        let group = self.context.state.group(&fetch.group);
        if let Some((member, epoch)) = &fetch.member {
            self.check_reader(&fetch.group, member, *epoch)?;
        }
        let Some(group) = group else {
            let partitions = fetch.partitions.iter().flatten();
            let nothing = |one: &_| FetchedOffset { partition: *one, outcome: Ok(None) };
            return Ok(partitions.map(nothing).collect());
        };
        let one = |partition: &TopicPartition| {
            let is_unstable = fetch.require_stable && group.pending.contains_key(partition);
            let committed = || group.offsets.get(partition).map(|committed| to_response(committed));
            let outcome =
                if is_unstable { Err(ErrorCode::UnstableOffset) } else { Ok(committed()) };
            FetchedOffset { partition: *partition, outcome }
        };
        Ok(match &fetch.partitions {
            Some(partitions) => partitions.iter().map(one).collect(),
            None => group.offsets.keys().map(one).collect(),
        })
    }

    /// Refuses a member with an outdated epoch: it might start from outdated offsets.
    fn check_reader(&self, name: &str, member: &str, epoch: i32) -> Result<(), Failure> {
        let group = self.context.state.group(name).ok_or_else(|| unknown_member(name, member))?;
        if group.epochs.is_none() {
            return self.check_classic_commit(name, member, epoch, None, CommitKind::Plain);
        }
        let current = match group.streams() {
            Some(streams) => streams.currents.get(member).map(|current| current.progress.epoch),
            None => group.currents.get(member).map(|current| current.epoch),
        };
        let current = current.ok_or_else(|| unknown_member(name, member))?;
        if epoch == current {
            return Ok(());
        }
        if group.members.get(member).is_some_and(|member| member.classic.is_some()) {
            return Err(illegal_generation(current, epoch));
        }
        let message = format!("member {member:?} is at epoch {current}, not {epoch}");
        Err(Failure::new(ErrorCode::StaleMemberEpoch, message))
    }

    pub(super) fn delete_offsets(
        &mut self,
        delete: &DeleteOffsets,
    ) -> Result<Vec<Result<(), ErrorCode>>, Failure> {
        let name = &delete.group;
        check_group_name(name)?;
        let group = self.context.state.group(name).ok_or_else(|| unknown_group(name))?;
        let topics = &self.context.topics;
        let of_members = match self.context.classic(name) {
            Some(classic) => classic.read_topics(topics),
            None => group.streams().map(|streams| streams.read_topics(topics)),
        };
        if group.epochs.is_none() && of_members.is_none() {
            self.check_empty(name)?;
        }
        let is_read = |group: &Group, topic: TopicId| {
            of_members.as_ref().is_some_and(|topics| topics.contains(&topic))
                || group
                    .topics
                    .as_ref()
                    .is_some_and(|topics| topics.partitions.contains_key(&topic))
                // The group's topics do not yet include those of a member that waits for its target.
                || topics.get(topic).is_some_and(|topic| {
                    self.context.is_assignment_pending(name)
                        && group.members.values().any(|it| it.topics.contains(&topic.name))
                })
        };
        let check = |one: &TopicPartition| {
            if is_read(group, one.topic_id) { Err(ErrorCode::GroupNotEmpty) } else { Ok(()) }
        };
        let results: Vec<_> = delete.partitions.iter().map(check).collect();
        for (partition, result) in delete.partitions.iter().zip(&results) {
            if result.is_ok() {
                self.drop_offset(name, *partition);
            }
        }
        Ok(results)
    }

    pub(super) fn delete_group(&mut self, name: &str) -> Result<(), Failure> {
        // Members of a first generation that is not complete are not in the log yet.
        self.check_empty(name)?;
        self.context.state.group(name).ok_or_else(|| unknown_group(name))?;
        self.erase_group(name);
        Ok(())
    }

    /// Writes tombstones for everything that the log has of a group without members.
    pub(super) fn erase_group(&mut self, name: &str) {
        let group = self.context.state.group(name).expect("the caller found it");
        let partitions: Vec<_> =
            group.offsets.keys().chain(group.pending.keys()).copied().collect();
        let seeks: Vec<u64> = group.seeks.keys().copied().collect();
        let (has_topics, has_epochs) = (group.topics.is_some(), group.epochs.is_some());
        let has_classic = group.classic.is_some();
        for partition in partitions {
            self.drop_offset(name, partition);
        }
        for id in seeks {
            self.context.write(Change::Seek(name.to_owned(), id, None));
        }
        self.context.erase_streams(name);
        if has_topics {
            self.context.write(Change::Topics(name.to_owned(), None));
        }
        if has_epochs {
            self.context.write(Change::Epochs(name.to_owned(), None));
        }
        if has_classic {
            ClassicMembership::new(self.context).end(name);
        }
        self.context.soft_state.remove(name);
    }

    /// Removes a committed offset, and the pending ones that would replace it.
    pub(super) fn drop_offset(&mut self, name: &str, partition: TopicPartition) {
        let Some(group) = self.context.state.group(name) else { return };
        let has_offset = group.offsets.contains_key(&partition);
        let pending = group.pending.get(&partition).into_iter().flatten();
        let producers: Vec<_> = pending.map(|(id, _)| *id).collect();
        if has_offset {
            self.context.write(Change::Offset(name.to_owned(), partition, None));
        }
        for producer_id in producers {
            self.context.write(Change::Pending(name.to_owned(), producer_id, partition, None));
        }
    }

    pub(super) fn drop_offsets_of_deleted_topics(&mut self) {
        let mut deleted: Vec<(String, TopicPartition)> = Vec::new();
        for (name, group) in self.context.state.groups() {
            let partitions = group.offsets.keys().chain(group.pending.keys());
            let of_deleted =
                partitions.filter(|one| self.context.topics.get(one.topic_id).is_none());
            deleted.extend(of_deleted.map(|one| (name.to_owned(), *one)));
        }
        let mut reported = None;
        for (group, partition) in deleted {
            if self.context.out.is_full() {
                self.context.schedule_backlog();
                return;
            }
            self.drop_offset(&group, partition);
            let topic_id = partition.topic_id;
            if reported != Some((group.clone(), topic_id)) {
                reported = Some((group.clone(), topic_id));
                self.context.effect(GroupEffect::OffsetsDropped { group, topic_id });
            }
        }
    }
}

fn to_response(committed: &Committed) -> CommittedOffset {
    let value = &committed.value;
    CommittedOffset {
        offset: value.offset,
        leader_epoch: value.leader_epoch,
        metadata: value.metadata.clone(),
        committed_ms: value.committed_ms,
    }
}
