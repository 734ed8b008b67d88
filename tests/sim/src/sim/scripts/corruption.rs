//! Corrupts committed batches on the leader of a partition, and often on its followers too, each in
//! another place. No replica may be intact then, but every record has an intact copy.

use std::ops::Range;

use tidemark_protocol::{
    ErrorCode, NodeId, Offset, TopicPartition,
    batch::BatchHeader,
    is_internal_topic,
    messages::{FetchPartition, Isolation},
};

use super::{Scripted, files::Target};
use crate::{
    oracle::violation,
    sim::{
        core::{MS, Micros, SECOND},
        heal::RunError,
        segments::{StoredBatch, segments},
        shape::{Damage, KEYED},
        world::World,
    },
};

/// How long a consumer may be held up by a corrupt batch.
const READ_US: Micros = 20 * SECOND;
/// Within this time a segment of the compacted topic is rolled, so a compaction can be the first reader.
const COMPACTION_US: Micros = 5 * SECOND;

/// A batch on a disk.
#[derive(Clone, Debug)]
struct Stored {
    target: Target,
    offsets: Range<Offset>,
    /// The offsets of its segment, all of which a damaged header may hide.
    segment: Range<Offset>,
}

impl World {
    pub(super) fn corrupt_replicas(&mut self) -> Scripted {
        if !self.settle()? || self.partitions().is_empty() {
            return Ok(());
        }
        let mut partitions = self.partitions();
        let compacted = self.model.metadata.image.topic(KEYED).map(|topic| topic.id);
        let is_compacted = |it: &TopicPartition| Some(it.topic_id) == compacted;
        let awaits_compaction = partitions.iter().any(is_compacted) && self.core.chance(600);
        if awaits_compaction {
            partitions.retain(is_compacted);
        }
        let partition = *self.core.random.pick(&partitions);
        let assigned = self.model.metadata.partition(partition).expect("it was just listed");
        let mut victims = assigned.replicas.clone();
        victims.sort_by_key(|id| assigned.leader != Some(*id));
        victims.truncate(*self.core.random.pick(&[1, 2, usize::MAX]));
        let (mut corrupt_ranges, mut offsets) = (Vec::<Range<Offset>>::new(), Vec::new());
        for id in victims {
            let damage = *self.core.random.pick(&[Damage::Flip, Damage::Flips, Damage::ReadError]);
            let scope = |it: &Stored| {
                if damage == Damage::Flip { it.offsets.clone() } else { it.segment.clone() }
            };
            let mut stored = self.replicated_batches(id, partition);
            stored.retain(|it| {
                corrupt_ranges
                    .iter()
                    .all(|other| other.end <= scope(it).start || scope(it).end <= other.start)
            });
            if stored.is_empty() {
                continue;
            }
            let mut batch = self.core.random.pick(&stored).clone();
            if damage == Damage::Flip {
                batch.target.bytes.start += BatchHeader::BYTES as u64;
            }
            self.model.mark_corrupt((id, partition), scope(&batch));
            self.apply_damage(id, &batch.target, damage);
            corrupt_ranges.push(scope(&batch));
            offsets.push(batch.offsets.start);
        }
        self.core.figures.fault_times("several replicas corrupted", (offsets.len() > 1).into());
        if awaits_compaction {
            self.wait(COMPACTION_US)?;
        }
        offsets.into_iter().try_for_each(|offset| self.read_past(partition, offset))?;
        self.await_repair()
    }

    /// The batches of a replica that have records, and that every replica has flushed.
    fn replicated_batches(&self, id: NodeId, partition: TopicPartition) -> Vec<Stored> {
        let replicas = self.model.replicas.iter().filter(|((_, of), _)| *of == partition);
        let (start, end) = replicas
            .fold((0, self.model.committed_end(partition)), |all, (_, it)| {
                (all.0.max(it.start), all.1.min(it.flushed))
            });
        let (disk, mut all) = (&self.nodes[&id].disk, Vec::new());
        for file in self.log_dir(partition).iter().flat_map(|dir| segments(disk, dir)) {
            let batches = file.batches(disk);
            let (Some(first), Some(last)) = (batches.first(), batches.last()) else { continue };
            let segment = first.header.base_offset..last.header.next_offset();
            for StoredBatch { bytes, header } in batches {
                let offsets = header.base_offset..header.next_offset();
                if start <= offsets.start && offsets.end <= end && header.record_count > 0 {
                    let target = Target { path: file.path.clone(), bytes };
                    all.push(Stored { target, offsets, segment: segment.clone() });
                }
            }
        }
        all
    }

    /// L17: a consumer gets the batch at this offset, unless it was deleted meanwhile.
    fn read_past(&mut self, partition: TopicPartition, offset: Offset) -> Scripted {
        let deadline_us = self.core.now_us() + READ_US;
        let mut outcome = None;
        while self.core.now_us() < deadline_us {
            let image = &self.model.metadata.image;
            let topic = image.topic_by_id(partition.topic_id);
            if topic.is_none_or(|topic| is_internal_topic(&topic.name)) {
                return Ok(());
            }
            if let Some(leader) = image.partition(partition).and_then(|it| it.leader) {
                let wanted = FetchPartition { partition, leader_epoch: None, offset, max_bytes: 1 };
                match self.fetch((leader, None), wanted, Isolation::ReadUncommitted)? {
                    Ok((_, bytes)) if !bytes.is_empty() => {
                        self.core.figures.check("reads past corruption");
                        return Ok(());
                    }
                    Err(failure) if failure.code == ErrorCode::OffsetOutOfRange => return Ok(()),
                    other => outcome = Some(other),
                }
            }
            self.wait(200 * MS)?;
        }
        let text = format!("a consumer of {partition} does not get past {offset}: {outcome:?}");
        Err(RunError::Liveness(violation("L17", text)))
    }
}
