//! The measured load of disks and partitions, which is the planner's input.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerId, TopicPartition, messages::ReportLoadResponse};

use crate::image::{Image, step::Step};

/// A move fills no disk beyond this fraction of its capacity, as long as any broker's disk is well
/// below it.
const FILL_LIMIT: f64 = 0.8;
/// If all disks are fuller, the fill limit is this much above the emptiest disk, up to
/// [`FILL_LIMIT_MAX`].
const FILL_ABOVE_EMPTIEST: f64 = 0.04;
const FILL_LIMIT_MAX: f64 = 0.9;
/// A disk counts as nearly full this far above the fill limit. The margin keeps one move from
/// making another necessary.
pub(super) const FULL_ABOVE_LIMIT: f64 = 0.05;
/// A log preallocates up to twice the size of its active segment, within these bounds. They follow
/// `Segment::allocate` in the storage crate.
const PREALLOCATED_MIN: u64 = 32 << 10;
const PREALLOCATED_MAX: u64 = 16 << 20;
/// The disk space of a replica's directory and small files, in bytes.
const REPLICA_OVERHEAD: u64 = 16 << 10;
/// Traffic below this many bytes per second in the whole cluster is ignored in plans.
const TRAFFIC_MIN: f64 = 65_536.0;

/// The complete report of each broker that has responded.
pub type Reports = BTreeMap<BrokerId, ReportLoadResponse>;

/// The load of a cluster. The default value has no measurements, so the planner then counts only
/// replicas and leaders.
#[derive(Clone, Debug, Default)]
pub struct Load {
    pub(super) disks: BTreeMap<BrokerId, Disk>,
    pub(super) partitions: BTreeMap<TopicPartition, PartitionLoad>,
}

/// A broker's file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Disk {
    pub(super) capacity: f64,
    pub(super) used: f64,
    /// The bytes that recently ended moves may still add to `used` (`incoming`), or free
    /// (`outgoing`).
    pub(super) incoming: f64,
    pub(super) outgoing: f64,
}

/// The load of one partition. It does not depend on where the replicas are, so a move only shifts
/// load between brokers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartitionLoad {
    /// The size of the partition's largest replica.
    pub(super) bytes: u64,
    /// The moving average of `bytes`, because retention makes the size rise and fall.
    pub(super) mean_bytes: f64,
    /// The maximum disk space that one replica takes, including preallocated space.
    pub(super) space: u64,
    /// Bytes per second.
    pub(super) written: f64,
    pub(super) read_from_leader: f64,
    pub(super) read_from_followers: f64,
}

impl Load {
    pub fn of(image: &Image, reports: &Reports) -> Self {
        let mut load = Self::default();
        for (id, report) in reports {
            let capacity = float(report.capacity_bytes);
            let used = float(report.used_bytes);
            let disk = Disk { capacity: capacity.max(1.0), used, incoming: 0.0, outgoing: 0.0 };
            load.disks.insert(*id, disk);
            for replica in &report.replicas {
                let Ok((topic, state)) = image.require_partition(replica.partition) else {
                    continue;
                };
                let partition = load.partitions.entry(replica.partition).or_default();
                partition.bytes = partition.bytes.max(replica.size_bytes);
                partition.mean_bytes = float(partition.bytes);
                partition.space = space(partition.bytes, topic.config.segment_bytes);
                partition.written += float(replica.write_rate);
                if state.leader == Some(*id) {
                    partition.read_from_leader += float(replica.read_rate);
                } else {
                    partition.read_from_followers += float(replica.read_rate);
                }
            }
        }
        load
    }

    /// Whether there is enough traffic to affect a plan.
    pub fn has_traffic(&self) -> bool {
        let rate = |it: &PartitionLoad| it.written + it.read_from_leader + it.read_from_followers;
        self.partitions.values().map(rate).sum::<f64>() >= TRAFFIC_MIN
    }

    /// Accounts for the space of a move that has ended, which the disks' reports do not show yet.
    pub(crate) fn expect_space(&mut self, step: &Step, is_cancelled: bool) {
        let load = self.partitions.get(&step.partition).copied().unwrap_or_default();
        if let Some(disk) = self.disks.get_mut(if is_cancelled { &step.to } else { &step.from }) {
            disk.outgoing += float(load.bytes);
        }
        if !is_cancelled && let Some(disk) = self.disks.get_mut(&step.to) {
            disk.incoming += float(load.space);
        }
    }

    /// Turns the sizes and the rates into a moving average, in which this measurement has the given weight.
    pub(crate) fn smooth(&mut self, previous: &Self, weight: f64) {
        for (id, now) in &mut self.partitions {
            let before = previous.partitions.get(id).copied().unwrap_or_default();
            let mix = |now: f64, before: f64| before + weight * (now - before);
            if previous.has(*id) {
                now.mean_bytes = mix(now.mean_bytes, before.mean_bytes);
            }
            now.written = mix(now.written, before.written);
            now.read_from_leader = mix(now.read_from_leader, before.read_from_leader);
            now.read_from_followers = mix(now.read_from_followers, before.read_from_followers);
        }
    }

    pub(crate) fn has(&self, partition: TopicPartition) -> bool {
        self.partitions.contains_key(&partition)
    }

    /// The fraction up to which moves may fill a disk.
    pub(super) fn fill_limit(&self, image: &Image) -> f64 {
        let disks = image.assignable_brokers().filter_map(|broker| self.disks.get(&broker.id));
        let emptiest = disks.map(|disk| disk.used / disk.capacity).fold(1.0, f64::min);
        (emptiest + FILL_ABOVE_EMPTIEST).clamp(FILL_LIMIT, FILL_LIMIT_MAX)
    }

    /// The brokers whose disks are nearly full now.
    pub(crate) fn nearly_full(&self, image: &Image) -> Vec<BrokerId> {
        let full = self.fill_limit(image) + FULL_ABOVE_LIMIT;
        let disks = self.disks.iter().filter(|(_, disk)| disk.used > full * disk.capacity);
        disks.map(|(id, _)| *id).collect()
    }
}

/// The most disk space that a log of this size takes. No segment grows beyond `segment_bytes`.
fn space(bytes: u64, segment_bytes: u64) -> u64 {
    let room = if bytes < segment_bytes { segment_bytes - bytes } else { segment_bytes };
    let preallocated = bytes.saturating_mul(2).clamp(PREALLOCATED_MIN, PREALLOCATED_MAX).min(room);
    bytes.saturating_add(preallocated + REPLICA_OVERHEAD)
}

#[expect(clippy::cast_precision_loss, reason = "loads are estimates")]
pub(super) fn float(number: u64) -> f64 {
    number as f64
}

/// The nearest whole number that is not negative.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
pub(super) fn whole(number: f64) -> u64 {
    number.round() as u64
}

/// Like [`whole`], for percentages and counts.
pub(super) fn small(number: f64) -> u32 {
    u32::try_from(whole(number)).unwrap_or(u32::MAX)
}
