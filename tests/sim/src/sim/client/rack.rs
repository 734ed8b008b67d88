//! Follower reads: which replica a consumer with a rack fetches from. Most nodes have their own rack.

use std::collections::BTreeMap;

use tidemark_protocol::{NodeId, TopicPartition};

use crate::sim::core::Core;

/// This many of a thousand consumers and readers have a rack.
const RACKS_PER_MILLE: u64 = 500;
/// This many of a thousand of their fetches go to the node in their rack without a redirect,
/// whether or not it is in sync. The native client does the same when its metadata is stale.
const TRIES_PER_MILLE: u64 = 250;

/// The rack of a node.
pub fn rack_name(node: NodeId) -> String {
    format!("rack-{node}")
}

/// A consumer's rack. The default has none, and reads from leaders.
#[derive(Debug, Default)]
pub(super) struct Rack {
    /// The node whose rack the client is in.
    near: Option<NodeId>,
    /// The replica to fetch each partition from. Unlike real clients, this one stays with a replica
    /// until it gets an error, so a follower that keeps consumers without serving them fails the
    /// liveness checks.
    preferred: BTreeMap<TopicPartition, NodeId>,
}

impl Rack {
    pub(super) fn draw(nodes: &[NodeId], core: &mut Core) -> Self {
        let near = core.chance(RACKS_PER_MILLE).then(|| *core.random.pick(nodes));
        Self { near, preferred: BTreeMap::new() }
    }

    pub(super) fn name(&self) -> Option<String> {
        self.near.map(rack_name)
    }

    pub(super) fn source(&self, partition: TopicPartition, leader: NodeId) -> NodeId {
        self.preferred.get(&partition).copied().unwrap_or(leader)
    }

    /// The node for the next fetch of a partition.
    pub(super) fn choose(
        &mut self,
        partition: TopicPartition,
        leader: NodeId,
        core: &mut Core,
    ) -> NodeId {
        if let Some(near) = self.near.filter(|_| core.chance(TRIES_PER_MILLE)) {
            self.preferred.insert(partition, near);
        }
        let source = self.source(partition, leader);
        if source != leader {
            core.figures.operation("fetch sent to a follower");
        }
        source
    }

    /// Follows the redirect of a response, if it has one.
    pub(super) fn redirect(&mut self, partition: TopicPartition, to: Option<NodeId>) {
        self.preferred.extend(to.map(|to| (partition, to)));
    }

    /// Sends the partition's next fetch to the leader.
    pub(super) fn failed(&mut self, partition: TopicPartition) {
        self.preferred.remove(&partition);
    }
}
