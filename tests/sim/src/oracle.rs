//! The safety and liveness properties, mostly one per file, numbered as in `tests/sim/README.md`.
//!
//! The oracles have a global view that no node has: all logs at once, everything ever committed,
//! and which node lost which data. After every step they check only what the step changed, which
//! keeps checks cheap, and they report a violation in one sentence. They never modify the
//! simulation.

#![expect(clippy::ref_option, unreachable_pub, reason = "oracles borrow fields of the model")]

mod appends;
mod atomicity;
mod bounds;
pub mod bucket;
mod candidate_completeness;
mod commit_immutable;
mod committed_offsets;
mod compaction;
mod crash_image;
mod damage;
pub mod deletions;
pub mod delivered;
mod epochs;
mod exactly_once;
mod generations;
mod group_deliveries;
mod group_fencing;
mod group_log;
pub mod health;
mod idempotence;
mod isr_cas;
mod last_copy;
mod leader_completeness;
mod levels;
pub mod liveness;
mod log_matching;
pub mod markers;
mod marks;
mod metadata;
mod metadata_matching;
mod min_isr_gate;
mod model;
mod no_loss;
mod placement;
mod producer_fencing;
mod quorum_superset;
mod raft;
mod recovery;
pub mod registry;
pub mod retention;
pub mod rights;
mod scan;
pub mod service;
mod single_leader;
mod stable_offset;
mod topic_defaults;
mod unclean_election;
mod unclean_exclusion;
mod verified;
pub mod waiting;
mod watermark;

use std::fmt;

pub use self::{
    appends::CommittedBatch,
    committed_offsets::CommittedOffsets,
    compaction::keeps_removals_us,
    crash_image::Recovered,
    exactly_once::{Copied, ExactlyOnce},
    generations::Generations,
    group_deliveries::GroupDeliveries,
    group_fencing::Claims,
    model::{CommittedLog, Mark, Model, Observed, ReplicaKey, ReplicaState},
    no_loss::Acknowledged,
    scan::{Roles, Scan},
    unclean_exclusion::Loss,
};

/// A property that did not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub property: &'static str,
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.property, self.text)
    }
}

/// The result of a check.
pub type Verdict = Result<(), Violation>;

/// A violation of this property.
pub fn violation(property: &'static str, text: impl Into<String>) -> Violation {
    Violation { property, text: text.into() }
}

/// Returns a violation of `property` unless `holds` is true.
pub(crate) fn require(
    holds: bool,
    property: &'static str,
    text: impl FnOnce() -> String,
) -> Verdict {
    if holds { Ok(()) } else { Err(violation(property, text())) }
}
