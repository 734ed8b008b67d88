//! Classic members in a group with server-side assignment (KIP-848).
//!
//! A group has members of both protocols while an application migrates from one to the other. The
//! coordinator assigns partitions to all of them alike. A classic member receives its assignment in
//! three steps: its heartbeat is rejected, it sends `JoinGroup`, and it sends `SyncGroup`. Its
//! generation is its member epoch.
//!
//! Partitions that it no longer owns when it joins are released only on `SyncGroup`, which proves
//! that the member received the response to its `JoinGroup`. A delayed duplicate of an earlier
//! `JoinGroup` therefore cannot release partitions that the member has acquired since.

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, TopicPartition, messages::RemovalReason};

use super::{ConsumerMembership, JoinKind};
use crate::{
    decision::{Now, Token},
    groups::{
        Outcome,
        checks::unknown_member,
        classic::{illegal_generation, rebalance_in_progress},
        embedded::{Subscribed, read_subscription, write_assignment},
        record::{Change, ClassicProtocol, ClassicProtocols, Current, Member, MemberState},
        request::{
            CONSUMER, ClassicHeartbeat, GroupResponse, JoinGroup, JoinedGroup, LeaveGroup,
            LeavingMember, SyncGroup, SyncedGroup,
        },
        state::Group,
    },
};

impl ConsumerMembership<'_> {
    pub(in crate::groups) fn join_mixed(
        &mut self,
        now: Now,
        token: Token,
        join: JoinGroup,
    ) -> Outcome {
        let name = join.group.clone();
        let group = self.context.state.group(&name).expect("the caller found its members");
        let subscribed = self.check_subscription(group, &join)?;
        let kind = self.mixed_join_kind(group, &join)?;
        let needs_id =
            join.member.is_empty() && join.require_known_member && join.instance.is_none();
        let id = if join.member.is_empty() { join.new_member.clone() } else { join.member.clone() };
        if needs_id {
            return Ok(Some(GroupResponse::MemberIdRequired { member: id }));
        }
        let protocol = join.protocols[0].0.clone();
        let owned = subscribed.owned.clone();
        self.enter(now, &name, &id, kind, classic_member(subscribed, join));
        self.reconcile_classic(&name, &id, &owned);
        self.context.renew_session(now, &name, &id);
        if self.convert_to_classic(now, &name, Some((&id, token))) {
            return Ok(None);
        }
        self.context.start_revocation(now, &name, &id);
        let group = self.context.state.group(&name).expect("the member is in it");
        Ok(Some(GroupResponse::JoinGroup(JoinedGroup {
            generation: group.currents[&id].epoch,
            protocol_type: CONSUMER.to_owned(),
            protocol,
            // The coordinator leads.
            leader: String::new(),
            member: id,
            members: Vec::new(),
            previous_leader: None,
        })))
    }

    /// The member must be a consumer, and share a protocol with the other classic members, so that
    /// these can be a classic group again.
    fn check_subscription(&self, group: &Group, join: &JoinGroup) -> Result<Subscribed, Failure> {
        let refuse = |message: String| Failure::new(ErrorCode::GroupProtocolMismatch, message);
        if join.protocol_type != CONSUMER {
            let message = format!(
                "the group has the protocol type {CONSUMER:?}, not {:?}",
                join.protocol_type
            );
            return Err(refuse(message));
        }
        let is_other = |(id, member): &(&String, &Member)| {
            **id != join.member && (join.instance.is_none() || member.instance != join.instance)
        };
        let others =
            || group.members.iter().filter(is_other).filter_map(|(_, it)| it.classic.as_ref());
        let in_common = |(name, _): &(String, Vec<u8>)| others().all(|other| other.supports(name));
        if !join.protocols.iter().any(in_common) {
            let message = "the member supports no protocol that all other classic members support";
            return Err(refuse(message.to_owned()));
        }
        read_subscription(&join.protocols[0].1, &self.context.topics).ok_or_else(|| {
            refuse("the member's metadata is not the subscription of a Kafka consumer".to_owned())
        })
    }

    fn mixed_join_kind(&self, group: &Group, join: &JoinGroup) -> Result<JoinKind, Failure> {
        let JoinGroup { group: name, member, instance, .. } = join;
        let holder = instance.as_deref().and_then(|instance| group.member_of_instance(instance));
        match holder {
            // As in a classic group, the member that starts last has the instance.
            Some(holder) if member.is_empty() => return Ok(JoinKind::Replace(holder.to_owned())),
            Some(_) => {
                return self
                    .context
                    .require_member(name, member, instance.as_deref())
                    .map(|_| JoinKind::Rejoin);
            }
            None if instance.is_some() && !member.is_empty() => {
                return Err(unknown_member(name, member));
            }
            None => {}
        }
        let id = if member.is_empty() { &join.new_member } else { member };
        if group.members.contains_key(id) {
            return Ok(JoinKind::Rejoin);
        }
        self.context.check_member_count(name, group.members.len()).map(|()| JoinKind::New)
    }

    /// Moves a member that joins one step towards its target. What it has given up stays its own
    /// until it asks for its share.
    fn reconcile_classic(&mut self, name: &str, id: &str, owned: &BTreeSet<TopicPartition>) {
        let (known, mut next) = self.next_current(name, id, Some(owned));
        let held = known.iter().flat_map(Current::held);
        let given_up: BTreeSet<_> =
            held.filter(|partition| !next.holds(partition)).copied().collect();
        if !given_up.is_empty() {
            next.revoking.extend(&given_up);
            next.state = MemberState::Unrevoked;
        }
        self.context.soft_state_mut(name).given_up.insert(id.to_owned(), given_up);
        if known.as_ref() != Some(&next) {
            self.context.write(Change::Current(name.to_owned(), id.to_owned(), Some(next)));
        }
    }

    pub(in crate::groups) fn sync_mixed(&mut self, now: Now, sync: &SyncGroup) -> Outcome {
        let SyncGroup { group: name, member: id, instance, generation, .. } = sync;
        let (group, classic) = self.require_classic(name, id, instance.as_deref(), *generation)?;
        check_protocol(sync, &classic.first().name)?;
        let (current, epochs) = (&group.currents[id], group.epochs.expect("it has members"));
        if epochs.assignment > current.epoch && current.state != MemberState::Unrevoked {
            self.expect_join(now, name, id);
            return Err(rebalance_in_progress(name));
        }
        self.free_given_up(name, id);
        self.context.renew_session(now, name, id);
        let group = self.context.state.group(name).expect("the member is in it");
        let (current, first) = (&group.currents[id], group.members[id].classic.as_ref());
        let first = first.expect("it was found above").first();
        let synced = SyncedGroup {
            protocol_type: CONSUMER.to_owned(),
            protocol: first.name.clone(),
            assignment: write_assignment(&current.assigned, &first.metadata, &self.context.topics),
        };
        if current.state != MemberState::Unrevoked {
            self.context.cancel_revocation(name, id);
        }
        Ok(Some(GroupResponse::SyncGroup(synced)))
    }

    /// Frees what a member gave up before its last `JoinGroup`.
    fn free_given_up(&mut self, name: &str, id: &str) {
        let given_up = self.context.soft_state_mut(name).given_up.remove(id).unwrap_or_default();
        if given_up.is_empty() {
            return;
        }
        let group = self.context.state.group(name).expect("the caller found the member in it");
        let mut current = group.currents[id].clone();
        current.revoking.retain(|partition| !given_up.contains(partition));
        if current.revoking.is_empty() {
            let has_all = current.assigned == group.targets[id].partitions;
            current.state = if has_all { MemberState::Stable } else { MemberState::Unreleased };
        }
        self.context.write(Change::Current(name.to_owned(), id.to_owned(), Some(current)));
        self.release_waiting_heartbeats(name);
    }

    pub(in crate::groups) fn heartbeat_mixed(
        &mut self,
        now: Now,
        heartbeat: &ClassicHeartbeat,
    ) -> Result<(), Failure> {
        let ClassicHeartbeat { group: name, member: id, instance, generation } = heartbeat;
        self.require_classic(name, id, instance.as_deref(), *generation)?;
        self.context.renew_session(now, name, id);
        if self.must_join(name, id) {
            self.expect_join(now, name, id);
            return Err(rebalance_in_progress(name));
        }
        Ok(())
    }

    /// Whether a member has to join again to get or to give up partitions.
    fn must_join(&self, name: &str, id: &str) -> bool {
        let group = self.context.state.group(name).expect("the caller found the member in it");
        let (current, epochs) = (&group.currents[id], group.epochs.expect("it has members"));
        // It has not asked for its share since the last `JoinGroup`. If that was a late copy, the member
        // does not know that its share has changed.
        let awaits_sync =
            self.context.soft_state.get(name).is_some_and(|soft| soft.given_up.contains_key(id));
        let is_free = |partition| group.holder(partition).is_none_or(|holder| holder == id);
        awaits_sync
            || epochs.assignment > current.epoch
            || match current.state {
                MemberState::Stable => false,
                MemberState::Unrevoked => true,
                // Most classic members stop consuming to join, so once for all partitions is enough.
                MemberState::Unreleased => {
                    group.targets[id].partitions.difference(&current.assigned).all(is_free)
                }
            }
    }

    /// Gives a member its rebalance timeout to join, from the first time that it is asked to.
    fn expect_join(&mut self, now: Now, name: &str, id: &str) {
        if self.context.revocation_deadline_ms(name, id).is_none() {
            self.context.start_revocation(now, name, id);
        }
    }

    /// Returns the group, and what it knows of a member that uses the classic protocol and is in this
    /// generation.
    fn require_classic(
        &self,
        name: &str,
        id: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(&Group, &ClassicProtocols), Failure> {
        let (group, member) = self.context.require_member(name, id, instance)?;
        let classic = member.classic.as_ref().ok_or_else(|| unknown_member(name, id))?;
        let epoch = group.currents[id].epoch;
        if epoch == generation {
            Ok((group, classic))
        } else {
            Err(illegal_generation(epoch, generation))
        }
    }

    /// Removes members of either protocol.
    pub(in crate::groups) fn leave_mixed(
        &mut self,
        now: Now,
        leave: &LeaveGroup,
    ) -> Vec<Result<(), ErrorCode>> {
        let name = &leave.group;
        let members = leave.members.iter();
        let results: Vec<_> = members.map(|one| self.leave_mixed_member(now, name, one)).collect();
        if results.iter().any(Result::is_ok) {
            self.members_left(now, name);
        }
        results
    }

    fn leave_mixed_member(
        &mut self,
        now: Now,
        name: &str,
        leaving: &LeavingMember,
    ) -> Result<(), ErrorCode> {
        let group = self.context.state.group(name).ok_or(ErrorCode::UnknownMember)?;
        let holder = leaving.instance.as_deref().and_then(|it| group.member_of_instance(it));
        let id = leaving.id(holder, group.members.contains_key(&leaving.member))?.to_owned();
        // Others leave by a heartbeat. So an administrator removes them.
        let is_classic = group.members[&id].classic.is_some();
        let reason = if is_classic { RemovalReason::Left } else { RemovalReason::Kicked };
        self.remove(now, name, &id, reason);
        Ok(())
    }
}

fn classic_member(subscribed: Subscribed, join: JoinGroup) -> Member {
    let protocols = join.protocols.into_iter();
    let protocols = protocols.map(|(name, metadata)| ClassicProtocol { name, metadata });
    Member {
        instance: join.instance,
        rack: subscribed.rack,
        client_id: join.client_id,
        host: join.host,
        topics: subscribed.topics,
        regex: None,
        rebalance_timeout_ms: join.rebalance_timeout_ms,
        assignor: None,
        classic: Some(ClassicProtocols {
            session_timeout_ms: join.session_timeout_ms,
            protocols: protocols.collect(),
        }),
        user: None,
    }
}

fn check_protocol(sync: &SyncGroup, protocol: &str) -> Result<(), Failure> {
    let fits = |requested: &Option<String>, known: &str| {
        requested.as_deref().is_none_or(|requested| requested == known)
    };
    if fits(&sync.protocol_type, CONSUMER) && fits(&sync.protocol, protocol) {
        return Ok(());
    }
    let message = format!("the member has the protocol {protocol:?} of type {CONSUMER:?}");
    Err(Failure::new(ErrorCode::GroupProtocolMismatch, message))
}
