//! Brokers and Kafka clients with an S3 server, moto, behind a proxy that injects faults.
//!
//! The scenarios are in `tests/python/bucket`. `.ci/long bucket` runs them against the other stores.

use std::{iter, process::Command};

use anyhow::{Context as _, Result, ensure};
use tidemark_tests::{
    cli::Cli,
    process::{BrokerConfig, program},
    repository,
    tools::{check_script, java, python},
};

const PACKAGES: &[&str] =
    &["confluent-kafka==2.16.2", "moto[s3]==5.2.7", "flask==3.1.3", "flask-cors==6.0.5"];

#[expect(clippy::print_stdout, reason = "the measured recovery point and restore time")]
fn run(scenario: &str, options: &[&str]) -> Result<()> {
    let broker = program("tidemarkd");
    let mut suite = python("bucket/suite.py", PACKAGES)?;
    suite.arg(broker.parent().context("in a folder")?).args(["moto", scenario]).args(options);
    let output = suite.output()?;
    check_script(&output)?;
    print!("{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

#[test]
fn a_broker_backs_up_offloads_reads_and_restores() -> Result<()> {
    run("round-trip", &[])
}

#[test]
fn a_cluster_that_is_wiped_under_load_is_restored_to_its_recovery_point() -> Result<()> {
    run("disaster", &[])
}

#[test]
fn consumers_cross_from_a_slow_bucket_to_the_disk_while_leaders_are_killed() -> Result<()> {
    let java = java("tiered")?;
    let words = iter::once(java.get_program()).chain(java.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    run("boundary", &["--java", &serde_json::to_string(&words)?])
}

#[test]
fn faults_of_the_bucket_are_reported_and_lose_nothing() -> Result<()> {
    run("faults", &[])
}

/// `tests/data/bucket-1.tar.gz` has a chapter, a trimmed log with an aborted transaction, a restored
/// topic, a compacted one, a group, ACLs and a quota.
#[test]
fn a_bucket_of_format_1_is_verified_read_and_restored() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = repository::root().join("tests/data/bucket-1.tar.gz");
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status()?;
    ensure!(status.success(), "tar cannot unpack the bucket");
    let url = format!("file://{}/bucket", dir.path().display());
    let broker = BrokerConfig::new(&dir.path().join("data"))?.flag("bucket-url", &url).start()?;
    let cli = Cli::new(&broker);
    cli.done(&["bucket", "verify", &url, "--deep"]);
    cli.done(&["cluster", "restore", "--yes", "--timeout", "50s"]);
    let orders = "1b 2c 6d 7e 9f ";
    for (topic, records) in [("orders", orders), ("copy", orders), ("profiles", "0a 1b 2c 6d 7e ")]
    {
        let read = cli.done(&["consume", topic, "-e", "--read-committed", "-f", "%o%v "]);
        assert_eq!(read.text(), records, "{topic}");
    }
    let rest = ["consume", "orders", "-e", "--group", "billing", "-f", "%v"];
    assert_eq!(cli.done(&rest).text(), "def");
    ensure!(cli.done(&["quota", "list"]).text().contains("shop"));
    Ok(())
}
