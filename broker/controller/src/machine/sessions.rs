//! Broker sessions, which heartbeats extend. They are not replicated: a new active controller
//! starts a full session for every broker. It shortens the sessions of brokers whose connection it
//! saw close, because their failure is often what caused the failover.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerEpoch, BrokerId, NodeId};

use super::event::ConnectionId;
use crate::{
    command::BrokerRun,
    feature_level::FeatureLevel,
    image::{Broker, Image},
};

/// Length of the session of a broker whose node disconnected before this controller became active.
const LOST_PEER_GRACE_MS: u64 = 100;

#[derive(Clone, Debug)]
pub(super) struct Sessions {
    timeout_ms: u64,
    by_broker: BTreeMap<BrokerId, Session>,
}

#[derive(Clone, Debug)]
pub(super) struct Session {
    broker_epoch: BrokerEpoch,
    /// When the session ends without another heartbeat.
    end_ms: u64,
    /// The connection of its last heartbeat.
    connection: Option<ConnectionId>,
    /// The connection closed, and no heartbeat has come since.
    is_lost: bool,
    /// Another run of the broker has asked to register.
    is_replaced: bool,
    /// How far the broker has applied the metadata (exclusive).
    pub(super) metadata_index: u64,
    /// Index up to which all other brokers must have applied the metadata before this one may stop.
    pub(super) shutdown_index: Option<u64>,
    /// Its last heartbeat reported a full disk.
    pub(super) is_full: bool,
    /// The highest feature level that this run supports. `None`: it has not reported yet.
    pub(super) supported_level: Option<FeatureLevel>,
}

impl Session {
    fn new(broker_epoch: BrokerEpoch, end_ms: u64) -> Self {
        Self {
            broker_epoch,
            end_ms,
            connection: None,
            is_lost: false,
            is_replaced: false,
            metadata_index: 0,
            shutdown_index: None,
            is_full: false,
            supported_level: None,
        }
    }
}

impl Sessions {
    pub(super) fn fresh(image: &Image, now_ms: u64, timeout_ms: u64) -> Self {
        let end_ms = now_ms.saturating_add(timeout_ms);
        let session = |broker: &Broker| (broker.id, Session::new(broker.epoch, end_ms));
        Self { timeout_ms, by_broker: image.brokers().map(session).collect() }
    }

    /// Extends the session of a run of a broker, or starts one.
    pub(super) fn renew(&mut self, id: BrokerId, epoch: BrokerEpoch, now_ms: u64) -> &mut Session {
        let end_ms = now_ms.saturating_add(self.timeout_ms);
        let session = self.by_broker.entry(id).or_insert_with(|| Session::new(epoch, end_ms));
        if session.broker_epoch != epoch {
            *session = Session::new(epoch, end_ms);
        }
        session.end_ms = end_ms;
        session
    }

    pub(super) fn heartbeat(
        &mut self,
        run: BrokerRun,
        now_ms: u64,
        connection: ConnectionId,
        metadata_index: u64,
    ) -> &mut Session {
        let session = self.renew(run.broker_id, run.broker_epoch, now_ms);
        session.connection = Some(connection);
        (session.is_lost, session.is_replaced) = (false, false);
        session.metadata_index = session.metadata_index.max(metadata_index);
        session
    }

    pub(super) fn close(&mut self, connection: ConnectionId) {
        for session in self.by_broker.values_mut().filter(|one| one.connection == Some(connection))
        {
            session.connection = None;
            session.is_lost = true;
        }
    }

    /// Ends the session of a broker, as if the connection of its heartbeats had closed.
    pub(super) fn end(&mut self, id: BrokerId) {
        if let Some(session) = self.by_broker.get_mut(&id) {
            session.is_lost = true;
        }
    }

    /// Shortens the session of a broker whose node disconnected, unless a heartbeat has come
    /// already.
    pub(super) fn shorten(&mut self, id: BrokerId, now_ms: u64) {
        let session = self.by_broker.get_mut(&id).filter(|one| one.connection.is_none());
        if let Some(session) = session {
            session.end_ms = session.end_ms.min(now_ms.saturating_add(LOST_PEER_GRACE_MS));
        }
    }

    /// Extends the session of a broker whose node sent a message, if only to the quorum.
    pub(super) fn extend(&mut self, id: BrokerId, now_ms: u64) {
        if let Some(session) = self.by_broker.get_mut(&id) {
            session.end_ms = session.end_ms.max(now_ms.saturating_add(self.timeout_ms));
        }
    }

    /// Whether that run of the broker has to be fenced.
    pub(super) fn has_expired(&self, id: BrokerId, epoch: BrokerEpoch, now_ms: u64) -> bool {
        let session = self.by_broker.get(&id).filter(|session| session.broker_epoch == epoch);
        session.is_none_or(|session| session.is_lost || now_ms >= session.end_ms)
    }

    /// Notes that the registered run of a broker has ended. It is fenced with the next broker that is.
    pub(super) fn replace(&mut self, id: BrokerId) {
        if let Some(session) = self.by_broker.get_mut(&id) {
            session.is_replaced = true;
        }
    }

    /// Whether the broker's run has ended, or its session has expired.
    pub(super) fn has_failed(&self, broker: &Broker, now_ms: u64) -> bool {
        self.has_expired(broker.id, broker.epoch, now_ms)
            || self.get(broker.id).is_some_and(|session| session.is_replaced)
    }

    /// Whether a broker has to be fenced now. One that has timed out waits for those that stopped
    /// sending heartbeats at about the same time.
    pub(super) fn is_fencing_due(&self, image: &Image, now_ms: u64) -> bool {
        let unfenced = || image.brokers().filter(|broker| !broker.fenced);
        let timed_out_ms = |it: &Broker| {
            self.get(it.id).filter(|session| !session.is_lost).map(|session| session.end_ms)
        };
        let expired = unfenced().filter(|it| self.has_expired(it.id, it.epoch, now_ms));
        match expired.map(timed_out_ms).min() {
            None => false,
            Some(None) => true,
            Some(Some(first_ms)) => {
                // A live broker sends four heartbeats in a session, so its session ends much later.
                let soon = now_ms + 1..=first_ms.saturating_add(self.timeout_ms / 3);
                !unfenced().filter_map(timed_out_ms).any(|end_ms| soon.contains(&end_ms))
            }
        }
    }

    /// Whether the sessions of several brokers have expired, and these are most of the brokers that
    /// have reported to this controller. Those that shut down, and the one on this node, do not count.
    pub(super) fn has_lost_most(&self, image: &Image, me: Option<NodeId>, now_ms: u64) -> bool {
        let counts = |broker: &&Broker| {
            Some(broker.id) != me && !broker.in_controlled_shutdown && self.has_reported(broker.id)
        };
        let reported = || image.brokers().filter(counts);
        let lost = reported().filter(|it| self.has_expired(it.id, it.epoch, now_ms)).count();
        lost > 1 && 2 * lost > reported().count()
    }

    /// Whether a broker has registered with this controller, or has sent it a heartbeat.
    pub(super) fn has_reported(&self, id: BrokerId) -> bool {
        self.get(id).is_some_and(|session| session.supported_level.is_some())
    }

    /// Extends all sessions, because this controller could not receive heartbeats for `stall_ms`.
    pub(super) fn extend_all(&mut self, stall_ms: u64) {
        for session in self.by_broker.values_mut() {
            session.end_ms = session.end_ms.saturating_add(stall_ms);
        }
    }

    pub(super) fn get(&self, id: BrokerId) -> Option<&Session> {
        self.by_broker.get(&id)
    }

    /// Whether every broker that may lead has applied the metadata up to `index` (exclusive).
    pub(super) fn all_have_applied(&self, image: &Image, index: u64) -> bool {
        let has =
            |id| self.by_broker.get(&id).is_some_and(|session| session.metadata_index >= index);
        image.eligible_brokers().all(|broker| has(broker.id))
    }

    pub(super) fn retain_registered(&mut self, image: &Image) {
        self.by_broker.retain(|id, _| image.broker(*id).is_some());
    }
}
