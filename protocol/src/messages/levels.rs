//! The cluster's feature level, and the levels that its nodes support.

use serde::{Deserialize, Serialize};

use crate::{NodeId, TimestampMs};

/// Feature levels, as the active controller knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeatureLevels {
    /// The level that every node must support. A release that supports it can be downgraded to.
    pub cluster: u8,
    /// Every registered broker and every member of the quorum, by id.
    pub nodes: Vec<NodeLevel>,
    /// Whether the level rises only on request.
    #[serde(default)]
    pub is_pinned: bool,
    /// About when the level rises by itself. `None`: that is not scheduled.
    #[serde(default)]
    pub rises_at_ms: Option<TimestampMs>,
}

impl FeatureLevels {
    pub fn new(cluster: u8, nodes: Vec<NodeLevel>) -> Self {
        Self { cluster, nodes, is_pinned: false, rises_at_ms: None }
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
///
/// Any broker answers. It requires the ACL `alter cluster`, and fails while a node is down or does
/// not support the level.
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

/// Sets or removes the pin that keeps the cluster's feature level from rising by itself.
///
/// Any broker answers. It requires the ACL `alter cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PinLevelRequest {
    pub is_pinned: bool,
    pub timeout_ms: u32,
}

impl PinLevelRequest {
    pub fn new(is_pinned: bool, timeout_ms: u32) -> Self {
        Self { is_pinned, timeout_ms }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PinLevelResponse {
    /// The cluster's level.
    pub level: u8,
}

impl PinLevelResponse {
    pub fn new(level: u8) -> Self {
        Self { level }
    }
}
