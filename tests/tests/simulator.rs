//! Short runs of the simulator, each with the faults of a long one, and that a seed is a run. The
//! long ones are not for every test run: see `docs/simulator.md`.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
};

use tidemark_tests::sim::run::{Options, explain, keep_panics, run};

/// Without optimisation a seed takes twenty times as long as in `cargo sim`.
const SEEDS: u64 = 24;
const OPTIONS: Options =
    Options { seconds: 12, verbosity: tidemark_tests::sim::trace::Verbosity::Hash };

#[test]
fn short_runs_are_clean() {
    keep_panics();
    let next = AtomicU64::new(0);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let failed: Vec<u64> = std::thread::scope(|scope| {
        let worker = || {
            let mut failed = Vec::new();
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= SEEDS {
                    return failed;
                }
                if run(seed, &OPTIONS).failed.is_some() {
                    failed.push(seed);
                }
            }
        };
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().expect("a run catches panics"))
            .collect()
    });
    if let Some(seed) = failed.first() {
        let explained = explain(*seed, &OPTIONS);
        // The hook of `keep_panics` would swallow the message.
        drop(std::panic::take_hook());
        panic!("{explained}\nseeds that fail: {failed:?}");
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let options = Options { seconds: 6, ..OPTIONS };
    let hashes = [3, 7, 1_000_003].map(|seed| {
        let (first, second) = (run(seed, &options), run(seed, &options));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed} ran differently");
        assert_eq!(first.figures, second.figures);
        first.trace_hash
    });
    assert_eq!(BTreeSet::from(hashes).len(), hashes.len(), "two seeds are one run");
}
