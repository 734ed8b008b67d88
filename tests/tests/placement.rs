//! Leaders by rack, and continuous balancing.
//!
//! The scenarios are in `tests/python/placement`.

use std::env;

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::program,
    repository,
    tools::{check_script, python},
};

fn run(scenarios: &[&str]) -> Result<()> {
    let scripts = repository::root().join("tests/python");
    let mut suite = python("placement/placement_suite.py", &["confluent-kafka==2.16.2"])?;
    let installed = suite.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path =
        env::join_paths([installed.into(), scripts.join("bucket"), scripts.join("gateway")])?;
    let broker = program("tidemarkd");
    suite.env("PYTHONPATH", path).arg(broker.parent().context("in a folder")?).args(scenarios);
    check_script(&suite.output()?)
}

#[test]
fn leaders_leave_a_preferred_rack_that_is_down_and_return() -> Result<()> {
    run(&["preferred_rack"])
}

#[test]
fn a_restore_keeps_the_preferred_racks_only_if_one_exists() -> Result<()> {
    run(&["restored"])
}

#[test]
fn a_fourth_broker_fills_by_itself_under_load() -> Result<()> {
    run(&["new_broker"])
}
