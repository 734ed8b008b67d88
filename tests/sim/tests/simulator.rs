//! Short simulator runs with the same faults as long ones, and a check that a seed is
//! deterministic. Long runs are not part of the regular tests: see `tests/sim/README.md`.

use std::{collections::BTreeSet, time::Duration};

use tidemark_sim::sim::{
    batch::Batch,
    run::{Options, RunKind, explain, keep_panics, run},
};

/// Without optimisation a seed takes twenty times as long as in `cargo sim`, so `.ci/long simulator` runs
/// the others.
const SEEDS: u64 = 3;
/// The timeout only turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_mins(20);
const OPTIONS: Options = Options {
    seconds: 12,
    verbosity: tidemark_sim::sim::trace::Verbosity::Hash,
    kind: RunKind::Random,
};

#[test]
fn short_runs_are_clean() {
    assert_clean(SEEDS, OPTIONS);
}

#[test]
fn short_runs_with_a_mirror_are_clean() {
    assert_clean(1, Options { kind: RunKind::Mirror, seconds: 5, ..OPTIONS });
}

#[test]
fn a_short_run_with_queues_is_clean() {
    assert_clean(1, Options { kind: RunKind::Queues, seconds: 8, ..OPTIONS });
}

#[test]
fn runs_with_a_lasting_fault_are_clean() {
    // The second has groups and transactions.
    assert_clean(2, Options { kind: RunKind::Lasting, ..OPTIONS });
}

#[test]
fn a_short_run_with_planned_changes_is_clean() {
    assert_clean(1, Options { kind: RunKind::Planned, seconds: 6, ..OPTIONS });
}

fn assert_clean(seeds: u64, options: Options) {
    keep_panics();
    let outcomes = Batch::new(0..seeds, None, TIMEOUT, move |seed| run(seed, &options));
    let outcomes: Vec<_> = outcomes.collect();
    assert_eq!(outcomes.len() as u64, seeds);
    let failed: Vec<_> =
        outcomes.into_iter().filter_map(|it| Some((it.seed, it.failed?))).collect();
    if let Some((seed, first)) = failed.first() {
        let explained = explain(*seed, first, &options);
        let failed: Vec<_> = failed.iter().map(|(seed, _)| seed).collect();
        // The hook of `keep_panics` would swallow the message.
        drop(std::panic::take_hook());
        panic!("{explained}\nseeds that fail: {failed:?}");
    }
}

#[test]
fn a_seed_is_deterministic() {
    let options = Options { seconds: 6, ..OPTIONS };
    // Seed 8 has a bucket.
    let hashes = [8, 1_000_003].map(|seed| {
        let (first, second) = (run(seed, &options), run(seed, &options));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed} ran differently");
        assert_eq!(first.figures, second.figures);
        first.trace_hash
    });
    assert_eq!(BTreeSet::from(hashes).len(), hashes.len(), "two seeds produced the same run");
}
