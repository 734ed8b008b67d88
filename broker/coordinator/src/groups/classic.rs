//! Groups of the classic protocol: all members join, a leader among them assigns the partitions,
//! and the coordinator distributes the assignment. Each round is a generation.
//!
//! ```text
//!   empty ──join──► preparing ──all joined or timeout──► completing ──leader's sync──► stable
//!                      ▲  └───────no member joined──► empty     │                        │
//!                      └──────── a member joins, leaves or changes ──────────────────────┘
//! ```
//!
//! The log holds only complete generations: those whose leader has assigned, and the one in which
//! the last member left. Anything in between is soft state. After a failover the members of the
//! last complete generation are asked to rejoin, as after any other disturbance. This file holds
//! the state; each request has its own file.

mod convert;
mod join;
mod leave;
mod rebalance;
mod sync;

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{ErrorCode, Failure, TimestampMs, messages::GroupState};

use super::{
    Timer,
    context::Context,
    record::{Change, ClassicGeneration, ClassicMember, MemberState},
    request::{GroupDescription, MemberDescription, Subscription},
    unknown_member,
};
use crate::{
    deadlines::Deadlines,
    decision::{Now, Token},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Empty,
    Preparing {
        /// The group was empty. It waits for more members, even if all current ones have joined.
        is_initial: bool,
        /// Whether a member has joined since the timer was set.
        has_grown: bool,
        /// When members that have not rejoined are removed.
        deadline_ms: u64,
    },
    Completing,
    Stable,
}

/// The state of a classic group, including an unfinished generation.
#[derive(Clone, Debug)]
pub(super) struct ClassicGroup {
    phase: Phase,
    generation: i32,
    protocol_type: Option<String>,
    protocol: Option<String>,
    leader: Option<String>,
    members: BTreeMap<String, ActiveMember>,
    /// Ids that were issued to members which have not joined with them yet.
    pending_joins: BTreeSet<String>,
    /// Members that have not sent `SyncGroup` in this generation.
    pending_syncs: BTreeSet<String>,
    /// As in [`ClassicGeneration`].
    empty_since_ms: Option<TimestampMs>,
}

/// A member of a [`ClassicGroup`].
#[derive(Clone, Debug)]
struct ActiveMember {
    instance: Option<String>,
    client_id: String,
    host: String,
    session_timeout_ms: u32,
    rebalance_timeout_ms: u32,
    /// The protocols that the member supports, in order of preference, each with its metadata.
    protocols: Vec<(String, Vec<u8>)>,
    assignment: Vec<u8>,
    /// Requests that wait for a response.
    join: Option<Token>,
    sync: Option<Token>,
}

impl ActiveMember {
    fn metadata(&self, protocol: &str) -> Option<&[u8]> {
        let found = self.protocols.iter().find(|(name, _)| name == protocol);
        found.map(|(_, metadata)| metadata.as_slice())
    }
}

impl ClassicGroup {
    fn new(generation: i32) -> Self {
        Self {
            phase: Phase::Empty,
            generation,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            pending_joins: BTreeSet::new(),
            pending_syncs: BTreeSet::new(),
            empty_since_ms: None,
        }
    }

    /// The group as of its last complete generation.
    fn from_record(classic: &ClassicGeneration) -> Self {
        let active = |member: &ClassicMember| ActiveMember {
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            protocols: vec![(
                classic.protocol.clone().unwrap_or_default(),
                member.metadata.clone(),
            )],
            assignment: member.assignment.clone(),
            join: None,
            sync: None,
        };
        Self {
            phase: if classic.members.is_empty() { Phase::Empty } else { Phase::Stable },
            protocol_type: classic.protocol_type.clone(),
            protocol: classic.protocol.clone(),
            leader: classic.leader.clone(),
            members: classic.members.iter().map(|(id, one)| (id.clone(), active(one))).collect(),
            empty_since_ms: classic.empty_since_ms,
            ..Self::new(classic.generation)
        }
    }

    fn to_record(&self) -> ClassicGeneration {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let member = |active: &ActiveMember| ClassicMember {
            instance: active.instance.clone(),
            client_id: active.client_id.clone(),
            host: active.host.clone(),
            session_timeout_ms: active.session_timeout_ms,
            rebalance_timeout_ms: active.rebalance_timeout_ms,
            metadata: active.metadata(protocol).unwrap_or_default().to_vec(),
            assignment: active.assignment.clone(),
        };
        ClassicGeneration {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: self.members.iter().map(|(id, active)| (id.clone(), member(active))).collect(),
            empty_since_ms: self.empty_since_ms,
        }
    }

    fn member_of_instance(&self, instance: &str) -> Option<&str> {
        let found =
            self.members.iter().find(|(_, active)| active.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id.as_str())
    }

    /// The preferred protocol of most members, among those that all members support.
    fn select_protocol(&self) -> Option<String> {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for active in self.members.values() {
            let shared = active.protocols.iter().find(|(name, _)| self.is_shared(name));
            if let Some((name, _)) = shared {
                *votes.entry(name).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        let winner = votes.into_iter().find(|(_, count)| *count == most);
        winner.map(|(name, _)| name.to_owned())
    }

    fn is_shared(&self, protocol: &str) -> bool {
        self.members.values().all(|active| active.metadata(protocol).is_some())
    }

    fn rebalance_timeout_ms(&self) -> u64 {
        self.members.values().map(|active| active.rebalance_timeout_ms).max().unwrap_or(0).into()
    }

    /// Returns the member. If the request names an instance, the member must hold it.
    fn require(
        &self,
        group: &str,
        id: &str,
        instance: Option<&str>,
    ) -> Result<&ActiveMember, Failure> {
        match instance.map(|instance| self.member_of_instance(instance)) {
            Some(Some(holder)) if holder != id => {
                let message = format!("member {holder:?} has taken over this instance");
                return Err(Failure::new(ErrorCode::FencedInstance, message));
            }
            Some(None) => return Err(unknown_member(group, id)),
            Some(Some(_)) | None => {}
        }
        self.members.get(id).ok_or_else(|| unknown_member(group, id))
    }

    fn require_generation(&self, generation: i32) -> Result<(), Failure> {
        if generation == self.generation {
            return Ok(());
        }
        Err(illegal_generation(self.generation, generation))
    }

    pub(super) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Whether the group has members, or has issued ids for some.
    pub(super) fn expects_members(&self) -> bool {
        !self.members.is_empty() || !self.pending_joins.is_empty()
    }

    /// Whether the members wait for the leader's assignment.
    pub(super) fn is_completing(&self) -> bool {
        self.phase == Phase::Completing
    }

    pub(super) fn state(&self) -> GroupState {
        match self.phase {
            Phase::Empty => GroupState::Empty,
            Phase::Preparing { .. } => GroupState::PreparingRebalance,
            Phase::Completing => GroupState::CompletingRebalance,
            Phase::Stable => GroupState::Stable,
        }
    }

    pub(super) fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    pub(super) fn session_timeout_ms(&self, member: &str) -> Option<u64> {
        self.members.get(member).map(|active| active.session_timeout_ms.into())
    }

    /// Whether the group is at rest and differs from `written`, its record in the log.
    pub(super) fn is_unwritten(&self, written: Option<&ClassicGeneration>) -> bool {
        match self.phase {
            Phase::Stable => written != Some(&self.to_record()),
            Phase::Empty => written.is_some_and(|written| *written != self.to_record()),
            Phase::Preparing { .. } | Phase::Completing => false,
        }
    }

    /// Rejects a committer that is not a member of the current generation.
    pub(super) fn check_committer(
        &self,
        name: &str,
        member: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), Failure> {
        self.require(name, member, instance)?;
        self.require_generation(generation)?;
        Ok(())
    }

    pub(super) fn describe(
        &self,
        name: &str,
        deadlines: &Deadlines<Timer>,
        description: &mut GroupDescription,
    ) {
        description.epoch = self.generation;
        description.protocol.clone_from(&self.protocol);
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let member = |(id, active): (&String, &ActiveMember)| MemberDescription {
            member: id.clone(),
            instance: active.instance.clone(),
            client_id: active.client_id.clone(),
            host: active.host.clone(),
            epoch: self.generation,
            state: MemberState::Stable,
            is_away: false,
            assigned: BTreeSet::new(),
            revoking: BTreeSet::new(),
            target: BTreeSet::new(),
            is_classic: true,
            subscription: Subscription::default(),
            rack: None,
            classic_metadata: active.metadata(protocol).unwrap_or_default().to_vec(),
            classic_assignment: active.assignment.clone(),
            session_deadline_ms: deadlines
                .get(&Timer::Session { group: name.to_owned(), member: id.clone() }),
            revocation_deadline_ms: None,
        };
        description.members = self.members.iter().map(member).collect();
    }
}

pub(super) fn illegal_generation(current: i32, requested: i32) -> Failure {
    let message = format!("the generation is {current}, not {requested}");
    Failure::new(ErrorCode::IllegalGeneration, message)
}

pub(super) fn rebalance_in_progress(group: &str) -> Failure {
    let message = format!("group {group:?} is rebalancing");
    Failure::new(ErrorCode::RebalanceInProgress, message)
}

/// Serves groups whose members all use the classic protocol.
pub(super) struct ClassicMembership<'a> {
    context: &'a mut Context,
}

impl<'a> ClassicMembership<'a> {
    pub(super) fn new(context: &'a mut Context) -> Self {
        Self { context }
    }

    /// Rebuilds the groups and their sessions from a log that has just been loaded.
    pub(super) fn restore(&mut self, now: Now) {
        let groups = self.context.state.groups().filter(|(_, group)| group.classic.is_some());
        let names: Vec<_> = groups.map(|(name, _)| name.to_owned()).collect();
        for name in names {
            self.restore_group(now, &name);
        }
    }

    fn restore_group(&mut self, now: Now, name: &str) {
        let group = self.context.state.group(name).and_then(|group| group.classic.as_ref());
        let Some(classic) = group.map(ClassicGroup::from_record) else { return };
        let sessions = classic.members.iter();
        let sessions: Vec<_> = sessions
            .map(|(id, active)| (id.clone(), u64::from(active.session_timeout_ms)))
            .collect();
        self.context.soft_state_mut(name).classic = Some(classic);
        for (member, timeout_ms) in sessions {
            // The same extension as in `ConsumerMembership::restore`.
            self.context.extend_session(name, &member, now.mono_ms + timeout_ms * 3 / 2);
        }
    }

    /// Turns a group without members into a classic one. Its generation continues from the group
    /// epoch.
    fn begin(&mut self, name: &str) {
        if self.context.is_classic(name) {
            return;
        }
        self.context.erase_streams(name);
        let group = self.context.state.group(name);
        let epochs = group.and_then(|group| group.epochs);
        let has_topics = group.is_some_and(|group| group.topics.is_some());
        // Its last members may have expired together with many others, and its targets may still be
        // pending.
        self.context.forget_targets(name);
        if has_topics {
            self.context.write(Change::Topics(name.to_owned(), None));
        }
        let classic = ClassicGroup::new(epochs.map_or(0, |epochs| epochs.epoch));
        if epochs.is_some() {
            self.context.write(Change::Classic(name.to_owned(), Some(classic.to_record())));
            self.context.write(Change::Epochs(name.to_owned(), None));
        }
        self.context.soft_state_mut(name).classic = Some(classic);
    }

    /// Ends a classic group, and returns its generation. No member waits for a response any more.
    pub(super) fn end(&mut self, name: &str) -> i32 {
        let classic = self.context.soft_state.get_mut(name).and_then(|soft| soft.classic.take());
        let generation = classic.as_ref().map_or(0, |classic| classic.generation);
        for member in classic.into_iter().flat_map(|classic| classic.pending_joins) {
            self.context.deadlines.cancel(&Timer::PendingJoin { group: name.to_owned(), member });
        }
        self.context.deadlines.cancel(&Timer::Join { group: name.to_owned() });
        self.context.deadlines.cancel(&Timer::Sync { group: name.to_owned() });
        if self.context.state.group(name).is_some_and(|group| group.classic.is_some()) {
            self.context.write(Change::Classic(name.to_owned(), None));
        }
        generation
    }

    /// Writes since when a classic group has had no members.
    pub(super) fn mark_empty(&mut self, now: Now, name: &str) {
        self.context.classic_mut(name).empty_since_ms = Some(now.wall_ms);
        self.write_generation(name);
    }
}
