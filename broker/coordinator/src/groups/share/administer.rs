//! Describes, resets and deletes share groups, and deletes the records that nothing refers to any more.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId, TopicPartition,
    messages::{GroupState, QueueOrigin, RemovalReason},
    queue::SHARE,
};

use super::{
    ShareGroup, ShareGroups,
    membership::assignment,
    record::{Member, ShareChange},
    state::is_shared_member,
};
use crate::groups::{
    CommittedOffset, FetchOffsets, FetchedOffset, GroupDescription, GroupListing, GroupRequest,
    GroupResponse, MemberDescription, MemberName, RemoveMember, SeekOffsets, Subscription,
    checks::unknown_member,
    context::Timer,
    record::{MemberState, Seek, SeekChange},
};

impl ShareGroup {
    pub(in crate::groups) fn listing(&self, name: &str) -> GroupListing {
        GroupListing {
            group: name.to_owned(),
            state: if self.has_members() { GroupState::Stable } else { GroupState::Empty },
            is_classic: false,
            protocol_type: SHARE.to_owned(),
            members: self.members.len(),
        }
    }
}

impl ShareGroups<'_> {
    /// Answers a request that applies to any group, if it names a share group.
    pub(in crate::groups) fn answer(
        &mut self,
        request: &GroupRequest,
    ) -> Option<Result<GroupResponse, Failure>> {
        use GroupRequest as Q;
        use GroupResponse as R;
        let is_shared = |name: &str| self.context.state.share_group(name).is_some();
        Some(match request {
            Q::DescribeGroup { group } if is_shared(group) => {
                self.describe(group).map(R::DescribeGroup)
            }
            Q::FetchOffsets(fetch) if is_shared(&fetch.group) => {
                self.start_offsets(fetch).map(R::FetchOffsets)
            }
            Q::SeekOffsets(seek) if is_shared(&seek.group) => self.seek(seek).map(R::SeekOffsets),
            Q::SeekHistory { group } if is_shared(group) => Ok(R::SeekHistory(Vec::new())),
            Q::UndoSeek(undo) if is_shared(&undo.group) => {
                Err(Failure::new(ErrorCode::UnknownSeek, "a share group's resets cannot be undone"))
            }
            Q::DeleteGroup { group } if is_shared(group) => {
                self.delete(group).map(|()| R::DeleteGroup)
            }
            Q::RemoveMember(RemoveMember { group, member }) if is_shared(group) => match member {
                MemberName::Id(id) => {
                    self.remove_member(group, id, RemovalReason::Kicked).map(|()| R::RemoveMember)
                }
                MemberName::Instance(name) => Err(unknown_member(group, name)),
            },
            _ => return None,
        })
    }

    fn describe(&self, name: &str) -> Result<GroupDescription, Failure> {
        let group = self.group(name)?;
        let member = |(id, member): (&String, &Member)| {
            let assigned = assignment(group, id, &self.context.topics);
            let session = Timer::Session { group: name.to_owned(), member: id.clone() };
            MemberDescription {
                member: id.clone(),
                instance: None,
                client_id: member.client_id.clone(),
                host: member.host.clone(),
                epoch: group.epoch(),
                state: MemberState::Stable,
                is_away: false,
                target: assigned.clone(),
                assigned,
                revoking: [].into(),
                is_classic: false,
                subscription: Subscription { topics: member.topics.clone(), regex: None },
                rack: member.rack.clone(),
                classic_metadata: Vec::new(),
                classic_assignment: Vec::new(),
                session_deadline_ms: self.context.deadlines.get(&session),
                revocation_deadline_ms: None,
            }
        };
        let removals = self.context.soft_state.get(name).into_iter().flat_map(|it| &it.removals);
        Ok(GroupDescription {
            group: name.to_owned(),
            state: group.listing(name).state,
            is_classic: false,
            epoch: group.epoch(),
            protocol_type: SHARE.to_owned(),
            protocol: Some(SHARE.to_owned()),
            assignor: None,
            members: group.members.iter().map(member).collect(),
            removals: removals.cloned().collect(),
        })
    }

    /// A share group's start offsets stand in for committed ones.
    fn start_offsets(&self, fetch: &FetchOffsets) -> Result<Vec<FetchedOffset>, Failure> {
        let starts = self.starts(&fetch.group)?;
        let one = |partition: &TopicPartition| {
            let committed = starts.get(partition).map(|offset| CommittedOffset {
                offset: *offset,
                leader_epoch: None,
                metadata: String::new(),
                committed_ms: self.now.wall_ms,
            });
            FetchedOffset { partition: *partition, outcome: Ok(committed) }
        };
        Ok(match &fetch.partitions {
            Some(partitions) => partitions.iter().map(one).collect(),
            None => starts.keys().map(one).collect(),
        })
    }

    fn starts(&self, name: &str) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
        Ok(self.group(name)?.partitions().map(|(_, it)| (it.partition, it.start_offset)).collect())
    }

    fn seek(&mut self, seek: &SeekOffsets) -> Result<Seek, Failure> {
        let SeekOffsets { group, by, offsets, dry_run } = seek;
        self.check_reset(group, offsets)?;
        let starts = self.starts(group)?;
        let change = |&(partition, offset): &(TopicPartition, Offset)| SeekChange {
            partition,
            before: starts.get(&partition).copied(),
            before_metadata: String::new(),
            after: Some(offset),
        };
        let changes = offsets.iter().map(change).collect();
        if !dry_run {
            self.reset(group, offsets)?;
        }
        Ok(Seek { at_ms: self.now.wall_ms, by: by.clone(), undo_of: None, changes })
    }

    /// Makes every record from these offsets on new, and finishes all before them. Creates the group if
    /// necessary. It must have no members.
    pub fn reset(
        &mut self,
        name: &str,
        starts: &[(TopicPartition, Offset)],
    ) -> Result<(), Failure> {
        self.check_reset(name, starts)?;
        let distinct: BTreeMap<_, _> = starts.iter().copied().collect();
        let origin = QueueOrigin::Own(self.now.wall_ms);
        self.set_starts(name, &distinct.into_iter().collect::<Vec<_>>(), origin);
        self.context.schedule_share_sweep();
        Ok(())
    }

    fn check_reset(&self, name: &str, starts: &[(TopicPartition, Offset)]) -> Result<(), Failure> {
        self.check_name(name)?;
        self.check_empty(name)?;
        if let Some((id, _)) = starts.iter().find(|(id, _)| !self.context.topics.contains(id)) {
            let message = format!("there is no partition {id}");
            return Err(Failure::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        self.check_room(name, starts)
    }

    fn member_ids(&self, name: &str) -> impl Iterator<Item = &String> {
        self.group(name).ok().into_iter().flat_map(|group| group.members.keys())
    }

    /// Shared members do not count, because they have no position that a reset could contradict.
    pub(super) fn check_empty(&self, name: &str) -> Result<(), Failure> {
        match self.member_ids(name).filter(|id| !is_shared_member(id)).count() {
            0 => Ok(()),
            count => {
                let message = format!("group {name:?} has {count} members; stop them first");
                Err(Failure::new(ErrorCode::GroupNotEmpty, message))
            }
        }
    }

    /// Any member would start a deleted group again, and repeat its finished jobs.
    fn check_unused(&self, name: &str) -> Result<(), Failure> {
        self.check_empty(name)?;
        let Some(id) = self.member_ids(name).next() else { return Ok(()) };
        let message = format!(
            "HTTP or gRPC workers have recently asked group {name:?} for records, and their next \
             request would repeat all jobs; stop them, and wait for the session timeout or remove \
             their member {id:?} with `tidemark group kick`"
        );
        Err(Failure::new(ErrorCode::GroupNotEmpty, message))
    }

    /// Deletes the progress of a group without members in these topics. Returns whether it had any in each.
    pub fn delete_progress(
        &mut self,
        name: &str,
        topics: &[TopicId],
    ) -> Result<Vec<bool>, Failure> {
        self.group(name)?;
        self.check_unused(name)?;
        self.context.schedule_share_sweep();
        Ok(topics.iter().map(|topic| self.forget(name, |id| id.topic_id == *topic)).collect())
    }

    fn delete(&mut self, name: &str) -> Result<(), Failure> {
        self.check_unused(name)?;
        self.forget(name, |_| true);
        self.write(name, ShareChange::Epoch(None));
        self.context.soft_state.remove(name);
        self.context.schedule_share_sweep();
        Ok(())
    }

    /// Deletes what the group has of some partitions, except their pages. Returns whether it had started
    /// in any.
    fn forget(&mut self, name: &str, is_gone: impl Fn(&TopicPartition) -> bool) -> bool {
        let Ok(group) = self.group(name) else { return false };
        let heads = group.heads.keys().filter(|id| is_gone(id));
        let mut changes: Vec<_> = heads.map(|id| ShareChange::Head(*id, None)).collect();
        let had_started = !changes.is_empty();
        let redriven = group.redriven.keys().filter(|id| is_gone(id));
        changes.extend(redriven.map(|id| ShareChange::Redrive(*id, None)));
        let later = group.redriven_later.keys().filter(|id| is_gone(id));
        changes.extend(later.map(|id| ShareChange::RedrivenLater(*id, None)));
        for change in changes {
            self.write(name, change);
        }
        if had_started {
            self.raise_epoch(name);
        }
        had_started
    }

    /// Deletes progress in deleted topics, pages of past generations, and with `drops_unused` the groups
    /// that have neither members nor progress. What does not fit this decision is left to the next.
    pub(in crate::groups) fn sweep(&mut self, drops_unused: bool) {
        let topics = Arc::clone(&self.context.topics);
        for name in self.context.state.share_names() {
            if self.context.out.is_full() {
                return self.context.schedule_share_sweep();
            }
            self.forget(&name, |id| topics.get(id.topic_id).is_none());
            if drops_unused && self.group(&name).is_ok_and(|it| it.heads.is_empty()) {
                // It is refused if the group has members.
                drop(self.delete(&name));
            }
            for (id, number) in self.context.state.stale_pages(&name) {
                if self.context.out.is_full() {
                    return self.context.schedule_share_sweep();
                }
                self.write(&name, ShareChange::Page(id, number, None));
            }
        }
    }
}
