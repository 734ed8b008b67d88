//! The settings of a group coordinator.

use super::assignor::Assignor;
use crate::limits::GROUPS_MAX;

/// Settings of a group coordinator. The defaults are those of the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    pub session_timeout_ms: u64,
    pub heartbeat_interval_ms: u64,
    /// Heartbeat interval while a member has not reached its target assignment.
    pub reconcile_interval_ms: u64,
    /// Longest rebalance timeout that a member may ask for.
    pub rebalance_timeout_ms_max: u32,
    pub members_max: usize,
    /// Most groups of one coordinator.
    pub groups_max: usize,
    /// For groups whose members have no preference.
    pub assignor: Assignor,
    /// How long the offsets of a group are kept after its last member left. `None`: until their
    /// topic is deleted.
    pub offset_retention_ms: Option<u64>,
    /// How long an idle transactional producer is remembered.
    pub producer_retention_ms: u64,
    /// How long a new classic group waits for more members before its first generation.
    pub initial_rebalance_delay_ms: u64,
    /// Shortest and longest session timeout that a classic member may ask for.
    pub classic_session_timeout_ms: (u32, u32),
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 3_000,
            reconcile_interval_ms: 200,
            rebalance_timeout_ms_max: 24 * 60 * 60 * 1000,
            members_max: 5_000,
            groups_max: GROUPS_MAX,
            assignor: Assignor::Sticky,
            offset_retention_ms: None,
            producer_retention_ms: 7 * 24 * 60 * 60 * 1000,
            initial_rebalance_delay_ms: 1_000,
            classic_session_timeout_ms: (6_000, 1_800_000),
        }
    }
}
