//! The metadata with which a cluster continues after a forced recovery, and what that may lose.
//!
//! The lost quorum may have committed entries that the survivor never received. Every counter
//! therefore jumps past any value that those entries can have used.

mod separate;

use std::sync::Arc;

use tidemark_protocol::{LeaderEpoch, NodeId, PartitionIndex, TopicPartition};

use crate::{
    definitions::PRODUCER_IDS_END,
    image::{Image, Partition},
};

/// Broker epochs are metadata indexes, so they jump too.
const INDEX_JUMP: u64 = 1_000_000_000;
const EPOCH_JUMP: u32 = 100_000;
const PRODUCER_ID_JUMP: u64 = 1 << 40;

/// Whether a forced recovery lies between two leader epochs of a partition.
pub fn is_recovery_between(earlier: LeaderEpoch, later: LeaderEpoch) -> bool {
    // The lost quorum may have raised the earlier one beyond what the survivor knew.
    later.saturating_sub(earlier) >= EPOCH_JUMP / 2
}

/// What is left of a partition, according to the survivor's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Survival {
    /// The survivor had every committed record.
    Here,
    /// A broker that is no controller had every committed record.
    OnOtherBroker,
    /// Only other controllers had them. Another node has a replica that was out of sync.
    OutOfSync,
    /// All replicas are on the other controllers.
    OnlyOnOtherControllers,
}

/// The replicas that are known to have every committed record.
fn complete(partition: &Partition) -> Vec<NodeId> {
    let Partition { replicas, isr, elr, last_known_leader, .. } = partition;
    let last = last_known_leader.filter(|_| isr.is_empty() && elr.is_empty());
    let is_complete = |id: &NodeId| isr.contains(id) || elr.contains(id) || last == Some(*id);
    replicas.iter().copied().filter(is_complete).collect()
}

fn survival(partition: &Partition, survivor: NodeId, lost: &[NodeId]) -> Survival {
    let complete = complete(partition);
    if complete.contains(&survivor) {
        Survival::Here
    } else if complete.iter().any(|id| !lost.contains(id)) {
        Survival::OnOtherBroker
    } else if partition.replicas.iter().any(|id| !lost.contains(id)) {
        Survival::OutOfSync
    } else {
        Survival::OnlyOnOtherControllers
    }
}

/// The partition without a leader. Those of its complete replicas that survive can be elected.
fn recovered(before: &Partition, survivor: NodeId, lost: &[NodeId]) -> Partition {
    let mut elr = complete(before);
    if elr.iter().any(|id| !lost.contains(id)) {
        // The election would wait for them rather than choose a replica that has crashed.
        elr.retain(|id| !lost.contains(id));
    }
    let last = before.leader.or(before.last_known_leader);
    let candidates = [Some(survivor), last, elr.first().copied()];
    Partition {
        last_known_leader: candidates.into_iter().flatten().find(|id| elr.contains(id)),
        isr: Vec::new(),
        elr,
        leader: None,
        leader_epoch: before.leader_epoch + EPOCH_JUMP,
        partition_epoch: before.partition_epoch + EPOCH_JUMP,
        ..before.clone()
    }
}

impl Image {
    /// Every partition, with what is left of it without the nodes `lost`.
    pub(crate) fn survivals(
        &self,
        survivor: NodeId,
        lost: &[NodeId],
    ) -> Vec<(Arc<str>, PartitionIndex, Survival)> {
        let all = self.topics().flat_map(|topic| {
            let partitions = (0..).zip(&topic.partitions);
            partitions.map(|(index, it)| (topic.name.clone(), index, survival(it, survivor, lost)))
        });
        all.collect()
    }

    /// The first image of the next generation. Every broker is fenced until its next heartbeat.
    pub(crate) fn recovered(&self, survivor: NodeId, lost: &[NodeId]) -> Self {
        let mut image = self.clone();
        image.metadata_index += INDEX_JUMP;
        image.next_producer_id = (self.next_producer_id + PRODUCER_ID_JUMP).min(PRODUCER_IDS_END);
        for broker in Arc::make_mut(&mut image.brokers).values_mut() {
            broker.fenced = true;
        }
        for topic in self.topics() {
            // The lost quorum may have promoted it.
            let promoted_in = self.epoch_of_promotion(topic).unwrap_or(0);
            let topic = Arc::make_mut(image.topics.get_mut(&topic.id).expect("it is a clone"));
            for partition in &mut topic.partitions {
                let leader_epoch = partition.leader_epoch.max(promoted_in);
                let before = Partition { leader_epoch, ..Partition::clone(partition) };
                *partition = Arc::new(recovered(&before, survivor, lost));
            }
        }
        let epochs = image.partitions().map(|(topic, partition, state)| {
            (TopicPartition { topic_id: topic.id, partition }, state.leader_epoch)
        });
        for (partition, epoch) in epochs.collect::<Vec<_>>() {
            image.accept_loss(partition, epoch);
        }
        image
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_replicas_stay_electable_and_survivors_are_preferred() {
        // Node 1 recovers, 2 and 3 are lost, and 4 is no controller.
        let cases: [(&[NodeId], &[NodeId], _, &[NodeId], _); 4] = [
            (&[2, 1, 3], &[2, 1, 3], Survival::Here, &[1], 1),
            (&[2, 1, 4], &[2, 4], Survival::OnOtherBroker, &[4], 4),
            (&[2, 1, 3], &[2, 3], Survival::OutOfSync, &[2, 3], 2),
            (&[3, 2], &[3], Survival::OnlyOnOtherControllers, &[3], 3),
        ];
        for (replicas, isr, expected, elr, last) in cases {
            let before = Partition { isr: isr.to_vec(), ..Partition::new(replicas.to_vec()) };
            assert_eq!(survival(&before, 1, &[2, 3]), expected);
            let after = recovered(&before, 1, &[2, 3]);
            assert_eq!((&after.elr[..], after.last_known_leader), (elr, Some(last)));
            assert_eq!((after.problem(), after.leader), (None, None));
            assert!(after.leader_epoch >= EPOCH_JUMP);
        }
    }
}
