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
//! last complete generation are asked to rejoin, as after any other disturbance. `state.rs` holds
//! the state; each request has its own file.

mod convert;
mod join;
mod leave;
mod rebalance;
pub(super) mod state;
mod sync;

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure};

use self::state::{ActiveMember, ClassicGroup};
use super::{
    checks::unknown_member,
    context::{Context, Timer},
    record::{Change, MemberState},
    request::{GroupDescription, MemberDescription, Subscription},
};
use crate::{deadlines::Deadlines, decision::Now};

impl ClassicGroup {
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
