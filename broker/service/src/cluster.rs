//! Cluster administration (brokers, reassignments, elections, the controller quorum) and requests
//! between nodes.

pub mod balancing;
pub mod change_broker;
pub mod describe;
pub mod elect_leaders;
pub mod health;
pub mod internode;
pub mod moves;
pub mod quorum;
pub mod raise_level;
pub mod topic_defaults;
