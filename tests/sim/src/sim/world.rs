//! The simulated world: nodes, network, clients and oracles, and the loop that dispatches each
//! event to them. `faults` decides which faults are injected, and `heal` ends the run.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use tidemark_broker::simulation::Applied;
use tidemark_controller::Command;
use tidemark_protocol::{NodeId, Offset, TopicId, TopicPartition, messages::VoterId};
use tidemark_storage::disk::Faults;

use super::{
    bucket::Backup,
    calls::{AUDITOR, Call, OPERATOR},
    client::{
        ClientIo, admin::Admin, classic::Classic, consumer::Consumer, copier::Copier,
        member::Member, prober::Prober, producer::Producer, reader::Reader, registrar::Registrar,
        streams::StreamsMember, transactor::Transactor,
    },
    core::{Core, Event, FaultStep, JoinFault, MS, Micros},
    coverage,
    faults::QuorumStep,
    network::{Address, Delivery, Network},
    node::{Input, Node, NodeTimer, root},
    scripts::Scripts,
    shape::Shape,
    timers::Timers,
    trace::{Trace, Who},
};
use crate::{
    history::History,
    oracle::{Model, Observed, Verdict, deletions, health, rights, violation, waiting},
    random::Random,
};

/// Wall time at the beginning of every simulation.
pub const EPOCH_MS: u64 = 1_700_000_000_000;
/// How often the periodic checks of the whole cluster run.
const CHECK_INTERVAL_US: Micros = 500 * MS;
/// Ids of the first client of each kind.
pub const FIRST_PRODUCER: u32 = 1;
pub const FIRST_KEEPER: u32 = 50;
pub const FIRST_CONSUMER: u32 = 100;
pub(super) const ADMIN: u32 = 200;
pub(super) const REGISTRAR: u32 = 250;
pub const FIRST_TRANSACTOR: u32 = 300;
pub const FIRST_READER: u32 = 400;
pub const FIRST_MEMBER: u32 = 500;
pub const FIRST_COPIER: u32 = 600;
pub const FIRST_CLASSIC: u32 = 700;
pub const FIRST_STREAMS_MEMBER: u32 = 800;
pub const FIRST_PROBER: u32 = 900;

/// The whole state of a run.
pub struct World {
    pub core: Core,
    pub net: Network,
    pub shape: Shape,
    pub nodes: BTreeMap<NodeId, Node>,
    pub producers: BTreeMap<u32, Producer>,
    pub consumers: BTreeMap<u32, Consumer>,
    pub transactors: BTreeMap<u32, Transactor>,
    pub readers: BTreeMap<u32, Reader>,
    pub members: BTreeMap<u32, Member>,
    pub classics: BTreeMap<u32, Classic>,
    pub streams: BTreeMap<u32, StreamsMember>,
    pub copiers: BTreeMap<u32, Copier>,
    pub probers: BTreeMap<u32, Prober>,
    pub registrar: Option<Registrar>,
    pub admin: Admin,
    pub history: History,
    pub model: Model,
    /// The voters that the cluster began with.
    pub founders: Vec<VoterId>,
    pub disk_faults: BTreeMap<NodeId, Faults>,
    /// Nodes whose metadata log may be damaged or gone.
    pub wiped: BTreeSet<NodeId>,
    pub are_faults_on: bool,
    /// The node whose disk stops in its next flush.
    pub(super) torn_flush: Option<NodeId>,
    /// How many more steps of a node are followed by a trial power loss.
    pub(super) suspects: BTreeMap<NodeId, u32>,
    pub(super) backup: Option<Backup>,
    /// The request that a script waits for.
    pub(super) call: Option<Call>,
    pub(super) scripts: Scripts,
    /// Set in an epilogue, which has no clients and its own checks: the leader of each term.
    pub(super) quorum_leaders: Option<BTreeMap<u64, NodeId>>,
    /// The fault to inject when any leader next proposes a replica for the ISR.
    pub join_fault: Option<JoinFault>,
    /// The next step of a controller after which the power is cut.
    pub(super) fatal_step: Option<QuorumStep>,
    /// Partitions that may have committed more records since their last scan.
    pub unscanned: Vec<TopicPartition>,
}

impl World {
    /// Creates a cluster that is about to start, and that gets faults for `seconds`.
    pub fn new(seed: u64, seconds: u64, trace: Trace, timers: Timers) -> Self {
        let mut random = Random::new(seed);
        let (mut shape, events) = Shape::of_seed(seed, &mut random);
        shape.condense(seconds);
        let core = Core::new(events, trace, timers);
        let backup =
            shape.bucket.map(|bucket| Backup::new((bucket, &shape.skews_ms), &mut random, seconds));
        Self::of_shape(shape, core, backup)
    }

    pub(super) fn of_shape(shape: Shape, mut core: Core, backup: Option<Backup>) -> Self {
        let net = Network::new(shape.delays);
        let mut nodes = BTreeMap::new();
        for (at, id) in shape.nodes.iter().enumerate() {
            let mut node = Node::new(*id, &mut core, shape.flush_us);
            node.wall_skew_ms = shape.skews_ms.get(at).copied().unwrap_or(0);
            node.store = backup.as_ref().map(|backup| backup.store.clone());
            nodes.insert(*id, node);
        }
        let founders = shape.controllers.iter().map(|id| nodes[id].voter()).collect();
        let mut producers = BTreeMap::new();
        for id in (FIRST_PRODUCER..).take(shape.producers as usize) {
            let mut producer = Producer::new(id, shape.nodes.clone(), shape.think_us, &mut core);
            for topic in &shape.topics {
                producer.expect(&topic.name, true);
            }
            producers.insert(id, producer);
        }
        for id in (FIRST_KEEPER..).take(shape.keepers as usize) {
            let mut keeper = Producer::new(id, shape.nodes.clone(), shape.think_us, &mut core);
            keeper.is_keeper = true;
            producers.insert(id, keeper);
        }
        let consumers = Self::consumers(&shape, &mut core);
        let admin = Admin::new(ADMIN, shape.controllers.clone());
        let mut world = Self {
            core,
            net,
            nodes,
            producers,
            consumers,
            transactors: BTreeMap::new(),
            readers: BTreeMap::new(),
            members: BTreeMap::new(),
            classics: BTreeMap::new(),
            streams: BTreeMap::new(),
            copiers: BTreeMap::new(),
            probers: BTreeMap::new(),
            registrar: None,
            admin,
            history: History::default(),
            model: Model::new(shape.survives_damage),
            founders,
            disk_faults: BTreeMap::new(),
            wiped: BTreeSet::new(),
            torn_flush: None,
            suspects: BTreeMap::new(),
            backup,
            call: None,
            scripts: Scripts::default(),
            quorum_leaders: None,
            are_faults_on: true,
            join_fault: None,
            fatal_step: None,
            unscanned: Vec::new(),
            shape,
        };
        world.begin();
        world.begin_coordinated();
        world.begin_registry();
        world
    }

    fn consumers(shape: &Shape, core: &mut Core) -> BTreeMap<u32, Consumer> {
        let ids = (FIRST_CONSUMER..).take(shape.consumers as usize);
        ids.map(|id| (id, Consumer::new(id, shape.nodes.clone(), shape.fetch_bytes, core)))
            .collect()
    }

    fn begin(&mut self) {
        for id in self.shape.nodes.clone() {
            let delay_us = self.core.draw(0, 50 * MS);
            self.core.after(delay_us, Event::FaultStep(FaultStep::Start { node: id }));
        }
        for topic in [self.shape.topics.clone(), self.shape.kept.clone()].concat() {
            let command = Command::CreateTopic(topic.command(&mut self.core));
            self.submit(command);
        }
        self.core.after(CHECK_INTERVAL_US, Event::PeriodicCheck);
        let pause_us = self.core.draw(500 * MS, self.shape.fault_pause_us + 500 * MS);
        self.core.after(pause_us, Event::Fault);
    }

    /// Queues a command for the administrator.
    pub fn submit(&mut self, command: Command) {
        let mut io = ClientIo { core: &mut self.core, net: &mut self.net };
        self.admin.submit(command, &mut io);
    }

    /// Processes events until `until_us`, or until an oracle finds a violation.
    pub fn run(&mut self, until_us: Micros) -> Verdict {
        while let Some(event) = self.core.next(until_us) {
            self.step(event)?;
        }
        Ok(())
    }

    pub(super) fn step(&mut self, event: Event) -> Verdict {
        self.apply_store_writes()?;
        match event {
            Event::Client { .. } | Event::Fault | Event::FaultStep(_) | Event::PeriodicCheck
                if self.quorum_leaders.is_some() =>
            {
                Ok(())
            }
            Event::Arrive { connection, lane } => {
                match self.net.arrive(&mut self.core, connection, lane) {
                    Some(delivery) => self.deliver(delivery),
                    None => Ok(()),
                }
            }
            Event::DialTimeout { connection } => {
                self.net.dial_timeout(&mut self.core, connection);
                Ok(())
            }
            Event::Unacknowledged { connection, lane, since_us } => {
                self.net.unacknowledged(&mut self.core, connection, lane, since_us);
                Ok(())
            }
            Event::Node { node, incarnation, timer } => self.timer(node, incarnation, timer),
            Event::Client { client: REGISTRAR, timer } => {
                self.with_registrar(|it, io| it.timer(timer, io))
            }
            Event::Client { client, timer } => self.client_timer(client, timer),
            Event::Fault => self.fault(),
            Event::FaultStep(fault_step) => self.run_fault_step(fault_step),
            Event::PeriodicCheck => {
                self.core.after(CHECK_INTERVAL_US, Event::PeriodicCheck);
                self.check_periodically()
            }
        }
    }

    fn deliver(&mut self, delivery: Delivery) -> Verdict {
        match delivery.to {
            Address::Node { node, incarnation } => {
                if self.nodes.get(&node).is_some_and(|it| it.incarnation == incarnation) {
                    return self.give(node, Input::Delivery(delivery));
                }
                Ok(())
            }
            Address::Client(OPERATOR | AUDITOR) => {
                self.deliver_to_script(delivery);
                Ok(())
            }
            Address::Client(_) if self.quorum_leaders.is_some() => Ok(()),
            Address::Client(REGISTRAR) => self.with_registrar(|it, io| it.deliver(delivery, io)),
            Address::Client(client) => {
                let mut io = ClientIo { core: &mut self.core, net: &mut self.net };
                if let Some(producer) = self.producers.get_mut(&client) {
                    producer.deliver(delivery, &mut self.history, &mut io);
                } else if let Some(consumer) = self.consumers.get_mut(&client) {
                    consumer.deliver(delivery, &mut self.history, &mut io)?;
                } else if let Some(transactor) = self.transactors.get_mut(&client) {
                    transactor.deliver(delivery, &mut io);
                } else if let Some(reader) = self.readers.get_mut(&client) {
                    reader.deliver(delivery, &mut io)?;
                } else if let Some(member) = self.members.get_mut(&client) {
                    member.deliver(delivery, &mut io);
                } else if let Some(classic) = self.classics.get_mut(&client) {
                    classic.deliver(delivery, &mut io);
                } else if let Some(member) = self.streams.get_mut(&client) {
                    member.deliver(delivery, &mut io);
                } else if let Some(copier) = self.copiers.get_mut(&client) {
                    copier.deliver(delivery, &mut io)?;
                } else if let Some(prober) = self.probers.get_mut(&client) {
                    prober.deliver(delivery, &mut io);
                } else {
                    self.admin.deliver(delivery, &mut io);
                }
                self.after_client(client)
            }
        }
    }

    fn client_timer(&mut self, client: u32, timer: u64) -> Verdict {
        let mut io = ClientIo { core: &mut self.core, net: &mut self.net };
        if let Some(producer) = self.producers.get_mut(&client) {
            producer.timer(timer, &mut self.history, &mut io);
        } else if let Some(consumer) = self.consumers.get_mut(&client) {
            consumer.timer(timer, &mut self.history, &mut io)?;
        } else if let Some(transactor) = self.transactors.get_mut(&client) {
            transactor.timer(timer, &mut io);
        } else if let Some(reader) = self.readers.get_mut(&client) {
            reader.timer(timer, &mut io)?;
        } else if let Some(member) = self.members.get_mut(&client) {
            member.timer(timer, &mut io);
        } else if let Some(classic) = self.classics.get_mut(&client) {
            classic.timer(timer, &mut io);
        } else if let Some(member) = self.streams.get_mut(&client) {
            member.timer(timer, &mut io);
        } else if let Some(copier) = self.copiers.get_mut(&client) {
            copier.timer(timer, &mut io)?;
        } else if let Some(prober) = self.probers.get_mut(&client) {
            prober.timer(timer, &mut io);
        } else {
            self.admin.timer(timer, &mut io);
        }
        self.after_client(client)
    }

    fn timer(&mut self, node: NodeId, incarnation: u64, timer: NodeTimer) -> Verdict {
        if self.nodes.get(&node).is_some_and(|it| it.incarnation == incarnation && it.is_up()) {
            let is_flush = self.has_random_faults() && matches!(timer, NodeTimer::Flush(_));
            if is_flush && self.torn_flush.take_if(|id| *id == node).is_some() {
                // A journal commit is a write and an fsync.
                let disk = &self.nodes[&node].disk;
                disk.stop_at(disk.operations() + self.core.draw(0, 1));
            }
            return self.give(node, Input::Timer(timer));
        }
        Ok(())
    }

    /// Passes an input to a node, and checks the result.
    pub fn give(&mut self, id: NodeId, input: Input) -> Verdict {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        node.receive(input, &mut self.core, &mut self.net, &self.shape);
        self.after_node(id)
    }

    /// The directory of a partition's log, which is the same on every node.
    pub fn log_dir(&self, partition: TopicPartition) -> Option<PathBuf> {
        let topic = self.model.metadata.image.topic_by_id(partition.topic_id)?;
        Some(root().join("topics").join(&*topic.name).join(partition.partition.to_string()))
    }

    /// Checks the effects of a node's step: the end of its process, committed metadata, its logs
    /// and its responses.
    pub fn after_node(&mut self, id: NodeId) -> Verdict {
        if self.quorum_leaders.is_some() {
            self.observe_metadata(id);
            return self.after_node_in_epilogue(id);
        }
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if node.count_faults(&mut self.core) {
            self.flush_failed(id);
            self.suspect(id);
        }
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let (incarnation, is_dead) = (node.incarnation, node.disk.is_stopped());
        let Some(process) = node.process_mut() else { return Ok(()) };
        for what in process.broker.reports().happened.drain(..) {
            if what == "corrupt journals found" && !self.scripts.has_damaged(id) {
                let message =
                    format!("node {id} mistakes a torn or recycled journal frame for corruption");
                return Err(violation("start", message));
            }
            self.core.figures.happened(what);
        }
        let committed_before = self.model.metadata.end();
        for applied in process.broker.reports().metadata.drain(..) {
            match applied {
                Applied::Entry(entry) => {
                    if entry.index >= self.model.metadata.end() {
                        let figures = [entry.index, entry.term];
                        self.core.note(Who::Node(id), "commits", figures, || {
                            format!(
                                "entry {} of term {}: {:?}",
                                entry.index, entry.term, entry.records
                            )
                        });
                    }
                    self.model.committed(id, incarnation, &entry, &mut self.core.figures)?;
                }
                Applied::Snapshot(image) => self.model.restored(id, incarnation, &image)?,
            }
        }
        if process.broker.has_ended() {
            for (partition, end) in process.served.acknowledged.drain(..) {
                self.model.acknowledged_at_exit((id, partition), end)?;
            }
            self.scan_last_step()?;
            self.reap(id);
            return Ok(());
        }
        if is_dead {
            return self.crashed_midway(id);
        }
        if let Some(status) = process.broker.quorum() {
            if self.model.raft.is_new_term(&status) {
                self.quorum_stepped(id, QuorumStep::Vote);
            }
            if self.model.metadata.end() > committed_before {
                self.quorum_stepped(id, QuorumStep::Commit);
            }
            self.model.quorum_seen(id, &status)?;
        }
        self.model.appends.now_us = self.core.now_us();
        if let Some(backup) = &mut self.backup {
            // A paused node also runs when it is resumed, which is not an event.
            backup.tiers.set_time(self.core.now_us());
        }
        self.check_replicas(id, incarnation)?;
        self.note_closed_logs(id)?;
        self.observe_tiers(id)?;
        self.scan(id)?;
        self.check_responses(id)
    }

    /// Checks what a step has changed of a node's replicas.
    fn check_replicas(&mut self, id: NodeId, incarnation: u64) -> Verdict {
        let Some(process) = self.nodes.get_mut(&id).and_then(Node::process_mut) else {
            return Ok(());
        };
        let followed = process.newly_followed();
        if let Some(image) = &followed {
            self.model.followed(id, incarnation, image)?;
        }
        let (mut changed, mut has_truncated, mut is_first_flush) = (Vec::new(), false, false);
        for (replica, followers) in process.broker.observe() {
            let observed = Observed::of(id, &replica, &followers);
            let partition = observed.partition;
            let before = self.model.replicas.get(&(id, partition));
            if let Some(before) = before {
                coverage::note_replica(before, &observed, &mut self.core.figures);
            }
            has_truncated |= before.is_some_and(|it| observed.log_end_offset < it.end());
            // The journal may still have entries of a deleted log with this name.
            is_first_flush |=
                before.is_some_and(|it| it.flushed == 0 && observed.flushed_offset > 0);
            changed.push(partition);
            if observed.led.is_some() {
                self.unscanned.push(partition);
            }
            if let Some(joiner) = observed.joiner()
                && let Some(join_fault) = self.join_fault.take()
            {
                let fault_step = FaultStep::JoinFault { join_fault, leader: id, joiner };
                self.core.after(0, Event::FaultStep(fault_step));
            }
            let figures = [observed.log_end_offset, observed.high_watermark];
            self.core.note(Who::Node(id), "replica", figures, || observed.to_string());
            let broker = &process.broker;
            let read = |from: Offset, to: Offset| broker.read_log(partition, from, to);
            self.model.observe(id, incarnation, &observed, read, &mut self.core.figures)?;
        }
        if followed.is_some() {
            for partition in self.model.held_by(id) {
                if !process.broker.holds(partition) {
                    self.model.removed((id, partition));
                }
            }
        }
        if has_truncated {
            self.suspect(id);
        }
        self.try_power_loss(id, &changed, is_first_flush)
    }

    /// Checks the responses that a node has sent to its clients.
    fn check_responses(&mut self, id: NodeId) -> Verdict {
        let Some(process) = self.nodes.get_mut(&id).and_then(Node::process_mut) else {
            return Ok(());
        };
        for (partition, end) in process.served.acknowledged.drain(..) {
            self.model.acknowledged(partition, end)?;
        }
        for decision in process.served.decisions.drain(..) {
            let is_refused = decision.granted == rights::Granted::No;
            self.core.figures.check(if is_refused {
                "requests denied"
            } else {
                "requests allowed"
            });
            rights::check(&self.model.metadata, id, &decision)?;
        }
        for (partition, fetch) in process.served.waiting(&process.broker) {
            self.core.figures.check("waiting fetches");
            if !(process.is_downloading() && process.broker.is_remote(partition, fetch.offset)) {
                waiting::check((id, &process.broker), partition, fetch)?;
            }
        }
        let receipts = std::mem::take(&mut process.served.receipts);
        receipts.into_iter().try_for_each(|receipt| self.try_kill(id, receipt))
    }

    /// Runs the periodic checks, and the periodic actions of faults and the operator.
    fn check_periodically(&mut self) -> Verdict {
        self.note_repairs();
        health::check(self)?;
        self.compare_served()?;
        deletions::check_refusals(self)?;
        self.model.check_no_loss()?;
        self.note_restored_voters();
        self.remove_denials();
        self.upgrade_refused_nodes();
        self.depose_registry();
        self.restart_failed_nodes()
    }

    /// Sometimes restarts a node whose disk has failed.
    fn restart_failed_nodes(&mut self) -> Verdict {
        for id in self.shape.nodes.clone() {
            let process = self.nodes.get(&id).and_then(Node::process);
            let has_failed = process.is_some_and(|process| process.broker.has_disk_failed());
            if has_failed && self.core.chance(300) {
                self.crash(id);
                self.start_later(id, 2_000 * MS);
            }
        }
        Ok(())
    }

    /// Draws a random topic id.
    pub fn draw_topic_id(core: &mut Core) -> TopicId {
        let halves = [core.random.next_u64(), core.random.next_u64()];
        TopicId(halves.map(u64::to_be_bytes).concat().try_into().expect("two u64s have 16 bytes"))
    }
}
