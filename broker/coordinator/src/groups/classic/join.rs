//! `JoinGroup`: a member joins or rejoins, and gets its response when all members have joined.

use tidemark_protocol::{ErrorCode, Failure};

use super::{
    ClassicMembership,
    state::{ActiveMember, ClassicGroup, Phase},
};
use crate::{
    decision::{Now, Token},
    groups::{
        Outcome, Timer,
        checks::{check_group_name, check_instance, check_name, unknown_member},
        embedded::read_topics,
        request::{CONSUMER, GroupResponse, JoinGroup, JoinedGroup, JoinedMember},
    },
    limits::{CLASSIC_MEMBER_BYTES_MAX, CLASSIC_PROTOCOLS_MAX},
};

impl ClassicMembership<'_> {
    pub(in crate::groups) fn join_group(
        &mut self,
        now: Now,
        token: Token,
        join: JoinGroup,
    ) -> Outcome {
        self.check_protocols(&join)?;
        let name = join.group.clone();
        let is_member = |classic: &ClassicGroup| classic.members.contains_key(&join.member);
        if self.context.classic(&name).is_some_and(is_member) {
            return self.rejoin(now, token, join);
        }
        if let Some(holder) = self.check_new_member(&join)? {
            self.begin(&name);
            return Ok(self.replace_static_member(now, token, &holder, join));
        }
        self.begin(&name);
        if join.member.is_empty() && join.require_known_member && join.instance.is_none() {
            return Ok(Some(self.issue_member_id(now, &join)));
        }
        let id = if join.member.is_empty() { join.new_member.clone() } else { join.member.clone() };
        self.context
            .deadlines
            .cancel(&Timer::PendingJoin { group: name.clone(), member: id.clone() });
        let classic = self.context.classic_mut(&name);
        classic.pending_joins.remove(&id);
        classic.protocol_type = Some(join.protocol_type.clone());
        classic.members.insert(id.clone(), active_member(join, Some(token)));
        if let Phase::Preparing { has_grown, .. } = &mut classic.phase {
            *has_grown = true;
        }
        self.context.renew_classic_session(now, &name, &id);
        self.rebalance(now, &name);
        Ok(None)
    }

    /// Rejects what is invalid in any state of the group.
    pub(in crate::groups) fn check_join(&self, join: &JoinGroup) -> Result<(), Failure> {
        let refuse = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
        check_group_name(&join.group)?;
        check_name(
            "member id",
            if join.member.is_empty() { &join.new_member } else { &join.member },
        )?;
        if join.protocol_type.is_empty() || join.protocols.is_empty() {
            let message = "a member must name its protocol type and a protocol".to_owned();
            return Err(Failure::new(ErrorCode::GroupProtocolMismatch, message));
        }
        check_name("protocol type", &join.protocol_type)?;
        check_instance(join.instance.as_deref())?;
        for (what, name) in [("client id", &join.client_id), ("host", &join.host)] {
            if !name.is_empty() {
                check_name(what, name)?;
            }
        }
        let (least_ms, most_ms) = self.context.config.classic_session_timeout_ms;
        if !(least_ms..=most_ms).contains(&join.session_timeout_ms) {
            return refuse(format!("the session timeout must be {least_ms} to {most_ms} ms"));
        }
        let limit_ms = self.context.config.rebalance_timeout_ms_max;
        if !(1..=limit_ms).contains(&join.rebalance_timeout_ms) {
            return refuse(format!("the rebalance timeout must be 1 to {limit_ms} ms"));
        }
        if join.protocols.len() > CLASSIC_PROTOCOLS_MAX {
            return refuse(format!("a member may offer at most {CLASSIC_PROTOCOLS_MAX} protocols"));
        }
        for (name, _) in &join.protocols {
            check_name("protocol", name)?;
        }
        let bytes: usize = join.protocols.iter().map(|(_, metadata)| metadata.len()).sum();
        if bytes > CLASSIC_MEMBER_BYTES_MAX {
            let message =
                format!("a member may send at most {CLASSIC_MEMBER_BYTES_MAX} bytes of metadata");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        Ok(())
    }

    /// The member must have the group's protocol type, and a protocol that all other members
    /// support.
    fn check_protocols(&self, join: &JoinGroup) -> Result<(), Failure> {
        let Some(classic) = self.context.classic(&join.group) else { return Ok(()) };
        let others = || {
            let is_other = |id: &str, active: &ActiveMember| {
                id != join.member && (join.instance.is_none() || active.instance != join.instance)
            };
            classic.members.iter().filter(move |(id, active)| is_other(id, active)).map(|(_, p)| p)
        };
        let refuse = |message| Err(Failure::new(ErrorCode::GroupProtocolMismatch, message));
        // Also for a member that is alone: its response carries the group's type.
        let same_type = classic.protocol_type.as_deref() == Some(&join.protocol_type);
        if !same_type && !classic.members.is_empty() {
            let known = classic.protocol_type.as_deref().unwrap_or_default();
            let message =
                format!("the group has the protocol type {known:?}, not {:?}", join.protocol_type);
            return refuse(message);
        }
        let in_common =
            |(name, _): &(String, Vec<u8>)| others().all(|p| p.metadata(name).is_some());
        if join.protocols.iter().any(in_common) {
            return Ok(());
        }
        refuse("the member supports no protocol that all other members support".to_owned())
    }

    /// Checks whether a new member may join. Returns the static member that it replaces, if any.
    fn check_new_member(&self, join: &JoinGroup) -> Result<Option<String>, Failure> {
        let JoinGroup { group: name, member, instance, .. } = join;
        let classic = self.context.classic(name);
        if member.is_empty() && classic.is_some_and(|c| c.members.contains_key(&join.new_member)) {
            let message = "the id for the new member is already in use".to_owned();
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        let holder = instance.as_deref().and_then(|instance| classic?.member_of_instance(instance));
        match holder {
            Some(holder) if member.is_empty() => return Ok(Some(holder.to_owned())),
            Some(holder) => {
                let message = format!("member {holder:?} has taken over this instance");
                return Err(Failure::new(ErrorCode::FencedInstance, message));
            }
            None => {}
        }
        let has_issued_id = classic.is_some_and(|classic| classic.pending_joins.contains(member));
        if !member.is_empty() && !has_issued_id {
            return Err(unknown_member(name, member));
        }
        self.context.check_group_count(name)?;
        let pending_joins = classic.map_or(0, |classic| classic.pending_joins.len());
        let expected = self.context.member_count(name) + pending_joins - usize::from(has_issued_id);
        if expected >= self.context.config.members_max {
            let message = format!("group {name:?} has reached its maximum size");
            return Err(Failure::new(ErrorCode::GroupFull, message));
        }
        Ok(None)
    }

    fn issue_member_id(&mut self, now: Now, join: &JoinGroup) -> GroupResponse {
        let member = join.new_member.clone();
        self.context.classic_mut(&join.group).pending_joins.insert(member.clone());
        let timer = Timer::PendingJoin { group: join.group.clone(), member: member.clone() };
        self.context.deadlines.set(timer, now.mono_ms + u64::from(join.session_timeout_ms));
        GroupResponse::MemberIdRequired { member }
    }

    /// An existing member joins: for a new generation, or because its last response got lost.
    fn rejoin(&mut self, now: Now, token: Token, join: JoinGroup) -> Outcome {
        let (name, id) = (join.group.clone(), join.member.clone());
        let classic = self.context.classic(&name).expect("the caller found it");
        let active = classic.require(&name, &id, join.instance.as_deref())?;
        let is_same = active.protocols == join.protocols
            || classic.protocol.as_deref().is_some_and(|protocol| {
                // After a failover only the metadata of the selected protocol is known.
                let offered = join.protocols.iter().find(|(name, _)| name == protocol);
                offered.map(|(_, metadata)| metadata.as_slice()) == active.metadata(protocol)
                    && active.protocols.len() == 1
            });
        let is_leader = classic.leader.as_deref() == Some(&id);
        self.context.renew_classic_session(now, &name, &id);
        let repeats_response = match self.context.classic_mut(&name).phase {
            Phase::Completing => is_same,
            // A leader rejoins to assign again.
            Phase::Stable => is_same && !is_leader,
            Phase::Empty | Phase::Preparing { .. } => false,
        };
        if repeats_response {
            let classic = self.context.classic_mut(&name);
            return Ok(Some(GroupResponse::JoinGroup(classic.join_response(&id))));
        }
        self.update_member(&id, join, token);
        self.rebalance(now, &name);
        Ok(None)
    }

    fn update_member(&mut self, id: &str, join: JoinGroup, token: Token) {
        let name = join.group.clone();
        let active =
            self.context.classic_mut(&name).members.get_mut(id).expect("the caller found it");
        active.protocols = join.protocols;
        active.session_timeout_ms = join.session_timeout_ms;
        active.rebalance_timeout_ms = join.rebalance_timeout_ms;
        // The new request replaces the one that the member gave up.
        if let Some(before) = active.join.replace(token) {
            let message = "a newer request of the member replaced this one".to_owned();
            self.context.reply(before, Err(Failure::new(ErrorCode::StaleRequest, message)));
        }
    }

    /// A static member restarted under a new id. While its topics and the group's protocol stay the
    /// same, there is no new generation.
    fn replace_static_member(
        &mut self,
        now: Now,
        token: Token,
        old: &str,
        join: JoinGroup,
    ) -> Option<GroupResponse> {
        let (name, id) = (join.group.clone(), join.new_member.clone());
        self.context
            .deadlines
            .cancel(&Timer::Session { group: name.clone(), member: old.to_owned() });
        self.fence_waiting_requests(&name, old);
        let classic = self.context.classic_mut(&name);
        let before = classic.members.remove(old).expect("the caller found it");
        classic.pending_syncs.remove(old);
        if classic.leader.as_deref() == Some(old) {
            classic.leader = Some(id.clone());
        }
        let protocol = classic.protocol.clone().unwrap_or_default();
        let mut replacement = active_member(join, None);
        replacement.assignment.clone_from(&before.assignment);
        // The metadata of consumers also has what they owned, which a new process lacks.
        let is_consumer = classic.protocol_type.as_deref() == Some(CONSUMER);
        let topics = |member: &ActiveMember| read_topics(member.metadata(&protocol)?);
        let wants_the_same = match topics(&before).zip(topics(&replacement)) {
            Some((before, after)) if is_consumer => before == after,
            _ => before.metadata(&protocol) == replacement.metadata(&protocol),
        };
        classic.members.insert(id.clone(), replacement);
        let keeps_protocol =
            wants_the_same && classic.select_protocol().as_deref() == Some(&protocol);
        let is_stable = classic.phase == Phase::Stable;
        self.context.renew_classic_session(now, &name, &id);
        if is_stable && keeps_protocol {
            self.write_generation(&name);
            let mut joined = self.context.classic_mut(&name).join_response(&id);
            joined.previous_leader = (joined.leader == joined.member).then(|| old.to_owned());
            return Some(GroupResponse::JoinGroup(joined));
        }
        let active = self.context.classic_mut(&name).members.get_mut(&id).expect("inserted above");
        active.join = Some(token);
        self.rebalance(now, &name);
        None
    }

    fn fence_waiting_requests(&mut self, name: &str, member: &str) {
        let active =
            self.context.classic_mut(name).members.get_mut(member).expect("the caller found it");
        let waiting: Vec<Token> =
            active.join.take().into_iter().chain(active.sync.take()).collect();
        for token in waiting {
            let message = "another process has taken over this instance id".to_owned();
            self.context.reply(token, Err(Failure::new(ErrorCode::FencedInstance, message)));
        }
    }
}

impl ClassicGroup {
    /// The response for a member of the current generation.
    pub(super) fn join_response(&self, id: &str) -> JoinedGroup {
        let protocol = self.protocol.clone().unwrap_or_default();
        let leader = self.leader.clone().unwrap_or_default();
        let member = |(id, active): (&String, &ActiveMember)| JoinedMember {
            member: id.clone(),
            instance: active.instance.clone(),
            metadata: active.metadata(&protocol).unwrap_or_default().to_vec(),
        };
        let members =
            if leader == id { self.members.iter().map(member).collect() } else { Vec::new() };
        JoinedGroup {
            generation: self.generation,
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol,
            leader,
            member: id.to_owned(),
            members,
            previous_leader: None,
        }
    }
}

fn active_member(join: JoinGroup, token: Option<Token>) -> ActiveMember {
    ActiveMember {
        instance: join.instance,
        client_id: join.client_id,
        host: join.host,
        session_timeout_ms: join.session_timeout_ms,
        rebalance_timeout_ms: join.rebalance_timeout_ms,
        protocols: join.protocols,
        assignment: Vec::new(),
        join: token,
        sync: None,
    }
}
