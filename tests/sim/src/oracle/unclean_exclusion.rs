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
    /// Nodes that have crashed and not registered since, so the controller may not know of the
    /// crash.
    unheard: BTreeSet<NodeId>,
    /// The process that runs on each node. A registration of a dead process may still be committed,
    /// which says nothing about how it ended.
    running: BTreeMap<NodeId, IncarnationId>,
    /// Replicas that may have lost records.
    flagged: BTreeSet<(NodeId, TopicPartition)>,
    /// The epoch with which each broker registered after its last crash.
    unclean_epochs: BTreeMap<NodeId, BrokerEpoch>,
}

impl Loss {
    /// Records the start of a process.
    pub fn started(&mut self, node: NodeId, incarnation: IncarnationId) {
        self.running.insert(node, incarnation);
    }

    /// Records that a process ended without a clean shutdown.
    pub fn crashed(&mut self, node: NodeId) {
        self.running.remove(&node);
        self.unheard.insert(node);
    }

    /// Records a crash that may have lost the page cache or the whole disk.
    pub fn lost(&mut self, node: NodeId, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.crashed(node);
        self.flagged.extend(partitions.into_iter().map(|partition| (node, partition)));
    }

    /// Records that one replica may have lost records although its process continues.
    pub fn lost_replica(&mut self, node: NodeId, partition: TopicPartition) {
        self.flagged.insert((node, partition));
    }

    /// Whether this replica may have lost records.
    pub fn is_flagged(&self, node: NodeId, partition: TopicPartition) -> bool {
        self.flagged.contains(&(node, partition))
    }

    /// Whether the node crashed and has not registered since.
    pub fn has_unreported_crash(&self, node: NodeId) -> bool {
        self.unheard.contains(&node)
    }

    /// Records that a replica has caught up or was removed.
    pub fn clear_loss(&mut self, node: NodeId, partition: TopicPartition) {
        self.flagged.remove(&(node, partition));
    }

    /// Whether this process runs on the node now.
    pub(super) fn is_running(&self, node: NodeId, incarnation: IncarnationId) -> bool {
        self.running.get(&node) == Some(&incarnation)
    }

    /// Called when a running broker registers. If it had crashed, checks that the controller has
    /// removed it from all ISRs.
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
