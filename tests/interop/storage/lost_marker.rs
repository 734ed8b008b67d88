//! Logs whose end is lost or corrupt: their transactions, and their return to the ISR.

use std::env;

use anyhow::{Context, Result};
use tidemark_tests::{
    process::program,
    repository::root,
    tools::{check_script, python},
};

#[test]
fn a_lost_abort_marker_commits_nothing_that_was_aborted() -> Result<()> {
    run("faults/lost_marker.py")
}

#[test]
fn a_follower_rejoins_although_corruption_hides_where_it_diverges() -> Result<()> {
    run("faults/hidden_divergence.py")
}

fn run(script: &str) -> Result<()> {
    let mut script = python(script, &["confluent-kafka==2.16.2"])?;
    let installed = script.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path = env::join_paths([installed.into(), root().join("tests/python/bucket")])?;
    script.env("PYTHONPATH", path);
    check_script(&script.arg(program("tidemarkd").parent().context("in a folder")?).output()?)
}
