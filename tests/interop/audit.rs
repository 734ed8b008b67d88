//! The audit log. The scenarios are in `tests/python/audit`.

use std::{env, fs};

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::program,
    repository,
    tools::{check_script, python},
};

fn run(scenario: &str) -> Result<()> {
    let scripts = repository::root().join("tests/python");
    let packages = fs::read_to_string(scripts.join("gateway/requirements.txt"))?;
    let mut suite = python("audit/audit_suite.py", &packages.lines().collect::<Vec<_>>())?;
    let installed = suite.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path = [installed.into(), scripts.join("bucket"), scripts.join("gateway"), scripts];
    let broker = program("tidemarkd");
    suite.env("PYTHONPATH", env::join_paths(path)?);
    check_script(&suite.arg(broker.parent().context("in a folder")?).arg(scenario).output()?)
}

#[test]
fn every_administrative_request_of_every_protocol_leaves_an_event() -> Result<()> {
    run("walk")
}

#[test]
fn events_name_the_real_caller_and_only_administrators_read_them() -> Result<()> {
    run("callers")
}

#[test]
fn no_client_changes_the_topic_and_floods_are_counted() -> Result<()> {
    run("protection")?;
    run("busy_consumer")
}

#[test]
fn upgrades_crashes_and_retention_are_reported_as_gaps() -> Result<()> {
    run("restarts")?;
    run("corruption")?;
    run("late_event")?;
    run("disabled")
}

#[test]
fn a_stalled_log_delays_no_request() -> Result<()> {
    run("stalled_log")
}

#[test]
fn events_survive_drains_and_the_loss_of_a_majority() -> Result<()> {
    run("cluster")
}
