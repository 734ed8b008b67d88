//! A controller's state machine with a controllable quorum, and short functions to drive and
//! inspect it.

use std::collections::BTreeMap;

use crate::decisions::cluster::{hand_over, handovers_of_moves};
use tidemark_controller::{
    AlterPartition, AlterPartitions, Answer, Command, CommittedAnswer, ControllerConfig,
    ControllerEffect, ControllerEvent, ControllerMachine, CreateTopic, FeatureLevel, Image,
    IncarnationId, IsrMember, Partition, QuorumEvent, RegisterBroker, Succession, Token,
    quorum::testing::{Control, InstantQuorum},
};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, DirectoryId, Failure, NodeId, TopicId, TopicPartition,
    messages::{HeartbeatRequest, HeartbeatResponse, TopicSettings, WantedState},
};

pub(crate) const NODE: NodeId = 1;
pub(crate) const TIMEOUT_MS: u64 = 1_000;
pub(crate) const BALANCE_MS: u64 = 10_000;
pub(crate) const TICK_MS: u64 = 50;

pub(crate) struct Rig {
    pub(crate) machine: ControllerMachine<InstantQuorum>,
    pub(crate) control: Control,
    pub(crate) now_ms: u64,
    /// Effects that no test has taken yet.
    pub(crate) effects: Vec<ControllerEffect>,
    /// An image built from the published entries.
    pub(crate) followed: Image,
    /// The feature level that the sender of the next events supports.
    pub(crate) sender: FeatureLevel,
    tokens: Token,
    pub(crate) epochs: BTreeMap<BrokerId, BrokerEpoch>,
}

impl Rig {
    /// The active controller of a cluster without brokers.
    pub(crate) fn new() -> Self {
        let mut rig = Self::passive();
        rig.tick();
        assert!(rig.machine.is_active());
        rig.effects.clear();
        rig
    }

    /// A node that has not received a tick yet.
    pub(crate) fn passive() -> Self {
        let (quorum, control) = InstantQuorum::new(NODE);
        let config = ControllerConfig {
            broker_session_timeout_ms: TIMEOUT_MS,
            leader_balance_interval_ms: BALANCE_MS,
        };
        Self {
            machine: ControllerMachine::new(quorum, Image::default(), config),
            control,
            now_ms: 1_000_000,
            effects: Vec::new(),
            followed: Image::default(),
            sender: FeatureLevel::LATEST,
            tokens: 0,
            epochs: BTreeMap::new(),
        }
    }

    /// With live brokers from 1 on, each with a connection of the same number.
    pub(crate) fn with_brokers(brokers: u32) -> Self {
        let mut rig = Self::new();
        for id in 1..=brokers {
            rig.start(id);
        }
        rig.effects.clear();
        rig
    }

    pub(crate) fn event(&mut self, event: ControllerEvent) {
        let before = self.effects.len();
        self.machine.step_from(self.now_ms, self.sender, event, &mut self.effects);
        for effect in &self.effects[before..] {
            let ControllerEffect::Published { image, entries } = effect else { continue };
            for entry in entries {
                self.followed.apply(entry.index, &entry.records).unwrap();
            }
            if entries.is_empty() {
                self.followed = Image::clone(image);
            }
            assert_eq!(self.followed, **image, "the published entries lead to the image");
        }
    }

    pub(crate) fn flush(&mut self) {
        self.event(ControllerEvent::Quorum(QuorumEvent::Flush));
    }

    pub(crate) fn tick(&mut self) {
        self.event(ControllerEvent::Tick);
        self.flush();
        let asked = self.effects.iter().position(|it| matches!(it, ControllerEffect::HandOver(_)));
        if let Some(ControllerEffect::HandOver(successions)) =
            asked.map(|at| self.effects.remove(at))
        {
            self.hand_over(successions);
        }
    }

    /// Lets time pass, while the brokers in `alive` send heartbeats.
    pub(crate) fn pass(&mut self, ms: u64, alive: &[BrokerId]) {
        for _ in 0..ms / TICK_MS {
            self.now_ms += TICK_MS;
            for id in alive {
                self.heartbeat(*id, WantedState::Active).unwrap();
            }
            self.tick();
        }
    }

    /// Sends a command without a flush; returns the token of its answer.
    pub(crate) fn send(&mut self, command: Command) -> Token {
        self.tokens += 1;
        let token = self.tokens;
        self.event(ControllerEvent::Command { token, command });
        token
    }

    /// Takes the answer, if it has arrived.
    pub(crate) fn answer(&mut self, wanted: Token) -> Option<Result<CommittedAnswer, Failure>> {
        let is_it = |effect: &ControllerEffect| matches!(effect, ControllerEffect::Answer { token, .. } if *token == wanted);
        let place = self.effects.iter().position(is_it)?;
        match self.effects.remove(place) {
            ControllerEffect::Answer { outcome, .. } => Some(outcome),
            _ => unreachable!("just matched"),
        }
    }

    pub(crate) fn run(&mut self, command: Command) -> Result<CommittedAnswer, Failure> {
        let token = self.send(command);
        self.flush();
        self.answer(token).expect("answered")
    }

    /// Registers a new run of a broker and unfences it.
    pub(crate) fn start(&mut self, id: BrokerId) {
        self.register(id, registration(id, u8::try_from(self.tokens % 200).unwrap())).unwrap();
        self.heartbeat(id, WantedState::Active).unwrap();
        assert!(!self.machine.image().broker(id).unwrap().fenced);
    }

    pub(crate) fn register(
        &mut self,
        id: BrokerId,
        command: RegisterBroker,
    ) -> Result<BrokerEpoch, Failure> {
        let answered = self.run(Command::RegisterBroker(command))?;
        let Answer::BrokerRegistered { broker_epoch } = answered.answer else { panic!() };
        self.epochs.insert(id, broker_epoch);
        Ok(broker_epoch)
    }

    /// A heartbeat of a broker that has applied all metadata.
    pub(crate) fn heartbeat(
        &mut self,
        id: BrokerId,
        wanted: WantedState,
    ) -> Result<HeartbeatResponse, Failure> {
        let metadata_index = self.machine.image().metadata_index();
        self.heartbeat_at(id, wanted, metadata_index)
    }

    pub(crate) fn heartbeat_at(
        &mut self,
        id: BrokerId,
        wanted: WantedState,
        metadata_index: u64,
    ) -> Result<HeartbeatResponse, Failure> {
        let token = self.send_heartbeat(id, wanted, metadata_index, id.into());
        self.flush();
        self.heartbeat_answer(token).expect("answered")
    }

    pub(crate) fn send_heartbeat(
        &mut self,
        id: BrokerId,
        wanted: WantedState,
        metadata_index: u64,
        connection: u64,
    ) -> Token {
        self.tokens += 1;
        let token = self.tokens;
        let broker_epoch = self.epochs[&id];
        let request = HeartbeatRequest {
            broker_id: id,
            broker_epoch,
            metadata_index,
            wanted,
            supports_access: true,
        };
        self.event(ControllerEvent::Heartbeat { token, connection, request });
        token
    }

    pub(crate) fn heartbeat_answer(
        &mut self,
        wanted: Token,
    ) -> Option<Result<HeartbeatResponse, Failure>> {
        let is_it = |effect: &ControllerEffect| matches!(effect, ControllerEffect::HeartbeatAnswer { token, .. } if *token == wanted);
        let place = self.effects.iter().position(is_it)?;
        match self.effects.remove(place) {
            ControllerEffect::HeartbeatAnswer { outcome, .. } => Some(outcome),
            _ => unreachable!("just matched"),
        }
    }

    pub(crate) fn create(&mut self, name: &str, partitions: u32, replication_factor: u16) {
        self.run(create(name, partitions, replication_factor)).unwrap();
    }

    pub(crate) fn ids(&self, topic: &str) -> Vec<TopicPartition> {
        let topic = self.machine.image().topic(topic).unwrap();
        (0..topic.partition_count())
            .map(|partition| TopicPartition { topic_id: topic.id, partition })
            .collect()
    }

    pub(crate) fn partition(&self, id: TopicPartition) -> &Partition {
        self.machine.image().partition(id).unwrap()
    }

    /// Adds all live replicas to the ISR.
    pub(crate) fn catch_up(&mut self, id: TopicPartition) {
        let image = self.machine.image();
        let partition = image.partition(id).unwrap();
        let epoch = |id: BrokerId| image.broker(id).unwrap().epoch;
        let live = partition.replicas.iter().copied().filter(|id| image.is_eligible(*id));
        let leader = partition.leader.unwrap();
        let change = AlterPartition {
            topic_id: id.topic_id,
            partition: id.partition,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            isr: live.map(|id| IsrMember { id, broker_epoch: epoch(id) }).collect(),
            successor: None,
        };
        let command = AlterPartitions {
            broker_id: leader,
            broker_epoch: epoch(leader),
            changes: vec![change],
        };
        let answer = self.run(Command::AlterPartitions(command)).unwrap().answer;
        let Answer::PartitionsAltered(outcomes) = answer else { panic!() };
        assert!(outcomes[0].is_ok(), "{outcomes:?}");
        let mut due = handovers_of_moves(self.machine.image());
        due.retain(|it| it.partition == id && !self.partition(id).is_reducing());
        self.hand_over(due);
    }

    /// Does what leaders do when they are asked to hand over.
    pub(crate) fn hand_over(&mut self, successions: Vec<Succession>) {
        for succession in successions {
            self.run(hand_over(self.machine.image(), succession)).unwrap();
        }
    }

    pub(crate) fn is_fenced(&self, id: BrokerId) -> bool {
        self.machine.image().broker(id).unwrap().fenced
    }
}

pub(crate) fn registration(id: BrokerId, run: u8) -> RegisterBroker {
    RegisterBroker {
        broker_id: id,
        incarnation: IncarnationId([run; 16]),
        directory: DirectoryId([u8::try_from(id).unwrap(); 16]),
        host: "localhost".to_owned(),
        port: 9092,
        rack: None,
        previous_broker_epoch: None,
        supports_access: true,
    }
}

pub(crate) fn create(name: &str, partitions: u32, replication_factor: u16) -> Command {
    create_by(1, name, partitions, replication_factor)
}

/// Like [`create`], with a topic id that another client would choose.
pub(crate) fn create_by(who: u8, name: &str, partitions: u32, replication_factor: u16) -> Command {
    let mut id = [who; 16];
    for (place, byte) in name.bytes().take(15).enumerate() {
        id[place] ^= byte;
    }
    Command::CreateTopic(CreateTopic {
        name: name.to_owned(),
        id: TopicId(id),
        partitions,
        replication_factor,
        settings: TopicSettings::new(),
        seed: 0,
        validate_only: false,
        given: None,
        replicas: Vec::new(),
    })
}
