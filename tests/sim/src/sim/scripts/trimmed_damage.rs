//! Corrupts batches that a trim is about to delete, or that are deleted already. No repair reaches
//! them, and they must harm no live record.

use std::{ops::Range, path::PathBuf};

use tidemark_protocol::{NodeId, Offset, TopicPartition};
use tidemark_storage::{Extent, disk::Faults, log_dir_owner};

use super::{Scripted, model::DamageScope};
use crate::sim::{
    core::{MS, SECOND},
    segments::{StoredBatch, segments},
    world::World,
};

/// How often a trim is tried while the partition gets a new leader.
const TRIM_ATTEMPTS: usize = 10;

/// Consecutive batches of one segment.
pub(super) struct Victims {
    pub(super) path: PathBuf,
    pub(super) batches: Vec<StoredBatch>,
}

impl World {
    /// Corrupts live batches of one replica, usually while its node is down, and then trims them.
    pub(super) fn damage_before_trim(&mut self) -> Scripted {
        let Some(partition) = self.pick_trimmable() else { return Ok(()) };
        let assigned = self.model.metadata.partition(partition).expect("it was just listed");
        let id = *self.core.random.pick(&assigned.replicas);
        if !self.await_tolerance(id)? {
            return Ok(());
        }
        if self.core.chance(800) {
            let stop = self.draw_stop();
            self.take_down(id, stop)?;
        }
        let start = self.model.replicas.get(&(id, partition)).map_or(0, |it| it.start);
        let victims = self.choose_victims(id, partition, &(start..self.trimmable_end(partition)));
        let Some(Victims { path, batches }) = victims.filter(|_| self.may_damage(id)) else {
            return Ok(());
        };
        self.core.figures.fault("batches corrupted before a trim");
        self.set_damaged(id, DamageScope::Partition(partition), !self.nodes[&id].is_up());
        self.flip_batches(id, &path, &batches);
        let damaged_end = batches[batches.len().min(4) - 1].header.next_offset();
        for _ in 0..TRIM_ATTEMPTS {
            let before =
                self.core.draw(damaged_end, damaged_end.max(self.trimmable_end(partition)));
            if let Some(leader) = self.running_leader(partition)
                && self.trim_to(partition, leader, before)?
            {
                break;
            }
            self.wait(300 * MS)?;
        }
        self.wait_up_to(2 * SECOND)?;
        self.bring_back(id)?;
        self.await_repair()
    }

    /// Corrupts batches below the log start of one replica. The oracles are not told, so they expect
    /// the replica to stay intact. The node is often restarted, and then reads the segment again.
    pub(super) fn damage_after_trim(&mut self) -> Scripted {
        let trimmed = self.model.replicas.iter().filter(|(_, replica)| replica.start > 0);
        let trimmed: Vec<_> = trimmed.map(|(key, _)| *key).collect();
        if trimmed.is_empty() {
            return Ok(());
        }
        let (id, partition) = *self.core.random.pick(&trimmed);
        let deleted = 0..self.durable_log_start(id, partition).unwrap_or(0);
        let Some(Victims { path, batches }) = self.choose_victims(id, partition, &deleted) else {
            return Ok(());
        };
        self.core.figures.fault("deleted batches corrupted");
        self.flip_batches(id, &path, &batches);
        self.nodes[&id].disk.evict();
        if self.core.chance(500) {
            let stop = self.draw_stop();
            self.take_down(id, stop)?;
            self.bring_back(id)?;
        }
        Ok(())
    }

    /// The log start that a power loss would leave.
    fn durable_log_start(&self, id: NodeId, partition: TopicPartition) -> Option<Offset> {
        let (disk, dir) = (self.nodes[&id].disk.fork(0), self.log_dir(partition)?);
        disk.set_faults(Faults::default());
        disk.power_loss();
        log_dir_owner(&disk, &dir).ok()?.filter(|owner| *owner == partition)?;
        let stored = Extent::read(&disk, &dir).ok()?.log_start;
        Some(stored.min(self.model.replicas.get(&(id, partition))?.start))
    }

    /// Chooses a batch that lies within `offsets`, and returns it with those that follow it there.
    pub(super) fn choose_victims(
        &mut self,
        id: NodeId,
        partition: TopicPartition,
        offsets: &Range<Offset>,
    ) -> Option<Victims> {
        let disk = &self.nodes[&id].disk;
        let mut candidates = Vec::new();
        for segment in segments(disk, &self.log_dir(partition)?) {
            let mut batches = segment.batches(disk);
            batches.retain(|it| {
                offsets.start <= it.header.base_offset && it.header.next_offset() <= offsets.end
            });
            if !batches.is_empty() {
                candidates.push(Victims { path: segment.path, batches });
            }
        }
        if !candidates.is_empty() && self.core.chance(400) {
            let count = self.core.draw(1, candidates.len() as u64);
            candidates.truncate(usize::try_from(count).expect("the number is small"));
        }
        let mut victims = candidates.pop()?;
        let first = self.choose_batch(&victims.batches);
        victims.batches.drain(..first);
        Some(victims)
    }
}
