//! The cluster's feature level, and the levels that its nodes support.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// Feature levels, as the active controller knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeatureLevels {
    /// The level that every node must support. A release that supports it can be downgraded to.
    pub cluster: u8,
    /// Every registered broker and every member of the quorum, by id.
    pub nodes: Vec<NodeLevel>,
}

impl FeatureLevels {
    pub fn new(cluster: u8, nodes: Vec<NodeLevel>) -> Self {
        Self { cluster, nodes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeLevel {
    pub node: NodeId,
    /// The highest level that the node supports. `None`: it is down, or has not reported yet.
    pub supported: Option<u8>,
}

impl NodeLevel {
    pub fn new(node: NodeId, supported: Option<u8>) -> Self {
        Self { node, supported }
    }
}

/// Raises the cluster's feature level, unless it is that high already. This cannot be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RaiseLevelRequest {
    pub level: u8,
    pub timeout_ms: u32,
}

impl RaiseLevelRequest {
    pub fn new(level: u8, timeout_ms: u32) -> Self {
        Self { level, timeout_ms }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RaiseLevelResponse {
    /// The cluster's level afterwards.
    pub level: u8,
}

impl RaiseLevelResponse {
    pub fn new(level: u8) -> Self {
        Self { level }
    }
}
