//! A Tidemark cluster as the standby of another. `.ci/long migration` mirrors a real Kafka.

mod cutover;

use std::{
    fs::{self, Permissions},
    ops::Range,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use serde_json::Value;
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    network::Kind,
    process::program,
    repository::root,
    tools::{check_script, python},
};

use crate::{
    bucket::{assert_holds, eventually, produce, records},
    deploy::assert_exposed,
};

/// Runs the clusters `east` and `west`, each of which has the other as a source.
fn with_pair(
    nodes: u32,
    test: impl FnOnce(&mut Cluster, &mut Cluster) -> Result<()>,
) -> Result<()> {
    let sources = tempfile::tempdir()?;
    let config = |nodes| {
        let dir = sources.path().display().to_string();
        ClusterConfig::nodes(nodes).network(Kind::Proxies).flag("sources-dir", &dir)
    };
    cluster::with(config(nodes), |east| {
        cluster::with(config(nodes), |west| {
            add_source(&sources, "east", east)?;
            add_source(&sources, "west", west)?;
            test(east, west)
        })
    })
}

fn add_source(dir: &TempDir, name: &str, cluster: &Cluster) -> Result<()> {
    let path = dir.path().join(format!("{name}.toml"));
    fs::write(&path, format!("bootstrap = {:?}", cluster.bootstrap()))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(0o600))?)
}

fn status(cli: &Cli) -> Value {
    let ran = cli.run(&["mirror", "status", "-o", "json"]);
    serde_json::from_str::<Value>(ran.text()).unwrap_or_default()["mirrors"][0].take()
}

fn await_last(cli: &Cli, topic: &str, offset: u64) -> Result<()> {
    let last = ["consume", topic, "--offset", &offset.to_string(), "-e", "-n", "1"];
    eventually("the copy", || Ok(cli.run(&last).text() == records(offset..offset + 1)))
}

fn await_problem(cli: &Cli, words: &str) -> Result<()> {
    eventually(words, || Ok(status(cli)["problems"].to_string().contains(words)))
}

fn all(cli: &Cli, topic: &str) -> String {
    cli.done(&["consume", topic, "-e", "--timeout", "1m"]).text().to_owned()
}

fn joined(ranges: &[Range<u64>]) -> String {
    ranges.iter().cloned().map(records).collect()
}

#[test]
fn a_standby_takes_over_through_failovers_and_hands_back() -> Result<()> {
    with_pair(3, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders", "-r", "3", "--set", "retention_bytes=1GiB"]);
        produce(&old, "orders", 0..1000);
        old.done(&["topic", "trim", "orders", "--before", "100", "--yes"]);
        old.done(&["consume", "orders", "--group", "billing", "-n", "400"]);
        new.done(&["mirror", "check", "east"]);
        new.run(&["topic", "describe", "orders"]).exits(3);
        new.done(&["mirror", "start", "east"]);
        await_last(&new, "orders", 999)?;
        new.pipe(&["produce", "orders"], b"early\n").exits_among(&[1, 2, 4]).says(&["mirror"]);
        eventually("the group offsets", || Ok(status(&new)["offsets_age_ms"].is_u64()))?;
        assert_exposed(west, "tidemark_mirror_")?;
        assert!(new.run(&["cluster", "health"]).text().contains("mirror east: 1 topic"));

        let leaders =
            [east.await_leader("orders", 0, None)?, west.await_leader("orders", 0, None)?];
        east.kill(leaders[0])?;
        west.kill(leaders[1])?;
        east.await_leader("orders", 0, Some(leaders[0]))?;
        produce(&old, "orders", 1000..1100);
        await_last(&new, "orders", 1099)?;
        new.done(&["mirror", "verify", "east"]);
        new.done(&["mirror", "promote", "east"]);
        assert_holds(&new, "orders", 100..1100);
        assert!(new.done(&["topic", "describe", "orders"]).text().contains("retention_bytes"));
        let next = ["consume", "orders", "--group", "billing", "-n", "1"];
        assert_eq!(new.done(&next).text(), records(500..501));

        // The promotion's barrier has taken offset 1100.
        produce(&new, "orders", 1101..1200);
        east.start_all()?;
        east.await_formed()?;
        old.run(&["mirror", "start", "west"]).exits(4);
        old.done(&["mirror", "start", "west", "--adopt"]);
        old.done(&["mirror", "promote", "west"]);
        assert_eq!(all(&old, "orders"), joined(&[100..1100, 1101..1200]));
        assert_eq!(old.done(&next).text(), records(501..502));
        Ok(())
    })
}

#[test]
fn a_forced_promotion_reports_its_loss_and_the_old_source_is_not_overwritten() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders"]);
        produce(&old, "orders", 0..100);
        new.done(&["mirror", "start", "east"]);
        await_last(&new, "orders", 99)?;
        west.kill(1)?;
        produce(&old, "orders", 100..110);
        east.kill(1)?;
        west.start_all()?;
        new.run(&["mirror", "promote", "east", "--timeout", "5s"]).exits_among(&[4, 5]);
        new.run(&["mirror", "promote", "east", "--force"]).exits(4);
        let forced = new.done(&["mirror", "promote", "east", "--force", "--yes"]);
        assert!(forced.text().contains("not copied: an unknown number"), "{}", forced.text());
        produce(&new, "orders", 101..200);

        east.start_all()?;
        old.done(&["mirror", "start", "west", "--adopt"]);
        await_problem(&old, "orders/0 has stopped")?;
        assert_holds(&old, "orders", 0..110);
        old.run(&["cluster", "health"]).exits(6);
        old.run(&["mirror", "verify", "west"]).exits(6);
        old.done(&["mirror", "resync", "west", "orders", "--yes"]);
        await_last(&old, "orders", 199)?;
        assert_eq!(all(&old, "orders"), joined(&[0..100, 101..200]));
        Ok(())
    })
}

#[test]
fn a_mirror_follows_new_topics_and_settings_and_keeps_a_topic_that_is_replaced() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        new.run(&["mirror", "start", "west"]).exits(4);
        new.run(&["mirror", "start", "north"]).exits(4);
        new.done(&["mirror", "start", "east", "--topics", "shop*", "--exclude", "*-scratch"]);
        old.done(&["topic", "create", "shop", "shop-log", "shop-scratch", "other"]);
        produce(&old, "shop", 0..10);
        await_last(&new, "shop", 9)?;
        old.done(&["topic", "alter", "shop-log", "--set", "cleanup_policy=compact"]);
        let described = || new.run(&["topic", "describe", "shop-log"]).text().to_owned();
        eventually("the setting", || Ok(described().contains("compact")))?;
        assert_eq!(new.done(&["topic", "list", "-o", "name"]).text(), "shop\nshop-log\n");
        new.run(&["topic", "trim", "shop", "--before", "5", "--yes"]).says(&["mirror"]);

        old.done(&["topic", "delete", "shop", "--yes"]);
        old.done(&["topic", "create", "shop"]);
        produce(&old, "shop", 50..70);
        await_problem(&new, "shop")?;
        new.done(&["mirror", "promote", "east", "--topics", "shop-log"]);
        new.done(&["mirror", "promote", "east", "--topics", "shop", "--force", "--yes"]);
        new.done(&["mirror", "delete", "east", "--yes"]);
        assert_holds(&new, "shop", 0..10);
        Ok(())
    })
}

#[test]
fn a_throttle_limits_the_copy() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders"]);
        for first in (0..4000).step_by(200) {
            produce(&old, "orders", first..first + 200);
        }
        let began = Instant::now();
        new.done(&["mirror", "start", "east", "--throttle", "1MB"]);
        await_last(&new, "orders", 3999)?;
        assert!(began.elapsed() > Duration::from_secs(2), "4 MB in {:?}", began.elapsed());
        new.done(&["mirror", "delete", "east", "--yes"]);
        new.run(&["topic", "describe", "orders"]).exits(3);
        Ok(())
    })
}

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
