//! Reassignments that do not complete as soon as their replicas are in sync.
//!
//! One that removes the leader waits for that leader's handover.
//!
//! No replica is deleted before one that stays has had all its batches verified. A new replica
//! verifies them as it copies them. A move without one waits, as an ordinary reassignment in progress,
//! until the active controller's node has had the remaining replicas read back from their disks and
//! submits [`CompleteMoves`]. See `docs/design/corruption.md`.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, Offset, TopicPartition, messages::ReadReplicaResponse};

use crate::{
    command::BrokerRun,
    image::{Image, Partition},
};

/// Completes moves. One whose replicas have changed since their verification is skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteMoves {
    pub moves: Vec<Reduction>,
}

impl CompleteMoves {
    pub const fn new(moves: Vec<Reduction>) -> Self {
        Self { moves }
    }
}

/// A move that waits only for the verification of the replicas that stay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reduction {
    pub partition: TopicPartition,
    /// A verification is valid only for these runs of the brokers.
    pub kept: Vec<BrokerRun>,
}

impl Reduction {
    /// Whether the controller would still complete it.
    pub fn applies_to(&self, image: &Image) -> bool {
        image.reduction(self.partition).as_ref() == Some(self)
    }
}

impl Partition {
    /// Whether a reassignment removes replicas without adding any.
    pub fn is_reducing(&self) -> bool {
        self.adding.is_empty() && !self.removing.is_empty()
    }

    /// The replica to which the leader has to hand over, if a reassignment removes the leader and all
    /// replicas that stay are in sync.
    pub fn successor_after_move(&self) -> Option<BrokerId> {
        let is_due = self.leader.is_some_and(|leader| self.removing.contains(&leader))
            && self.target_replicas().all(|id| self.isr.contains(&id));
        self.target_replicas().next().filter(|_| is_due)
    }
}

impl Image {
    /// The partition's move, if it only removes replicas and all others are in sync.
    pub fn reduction(&self, id: TopicPartition) -> Option<Reduction> {
        let partition = self.partition(id).filter(|it| it.is_reducing())?;
        let in_sync = |broker_id| {
            let broker = self.broker(broker_id).filter(|_| partition.isr.contains(&broker_id))?;
            Some(BrokerRun { broker_id, broker_epoch: broker.epoch })
        };
        let kept = partition.target_replicas().map(in_sync).collect::<Option<_>>()?;
        Some(Reduction { partition: id, kept })
    }

    /// The partitions whose reassignment removes replicas, except for some that were the same in `before`.
    pub fn new_removals(&self, before: &Self) -> Vec<TopicPartition> {
        let removing = self.topics_unshared(before).into_iter().flat_map(|topic| {
            let all = (0..).zip(&topic.partitions).filter(|(_, it)| !it.removing.is_empty());
            all.map(|(partition, _)| TopicPartition { topic_id: topic.id, partition })
        });
        removing.collect()
    }
}

/// How far one replica has been verified.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    next: Offset,
    /// The lowest log end that it has reported. Later batches were verified when they were appended.
    end: Option<Offset>,
}

/// The result of one step of a [`Scan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scanned {
    /// There is more to verify.
    Partly,
    Intact,
    /// The scan can continue once the log is repaired at this offset.
    Corrupt(Offset),
}

impl Scan {
    /// The offset from which the replica should verify its log next.
    pub fn next_offset(&self) -> Offset {
        self.next
    }

    /// Takes the replica's response to that request.
    pub fn step(&mut self, response: &ReadReplicaResponse) -> Scanned {
        let end = self.end.unwrap_or(Offset::MAX).min(response.log_end_offset);
        self.end = Some(end);
        if let Some(offset) = response.damaged_from {
            return Scanned::Corrupt(offset);
        }
        let asked = self.next;
        self.next = response.next_offset.max(response.log_start_offset);
        if self.next >= end {
            Scanned::Intact
        } else if self.next > asked {
            Scanned::Partly
        } else {
            // The page cache still has these batches, but the disk does not.
            Scanned::Corrupt(asked)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(next: Offset, log: std::ops::Range<Offset>) -> ReadReplicaResponse {
        let mut response = ReadReplicaResponse::default();
        response.next_offset = next;
        (response.log_start_offset, response.log_end_offset) = (log.start, log.end);
        response
    }

    #[test]
    fn a_scan_skips_deleted_records_and_ends_although_the_log_grows() {
        let mut scan = Scan::default();
        assert_eq!(scan.step(&response(0, 5..30)), Scanned::Partly);
        assert_eq!(scan.next_offset(), 5);
        assert_eq!(scan.step(&response(20, 5..90)), Scanned::Partly);
        assert_eq!(scan.step(&response(35, 5..200)), Scanned::Intact);
        assert_eq!(Scan::default().step(&response(0, 0..0)), Scanned::Intact);
    }

    #[test]
    fn a_scan_passes_corruption_only_after_its_repair() {
        let mut scan = Scan::default();
        assert_eq!(scan.step(&response(12, 0..30)), Scanned::Partly);
        assert_eq!(scan.step(&response(12, 0..30)), Scanned::Corrupt(12));
        let mut damaged = response(30, 0..30);
        damaged.damaged_from = Some(3);
        assert_eq!(scan.step(&damaged), Scanned::Corrupt(3));
        assert_eq!(scan.step(&response(30, 0..30)), Scanned::Intact);
    }
}
