//! The leader's side: one session per follower, which carries the shipped answers of the leaders
//! among our partitions.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_broker::simulation::{Push, ReplicaAnswer, SimBroker};
use tidemark_protocol::{BrokerId, TopicPartition, messages::ReplicaPosition};
use tidemark_replication::{FetchId, ReplicaId};

use super::{Io, NodeTimer};
use crate::sim::{core::Micros, message::Message, network::ConnectionId};

/// Answers that come together within this time travel together.
const GATHER_US: Micros = 300;
/// Partitions in one push.
const PARTITIONS_PER_PUSH_MAX: usize = 64;

#[derive(Debug)]
struct Session {
    connection: ConnectionId,
    follower: ReplicaId,
    due: BTreeMap<TopicPartition, ReplicaAnswer>,
    /// Partitions that the follower has asked for.
    partitions: BTreeSet<TopicPartition>,
    is_pinged: bool,
    is_pushing: bool,
}

/// All followers of the partitions led here.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_follower: BTreeMap<BrokerId, Session>,
}

impl Sessions {
    /// Begins a session, in place of an older one of the same follower.
    pub(super) fn begin(
        &mut self,
        connection: ConnectionId,
        follower: ReplicaId,
        broker: &mut SimBroker,
    ) {
        let session = Session {
            connection,
            follower,
            due: BTreeMap::new(),
            partitions: BTreeSet::new(),
            is_pinged: false,
            is_pushing: false,
        };
        if let Some(older) = self.by_follower.insert(follower.broker_id, session) {
            older.end(broker);
        }
    }

    pub(super) fn closed(&mut self, connection: ConnectionId, broker: &mut SimBroker) {
        let ended = self.by_follower.extract_if(.., |_, session| session.connection == connection);
        for (_, session) in ended.collect::<Vec<_>>() {
            session.end(broker);
        }
    }

    /// Takes in a follower's new positions; none at all asks for a sign of life.
    pub(super) fn positions(
        &mut self,
        connection: ConnectionId,
        positions: Vec<ReplicaPosition>,
        broker: &mut SimBroker,
        io: &mut Io<'_>,
    ) {
        let mut sessions = self.by_follower.values_mut();
        let Some(session) = sessions.find(|session| session.connection == connection) else {
            return;
        };
        if positions.is_empty() {
            session.is_pinged = true;
            session.push_soon(io);
        }
        for ReplicaPosition { partition, position } in positions {
            if io.is_dead() {
                return;
            }
            session.partitions.insert(partition);
            if broker.follower_position(partition, session.follower, position) {
                broker.wake();
            } else {
                let to = FetchId::new(session.follower, &position);
                session.put(partition, ReplicaAnswer::unknown_partition(to), io);
            }
        }
    }

    /// Notes what a leader has for a follower. Without a session of this run of the follower it is
    /// dropped.
    pub(super) fn due(
        &mut self,
        partition: TopicPartition,
        answer: ReplicaAnswer,
        io: &mut Io<'_>,
    ) {
        let follower = answer.follower();
        let session = self.by_follower.get_mut(&follower.broker_id);
        if let Some(session) = session.filter(|session| session.follower == follower) {
            session.put(partition, answer, io);
        }
    }

    /// Sends what is due to a follower.
    pub(super) fn push(&mut self, follower: BrokerId, broker: &SimBroker, io: &mut Io<'_>) {
        let Some(session) = self.by_follower.get_mut(&follower) else { return };
        session.is_pushing = false;
        let mut push = Push::default();
        while push.payload.len() < PARTITIONS_PER_PUSH_MAX {
            let Some((partition, answer)) = session.due.pop_first() else { break };
            push.add(broker.read_answer(partition, answer, io.shape.push_bytes));
        }
        if std::mem::take(&mut session.is_pinged) || !push.payload.is_empty() {
            let payload = push.payload.into_iter().map(Into::into).collect();
            io.send(session.connection, Message::Push { header: push.header, payload });
        }
        if !session.due.is_empty() {
            session.push_soon(io);
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.by_follower.values().map(|session| session.due.len()).sum()
    }
}

impl Session {
    fn end(self, broker: &mut SimBroker) {
        for partition in self.partitions {
            broker.follower_lost(partition, self.follower);
        }
    }

    fn put(&mut self, partition: TopicPartition, answer: ReplicaAnswer, io: &mut Io<'_>) {
        if !self.due.get(&partition).is_some_and(|older| older.stays(&answer)) {
            self.due.insert(partition, answer);
        }
        self.push_soon(io);
    }

    fn push_soon(&mut self, io: &mut Io<'_>) {
        if !std::mem::replace(&mut self.is_pushing, true) {
            let gather_us = io.core.draw(0, GATHER_US);
            io.timer(gather_us, NodeTimer::Push { follower: self.follower.broker_id });
        }
    }
}
