//! Cluster administration (brokers, reassignments, elections, the controller quorum) and requests
//! between nodes.

pub(crate) mod balancing;
pub(crate) mod change_broker;
pub(crate) mod describe_broker;
pub(crate) mod describe_damage;
pub(crate) mod describe_history;
pub(crate) mod describe_log_dirs;
pub(crate) mod describe_node;
pub(crate) mod describe_replicas;
pub(crate) mod elect_leaders;
pub(crate) mod health;
pub(crate) mod internode;
pub(crate) mod plan_moves;
pub(crate) mod quorum;
pub(crate) mod raise_level;
pub(crate) mod reassign_partitions;
pub(crate) mod topic_defaults;
