//! The real controller machine and balancer, with modelled brokers: disks, traffic and copies.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{
    Image, RegisterBroker, Submission,
    balancing::{Balancer, ChangeBalancing, Measurement, Move, State},
    plan::{Goal, Kind, Reports},
};
use tidemark_protocol::{
    BrokerId, TopicPartition,
    messages::{BalancerRequest, ReplicaLoad, ReportLoadResponse, WantedState},
};

use crate::machine::rig::{Rig, registration};

pub(super) const GIB: u64 = 1 << 30;
pub(super) const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The balancer's default interval, by which its clock advances in each round.
const INTERVAL_MS: u64 = 30_000;

pub(super) struct World {
    pub(super) rig: Rig,
    balancer: Balancer,
    pub(super) clock_ms: u64,
    pub(super) rounds: u32,
    random: u64,
    pub(super) capacities: BTreeMap<BrokerId, u64>,
    /// The bytes of other files on each disk.
    pub(super) other_bytes: BTreeMap<BrokerId, u64>,
    /// The space that each replica takes beyond its size.
    pub(super) preallocated: u64,
    /// If it is set, each broker reports the disk space that it had in the previous round.
    pub(super) late_space: Option<BTreeMap<BrokerId, u64>>,
    /// The percentage by which the sizes vary from round to round.
    pub(super) size_noise: u64,
    /// Each partition's size and mean write rate.
    pub(super) loads: BTreeMap<TopicPartition, (u64, u64)>,
    pub(super) down: BTreeSet<BrokerId>,
    /// Brokers that are alive and send no report.
    pub(super) silent: BTreeSet<BrokerId>,
    /// The chance in percent that a copy completes in a round.
    pub(super) copy_percent: u64,
    pub(super) report_age_ms: u64,
    /// Every move that was ever begun.
    pub(super) begun: Vec<Move>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rig: Rig::new(),
            balancer: Balancer::default(),
            clock_ms: 1 << 40,
            rounds: 0,
            random: seed,
            capacities: BTreeMap::new(),
            other_bytes: BTreeMap::new(),
            preallocated: 0,
            late_space: None,
            size_noise: 0,
            loads: BTreeMap::new(),
            down: BTreeSet::new(),
            silent: BTreeSet::new(),
            copy_percent: 60,
            report_age_ms: 0,
            begun: Vec::new(),
        }
    }

    pub(super) fn image(&self) -> &Image {
        self.rig.machine.image()
    }

    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % limit
    }

    /// The brokers take turns among three racks.
    pub(super) fn add_broker(&mut self, capacity: u64) {
        let id = u32::try_from(self.capacities.len()).unwrap() + 1;
        let command = RegisterBroker { rack: Some(format!("r{}", id % 3)), ..registration(id, 1) };
        self.rig.register(id, command).unwrap();
        self.rig.heartbeat(id, WantedState::Active).unwrap();
        self.capacities.insert(id, capacity);
    }

    pub(super) fn add_topic(&mut self, name: &str, partitions: u32, load: (u64, u64)) {
        self.rig.create(name, partitions, 3);
        self.loads.extend(self.rig.ids(name).into_iter().map(|id| (id, load)));
    }

    pub(super) fn switch(&mut self, is_enabled: bool, moves_max: u32) {
        self.rig.flush();
        let mut request = BalancerRequest::default();
        (request.enabled, request.moves_max) = (Some(is_enabled), Some(moves_max));
        self.submit(&ChangeBalancing::Configure(request));
    }

    pub(super) fn submit(&mut self, change: &ChangeBalancing) {
        self.rig
            .machine
            .submit(self.rig.now_ms, &Submission::ChangeBalancing(change.clone()))
            .unwrap();
        self.rig.flush();
    }

    /// Another controller becomes active, and knows only the metadata.
    pub(super) fn fail_over(&mut self) {
        for leader in [Some(7), None] {
            self.rig.control.set_other_leader(leader);
            self.rig.tick();
        }
        self.balancer = Balancer::default();
        assert_eq!(Image::from_snapshot(&self.image().to_snapshot()).unwrap(), *self.image());
    }

    /// The bytes on each broker, in thousandths of its disk.
    pub(super) fn fill(&self) -> BTreeMap<BrokerId, u64> {
        let mut used: BTreeMap<_, _> = self.capacities.keys().map(|id| (*id, 0)).collect();
        used.extend(&self.other_bytes);
        for (id, (bytes, _)) in &self.loads {
            for broker in &self.rig.partition(*id).replicas {
                *used.get_mut(broker).unwrap() += bytes + self.preallocated;
            }
        }
        used.into_iter().map(|(id, used)| (id, used * 1000 / self.capacities[&id])).collect()
    }

    /// Each rate is off by up to a half.
    pub(super) fn reports(&mut self) -> Reports {
        let mut reports = Reports::new();
        for (id, capacity) in &self.capacities {
            let mut report = ReportLoadResponse::default();
            (report.broker_epoch, report.capacity_bytes) = (self.rig.epochs[id], *capacity);
            report.used_bytes = self.other_bytes.get(id).copied().unwrap_or(0);
            reports.insert(*id, report);
        }
        for (id, (bytes, rate)) in self.loads.clone() {
            let rate = rate * (50 + self.below(101)) / 100;
            let noise = self.size_noise;
            let percent = if noise > 0 { 100 - noise + self.below(2 * noise + 1) } else { 100 };
            let (bytes, state) = (bytes * percent / 100, self.rig.partition(id));
            for broker in &state.replicas {
                let (mut replica, report) =
                    (ReplicaLoad::new(id), reports.get_mut(broker).unwrap());
                replica.size_bytes = if state.adding.contains(broker) { 0 } else { bytes };
                replica.write_rate = if state.leader == Some(*broker) { rate } else { 0 };
                replica.read_rate = replica.write_rate;
                report.used_bytes += replica.size_bytes + self.preallocated;
                report.replicas.push(replica);
            }
        }
        if let Some(late) = &mut self.late_space {
            for (id, report) in &mut reports {
                let now = report.used_bytes;
                report.used_bytes = late.insert(*id, now).unwrap_or(now);
            }
        }
        reports.retain(|id, _| !self.down.contains(id) && !self.silent.contains(id));
        reports
    }

    fn run_brokers(&mut self) {
        for id in self.capacities.keys().filter(|id| !self.down.contains(id)) {
            self.rig.heartbeat(*id, WantedState::Active).unwrap();
            self.rig.effects.clear();
        }
        self.rig.pass(500, &[]);
        for id in self.loads.keys().copied().collect::<Vec<_>>() {
            let (state, image) = (self.rig.partition(id), self.image());
            let is_behind = |id: &BrokerId| !state.isr.contains(id) && image.is_eligible(*id);
            let is_due = state.leader.is_some() && state.replicas.iter().any(is_behind);
            let is_down = self.down.iter().any(|id| image.is_eligible(*id));
            if is_due && !is_down && self.below(100) < self.copy_percent {
                self.rig.catch_up(id);
                self.rig.effects.clear();
            }
        }
    }

    /// The moves of the same partition in the 24 hours before this one.
    fn recent(&self, new: &Move) -> impl Iterator<Item = &Move> {
        self.begun.iter().filter(move |old| {
            old.step.partition == new.step.partition
                && old.cancelled.is_none()
                && (1..DAY_MS.cast_signed()).contains(&(new.begun_ms - old.begun_ms))
        })
    }

    pub(super) fn is_return(&self, new: &Move) -> bool {
        self.recent(new).any(|old| (old.step.kind, old.step.from) == (new.step.kind, new.step.to))
    }

    /// One interval. It checks what must hold for every move.
    pub(super) fn round(&mut self) -> State {
        self.run_brokers();
        (self.rounds, self.clock_ms) = (self.rounds + 1, self.clock_ms + INTERVAL_MS);
        let reports = self.reports();
        let outcome = self.balancer.step(Measurement {
            image: self.rig.machine.image(),
            reports: &reports,
            requested_ms: self.clock_ms - self.report_age_ms,
            now_ms: self.clock_ms,
            wall_ms: self.clock_ms.cast_signed(),
        });
        let Some(round) = outcome.round else { return outcome.state };
        self.submit(&ChangeBalancing::Round(round));
        let (image, fill) = (self.rig.machine.image(), self.fill());
        let balancing = image.balancing();
        assert!(image.running_moves().count() <= balancing.settings().moves_max as usize);
        for one in balancing.moves().filter(|it| it.cancelled.is_some()) {
            let is_it = |it: &&mut Move| (it.step, it.begun_ms) == (one.step, one.begun_ms);
            *self.begun.iter_mut().find(is_it).unwrap() = *one;
        }
        for new in balancing.moves().filter(|it| it.begun_ms == balancing.round_ms()) {
            let step = new.step;
            assert!(self.down.is_empty(), "{new:?} while {:?} are down", self.down);
            if self.is_return(new) {
                assert_eq!(step.goal, Goal::FullDisk, "{new:?} reverses a move");
                assert!(!self.recent(new).any(|old| self.is_return(old)), "{new:?} returns again");
            }
            let target = || self.rig.partition(step.partition).target_replicas();
            let racks: BTreeSet<_> = target().map(|id| id % 3).collect();
            assert_eq!(racks.len(), target().count(), "{new:?}");
            assert!(step.kind == Kind::Leader || fill[&step.to] <= 900, "{new:?} fills a disk");
            self.begun.push(*new);
        }
        outcome.state
    }

    pub(super) fn until(&mut self, rounds: u32, is_it: impl Fn(&State) -> bool) -> State {
        let mut last = State::Off;
        for _ in 0..rounds {
            last = self.round();
            if is_it(&last) {
                return last;
            }
        }
        panic!("after {rounds} rounds and {} moves: {last}", self.begun.len());
    }

    /// Runs until nothing moves, even after the time for which a new replica must stay.
    pub(super) fn converge(&mut self) -> State {
        for _ in 0..10 {
            self.until(150, |state| matches!(state, State::Balanced | State::Limited(_)));
            self.clock_ms += 60 * INTERVAL_MS;
            match self.round() {
                State::Moving => {}
                state => return state,
            }
        }
        panic!("it still moves after {} moves", self.begun.len());
    }

    pub(super) fn stays_still(&mut self, rounds: u32) {
        let begun = self.begun.len();
        for _ in 0..rounds {
            self.round();
        }
        assert_eq!(self.begun[begun..], []);
    }
}
