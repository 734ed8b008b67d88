//! Consumer groups, committed offsets, transactions and the schema registry, as pure state machines
//! over a replicated log.
//!
//! A coordinator is a function from a request to records and a response. The records go into the
//! coordinator's partition of an internal compacted topic. The broker holds the response until
//! everything appended so far is committed. Replaying the records rebuilds the state. What the
//! coordinator knows beyond its log (sessions, waiting requests, timers) is soft state: losing it
//! costs time, never safety.
//!
//! **Uncommitted state.** A coordinator decides on state that includes appended but uncommitted
//! records. [`Decision::replies`] wait for the commit, so no client sees a state that could still
//! be lost. When an append fails, or another broker becomes the leader, the broker drops the whole
//! coordinator and answers the waiting requests with `NotCoordinator`. The next coordinator loads
//! the log. There is no rollback.
//!
//! **Compaction.** The state is the last record of every key and nothing else. A compacted log
//! therefore loads to the same state as a complete one, in whatever order the keys come.
//!
//! The crate reads no clock, file, socket or random source. It serves nothing before its log is
//! loaded without a contradiction.
//!
//! Reading order: [`record`], [`decision`], [`topics`], [`groups`], [`transactions`],
//! [`producer_state`], [`registry`].

pub mod deadlines;
pub mod decision;
pub mod groups;
pub mod limits;
pub mod memory;
pub mod pattern;
pub mod producer_ids;
pub mod producer_state;
pub mod record;
pub mod registry;
pub mod topics;
pub mod transactions;

pub use decision::{Decision, Now, Token};
pub use groups::{GroupConfig, GroupCoordinator, GroupLoader};
pub use pattern::Pattern;
pub use producer_ids::ProducerIds;
pub use producer_state::ProducerStates;
pub use record::{LoadError, Record};
pub use registry::{RegistryCoordinator, RegistryLoader};
pub use topics::{Topic, Topics};
pub use transactions::{TransactionConfig, TransactionCoordinator, TransactionLoader};

/// Identity of a producer. The controller hands ids to brokers in blocks. Never negative.
pub type ProducerId = i64;
/// Generation of a producer under its id. Never negative.
pub type ProducerEpoch = i16;
