//! Cluster administration (brokers, reassignments, elections, the controller quorum) and requests
//! between nodes.

pub mod balancing;
pub mod change_broker;
pub mod describe_broker;
pub mod describe_damage;
pub mod describe_history;
pub mod describe_log_dirs;
pub mod describe_node;
pub mod describe_replicas;
pub mod elect_leaders;
pub mod health;
pub mod internode;
pub mod plan_moves;
pub mod quorum;
pub mod raise_level;
pub mod reassign_partitions;
pub mod topic_defaults;
