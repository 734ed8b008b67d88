//! Admin APIs: topics, configs, brokers, reassignments, the controller quorum, and quotas.

pub(super) mod broker_configs;
pub(super) mod cluster;
pub(super) mod configs;
pub(super) mod create_topics;
mod default_configs;
pub(super) mod elections;
pub(super) mod features;
pub(super) mod log_dirs;
pub(super) mod quorum;
pub(super) mod quotas;
pub(super) mod reassignments;
pub(super) mod topic_batch;
pub(super) mod topic_configs;
pub(super) mod topic_partitions;
pub(super) mod topics;
