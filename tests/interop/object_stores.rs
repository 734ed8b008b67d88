//! Brokers and Kafka clients with an S3 server, moto, behind a proxy that injects faults.
//!
//! The scenarios are in `tests/python/bucket`. `.ci/long bucket` runs them against the other stores.

use anyhow::Result;
use tidemark_tests::rigs::scripts::run_bucket_suite;

#[test]
fn a_broker_backs_up_offloads_reads_and_restores() -> Result<()> {
    run_bucket_suite("moto", "round-trip", &[])
}

#[test]
fn faults_of_the_bucket_are_reported_and_lose_nothing() -> Result<()> {
    run_bucket_suite("moto", "faults", &[])
}

#[test]
fn a_backlog_is_uploaded_in_portions_that_a_slow_link_can_carry() -> Result<()> {
    run_bucket_suite("google-double", "backlog", &[])
}
