//! Runs many seeds in parallel, and detects a seed that hangs.

use std::{
    collections::BTreeMap,
    num::NonZero,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use super::run::{Failed, Outcome};

/// The given number of threads, or else one per processor.
pub fn threads_or_default(threads: Option<NonZero<usize>>) -> usize {
    threads.or_else(|| thread::available_parallelism().ok()).map_or(1, NonZero::get)
}

/// Runs seeds, each on its own thread, and yields their outcomes as they finish.
pub struct Batch<S> {
    seeds: S,
    threads: usize,
    timeout: Duration,
    run: Arc<dyn Fn(u64) -> Outcome + Send + Sync>,
    /// The deadline of each running seed.
    running: BTreeMap<u64, Instant>,
    ended: (mpsc::Sender<Outcome>, mpsc::Receiver<Outcome>),
}

impl<S: Iterator<Item = u64>> Batch<S> {
    /// A seed that takes longer than `timeout` of real time fails as [`Failed::Hung`]. Its thread
    /// cannot be stopped, so it runs until the process exits.
    ///
    /// `threads` defaults to one per processor.
    pub fn new(
        seeds: S,
        threads: Option<NonZero<usize>>,
        timeout: Duration,
        run: impl Fn(u64) -> Outcome + Send + Sync + 'static,
    ) -> Self {
        let threads = threads_or_default(threads);
        let (run, running, ended) = (Arc::new(run), BTreeMap::new(), mpsc::channel());
        Self { seeds, threads, timeout, run, running, ended }
    }
}

impl<S: Iterator<Item = u64>> Iterator for Batch<S> {
    type Item = Outcome;

    fn next(&mut self) -> Option<Outcome> {
        for seed in self.seeds.by_ref().take(self.threads - self.running.len()) {
            self.running.insert(seed, Instant::now() + self.timeout);
            let (run, ended) = (Arc::clone(&self.run), self.ended.0.clone());
            // An error means that the caller wants no more outcomes.
            thread::spawn(move || ended.send(run(seed)).is_ok());
        }
        loop {
            let (&oldest, deadline) = self.running.iter().min_by_key(|(_, deadline)| **deadline)?;
            let left = deadline.saturating_duration_since(Instant::now());
            let hung = |_| Outcome::unfinished(oldest, Failed::Hung(self.timeout));
            let outcome = self.ended.1.recv_timeout(left).unwrap_or_else(hung);
            // A seed that has already been reported as hung may still finish.
            if self.running.remove(&outcome.seed).is_some() {
                return Some(outcome);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_seed_that_never_ends_fails_and_the_next_one_runs() {
        let (timeout, never) = (Duration::from_millis(10), Barrier::new(3));
        let run = move |seed| {
            never.wait();
            unreachable!("seed {seed} is one of two, and the barrier waits for three")
        };
        let batch = Batch::new(4..6, NonZero::new(1), timeout, run);
        let failed: Vec<_> = batch.map(|outcome| (outcome.seed, outcome.failed)).collect();
        assert_eq!(failed, [4, 5].map(|seed| (seed, Some(Failed::Hung(timeout)))));
    }
}
