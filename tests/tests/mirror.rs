//! A Tidemark cluster as the standby of another. `.ci/long migration` mirrors a real Kafka.

mod blockers;
mod cutover;
mod fail_back;
mod slow_source;

use std::{
    fs::{self, Permissions},
    ops::Range,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

use anyhow::Result;
use serde_json::Value;
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    rigs::{
        bucket::{assert_holds, produce, records},
        monitoring::assert_exposed,
    },
    wait::eventually,
};

/// Runs the clusters `east` and `west`, each of which has the other as a source.
fn with_pair(
    nodes: u32,
    test: impl FnOnce(&mut Cluster, &mut Cluster) -> Result<()>,
) -> Result<()> {
    let sources = tempfile::tempdir()?;
    let config = |nodes| {
        let dir = sources.path().display().to_string();
        ClusterConfig::nodes(nodes).flag("sources-dir", &dir).flag("retention-interval", "1s")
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

/// The next record of a group that has an offset in `orders`. Reading it moves the group.
fn next_of(cli: &Cli, group: &str) -> String {
    cli.done(&["consume", "orders", "--group", group, "-n", "1"]).text().to_owned()
}

/// The offset of a group in the first partition that it has one for.
fn committed(cli: &Cli, group: &str) -> Option<u64> {
    let ran = cli.run(&["group", "lag", group, "-o", "json"]);
    serde_json::from_str::<Value>(ran.text()).ok()?["partitions"][0]["committed"].as_u64()
}

fn may_write(cli: &Cli, user: &str) -> bool {
    cli.run(&["user", "can", user, "write", "orders", "--token"]).text().starts_with("yes")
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
        new.pipe(&["produce", "orders", "--check"], b"early\n").exits(1).says(&["read-only"]);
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
fn a_forced_promotion_raises_an_offset_that_a_trim_has_overtaken() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders"]);
        produce(&old, "orders", 0..100);
        old.done(&["group", "seek", "trimming", "orders", "--to", "10", "--yes"]);
        old.done(&["group", "seek", "ahead", "orders", "--to", "70", "--yes"]);
        new.done(&["mirror", "start", "east"]);
        let offsets = || [committed(&new, "trimming"), committed(&new, "ahead")];
        eventually("the offsets", || Ok(offsets() == [Some(10), Some(70)]))?;
        // The source is lost before the mirror reads the commit that goes with this trim.
        old.done(&["topic", "trim", "orders", "--before", "40", "--yes"]);
        let first = || new.run(&["consume", "orders", "-e", "-n", "1"]).text().to_owned();
        eventually("the trim", || Ok(first() == records(40..41)))?;
        east.kill(1)?;

        let named = "which the promotion raises to it: \"trimming\"\n";
        new.run(&["mirror", "promote", "east", "--force"]).exits(4).says(&["\"trimming\""]);
        assert_eq!(offsets(), [Some(10), Some(70)]);
        let forced = new.done(&["mirror", "promote", "east", "--force", "--yes"]);
        assert!(forced.text().contains(named), "{}", forced.text());
        assert_eq!(offsets(), [Some(40), Some(70)]);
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
        old.done(&["topic", "alter", "shop-log", "--set", "cleanup_policy=compact", "--yes"]);
        let described = || new.run(&["topic", "describe", "shop-log"]).text().to_owned();
        eventually("the setting", || Ok(described().contains("compact")))?;
        old.done(&["topic", "alter", "shop-log", "--set", "copy_to_bucket=false", "--yes"]);
        eventually("the exclusion from the bucket", || Ok(described().contains("copy_to_bucket")))?;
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
