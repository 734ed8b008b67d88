//! The end of members and groups: removals, expiry, and the change to another type of group.

use tidemark_protocol::{ErrorCode, Failure, messages::RemovalReason};

use super::{
    StreamsMembership,
    record::{Current, StreamsChange},
    soft_state::StreamsSoftState,
};
use crate::{
    decision::Now,
    groups::{
        LEAVE_STATIC_EPOCH, LeaveGroup, LeavingMember, MemberName, Removal,
        checks::unknown_member,
        context::{Context, Timer},
        record::Change,
    },
};

impl StreamsMembership<'_> {
    /// Sets the timers of a coordinator that has just loaded its log.
    pub(in crate::groups) fn restore(&mut self, now: Now) {
        let mut members = Vec::new();
        for (name, group) in self.context.state.groups() {
            for (id, current) in group.streams().iter().flat_map(|streams| &streams.currents) {
                members.push((name.to_owned(), id.clone(), current.is_confirmed));
            }
        }
        for (name, id, is_confirmed) in members {
            self.context.restore_session(now, &name, &id);
            if !is_confirmed {
                self.context.start_revocation(now, &name, &id);
            }
        }
    }

    pub(super) fn write(&mut self, group: &str, change: StreamsChange) {
        self.context.write(Change::Streams(group.to_owned(), change));
    }

    /// Removes a member whose time is up. Many may expire at once, so the targets are updated after all.
    pub(in crate::groups) fn expire(&mut self, now: Now, name: &str, id: &str, why: RemovalReason) {
        if self.group(name).members.contains_key(id) {
            self.remove(now, name, id, why);
            let timer = Timer::NextAssignment { group: name.to_owned() };
            if self.context.deadlines.get(&timer).is_none() {
                self.context.deadlines.set(timer, now.mono_ms);
            }
        }
    }

    /// An operator removes a member.
    pub(in crate::groups) fn remove_member(
        &mut self,
        now: Now,
        name: &str,
        member: &MemberName,
    ) -> Result<(), Failure> {
        let group = self.group(name);
        let (id, requested) = match member {
            MemberName::Id(id) => (group.members.contains_key(id).then_some(id.as_str()), id),
            MemberName::Instance(instance) => (group.member_of_instance(instance), instance),
        };
        let id = id.ok_or_else(|| unknown_member(name, requested))?.to_owned();
        self.remove(now, name, &id, RemovalReason::Kicked);
        self.reassign(now, name);
        Ok(())
    }

    /// Kafka's admin client removes members with `LeaveGroup`.
    pub(in crate::groups) fn remove_members(
        &mut self,
        now: Now,
        LeaveGroup { group: name, members }: &LeaveGroup,
    ) -> Vec<Result<(), ErrorCode>> {
        let remove = |leaving: &LeavingMember| {
            let group = self.group(name);
            let holder = leaving.instance.as_deref().and_then(|it| group.member_of_instance(it));
            let id = leaving.id(holder, group.members.contains_key(&leaving.member))?.to_owned();
            self.remove(now, name, &id, RemovalReason::Kicked);
            Ok(())
        };
        let results: Vec<_> = members.iter().map(remove).collect();
        if results.iter().any(Result::is_ok) {
            self.reassign(now, name);
        }
        results
    }

    /// Removes a member with all its state. The caller updates the targets.
    pub(super) fn remove(&mut self, now: Now, name: &str, id: &str, reason: RemovalReason) {
        let group = self.group(name);
        let (member, has_offsets) = (&group.members[id], group.offsets.contains_key(id));
        let removal = Removal {
            member: id.to_owned(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            reason,
            at_ms: now.wall_ms,
        };
        self.context.push_removal(name, removal);
        self.context.end_session(name, id);
        if has_offsets {
            self.write(name, StreamsChange::Offsets(id.to_owned(), None));
        }
        self.write(name, StreamsChange::Current(id.to_owned(), None));
        self.write(name, StreamsChange::Target(id.to_owned(), None));
        self.write(name, StreamsChange::Member(id.to_owned(), None));
        if reason != RemovalReason::Replaced {
            self.context.note_removal(name);
        }
        if self.group(name).members.is_empty() {
            self.context.end_interval(name);
            self.context.deadlines.cancel(&Timer::FirstAssignment { group: name.to_owned() });
        }
        self.member_stopped(name);
    }

    /// A static member leaves temporarily. Its tasks stop, and it keeps its target until its session ends.
    pub(super) fn leave_temporarily(&mut self, now: Now, name: &str, id: &str) {
        let away = Current::at(LEAVE_STATIC_EPOCH);
        self.write(name, StreamsChange::Current(id.to_owned(), Some(away)));
        self.context.cancel_revocation(name, id);
        self.context.renew_session(now, name, id);
        self.member_stopped(name);
    }

    /// A shutdown is complete when no member runs, and the application may then start again.
    fn member_stopped(&mut self, name: &str) {
        self.soft_state(name).endpoints_epoch = None;
        let group = self.group(name);
        if group.shutdown_by.is_some() && group.members.keys().all(|id| group.is_away(id)) {
            self.write(name, StreamsChange::Shutdown(None));
        }
    }
}

impl Context {
    /// Refuses a member of another protocol while a Streams group has members.
    pub(in crate::groups) fn check_no_streams_members(&self, name: &str) -> Result<(), Failure> {
        if self.streams(name).is_none_or(|streams| streams.members.is_empty()) {
            return Ok(());
        }
        let message = format!(
            "group {name:?} has members with group.protocol=streams; stop them before you change \
             the protocol"
        );
        Err(Failure::new(ErrorCode::GroupProtocolMismatch, message))
    }

    /// Writes tombstones for what only a Streams group has. The group must have no members.
    pub(in crate::groups) fn erase_streams(&mut self, name: &str) {
        let Some(streams) = self.streams(name) else { return };
        assert!(streams.members.is_empty(), "group {name:?} has members");
        // Its last members may have expired together with many others, and its targets may be pending.
        if streams.plan.is_some() {
            self.write(Change::Streams(name.to_owned(), StreamsChange::Plan(None)));
        }
        self.write(Change::Streams(name.to_owned(), StreamsChange::Topology(None)));
        self.forget_targets(name);
        self.soft_state_mut(name).streams = StreamsSoftState::default();
    }
}
