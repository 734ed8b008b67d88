//! Leaders by rack, and continuous balancing.
//!
//! The scenarios are in `tests/python/placement`.

use std::{env, process::Command};

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::{Mount, program},
    repository,
    tools::{check_script, python},
};

fn run(scenarios: &[&str]) -> Result<()> {
    let scripts = repository::root().join("tests/python");
    let script = python("placement/placement_suite.py", &["confluent-kafka==2.16.2"])?;
    let installed = script.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path =
        env::join_paths([installed.into(), scripts.join("bucket"), scripts.join("gateway")])?;
    // No move may fill a nearly full disk, so the nodes get a private file system with free space.
    let dir = tempfile::tempdir()?;
    let mount = Mount::Memory("size=4g".to_owned()).wrap(dir.path());
    let mut suite = Command::new(&mount[0]);
    suite.args(&mount[1..]).arg(script.get_program()).args(script.get_args());
    let broker = program("tidemarkd");
    suite.env("TMPDIR", dir.path());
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
