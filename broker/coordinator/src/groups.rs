//! The group coordinator: one for each partition of the internal topic of groups.
//!
//! [`GroupCoordinator`] loads the log, and routes each request and timer to one of six parts:
//!
//! | Part | Responsibility |
//! |---|---|
//! | `ClassicMembership` | groups of the classic protocol: `JoinGroup`, `SyncGroup`, rebalances |
//! | `ConsumerMembership` | groups with server-side assignment (KIP-848), and protocol changes |
//! | `OffsetManager` | committed offsets: plain and transactional commits, resets, expiry |
//! | [`ShareGroups`] | share groups: members, and the progress that partition leaders store |
//! | `StreamsMembership` | Streams groups (KIP-1071): topologies, and the assignment of tasks |
//! | `Inspector` | lists and describes groups |
//!
//! All parts write to one log and one decision, so each borrows the shared `Context` for the length
//! of a call. A rejected request changes nothing.

pub mod assignor;
mod batching;
mod checks;
mod classic;
mod config;
mod consumer;
mod context;
mod describe;
mod embedded;
mod footprint;
mod maps;
mod member_progress;
mod offsets;
mod reconcile;
pub mod record;
pub mod request;
mod sessions;
mod share;
pub mod signed_offset;
pub mod state;
pub mod streams;
mod subscription;

use std::sync::Arc;

use tidemark_protocol::{ErrorCode, Failure, Offset};

pub use self::{
    assignor::Assignor,
    config::GroupConfig,
    offsets::MirrorOffsets,
    request::*,
    share::{SavedQueue, SavedQueues, ShareGroup, ShareGroups, ShareHeartbeat, ShareMembership},
    state::State,
};
use self::{
    checks::check_group_name,
    classic::ClassicMembership,
    consumer::ConsumerMembership,
    context::{Context, Timer},
    describe::Inspector,
    offsets::{Guards, OffsetManager},
    record::Change,
    streams::StreamsMembership,
};
use crate::{
    ProducerEpoch, ProducerId,
    decision::{Decision, Now, Token},
    memory::MemoryUse,
    record::{LoadError, Record},
    topics::Topics,
};

/// The result of a call of a group coordinator.
pub type GroupDecision = Decision<GroupResponse, GroupEffect>;

/// Replays a coordinator's log.
#[derive(Clone, Debug, Default)]
pub struct GroupLoader {
    state: State,
    next_offset: Offset,
}

impl GroupLoader {
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies the next record. Offsets may have gaps where compaction removed records.
    pub fn replay(&mut self, offset: Offset, record: &Record) -> Result<(), LoadError> {
        if offset < self.next_offset {
            return Err(LoadError::Order { offset, expected: self.next_offset });
        }
        let change = Change::decode(record).map_err(|error| LoadError::Record { offset, error })?;
        self.state.apply(offset, change);
        self.next_offset = offset + 1;
        Ok(())
    }

    /// The state after all records are replayed.
    pub fn state(mut self) -> Result<State, LoadError> {
        self.state.check()?;
        Ok(self.state)
    }

    /// Starts the coordinator and returns its first decision. Every member gets a new session.
    /// `topics` must be at least as new as the metadata that made this broker the coordinator, see
    /// [`Topics`].
    pub fn finish(
        mut self,
        log_end_offset: Offset,
        config: GroupConfig,
        topics: Arc<Topics>,
        now: Now,
    ) -> Result<(GroupCoordinator, GroupDecision), LoadError> {
        if log_end_offset < self.next_offset {
            let (offset, expected) = (log_end_offset, self.next_offset);
            return Err(LoadError::Order { offset, expected });
        }
        self.state.check()?;
        let context = Context::new(config, self.state, log_end_offset);
        let mut coordinator = GroupCoordinator { context, guards: Guards::default(), refusals: 0 };
        coordinator.consumer().restore(now);
        coordinator.classic().restore(now);
        coordinator.shares(now).restore();
        coordinator.streams().restore(now);
        coordinator.offsets().schedule_expiry(now);
        let decision = coordinator.on_topics(topics);
        Ok((coordinator, decision))
    }
}

/// The groups of one partition of the internal topic, with their members and offsets.
#[derive(Debug)]
pub struct GroupCoordinator {
    context: Context,
    guards: Guards,
    /// See [`MemoryUse::refusals`].
    refusals: u64,
}

/// The response to a request, or `None` if a later decision answers it.
type Outcome = Result<Option<GroupResponse>, Failure>;

impl GroupCoordinator {
    /// The replayed state, including uncommitted records.
    pub fn state(&self) -> &State {
        &self.context.state
    }

    pub fn config(&self) -> &GroupConfig {
        &self.context.config
    }

    /// All groups in the order of their names, including uncommitted changes.
    pub fn list_groups(&self) -> Vec<GroupListing> {
        self.inspector().list_groups()
    }

    /// The first group at rest whose state differs from the log. For tests: there must never be
    /// one.
    pub fn unwritten_generation(&self) -> Option<&str> {
        self.context.soft_state.iter().find_map(|(name, soft)| {
            let written = self.context.state.group(name).and_then(|group| group.classic.as_ref());
            soft.classic.as_ref()?.is_unwritten(written).then_some(name.as_str())
        })
    }

    /// Must be called before transactional offsets are committed.
    pub fn begin_verification(
        &mut self,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
    ) -> Verification {
        self.offsets().begin_verification(producer_id, producer_epoch)
    }

    /// Decides on a request. The request is answered once, in this decision or in a later one.
    pub fn handle(&mut self, now: Now, token: Token, request: GroupRequest) -> GroupDecision {
        let outcome = self.dispatch(now, token, request);
        self.answer(now, token, outcome)
    }

    /// Stores offsets from another cluster. It is answered like a commit, with `GroupNotEmpty` for
    /// an offset that the group has committed itself.
    pub fn mirror_offsets(
        &mut self,
        now: Now,
        token: Token,
        offsets: &MirrorOffsets,
    ) -> GroupDecision {
        let outcome = self.offsets().mirror_offsets(now, offsets);
        self.answer(now, token, outcome.map(|all| Some(GroupResponse::CommitOffsets(all))))
    }

    /// Makes a decision about share groups. The caller keeps its result. The request is answered like an
    /// empty commit, once that result may be shown.
    pub fn decide_on_shares(
        &mut self,
        now: Now,
        token: Token,
        decide: impl FnOnce(&mut ShareGroups<'_>) -> Result<(), Failure>,
    ) -> GroupDecision {
        let outcome = decide(&mut self.shares(now));
        self.answer(now, token, outcome.map(|()| Some(GroupResponse::CommitOffsets(Vec::new()))))
    }

    fn answer(&mut self, now: Now, token: Token, outcome: Outcome) -> GroupDecision {
        let (written, refused) = (self.context.out.records.len(), outcome.is_err());
        assert!(!refused || written == 0, "refused after {written} records: {outcome:?}");
        self.refusals += u64::from(is_refused_as_full(&outcome));
        if let Some(outcome) = outcome.transpose() {
            self.context.reply(token, outcome);
        }
        self.offsets().make_room_soon(now);
        self.context.finish_decision()
    }

    /// Returns whether the response to `request` needs a new proof that this is still the
    /// coordinator, and reserves the next offset for it. The proof is a [`Record::opening`] that the
    /// caller appends there: once it is committed, no later coordinator can have replaced this one
    /// before. The last record was written `age_ms` ago.
    pub fn reserve_proof(&mut self, request: &GroupRequest, age_ms: u64) -> bool {
        let age_ms_max = match request {
            // A member that starts from these offsets would reread what a later coordinator has
            // offsets for.
            GroupRequest::FetchOffsets(fetch) if fetch.require_stable => 0,
            // A later coordinator keeps the partitions of a silent member for one and a half
            // session timeouts. The member stops one session timeout after the last response from
            // here. So the proof may be half a session timeout old.
            GroupRequest::Heartbeat(beat) if !self.gains_partitions(beat) => {
                self.context.config.session_timeout_ms / 2
            }
            // The member may have revoked these partitions already, in a heartbeat to a later
            // coordinator.
            GroupRequest::Heartbeat(_) | GroupRequest::SyncGroup(_) => 0,
            GroupRequest::ClassicHeartbeat(beat) => {
                let session_timeout_ms =
                    self.context.classic_session_timeout_ms(&beat.group, &beat.member);
                session_timeout_ms.map_or(u64::MAX, |timeout_ms| timeout_ms / 2)
            }
            _ => return false,
        };
        self.reserve_proof_if(age_ms >= age_ms_max)
    }

    fn reserve_proof_if(&mut self, is_due: bool) -> bool {
        self.context.out.base_offset += Offset::from(is_due);
        is_due
    }

    /// Whether the response assigns partitions that the member does not own yet.
    fn gains_partitions(&self, beat: &Heartbeat) -> bool {
        let group = self.context.state.group(&beat.group);
        let current = group.and_then(|group| group.currents.get(&beat.member));
        current.is_some_and(|current| match &beat.owned {
            Some(owned) => !current.assigned.is_subset(owned),
            None => beat.epoch == JOIN_EPOCH && !current.assigned.is_empty(),
        })
    }

    /// Handles the timers that have expired.
    pub fn on_timer(&mut self, now: Now) -> GroupDecision {
        while !self.context.out.is_full()
            && let Some(timer) = self.context.deadlines.pop_expired(now.mono_ms)
        {
            match timer {
                Timer::Session { group, member } => self.session_expired(now, &group, &member),
                Timer::Revocation { group, member } if self.context.streams(&group).is_some() => {
                    let reason = RemovalReason::MissedRebalanceDeadline;
                    self.streams().expire(now, &group, &member, reason);
                }
                Timer::Revocation { group, member } => {
                    self.consumer().revocation_expired(now, &group, &member);
                }
                Timer::Join { group } => self.classic().join_expired(now, &group),
                Timer::Sync { group } => self.classic().sync_expired(now, &group),
                Timer::PendingJoin { group, member } => {
                    self.classic().pending_join_expired(now, &group, &member);
                }
                Timer::FirstAssignment { group } => self.streams().delay_expired(now, &group),
                Timer::NextAssignment { group } if !self.context.is_assignment_pending(&group) => {}
                Timer::NextAssignment { group } if self.context.streams(&group).is_some() => {
                    self.streams().reassign(now, &group);
                }
                Timer::NextAssignment { group } => self.consumer().reassign(now, &group),
                Timer::Expire => {
                    self.offsets().expire(now);
                    self.shares(now).sweep(true);
                }
                Timer::ShareSweep => self.shares(now).sweep(false),
                Timer::Backlog => self.offsets().drop_offsets_of_deleted_topics(),
            }
        }
        self.update_stale_targets();
        self.context.finish_decision()
    }

    /// Takes new metadata. Deletes the offsets of deleted topics and assigns new partitions to
    /// members. `topics` must never be older than before.
    pub fn on_topics(&mut self, topics: Arc<Topics>) -> GroupDecision {
        let before = std::mem::replace(&mut self.context.topics, topics);
        // A new coordinator knows no topics yet, and does not know which were deleted.
        let is_new = before.iter().next().is_none();
        let changes = (!is_new).then(|| self.context.topics.changes_since(&before));
        if changes.as_ref().is_none_or(|changes| changes.has_deletions) {
            self.offsets().drop_offsets_of_deleted_topics();
            self.context.schedule_share_sweep();
        }
        self.context.invalidate_targets(changes.as_ref());
        self.update_stale_targets();
        self.context.finish_decision()
    }

    /// Updates outdated targets, for as many groups as fit the decision.
    fn update_stale_targets(&mut self) {
        while !self.context.out.is_full() {
            let Some((group, cause)) = self.context.stale_targets.pop_first() else { return };
            if self.context.streams(&group).is_some() {
                self.streams().check_targets(&group);
            } else {
                self.consumer().update_targets(&group, cause);
            }
        }
        if !self.context.stale_targets.is_empty() {
            self.context.schedule_backlog();
        }
    }

    fn dispatch(&mut self, now: Now, token: Token, request: GroupRequest) -> Outcome {
        use GroupResponse as R;
        if let Some(response) = self.shares(now).answer(&request) {
            return response.map(Some);
        }
        let response = match request {
            GroupRequest::Heartbeat(heartbeat) => {
                R::Heartbeat(self.consumer().heartbeat(now, &heartbeat)?)
            }
            GroupRequest::JoinGroup(join) => return self.join_group(now, token, join),
            GroupRequest::SyncGroup(sync) => return self.sync_group(now, token, sync),
            GroupRequest::ClassicHeartbeat(heartbeat) => {
                self.classic_heartbeat(now, &heartbeat)?;
                R::ClassicHeartbeat
            }
            GroupRequest::LeaveGroup(leave) => R::LeaveGroup(self.leave_group(now, &leave)?),
            GroupRequest::CommitOffsets(commit) => {
                R::CommitOffsets(self.offsets().commit_offsets(now, &commit)?)
            }
            GroupRequest::FetchOffsets(fetch) => {
                R::FetchOffsets(self.offsets().fetch_offsets(&fetch)?)
            }
            GroupRequest::DeleteOffsets(delete) => {
                R::DeleteOffsets(self.offsets().delete_offsets(&delete)?)
            }
            GroupRequest::SeekOffsets(seek) => {
                R::SeekOffsets(self.offsets().seek_offsets(now, &seek)?)
            }
            GroupRequest::UndoSeek(undo) => R::UndoSeek(self.offsets().undo_seek(now, &undo)?),
            GroupRequest::SeekHistory { group } => {
                R::SeekHistory(self.offsets().seek_history(&group)?)
            }
            GroupRequest::CommitTransactionalOffsets(commit) => R::CommitTransactionalOffsets(
                self.offsets().commit_transactional_offsets(now, &commit)?,
            ),
            GroupRequest::EndTransaction(end) => {
                self.offsets().end_transaction(now, end)?;
                R::EndTransaction
            }
            GroupRequest::ListGroups => R::ListGroups(self.list_groups()),
            GroupRequest::DescribeGroup { group } => {
                R::DescribeGroup(self.inspector().describe_group(&group)?)
            }
            GroupRequest::DeleteGroup { group } => {
                self.offsets().delete_group(&group)?;
                R::DeleteGroup
            }
            GroupRequest::RemoveMember(remove) => {
                self.remove_member(now, &remove)?;
                R::RemoveMember
            }
        };
        Ok(Some(response))
    }

    // The requests of the classic protocol also come from classic members of a group with
    // server-side assignment.

    fn join_group(&mut self, now: Now, token: Token, join: JoinGroup) -> Outcome {
        self.classic().check_join(&join)?;
        self.context.check_no_streams_members(&join.group)?;
        if self.context.is_mixed(&join.group) {
            return self.consumer().join_mixed(now, token, join);
        }
        self.classic().join_group(now, token, join)
    }

    fn sync_group(&mut self, now: Now, token: Token, sync: SyncGroup) -> Outcome {
        check_group_name(&sync.group)?;
        if self.context.is_mixed(&sync.group) {
            return self.consumer().sync_mixed(now, &sync);
        }
        self.classic().sync_group(now, token, sync)
    }

    fn classic_heartbeat(&mut self, now: Now, heartbeat: &ClassicHeartbeat) -> Result<(), Failure> {
        check_group_name(&heartbeat.group)?;
        if self.context.is_mixed(&heartbeat.group) {
            return self.consumer().heartbeat_mixed(now, heartbeat);
        }
        self.classic().heartbeat(now, heartbeat)
    }

    fn leave_group(
        &mut self,
        now: Now,
        leave: &LeaveGroup,
    ) -> Result<Vec<Result<(), ErrorCode>>, Failure> {
        check_group_name(&leave.group)?;
        if self.context.is_classic(&leave.group) {
            return Ok(self.classic().leave_group(now, leave));
        }
        if self.context.streams(&leave.group).is_some() {
            return Ok(self.streams().remove_members(now, leave));
        }
        Ok(self.consumer().leave_mixed(now, leave))
    }

    fn remove_member(&mut self, now: Now, remove: &RemoveMember) -> Result<(), Failure> {
        let RemoveMember { group, member } = remove;
        if self.context.is_classic(group) {
            return self.classic().remove_member(now, group, member);
        }
        if self.context.streams(group).is_some() {
            return self.streams().remove_member(now, group, member);
        }
        self.consumer().remove_member(now, group, member)
    }

    fn session_expired(&mut self, now: Now, group: &str, member: &str) {
        let state = &self.context.state;
        if state.share_group(group).is_some_and(|group| group.has_member(member)) {
            let removed =
                self.shares(now).remove_member(group, member, RemovalReason::SessionTimedOut);
            removed.expect("it is a member");
        } else if self.context.streams(group).is_some() {
            self.streams().expire(now, group, member, RemovalReason::SessionTimedOut);
        } else if state.group(group).is_some_and(|group| group.members.contains_key(member)) {
            self.consumer().session_expired(now, group, member);
        } else {
            self.classic().session_expired(now, group, member);
        }
    }

    fn classic(&mut self) -> ClassicMembership<'_> {
        ClassicMembership::new(&mut self.context)
    }

    fn consumer(&mut self) -> ConsumerMembership<'_> {
        ConsumerMembership::new(&mut self.context)
    }

    fn offsets(&mut self) -> OffsetManager<'_> {
        OffsetManager::new(&mut self.context, &mut self.guards)
    }

    fn shares(&mut self, now: Now) -> ShareGroups<'_> {
        ShareGroups::new(&mut self.context, now)
    }

    fn streams(&mut self) -> StreamsMembership<'_> {
        StreamsMembership::new(&mut self.context)
    }

    fn inspector(&self) -> Inspector<'_> {
        Inspector::new(&self.context)
    }

    /// Whether one of its records gets the [`record::TOPIC_EXISTS_HEADER`].
    pub fn deletes_in_existing_topic(&self, record: &Record) -> bool {
        let exists = |topic_id| self.context.topics.get(topic_id).is_some();
        record.value.is_none() && record::topic_of_progress(record).is_some_and(exists)
    }

    /// Nothing expires by a wall time that is not trusted. It is trusted by default.
    pub fn trust_time(&mut self, is_trusted: bool) {
        self.context.is_time_trusted = is_trusted;
    }

    /// Refuses new groups and offsets while the state has this many bytes. There is no limit by default.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.context.limit_bytes = bytes;
    }

    /// Lets small consumer groups batch their changes too. For tests.
    pub fn set_assignment_interval(&mut self, least_ms: u64) {
        self.context.assignment_interval_ms = least_ms;
    }

    pub fn take_memory_use(&mut self) -> MemoryUse {
        let refusals = std::mem::take(&mut self.refusals);
        MemoryUse { bytes: self.context.state.bytes(), refusals, evictions: 0 }
    }
}

fn is_refused_as_full(outcome: &Outcome) -> bool {
    match outcome {
        Ok(Some(
            GroupResponse::CommitOffsets(all) | GroupResponse::CommitTransactionalOffsets(all),
        )) => all.contains(&Err(ErrorCode::GroupFull)),
        Ok(_) => false,
        Err(failure) => failure.code == ErrorCode::GroupFull,
    }
}
