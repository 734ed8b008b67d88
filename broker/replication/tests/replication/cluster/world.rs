//! A simulated cluster: brokers with the real replica and a log in memory, a model of the
//! controller, and a network that delays, reorders and loses messages. Effects are carried out like
//! in the broker's shards.

use std::collections::BTreeMap;

use tidemark_protocol::{
    BrokerEpoch, BrokerId, ErrorCode, Offset, PartitionEpoch,
    messages::{Acks, Durability, Position, ReplicaRefusal},
};
use tidemark_replication::{
    Answer, Config, Effect, Event, FetchId, Fetched, FollowerFetch, IsrChange, Produced, Replica,
    ReplicaId, StorageDurability,
};

use super::{
    controller::Controller,
    ghost::Ghost,
    log::{Log, Record},
};

pub(crate) const REPLICA_LAG_MS: u64 = 2_000;
/// Most records in one response.
const SERVED_MAX: usize = 3;

/// A message in the network, or an action that is still to be carried out.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    Position {
        to: BrokerId,
        from: ReplicaId,
        position: Position,
    },
    /// The leader has yet to read the records.
    Serve {
        leader: ReplicaId,
        to: FetchId,
        offset: Offset,
    },
    Response {
        leader: BrokerId,
        to: FetchId,
        response: Response,
    },
    AlterIsr {
        from: ReplicaId,
        change: IsrChange,
    },
    IsrAnswered {
        to: ReplicaId,
        partition_epoch: PartitionEpoch,
        answer: Result<(), ErrorCode>,
    },
}

impl Message {
    /// Whether it is a message between these two, in either direction, or a read that the leader
    /// has yet to do.
    pub(crate) fn is_between(&self, follower: BrokerId, leader: BrokerId) -> bool {
        match self {
            Self::Position { to, from, .. } => (from.broker_id, *to) == (follower, leader),
            Self::Serve { leader: from, to, .. } => {
                (to.follower.broker_id, from.broker_id) == (follower, leader)
            }
            Self::Response { leader: from, to, .. } => {
                (to.follower.broker_id, *from) == (follower, leader)
            }
            Self::AlterIsr { .. } | Self::IsrAnswered { .. } => false,
        }
    }
}

/// A leader's response to a follower's position.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    high_watermark: Offset,
    log_start_offset: Offset,
    base: Offset,
    records: Vec<Record>,
    refusal: Option<ReplicaRefusal>,
}

/// A flush in progress: the log end when it began, and the number of truncations until then.
type Flush = (Offset, u64);

#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) id: BrokerId,
    pub(crate) epoch: BrokerEpoch,
    pub(crate) is_up: bool,
    /// It was shut down with everything flushed, and has not been started since.
    is_clean: bool,
    /// Its disk was replaced, and the broker has not registered since.
    pub(crate) is_wiped: bool,
    pub(crate) log: Log,
    pub(crate) replica: Option<Replica>,
    /// The version of the metadata that it has received.
    pub(crate) metadata_version: usize,
    flush: Option<Flush>,
}

pub(crate) struct World {
    pub(crate) now_ms: u64,
    pub(crate) brokers: BTreeMap<BrokerId, Broker>,
    pub(crate) controller: Controller,
    pub(crate) network: Vec<Message>,
    pub(crate) ghost: Ghost,
    pub(crate) durability: StorageDurability,
    /// One in this many appends and truncations of followers is refused, as by a full disk or a
    /// damaged batch.
    pub(crate) refuses_every: u64,
    /// The truncations so far: broker and offset.
    pub(crate) truncations: Vec<(BrokerId, Offset)>,
    min_insync: u16,
    attempts: u64,
    next_value: u64,
    next_token: u64,
}

impl World {
    pub(crate) fn new(ids: &[BrokerId], durability: StorageDurability, min_insync: u16) -> Self {
        let controller = Controller::new(ids, min_insync.into());
        let brokers = ids.iter().map(|id| {
            let epoch = controller.latest().brokers[id].epoch;
            let log = Log::default();
            let broker = Broker {
                id: *id,
                epoch,
                is_up: true,
                is_clean: false,
                is_wiped: false,
                log,
                replica: None,
                metadata_version: 0,
                flush: None,
            };
            (*id, broker)
        });
        let mut world = Self {
            now_ms: 0,
            brokers: brokers.collect(),
            controller,
            network: Vec::new(),
            ghost: Ghost::default(),
            durability,
            refuses_every: u64::MAX,
            truncations: Vec::new(),
            min_insync,
            attempts: 0,
            next_value: 0,
            next_token: 0,
        };
        for id in ids {
            world.follow(*id, 0);
        }
        world
    }

    /// A broker receives a later version of the metadata and skips those in between.
    pub(crate) fn follow(&mut self, id: BrokerId, version: usize) {
        let metadata = self.controller.versions[version].clone();
        let broker = self.brokers.get_mut(&id).unwrap();
        broker.metadata_version = version;
        if !broker.is_up || metadata.brokers[&id].epoch != broker.epoch {
            // This version is about an earlier run of the broker.
            return;
        }
        if !metadata.replicas.contains(&id) {
            if broker.replica.take().is_some() {
                (broker.log, broker.flush) = (Log::default(), None);
                self.ghost.drop_requests(id);
            }
            return;
        }
        let config = Config {
            broker_id: id,
            durability: self.durability,
            min_insync_replicas: self.min_insync,
            replica_lag_ms: REPLICA_LAG_MS,
        };
        let settings = config.settings();
        broker.replica.get_or_insert_with(|| Replica::new(config));
        let (assignment, log) = (metadata.assignment(), broker.log.state());
        let event = Event::Assigned { assignment, settings, log };
        self.step(id, event);
    }

    pub(crate) fn produce(&mut self, id: BrokerId, records: u64, acks: Acks) {
        let broker = self.brokers.get_mut(&id).unwrap();
        let Some(replica) = &broker.replica else { return };
        let Some(epoch) = replica.leader_epoch() else { return };
        if replica.admit(acks).is_err() {
            return;
        }
        let base_offset = broker.log.end();
        for _ in 0..records {
            self.next_value += 1;
            broker.log.append((epoch, self.next_value));
        }
        self.ghost.check_append(id, epoch);
        let produced = Produced {
            token: self.next_token,
            acks,
            durability: Durability::Topic,
            deadline_ms: self.now_ms + 5_000,
            base_offset,
            end_offset: broker.log.end(),
        };
        self.next_token += 1;
        self.ghost.add_request(id, produced);
        self.step(id, Event::Produced(produced));
    }

    pub(crate) fn begin_flush(&mut self, id: BrokerId) {
        let broker = self.brokers.get_mut(&id).unwrap();
        broker.flush = broker.flush.or(Some((broker.log.end(), broker.log.truncations)));
    }

    pub(crate) fn end_flush(&mut self, id: BrokerId) {
        let broker = self.brokers.get_mut(&id).unwrap();
        let Some((end, truncations)) = broker.flush.take() else { return };
        if truncations == broker.log.truncations {
            broker.log.flushed = broker.log.flushed.max(end);
            let end_offset = broker.log.flushed;
            self.step(id, Event::Flushed { end_offset });
        }
    }

    pub(crate) fn tick(&mut self, id: BrokerId) {
        self.step(id, Event::Tick);
    }

    /// The leader deletes this per mille of its committed records, the oldest ones.
    pub(crate) fn trim(&mut self, id: BrokerId, per_mille: u64) {
        let broker = self.brokers.get_mut(&id).unwrap();
        let Some(replica) = broker.replica.as_ref().filter(|it| it.leader_epoch().is_some()) else {
            return;
        };
        let start = broker.log.start();
        let offset = start + (replica.high_watermark() - start) * per_mille / 1000;
        broker.log.trim(offset);
        self.step(id, Event::LogStartMoved { offset });
    }

    /// The stream from `follower` to `leader` breaks and is opened again. Messages that were on
    /// their way may still arrive.
    pub(crate) fn break_stream(&mut self, follower: BrokerId, leader: BrokerId) {
        let lost = ReplicaId { broker_id: follower, broker_epoch: self.brokers[&follower].epoch };
        self.step(leader, Event::FollowerLost { follower: lost });
        self.step(follower, Event::LeaderConnected { leader });
    }

    /// The process is killed. Of the unflushed records the first `kept` survive, on a memory topic
    /// all of them.
    pub(crate) fn crash(&mut self, id: BrokerId, kept: u64) {
        let all = self.durability == StorageDurability::Memory;
        self.end(id, if all { u64::MAX / 2 } else { kept }, false);
    }

    /// The process flushes everything and ends.
    pub(crate) fn shut_down(&mut self, id: BrokerId) {
        self.end(id, u64::MAX / 2, true);
    }

    /// The process and its disk are lost, and the controller fences the broker. This happens only
    /// while another replica is in sync, so that no committed record is lost.
    pub(crate) fn wipe(&mut self, id: BrokerId) {
        if self.controller.latest().isr.iter().any(|member| *member != id) {
            self.end(id, 0, false);
            self.controller.fence(id);
            let broker = self.brokers.get_mut(&id).unwrap();
            (broker.log, broker.is_clean, broker.is_wiped) = (Log::default(), false, true);
        }
    }

    fn end(&mut self, id: BrokerId, kept: u64, is_clean: bool) {
        let broker = self.brokers.get_mut(&id).unwrap();
        if broker.is_up {
            (broker.is_up, broker.is_clean) = (false, is_clean);
            (broker.replica, broker.flush) = (None, None);
            broker.log.crash(kept);
            self.ghost.drop_requests(id);
        }
    }

    /// Restarts the broker, which registers with the controller at once.
    pub(crate) fn restart(&mut self, id: BrokerId) {
        let Broker { is_up, is_clean, .. } = self.brokers[&id];
        if is_up {
            return;
        }
        let epoch = self.controller.register(id, is_clean);
        let broker = self.brokers.get_mut(&id).unwrap();
        (broker.is_up, broker.is_clean, broker.epoch) = (true, false, epoch);
        broker.is_wiped = false;
    }

    pub(crate) fn deliver(&mut self, index: usize) {
        match self.network.remove(index) {
            Message::Position { to, from, position } => {
                let broker = &self.brokers[&to];
                let last = position.last_fetched_epoch;
                let epoch_end = last.and_then(|epoch| broker.log.epoch_end(epoch));
                self.step(
                    to,
                    Event::FollowerFetched(FollowerFetch { follower: from, position, epoch_end }),
                );
            }
            Message::Serve { leader, to, offset } => self.serve(leader, to, offset),
            Message::Response { leader, to, response } => {
                self.receive_response(leader, to, &response);
            }
            Message::AlterIsr { from, change } => {
                let known = self.controller.latest().brokers[&from.broker_id].epoch;
                let answer = if known == from.broker_epoch {
                    self.controller.alter_isr(from.broker_id, &change)
                } else {
                    Err(ErrorCode::StaleBrokerEpoch)
                };
                let partition_epoch = change.partition_epoch;
                self.network.push(Message::IsrAnswered { to: from, partition_epoch, answer });
            }
            Message::IsrAnswered { to, partition_epoch, answer } => {
                if self.brokers[&to.broker_id].epoch == to.broker_epoch {
                    self.step(to.broker_id, Event::IsrAnswered { partition_epoch, answer });
                }
            }
        }
    }

    /// Delivers the matching messages, oldest first, including those that result from them.
    pub(crate) fn deliver_matching(&mut self, wanted: impl Fn(&Message) -> bool) {
        while let Some(index) = self.network.iter().position(&wanted) {
            self.deliver(index);
        }
    }

    /// Reads records for a follower, if the leader's run and epoch are still those that it fetched
    /// from.
    fn serve(&mut self, leader: ReplicaId, to: FetchId, offset: Offset) {
        let broker = &self.brokers[&leader.broker_id];
        let Some(replica) = &broker.replica else { return };
        if broker.epoch != leader.broker_epoch || replica.leader_epoch() != Some(to.leader_epoch) {
            return;
        }
        let response = Response {
            high_watermark: replica.high_watermark(),
            log_start_offset: broker.log.start(),
            base: offset,
            records: broker.log.read(offset, SERVED_MAX),
            refusal: (offset < broker.log.start()).then(|| ReplicaRefusal::OutOfRange {
                log_start_offset: broker.log.start(),
                log_end_offset: broker.log.end(),
            }),
        };
        self.network.push(Message::Response { leader: leader.broker_id, to, response });
    }

    fn receive_response(&mut self, leader: BrokerId, to: FetchId, response: &Response) {
        let id = to.follower.broker_id;
        let broker = &self.brokers[&id];
        let Some(replica) = broker.replica.as_ref() else { return };
        // The stream belongs to one run of the follower, and to one leader.
        if broker.epoch != to.follower.broker_epoch
            || replica.following().is_none_or(|(followed, _)| followed != leader)
        {
            return;
        }
        let answer = match response.refusal {
            Some(ReplicaRefusal::Diverging { epoch, end_offset }) => Answer::Diverging {
                leader: tidemark_replication::EpochEnd { epoch, end_offset },
                own: broker.log.epoch_end(epoch),
            },
            Some(ReplicaRefusal::OutOfRange { log_start_offset, log_end_offset }) => {
                Answer::OutOfRange { log_start_offset, log_end_offset }
            }
            Some(ReplicaRefusal::Error { code }) => Answer::Error { code },
            None if !response.records.is_empty() => Answer::Batches,
            None => Answer::Watermark,
        };
        let fetched = Fetched {
            leader_epoch: to.leader_epoch,
            round: to.round,
            high_watermark: response.high_watermark,
            log_start_offset: response.log_start_offset,
            removals_end: 0,
            answer,
        };
        self.step_with(id, Event::Fetched(fetched), Some(response));
    }

    pub(crate) fn step(&mut self, id: BrokerId, event: Event) {
        self.step_with(id, event, None);
    }

    fn step_with(&mut self, id: BrokerId, event: Event, response: Option<&Response>) {
        let mut next = Some(event);
        while let Some(event) = next.take() {
            let Some(replica) = &mut self.brokers.get_mut(&id).unwrap().replica else { return };
            let mut effects = Vec::new();
            replica.step(self.now_ms, event, &mut effects);
            let watermark = replica.high_watermark();
            for effect in effects {
                assert!(next.is_none(), "an effect with an outcome is the last of its step");
                if let Effect::Reply { token, outcome } = effect {
                    self.ghost.check_reply(token, outcome, watermark);
                } else {
                    next = self.carry_out(id, effect, response);
                }
            }
        }
        self.check(id);
    }

    fn carry_out(
        &mut self,
        id: BrokerId,
        effect: Effect,
        response: Option<&Response>,
    ) -> Option<Event> {
        let may_fail = matches!(
            effect,
            Effect::Append { .. } | Effect::Truncate { .. } | Effect::StartAt { .. }
        );
        self.attempts += u64::from(may_fail);
        if may_fail && self.attempts.is_multiple_of(self.refuses_every) {
            return Some(Event::EffectRefused);
        }
        let broker = self.brokers.get_mut(&id).unwrap();
        let me = ReplicaId { broker_id: id, broker_epoch: broker.epoch };
        match effect {
            Effect::SetHighWatermark { .. }
            | Effect::Reply { .. }
            | Effect::RequestFlush { .. } => {}
            Effect::AssignEpoch { epoch, start_offset } => {
                broker.log.assign_epoch(epoch, start_offset);
                self.ghost.add_leader(id, epoch);
            }
            Effect::AlterIsr(change) => {
                self.network.push(Message::AlterIsr { from: me, change });
            }
            Effect::Serve { to, offset } => {
                self.network.push(Message::Serve { leader: me, to, offset });
            }
            Effect::ShareWatermark { to, high_watermark, log_start_offset } => {
                let (base, records, refusal) = (0, Vec::new(), None);
                let response =
                    Response { high_watermark, log_start_offset, base, records, refusal };
                self.network.push(Message::Response { leader: id, to, response });
            }
            Effect::Refuse { to, refusal } => {
                let replica = broker.replica.as_ref().expect("a replica refused");
                let response = Response {
                    high_watermark: replica.high_watermark(),
                    log_start_offset: broker.log.start(),
                    base: 0,
                    records: Vec::new(),
                    refusal: Some(refusal),
                };
                self.network.push(Message::Response { leader: id, to, response });
            }
            Effect::Fetch { leader, position } => {
                self.network.push(Message::Position { to: leader, from: me, position });
            }
            Effect::Append { leader_epoch, .. } => {
                let Response { base, records, .. } = response.expect("batches came");
                if !broker.log.append_as_follower(*base, records, leader_epoch) {
                    return Some(Event::EffectRefused);
                }
                let last_epoch = records.last().expect("at least one").0;
                return Some(Event::Appended { end_offset: broker.log.end(), last_epoch });
            }
            Effect::Truncate { offset } => {
                self.truncations.push((id, offset));
                broker.log.truncate(offset.min(broker.log.end()));
                return Some(Event::Truncated { log: broker.log.state() });
            }
            Effect::StartAt { offset } => {
                self.truncations.push((id, offset));
                broker.log.restart_at(offset);
                return Some(Event::Truncated { log: broker.log.state() });
            }
            Effect::SetLogStart { offset } => {
                broker.log.trim(offset);
                return Some(Event::LogStartMoved { offset });
            }
        }
        None
    }
}
