//! The lifecycle of members of groups with server-side assignment: sessions, replacement, removal.
//! Other files decide when each happens.

use tidemark_protocol::{Failure, messages::RemovalReason};

use super::ConsumerMembership;
use crate::{
    decision::Now,
    groups::{
        checks::{unknown_group, unknown_member},
        context::Cause,
        record::{Change, Current, Member, MemberState},
        request::{LEAVE_STATIC_EPOCH, MemberName, Removal},
    },
};

impl ConsumerMembership<'_> {
    /// Sets the timers of a coordinator that has just loaded its log.
    pub(in crate::groups) fn restore(&mut self, now: Now) {
        let mut sessions = Vec::new();
        let mut revocations = Vec::new();
        let mut unsure = Vec::new();
        for (name, group) in self.context.state.groups() {
            for (id, current) in &group.currents {
                sessions.push((name.to_owned(), id.clone()));
                if current.state == MemberState::Unrevoked {
                    revocations.push((name.to_owned(), id.clone()));
                }
                if group.members[id].classic.is_some() {
                    unsure.push((name.to_owned(), id.clone()));
                }
            }
        }
        for (group, member) in sessions {
            self.context.restore_session(now, &group, &member);
        }
        for (group, member) in revocations {
            self.update_revocation_timer(now, &group, &member);
        }
        for (group, member) in unsure {
            // Its share may have changed by a late copy of a `JoinGroup`, of which it has not heard. So it has to ask.
            self.context.soft_state_mut(&group).given_up.entry(member).or_default();
        }
    }

    /// Starts or stops the deadline for revoking partitions. Call it only when the member's state
    /// has changed: repeated requests must not extend the deadline.
    pub(super) fn update_revocation_timer(&mut self, now: Now, group: &str, member: &str) {
        let current = self.context.state.group(group).and_then(|group| group.currents.get(member));
        if current.is_some_and(|current| current.state == MemberState::Unrevoked) {
            self.context.start_revocation(now, group, member);
        } else {
            self.context.cancel_revocation(group, member);
        }
    }

    /// A static member restarted under another id and takes over its predecessor's place. Other
    /// members are not affected. The caller sets the new member's current assignment.
    pub(super) fn replace_member(
        &mut self,
        now: Now,
        group: &str,
        old: &str,
        new: &str,
        member: Member,
    ) {
        let found = self.context.state.group(group).expect("the caller found the member in it");
        let target = found.targets.get(old).cloned().unwrap_or_default();
        self.context.end_session(group, old);
        self.record_removal(now, group, old, RemovalReason::Replaced);
        self.write_tombstones(group, old);
        let (group, new) = (group.to_owned(), new.to_owned());
        self.context.write(Change::Member(group.clone(), new.clone(), Some(member)));
        self.context.write(Change::Target(group, new, Some(target)));
    }

    /// A static member leaves temporarily. Its partitions are free, and it keeps its place until
    /// its session ends.
    pub(super) fn leave_temporarily(&mut self, group: &str, member: &str) {
        let away = Current { epoch: LEAVE_STATIC_EPOCH, ..Current::new() };
        self.context.cancel_revocation(group, member);
        self.release_waiting_heartbeats(group);
        self.context.write(Change::Current(group.to_owned(), member.to_owned(), Some(away)));
    }

    /// Removes a member with all its state. The caller updates the targets.
    pub(super) fn remove(&mut self, now: Now, group: &str, member: &str, reason: RemovalReason) {
        self.context.end_session(group, member);
        self.record_removal(now, group, member, reason);
        self.release_waiting_heartbeats(group);
        self.write_tombstones(group, member);
        if self.must_wait(group) {
            self.context.note_removal(group);
        } else {
            self.context.end_interval(group);
        }
    }

    pub(in crate::groups) fn remove_member(
        &mut self,
        now: Now,
        name: &str,
        member: &MemberName,
    ) -> Result<(), Failure> {
        let group = self.context.state.group(name).ok_or_else(|| unknown_group(name))?;
        let id = match member {
            MemberName::Id(id) => group.members.contains_key(id).then_some(id.as_str()),
            MemberName::Instance(instance) => group.member_of_instance(instance),
        };
        let requested = match member {
            MemberName::Id(name) | MemberName::Instance(name) => name,
        };
        let id = id.ok_or_else(|| unknown_member(name, requested))?.to_owned();
        self.remove(now, name, &id, RemovalReason::Kicked);
        self.members_left(now, name);
        Ok(())
    }

    pub(in crate::groups) fn session_expired(&mut self, now: Now, group: &str, member: &str) {
        self.remove(now, group, member, RemovalReason::SessionTimedOut);
        self.members_left_later(now, group);
    }

    pub(in crate::groups) fn revocation_expired(&mut self, now: Now, group: &str, member: &str) {
        // The timer of a classic member runs while it has to send `JoinGroup` or `SyncGroup`.
        let is_late = self.context.state.group(group).is_some_and(|group| {
            let is_classic = group.members.get(member).is_some_and(|it| it.classic.is_some());
            let current = group.currents.get(member);
            is_classic || current.is_some_and(|it| it.state == MemberState::Unrevoked)
        });
        if is_late {
            self.remove(now, group, member, RemovalReason::MissedRebalanceDeadline);
            self.members_left_later(now, group);
        }
    }

    /// Members have left a group with server-side assignment. It becomes a classic one if all others
    /// use the classic protocol, or gets new targets.
    pub(super) fn members_left(&mut self, now: Now, group: &str) {
        if !self.convert_to_classic(now, group, None) {
            self.reassign(now, group);
        }
    }

    /// Like [`Self::members_left`], when many members may leave at once: the targets are updated
    /// after all of them.
    fn members_left_later(&mut self, now: Now, group: &str) {
        if !self.convert_to_classic(now, group, None) && !self.must_wait(group) {
            self.context.stale_targets.insert(group.to_owned(), Cause::Members(now));
        }
    }

    /// Releases the heartbeats of members that wait for partitions, because some have become free.
    pub(super) fn release_waiting_heartbeats(&mut self, group: &str) {
        let Some(found) = self.context.state.group(group) else { return };
        let waiting =
            found.currents.iter().filter(|(_, current)| current.state == MemberState::Unreleased);
        let waiting: Vec<String> = waiting.map(|(id, _)| id.clone()).collect();
        for member in waiting {
            self.context.release_heartbeat(group, &member);
        }
    }

    pub(super) fn write_tombstones(&mut self, group: &str, member: &str) {
        let (group, member) = (group.to_owned(), member.to_owned());
        self.context.write(Change::Current(group.clone(), member.clone(), None));
        self.context.write(Change::Target(group.clone(), member.clone(), None));
        self.context.write(Change::Member(group, member, None));
    }

    fn record_removal(&mut self, now: Now, group: &str, id: &str, reason: RemovalReason) {
        let Some(found) = self.context.state.group(group) else { return };
        let Some(member) = found.members.get(id) else { return };
        let removal = Removal {
            member: id.to_owned(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            reason,
            at_ms: now.wall_ms,
        };
        self.context.push_removal(group, removal);
    }
}
