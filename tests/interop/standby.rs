//! A standby has the schemas, queues and users of its source, also after a fail-back. The scenarios are in
//! `tests/python/mirror/standby_state.py` and `fail_back.py`.

use std::{env, path::PathBuf};

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::program,
    repository::root,
    tools::{check_script, python},
};

fn run(scenario: &str) -> Result<()> {
    let (broker, mut script) = (program("tidemarkd"), python("mirror/standby_state.py", &[])?);
    script.env("PYTHONPATH", root().join("tests/python/bucket"));
    check_script(&script.arg(broker.parent().context("in a folder")?).arg(scenario).output()?)
}

#[test]
fn schemas_keep_their_ids_through_a_partial_promotion_a_failover_and_a_fail_back() -> Result<()> {
    run("schemas")
}

#[test]
fn a_registry_is_followed_through_its_rest_api_and_a_taken_id_blocks_the_promotion() -> Result<()> {
    run("registry")
}

#[test]
fn workers_continue_where_they_stopped_and_keep_the_progress_that_they_made_here() -> Result<()> {
    run("queues")
}

#[test]
fn users_are_copied_for_an_administrator_and_local_ones_stay() -> Result<()> {
    run("users")
}

#[test]
fn a_source_that_denies_the_check_of_its_controller_is_unconfirmed() -> Result<()> {
    run("restricted_users")
}

fn fail_back(scenario: &str) -> Result<()> {
    let mut script = python("mirror/fail_back.py", &["confluent-kafka==2.16.2"])?;
    let installed = script.get_envs().filter_map(|(_, path)| path.map(PathBuf::from));
    let paths = env::join_paths(installed.chain([root().join("tests/python/bucket")]))?;
    let programs = program("tidemarkd").with_file_name("");
    check_script(&script.env("PYTHONPATH", paths).arg(programs).arg(scenario).output()?)
}

#[test]
fn an_adoption_stops_at_records_that_the_source_lacks_and_every_command_says_so() -> Result<()> {
    fail_back("lost_records")
}

#[test]
fn a_fail_back_saves_a_transaction_that_only_the_former_primary_has_committed() -> Result<()> {
    fail_back("spanning_transaction")
}

#[test]
fn a_dry_run_lists_the_groups_and_schemas_that_only_the_former_primary_has() -> Result<()> {
    fail_back("deleted_state")
}

#[test]
fn a_forced_promotion_reports_the_problems_from_before_the_outage() -> Result<()> {
    fail_back("known_problems")
}

#[test]
fn users_and_acls_follow_the_source_again_after_an_adoption() -> Result<()> {
    fail_back("users")
}

#[test]
fn a_source_that_is_put_back_to_a_snapshot_stops_the_copy() -> Result<()> {
    fail_back("snapshot")
}
