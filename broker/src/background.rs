//! A broker's background tasks: applying its assignments, staying registered, and maintaining its
//! logs.

pub(crate) mod assignments;
pub(crate) mod balancer;
pub(crate) mod compactor;
pub(crate) mod damage_watch;
pub(crate) mod deleted_files;
pub(crate) mod directory_version;
pub(crate) mod journal;
pub(crate) mod leader_handoff;
pub(crate) mod listeners;
pub(crate) mod log_clock;
pub(crate) mod maintenance;
pub(crate) mod monitor;
pub(crate) mod move_verifier;
pub(crate) mod quorum_repair;
mod reachability;
pub(crate) mod read_replica;
pub(crate) mod readiness;
pub(crate) mod registration;
pub(crate) mod repair;
pub(crate) mod roles;
pub(crate) mod scrubber;
pub(crate) mod topic_defaults;
