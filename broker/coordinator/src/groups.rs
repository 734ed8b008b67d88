//! The group coordinator: one for each partition of the internal topic of groups.
//!
//! This file loads the log, dispatches requests, runs timers and writes records. The requests
//! themselves are handled in one file per family. A refused request changes nothing.

pub mod assignor;
mod classic;
mod commit;
mod consumer;
mod describe;
mod embedded;
mod expire;
mod membership;
mod mixed;
mod offsets;
mod reconcile;
pub mod record;
pub mod request;
mod seek;
pub mod signed_offset;
pub mod state;
mod subscription;
mod target;
mod transactional;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use tidemark_protocol::{ErrorCode, Failure, Offset, TopicPartition};

pub use self::{assignor::Assignor, request::*, state::State};
use self::{
    classic::ClassicGroup, record::Change, state::Group, target::Cause, transactional::Guards,
};
use crate::{
    deadlines::Deadlines,
    decision::{Decision, Now, Reply, Token},
    limits::{
        DECISION_BYTES_MAX, GROUP_NAME_BYTES_MAX, GROUPS_MAX, ID_BYTES_MAX, NAME_BYTES_MAX,
        REMOVALS_KEPT,
    },
    record::{LoadError, Record},
    topics::Topics,
};

/// The result of a call of a group coordinator.
pub type GroupDecision = Decision<GroupResponse, GroupEffect>;

/// Settings of a group coordinator. The defaults are those of the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    pub session_timeout_ms: u64,
    pub heartbeat_interval_ms: u64,
    /// Heartbeat interval while a member has not reached its target assignment.
    pub reconcile_interval_ms: u64,
    /// Longest rebalance timeout that a member may ask for.
    pub rebalance_timeout_ms_max: u32,
    pub members_max: usize,
    /// Most groups of one coordinator.
    pub groups_max: usize,
    /// For groups whose members have no preference.
    pub assignor: Assignor,
    /// How long the offsets of a group are kept after its last member left. `None`: until their
    /// topic is deleted.
    pub offset_retention_ms: Option<u64>,
    /// How long an idle transactional producer is remembered.
    pub producer_retention_ms: u64,
    /// How long a new classic group waits for more members before its first generation.
    pub initial_rebalance_delay_ms: u64,
    /// Shortest and longest session timeout that a classic member may ask for.
    pub classic_session_timeout_ms: (u32, u32),
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 3_000,
            reconcile_interval_ms: 200,
            rebalance_timeout_ms_max: 24 * 60 * 60 * 1000,
            members_max: 5_000,
            groups_max: GROUPS_MAX,
            assignor: Assignor::Sticky,
            offset_retention_ms: None,
            producer_retention_ms: 7 * 24 * 60 * 60 * 1000,
            initial_rebalance_delay_ms: 1_000,
            classic_session_timeout_ms: (6_000, 1_800_000),
        }
    }
}

/// What can expire.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// No heartbeat of the member arrived in time.
    Session { group: String, member: String },
    /// The member has not revoked its partitions in time. Or it uses the classic protocol and has
    /// not sent `JoinGroup` or `SyncGroup` in time.
    Revocation { group: String, member: String },
    /// A classic group waits for its members to join.
    Join { group: String },
    /// A classic group waits for its members to send `SyncGroup`, its leader among them.
    Sync { group: String },
    /// A classic member got an id and has not joined with it.
    PendingJoin { group: String, member: String },
    /// Time to look for idle offsets and producers.
    Expire,
    /// Work is left that did not fit the last decision.
    Backlog,
}

/// What the coordinator knows of a group beyond its log.
#[derive(Clone, Debug, Default)]
struct SoftState {
    /// The last sequence number of each member's heartbeats.
    sequences: BTreeMap<String, u64>,
    /// The partitions that a classic member gave up before it joined. They are free once it has
    /// asked for its assignment.
    given_up: BTreeMap<String, BTreeSet<TopicPartition>>,
    classic: Option<ClassicGroup>,
    /// The most recent ones, oldest first.
    removals: VecDeque<Removal>,
}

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
        let mut coordinator = GroupCoordinator {
            config,
            state: self.state,
            topics: Arc::default(),
            soft_state: BTreeMap::new(),
            deadlines: Deadlines::default(),
            guards: Guards::default(),
            stale_targets: BTreeMap::new(),
            out: Output::new(log_end_offset),
        };
        coordinator.restore_timers(now);
        let decision = coordinator.on_topics(topics);
        Ok((coordinator, decision))
    }
}

/// The groups of one partition of the internal topic, with their members and offsets.
#[derive(Debug)]
pub struct GroupCoordinator {
    config: GroupConfig,
    state: State,
    topics: Arc<Topics>,
    soft_state: BTreeMap<String, SoftState>,
    deadlines: Deadlines<Timer>,
    guards: Guards,
    /// Groups whose targets may be outdated. They are updated as soon as a decision has room.
    stale_targets: BTreeMap<String, Cause>,
    out: Output,
}

/// The decision under construction.
#[derive(Debug)]
struct Output {
    base_offset: Offset,
    records: Vec<Record>,
    records_bytes: usize,
    replies: Vec<Reply<GroupResponse>>,
    effects: Vec<GroupEffect>,
    /// Members whose held heartbeats have news, with their groups.
    released_heartbeats: BTreeSet<(String, String)>,
}

impl Output {
    fn new(base_offset: Offset) -> Self {
        Self {
            base_offset,
            records: Vec::new(),
            records_bytes: 0,
            replies: Vec::new(),
            effects: Vec::new(),
            released_heartbeats: BTreeSet::new(),
        }
    }

    /// Whether work that can wait must go into a later decision.
    fn is_full(&self) -> bool {
        self.records_bytes >= DECISION_BYTES_MAX
    }
}

/// The response to a request, or `None` if a later decision answers it.
type Outcome = Result<Option<GroupResponse>, Failure>;

impl GroupCoordinator {
    /// The replayed state, including uncommitted records.
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn config(&self) -> &GroupConfig {
        &self.config
    }

    /// Decides on a request. The request is answered once, in this decision or in a later one.
    pub fn handle(&mut self, now: Now, token: Token, request: GroupRequest) -> GroupDecision {
        let outcome = self.dispatch(now, token, request);
        let (written, refused) = (self.out.records.len(), outcome.is_err());
        assert!(!refused || written == 0, "refused after {written} records: {outcome:?}");
        if let Some(outcome) = outcome.transpose() {
            self.reply(token, outcome);
        }
        self.make_room_soon(now);
        self.finish_decision()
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
                self.config.session_timeout_ms / 2
            }
            // The member may have revoked these partitions already, in a heartbeat to a later
            // coordinator.
            GroupRequest::Heartbeat(_) | GroupRequest::SyncGroup(_) => 0,
            GroupRequest::ClassicHeartbeat(beat) => {
                let session_timeout_ms = self.classic_session_timeout_ms(&beat.group, &beat.member);
                session_timeout_ms.map_or(u64::MAX, |timeout_ms| timeout_ms / 2)
            }
            _ => return false,
        };
        let is_due = age_ms >= age_ms_max;
        self.out.base_offset += Offset::from(is_due);
        is_due
    }

    /// Whether the response assigns partitions that the member does not own yet.
    fn gains_partitions(&self, beat: &Heartbeat) -> bool {
        let group = self.state.group(&beat.group);
        let current = group.and_then(|group| group.currents.get(&beat.member));
        current.is_some_and(|current| match &beat.owned {
            Some(owned) => !current.assigned.is_subset(owned),
            None => beat.epoch == JOIN_EPOCH && !current.assigned.is_empty(),
        })
    }

    /// Handles the timers that have expired.
    pub fn on_timer(&mut self, now: Now) -> GroupDecision {
        while !self.out.is_full()
            && let Some(timer) = self.deadlines.pop_expired(now.mono_ms)
        {
            match timer {
                Timer::Session { group, member } => self.session_expired(now, &group, &member),
                Timer::Revocation { group, member } => {
                    self.revocation_expired(now, &group, &member);
                }
                Timer::Join { group } => self.join_expired(now, &group),
                Timer::Sync { group } => self.sync_expired(now, &group),
                Timer::PendingJoin { group, member } => {
                    self.pending_join_expired(now, &group, &member);
                }
                Timer::Expire => self.expire(now),
                Timer::Backlog => self.drop_offsets_of_deleted_topics(),
            }
        }
        self.update_stale_targets();
        self.finish_decision()
    }

    /// Takes new metadata. Deletes the offsets of deleted topics and assigns new partitions to
    /// members. `topics` must never be older than before.
    pub fn on_topics(&mut self, topics: Arc<Topics>) -> GroupDecision {
        let before = std::mem::replace(&mut self.topics, topics);
        // A new coordinator knows no topics yet, and does not know which were deleted.
        let is_new = before.iter().next().is_none();
        if is_new || before.iter().any(|topic| self.topics.get(topic.id).is_none()) {
            self.drop_offsets_of_deleted_topics();
        }
        // There may be many groups that came and went, and they have no targets.
        let has_targets = |group: &Group| !group.members.is_empty() || group.topics.is_some();
        for (name, _) in self.state.groups().filter(|(_, group)| has_targets(group)) {
            self.stale_targets.entry(name.to_owned()).or_insert(Cause::Topics);
        }
        self.update_stale_targets();
        self.finish_decision()
    }

    fn dispatch(&mut self, now: Now, token: Token, request: GroupRequest) -> Outcome {
        use GroupResponse as R;
        let response = match request {
            GroupRequest::Heartbeat(heartbeat) => R::Heartbeat(self.heartbeat(now, &heartbeat)?),
            GroupRequest::JoinGroup(join) => return self.join_group(now, token, join),
            GroupRequest::SyncGroup(sync) => return self.sync_group(now, token, sync),
            GroupRequest::ClassicHeartbeat(heartbeat) => {
                self.classic_heartbeat(now, &heartbeat)?;
                R::ClassicHeartbeat
            }
            GroupRequest::LeaveGroup(leave) => R::LeaveGroup(self.leave_group(now, &leave)?),
            GroupRequest::CommitOffsets(commit) => {
                R::CommitOffsets(self.commit_offsets(now, &commit)?)
            }
            GroupRequest::FetchOffsets(fetch) => R::FetchOffsets(self.fetch_offsets(&fetch)?),
            GroupRequest::DeleteOffsets(delete) => R::DeleteOffsets(self.delete_offsets(&delete)?),
            GroupRequest::SeekOffsets(seek) => R::SeekOffsets(self.seek_offsets(now, &seek)?),
            GroupRequest::UndoSeek(undo) => R::UndoSeek(self.undo_seek(now, &undo)?),
            GroupRequest::SeekHistory { group } => R::SeekHistory(self.seek_history(&group)?),
            GroupRequest::CommitTransactionalOffsets(commit) => {
                R::CommitTransactionalOffsets(self.commit_transactional_offsets(now, &commit)?)
            }
            GroupRequest::EndTransaction(end) => {
                self.end_transaction(now, end)?;
                R::EndTransaction
            }
            GroupRequest::ListGroups => R::ListGroups(self.list_groups()),
            GroupRequest::DescribeGroup { group } => R::DescribeGroup(self.describe_group(&group)?),
            GroupRequest::DeleteGroup { group } => {
                self.delete_group(&group)?;
                R::DeleteGroup
            }
            GroupRequest::RemoveMember(remove) => {
                self.remove_member(now, &remove)?;
                R::RemoveMember
            }
        };
        Ok(Some(response))
    }

    /// Appends a record and applies it. Nothing else changes the state.
    fn write(&mut self, change: Change) {
        let offset = self.out.base_offset + self.out.records.len() as u64;
        let record = change.encode();
        self.out.records_bytes += record.bytes();
        self.out.records.push(record);
        self.state.apply(offset, change);
    }

    fn reply(&mut self, token: Token, outcome: Result<GroupResponse, Failure>) {
        self.out.replies.push(Reply { token, outcome });
    }

    fn effect(&mut self, effect: GroupEffect) {
        self.out.effects.push(effect);
    }

    fn release_heartbeat(&mut self, group: &str, member: &str) {
        self.out.released_heartbeats.insert((group.to_owned(), member.to_owned()));
    }

    fn soft_state_mut(&mut self, group: &str) -> &mut SoftState {
        if !self.soft_state.contains_key(group) {
            self.soft_state.insert(group.to_owned(), SoftState::default());
        }
        self.soft_state.get_mut(group).expect("inserted above")
    }

    fn push_removal(&mut self, group: &str, removal: Removal) {
        let removals = &mut self.soft_state_mut(group).removals;
        if removals.len() == REMOVALS_KEPT {
            removals.pop_front();
        }
        removals.push_back(removal.clone());
        self.effect(GroupEffect::Removed { group: group.to_owned(), removal });
    }

    fn finish_decision(&mut self) -> GroupDecision {
        let next_offset = self.out.base_offset + self.out.records.len() as u64;
        let mut out = std::mem::replace(&mut self.out, Output::new(next_offset));
        let is_member = |(group, member): &(String, String)| {
            let member = self.state.group(group).and_then(|group| group.members.get(member));
            // Those of classic members are never held.
            member.is_some_and(|member| member.classic.is_none())
        };
        let released = out.released_heartbeats.into_iter().filter(is_member);
        let released = released.map(|(group, member)| GroupEffect::Nudge { group, member });
        out.effects.extend(released);
        Decision {
            base_offset: out.base_offset,
            records: out.records,
            replies: out.replies,
            effects: out.effects,
            wake_at_ms: self.deadlines.next_ms(),
        }
    }
}

fn check_group_name(name: &str) -> Result<(), Failure> {
    check_length("group's name", name, GROUP_NAME_BYTES_MAX)
}

fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    check_length(what, name, NAME_BYTES_MAX)
}

fn check_instance(name: Option<&str>) -> Result<(), Failure> {
    name.map_or(Ok(()), |name| check_length("instance", name, ID_BYTES_MAX))
}

fn check_length(what: &str, name: &str, bytes_max: usize) -> Result<(), Failure> {
    if (1..=bytes_max).contains(&name.len()) {
        return Ok(());
    }
    let message = format!("the {what} must have 1 to {bytes_max} bytes, not {}", name.len());
    Err(Failure::new(ErrorCode::InvalidGroup, message))
}

fn unknown_group(group: &str) -> Failure {
    Failure::new(ErrorCode::UnknownGroup, format!("there is no group {group:?}"))
}

fn unknown_member(group: &str, member: &str) -> Failure {
    let message = format!("group {group:?} has no member {member:?}: it left or was removed");
    Failure::new(ErrorCode::UnknownMember, message)
}
