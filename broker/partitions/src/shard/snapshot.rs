//! Snapshots of a shard's partitions, for the simulator's checks. Changes nothing.

use tidemark_protocol::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use tidemark_replication::FollowerStatus;

use super::{Shard, partition::Partition};

/// The state of a replica, its log and its view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSnapshot {
    pub partition: TopicPartition,
    pub log_start_offset: Offset,
    pub log_end_offset: Offset,
    pub flushed_offset: Offset,
    pub removals_end: Offset,
    /// As the replica knows it, which is what readers see.
    pub high_watermark: Offset,
    pub shown_watermark: Offset,
    /// The epoch in which it leads.
    pub led: Option<LeaderEpoch>,
    pub followed: Option<(BrokerId, LeaderEpoch)>,
    pub is_watermark_known: bool,
    pub min_insync_replicas: u16,
}

/// A fingerprint that changes whenever the replica changes. Cheap to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaFingerprint {
    offsets: [Offset; 6],
    led: Option<LeaderEpoch>,
    followed: Option<(BrokerId, LeaderEpoch)>,
    members: u64,
}

impl Shard {
    /// The fingerprints of all partitions.
    pub fn glances(&self) -> impl Iterator<Item = (TopicPartition, ReplicaFingerprint)> {
        self.partitions.iter().map(|(id, partition)| (*id, partition.glance()))
    }

    /// The ids of the producers that a partition remembers. `None` while it refuses unknown ones.
    pub fn producer_ids(&self, id: TopicPartition) -> Option<Vec<i64>> {
        let partition = self.partitions.get(&id).filter(|it| !it.view.lacks_producers())?;
        Some(partition.producers.ids())
    }

    pub fn oldest_batch(&self, id: TopicPartition, producer_id: i64) -> Option<Offset> {
        self.partitions.get(&id)?.producers.oldest_batch(producer_id)
    }

    /// The snapshot of one partition.
    pub fn look_at(&self, id: TopicPartition) -> Option<(ReplicaSnapshot, Vec<FollowerStatus>)> {
        let partition = self.partitions.get(&id)?;
        Some((partition.seen(), partition.replica.followers().collect()))
    }
}

impl Partition {
    fn glance(&self) -> ReplicaFingerprint {
        let mut members = u64::from(self.replica.config().min_insync_replicas);
        for follower in self.replica.followers() {
            let flags = u64::from(follower.is_in_sync) << 1 | u64::from(follower.is_proposed);
            members = members.wrapping_mul(31).wrapping_add(u64::from(follower.id) << 2 | flags);
        }
        ReplicaFingerprint {
            offsets: [
                self.log.log_start_offset(),
                self.log.log_end_offset(),
                self.log.flushed_offset(),
                self.log.removals_end(),
                self.replica.high_watermark(),
                self.view.high_watermark(),
            ],
            led: self.replica.leader_epoch(),
            followed: self.replica.following(),
            members,
        }
    }

    fn seen(&self) -> ReplicaSnapshot {
        ReplicaSnapshot {
            partition: self.view.id,
            log_start_offset: self.log.log_start_offset(),
            log_end_offset: self.log.log_end_offset(),
            flushed_offset: self.log.flushed_offset(),
            removals_end: self.log.removals_end(),
            high_watermark: self.replica.high_watermark(),
            shown_watermark: self.view.high_watermark(),
            led: self.replica.leader_epoch(),
            followed: self.replica.following(),
            is_watermark_known: self.replica.is_watermark_known(),
            min_insync_replicas: self.replica.config().min_insync_replicas,
        }
    }
}
