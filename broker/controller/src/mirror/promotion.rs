//! To a client, the promotion of a copy is an election. Clients bring the source's leader epochs along
//! when their address moves, so these invariants hold:
//!
//! 1. The promotion's epoch is at least [`EPOCH_MARGIN`] above every epoch that was seen on either side.
//! 2. The metadata has the offset at which that epoch begins in each partition, even in an empty one.
//! 3. The epochs that promotions skip are counted, so that they are never taken for a forced recovery.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Failure, LeaderEpoch, Offset, TopicId, TopicPartition};

use crate::{
    image::{
        Image, Partition, Topic,
        mirrors::{PromotedPartition, Promotion},
    },
    record::{Fact, PartitionChange, Record},
};

/// It covers the elections at the source that the mirror has not seen.
pub const EPOCH_MARGIN: LeaderEpoch = 1_000;
/// A higher epoch of a source is not followed, because Kafka's protocol has only 31 bits for epochs.
const SOURCE_EPOCH_MAX: LeaderEpoch = 1 << 30;

/// To clients, every epoch of a partition before `epoch` ends at `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PromotedAt {
    pub epoch: LeaderEpoch,
    pub offset: Offset,
}

/// The leader of this epoch has committed its barrier, and its log ends here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    pub leader_epoch: LeaderEpoch,
    pub end: Offset,
}

/// A bound on a source's epoch. It is rounded up, so that an election there rarely changes the metadata.
pub(super) fn epoch_bound(epoch: LeaderEpoch) -> LeaderEpoch {
    epoch.clamp(1, SOURCE_EPOCH_MAX).next_multiple_of(EPOCH_MARGIN)
}

impl Image {
    pub fn promotion(&self, topic: TopicId) -> Option<&Promotion> {
        self.mirrors.facts.promotions.get(&topic).map(|it| &**it)
    }

    pub fn promoted_at(&self, id: TopicPartition) -> Option<PromotedAt> {
        let promotion = self.promotion(id.topic_id)?;
        let offset = promotion.partitions.get(id.partition as usize)?.offset;
        Some(PromotedAt { epoch: promotion.epoch, offset })
    }

    /// See [`PromotedPartition::skipped_epochs`].
    pub fn skipped_epochs(&self, id: TopicPartition) -> LeaderEpoch {
        let promotion = self.promotion(id.topic_id);
        let partition = promotion.and_then(|it| it.partitions.get(id.partition as usize));
        partition.map_or(0, |it| it.skipped_epochs)
    }

    pub(super) fn source_epochs(&self, topic: TopicId) -> LeaderEpoch {
        self.mirrors.facts.source_epochs.get(&topic).copied().unwrap_or(epoch_bound(0))
    }

    /// The epoch that a promotion of this topic would begin. `None`: it is no copy.
    pub(crate) fn epoch_of_promotion(&self, topic: &Topic) -> Option<LeaderEpoch> {
        self.mirrored(topic.id)?;
        let epochs = topic.partitions.iter().map(|it| it.leader_epoch);
        Some(epochs.fold(self.source_epochs(topic.id), LeaderEpoch::max) + EPOCH_MARGIN)
    }

    /// Ends a promotion. Each partition keeps its leader, in a new epoch.
    pub(super) fn elect_promoted(
        &self,
        id: TopicId,
        seals: &[Seal],
    ) -> Result<Vec<Record>, Failure> {
        let epochs: Vec<_> = seals.iter().map(|it| it.leader_epoch).collect();
        let mut records = self.end_promotion(id, &epochs)?;
        let Some((topic, state)) = self.topic_by_id(id).zip(self.mirrored(id)) else {
            return Ok(records);
        };
        let mirror = self.require_mirror(&state.mirror)?;
        let epoch = self.epoch_of_promotion(topic).expect("it is a copy");
        assert_eq!(seals.len(), topic.partitions.len(), "their epochs were compared");
        let (mut partitions, mut changes) = (Vec::new(), Vec::new());
        for ((partition, before), seal) in (0..).zip(&topic.partitions).zip(seals) {
            assert!(epoch >= before.leader_epoch + EPOCH_MARGIN, "invariant 1");
            let earlier = self.skipped_epochs(TopicPartition { topic_id: id, partition });
            let skipped_epochs = earlier + (epoch - before.leader_epoch);
            partitions.push(PromotedPartition { offset: seal.end, skipped_epochs });
            let partition_epoch = before.partition_epoch + 1;
            let state =
                Partition { leader_epoch: epoch, partition_epoch, ..Partition::clone(before) };
            changes.push(PartitionChange { partition, state, is_unclean: false });
        }
        let (source, copied_access) = (mirror.cluster_id.clone(), mirror.config.copies_access);
        records.push(
            Fact::Promotion(id, Promotion { source, copied_access, epoch, partitions }).into(),
        );
        records.push(Record::PartitionsChanged { topic_id: id, changes });
        Ok(records)
    }
}
