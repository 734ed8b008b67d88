//! Three controllers over the real quorum, on simulated disks and a network without delay. The
//! leaderships of a failed node, whether it was the active controller or not, move within a second.

mod cut_off;
mod founding;
mod levels;

use std::{collections::BTreeMap, path::Path};

use tidemark_controller::{
    Answer, Command, ControllerConfig, ControllerEffect, ControllerEvent, ControllerMachine,
    FeatureLevel, LevelPolicy, QuorumConfig, QuorumEvent, RaftQuorum, Token,
};
use tidemark_protocol::{
    BrokerEpoch, DirectoryId, ErrorCode, Failure, NodeId,
    messages::{HeartbeatRequest, HeartbeatResponse, VoterId, WantedState},
};
use tidemark_storage::{
    Disk,
    testing::{Faults, SimDisk},
};

use super::rig::{create, registration};

const DIR: &str = "/metadata";
const NODES: [NodeId; 3] = [1, 2, 3];
const TICK_MS: u64 = 20;

type Machine = ControllerMachine<RaftQuorum<SimDisk>>;

struct Cluster {
    /// A node whose messages report a lower feature level, and that level.
    older: Option<(NodeId, FeatureLevel)>,
    /// For the nodes that start next.
    levels: LevelPolicy,
    disks: BTreeMap<NodeId, SimDisk>,
    nodes: BTreeMap<NodeId, Machine>,
    /// Brokers on the same nodes, with the epochs of their registrations.
    epochs: BTreeMap<NodeId, BrokerEpoch>,
    now_ms: u64,
    tokens: Token,
    answers: BTreeMap<Token, Result<Answer, Failure>>,
    heartbeats: BTreeMap<Token, Result<HeartbeatResponse, Failure>>,
}

fn voter(node: NodeId) -> VoterId {
    VoterId { node, directory: DirectoryId([u8::try_from(node).unwrap(); 16]) }
}

impl Cluster {
    fn new() -> Self {
        Self::starting_at(FeatureLevel::LATEST)
    }

    fn starting_at(initial: FeatureLevel) -> Self {
        let mut cluster = Self {
            older: None,
            levels: LevelPolicy { initial, ..LevelPolicy::default() },
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            epochs: BTreeMap::new(),
            now_ms: 1_000,
            tokens: 0,
            answers: BTreeMap::new(),
            heartbeats: BTreeMap::new(),
        };
        let voters = NODES.map(voter);
        for node in NODES {
            let disk = SimDisk::new(node.into());
            RaftQuorum::bootstrap(disk.clone(), Path::new(DIR), voter(node), &voters).unwrap();
            cluster.disks.insert(node, disk);
            cluster.start(node);
        }
        cluster
    }

    fn start(&mut self, node: NodeId) {
        let config = QuorumConfig { tick_ms: TICK_MS, seed: node.into(), ..Default::default() };
        let disk = self.disks[&node].clone();
        let (quorum, image) = RaftQuorum::open(disk, Path::new(DIR), voter(node), config).unwrap();
        let machine = ControllerMachine::new(quorum, image, ControllerConfig::default());
        self.nodes.insert(node, machine.with_levels(self.levels));
    }

    /// Kills the process, which closes its connections.
    fn kill(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        for other in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.event(other, ControllerEvent::Quorum(QuorumEvent::PeerLost { node }));
            let connection = node.into();
            self.event(other, ControllerEvent::ConnectionClosed { connection });
        }
    }

    /// Sends an event to a node, and the resulting messages to the others.
    fn event(&mut self, node: NodeId, event: ControllerEvent) {
        let mut waiting = vec![(node, event)];
        while let Some((node, event)) = waiting.pop() {
            let Some(machine) = self.nodes.get_mut(&node) else { continue };
            let mut effects = Vec::new();
            let sender = match (&event, self.older) {
                (
                    ControllerEvent::Quorum(QuorumEvent::Received { from, .. }),
                    Some((node, level)),
                ) if node == from.node => level,
                _ => FeatureLevel::LATEST,
            };
            machine.step_from(self.now_ms, sender, event, &mut effects);
            if machine.wants_flush() {
                let flush = ControllerEvent::Quorum(QuorumEvent::Flush);
                machine.step(self.now_ms, flush, &mut effects);
            }
            let mut sent = Vec::new();
            for effect in effects {
                match effect {
                    ControllerEffect::Send { to, message, .. } => {
                        let event = QuorumEvent::Received { from: voter(node), message };
                        sent.push((to.node, ControllerEvent::Quorum(event)));
                    }
                    ControllerEffect::Answer { token, outcome } => {
                        self.answers.insert(token, outcome.map(|answered| answered.answer));
                    }
                    ControllerEffect::HeartbeatAnswer { token, outcome } => {
                        self.heartbeats.insert(token, outcome);
                    }
                    ControllerEffect::Failed { message } => panic!("{message}"),
                    _ => {}
                }
            }
            // Delivers messages in the order in which they were sent.
            waiting.extend(sent.into_iter().rev());
        }
    }

    /// Lets time pass, while the brokers of running nodes send heartbeats.
    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        for node in NODES {
            self.event(node, ControllerEvent::Tick);
        }
        let running: Vec<_> = self.nodes.keys().copied().collect();
        for id in running {
            if self.active().is_some() && self.epochs.contains_key(&id) {
                // A broker that does not know the active controller is refused and retries.
                drop(self.heartbeat(id));
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        self.until(|cluster| cluster.now_ms >= until_ms);
    }

    /// Milliseconds until the condition holds.
    #[track_caller]
    fn until(&mut self, is_so: impl Fn(&Self) -> bool) -> u64 {
        let begun_ms = self.now_ms;
        while !is_so(self) {
            assert!(self.now_ms - begun_ms < 20_000, "the condition never holds");
            self.tick();
        }
        self.now_ms - begun_ms
    }

    fn active(&self) -> Option<NodeId> {
        self.nodes.iter().find(|(_, machine)| machine.is_active()).map(|(node, _)| *node)
    }

    fn run(&mut self, command: Command) -> Result<Answer, Failure> {
        let node = self.active().unwrap();
        self.tokens += 1;
        let token = self.tokens;
        self.event(node, ControllerEvent::Command { token, command });
        self.answers.remove(&token).expect("the network delivers at once")
    }

    fn register(&mut self, id: NodeId, run: u8) {
        let answer = self.run(Command::RegisterBroker(registration(id, run))).unwrap();
        let Answer::BrokerRegistered { broker_epoch } = answer else { panic!() };
        self.epochs.insert(id, broker_epoch);
        self.heartbeat(id).unwrap();
    }

    fn heartbeat(&mut self, id: NodeId) -> Result<HeartbeatResponse, Failure> {
        let node = self.active().unwrap();
        self.tokens += 1;
        let (token, connection) = (self.tokens, id.into());
        let request = HeartbeatRequest {
            broker_id: id,
            broker_epoch: self.epochs[&id],
            metadata_index: self.nodes[&node].image().metadata_index(),
            wanted: WantedState::Active,
            supports_access: true,
        };
        self.event(node, ControllerEvent::Heartbeat { token, connection, request });
        self.heartbeats.remove(&token).expect("the network delivers at once")
    }

    /// Whether every partition has a leader other than `node`.
    fn is_led_without(&self, node: NodeId) -> bool {
        let Some(active) = self.active() else { return false };
        let topic = self.nodes[&active].image().topic("orders").unwrap();
        topic.partitions.iter().all(|one| one.leader.is_some_and(|leader| leader != node))
    }

    fn has_agreed(&self) -> bool {
        let mut images = self.nodes.values().map(ControllerMachine::image);
        let first = images.next().unwrap();
        images.all(|image| image == first)
    }
}

fn with_topic() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.until(|cluster| cluster.nodes[&1].image().founding_level().is_some());
    for id in NODES {
        cluster.register(id, 1);
    }
    let Answer::TopicCreated(_) = cluster.run(create("orders", 6, 3)).unwrap() else { panic!() };
    cluster.until(Cluster::has_agreed);
    cluster
}

#[test]
fn leaderships_of_a_killed_node_move_within_a_second() {
    for was_controller in [true, false] {
        let mut cluster = with_topic();
        let controller = cluster.active().unwrap();
        let is_it = |node: &NodeId| (*node == controller) == was_controller;
        let lost = NODES.into_iter().find(is_it).unwrap();
        cluster.kill(lost);
        let took_ms = cluster.until(|cluster| cluster.is_led_without(lost));
        assert!(took_ms < if was_controller { 800 } else { 100 }, "{took_ms} ms");

        cluster.start(lost);
        cluster.register(lost, 2);
        cluster.until(Cluster::has_agreed);
        let image = cluster.nodes[&lost].image();
        assert!(!image.broker(lost).unwrap().fenced);
        for partition in &image.topic("orders").unwrap().partitions {
            assert!(!partition.isr.contains(&lost), "it was killed");
        }
    }
}

#[test]
fn acknowledged_commands_survive_killing_all_nodes() {
    let mut cluster = with_topic();
    for round in 0..5 {
        let name = format!("topic-{round}");
        cluster.run(create(&name, 1, 1)).unwrap();
        for node in NODES {
            cluster.kill(node);
        }
        for node in NODES {
            cluster.start(node);
        }
        cluster.until(|cluster| cluster.active().is_some() && cluster.has_agreed());
        assert!(cluster.nodes[&1].image().topic(&name).is_some());
        for id in NODES {
            cluster.register(id, 10 + round);
        }
    }
}

#[test]
fn brokers_can_restart_while_the_controllers_disks_are_full() {
    const PLENTY_BYTES: u64 = 1 << 40;
    let mut cluster = with_topic();
    for disk in cluster.disks.values() {
        disk.set_faults(Faults { capacity_bytes: Some(PLENTY_BYTES), ..Faults::default() });
        let used = PLENTY_BYTES - disk.space(Path::new("/")).unwrap().free_bytes;
        disk.set_faults(Faults { capacity_bytes: Some(used), ..Faults::default() });
    }
    // Creates large topics until they do not fit, then small ones in the remaining space.
    for partitions in [2_000, 1] {
        let refused = (0..2_000).find_map(|number| {
            let name = format!("{number}-of-{partitions}");
            cluster.run(create(&name, partitions, 3)).err()
        });
        assert_eq!(refused.expect("full in the end").code, ErrorCode::DiskFull);
    }
    let active = cluster.active().unwrap();
    cluster.event(active, ControllerEvent::ConnectionClosed { connection: 2 });
    assert!(cluster.nodes[&active].image().broker(2).unwrap().fenced);
    for run in 2..5 {
        for id in NODES {
            cluster.register(id, run);
            assert!(!cluster.nodes[&1].image().broker(id).unwrap().fenced, "{id} in run {run}");
        }
    }
}
