//! A port for shard tests: it buffers the replicas' outgoing messages until the test takes them.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tidemark_protocol::{
    BrokerId, Offset, TopicPartition,
    messages::{Position, ReplicaRefusal},
};
use tidemark_replication::{FetchId, IsrChange};

use crate::shard::{Moved, OwnPosition, ReplicaPort, Urgency, Verification};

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
    ShareUnconfirmedEnd {
        partition: TopicPartition,
        to: FetchId,
        end: Offset,
    },
    Position {
        leader: BrokerId,
        partition: TopicPartition,
        position: Position,
        unconfirmed_end: Offset,
        urgency: Urgency,
    },
    AlterIsr {
        partition: TopicPartition,
        change: IsrChange,
    },
    Verify(Verification),
}

/// A port that keeps everything, in order.
#[derive(Debug, Default)]
pub struct Kept {
    effects: Mutex<Vec<PortEffect>>,
}

impl Kept {
    /// What was kept since the last call.
    pub fn take(&self) -> Vec<PortEffect> {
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

    fn share_watermark(
        &self,
        partition: TopicPartition,
        to: FetchId,
        moved: Moved,
        _when: Urgency,
    ) {
        let Moved { high_watermark, log_start_offset, .. } = moved;
        let share = PortEffect::ShareWatermark { partition, to, high_watermark, log_start_offset };
        self.lock().push(share);
    }

    fn refuse(&self, partition: TopicPartition, to: FetchId, refusal: ReplicaRefusal) {
        self.lock().push(PortEffect::Refuse { partition, to, refusal });
    }

    fn share_unconfirmed_end(&self, partition: TopicPartition, to: FetchId, end: Offset) {
        self.lock().push(PortEffect::ShareUnconfirmedEnd { partition, to, end });
    }

    fn position(
        &self,
        leader: BrokerId,
        partition: TopicPartition,
        OwnPosition { position, unconfirmed_end }: OwnPosition,
        urgency: Urgency,
    ) {
        self.lock().push(PortEffect::Position {
            leader,
            partition,
            position,
            unconfirmed_end,
            urgency,
        });
    }

    fn alter_isr(&self, partition: TopicPartition, change: IsrChange) {
        self.lock().push(PortEffect::AlterIsr { partition, change });
    }

    fn verify(&self, verification: Verification) {
        self.lock().push(PortEffect::Verify(verification));
    }
}
