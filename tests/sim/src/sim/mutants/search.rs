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

use tidemark_tidy::mutants::Mutant;

use crate::sim::shape::Selection;

/// One run of the simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trial<'a> {
    /// The flag of a scenario that gives the seed another meaning.
    pub flag: Option<&'static str>,
    pub seed: u64,
    pub seconds: u64,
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
    /// How many seeds of the scenario there are up to the detection, or else how many were tried.
    tried: usize,
    /// The seed that detects the mutant, and its report.
    detection: Option<(u64, String)>,
    /// The seeds that fail only with the mutant but not as expected, by the kind of failure.
    unexpected: BTreeMap<String, Vec<u64>>,
}

impl Finding {
    /// The seed that has detected the mutant.
    pub fn seed(&self) -> Option<u64> {
        self.detection.as_ref().map(|(seed, _)| *seed)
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

/// The runs in which a mutant is looked for.
#[derive(Debug)]
pub struct Scenario {
    flag: Option<&'static str>,
    selection: Selection,
}

impl Scenario {
    pub fn of(mutant: &Mutant) -> Result<Self, String> {
        let (flag, features) = match mutant.scenario.as_str() {
            "mirror" => (Some("--mirror"), "any"),
            "lasting" => (Some("--lasting"), "any"),
            "planned" => (Some("--planned"), "any"),
            "queues" => (Some("--queues"), "any"),
            features => (None, features),
        };
        let selection = features.parse().map_err(|error| format!("{}: {error}", mutant.name))?;
        Ok(Self { flag, selection })
    }
}

/// Where the search for one mutant differs from its row in the table.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// These seeds replace those of the budget.
    pub seeds: Option<Range<u64>>,
    /// The seed that detected the mutant last time. It is tried first, if it is among the seeds.
    pub likely: Option<u64>,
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

    /// Tries the seeds of the mutant's scenario.
    pub fn find(&self, mutant: &Mutant, scenario: &Scenario, limits: Limits) -> Finding {
        let budget = if limits.seeds.is_some() { usize::MAX } else { mutant.budget };
        let seeds = limits.seeds.unwrap_or(0..u64::MAX);
        let seeds = seeds.filter(|seed| scenario.selection.matches(*seed)).take(budget);
        let caused_failure = |seed| {
            let control =
                Trial { flag: scenario.flag, seed, seconds: mutant.seconds, mutant: None };
            self.caused_failure(&mutant.name, control)
        };
        let is_expected = |failure: &Failure| mutant.expected.contains(&failure.kind);
        if let Some(likely) = limits.likely
            && let Some(before) = seeds.clone().position(|seed| seed == likely)
            && let Some(failure) = caused_failure(likely).filter(is_expected)
        {
            let detection = Some((likely, failure.text));
            return Finding { tried: before + 1, detection, ..Finding::default() };
        }
        // A detection takes the remaining seeds away.
        let (remaining, results) = (Mutex::new(Some(seeds)), Mutex::default());
        let next = || lock(&remaining).as_mut()?.next();
        let work = || {
            while let Some(seed) = next() {
                let failure = caused_failure(seed);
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
    fn caused_failure(&self, mutant: &str, control: Trial<'static>) -> Option<Failure> {
        let failure = (self.run)(Trial { mutant: Some(mutant), ..control })?;
        let known = lock(&self.controls).get(&control).cloned();
        let without = known.unwrap_or_else(|| (self.run)(control));
        let is_clean = without.is_none();
        lock(&self.controls).insert(control, without);
        is_clean.then_some(failure)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find<R>(search: &Search<R>, scenario: &str, budget: usize, limits: Limits) -> Finding
    where
        R: Fn(Trial<'_>) -> Option<Failure> + Sync,
    {
        let (name, scenario, expected) = ("bug".into(), scenario.into(), vec!["S1".into()]);
        let mutant = Mutant { name, scenario, seconds: 12, budget, expected };
        search.find(&mutant, &Scenario::of(&mutant).unwrap(), limits)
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
                find(&search, "any", 10, Limits::default()).to_string(),
                "found after 4 seeds, at seed 3: S1 is violated; unexpected hang in 1 seeds, first at 0"
            );
            let failed: Vec<_> = search.failed_controls().iter().map(|it| it.0.seed).collect();
            assert_eq!(failed, [1]);
        }
    }

    #[test]
    fn the_budget_counts_the_seeds_of_the_scenario_unless_a_range_replaces_it() {
        let search = Search::new(1, run);
        assert_eq!(find(&search, "any", 3, Limits::default()).seed(), None);
        assert_eq!(find(&search, "bucket", 3, Limits::default()).seed(), Some(5));
        let limits = Limits { seeds: Some(0..4), likely: None };
        assert_eq!(find(&search, "any", 3, limits).seed(), Some(3));
    }

    #[test]
    fn the_likely_seed_counts_only_within_the_budget() {
        let search = Search::new(1, run);
        let likely = |seed| Limits { seeds: None, likely: Some(seed) };
        assert_eq!(find(&search, "any", 10, likely(7)).seed(), Some(7));
        assert_eq!(find(&search, "any", 10, likely(2)).seed(), Some(3));
        assert_eq!(find(&search, "any", 3, likely(7)).seed(), None);
    }

    #[test]
    fn each_control_runs_once() {
        let controls = Mutex::new(Vec::new());
        let search = Search::new(1, |trial: Trial<'_>| {
            lock(&controls).extend(trial.mutant.is_none().then_some((trial.flag, trial.seed)));
            trial.mutant.and(failure("S1"))
        });
        for scenario in ["any", "mirror", "any", "mirror"] {
            find(&search, scenario, 1, Limits::default());
        }
        assert_eq!(*lock(&controls), [(None, 0), (Some("--mirror"), 0)]);
    }

    #[test]
    fn the_table_has_only_scenarios_that_occur() {
        for mutant in tidemark_tidy::mutants::table() {
            Scenario::of(&mutant).unwrap();
        }
    }
}
