//! S10, unclean exclusion: once the controller knows that a broker restarted after an unclean
//! shutdown, that broker is in no ISR and leads nothing. It stays eligible only for topics with
//! `durability=disk`, and only if it has kept its disk. S2 checks the elections that follow.
//!
//! Also tracks which brokers lost data, for the other oracles.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{Image, IncarnationId, TopicDurability};
use tidemark_protocol::{BrokerEpoch, NodeId, TopicPartition};

use super::{Verdict, require};

/// The brokers that may have lost data.
#[derive(Clone, Debug, Default)]
pub struct Loss {
    /// Crashed and not registered since, so the controller may not know.
    unheard: BTreeSet<NodeId>,
    /// The process that runs on each node. A registration of a dead process may still be committed,
    /// which says nothing about how it ended.
    running: BTreeMap<NodeId, IncarnationId>,
    /// Replicas that may lack an unknown part.
    flagged: BTreeSet<(NodeId, TopicPartition)>,
    /// Epoch with which a broker that had crashed registered.
    unclean_epochs: BTreeMap<NodeId, BrokerEpoch>,
}

impl Loss {
    /// A process runs.
    pub fn started(&mut self, node: NodeId, incarnation: IncarnationId) {
        self.running.insert(node, incarnation);
    }

    /// The process ended without a clean shutdown.
    pub fn crashed(&mut self, node: NodeId) {
        self.running.remove(&node);
        self.unheard.insert(node);
    }

    /// The page cache, or the whole disk, may be lost.
    pub fn lost(&mut self, node: NodeId, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.crashed(node);
        self.flagged.extend(partitions.into_iter().map(|partition| (node, partition)));
    }

    /// One replica may lack records although its process continues.
    pub fn lost_replica(&mut self, node: NodeId, partition: TopicPartition) {
        self.flagged.insert((node, partition));
    }

    /// Whether this replica may lack something.
    pub fn is_flagged(&self, node: NodeId, partition: TopicPartition) -> bool {
        self.flagged.contains(&(node, partition))
    }

    /// Whether the node crashed and has not registered since.
    pub fn is_unheard(&self, node: NodeId) -> bool {
        self.unheard.contains(&node)
    }

    /// The replica has caught up, or was removed.
    pub fn forgive(&mut self, node: NodeId, partition: TopicPartition) {
        self.flagged.remove(&(node, partition));
    }

    /// Whether this process runs on the node now.
    pub(super) fn is_running(&self, node: NodeId, incarnation: IncarnationId) -> bool {
        self.running.get(&node) == Some(&incarnation)
    }

    /// The running broker has registered, so the controller knows of the crash.
    pub(super) fn registered(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        image: &Image,
        has_new_disk: bool,
    ) -> Verdict {
        if !self.unheard.remove(&node) {
            return Ok(());
        }
        self.unclean_epochs.insert(node, epoch);
        for topic in image.topics() {
            let has_lost = has_new_disk || topic.config.durability == TopicDurability::Memory;
            for (assigned, at) in topic.partitions.iter().zip(0..) {
                let is_in = assigned.isr.contains(&node)
                    || has_lost && assigned.elr.contains(&node)
                    || assigned.leader == Some(node);
                require(!is_in, "S10", || {
                    format!(
                        "node {node} was restarted uncleanly, and {}/{at} still has it: {assigned:?}",
                        topic.name
                    )
                })?;
            }
        }
        Ok(())
    }
}
