//! The cluster as it will be after all running and planned moves, and the load on each broker then.
//! Brokers, racks, topics and partitions are indexes here, because a plan compares millions of moves.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerId, TopicPartition, ids::AUDIT_TOPIC, messages::BrokerUsage};

use super::load::{Disk, Load, PartitionLoad, float, small, whole};
use crate::{
    image::{Image, Partition, Topic, step::Kind},
    leader_racks::LeaderRacks,
};

/// What a broker can have too much of, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    /// Bytes of logs.
    Disk,
    /// Bytes per second.
    Traffic,
    Replicas,
    Leaders,
}

impl Resource {
    pub(super) const ALL: [Self; 4] = [Self::Disk, Self::Traffic, Self::Replicas, Self::Leaders];
}

pub(super) struct Model<'a> {
    pub(super) brokers: Vec<BrokerModel<'a>>,
    pub(super) partitions: Vec<PartitionModel<'a>>,
    /// The replicas and the leaders of a topic on a broker.
    by_topic: BTreeMap<(usize, usize), (i32, i32)>,
}

pub(super) struct BrokerModel<'a> {
    pub(super) id: BrokerId,
    /// Brokers without a rack count as one rack.
    pub(super) rack: usize,
    pub(super) rack_name: Option<&'a str>,
    /// Whether it takes part: it is alive and not draining.
    pub(super) is_open: bool,
    disk: Option<Disk>,
    /// The size of its disk, relative to the mean.
    disk_share: f64,
    /// The most space that the replicas which it is to receive take, and the least that deletions free.
    incoming: f64,
    outgoing: f64,
    loads: [f64; Resource::ALL.len()],
    /// The partitions that may move and have a replica here.
    pub(super) movable: Vec<usize>,
}

pub(super) struct PartitionModel<'a> {
    pub(super) id: TopicPartition,
    topic: usize,
    pub(super) state: &'a Partition,
    pub(super) racks: LeaderRacks<'a>,
    pub(super) replicas: Vec<usize>,
    pub(super) load: PartitionLoad,
    pub(super) is_movable: bool,
    /// True of the audit topic. Every move writes to it, so moves for its load would cause each other.
    pub(super) moves_only_for_racks: bool,
}

/// A possible step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shift {
    pub(super) partition: usize,
    pub(super) kind: Kind,
    pub(super) from: usize,
    pub(super) to: usize,
}

impl BrokerModel<'_> {
    /// What an amount counts for on this broker: bytes count for less on a large disk.
    pub(super) fn scaled(&self, resource: Resource, amount: f64) -> f64 {
        if resource == Resource::Disk { amount / self.disk_share } else { amount }
    }

    /// Its load, in a form that can be compared with that of other brokers.
    pub(super) fn level(&self, resource: Resource) -> f64 {
        self.scaled(resource, self.loads[resource as usize])
    }

    /// How full the disk gets with `bytes` more, if all copies end before any replica is deleted.
    pub(super) fn peak_fullness(&self, bytes: u64) -> f64 {
        self.disk.map_or(0.0, |disk| (disk.used + self.incoming + float(bytes)) / disk.capacity)
    }

    /// The bytes above this fraction of the disk that no move takes away yet.
    pub(super) fn bytes_above(&self, fraction: f64) -> f64 {
        self.disk.map_or(0.0, |disk| disk.used - self.outgoing - fraction * disk.capacity)
    }

    pub(super) fn full_percent(&self) -> u32 {
        self.disk.map_or(0, |disk| small(100.0 * disk.used / disk.capacity))
    }
}

impl PartitionModel<'_> {
    /// What each replica costs its broker.
    fn replica_amount(&self, resource: Resource) -> f64 {
        match resource {
            Resource::Disk => self.load.mean_bytes,
            Resource::Traffic => self.load.written + self.load.read_from_followers / self.copies(),
            Resource::Replicas => 1.0,
            Resource::Leaders => 0.0,
        }
    }

    /// What the leader costs in addition.
    fn leader_amount(&self, resource: Resource) -> f64 {
        match resource {
            Resource::Disk | Resource::Replicas => 0.0,
            Resource::Traffic => {
                self.load.written * (self.copies() - 1.0) + self.load.read_from_leader
            }
            Resource::Leaders => 1.0,
        }
    }

    fn copies(&self) -> f64 {
        float(self.replicas.len() as u64)
    }
}

impl<'a> Model<'a> {
    /// A partition that is being reassigned is never movable.
    pub(super) fn new(
        image: &'a Image,
        load: &Load,
        is_movable: &dyn Fn(&Topic, TopicPartition) -> bool,
    ) -> Self {
        let brokers = brokers(image, load);
        let mut model = Self { brokers, partitions: Vec::new(), by_topic: BTreeMap::new() };
        for (index, topic) in image.topics().enumerate() {
            let racks = image.leader_racks(topic);
            for (partition, state) in (0..).zip(&topic.partitions) {
                let id = TopicPartition { topic_id: topic.id, partition };
                let replicas: Vec<_> =
                    state.target_replicas().filter_map(|id| model.index_of(id)).collect();
                model.add(PartitionModel {
                    id,
                    topic: index,
                    state,
                    racks,
                    is_movable: replicas.len() == state.replicas.len()
                        && !state.is_reassigning()
                        && is_movable(topic, id),
                    moves_only_for_racks: &*topic.name == AUDIT_TOPIC,
                    replicas,
                    load: load.partitions.get(&id).copied().unwrap_or_default(),
                });
            }
        }
        model
    }

    fn index_of(&self, id: BrokerId) -> Option<usize> {
        self.brokers.binary_search_by_key(&id, |broker| broker.id).ok()
    }

    fn add(&mut self, partition: PartitionModel<'a>) {
        let (index, state) = (self.partitions.len(), partition.state);
        for id in state.adding.iter().chain(&state.removing) {
            if let Some(at) = self.index_of(*id) {
                let BrokerModel { incoming, outgoing, .. } = &mut self.brokers[at];
                if state.adding.contains(id) {
                    *incoming += float(partition.load.space);
                } else {
                    *outgoing += float(partition.load.bytes);
                }
            }
        }
        for broker in partition.replicas.iter().filter(|_| partition.is_movable) {
            self.brokers[*broker].movable.push(index);
        }
        self.partitions.push(partition);
        self.count(index, 1);
    }

    /// Adds a partition's load to its brokers, or with -1 removes it.
    fn count(&mut self, index: usize, sign: i32) {
        let partition = &self.partitions[index];
        for (position, broker) in partition.replicas.iter().enumerate() {
            for resource in Resource::ALL {
                let led = if position == 0 { partition.leader_amount(resource) } else { 0.0 };
                let amount = partition.replica_amount(resource) + led;
                self.brokers[*broker].loads[resource as usize] += f64::from(sign) * amount;
            }
            let (replicas, leaders) = self.by_topic.entry((partition.topic, *broker)).or_default();
            *replicas += sign;
            *leaders += if position == 0 { sign } else { 0 };
        }
    }

    pub(super) fn apply(&mut self, Shift { partition: index, kind, from, to }: Shift) {
        self.count(index, -1);
        let Self { brokers, partitions, .. } = self;
        let PartitionModel { replicas, racks, load, .. } = &mut partitions[index];
        kind.apply(replicas, &from, to).expect("the planner has checked the shift");
        replicas.sort_by_key(|broker| racks.rank(brokers[*broker].rack_name));
        if kind == Kind::Replica {
            brokers[from].outgoing += float(load.bytes);
            brokers[from].movable.retain(|partition| *partition != index);
            brokers[to].incoming += float(load.space);
            brokers[to].movable.push(index);
        }
        self.count(index, 1);
    }

    /// How much of a resource the shift takes from one broker to the other.
    pub(super) fn amount(&self, shift: Shift, resource: Resource) -> f64 {
        let partition = &self.partitions[shift.partition];
        let leads = partition.replicas[0] == shift.from;
        let led = if leads { partition.leader_amount(resource) } else { 0.0 };
        led + if shift.kind == Kind::Replica { partition.replica_amount(resource) } else { 0.0 }
    }

    /// The replicas and the leaders that a broker has of this partition's topic.
    pub(super) fn of_topic(&self, partition: usize, broker: usize) -> (i32, i32) {
        self.by_topic.get(&(self.partitions[partition].topic, broker)).copied().unwrap_or_default()
    }

    pub(super) fn rank(&self, partition: usize, broker: usize) -> usize {
        self.partitions[partition].racks.rank(self.brokers[broker].rack_name)
    }

    /// The number of the partition's replicas in a broker's rack.
    pub(super) fn in_rack(&self, partition: usize, broker: usize) -> usize {
        let replicas = self.partitions[partition].replicas.iter();
        replicas.filter(|it| self.brokers[**it].rack == self.brokers[broker].rack).count()
    }

    /// The movable ones with several replicas in one rack, and none in another that has an open broker.
    pub(super) fn partitions_in_too_few_racks(&self) -> Vec<usize> {
        let open = self.brokers.iter().enumerate().filter(|(_, broker)| broker.is_open);
        let one_per_rack: BTreeMap<_, _> = open.map(|(index, it)| (it.rack, index)).collect();
        let could_spread = |&partition: &usize| {
            let PartitionModel { is_movable, replicas, .. } = &self.partitions[partition];
            *is_movable
                && replicas.iter().any(|it| self.in_rack(partition, *it) > 1)
                && one_per_rack.values().any(|it| self.in_rack(partition, *it) == 0)
        };
        (0..self.partitions.len()).filter(could_spread).collect()
    }

    /// The open brokers, from the lowest value to the highest.
    pub(super) fn sorted_by(&self, value: impl Fn(&BrokerModel<'_>) -> f64) -> Vec<usize> {
        let open = self.brokers.iter().enumerate().filter(|(_, broker)| broker.is_open);
        let mut open: Vec<_> = open.map(|(index, broker)| (value(broker), index)).collect();
        open.sort_by(|one, other| one.0.total_cmp(&other.0));
        open.into_iter().map(|(_, index)| index).collect()
    }

    /// The level that the open brokers of a rack, or all of them, would have if they were even.
    pub(super) fn mean(&self, resource: Resource, rack: Option<usize>) -> f64 {
        let (mut total, mut shares) = (0.0, 0.0);
        for broker in &self.brokers {
            if broker.is_open && rack.is_none_or(|rack| rack == broker.rack) {
                total += broker.loads[resource as usize];
                shares += 1.0 / broker.scaled(resource, 1.0);
            }
        }
        if shares > 0.0 { total / shares } else { 0.0 }
    }

    /// A broker's level in percent of the mean.
    pub(super) fn percent(&self, broker: usize, resource: Resource) -> u32 {
        let mean = self.mean(resource, None);
        if mean < 1.0 { 100 } else { small(100.0 * self.brokers[broker].level(resource) / mean) }
    }

    pub(super) fn usage(&self) -> Vec<BrokerUsage> {
        let describe = |(index, broker): (usize, &BrokerModel<'_>)| {
            let [log_bytes, traffic, replicas, leaders] = broker.loads;
            let mut usage = BrokerUsage::default();
            (usage.broker, usage.full_percent) = (broker.id, broker.full_percent());
            (usage.replicas, usage.leaders) = (small(replicas), small(leaders));
            (usage.log_bytes, usage.traffic_rate) = (whole(log_bytes), whole(traffic));
            usage.disk_percent = self.percent(index, Resource::Disk);
            usage.traffic_percent = self.percent(index, Resource::Traffic);
            usage
        };
        self.brokers.iter().enumerate().filter(|(_, it)| it.is_open).map(describe).collect()
    }
}

/// All registered brokers, sorted by id and without load.
fn brokers<'a>(image: &'a Image, load: &Load) -> Vec<BrokerModel<'a>> {
    let disks = image.assignable_brokers().filter_map(|broker| load.disks.get(&broker.id));
    let (total, count) =
        disks.fold((0.0, 0.0), |(total, count), it| (total + it.capacity, count + 1.0));
    let mut racks = BTreeMap::new();
    let brokers = image.brokers().map(|broker| {
        let (rack_name, next) = (broker.rack.as_deref(), racks.len());
        let is_open = broker.is_eligible() && !broker.draining;
        let disk = load.disks.get(&broker.id).copied().filter(|_| is_open);
        BrokerModel {
            id: broker.id,
            rack: *racks.entry(rack_name).or_insert(next),
            rack_name,
            is_open,
            disk,
            disk_share: disk.map_or(1.0, |disk| disk.capacity * count / total),
            incoming: disk.map_or(0.0, |disk| disk.incoming),
            outgoing: disk.map_or(0.0, |disk| disk.outgoing),
            loads: [0.0; Resource::ALL.len()],
            movable: Vec::new(),
        }
    });
    brokers.collect()
}
