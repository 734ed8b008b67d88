//! Golden-file tests. Each scenario in `tests/scenarios/` is a script of requests. The indented
//! lines under a request show the coordinator's records, responses and effects.
//! `TIDEMARK_SCENARIOS=update cargo test -p tidemark-coordinator scenarios::` rewrites the
//! indented lines; review the diff before you commit it.
//!
//! A line has the form `12ms verb name key=value ...`. After every line the log is replayed and
//! must give the same state.

mod classic;
mod groups;
mod offsets;
mod transactions;
mod words;

use std::{env, fmt::Write as _, fs, path::Path};

use words::Words;

/// Runs a scenario line by line.
trait Runner {
    /// Runs one line, and describes the records, responses and effects that it led to.
    fn run(&mut self, words: &Words<'_>) -> Vec<String>;
}

#[test]
fn group_scenarios() {
    check("groups", || Box::new(groups::Groups::new()));
}

#[test]
fn transaction_scenarios() {
    check("transactions", || Box::new(transactions::Transactions::new()));
}

fn check(folder: &str, runner: impl Fn() -> Box<dyn Runner>) {
    let update = env::var("TIDEMARK_SCENARIOS").is_ok_and(|value| value == "update");
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios").join(folder);
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "no scenarios found");
    for path in paths {
        let written = fs::read_to_string(&path).unwrap();
        let actual = transcribe(&written, &mut *runner());
        if update {
            fs::write(&path, actual).unwrap();
        } else {
            assert!(actual == written, "{} goes differently:\n{actual}", path.display());
        }
    }
}

/// The scenario with its actual results.
fn transcribe(scenario: &str, runner: &mut dyn Runner) -> String {
    let mut transcript = String::new();
    for line in scenario.lines().filter(|line| !line.starts_with("  ")) {
        writeln!(transcript, "{line}").unwrap();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        for event in runner.run(&Words::parse(line)) {
            writeln!(transcript, "  {event}").unwrap();
        }
    }
    transcript
}
