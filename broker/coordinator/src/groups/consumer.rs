//! Groups with server-side assignment (KIP-848). This file handles the heartbeats of their members.

mod convert;
mod membership;
mod mixed;
mod target;

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, TopicPartition, messages::RemovalReason};

pub(super) use self::target::assignor_of;
use super::{
    Assignor,
    checks::{check_group_name, check_instance, check_name},
    classic::ClassicMembership,
    context::Context,
    reconcile::{MemberTarget, check_epoch, reconcile},
    record::{Change, Current, Member, MemberState},
    request::{Heartbeat, HeartbeatResponse, JOIN_EPOCH, LEAVE_EPOCH, LEAVE_STATIC_EPOCH},
    state::Group,
    subscription,
};
use crate::decision::Now;

/// Serves groups with server-side assignment, including their members of the classic protocol.
pub(super) struct ConsumerMembership<'a> {
    context: &'a mut Context,
}

impl<'a> ConsumerMembership<'a> {
    pub(super) fn new(context: &'a mut Context) -> Self {
        Self { context }
    }

    pub(super) fn heartbeat(
        &mut self,
        now: Now,
        heartbeat: &Heartbeat,
    ) -> Result<HeartbeatResponse, Failure> {
        self.check_heartbeat(heartbeat)?;
        self.reject_possibly_stale(heartbeat)?;
        match heartbeat.epoch {
            JOIN_EPOCH => self.join(now, heartbeat)?,
            LEAVE_EPOCH | LEAVE_STATIC_EPOCH => {
                self.leave(now, heartbeat)?;
                return Ok(self.leave_response(heartbeat.epoch));
            }
            _ => self.stay(now, heartbeat)?,
        }
        let Heartbeat { group, member, sequence, epoch, .. } = heartbeat;
        self.context.renew_session(now, group, member);
        if let Some(sequence) = sequence {
            self.context.soft_state_mut(group).sequences.insert(member.clone(), *sequence);
        }
        // A member that joins owns nothing: what it had under this id before is void.
        let nothing = BTreeSet::new();
        let owned = if *epoch == JOIN_EPOCH { Some(&nothing) } else { heartbeat.owned.as_ref() };
        self.reconcile(now, group, member, owned);
        // This response already carries the change.
        self.context.out.released_heartbeats.remove(&(group.clone(), member.clone()));
        Ok(self.heartbeat_response(group, member, owned))
    }

    /// Refuses a member's first request to this coordinator if it would revoke partitions. Such a
    /// request may be older than one that the previous coordinator answered. The member's next
    /// request counts.
    fn reject_possibly_stale(&mut self, heartbeat: &Heartbeat) -> Result<(), Failure> {
        let Heartbeat { group, member, epoch, owned, .. } = heartbeat;
        let known = self.context.state.group(group).and_then(|group| group.currents.get(member));
        let (Some(sequence), Some(current)) = (heartbeat.sequence, known) else { return Ok(()) };
        let keeps = |partition| {
            *epoch > JOIN_EPOCH && owned.as_ref().is_none_or(|owned| owned.contains(partition))
        };
        let sequences = self.context.soft_state.get(group).map(|soft| &soft.sequences);
        let is_first = !sequences.is_some_and(|sequences| sequences.contains_key(member));
        if !is_first || current.held().all(keeps) {
            return Ok(());
        }
        self.context.soft_state_mut(group).sequences.insert(member.clone(), sequence);
        let message = format!("group {group:?} has a new coordinator; resend the heartbeat");
        Err(Failure::new(ErrorCode::StaleRequest, message))
    }

    /// Refuses what is invalid in any state of the group, and requests that a later one overtook.
    fn check_heartbeat(&self, heartbeat: &Heartbeat) -> Result<(), Failure> {
        let refuse = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
        check_group_name(&heartbeat.group)?;
        check_name("member id", &heartbeat.member)?;
        check_instance(heartbeat.instance.as_deref())?;
        heartbeat.rack.as_deref().map_or(Ok(()), |rack| check_name("rack", rack))?;
        for (what, name) in [("client id", &heartbeat.client_id), ("host", &heartbeat.host)] {
            if !name.is_empty() {
                check_name(what, name)?;
            }
        }
        if let Some(subscription) = &heartbeat.subscription {
            subscription::check(subscription)?;
        }
        if let Some(name) = &heartbeat.assignor
            && Assignor::by_name(name).is_none()
        {
            let message = format!("there is no assignor {name:?}; use sticky, uniform or range");
            return Err(Failure::new(ErrorCode::UnknownAssignor, message));
        }
        let limit_ms = self.context.config.rebalance_timeout_ms_max;
        if heartbeat.rebalance_timeout_ms.is_some_and(|ms| !(1..=limit_ms).contains(&ms)) {
            return refuse(format!("the rebalance timeout must be 1 to {limit_ms} ms"));
        }
        if heartbeat.epoch < LEAVE_STATIC_EPOCH {
            return refuse(format!("invalid member epoch {}", heartbeat.epoch));
        }
        let soft = self.context.soft_state.get(&heartbeat.group);
        let last = soft.and_then(|soft| soft.sequences.get(&heartbeat.member));
        match (heartbeat.sequence, last) {
            (Some(sequence), Some(last)) if sequence <= *last => {
                let message = format!("request {sequence} arrived after request {last}");
                Err(Failure::new(ErrorCode::StaleRequest, message))
            }
            _ => Ok(()),
        }
    }

    fn join(&mut self, now: Now, heartbeat: &Heartbeat) -> Result<(), Failure> {
        let Heartbeat { group: name, member: id, .. } = heartbeat;
        self.context.check_no_streams_members(name)?;
        // Not read from the log: the log does not have a first generation that is still being
        // formed.
        let converted = match self.context.classic(name) {
            Some(classic) if classic.member_count() > 0 => {
                Some(classic.to_consumer_group(name, &self.context.topics)?)
            }
            _ => None,
        };
        let group = converted.as_ref().or(self.context.state.group(name));
        let kind = self.join_kind(now, heartbeat, group)?;
        let member = updated_member(kind.before(group, id), heartbeat)?;
        self.context.erase_streams(name);
        match converted {
            Some(group) => self.convert_to_consumer_group(now, name, group),
            None => ClassicMembership::new(self.context).hand_over_epoch(name),
        }
        self.enter(now, name, id, kind, member);
        if self.context.state.group(name).is_some_and(|group| group.topics.is_none()) {
            // Only a static member was replaced, in a group that was a classic one until now.
            self.reassign(now, name);
        }
        Ok(())
    }

    /// Writes what a joining member says about itself, and new targets if they depend on it.
    pub(super) fn enter(&mut self, now: Now, name: &str, id: &str, kind: JoinKind, member: Member) {
        let before = kind.before(self.context.state.group(name), id);
        let is_unchanged = before == Some(&member);
        let same = before.is_some_and(|before| has_same_assignor_input(before, &member));
        match kind {
            JoinKind::Rejoin if is_unchanged => {}
            JoinKind::Replace(old) => self.replace_member(now, name, &old, id, member),
            JoinKind::Rejoin | JoinKind::New => {
                self.context.write(Change::Member(name.to_owned(), id.to_owned(), Some(member)));
            }
        }
        if !same {
            self.reassign_for(now, name, id);
        }
    }

    /// How a member that sends a join enters the group, or why it cannot.
    fn join_kind(
        &self,
        now: Now,
        heartbeat: &Heartbeat,
        group: Option<&Group>,
    ) -> Result<JoinKind, Failure> {
        let Heartbeat { group: name, member: id, .. } = heartbeat;
        let Some(group) = group else {
            return self.context.check_group_count(name).map(|()| JoinKind::New);
        };
        if let Some(member) = group.members.get(id)
            && member.instance != heartbeat.instance
        {
            let message = format!("member {id:?} has joined with another instance id");
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        let held_by =
            heartbeat.instance.as_deref().and_then(|instance| group.member_of_instance(instance));
        match held_by {
            Some(holder) if holder == id => return Ok(JoinKind::Rejoin),
            // A classic member does not say when it leaves temporarily.
            Some(holder)
                if group.currents[holder].epoch == LEAVE_STATIC_EPOCH
                    || group.members[holder].classic.is_some() =>
            {
                return Ok(JoinKind::Replace(holder.to_owned()));
            }
            Some(holder) => {
                let host = &group.members[holder].host;
                return Err(self.context.unreleased_instance(now, name, holder, host));
            }
            None => {}
        }
        if group.members.contains_key(id) {
            return Ok(JoinKind::Rejoin);
        }
        self.context.check_member_count(name, group.members.len()).map(|()| JoinKind::New)
    }

    fn stay(&mut self, now: Now, heartbeat: &Heartbeat) -> Result<(), Failure> {
        let Heartbeat { group: name, member: id, .. } = heartbeat;
        let (group, member) =
            self.context.require_member(name, id, heartbeat.instance.as_deref())?;
        let current = &group.currents[id];
        check_epoch(id, heartbeat.epoch, current.epoch, current.previous_epoch, || {
            heartbeat.owned.as_ref().is_some_and(|owned| owned.is_subset(&current.assigned))
        })?;
        let changed = updated_member(Some(member), heartbeat)?;
        if changed == *member {
            return Ok(());
        }
        let same = has_same_assignor_input(member, &changed);
        self.context.write(Change::Member(name.clone(), id.clone(), Some(changed)));
        if !same {
            self.reassign_for(now, name, id);
        }
        Ok(())
    }

    fn leave(&mut self, now: Now, heartbeat: &Heartbeat) -> Result<(), Failure> {
        let Heartbeat { group, member, .. } = heartbeat;
        let (_, found) =
            self.context.require_member(group, member, heartbeat.instance.as_deref())?;
        if heartbeat.epoch == LEAVE_STATIC_EPOCH {
            if found.instance.is_none() {
                let message = "only a static member can leave temporarily".to_owned();
                return Err(Failure::new(ErrorCode::InvalidRequest, message));
            }
            self.leave_temporarily(group, member);
            self.context.renew_session(now, group, member);
            return Ok(());
        }
        let reason = if heartbeat.missed_processing_deadline {
            RemovalReason::MissedProcessingDeadline
        } else {
            RemovalReason::Left
        };
        self.remove(now, group, member, reason);
        self.members_left(now, group);
        Ok(())
    }

    /// Moves a member one step towards its target, given the partitions that it reports to own.
    fn reconcile(
        &mut self,
        now: Now,
        name: &str,
        id: &str,
        owned: Option<&BTreeSet<TopicPartition>>,
    ) {
        let presumed = owned.is_none().then(|| self.presumed_report(name, id)).flatten();
        let (known, next) = self.next_current(name, id, owned.or(presumed.as_ref()));
        self.note_unreported(name, id, owned, known.as_ref(), &next);
        if known.as_ref() == Some(&next) {
            return;
        }
        let frees_partitions =
            known.is_some_and(|known| known.held().any(|partition| !next.holds(partition)));
        self.context.write(Change::Current(name.to_owned(), id.to_owned(), Some(next)));
        self.update_revocation_timer(now, name, id);
        if frees_partitions {
            self.release_waiting_heartbeats(name);
        }
    }

    /// What a silent member owns, if it only has to revoke partitions of deleted topics that it has never
    /// reported. librdkafka skips a topic whose name it cannot look up, and then has no change to report.
    fn presumed_report(&self, name: &str, id: &str) -> Option<BTreeSet<TopicPartition>> {
        let unreported = self.context.soft_state.get(name)?.unreported.get(id)?;
        let current = self.context.state.group(name)?.currents.get(id)?;
        let was_never_used =
            |partition| unreported.contains(partition) && !self.context.topics.contains(partition);
        (current.state == MemberState::Unrevoked && current.revoking.iter().all(was_never_used))
            .then(|| current.assigned.clone())
    }

    /// A heartbeat without `owned` repeats the member's last report.
    fn note_unreported(
        &mut self,
        name: &str,
        id: &str,
        owned: Option<&BTreeSet<TopicPartition>>,
        known: Option<&Current>,
        next: &Current,
    ) {
        if owned.is_none() && known == Some(next) {
            return;
        }
        let all = &mut self.context.soft_state_mut(name).unreported;
        let before = all.remove(id).unwrap_or_default();
        let is_reported = |partition: &TopicPartition| match owned {
            Some(owned) => owned.contains(partition),
            None => {
                known.is_some_and(|known| known.holds(partition)) && !before.contains(partition)
            }
        };
        let unreported: BTreeSet<_> =
            next.held().filter(|one| !is_reported(one)).copied().collect();
        if !unreported.is_empty() {
            all.insert(id.to_owned(), unreported);
        }
    }

    /// What a member has, if it is known, and what it has after its next step.
    pub(super) fn next_current(
        &self,
        name: &str,
        id: &str,
        owned: Option<&BTreeSet<TopicPartition>>,
    ) -> (Option<Current>, Current) {
        let group = self.context.state.group(name).expect("it has this member");
        let epochs = group.epochs.expect("a group with members has epochs");
        let target =
            MemberTarget { epoch: epochs.assignment, assigned: &group.targets[id].partitions };
        let known = group.currents.get(id).cloned();
        let is_free = |partition: &_| group.holder(partition).is_none_or(|holder| holder == id);
        let before = known.clone().unwrap_or_else(Current::new).into();
        let next = reconcile(before, target, owned, is_free).into_current();
        assert!(next.epoch <= target.epoch, "{id:?} is ahead of its group: {next:?}");
        (known, next)
    }

    fn heartbeat_response(
        &self,
        name: &str,
        id: &str,
        owned: Option<&BTreeSet<TopicPartition>>,
    ) -> HeartbeatResponse {
        let group = self.context.state.group(name).expect("it has this member");
        let current = &group.currents[id];
        let known = owned == Some(&current.assigned);
        let settled = current.state == MemberState::Stable
            && (known || owned.is_none())
            && !self.context.is_assignment_pending(name);
        HeartbeatResponse {
            epoch: current.epoch,
            heartbeat_interval_ms: if settled {
                self.context.config.heartbeat_interval_ms
            } else {
                self.context.config.reconcile_interval_ms
            },
            session_timeout_ms: self.context.config.session_timeout_ms,
            assignment: (!known).then(|| current.assigned.clone()),
        }
    }

    fn leave_response(&self, epoch: i32) -> HeartbeatResponse {
        HeartbeatResponse {
            epoch,
            heartbeat_interval_ms: self.context.config.heartbeat_interval_ms,
            session_timeout_ms: self.context.config.session_timeout_ms,
            assignment: None,
        }
    }
}

/// How a member that sends a join enters the group.
pub(super) enum JoinKind {
    New,
    /// It is a member already: its first join got lost, or it starts over.
    Rejoin,
    /// It replaces the static member that had this id.
    Replace(String),
}

impl JoinKind {
    /// The member whose place `id` takes.
    fn before<'a>(&self, group: Option<&'a Group>, id: &str) -> Option<&'a Member> {
        match self {
            Self::New => None,
            Self::Rejoin => group?.members.get(id),
            Self::Replace(old) => group?.members.get(old),
        }
    }
}

/// The member as the heartbeat describes it.
fn updated_member(before: Option<&Member>, heartbeat: &Heartbeat) -> Result<Member, Failure> {
    let needed = |what: &str| {
        let message = format!("a member must join with a {what}");
        Failure::new(ErrorCode::InvalidRequest, message)
    };
    let (topics, regex) = match (&heartbeat.subscription, before) {
        (Some(subscription), _) => (subscription.topics.clone(), subscription.regex.clone()),
        (None, Some(before)) if heartbeat.epoch != JOIN_EPOCH => {
            (before.topics.clone(), before.regex.clone())
        }
        _ => return Err(needed("subscription")),
    };
    let unchanged = before.filter(|_| heartbeat.epoch != JOIN_EPOCH);
    let rebalance_timeout_ms = heartbeat
        .rebalance_timeout_ms
        .or(unchanged.map(|member| member.rebalance_timeout_ms))
        .ok_or_else(|| needed("rebalance timeout"))?;
    let or_before = |reported: &str, before: Option<&String>| match before {
        Some(before) if reported.is_empty() => before.clone(),
        _ => reported.to_owned(),
    };
    Ok(Member {
        instance: heartbeat.instance.clone().or_else(|| before.and_then(|b| b.instance.clone())),
        rack: heartbeat.rack.clone().or_else(|| before.and_then(|b| b.rack.clone())),
        client_id: or_before(&heartbeat.client_id, before.map(|before| &before.client_id)),
        host: or_before(&heartbeat.host, before.map(|before| &before.host)),
        topics,
        regex,
        rebalance_timeout_ms,
        assignor: match &heartbeat.assignor {
            Some(name) => Assignor::by_name(name),
            None => before.and_then(|before| before.assignor),
        },
        classic: None,
        user: heartbeat.user.clone(),
    })
}

/// Whether an assignor treats both alike, so that the targets stay valid.
fn has_same_assignor_input(a: &Member, b: &Member) -> bool {
    (&a.topics, &a.regex, &a.rack, &a.instance, a.assignor, &a.user)
        == (&b.topics, &b.regex, &b.rack, &b.instance, b.assignor, &b.user)
}
