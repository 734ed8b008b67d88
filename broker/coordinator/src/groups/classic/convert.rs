//! Turns a classic group into one with server-side assignment while it runs, and back (KIP-848).
//!
//! The first member of the new protocol that joins turns a classic group into the other kind, and the
//! last one that leaves turns it back. The classic members stay, and their generation continues as
//! the group's epoch. [`super::super::mixed`] serves them in between.

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure};

use super::{ActiveMember, ClassicGroup, Phase, rebalance_in_progress};
use crate::{
    decision::{Now, Token},
    groups::{
        GroupCoordinator,
        embedded::{read_assignment, read_subscription, write_assignment},
        record::{Change, ClassicProtocol, ClassicProtocols, Current, Epochs, Member, Target},
        request::CONSUMER,
        state::Group,
    },
    limits::CLASSIC_GROUP_BYTES_MAX,
    topics::Topics,
};

/// The assignor of Kafka's clients that moves partitions without stopping the rest.
const COOPERATIVE_STICKY: &str = "cooperative-sticky";

impl GroupCoordinator {
    /// The group with server-side assignment that a classic group with members can become. Each
    /// member has what it may be consuming: what its leader assigned to it, and what it owned when it
    /// joined and no other member got.
    pub(in crate::groups) fn as_consumer_group(&self, name: &str) -> Result<Group, Failure> {
        self.check_can_mix(name)?;
        let classic = self.classic(name).expect("the caller found its members");
        let refuse = |why: &str| {
            let message = format!("group {name:?} cannot leave the classic protocol: {why}");
            Failure::new(ErrorCode::GroupProtocolMismatch, message)
        };
        if classic.protocol_type.as_deref() != Some(CONSUMER) {
            return Err(refuse("its members are no consumers"));
        }
        if classic.members.values().map(ActiveMember::bytes).sum::<usize>()
            > CLASSIC_GROUP_BYTES_MAX
        {
            return Err(refuse("its subscriptions are too large for the coordinator"));
        }
        // The leader in librdkafka repeats to each member what that said of its former partitions, which only the leader needs.
        let repeats = classic.protocol.as_deref() == Some(COOPERATIVE_STICKY);
        let epoch = classic.generation;
        let mut group = Group::default();
        group.epochs = Some(Epochs { epoch, assignment: epoch, empty_since_ms: None });
        let mut held = BTreeSet::new();
        let mut owned = Vec::new();
        for (id, active) in &classic.members {
            let subscribed = read_subscription(&active.protocols[0].1, &self.topics)
                .ok_or_else(|| refuse("its subscriptions are not those of Kafka's consumers"))?;
            let assigned = read_assignment(&active.assignment, &self.topics)
                .filter(|assigned| repeats || !assigned.has_user_data)
                .ok_or_else(|| {
                    refuse("its leader assigns more than partitions, as that of Kafka Streams does")
                })?;
            let partitions =
                assigned.partitions.into_iter().filter(|one| held.insert(*one)).collect();
            group.targets.insert(id.clone(), Target { partitions });
            owned.push((id, subscribed.owned));
            let member = active.to_member(subscribed.topics, subscribed.rack);
            group.members.insert(id.clone(), member);
        }
        for (id, owned) in owned {
            let target = group.targets.get_mut(id).expect("inserted above");
            target.partitions.extend(owned.into_iter().filter(|one| held.insert(*one)));
        }
        for (id, target) in &group.targets {
            let assigned = target.partitions.clone();
            let current = Current { epoch, previous_epoch: epoch, assigned, ..Current::new() };
            group.currents.insert(id.clone(), current);
        }
        Ok(group)
    }

    /// Replaces a classic group by what [`Self::as_consumer_group`] has made of it. Its members learn
    /// from their next heartbeat that they have to join again.
    pub(in crate::groups) fn convert_to_consumer_group(
        &mut self,
        now: Now,
        name: &str,
        group: Group,
    ) {
        let members = self.classic_mut(name).members.values_mut();
        let waiting = members.flat_map(|it| it.join.take().into_iter().chain(it.sync.take()));
        for token in waiting.collect::<Vec<_>>() {
            self.reply(token, Err(rebalance_in_progress(name)));
        }
        self.end_classic(name);
        let Group { epochs, members, mut targets, mut currents, .. } = group;
        for (id, member) in members {
            let (target, current) = (targets.remove(&id), currents.remove(&id));
            self.write(Change::Member(name.to_owned(), id.clone(), Some(member)));
            self.write(Change::Target(name.to_owned(), id.clone(), target));
            self.write(Change::Current(name.to_owned(), id.clone(), current));
            self.renew_session(now, name, &id);
        }
        self.write(Change::Epochs(name.to_owned(), epochs));
    }

    /// Turns a classic group without members into one with server-side assignment. The group epoch
    /// continues from the generation, so that no former member has an epoch of the new ones.
    pub(in crate::groups) fn leave_classic_protocol(&mut self, name: &str) {
        let group = self.state.group(name);
        if group.is_some_and(|group| group.epochs.is_some()) {
            return;
        }
        let generation = self.end_classic(name);
        if generation > 0 {
            let epochs = Epochs { epoch: generation, assignment: generation, empty_since_ms: None };
            self.write(Change::Epochs(name.to_owned(), Some(epochs)));
        }
    }

    /// Turns a group with server-side assignment into a classic one, if all its members use the
    /// classic protocol, and begins a new generation. `joining` is a member whose `JoinGroup` waits
    /// for it. Returns whether it did.
    pub(in crate::groups) fn convert_to_classic(
        &mut self,
        now: Now,
        name: &str,
        joining: Option<(&str, Token)>,
    ) -> bool {
        let Some(group) = self.state.group(name) else { return false };
        let Some(mut classic) = as_classic_group(group, &self.topics) else { return false };
        if let Some((id, token)) = joining {
            classic.members.get_mut(id).expect("it is a member").join = Some(token);
        }
        let has_topics = group.topics.is_some();
        self.stale_targets.remove(name);
        for id in classic.members.keys() {
            self.cancel_revocation(name, id);
            self.write_tombstones(name, id);
        }
        if has_topics {
            self.write(Change::Topics(name.to_owned(), None));
        }
        self.write(Change::Epochs(name.to_owned(), None));
        let soft_state = self.soft_state_mut(name);
        soft_state.given_up.clear();
        soft_state.classic = Some(classic);
        self.write_generation(name);
        self.rebalance(now, name);
        true
    }
}

/// The classic group that a group can become whose members all use the classic protocol. `None` if
/// there are others, or if it does not fit one record.
fn as_classic_group(group: &Group, topics: &Topics) -> Option<ClassicGroup> {
    let mut classic = ClassicGroup::new(group.epochs?.epoch);
    for (id, member) in &group.members {
        let protocols = member.classic.as_ref()?;
        let held = group.currents[id].held();
        let assignment = write_assignment(held, &protocols.first().metadata, topics);
        classic
            .members
            .insert(id.clone(), ActiveMember::from_member(member, protocols, assignment));
    }
    let bytes: usize = classic.members.values().map(ActiveMember::bytes).sum();
    classic.phase = Phase::Stable;
    classic.protocol_type = Some(CONSUMER.to_owned());
    classic.protocol = classic.select_protocol();
    (classic.protocol.is_some() && bytes <= CLASSIC_GROUP_BYTES_MAX).then_some(classic)
}

impl ActiveMember {
    /// Length of what it says about itself and of its assignment.
    fn bytes(&self) -> usize {
        let metadata = self.protocols.iter().map(|(_, metadata)| metadata.len());
        let instance = self.instance.as_ref().map_or(0, String::len);
        instance + metadata.sum::<usize>() + self.assignment.len()
    }

    fn to_member(&self, topics: BTreeSet<String>, rack: Option<String>) -> Member {
        let protocols = self.protocols.iter().cloned();
        let protocols = protocols.map(|(name, metadata)| ClassicProtocol { name, metadata });
        Member {
            instance: self.instance.clone(),
            rack,
            client_id: self.client_id.clone(),
            host: self.host.clone(),
            topics,
            regex: None,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            assignor: None,
            classic: Some(ClassicProtocols {
                session_timeout_ms: self.session_timeout_ms,
                protocols: protocols.collect(),
            }),
            // It matches patterns itself.
            user: None,
        }
    }

    fn from_member(member: &Member, classic: &ClassicProtocols, assignment: Vec<u8>) -> Self {
        let protocols = classic.protocols.iter();
        Self {
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            session_timeout_ms: classic.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            protocols: protocols.map(|one| (one.name.clone(), one.metadata.clone())).collect(),
            assignment,
            join: None,
            sync: None,
        }
    }
}
