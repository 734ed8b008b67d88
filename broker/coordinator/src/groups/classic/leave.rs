//! `Heartbeat` and `LeaveGroup` of classic members.

use tidemark_protocol::{ErrorCode, Failure, messages::RemovalReason};

use super::{ClassicMembership, rebalance_in_progress};
use crate::{
    decision::Now,
    groups::{
        Timer,
        checks::{unknown_group, unknown_member},
        request::{ClassicHeartbeat, LeaveGroup, LeavingMember, MemberName},
    },
};

impl ClassicMembership<'_> {
    pub(in crate::groups) fn heartbeat(
        &mut self,
        now: Now,
        heartbeat: &ClassicHeartbeat,
    ) -> Result<(), Failure> {
        let ClassicHeartbeat { group: name, member, instance, generation } = heartbeat;
        let classic = self.context.classic(name).ok_or_else(|| unknown_member(name, member))?;
        classic.require(name, member, instance.as_deref())?;
        classic.require_generation(*generation)?;
        let is_preparing = classic.is_preparing();
        self.context.renew_classic_session(now, name, member);
        if is_preparing { Err(rebalance_in_progress(name)) } else { Ok(()) }
    }

    pub(in crate::groups) fn leave_group(
        &mut self,
        now: Now,
        leave: &LeaveGroup,
    ) -> Vec<Result<(), ErrorCode>> {
        let name = &leave.group;
        let members_before = self.context.member_count(name);
        let results =
            leave.members.iter().map(|one| self.leave_member(now, name, one)).collect::<Vec<_>>();
        if self.context.member_count(name) < members_before {
            self.rebalance(now, name);
        } else if !self.drop_if_unused(name) {
            // No member left, only an issued id was returned. The group may have waited for nothing
            // else.
            self.complete_if_all_joined(now, name);
        }
        results
    }

    fn leave_member(
        &mut self,
        now: Now,
        name: &str,
        leaving: &LeavingMember,
    ) -> Result<(), ErrorCode> {
        let LeavingMember { member, instance } = leaving;
        let classic = self.context.classic_mut(name);
        if classic.pending_joins.remove(member) {
            let timer = Timer::PendingJoin { group: name.to_owned(), member: member.clone() };
            self.context.deadlines.cancel(&timer);
            return Ok(());
        }
        let holder = instance.as_deref().and_then(|instance| classic.member_of_instance(instance));
        let id = leaving.id(holder, classic.members.contains_key(member))?.to_owned();
        self.drop_member(now, name, &id, RemovalReason::Left);
        Ok(())
    }

    pub(in crate::groups) fn remove_member(
        &mut self,
        now: Now,
        name: &str,
        member: &MemberName,
    ) -> Result<(), Failure> {
        let classic = self.context.classic(name).ok_or_else(|| unknown_group(name))?;
        let (requested, id) = match member {
            MemberName::Id(id) => (id, classic.members.contains_key(id).then(|| id.clone())),
            MemberName::Instance(instance) => {
                (instance, classic.member_of_instance(instance).map(str::to_owned))
            }
        };
        let id = id.ok_or_else(|| unknown_member(name, requested))?;
        self.drop_member(now, name, &id, RemovalReason::Kicked);
        self.rebalance(now, name);
        Ok(())
    }
}

impl LeavingMember {
    /// The id of the member that is meant: `holder` if the request names an instance, which that
    /// member holds.
    pub(in crate::groups) fn id<'a>(
        &'a self,
        holder: Option<&'a str>,
        is_member: bool,
    ) -> Result<&'a str, ErrorCode> {
        match (&self.instance, holder) {
            (Some(_), Some(holder)) if self.member.is_empty() || holder == self.member => {
                Ok(holder)
            }
            (Some(_), Some(_)) => Err(ErrorCode::FencedInstance),
            (None, _) if is_member => Ok(&self.member),
            (Some(_) | None, _) => Err(ErrorCode::UnknownMember),
        }
    }
}
