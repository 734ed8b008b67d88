//! The measured load of disks and partitions, which the planner takes as an argument.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerId, TopicPartition, messages::ReportLoadResponse};

use crate::image::Image;

/// A move fills no disk beyond this fraction, while any broker is well below it.
const FILL_LIMIT: f64 = 0.8;
/// Otherwise the limit is this much above the emptiest disk, up to [`FILL_LIMIT_MAX`].
const FILL_ABOVE_EMPTIEST: f64 = 0.04;
const FILL_LIMIT_MAX: f64 = 0.9;
/// A disk is nearly full this far above the limit, so that a move never calls for another.
pub(super) const FULL_ABOVE_LIMIT: f64 = 0.05;

/// The complete report of each broker that has responded.
pub type Reports = BTreeMap<BrokerId, ReportLoadResponse>;

/// The default knows no load, so that only replicas and leaders are counted.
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
}

/// It does not depend on where the replicas are, so a move only shifts load between brokers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartitionLoad {
    /// The size of its largest replica.
    pub(super) bytes: u64,
    /// Bytes per second.
    pub(super) written: f64,
    pub(super) read_from_leader: f64,
    pub(super) read_from_followers: f64,
}

impl Load {
    pub fn of(image: &Image, reports: &Reports) -> Self {
        let mut load = Self::default();
        for (id, report) in reports {
            let (capacity, used) = (float(report.capacity_bytes), float(report.used_bytes));
            load.disks.insert(*id, Disk { capacity: capacity.max(1.0), used });
            for replica in &report.replicas {
                let Some(state) = image.partition(replica.partition) else { continue };
                let partition = load.partitions.entry(replica.partition).or_default();
                partition.bytes = partition.bytes.max(replica.size_bytes);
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

    /// Turns the rates into a moving average, in which this measurement has the given weight.
    pub(crate) fn smooth(&mut self, previous: &Self, weight: f64) {
        for (id, now) in &mut self.partitions {
            let before = previous.partitions.get(id).copied().unwrap_or_default();
            let mix = |now: f64, before: f64| before + weight * (now - before);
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

#[expect(clippy::cast_precision_loss, reason = "loads are estimates")]
pub(super) fn float(number: u64) -> f64 {
    number as f64
}

/// The nearest whole number that is not negative.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
pub(super) fn whole(number: f64) -> u64 {
    number.round() as u64
}

/// The same for percentages and counts.
pub(super) fn small(number: f64) -> u32 {
    u32::try_from(whole(number)).unwrap_or(u32::MAX)
}
