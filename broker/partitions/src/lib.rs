//! The partitions of this broker: their logs, the shards that own them, and the views for readers.
//!
//! Only a [`shard`] changes its partitions. It publishes a [`view`] of each, which any task can read
//! without involving the shard. The [`committer`] makes appended records durable on other threads,
//! through the journal or through the [`flusher`]'s fsyncs of segments.

pub mod candidacy;
pub mod case_guard;
pub mod committer;
pub mod flusher;
pub mod log_dirs;
pub mod loss_reports;
pub mod orphans;
pub mod problems;
pub mod producers;
pub mod reads;
pub mod refusals;
pub mod registry;
pub mod remote;
pub mod shard;
pub mod stable_offsets;
#[cfg(feature = "simulation")]
pub mod testing;
mod traffic;
pub mod unconfirmed;
pub mod view;

pub use tidemark_protocol::ids::GROUPS_TOPIC;
/// The internal topic of transactional ids and their transactions.
pub const TRANSACTIONS_TOPIC: &str = "__transactions";
