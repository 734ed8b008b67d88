//! The schema registry and the HTTP and gRPC API, with third-party clients.
//!
//! The scenarios are in `tests/python/gateway`. `.ci/long serializers` runs those for other languages.

use std::{env, fs};

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::program,
    repository,
    tools::{check_script, python},
};

fn run(scenarios: &[&str]) -> Result<()> {
    let scripts = repository::root().join("tests/python");
    let packages = fs::read_to_string(scripts.join("gateway/requirements.txt"))?;
    let mut suite = python("gateway/gateway_suite.py", &packages.lines().collect::<Vec<_>>())?;
    let installed = suite.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path = env::join_paths([installed, scripts.join("bucket").as_os_str()])?;
    let broker = program("tidemarkd");
    suite.env("PYTHONPATH", path).arg(broker.parent().context("in a folder")?).args(scenarios);
    check_script(&suite.output()?)
}

#[test]
fn the_registry_keeps_its_contract_and_is_taken_over_with_its_ids() -> Result<()> {
    run(&["routes"])
}

#[test]
fn a_permanent_deletion_does_not_fail_concurrent_registry_requests() -> Result<()> {
    run(&["deletions"])
}

#[test]
fn records_are_encoded_decoded_and_validated_by_schema() -> Result<()> {
    run(&["readable"])
}

#[test]
fn requests_of_connectors_and_other_registries_are_handled_or_refused() -> Result<()> {
    run(&["cases", "proxy"])
}

#[test]
fn writers_and_readers_agree_on_generated_protobuf_schemas() -> Result<()> {
    run(&["generated"])
}

#[test]
fn serializers_work_on_a_secured_cluster_while_a_node_dies() -> Result<()> {
    run(&["python"])
}

#[test]
fn curl_grpcio_and_a_browser_produce_and_consume() -> Result<()> {
    tidemark_tests::tools::require_chromium()?;
    run(&["records", "browser"])
}

#[test]
fn a_starting_node_lets_a_browser_retry_its_stream() -> Result<()> {
    run(&["starting"])
}

#[test]
fn every_protocol_applies_the_same_acls() -> Result<()> {
    run(&["rights"])
}

#[test]
fn a_new_host_acl_separates_the_addresses_of_its_users_only() -> Result<()> {
    run(&["hosts"])
}

#[test]
fn oversized_and_recursive_input_is_refused_in_bounded_memory() -> Result<()> {
    run(&["limits"])
}

#[test]
fn retries_are_written_once_and_streams_resume_when_leaders_are_killed() -> Result<()> {
    run(&["failover"])
}
