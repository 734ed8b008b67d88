//! The classic side of a protocol change: translates a group and its members in both directions.

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, TopicId};

use super::{
    ClassicMembership, rebalance_in_progress,
    state::{ActiveMember, ClassicGroup, Phase},
};
use crate::{
    decision::{Now, Token},
    groups::{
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

impl ClassicMembership<'_> {
    /// Ends a group that changes to server-side assignment, and fails the requests that wait.
    pub(in crate::groups) fn hand_over(&mut self, name: &str) {
        let members = self.context.classic_mut(name).members.values_mut();
        let waiting = members.flat_map(|it| it.join.take().into_iter().chain(it.sync.take()));
        for token in waiting.collect::<Vec<_>>() {
            self.context.reply(token, Err(rebalance_in_progress(name)));
        }
        self.end(name);
    }

    /// Turns a classic group without members into one with server-side assignment. The group epoch
    /// continues from the generation, so that no former member has an epoch of the new ones.
    pub(in crate::groups) fn hand_over_epoch(&mut self, name: &str) {
        let group = self.context.state.group(name);
        if group.is_some_and(|group| group.epochs.is_some()) {
            return;
        }
        let generation = self.end(name);
        if generation > 0 {
            let epochs = Epochs { epoch: generation, assignment: generation, empty_since_ms: None };
            self.context.write(Change::Epochs(name.to_owned(), Some(epochs)));
        }
    }

    /// Adopts a group that returns to the classic protocol, and starts a rebalance.
    pub(in crate::groups) fn take_over(&mut self, now: Now, name: &str, classic: ClassicGroup) {
        self.context.soft_state_mut(name).classic = Some(classic);
        self.write_generation(name);
        self.rebalance(now, name);
    }
}

impl ClassicGroup {
    /// The topics that its members may be reading. `None`: they are no consumers, so that is unknown.
    pub(in crate::groups) fn read_topics(&self, topics: &Topics) -> Option<BTreeSet<TopicId>> {
        let mut read = BTreeSet::new();
        for member in self.members.values() {
            self.protocol_type.as_deref().filter(|kind| *kind == CONSUMER)?;
            for (_, metadata) in &member.protocols {
                let subscribed = read_subscription(metadata, topics)?;
                read.extend(subscribed.topics.iter().filter_map(|it| Some(topics.by_name(it)?.id)));
                read.extend(subscribed.owned.iter().map(|partition| partition.topic_id));
            }
        }
        Some(read)
    }

    /// The group with server-side assignment that a classic group with members can become. Each
    /// member has what it may be consuming: what its leader assigned to it, and what it owned when it
    /// joined and no other member got.
    pub(in crate::groups) fn to_consumer_group(
        &self,
        name: &str,
        topics: &Topics,
    ) -> Result<Group, Failure> {
        let refuse = |why: &str| {
            let message = format!("group {name:?} cannot leave the classic protocol: {why}");
            Failure::new(ErrorCode::GroupProtocolMismatch, message)
        };
        if self.protocol_type.as_deref() != Some(CONSUMER) {
            return Err(refuse("its members are not consumers"));
        }
        if self.members.values().map(ActiveMember::bytes).sum::<usize>() > CLASSIC_GROUP_BYTES_MAX {
            return Err(refuse("its subscriptions are too large for the coordinator"));
        }
        // The leader in librdkafka repeats to each member what that said of its former partitions, which only the leader needs.
        let repeats = self.protocol.as_deref() == Some(COOPERATIVE_STICKY);
        let epoch = self.generation;
        let mut group = Group::default();
        group.epochs = Some(Epochs { epoch, assignment: epoch, empty_since_ms: None });
        let mut held = BTreeSet::new();
        let mut owned = Vec::new();
        for (id, active) in &self.members {
            let subscribed = read_subscription(&active.protocols[0].1, topics)
                .ok_or_else(|| refuse("its subscriptions are not in the Kafka consumer format"))?;
            let assigned = read_assignment(&active.assignment, topics)
                .filter(|assigned| repeats || !assigned.has_user_data)
                .ok_or_else(|| {
                    refuse(
                        "its leader's assignment contains more than partitions, as with Kafka \
                         Streams",
                    )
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

    /// The classic group that a group can become whose members all use the classic protocol. `None` if
    /// there are others, or if it does not fit one record. `joining` is a member whose `JoinGroup` waits.
    pub(in crate::groups) fn from_consumer_group(
        group: &Group,
        topics: &Topics,
        joining: Option<(&str, Token)>,
    ) -> Option<Self> {
        let mut classic = Self::new(group.epochs?.epoch);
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
        if classic.protocol.is_none() || bytes > CLASSIC_GROUP_BYTES_MAX {
            return None;
        }
        if let Some((id, token)) = joining {
            classic.members.get_mut(id).expect("it is a member").join = Some(token);
        }
        Some(classic)
    }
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
