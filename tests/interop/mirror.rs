//! Mirrors through a relay that hides request versions, holds fetches back and counts bytes.

use anyhow::{Context as _, Result};
use tidemark_tests::{
    process::program,
    repository::root,
    tools::{check_script, python},
};

/// Runs a scenario of `tests/python/mirror/protocol.py`, which has a relay in front of the source.
fn through_relay(scenario: &str) -> Result<()> {
    let (broker, mut script) = (program("tidemarkd"), python("mirror/protocol.py", &[])?);
    script.env("PYTHONPATH", root().join("tests/python/bucket"));
    check_script(&script.arg(broker.parent().context("in a folder")?).arg(scenario).output()?)
}

#[test]
fn the_oldest_versions_suffice_and_commands_outlive_the_bootstrap_broker() -> Result<()> {
    through_relay("oldest")
}

#[test]
fn a_topic_without_an_id_that_is_created_again_is_not_appended_to_its_copy() -> Result<()> {
    through_relay("recreated")
}

#[test]
fn a_topic_without_an_id_that_is_replaced_by_one_of_its_length_is_not_promoted() -> Result<()> {
    through_relay("recreated_alike")
}

#[test]
fn a_promotion_waits_for_the_trims_of_the_source() -> Result<()> {
    through_relay("trimmed")
}

#[test]
fn verify_skips_records_that_the_source_deletes_meanwhile() -> Result<()> {
    through_relay("trimmed_during_verify")
}

#[test]
fn verify_waits_for_the_quota_of_the_source() -> Result<()> {
    through_relay("quota")
}

#[test]
fn a_first_copy_may_take_longer_than_the_source_keeps_tombstones() -> Result<()> {
    through_relay("compacted")
}

#[test]
fn jobs_that_may_be_repeated_block_a_promotion_until_their_start_is_chosen() -> Result<()> {
    through_relay("repeated_jobs")
}
