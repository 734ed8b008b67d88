//! The queue commands with workers that are signalled, frozen and restarted.

use std::env;

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::program,
    repository,
    tools::{check_script, python},
};

/// Runs a suite of `tests/python/queues/queue_commands.py`.
fn run_suite(name: &str) -> Result<()> {
    let (scripts, broker) = (repository::root().join("tests/python"), program("tidemarkd"));
    let mut suite = python("queues/queue_commands.py", &[])?;
    suite.env("PYTHONPATH", env::join_paths([scripts.join("bucket"), scripts.join("gateway")])?);
    check_script(&suite.arg(broker.parent().context("in a folder")?).arg(name).output()?)
}

#[test]
fn a_letter_is_redriven_once_and_stays_pending_until_then() -> Result<()> {
    run_suite("redrives")
}

#[test]
fn a_redrive_requires_read_on_the_topics_of_the_group() -> Result<()> {
    run_suite("rights")
}

#[test]
fn a_worker_handles_signals_and_reports_each_jobs_outcome() -> Result<()> {
    run_suite("workers")
}

#[test]
fn settings_and_commands_that_would_lose_or_repeat_jobs_are_refused_or_warned_of() -> Result<()> {
    run_suite("settings")
}

#[test]
fn runs_of_a_job_never_overlap_in_a_rolling_restart() -> Result<()> {
    run_suite("restart")
}
