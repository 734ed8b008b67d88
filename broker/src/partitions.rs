//! The partitions of this broker: their logs, the shards that own them, and the views for readers.
//!
//! Only a [`shard`] changes its partitions. It publishes a [`view`] of each, which any task can read
//! without involving the shard. [`committer`] and [`flusher`] make appended records durable on other
//! threads, through the journal or through an fsync of the segment.

pub(crate) mod bypass;
pub(crate) mod candidacy;
pub(crate) mod case_guard;
pub(crate) mod committer;
pub(crate) mod flusher;
#[cfg(test)]
pub(crate) mod kept;
pub(crate) mod log_dirs;
pub(crate) mod loss_reports;
pub(crate) mod orphans;
pub(crate) mod problems;
pub(crate) mod producers;
pub(crate) mod reads;
pub(crate) mod refusals;
pub(crate) mod registry;
pub(crate) mod remote;
pub(crate) mod shard;
pub(crate) mod stable_offsets;
mod traffic;
pub(crate) mod unconfirmed;
pub(crate) mod view;

/// The internal topic of groups, their members and their offsets.
pub(crate) const GROUPS_TOPIC: &str = "__groups";
/// The internal topic of transactional ids and their transactions.
pub(crate) const TRANSACTIONS_TOPIC: &str = "__transactions";
