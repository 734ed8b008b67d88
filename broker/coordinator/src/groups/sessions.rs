//! Sessions and revocation deadlines of the members to which the coordinator assigns: those of consumer
//! groups and of Streams groups.

use tidemark_protocol::{ErrorCode, Failure};

use super::context::{Context, Timer};
use crate::decision::Now;

impl Context {
    /// Starts the session of a member that was loaded from the log. It gets half a session timeout more
    /// than usual. For that long a replaced coordinator may have answered the member, because it did
    /// not know of its successor (`reserve_proof`).
    pub(super) fn restore_session(&mut self, now: Now, group: &str, member: &str) {
        let timeout_ms = self.session_timeout_ms(group, member);
        self.extend_session(group, member, now.mono_ms + timeout_ms * 3 / 2);
    }

    /// Restarts the session of a member that sent a request.
    pub(super) fn renew_session(&mut self, now: Now, group: &str, member: &str) {
        let timeout_ms = self.session_timeout_ms(group, member);
        self.extend_session(group, member, now.mono_ms + timeout_ms);
    }

    /// Classic members and Streams members have their own.
    pub(super) fn session_timeout_ms(&self, group: &str, member: &str) -> u64 {
        let of_streams = || Some(self.streams(group)?.members.get(member)?.session_timeout_ms);
        let own = self.classic_session_timeout_ms(group, member).or_else(of_streams);
        own.unwrap_or(self.config.session_timeout_ms)
    }

    /// Starts the time within which a member must do what it is asked to now.
    pub(super) fn start_revocation(&mut self, now: Now, group: &str, member: &str) {
        let timeout_ms = if let Some(streams) = self.streams(group) {
            streams.members.get(member).map(|member| member.rebalance_timeout_ms)
        } else {
            self.state
                .group(group)
                .and_then(|it| Some(it.members.get(member)?.rebalance_timeout_ms))
        };
        // The member may have missed the first response that asked it, and count from a later one.
        // If it gets no response at all, it stops when its session ends. Only after both may another
        // member get its partitions.
        let renewed_ms = now.mono_ms + self.session_timeout_ms(group, member);
        let session_ends_ms = self.session_deadline_ms(group, member).unwrap_or(0).max(renewed_ms);
        let timer = Timer::Revocation { group: group.to_owned(), member: member.to_owned() };
        self.deadlines.set(timer, session_ends_ms + u64::from(timeout_ms.unwrap_or(0)));
    }

    pub(super) fn cancel_revocation(&mut self, group: &str, member: &str) {
        let (group, member) = (group.to_owned(), member.to_owned());
        self.deadlines.cancel(&Timer::Revocation { group, member });
    }

    pub(super) fn session_deadline_ms(&self, group: &str, member: &str) -> Option<u64> {
        self.deadlines.get(&Timer::Session { group: group.to_owned(), member: member.to_owned() })
    }

    pub(super) fn revocation_deadline_ms(&self, group: &str, member: &str) -> Option<u64> {
        let (group, member) = (group.to_owned(), member.to_owned());
        self.deadlines.get(&Timer::Revocation { group, member })
    }

    /// Drops the timers and the soft state of a member that is gone.
    pub(super) fn end_session(&mut self, group: &str, member: &str) {
        let soft_state = self.soft_state_mut(group);
        soft_state.sequences.remove(member);
        soft_state.given_up.remove(member);
        soft_state.unreported.remove(member);
        soft_state.streams.reports_due_ms.remove(member);
        self.cancel_revocation(group, member);
        let (group, member) = (group.to_owned(), member.to_owned());
        self.deadlines.cancel(&Timer::Session { group, member });
    }

    /// Refuses a new member if the group has as many as it takes.
    pub(super) fn check_member_count(&self, name: &str, members: usize) -> Result<(), Failure> {
        let members_max = self.config.members_max;
        if members < members_max {
            return Ok(());
        }
        let message = format!("group {name:?} has reached its limit of {members_max} members");
        Err(Failure::new(ErrorCode::GroupFull, message))
    }

    /// Tells a member whose instance name is taken which member to stop, or how long to wait.
    pub(super) fn unreleased_instance(
        &self,
        now: Now,
        group: &str,
        holder: &str,
        host: &str,
    ) -> Failure {
        let at = if host.is_empty() { String::new() } else { format!(" at {host}") };
        let session_ends_ms = self.session_deadline_ms(group, holder).unwrap_or(now.mono_ms);
        let left_ms = session_ends_ms.saturating_sub(now.mono_ms);
        let message = format!(
            "member {holder:?}{at} holds this instance; its session ends in {left_ms} ms unless \
             it sends a heartbeat"
        );
        Failure::new(ErrorCode::UnreleasedInstance, message)
    }
}
