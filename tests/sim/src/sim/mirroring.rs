//! Runs with two clusters, of which one mirrors the other. They check M1 to M15 of `tests/sim/README.md`.
//!
//! An operator's script writes to the source and promotes the copy, while faults hit both clusters.

pub(super) mod calls;
mod consumer;
mod ledger;
mod outages;
mod outdated;
pub(super) mod pair;
mod script;
mod state;
mod survivor;
mod workload;

use self::pair::Pair;
use super::{
    run::{Failed, Options, Outcome, caught},
    timers::Timers,
    trace::Trace,
};

/// Runs one seed. Even ones end with a planned promotion, and odd ones with a forced one. In half of
/// each, both clusters have a bucket and tiered topics.
pub(super) fn run(seed: u64, options: &Options, timers: Timers) -> Outcome {
    let mut pair = Pair::new(2, seed, Trace::new(options.verbosity), timers);
    if seed % 4 >= 2 {
        pair.add_bucket();
    }
    let failed: Option<Failed> =
        caught(|| script::migrate(&mut pair, options.seconds, seed.is_multiple_of(2)));
    pair.outcome(seed, failed)
}
