//! State shared by the parts of a group coordinator: the replayed log, soft state, timers, and the
//! decision under construction.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use tidemark_protocol::{ErrorCode, Failure, Offset, TopicPartition};

use super::{
    checks::{check_holder, unknown_member},
    classic::state::ClassicGroup,
    config::GroupConfig,
    footprint::{GROUP_BYTES, OFFSET_BYTES},
    record::{Change, Member},
    request::{GroupEffect, GroupResponse, Removal},
    state::{Group, State},
    streams::{soft_state::StreamsSoftState, state::StreamsGroup},
    subscription::{self, Matches},
};
use crate::{
    deadlines::Deadlines,
    decision::{Decision, Now, Reply, Token},
    limits::{DECISION_BYTES_MAX, REMOVALS_KEPT},
    record::Record,
    topics::{Changes, Topics},
};

#[derive(Debug)]
pub(super) struct Context {
    pub(super) config: GroupConfig,
    pub(super) state: State,
    /// See [`GroupCoordinator::limit_memory`](super::GroupCoordinator::limit_memory).
    pub(super) limit_bytes: usize,
    pub(super) is_time_trusted: bool,
    /// The least time between two assignments of a consumer group, however small it is.
    pub(super) assignment_interval_ms: u64,
    pub(super) topics: Arc<Topics>,
    pub(super) soft_state: BTreeMap<String, SoftState>,
    pub(super) deadlines: Deadlines<Timer>,
    /// Groups whose targets may be outdated. They are updated as soon as a decision has room.
    pub(super) stale_targets: BTreeMap<String, Cause>,
    pub(super) out: Output,
}

/// Why the targets may be outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// Members joined, left or changed their subscription, at this time.
    Members(Now),
    /// The cluster's topics changed, perhaps none that this group subscribes to.
    Topics,
}

/// What can expire.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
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
    /// A Streams group that was empty waits for more members before it assigns tasks.
    FirstAssignment { group: String },
    /// A group may compute its targets again.
    NextAssignment { group: String },
    /// Time to look for idle offsets and producers.
    Expire,
    /// Work is left that did not fit the last decision.
    Backlog,
    /// Share groups may have records that nothing refers to.
    ShareSweep,
}

/// What the coordinator knows of a group beyond its log.
#[derive(Clone, Debug, Default)]
pub(super) struct SoftState {
    /// The last sequence number of each member's heartbeats. For a Streams member: when the connection of
    /// its last heartbeat was opened.
    pub(super) sequences: BTreeMap<String, u64>,
    /// The partitions that a classic member gave up before it joined. They are free once it has
    /// asked for its assignment.
    pub(super) given_up: BTreeMap<String, BTreeSet<TopicPartition>>,
    /// The partitions that a member has been given, and that its last report does not list.
    pub(super) unreported: BTreeMap<String, BTreeSet<TopicPartition>>,
    pub(super) classic: Option<ClassicGroup>,
    pub(super) streams: StreamsSoftState,
    pub(super) matches: Matches,
    /// The most recent ones, oldest first.
    pub(super) removals: VecDeque<Removal>,
}

/// The decision under construction.
#[derive(Debug)]
pub(super) struct Output {
    pub(super) base_offset: Offset,
    pub(super) records: Vec<Record>,
    records_bytes: usize,
    replies: Vec<Reply<GroupResponse>>,
    effects: Vec<GroupEffect>,
    /// Members whose held heartbeats have a change to report, with their groups.
    pub(super) released_heartbeats: BTreeSet<(String, String)>,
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
    pub(super) fn is_full(&self) -> bool {
        self.records_bytes >= DECISION_BYTES_MAX
    }
}

impl Context {
    pub(super) fn new(config: GroupConfig, state: State, log_end_offset: Offset) -> Self {
        Self {
            config,
            state,
            limit_bytes: usize::MAX,
            is_time_trusted: true,
            assignment_interval_ms: 0,
            topics: Arc::default(),
            soft_state: BTreeMap::new(),
            deadlines: Deadlines::default(),
            stale_targets: BTreeMap::new(),
            out: Output::new(log_end_offset),
        }
    }

    /// The offset of the next record.
    pub(super) fn next_offset(&self) -> Offset {
        self.out.base_offset + self.out.records.len() as u64
    }

    /// Appends a record and applies it. Nothing else changes the state.
    pub(super) fn write(&mut self, change: Change) {
        let offset = self.next_offset();
        let record = change.encode();
        self.out.records_bytes += record.bytes();
        self.out.records.push(record);
        self.state.apply(offset, change);
    }

    pub(super) fn reply(&mut self, token: Token, outcome: Result<GroupResponse, Failure>) {
        self.out.replies.push(Reply { token, outcome });
    }

    pub(super) fn effect(&mut self, effect: GroupEffect) {
        self.out.effects.push(effect);
    }

    pub(super) fn release_heartbeat(&mut self, group: &str, member: &str) {
        self.out.released_heartbeats.insert((group.to_owned(), member.to_owned()));
    }

    pub(super) fn soft_state_mut(&mut self, group: &str) -> &mut SoftState {
        if !self.soft_state.contains_key(group) {
            self.soft_state.insert(group.to_owned(), SoftState::default());
        }
        self.soft_state.get_mut(group).expect("inserted above")
    }

    pub(super) fn push_removal(&mut self, group: &str, removal: Removal) {
        let removals = &mut self.soft_state_mut(group).removals;
        if removals.len() == REMOVALS_KEPT {
            removals.pop_front();
        }
        removals.push_back(removal.clone());
        self.effect(GroupEffect::Removed { group: group.to_owned(), removal });
    }

    pub(super) fn finish_decision(&mut self) -> Decision<GroupResponse, GroupEffect> {
        let next_offset = self.next_offset();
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

    /// Asks the caller to call again immediately.
    pub(super) fn schedule_backlog(&mut self) {
        self.deadlines.set(Timer::Backlog, 0);
    }

    pub(super) fn schedule_share_sweep(&mut self) {
        if self.state.share_count() > 0 {
            self.deadlines.set(Timer::ShareSweep, 0);
        }
    }

    /// Moves the end of a session to `at_ms`, never to an earlier time. Sessions are longer after a
    /// failover, and an early request must not shorten them.
    pub(super) fn extend_session(&mut self, group: &str, member: &str, at_ms: u64) {
        let timer = Timer::Session { group: group.to_owned(), member: member.to_owned() };
        let at_ms = self.deadlines.get(&timer).map_or(at_ms, |known_ms| known_ms.max(at_ms));
        self.deadlines.set(timer, at_ms);
    }

    /// Restarts the session of a classic member that sent a request.
    pub(super) fn renew_classic_session(&mut self, now: Now, group: &str, member: &str) {
        let Some(timeout_ms) = self.classic_session_timeout_ms(group, member) else { return };
        self.extend_session(group, member, now.mono_ms + timeout_ms);
    }

    /// The session timeout that a classic member asked for.
    pub(super) fn classic_session_timeout_ms(&self, group: &str, member: &str) -> Option<u64> {
        if let Some(classic) = self.classic(group) {
            return classic.session_timeout_ms(member);
        }
        let found = self.state.group(group)?.members.get(member)?;
        found.classic.as_ref().map(|classic| classic.session_timeout_ms.into())
    }

    pub(super) fn classic(&self, group: &str) -> Option<&ClassicGroup> {
        self.soft_state.get(group)?.classic.as_ref()
    }

    pub(super) fn classic_mut(&mut self, group: &str) -> &mut ClassicGroup {
        self.soft_state_mut(group).classic.as_mut().expect("the caller found the group")
    }

    pub(super) fn is_classic(&self, group: &str) -> bool {
        self.classic(group).is_some()
    }

    pub(super) fn has_classic_members(&self, group: &str) -> bool {
        self.classic(group).is_some_and(|classic| classic.member_count() > 0)
    }

    pub(super) fn member_count(&self, group: &str) -> usize {
        match self.classic(group) {
            Some(classic) => classic.member_count(),
            None => self.state.group(group).map_or(0, |group| {
                group.members.len() + group.streams().map_or(0, |streams| streams.members.len())
            }),
        }
    }

    pub(super) fn streams(&self, group: &str) -> Option<&StreamsGroup> {
        self.state.group(group)?.streams()
    }

    /// Marks the targets that these changes can affect as possibly outdated, or else all.
    pub(super) fn invalidate_targets(&mut self, changes: Option<&Changes>) {
        for (name, soft) in self.soft_state.iter_mut().filter(|(_, it)| !it.matches.is_empty()) {
            match changes {
                Some(changes) if soft.matches.follow(changes, &self.topics) => {
                    self.stale_targets.entry(name.clone()).or_insert(Cause::Topics);
                }
                Some(_) => {}
                None => soft.matches = Matches::default(),
            }
        }
        // There may be many groups that came and went, and they have no targets.
        let has_targets = |group: &Group| {
            !group.members.is_empty()
                || group.topics.is_some()
                || group.streams().is_some_and(|streams| streams.plan.is_some())
        };
        let is_affected = |group: &Group| match changes {
            Some(changes) if group.streams().is_some() => !changes.names.is_empty(),
            Some(changes) => subscription::is_affected(&group.members, changes),
            None => true,
        };
        for (name, _) in self.state.groups().filter(|(_, it)| has_targets(it) && is_affected(it)) {
            self.stale_targets.entry(name.to_owned()).or_insert(Cause::Topics);
        }
    }

    /// Whether the group has consumers to which the coordinator assigns.
    pub(super) fn is_mixed(&self, name: &str) -> bool {
        self.state.group(name).is_some_and(|group| !group.members.is_empty())
    }

    /// Returns the group and its member. If the request names an instance, the member must hold it.
    pub(super) fn require_member(
        &self,
        name: &str,
        id: &str,
        instance: Option<&str>,
    ) -> Result<(&Group, &Member), Failure> {
        let group = self.state.group(name).ok_or_else(|| unknown_member(name, id))?;
        check_holder(id, instance.and_then(|instance| group.member_of_instance(instance)))?;
        let member = group.members.get(id).ok_or_else(|| unknown_member(name, id))?;
        Ok((group, member))
    }

    /// Refuses a new group if a share group has its name, or if there are as many as the coordinator takes.
    pub(super) fn check_group_count(&self, name: &str) -> Result<(), Failure> {
        if self.state.share_group(name).is_some() {
            let message = format!("{name:?} is a share group; give this group another name");
            return Err(Failure::new(ErrorCode::GroupProtocolMismatch, message));
        }
        let is_known = self.state.group(name).is_some() || self.is_classic(name);
        let groups_max = self.config.groups_max;
        let stored = self.state.groups().len() + self.state.share_count();
        if is_known {
            return Ok(());
        }
        if self.soft_state.len().max(stored) < groups_max {
            // A classic group is not stored until its first generation is complete.
            let forming = self.soft_state.len().saturating_sub(stored);
            return self.check_memory((1 + forming) * GROUP_BYTES + OFFSET_BYTES);
        }
        let message = format!(
            "this coordinator has reached its limit of {groups_max} groups: delete some, or set \
             `group_offset_retention`"
        );
        Err(Failure::new(ErrorCode::GroupFull, message))
    }

    /// Whether the state stays within its limit with this many more bytes.
    pub(super) fn has_memory(&self, bytes: usize) -> bool {
        bytes == 0 || self.state.bytes() + bytes <= self.limit_bytes
    }

    /// Whether the state is less than a quarter above its limit. Existing groups may grow until then.
    pub(super) fn has_headroom(&self) -> bool {
        self.state.bytes() / 5 * 4 < self.limit_bytes
    }

    pub(super) fn check_headroom(&self) -> Result<(), Failure> {
        self.check_memory(usize::from(!self.has_headroom()))
    }

    pub(super) fn check_memory(&self, bytes: usize) -> Result<(), Failure> {
        if self.has_memory(bytes) {
            return Ok(());
        }
        let message = "the coordinator's broker has no memory for more groups or offsets: delete \
                       unused groups, set `group_offset_retention`, or raise `state_memory_bytes`";
        Err(Failure::new(ErrorCode::GroupFull, message))
    }
}
