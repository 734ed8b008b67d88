//! Two clusters on one network, or only the first of them, and their faults.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tidemark_controller::Image;
use tidemark_protocol::{NodeId, Offset, TopicPartition, messages::VoterId};

use super::{calls::Call, ledger::Ledger};
use crate::{
    oracle::{Observed, Verdict, violation},
    random::Random,
    sim::{
        bucket::{BucketShape, store::SimStore},
        core::{Core, Event, FaultStep, MS, Micros, SECOND},
        network::{Address, ConnectionId, Network},
        node::{Input, Node, Process},
        run::{Failed, Outcome},
        shape::Shape,
        timers::Timers,
        trace::{Trace, Who},
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum Side {
    /// The source, until a fail-back.
    East,
    West,
}

impl Side {
    pub(in crate::sim) const fn nodes(self) -> [NodeId; 3] {
        match self {
            Self::East => [1, 2, 3],
            Self::West => [11, 12, 13],
        }
    }

    /// The node that a mirror of this cluster knows from its configuration.
    pub(super) const fn bootstrap(self) -> NodeId {
        self.nodes()[2]
    }

    fn of(node: NodeId) -> Self {
        if Self::East.nodes().contains(&node) { Self::East } else { Self::West }
    }
}

pub(in crate::sim) struct Pair {
    pub(in crate::sim) core: Core,
    pub(in crate::sim) net: Network,
    shapes: [Shape; 2],
    nodes: BTreeMap<NodeId, Node>,
    pub(in crate::sim) calls: BTreeMap<ConnectionId, Call>,
    /// A topic whose committed batches are collected in `tapped`, some more than once.
    pub(in crate::sim) tap: Option<&'static str>,
    pub(in crate::sim) tapped: Vec<Bytes>,
    /// The source's committed records. It is `None` during a fail-back, and in runs with queues.
    pub(in crate::sim) ledger: Option<Ledger>,
    /// How far the ledger has read each leader's log.
    read: BTreeMap<(NodeId, TopicPartition), Offset>,
    pub(in crate::sim) are_faults_on: bool,
    /// Nodes that stay down.
    pub(in crate::sim) gone: Vec<NodeId>,
    /// Both clusters use it, each under its own id.
    store: Option<SimStore>,
}

impl Pair {
    pub(in crate::sim) fn new(clusters: usize, seed: u64, trace: Trace, timers: Timers) -> Self {
        let mut random = Random::new(seed);
        let shapes = [Side::East, Side::West].map(|side| Shape {
            controllers: side.nodes().into(),
            nodes: side.nodes().into(),
            dead_broker_ms: 0,
            push_bytes: 64 << 10,
            // With the longer time, a broker that is cut off keeps serving, as one of Kafka does.
            stall_timeout_ms: if seed.is_multiple_of(3) { 5_000 } else { 3_600_000 },
            ..Shape::draw(&mut random)
        });
        let mut core = Core::new(random.fork(), trace, timers);
        let mut nodes = BTreeMap::new();
        for (shape, cluster_id) in shapes.iter().zip(["east", "west"]).take(clusters) {
            for &id in &shape.nodes {
                let mut node = Node::new(id, &mut core, shape.flush_us);
                node.cluster_id = cluster_id;
                nodes.insert(id, node);
                core.after(0, Event::FaultStep(FaultStep::Start { node: id }));
            }
        }
        core.after(SECOND, Event::Fault);
        Self {
            core,
            net: Network::new(shapes[0].delays),
            shapes,
            nodes,
            calls: BTreeMap::new(),
            tap: None,
            tapped: Vec::new(),
            ledger: Some(Ledger::default()),
            read: BTreeMap::new(),
            are_faults_on: false,
            gone: Vec::new(),
            store: None,
        }
    }

    /// Call it before the first step.
    pub(super) fn add_bucket(&mut self) {
        let bucket = BucketShape::reliable();
        self.store = Some(bucket.new_store(self.core.random.fork()));
        self.shapes.iter_mut().for_each(|shape| shape.bucket = Some(bucket));
        self.nodes.values_mut().for_each(|node| node.store.clone_from(&self.store));
    }

    /// Makes a cluster begin like one of the first release. Call it before the first step.
    pub(super) fn set_upgraded(&mut self, side: Side) {
        self.shapes[side as usize].levels.was_upgraded = true;
    }

    pub(super) fn has_bucket(&self) -> bool {
        self.store.is_some()
    }

    /// The newest metadata of a running broker.
    pub(in crate::sim) fn image(&self, side: Side) -> Arc<Image> {
        let running = side.nodes().into_iter().filter_map(|id| self.nodes[&id].process());
        running.map(|it| it.broker.image()).max_by_key(|it| it.metadata_index()).unwrap_or_default()
    }

    pub(in crate::sim) fn image_of(&self, id: NodeId) -> Option<Arc<Image>> {
        self.nodes[&id].process().map(|it| it.broker.image())
    }

    /// Withholds new metadata from a broker for `held_us`.
    pub(in crate::sim) fn hold_metadata(&mut self, id: NodeId, held_us: Micros) {
        if let Some(process) = self.nodes.get_mut(&id).and_then(Node::process_mut) {
            process.held_until_us = self.core.now_us() + held_us;
        }
    }

    pub(in crate::sim) fn outcome(&self, seed: u64, failed: Option<Failed>) -> Outcome {
        Outcome {
            seed,
            failed,
            simulated_us: self.core.now_us(),
            trace_hash: self.core.trace.hash(),
            lines: self.core.trace.latest().map(str::to_owned).collect(),
            figures: self.core.figures.clone(),
            shape: None,
        }
    }

    pub(in crate::sim) fn wait(&mut self, time_us: Micros) -> Verdict {
        let until_us = self.core.now_us() + time_us;
        while let Some(event) = self.core.next(until_us) {
            self.step(event)?;
        }
        Ok(())
    }

    pub(in crate::sim) fn step(&mut self, event: Event) -> Verdict {
        self.store.iter().for_each(SimStore::apply_due_writes);
        let Self { core, net, .. } = self;
        match event {
            Event::Arrive { connection, lane } => match net.arrive(core, connection, lane) {
                Some(it) => match it.to {
                    Address::Node { node, incarnation } => {
                        return self.give(node, incarnation, Input::Delivery(it));
                    }
                    Address::Client(_) => self.deliver_to_script(it),
                },
                None => return Ok(()),
            },
            Event::DialTimeout { connection } => net.dial_timeout(core, connection),
            Event::Unacknowledged { connection, lane, since_us } => {
                net.unacknowledged(core, connection, lane, since_us);
            }
            Event::Node { node, incarnation, timer } => {
                return self.give(node, incarnation, Input::Timer(timer));
            }
            Event::Fault => self.fault(),
            Event::FaultStep(FaultStep::Start { node }) => return self.start(node),
            Event::FaultStep(FaultStep::Unblock { pairs }) => net.unblock(core, &pairs),
            Event::FaultStep(FaultStep::Resume { node }) => {
                let paused = self.nodes.get_mut(&node).expect("the node exists");
                let (incarnation, backlog) = (paused.incarnation, paused.resume());
                return backlog
                    .into_iter()
                    .try_for_each(|input| self.give(node, incarnation, input));
            }
            other => unreachable!("a pair never queues {other:?}"),
        }
        Ok(())
    }

    pub(in crate::sim) fn start(&mut self, id: NodeId) -> Verdict {
        let side = Side::of(id);
        let voters: Vec<VoterId> = side.nodes().iter().map(|id| self.nodes[id].voter()).collect();
        let node = self.nodes.get_mut(&id).expect("the node exists");
        if node.is_up() || self.gone.contains(&id) {
            return Ok(());
        }
        self.core.note(Who::Node(id), "start", [node.incarnation, 0], String::new);
        self.read.retain(|(reader, _), _| *reader != id);
        let shape = &self.shapes[side as usize];
        let started = node.start(&mut self.core, &mut self.net, shape, Some(voters));
        started.map_err(|error| violation("start", format!("node {id} does not start: {error}")))
    }

    /// Kills a node or cuts its power. It stays down until it is started.
    pub(in crate::sim) fn kill(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        if self.core.chance(500) {
            node.crash(&mut self.core, &mut self.net);
        } else {
            node.lose_power(&mut self.core, &mut self.net);
        }
    }

    fn give(&mut self, id: NodeId, incarnation: u64, input: Input) -> Verdict {
        let (side, node) = (Side::of(id), self.nodes.get_mut(&id).expect("the node exists"));
        if node.incarnation != incarnation {
            return Ok(());
        }
        node.receive(input, &mut self.core, &mut self.net, &self.shapes[side as usize]);
        let Some(Process { broker, .. }) = node.process_mut() else { return Ok(()) };
        drop(std::mem::take(&mut *broker.reports()));
        for (replica, followers) in broker.observe() {
            let seen = Observed::of(id, &replica, &followers);
            let (partition, end) = (seen.partition, seen.high_watermark);
            self.core
                .note(Who::Node(id), "replica", [seen.log_end_offset, end], || seen.to_string());
            let from = self.read.remove(&(id, partition)).unwrap_or(0).min(end);
            let image = broker.image();
            let (Some(topic), Some(_)) = (image.topic_by_id(partition.topic_id), seen.led) else {
                continue;
            };
            if self.tap == Some(&topic.name) {
                self.read.insert((id, partition), end);
                self.tapped.extend((from < end).then(|| broker.read_log(partition, from, end)));
            }
            let Some(ledger) = &mut self.ledger else { continue };
            self.read.insert((id, partition), end);
            if from < end {
                // The previous record is included, to check that the new ones continue it.
                let from = from.saturating_sub(1).max(seen.log_start_offset);
                let bytes = broker.read_log(partition, from, end);
                ledger.committed(side, (&topic.name, partition.partition), bytes, end)?;
                self.core.figures.check("mirror commits");
            }
        }
        Ok(())
    }

    fn fault(&mut self) {
        let pause_us = self.core.draw(200 * MS, 4 * SECOND);
        self.core.after(pause_us, Event::Fault);
        if !self.are_faults_on {
            return;
        }
        let id = *self.core.random.pick(&self.nodes.keys().copied().collect::<Vec<_>>());
        let (lasts_us, is_up) = (self.core.draw(10 * MS, 4 * SECOND), self.nodes[&id].is_up());
        let (name, fault_step) = match self.core.draw(0, 5) {
            0..=2 if is_up => {
                self.kill(id);
                ("crash", FaultStep::Start { node: id })
            }
            3 if is_up => {
                self.nodes.get_mut(&id).expect("the node exists").pause();
                ("pause", FaultStep::Resume { node: id })
            }
            kind => {
                // The node is cut off from the other cluster, or from its own. In the second case a
                // replaced leader keeps copying.
                let is_own = kind == 4 || self.nodes.len() == Side::East.nodes().len();
                let is_cut = |other: &NodeId| (Side::of(*other) == Side::of(id)) == is_own;
                let others = self.nodes.keys().copied().filter(|it| *it != id).filter(is_cut);
                let pairs: Vec<_> = others.flat_map(|other| [(id, other), (other, id)]).collect();
                self.net.block(&pairs);
                ("partition", FaultStep::Unblock { pairs })
            }
        };
        self.core.note(Who::Node(id), name, [lasts_us, 0], String::new);
        self.core.figures.fault(name);
        self.core.after(lasts_us, Event::FaultStep(fault_step));
    }
}
