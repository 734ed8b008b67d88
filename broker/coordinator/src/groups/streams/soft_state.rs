//! What the coordinator knows of a Streams group beyond its log.

use std::collections::BTreeMap;

use tidemark_protocol::kafka::streams::{Status, TopicInfo};

#[derive(Clone, Debug, Default)]
pub(in crate::groups) struct StreamsSoftState {
    /// Why the group is not ready, and some of its missing internal topics.
    pub(super) problem: Option<(Status, Vec<TopicInfo>)>,
    /// Identifies the members' endpoints with their partitions. `None` after a change.
    pub(super) endpoints_epoch: Option<i32>,
    /// The group's settings as of the last heartbeat, for assignments that a timer starts.
    pub(super) standby_replicas: Option<u32>,
    pub(super) assignment_interval_ms: Option<u64>,
    /// When each member that has not confirmed its assignment is asked to report its tasks.
    pub(in crate::groups) reports_due_ms: BTreeMap<String, u64>,
}
