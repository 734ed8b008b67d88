//! Runs without a crash or a cut. The brokers have their default timeouts.
//!
//! - S55: While leaders change in every planned way, no acknowledged record is lost, whatever its `acks`.
//! - S56: While bursts load disks of equal bandwidth unevenly, no broker is fenced.

use tidemark_controller::{AlterTopic, Command, Reassign, ReassignPartition, SetDraining};
use tidemark_protocol::{
    NodeId, TopicPartition,
    messages::{Acks, ElectLeadersRequest, Election},
};

use super::{
    calls::TIMEOUT_MS,
    core::{Core, MS, Micros, SECOND},
    heal::RunError,
    node::Bandwidth,
    shape::Shape,
    timers::Timers,
    trace::{Trace, Who},
    world::World,
};
use crate::{
    oracle::{Verdict, require, violation},
    random::Random,
};

const CHECK_INTERVAL_US: Micros = 100 * MS;
/// How long the cluster may take to complete a change. Without a quorum, a shutdown takes its whole timeout.
const SETTLE_US: Micros = 40 * SECOND;
/// A burst takes such a disk several times `stall_timeout`.
const BYTES_PER_SECOND: u64 = 20_000;
const BURST_US: Micros = 400 * MS;
const BACKLOG_US: Micros = 12 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Change {
    Restart,
    /// Stops the brokers of a partition's replicas one after another, sometimes after the controllers, and starts them in the same order.
    StopReplicas,
    PreferredElection,
    Transfer,
    Move,
    CancelledMove,
    Drain,
    LeaderRacks,
}

const CHANGES: [(Change, &str); 8] = [
    (Change::Restart, "planned restart"),
    (Change::StopReplicas, "replicas stopped in turn"),
    (Change::PreferredElection, "preferred election"),
    (Change::Transfer, "transfer"),
    (Change::Move, "move"),
    (Change::CancelledMove, "cancelled move"),
    (Change::Drain, "drain"),
    (Change::LeaderRacks, "leader racks"),
];

impl World {
    pub(super) fn for_planned_changes(seed: u64, trace: Trace, timers: Timers) -> Self {
        let mut random = Random::new(seed);
        let shape = Shape::draw_planned(&mut random);
        let mut world = Self::of_shape(shape, Core::new(random, trace, timers), None);
        world.are_faults_on = false;
        for producer in world.producers.values_mut() {
            (producer.acks, producer.trusts_leader) = (Acks::Leader, true);
        }
        world
    }

    /// Makes changes for `seconds`, and then sends a burst.
    pub(super) fn run_planned(&mut self, seconds: u64) -> Result<(), RunError> {
        self.await_full_isrs()?;
        let until_us = self.core.now_us() + seconds * SECOND;
        while self.core.now_us() < until_us {
            let (change, name) = *self.core.random.pick(&CHANGES);
            let id = *self.core.random.pick(&self.shape.nodes);
            self.core.figures.fault(name);
            self.core.note(Who::Node(id), "change", [id.into(), 0], || name.to_owned());
            // A leader may learn of a change much later than its successor.
            let held_us = self.core.draw(0, 300 * MS);
            self.hold_metadata(id, held_us);
            self.make(change, id)?;
            let pause_us = self.core.draw(50 * MS, SECOND);
            self.wait(pause_us)?;
        }
        self.await_full_isrs()?;
        self.send_burst()?;
        self.heal().map_err(|error| match error {
            RunError::Safety(found) if found.property == "history" => {
                RunError::Safety(violation("S55", found.text))
            }
            other => other,
        })
    }

    fn make(&mut self, change: Change, id: NodeId) -> Result<(), RunError> {
        let topic =
            self.model.metadata.image.topic(&self.shape.topics[0].name).expect("it is in sync");
        let (topic_id, last) = (topic.id, u64::from(topic.partition_count()) - 1);
        let index = u32::try_from(self.core.draw(0, last)).expect("the number is small");
        let partition = TopicPartition { topic_id, partition: index };
        match change {
            Change::Restart => {
                self.await_full_isrs()?;
                let incarnation = self.nodes[&id].incarnation;
                self.with_process(id, |process, _| process.broker.terminate());
                self.await_that("a restart", |world| world.nodes[&id].incarnation > incarnation)?;
                self.await_full_isrs()?;
            }
            Change::StopReplicas => self.stop_replicas(partition)?,
            Change::PreferredElection => self.request_election(Election::Preferred, None)?,
            Change::Transfer => self.request_election(Election::Transfer, Some(id))?,
            Change::Move | Change::CancelledMove => {
                let replicas = Some(self.pick_nodes(3));
                self.move_to(ReassignPartition { partition, replicas });
                if matches!(change, Change::CancelledMove) {
                    self.move_to(ReassignPartition { partition, replicas: None });
                }
            }
            Change::Drain => {
                for draining in [true, false] {
                    self.submit(Command::SetDraining(SetDraining { broker_id: id, draining }));
                    self.wait(500 * MS)?;
                }
            }
            Change::LeaderRacks => {
                let rack = self.model.metadata.image.broker(id).and_then(|it| it.rack.clone());
                self.submit(Command::AlterTopic(AlterTopic {
                    name: self.shape.topics[0].name.clone(),
                    set: [("leader_racks".to_owned(), rack.expect("every node has one"))].into(),
                    unset: Vec::new(),
                    validate_only: false,
                    given: None,
                }));
            }
        }
        Ok(())
    }

    fn stop_replicas(&mut self, partition: TopicPartition) -> Result<(), RunError> {
        self.await_full_isrs()?;
        let state = self.model.metadata.image.partition(partition).expect("it is in sync");
        let mut replicas = state.replicas.clone();
        if self.core.chance(300) {
            replicas.retain(|id| !self.shape.controllers.contains(id));
            replicas.splice(..0, self.shape.controllers.clone());
        }
        for &id in &replicas {
            self.scripts.held_down.insert(id);
            self.with_process(id, |process, _| process.broker.terminate());
            self.await_that("a shutdown", |world| !world.nodes[&id].is_up())?;
            let pause_us = self.core.draw(0, 500 * MS);
            self.wait(pause_us)?;
        }
        for id in replicas {
            self.scripts.held_down.remove(&id);
            self.start(id)?;
            self.wait(3 * SECOND)?;
        }
        self.await_full_isrs()
    }

    fn move_to(&mut self, change: ReassignPartition) {
        self.submit(Command::Reassign(Reassign {
            changes: vec![change],
            throttle_bytes_per_second: None,
            keeps_replica_count: false,
        }));
    }

    fn request_election(&mut self, election: Election, to: Option<NodeId>) -> Verdict {
        let request =
            ElectLeadersRequest { election, partitions: Vec::new(), to, timeout_ms: TIMEOUT_MS };
        let node = *self.core.random.pick(&self.shape.nodes);
        let response = self.call(node, &request)?;
        let partitions = response.map_or_default(|it| it.partitions);
        let made = partitions.iter().filter(|(_, leader)| leader.is_ok()).count();
        self.core.figures.happened_times("requested handovers", made as u64);
        Ok(())
    }

    fn send_burst(&mut self) -> Result<(), RunError> {
        self.core.figures.fault("burst");
        self.set_bandwidth(Some(BYTES_PER_SECOND));
        self.set_think_us(3 * MS);
        self.wait(BURST_US)?;
        self.set_think_us(SECOND);
        let until_us = self.core.now_us() + BACKLOG_US;
        while self.core.now_us() < until_us {
            self.wait(CHECK_INTERVAL_US)?;
            let fenced = self.model.metadata.image.brokers().find(|it| it.fenced).map(|it| it.id);
            require(fenced.is_none(), "S56", || {
                format!("broker {fenced:?} is fenced for a busy disk")
            })?;
        }
        self.set_bandwidth(None);
        Ok(())
    }

    fn set_bandwidth(&mut self, bytes_per_second: Option<u64>) {
        for id in self.shape.nodes.clone() {
            self.with_process(id, |process, _| {
                process.bandwidth = bytes_per_second.map(Bandwidth::new);
            });
        }
    }

    fn set_think_us(&mut self, think_us: Micros) {
        self.producers.values_mut().for_each(|producer| producer.think_us = think_us);
    }

    fn await_full_isrs(&mut self) -> Result<(), RunError> {
        self.await_that("all replicas in sync", |world| {
            let image = &world.model.metadata.image;
            let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
            image.topic(&world.shape.topics[0].name).is_some()
                && image.eligible_brokers().count() == world.shape.nodes.len()
                && partitions.all(|it| !it.is_reassigning() && it.isr.len() == it.replicas.len())
        })
    }

    fn await_that(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), RunError> {
        let until_us = self.core.now_us() + SETTLE_US;
        while !holds(self) && self.core.now_us() < until_us {
            self.wait(CHECK_INTERVAL_US)?;
        }
        require(holds(self), "L23", || format!("timed out waiting for {what}"))
            .map_err(RunError::Liveness)
    }
}
