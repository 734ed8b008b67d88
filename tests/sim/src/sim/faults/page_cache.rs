//! Page cache eviction under a running broker, after which the disk may return corrupt bytes for
//! the committed records that a consumer reads next.

use std::{ops::Range, path::PathBuf};

use tidemark_protocol::Offset;

use super::{FaultClass, NodeId, TopicPartition, Verdict, World};
use crate::sim::{segments::segments, shape::is_plain};

/// Base offset, length and leader epoch, which the CRC of a batch does not cover.
const UNCOVERED_BYTES: u64 = 16;

/// Committed batches on a leader's disk that a consumer has yet to read.
struct Victim {
    leader: NodeId,
    partition: TopicPartition,
    path: PathBuf,
    /// Their positions in the file.
    batches: Vec<Range<u64>>,
}

impl World {
    /// Evicts the page cache of a leader with records that a consumer has yet to read, after
    /// corrupting one of them on disk. If no such leader is chosen, evicts the page cache of `id`.
    pub(super) fn evict(&mut self, mut id: NodeId) -> Verdict {
        let partitions = self.partitions().into_iter();
        let victims: Vec<_> = partitions.filter_map(|partition| self.victim(partition)).collect();
        if !victims.is_empty() && self.core.chance(800) {
            let victim = self.core.random.pick(&victims);
            id = victim.leader;
            self.corrupt(victim);
        }
        if self.nodes[&id].is_up() {
            self.injected(FaultClass::Eviction, id);
            self.nodes[&id].disk.evict();
        }
        Ok(())
    }

    /// Finds the batches of a partition that can be corrupted within the fault model.
    fn victim(&mut self, partition: TopicPartition) -> Option<Victim> {
        let positions = self.consumers.values().filter_map(|it| it.positions().get(&partition));
        let unread = *positions.min()?..self.model.committed_end(partition);
        let leader = self.model.metadata.partition(partition)?.leader?;
        let may_corrupt =
            self.has_complete_follower(leader, partition) && self.is_within_fault_model(leader);
        if unread.is_empty() || !self.nodes[&leader].is_up() || !may_corrupt {
            return None;
        }
        let (path, batches) = self.in_last_segment(leader, partition, &unread)?;
        (!batches.is_empty()).then_some(Victim { leader, partition, path, batches })
    }

    /// Whether this is a partition of a plain topic, and an in-sync follower has all of its
    /// committed records.
    fn has_complete_follower(&mut self, id: NodeId, partition: TopicPartition) -> bool {
        let metadata = &self.model.metadata;
        let topic = metadata.image.topic_by_id(partition.topic_id);
        let Some(assigned) = metadata.partition(partition) else { return false };
        if !topic.is_some_and(|topic| is_plain(&topic.name)) {
            return false;
        }
        assigned.isr.clone().into_iter().any(|follower| {
            follower != id
                && self.nodes[&follower].is_up()
                && self.is_sound(follower, partition)
                && self.model.is_complete((follower, partition))
        })
    }

    fn corrupt(&mut self, victim: &Victim) {
        let &Victim { leader: id, partition, ref path, ref batches } = victim;
        let batch = self.core.random.pick(batches);
        let end = if self.core.chance(300) { batch.start + UNCOVERED_BYTES } else { batch.end };
        let position = self.core.draw(batch.start, end - 1);
        let bit = self.draw_bit();
        self.core.figures.happened("leaders corrupted under their page cache");
        self.model.damaged.insert((id, partition));
        self.model.loss.lost_replica(id, partition);
        self.flip_bit(id, path, position, bit);
    }

    /// The last segment of a replica, and the byte ranges of its batches with these offsets.
    fn in_last_segment(
        &self,
        id: NodeId,
        partition: TopicPartition,
        offsets: &Range<Offset>,
    ) -> Option<(PathBuf, Vec<Range<u64>>)> {
        let (disk, dir) = (&self.nodes[&id].disk, self.log_dir(partition)?);
        let segment = segments(disk, &dir).pop()?;
        let batches = segment.batches(disk).into_iter();
        let wanted = batches.filter(|batch| offsets.contains(&batch.header.base_offset));
        Some((segment.path, wanted.map(|batch| batch.bytes).collect()))
    }
}
