//! Runs in which a fault lasts: a minority of the nodes stays half alive, or all disks stall together.
//! `oracle/service` has what must hold meanwhile. The brokers have their default timeouts.

use tidemark_controller::{AlterTopic, Command};
use tidemark_protocol::{LeaderEpoch, NodeId};

use super::{
    client::prober::{PROBED, Probe, Prober},
    core::{Core, MS, Micros, SECOND},
    heal::RunError,
    node::DiskStall,
    shape::Shape,
    timers::Timers,
    trace::{Trace, Who},
    world::{FIRST_PROBER, World},
};
use crate::{
    oracle::{Verdict, service, violation},
    random::Random,
};

const CHECK_INTERVAL_US: Micros = 250 * MS;
/// How long a cluster without faults may take to become healthy.
const SETTLE_US: Micros = 30 * SECOND;
/// The retention of the probed topic until it is raised, a few seconds into the fault.
const FIRST_RETENTION_MS: u64 = 22_000;
/// Enough for a closed segment whose records are all committed, so that retention could delete it.
const WARM_UP_US: Micros = 2 * SECOND;
const RAISE_AFTER_US: Micros = 3 * SECOND;
/// A fault can depose the leader, leave the partition without one, and let it return once.
const LEADER_CHANGES_MAX: LeaderEpoch = 3;
const DAY_MS: i64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    HungDisk,
    SlowDisk,
    /// The node loses some of its links.
    PartialCut,
    /// Some of its links lose the packets of one direction.
    OneWayCut,
    /// Only clients reach it.
    Isolation,
    WrongClock,
    /// The data disks of all nodes hang, so no failover can help.
    AllDisks,
}

const FAULTS: [(Fault, &str); 8] = [
    (Fault::HungDisk, "hung disk"),
    (Fault::SlowDisk, "very slow disk"),
    (Fault::PartialCut, "partial cut"),
    (Fault::PartialCut, "partial cut"),
    (Fault::OneWayCut, "one-way cut"),
    (Fault::Isolation, "isolated node"),
    (Fault::WrongClock, "wrong clock"),
    (Fault::AllDisks, "all disks hung"),
];

impl World {
    pub(super) fn for_lasting_faults(seed: u64, trace: Trace, timers: Timers) -> Self {
        let mut random = Random::new(seed);
        let shape = Shape::draw_lasting(&mut random, FIRST_RETENTION_MS);
        let mut world = Self::of_shape(shape, Core::new(random, trace, timers), None);
        let partitions = world.shape.kept[0].partitions;
        let commits = (!world.shape.coordinated.is_empty()).then_some(Probe::Commit);
        let probes = [Probe::Write, Probe::Read].into_iter().chain(commits);
        let all = probes.flat_map(|probe| (0..partitions).map(move |index| (probe, index)));
        for (id, (probe, index)) in (FIRST_PROBER..).zip(all) {
            let nodes = world.shape.nodes.clone();
            world.probers.insert(id, Prober::new(id, nodes, probe, index, &mut world.core));
        }
        world
    }

    /// Keeps one fault for `seconds`, or for long enough to show an outage.
    pub(super) fn run_lasting(&mut self, seconds: u64) -> Result<(), RunError> {
        self.await_service()?;
        // A topic that was created while a broker was starting has an election still to come.
        while !self.has_preferred_leaders() && self.core.now_us() < 2 * SETTLE_US {
            self.raise_retention();
            self.wait(RAISE_AFTER_US)?;
        }
        self.wait(WARM_UP_US)?;
        let (began_us, epochs) = (self.core.now_us(), service::leader_epochs(self));
        let until_us = began_us + (seconds * SECOND).max(service::OUTAGE_US + SECOND);
        let (fault, name) = *self.core.random.pick(&FAULTS);
        self.core.figures.fault(name);
        let mut split_controller = Vec::new();
        for id in self.victims(fault) {
            self.core.note(Who::Node(id), "fault", [id.into(), 0], || name.to_owned());
            let cut = self.begin_lasting(fault, id, until_us);
            // A cut in both directions has two pairs for each of the other nodes.
            let silences_most = fault == Fault::Isolation
                || (fault == Fault::PartialCut && cut.len() >= self.shape.nodes.len());
            if !silences_most && self.leading_controller().is_some_and(|it| it.0 == id) {
                split_controller = cut;
            }
        }
        self.wait(RAISE_AFTER_US)?;
        self.raise_retention();
        while self.core.now_us() < until_us {
            self.wait(CHECK_INTERVAL_US)?;
            service::check_not_healthy(self)?;
            service::check_kept(self)?;
            if fault != Fault::AllDisks {
                service::check_served(self).map_err(RunError::Liveness)?;
            }
        }
        let may_move = !matches!(fault, Fault::AllDisks | Fault::WrongClock);
        self.end_faults()?;
        if may_move {
            // An active controller fences a minority that it cannot reach, and brokers whose connections
            // close, because both look like failures. If it hands over, its successor fences it. A partition
            // with only these replicas loses each of the three as its leader, and then gets one back.
            let is_fenced =
                |id: &NodeId| split_controller.iter().any(|it| it.0 == *id || it.1 == *id);
            service::check_stable(self, &epochs, |replicas| {
                LEADER_CHANGES_MAX + LeaderEpoch::from(replicas.iter().all(is_fenced))
            })?;
        }
        self.await_service()?;
        if !may_move {
            service::check_stable(self, &epochs, |_| 0)?;
        }
        for prober in self.probers.values_mut() {
            prober.is_done = true;
        }
        self.heal()
    }

    fn has_preferred_leaders(&self) -> bool {
        let mut all = self.model.metadata.image.topics().flat_map(|topic| &topic.partitions);
        all.all(|it| it.leader == it.replicas.first().copied())
    }

    /// Waits until all clients are served, and all nodes say so.
    fn await_service(&mut self) -> Result<(), RunError> {
        let check = |world: &Self| -> Verdict {
            service::check_healthy(world)?;
            service::unserved(world, 2 * SECOND).map_or(Ok(()), |it| Err(violation("L21", it)))
        };
        let until_us = self.core.now_us() + SETTLE_US;
        while check(self).is_err() && self.core.now_us() < until_us {
            self.wait(CHECK_INTERVAL_US)?;
        }
        check(self).map_err(RunError::Liveness)
    }

    /// Each partition has three replicas, so it survives one faulty node.
    fn victims(&mut self, fault: Fault) -> Vec<NodeId> {
        let probed = self.model.metadata.image.topic(PROBED).expect("its clients are served");
        let leader = probed.partitions[0].leader;
        match fault {
            Fault::AllDisks => self.shape.nodes.clone(),
            Fault::WrongClock => self.pick_nodes((self.shape.nodes.len() as u64 - 1) / 2),
            _ if self.core.chance(600) => leader.into_iter().collect(),
            _ => self.pick_nodes(1),
        }
    }

    /// Returns the links that it has cut.
    fn begin_lasting(
        &mut self,
        fault: Fault,
        id: NodeId,
        until_us: Micros,
    ) -> Vec<(NodeId, NodeId)> {
        match fault {
            Fault::HungDisk | Fault::SlowDisk | Fault::AllDisks => {
                let is_slow = fault == Fault::SlowDisk;
                let each_us =
                    if is_slow { self.core.draw(6 * SECOND, 15 * SECOND) } else { Micros::MAX };
                let stall = DiskStall { until_us, each_us, has_metadata: fault != Fault::AllDisks };
                self.with_process(id, |process, _| process.disk_stall = stall);
            }
            Fault::PartialCut | Fault::OneWayCut | Fault::Isolation => {
                let pairs = self.draw_cut(fault, id);
                self.core.note(Who::World, "cut", [pairs.len() as u64, 0], || format!("{pairs:?}"));
                self.net.block(&pairs);
                return pairs;
            }
            Fault::WrongClock => {
                let skew_ms = *self.core.random.pick(&[8 * DAY_MS, -8 * DAY_MS, 25_000]);
                self.with_process(id, |process, _| process.wall_skew_ms = skew_ms);
            }
        }
        Vec::new()
    }

    fn draw_cut(&mut self, fault: Fault, id: NodeId) -> Vec<(NodeId, NodeId)> {
        // A cut that spares the active controller does not end the node's session.
        let spared =
            self.leading_controller().map(|(node, _)| node).filter(|_| self.core.chance(700));
        let mut pairs = Vec::new();
        for other in self.shape.nodes.iter().copied().filter(|it| *it != id) {
            let both = [(id, other), (other, id)];
            if fault == Fault::Isolation {
                pairs.extend(both);
            } else if Some(other) != spared && self.core.chance(800) {
                let one = [*self.core.random.pick(&both)];
                pairs.extend(if fault == Fault::OneWayCut { &one[..] } else { &both });
            }
        }
        pairs
    }

    fn raise_retention(&mut self) {
        let set = [("retention_ms".to_owned(), (7 * DAY_MS).to_string())].into();
        let (name, unset) = (PROBED.to_owned(), Vec::new());
        self.submit(Command::AlterTopic(AlterTopic {
            name,
            set,
            unset,
            validate_only: false,
            given: None,
        }));
    }
}
