//! Keeps this node a member of its cluster: registered, reachable, current, and described truly in
//! the metadata.

pub mod directory_version;
pub mod listeners;
pub mod minimum_level;
pub mod quorum_repair;
pub(crate) mod reachability;
pub mod readiness;
pub mod registration;
pub mod security_transition;
pub mod topic_defaults;
