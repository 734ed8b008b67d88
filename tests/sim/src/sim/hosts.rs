//! The IP addresses of nodes, and a DNS that may be out of date. Clients need neither.

use std::collections::BTreeMap;

use tidemark_broker::simulation::FIRST_IP;
use tidemark_protocol::NodeId;

/// Stands for an address at which no node listens.
const NO_NODE: NodeId = 0;
/// The first address for renumbered nodes. It is above all node ids.
const FIRST_FRESH: u32 = 100;

/// Maps nodes to IP addresses, which are plain numbers. Initially a node's address and its DNS
/// entry both equal its id.
#[derive(Debug, Default)]
pub struct Hosts {
    moved: BTreeMap<NodeId, u32>,
    dns: BTreeMap<NodeId, u32>,
    fresh: u32,
}

impl Hosts {
    pub fn ip(&self, node: NodeId) -> u32 {
        self.moved.get(&node).copied().unwrap_or(node)
    }

    /// The node that listens at the target of `Output::Dial`.
    pub fn resolve(&self, target: u32) -> NodeId {
        let by_name = || self.dns.get(&target).copied().unwrap_or(target);
        let ip = target.checked_sub(FIRST_IP).unwrap_or_else(by_name);
        match self.moved.iter().find(|(_, at)| **at == ip) {
            Some((node, _)) => *node,
            None if ip < FIRST_FRESH && !self.moved.contains_key(&ip) => ip,
            None => NO_NODE,
        }
    }

    /// Gives a node an unused address, or that of `other` in exchange for its own.
    pub fn renumber(&mut self, node: NodeId, other: Option<NodeId>) {
        self.fresh += 1;
        let (old, new) = (self.ip(node), other.map_or(FIRST_FRESH + self.fresh, |it| self.ip(it)));
        self.moved.insert(node, new);
        self.moved.extend(other.map(|other| (other, old)));
    }

    pub fn update_dns(&mut self, node: NodeId) {
        self.dns.insert(node, self.ip(node));
    }
}
