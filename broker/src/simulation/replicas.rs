//! Replication of a simulated broker: what its replicas have for others is kept until it is taken,
//! and what others have for them is handed in. The simulator carries it from one to the other.

use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use tidemark_protocol::{
    BrokerEpoch, BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, PartitionEpoch, TopicPartition,
    messages::{Position, ReplicaRefusal},
};
use tidemark_replication::{FetchId, FollowerStatus, IsrChange, ReplicaId};

use super::SimBroker;
use crate::{
    partitions::{
        shard::{Command, FollowerPosition, LeaderAnswer, Moved, ReplicaPort, Verification},
        view::unknown_partition,
    },
    replicas::{
        answers::{Due, ReplicaAnswer, Source},
        push::PushedAnswer,
    },
};

/// What a replica has for another node.
#[derive(Clone, Debug)]
pub enum PortEffect {
    Serve {
        partition: TopicPartition,
        to: FetchId,
        offset: Offset,
    },
    ShareWatermark {
        partition: TopicPartition,
        to: FetchId,
        high_watermark: Offset,
        log_start_offset: Offset,
    },
    Refuse {
        partition: TopicPartition,
        to: FetchId,
        refusal: ReplicaRefusal,
    },
    Position {
        leader: BrokerId,
        partition: TopicPartition,
        position: Position,
    },
    AlterIsr {
        partition: TopicPartition,
        change: IsrChange,
    },
    /// [`SimBroker::verified`] takes the answer.
    Verify(Verification),
}

impl PortEffect {
    /// The partition and the answer, if this is for a follower.
    pub fn answer(&self) -> Option<(TopicPartition, ReplicaAnswer)> {
        let (partition, to, due) = match *self {
            Self::Serve { partition, to, offset } => (partition, to, Due::Batches { offset }),
            Self::ShareWatermark { partition, to, high_watermark, log_start_offset } => {
                (partition, to, Due::Moved(Moved { high_watermark, log_start_offset }))
            }
            Self::Refuse { partition, to, refusal } => (partition, to, Due::Refusal(refusal)),
            Self::Position { .. } | Self::AlterIsr { .. } | Self::Verify(_) => return None,
        };
        Some((partition, ReplicaAnswer::new(to, due)))
    }
}

/// Where the offsets of a log are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnds {
    pub log_start_offset: Offset,
    /// Behind every tombstone that compaction has dropped.
    pub removals_end: Offset,
    pub high_watermark: Offset,
    pub flushed_offset: Offset,
    pub log_end_offset: Offset,
    /// The epoch that is led in here, if it is.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// A port that keeps everything, in order.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    effects: Mutex<Vec<PortEffect>>,
}

impl Kept {
    /// What was kept since the last call.
    pub(crate) fn take(&self) -> Vec<PortEffect> {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<PortEffect>> {
        self.effects.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReplicaPort for Kept {
    fn serve(&self, partition: TopicPartition, to: FetchId, offset: Offset) {
        self.lock().push(PortEffect::Serve { partition, to, offset });
    }

    fn share_watermark(&self, partition: TopicPartition, to: FetchId, moved: Moved) {
        let Moved { high_watermark, log_start_offset } = moved;
        let share = PortEffect::ShareWatermark { partition, to, high_watermark, log_start_offset };
        self.lock().push(share);
    }

    fn refuse(&self, partition: TopicPartition, to: FetchId, refusal: ReplicaRefusal) {
        self.lock().push(PortEffect::Refuse { partition, to, refusal });
    }

    fn position(&self, leader: BrokerId, partition: TopicPartition, position: Position) {
        self.lock().push(PortEffect::Position { leader, partition, position });
    }

    fn alter_isr(&self, partition: TopicPartition, change: IsrChange) {
        self.lock().push(PortEffect::AlterIsr { partition, change });
    }

    fn verify(&self, verification: Verification) {
        self.lock().push(PortEffect::Verify(verification));
    }
}

impl SimBroker {
    /// What the replicas have for other nodes since the last call, in order.
    pub fn take_port_effects(&mut self) -> Vec<PortEffect> {
        self.port.take()
    }

    /// The controller knows this run of the broker under this epoch.
    pub fn registered(&mut self, broker_epoch: BrokerEpoch) {
        self.broker_epoch = Some(broker_epoch);
    }

    /// Hands in a follower's position. `false`: there is no such partition here.
    pub fn follower_position(
        &mut self,
        partition: TopicPartition,
        follower: ReplicaId,
        position: Position,
    ) -> bool {
        let position = FollowerPosition { partition, follower, position };
        self.tell_owner(partition, Command::FollowerPosition(position))
    }

    pub fn follower_lost(&mut self, partition: TopicPartition, follower: ReplicaId) {
        self.tell_owner(partition, Command::FollowerLost { partition, follower });
    }

    /// A stream to this leader stands.
    pub fn leader_connected(&mut self, leader: BrokerId) {
        for index in 0..self.shards.len() {
            self.tell(index, Command::LeaderConnected { leader });
        }
    }

    pub fn leader_answer(&mut self, leader: BrokerId, answer: PushedAnswer) {
        let PushedAnswer { push, batches, headers_crc } = answer;
        let answer = Box::new(LeaderAnswer::new(leader, push, batches.into(), headers_crc));
        self.tell_owner(push.partition, Command::LeaderAnswer(answer));
    }

    pub fn isr_answered(
        &mut self,
        partition: TopicPartition,
        partition_epoch: PartitionEpoch,
        answer: Result<(), ErrorCode>,
    ) {
        self.tell_owner(partition, Command::IsrAnswered { partition, partition_epoch, answer });
    }

    /// What is sent for an answer to a follower, with up to about `bytes_max` of batches.
    pub fn read_answer(
        &self,
        partition: TopicPartition,
        answer: ReplicaAnswer,
        bytes_max: usize,
    ) -> PushedAnswer {
        let Self { partitions, cold_reads, metrics, .. } = self;
        let source = Source { partitions, cold_reads, metrics, follower_checks: true };
        let read = answer.read(partition, source, bytes_max);
        read.now_or_never().expect("an inline read never waits")
    }

    /// The latest offset as consumers get it, if it is known.
    pub fn latest_offset(&self, id: TopicPartition) -> Result<Offset, Failure> {
        let view = self.partitions.get(id).ok_or_else(|| unknown_partition(id))?;
        view.leader_epoch(None)?;
        view.latest_offset()
    }

    /// What the leader here knows of its followers.
    pub fn followers(&self, id: TopicPartition) -> Vec<FollowerStatus> {
        self.partitions.get(id).map_or(Vec::new(), |view| view.followers())
    }

    pub fn log_ends(&self, id: TopicPartition) -> Option<LogEnds> {
        let view = self.partitions.get(id)?;
        Some(LogEnds {
            log_start_offset: view.reader.log_start_offset(),
            removals_end: view.reader.removals_end(),
            high_watermark: view.high_watermark(),
            flushed_offset: view.reader.flushed_offset(),
            log_end_offset: view.reader.log_end_offset(),
            leader_epoch: view.leader_epoch(None).ok(),
        })
    }

    pub(super) fn tell_owner(&mut self, partition: TopicPartition, command: Command) -> bool {
        let Some(view) = self.partitions.get(partition) else { return false };
        self.tell(view.shard.index, command);
        true
    }
}
