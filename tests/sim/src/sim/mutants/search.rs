//! Runs the seeds of a mutant until one detects it.
//!
//! A seed detects a mutant if it fails in a way that the table expects, and is clean without the
//! mutant. The result does not depend on the number of threads or on the speed of the machine.

use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{Mutex, MutexGuard},
    thread,
};

use tidemark_tidy::mutants::{Mutant, Scenario};

use crate::sim::{bucket::has_bucket, shape::has_damage};

/// One run of the simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trial<'a> {
    /// The flag of a scenario that gives the seed another meaning.
    pub flag: Option<&'static str>,
    pub seed: u64,
    /// `None` in a control run.
    pub mutant: Option<&'a str>,
}

/// How a trial failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// See [`crate::sim::run::Failed::kind`]. It is `crash` if the process gave no verdict.
    pub kind: String,
    pub text: String,
}

/// What the seeds of one mutant have shown.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Finding {
    /// How many seeds were tried, up to the detection if there is one.
    tried: usize,
    /// The first seed that detects the mutant, and its report.
    detection: Option<(u64, String)>,
    /// The seeds that fail only with the mutant but not as expected, by the kind of failure.
    unexpected: BTreeMap<String, Vec<u64>>,
}

impl Finding {
    pub fn is_detected(&self) -> bool {
        self.detection.is_some()
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tried = self.tried;
        match &self.detection {
            Some((seed, text)) => write!(out, "found after {tried} seeds, at seed {seed}: {text}")?,
            None => write!(out, "not found in {tried} seeds")?,
        }
        for (kind, seeds) in &self.unexpected {
            write!(out, "; unexpected {kind} in {} seeds, first at {}", seeds.len(), seeds[0])?;
        }
        Ok(())
    }
}

/// Tests mutants one after another. `run` performs a trial.
pub struct Search<R> {
    run: R,
    threads: usize,
    /// The results of the control runs, which all mutants share.
    controls: Mutex<BTreeMap<Trial<'static>, Option<Failure>>>,
}

impl<R: Fn(Trial<'_>) -> Option<Failure> + Sync> Search<R> {
    pub fn new(threads: usize, run: R) -> Self {
        Self { run, threads, controls: Mutex::default() }
    }

    /// Tries the seeds of the mutant's scenario: those in `range`, or else those of its budget.
    pub fn find(&self, mutant: &Mutant, range: Option<Range<u64>>) -> Finding {
        let budget = if range.is_some() { usize::MAX } else { mutant.budget };
        let seeds = range.unwrap_or(0..u64::MAX).filter(|seed| match mutant.scenario {
            Scenario::Bucket => has_bucket(*seed),
            Scenario::Damage => has_damage(*seed),
            Scenario::Any | Scenario::Mirror | Scenario::Queues => true,
        });
        // A detection takes the remaining seeds away.
        let (remaining, results) = (Mutex::new(Some(seeds.take(budget))), Mutex::default());
        let next = || lock(&remaining).as_mut()?.next();
        let is_expected = |failure: &Failure| mutant.expected.contains(&failure.kind);
        let work = || {
            while let Some(seed) = next() {
                let failure = self.caused_failure(mutant, seed);
                if failure.as_ref().is_some_and(is_expected) {
                    *lock(&remaining) = None;
                }
                BTreeMap::insert(&mut lock(&results), seed, failure);
            }
        };
        thread::scope(|scope| {
            for _ in 0..self.threads {
                scope.spawn(work);
            }
        });
        let mut finding = Finding::default();
        for (seed, failure) in std::mem::take(&mut *lock(&results)) {
            finding.tried += 1;
            let Some(failure) = failure else { continue };
            if is_expected(&failure) {
                finding.detection = Some((seed, failure.text));
                break;
            }
            finding.unexpected.entry(failure.kind).or_default().push(seed);
        }
        finding
    }

    /// The trials that have failed without any mutant.
    pub fn failed_controls(&self) -> Vec<(Trial<'static>, Failure)> {
        let controls = lock(&self.controls);
        controls.iter().filter_map(|(trial, failure)| Some((*trial, failure.clone()?))).collect()
    }

    /// How a seed fails with the mutant, unless it also fails without.
    fn caused_failure(&self, mutant: &Mutant, seed: u64) -> Option<Failure> {
        let flag = match mutant.scenario {
            Scenario::Mirror => Some("--mirror"),
            Scenario::Queues => Some("--queues"),
            Scenario::Any | Scenario::Bucket | Scenario::Damage => None,
        };
        let control = Trial { flag, seed, mutant: None };
        let known = lock(&self.controls).get(&control).cloned();
        let without = known.unwrap_or_else(|| (self.run)(control));
        let is_clean = without.is_none();
        lock(&self.controls).insert(control, without);
        if is_clean { (self.run)(Trial { flag, seed, mutant: Some(&mutant.name) }) } else { None }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutant(scenario: Scenario, budget: usize) -> Mutant {
        Mutant { name: "bug".to_owned(), scenario, budget, expected: vec!["S1".to_owned()] }
    }

    fn failure(kind: &str) -> Option<Failure> {
        Some(Failure { kind: kind.to_owned(), text: format!("{kind} is violated") })
    }

    /// Seed 0 hangs with the mutant, seed 1 always fails, and the seeds from 3 on detect it.
    fn run(trial: Trial<'_>) -> Option<Failure> {
        match (trial.seed, trial.mutant) {
            (0, Some(_)) => failure("hang"),
            (1, _) | (3.., Some(_)) => failure("S1"),
            _ => None,
        }
    }

    #[test]
    fn only_an_expected_failure_of_a_clean_seed_is_a_detection() {
        for threads in [1, 4] {
            let search = Search::new(threads, run);
            assert_eq!(
                search.find(&mutant(Scenario::Any, 10), None).to_string(),
                "found after 4 seeds, at seed 3: S1 is violated; unexpected hang in 1 seeds, first at 0"
            );
            let failed: Vec<_> = search.failed_controls().iter().map(|it| it.0.seed).collect();
            assert_eq!(failed, [1]);
        }
    }

    #[test]
    fn the_budget_counts_the_seeds_of_the_scenario_unless_a_range_replaces_it() {
        let search = Search::new(1, run);
        assert!(!search.find(&mutant(Scenario::Any, 3), None).is_detected());
        assert!(search.find(&mutant(Scenario::Bucket, 3), None).is_detected());
        assert!(search.find(&mutant(Scenario::Any, 3), Some(0..4)).is_detected());
    }

    #[test]
    fn each_control_runs_once() {
        let controls = Mutex::new(Vec::new());
        let search = Search::new(1, |trial: Trial<'_>| {
            lock(&controls).extend(trial.mutant.is_none().then_some((trial.flag, trial.seed)));
            None
        });
        for scenario in [Scenario::Any, Scenario::Mirror, Scenario::Any, Scenario::Mirror] {
            search.find(&mutant(scenario, 1), None);
        }
        assert_eq!(*lock(&controls), [(None, 0), (Some("--mirror"), 0)]);
    }
}
