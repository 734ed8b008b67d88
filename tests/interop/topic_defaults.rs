//! Cluster-wide topic defaults, and Kafka's config and group requests.
//!
//! The scenarios are in `tests/python/configs`.

use std::env;

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::program,
    repository,
    tools::{check_script, python},
};

fn run(scenarios: &[&str]) -> Result<()> {
    let scripts = repository::root().join("tests/python");
    let mut suite = python("configs/configs_suite.py", &["confluent-kafka==2.16.2"])?;
    let installed = suite.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path =
        env::join_paths([installed.into(), scripts.join("bucket"), scripts.join("gateway")])?;
    let broker = program("tidemarkd");
    suite.env("PYTHONPATH", path).arg(broker.parent().context("in a folder")?).args(scenarios);
    check_script(&suite.output()?)
}

#[test]
fn defaults_are_set_by_kafkas_requests_and_by_the_command_line() -> Result<()> {
    run(&["dynamic", "dead_letters", "permissions"])
}

#[test]
fn batches_of_16_mb_are_replicated_and_read_while_leaders_die() -> Result<()> {
    run(&["large_batches"])
}

#[test]
fn configured_defaults_change_when_all_brokers_agree() -> Result<()> {
    run(&["configured"])
}

#[test]
fn restored_mirrored_and_copied_topics_keep_their_settings() -> Result<()> {
    run(&["restored", "mirrored", "copied"])
}

#[test]
fn unusual_requests_get_kafkas_responses() -> Result<()> {
    run(&["heartbeats", "classic_joins", "invalid_names", "oldest_acls"])
}

#[test]
fn alter_configs_replaces_everything_but_read_only_settings() -> Result<()> {
    run(&["replaced_settings", "reported_settings"])
}
