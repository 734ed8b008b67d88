//! The balancing planner, for `partition balance` and for the continuous balancer. It pursues each
//! [`Goal`] in turn, one step at a time, from the most loaded broker to the least loaded one that can
//! take something. The same arguments give the same plan. See `docs/design/balancing.md`.

use std::collections::BTreeSet;

use tidemark_protocol::{TopicPartition, messages::BrokerUsage};

use super::{
    load::{FULL_ABOVE_LIMIT, Load, float, small},
    model::{Model, Resource, Shift},
    moves::Moves,
    scale::{Precision, Scale},
};
use crate::{
    command::ReassignPartition,
    image::{
        Image, Topic,
        step::{Goal, Kind, Step},
    },
};

/// Most passes over all goals for one plan. A few suffice; the next plan finds what is left.
const PASSES_MAX: usize = 10;

/// The moves that balance a cluster, and why.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub moves: Moves,
    /// In the order in which they were planned. A partition may have several.
    pub steps: Vec<Step>,
    /// The open brokers before the steps.
    pub brokers: Vec<BrokerUsage>,
    /// The worst imbalance that is left after them, in words.
    pub remaining: Option<String>,
}

/// What a plan may do.
pub(crate) struct Rules<'a> {
    pub(crate) is_movable: &'a dyn Fn(&Topic, TopicPartition) -> bool,
    pub(crate) permits: &'a dyn Fn(&Step) -> bool,
    /// Whether a permitted step may relieve a full disk only if no other can.
    pub(crate) is_last_resort: &'a dyn Fn(&Step) -> bool,
    /// Unless it is [`Precision::Exact`], a partition gets at most one step.
    pub(crate) precision: Precision,
    /// How many times noisier the measured traffic is than its long-running average. It is at least 1.
    pub(crate) noise: f64,
    pub(crate) replica_steps_max: usize,
    pub(crate) leader_steps_max: usize,
}

/// Plans at most `moves_max` moves of `selected` partitions, so that the numbers of replicas and
/// leaders per broker differ by at most one. Other partitions count, but do not move.
pub fn balance(image: &Image, selected: &[TopicPartition], moves_max: usize) -> Moves {
    balance_by_load(image, &Load::default(), selected, moves_max).moves
}

/// Like [`balance`], but disk use and traffic come before those numbers.
pub fn balance_by_load(
    image: &Image,
    load: &Load,
    selected: &[TopicPartition],
    moves_max: usize,
) -> Plan {
    let selected: BTreeSet<_> = selected.iter().collect();
    let rules = Rules {
        is_movable: &|_, id| selected.contains(&id),
        permits: &|_| true,
        is_last_resort: &|_| false,
        precision: Precision::Exact,
        noise: 1.0,
        replica_steps_max: moves_max,
        leader_steps_max: moves_max,
    };
    let mut plan = balance_within(image, load, &rules);
    plan.moves = plan.moves.at_most(moves_max);
    plan
}

pub(crate) fn balance_within(image: &Image, load: &Load, rules: &Rules<'_>) -> Plan {
    let model = Model::new(image, load, rules.is_movable);
    let (brokers, fill_limit) = (model.usage(), load.fill_limit(image));
    let steps_left = [rules.replica_steps_max, rules.leader_steps_max];
    let mut planner =
        Planner { model, rules, fill_limit, scales: Vec::new(), steps: Vec::new(), steps_left };
    let has_more = planner.run().is_err();
    let Model { brokers: all, partitions, .. } = &planner.model;
    let changed = partitions.iter().filter_map(|partition| {
        let target = || partition.replicas.iter().map(|broker| all[*broker].id);
        let is_same = partition.state.is_reassigning()
            || partition.replicas.len() < partition.state.replicas.len()
            || target().eq(partition.state.replicas.iter().copied());
        let change =
            || ReassignPartition { partition: partition.id, replicas: Some(target().collect()) };
        (!is_same).then(change)
    });
    let moves = Moves { changes: changed.collect(), has_more, stuck: Vec::new() };
    Plan { moves, brokers, remaining: planner.remaining(), steps: planner.steps }
}

/// The rules allow no further step.
struct LimitReached;

type Progress = Result<(), LimitReached>;
/// Of two shifts, the one with the lower cost is better. The first element counts most.
type Cost = [f64; 4];

struct Planner<'a> {
    model: Model<'a>,
    rules: &'a Rules<'a>,
    fill_limit: f64,
    /// By [`Resource`].
    scales: Vec<Scale>,
    steps: Vec<Step>,
    /// By [`Kind`].
    steps_left: [usize; 2],
}

impl Planner<'_> {
    fn run(&mut self) -> Progress {
        for _ in 0..PASSES_MAX {
            let before = self.steps.len();
            self.measure();
            self.relieve_full_disks()?;
            self.enter_leader_racks()?;
            self.spread_over_racks()?;
            self.even_out(Resource::Disk, Kind::Replica)?;
            // Another leader costs no copy, so that is tried first.
            self.even_out(Resource::Traffic, Kind::Leader)?;
            self.even_out(Resource::Traffic, Kind::Replica)?;
            self.even_out(Resource::Replicas, Kind::Replica)?;
            self.even_out_leaders()?;
            if self.steps.len() == before {
                break;
            }
        }
        Ok(())
    }

    fn measure(&mut self) {
        let Rules { precision, noise, .. } = *self.rules;
        let scale = |resource| Scale::of(&self.model, resource, precision, noise);
        self.scales = Resource::ALL.map(scale).into();
    }

    fn relieve_full_disks(&mut self) -> Progress {
        for from in self.model.sorted_by(|broker| -broker.peak_fullness(0)) {
            while self.model.brokers[from].bytes_above(self.fill_limit + FULL_ABOVE_LIMIT) > 0.0 {
                let Some(shift) = self.relief(from) else { break };
                self.take(Goal::FullDisk, shift)?;
            }
        }
        Ok(())
    }

    /// The smallest replica that suffices, or else the largest. It leaves a rack of `leader_racks`, or
    /// is a last resort, only if nothing else can move.
    fn relief(&self, from: usize) -> Option<Shift> {
        let excess = self.model.brokers[from].bytes_above(self.fill_limit);
        let emptiest = self.model.sorted_by(|it| it.peak_fullness(0));
        let attempts = [(false, false), (false, true), (true, false), (true, true)];
        attempts.into_iter().find_map(|(is_last_resort, may_leave_rack)| {
            let cost = |shift: Shift| {
                let bytes = float(self.model.partitions[shift.partition].load.bytes);
                let helps = bytes > 0.0
                    && (may_leave_rack || self.keeps_ranks(shift))
                    && (self.rules.is_last_resort)(&self.step(Goal::FullDisk, shift))
                        == is_last_resort;
                helps.then_some([(excess - bytes).max(0.0), bytes, 0.0, 0.0])
            };
            emptiest.iter().find_map(|to| self.best(Goal::FullDisk, Kind::Replica, from, *to, cost))
        })
    }

    fn enter_leader_racks(&mut self) -> Progress {
        for partition in 0..self.model.partitions.len() {
            for rank in 0..self.model.partitions[partition].racks.names().count() {
                if let Some(shift) = self.shift_into_rack(partition, rank) {
                    self.take(Goal::LeaderRacks, shift)?;
                }
            }
        }
        Ok(())
    }

    /// If the partition has no replica in the rack of this rank, the shift of one that it can spare.
    fn shift_into_rack(&self, partition: usize, rank: usize) -> Option<Shift> {
        let model = &self.model;
        let replicas = || model.partitions[partition].replicas.iter().copied();
        if replicas().any(|broker| model.rank(partition, broker) == rank) {
            return None;
        }
        let order = |broker: &usize| {
            (model.in_rack(partition, *broker) > 1, model.rank(partition, *broker))
        };
        let from = replicas().max_by_key(order).filter(|broker| order(broker) > (false, rank))?;
        let brokers = self.emptiest_for(partition).into_iter();
        let in_rack = brokers.filter(|to| model.rank(partition, *to) == rank);
        let mut shifts = in_rack.map(|to| Shift { partition, kind: Kind::Replica, from, to });
        shifts.find(|shift| self.is_allowed(Goal::LeaderRacks, *shift))
    }

    /// The open brokers, from the one that is best for another replica of the partition.
    fn emptiest_for(&self, partition: usize) -> Vec<usize> {
        let is_empty = self.model.partitions[partition].load.bytes == 0;
        let resource = if is_empty { Resource::Replicas } else { Resource::Disk };
        self.model.sorted_by(|broker| broker.level(resource))
    }

    fn spread_over_racks(&mut self) -> Progress {
        for partition in self.model.partitions_in_too_few_racks() {
            while let Some(shift) = self.shift_to_unused_rack(partition) {
                self.take(Goal::LeaderRacks, shift)?;
            }
        }
        Ok(())
    }

    /// Takes a follower from a rack that has another replica, so the leader and all racks stay.
    fn shift_to_unused_rack(&self, partition: usize) -> Option<Shift> {
        let (model, brokers) = (&self.model, self.emptiest_for(partition));
        let followers = &model.partitions[partition].replicas[1..];
        let is_spare =
            |from: &&usize| followers.contains(from) && model.in_rack(partition, **from) > 1;
        let mut shifts = brokers.iter().rev().filter(is_spare).flat_map(|&from| {
            let unused = brokers.iter().filter(|to| model.in_rack(partition, **to) == 0);
            unused.map(move |&to| Shift { partition, kind: Kind::Replica, from, to })
        });
        shifts.find(|shift| self.is_allowed(Goal::LeaderRacks, *shift))
    }

    fn even_out(&mut self, resource: Resource, kind: Kind) -> Progress {
        let goal = match resource {
            Resource::Disk => Goal::Disk,
            Resource::Traffic => Goal::Traffic,
            Resource::Replicas => Goal::Replicas,
            Resource::Leaders => Goal::Leaders,
        };
        // The brokers that had nothing to give. They are not searched again in this pass.
        let mut exhausted = vec![false; self.model.brokers.len()];
        'steps: loop {
            let order = self.model.sorted_by(|broker| broker.level(resource));
            let level = |broker: usize| self.model.brokers[broker].level(resource);
            let tolerance = self.scales[resource as usize].tolerance;
            for from in order.iter().copied().rev() {
                if exhausted[from] {
                    continue;
                }
                let mut lower = order.iter().take_while(|to| level(from) - level(**to) > tolerance);
                let cost = |shift| self.cost(resource, shift);
                if let Some(shift) = lower.find_map(|to| self.best(goal, kind, from, *to, cost)) {
                    self.take(goal, shift)?;
                    continue 'steps;
                }
                exhausted[from] = true;
            }
            return Ok(());
        }
    }

    /// `None`: the shift does not even out the resource.
    fn cost(&self, resource: Resource, shift: Shift) -> Option<Cost> {
        let (model, scale) = (&self.model, &self.scales[resource as usize]);
        if !scale.is_improved(model, shift) {
            return None;
        }
        let (from, to) = (&model.brokers[shift.from], &model.brokers[shift.to]);
        let bytes = model.amount(shift, Resource::Disk);
        // Otherwise new brokers would get all replicas of the same partitions.
        let partition = &model.partitions[shift.partition];
        let is_new =
            |broker: &usize| !partition.state.replicas.contains(&model.brokers[*broker].id);
        let has_moved = f64::from(partition.replicas.iter().any(is_new));
        if resource == Resource::Replicas {
            // A new broker gets some partitions of each topic, not all of one.
            let of_topic = |broker| model.of_topic(shift.partition, broker).0;
            let surplus = of_topic(shift.from) - of_topic(shift.to);
            let has_more_leaders =
                from.level(Resource::Leaders) > to.level(Resource::Leaders) + 1.0;
            let leaders = model.amount(shift, Resource::Leaders);
            let leaders = if has_more_leaders { -leaders } else { leaders };
            return (surplus > 0).then_some([-f64::from(surplus), has_moved, leaders, bytes]);
        }
        // The best amount takes one of the two to the mean, so that it needs no further step.
        let (gives, takes) = (from.level(resource), to.level(resource));
        let mean = scale.mean_for(model, shift.from, shift.to);
        let to_mean = (gives - mean).min(mean - takes);
        let ideal = to_mean.max(((gives - takes) / 2.0).min(scale.tolerance));
        let amount = from.scaled(resource, model.amount(shift, resource));
        Some([(amount - ideal).abs(), has_moved, bytes, 0.0])
    }

    /// Gives each partition the replica as its leader that leads least of its topic, and then in all.
    fn even_out_leaders(&mut self) -> Progress {
        for partition in 0..self.model.partitions.len() {
            let (model, replicas) = (&self.model, &self.model.partitions[partition].replicas);
            let Some((&from, others)) = replicas.split_first() else { continue };
            let led = |broker: usize| {
                let in_all = model.brokers[broker].level(Resource::Leaders);
                (f64::from(model.of_topic(partition, broker).1), in_all)
            };
            let (of_topic, in_all) = led(from);
            let tolerance = self.scales[Resource::Leaders as usize].tolerance;
            let is_due = |to: usize| {
                led(to) < (of_topic - 1.0, in_all - 1.0)
                    && (self.rules.precision == Precision::Exact || in_all - led(to).1 > tolerance)
            };
            let shift = |to| Shift { partition, kind: Kind::Leader, from, to };
            let due = others.iter().copied().filter(|to| is_due(*to));
            let allowed = due.filter(|to| self.is_allowed(Goal::Leaders, shift(*to)));
            let best = allowed.reduce(|best, to| if led(to) < led(best) { to } else { best });
            if let Some(to) = best {
                self.take(Goal::Leaders, shift(to))?;
            }
        }
        Ok(())
    }

    /// The allowed shift between two brokers with the lowest cost. Of equal ones, the first.
    fn best(
        &self,
        goal: Goal,
        kind: Kind,
        from: usize,
        to: usize,
        cost: impl Fn(Shift) -> Option<Cost>,
    ) -> Option<Shift> {
        let mut best: Option<(Cost, Shift)> = None;
        for &partition in &self.model.brokers[from].movable {
            let shift = Shift { partition, kind, from, to };
            if self.fits(shift)
                && let Some(cost) = cost(shift)
                && best.is_none_or(|(lowest, _)| cost < lowest)
                && self.is_allowed(goal, shift)
            {
                best = Some((cost, shift));
            }
        }
        best.map(|(_, shift)| shift)
    }

    /// Whether the shift is possible, and leaves the partition spread over its racks at least as well.
    fn fits(&self, Shift { partition, kind, from, to }: Shift) -> bool {
        let (model, replicas) = (&self.model, &self.model.partitions[partition].replicas);
        match kind {
            Kind::Leader => replicas[0] == from && replicas.contains(&to),
            Kind::Replica => {
                let is_same_rack = model.brokers[from].rack == model.brokers[to].rack;
                (is_same_rack || model.in_rack(partition, to) < model.in_rack(partition, from))
                    && !replicas.contains(&to)
            }
        }
    }

    /// The remaining conditions of a shift that [fits](Self::fits).
    fn is_allowed(&self, goal: Goal, shift: Shift) -> bool {
        let (model, partition) = (&self.model, &self.model.partitions[shift.partition]);
        let (from, to) = (&model.brokers[shift.from], &model.brokers[shift.to]);
        let was_there = |id| partition.state.replicas.contains(id);
        // Within a plan, no replica moves twice, and none takes the place of another that has left.
        let has_room = shift.kind == Kind::Leader
            || (was_there(&from.id)
                && !was_there(&to.id)
                && to.peak_fullness(partition.load.space) <= self.fill_limit);
        let earlier = match goal {
            Goal::FullDisk | Goal::LeaderRacks | Goal::Disk => 0,
            Goal::Traffic => Resource::Traffic as usize,
            Goal::Replicas | Goal::Leaders => Resource::Replicas as usize,
        };
        // Noise would allow such a shift now and then, and wake a balancer at rest.
        let depends_on_noise = self.rules.precision == Precision::Loose
            && goal > Goal::Traffic
            && self.scales[Resource::Traffic as usize].is_affected(model, shift);
        partition.is_movable
            && (goal == Goal::LeaderRacks || !partition.moves_only_for_racks)
            && !depends_on_noise
            && from.is_open
            && to.is_open
            && has_room
            && (goal <= Goal::LeaderRacks || self.keeps_ranks(shift))
            && !self.scales[..earlier].iter().any(|scale| scale.is_disturbed(model, shift))
            && (self.rules.permits)(&self.step(goal, shift))
    }

    /// Whether the partition keeps a replica in each rack of `leader_racks`, and its leader's rank.
    fn keeps_ranks(&self, Shift { partition, from, to, .. }: Shift) -> bool {
        let (model, leader) = (&self.model, self.model.partitions[partition].replicas[0]);
        let rank = |broker| model.rank(partition, broker);
        let is_spare = from != leader && model.in_rack(partition, from) > 1;
        rank(to) == rank(from) || (is_spare && rank(to) >= rank(leader))
    }

    fn step(&self, goal: Goal, shift: Shift) -> Step {
        let Model { brokers, partitions, .. } = &self.model;
        let partition = &partitions[shift.partition];
        Step {
            partition: partition.id,
            kind: shift.kind,
            from: brokers[shift.from].id,
            to: brokers[shift.to].id,
            bytes: if shift.kind == Kind::Replica { partition.load.bytes } else { 0 },
            goal,
            levels: (0, 0),
        }
    }

    fn take(&mut self, goal: Goal, shift: Shift) -> Progress {
        let left = &mut self.steps_left[shift.kind as usize];
        *left = left.checked_sub(1).ok_or(LimitReached)?;
        let level = |broker: usize| match goal {
            Goal::FullDisk => self.model.brokers[broker].full_percent(),
            Goal::LeaderRacks => {
                u32::try_from(self.model.in_rack(shift.partition, broker)).unwrap_or(u32::MAX)
            }
            Goal::Disk => self.model.percent(broker, Resource::Disk),
            Goal::Traffic => self.model.percent(broker, Resource::Traffic),
            Goal::Replicas => small(self.model.brokers[broker].level(Resource::Replicas)),
            Goal::Leaders => small(self.model.brokers[broker].level(Resource::Leaders)),
        };
        let levels = (level(shift.from), level(shift.to));
        self.steps.push(Step { levels, ..self.step(goal, shift) });
        self.model.apply(shift);
        self.model.partitions[shift.partition].is_movable =
            self.rules.precision == Precision::Exact;
        Ok(())
    }

    fn remaining(&self) -> Option<String> {
        let model = &self.model;
        let (fullest, limit) =
            (*model.sorted_by(|it| it.peak_fullness(0)).last()?, self.fill_limit);
        let broker = &model.brokers[fullest];
        if broker.bytes_above(limit + FULL_ABOVE_LIMIT) > 0.0
            || model.brokers.iter().all(|it| !it.is_open || it.peak_fullness(0) > limit)
        {
            return Some(format!(
                "the disk of broker {} is {}% full",
                broker.id,
                broker.full_percent()
            ));
        }
        let misplaced = (0..model.partitions.len()).filter(|it| self.lacks_leader_rack(*it));
        if let count @ 1.. = misplaced.count() {
            return Some(format!(
                "{count} of the partitions have no replica in the rack that should lead"
            ));
        }
        if let count @ 1.. = model.partitions_in_too_few_racks().len() {
            return Some(format!("{count} of the partitions are in fewer racks than possible"));
        }
        let resources = [(Resource::Disk, "disk use"), (Resource::Traffic, "traffic")];
        resources.into_iter().find_map(|(resource, name)| {
            let scale = Scale::of(model, resource, Precision::Loose, self.rules.noise);
            let order = model.sorted_by(|broker| broker.level(resource));
            let is_far = |broker: &usize| {
                (model.brokers[*broker].level(resource) - scale.mean).abs() > scale.tolerance
            };
            let broker = [*order.last()?, order[0]].into_iter().find(is_far)?;
            let (id, percent) = (model.brokers[broker].id, model.percent(broker, resource));
            Some(format!("broker {id} has {percent}% of the mean {name}"))
        })
    }

    /// Whether an open broker is in a rack that ranks above all replicas of the partition.
    fn lacks_leader_rack(&self, partition: usize) -> bool {
        let model = &self.model;
        let (racks, replicas) =
            (model.partitions[partition].racks, &model.partitions[partition].replicas);
        let best = replicas.iter().map(|broker| model.rank(partition, *broker)).min().unwrap_or(0);
        let has_broker = |rack| model.brokers.iter().any(|it| it.is_open && it.rack_name == rack);
        racks.names().take(best).map(Some).any(has_broker)
    }
}
