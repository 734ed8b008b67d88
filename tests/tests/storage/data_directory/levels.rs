//! The feature level in a cluster of real nodes: when it rises, and what it leaves on their disks.

use std::{
    fs, thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    process::{BrokerConfig, Log},
    rigs::released::{read, unpack},
};

const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

fn info(cli: &Cli) -> Value {
    cli.done(&["cluster", "info", "-o", "json"]).json()
}

fn health(cli: &Cli) -> String {
    cli.done(&["cluster", "health", "--wait", "30s"]).text().to_owned()
}

fn eventually(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !holds()? {
        ensure!(Instant::now() < deadline, "{what}: timed out after {TIMEOUT:?}");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn await_levels(cluster: &Cluster, level: u8, supported: [Option<u8>; 3]) -> Result<()> {
    let nodes = (1..).zip(supported).map(|(node, level)| json!({ "node": node, "level": level }));
    let nodes: Vec<_> = nodes.collect();
    eventually("the levels in `cluster info`", || {
        let info = info(&cluster.cli());
        Ok(info["feature_level"] == level && info["supported_levels"] == json!(nodes))
    })
}

fn await_format(cluster: &Cluster, version: u8) -> Result<()> {
    cluster.ids().into_iter().try_for_each(|node| {
        let format = cluster.files(node)?.join("format");
        eventually("the format version", || Ok(fs::read(&format)?[4..6] == [0, version]))
    })
}

#[test]
fn the_level_rises_only_while_all_nodes_are_up_and_marks_their_directories() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 2).flag("initial-feature-level", "5"), |cluster| {
        await_levels(cluster, 5, [Some(6); 3])?;
        await_format(cluster, 5)?;
        cluster.kill(3)?;
        await_levels(cluster, 5, [Some(6), Some(6), None])?;
        ensure!(!cluster.cli().run(&["cluster", "upgrade", "--dry-run"]).is_done());
        let refused = cluster.ask(async |admin| Ok(admin.raise_feature_level(6).await?));
        let refused = refused.err().context("the level has risen")?.to_string();
        ensure!(refused.contains("broker 3 is down"), "{refused}");

        cluster.start_node(3)?;
        await_levels(cluster, 5, [Some(6); 3])?;
        let preview = cluster.cli().done(&["cluster", "upgrade", "--dry-run"]);
        ensure!(preview.text().contains("would rise from 5 to 6"), "{}", preview.text());
        ensure!(!cluster.cli().run(&["cluster", "upgrade"]).is_done(), "it needs consent");
        await_levels(cluster, 5, [Some(6); 3])?;
        cluster.cli().done(&["cluster", "upgrade", "--yes"]);
        await_levels(cluster, 6, [Some(6); 3])?;
        await_format(cluster, 6)?;
        ensure!(!health(&cluster.cli()).contains("cluster upgrade"));
        Ok(())
    })
}

#[test]
fn the_date_and_the_pin_survive_restarts() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(&dir.path().join("data"))?.flag("initial-feature-level", "5");
    let rises_at_ms = |cli: &Cli| info(cli)["feature_level_rises_at_ms"].as_i64();
    let now_ms = i64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
    for _ in 0..2 {
        let broker = config.start()?;
        let cli = Cli::new(&broker);
        let at_ms = rises_at_ms(&cli).context("no raise is scheduled")?;
        ensure!((7 * DAY_MS..8 * DAY_MS).contains(&(at_ms - now_ms)), "{at_ms}");
        let report = health(&cli);
        ensure!(report.contains("rises from 5 to 6 on 20"), "{report}");
        ensure!(broker.metric("tidemark_feature_level")? == Some(5.0));
        broker.kill()?;
    }

    let broker = config.start()?;
    Cli::new(&broker).done(&["cluster", "upgrade", "--pin"]);
    let broker = broker.kill()?.start()?;
    let cli = Cli::new(&broker);
    ensure!(info(&cli)["feature_level_pinned"] == true && rises_at_ms(&cli).is_none());
    let report = health(&cli);
    ensure!(report.contains("cluster upgrade --unpin"), "{report}");
    cli.done(&["cluster", "upgrade", "--unpin"]);
    eventually("a new countdown", || Ok(rises_at_ms(&cli).is_some()))
}

#[test]
fn an_initial_level_below_the_minimum_is_ignored() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(&dir.path().join("data"))?.flag("initial-feature-level", "3");
    let broker = config.start()?;
    ensure!(info(&Cli::new(&broker))["feature_level"] == 6);
    ensure!(broker.log().contains("ignoring initial_feature_level=3"), "{}", broker.log());
    Ok(())
}

#[test]
fn the_raise_withholds_topic_defaults_that_would_delete_records() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = unpack(1, dir.path())?;
    // No topic of the fixture limits its size.
    let config = config.flag("topic-defaults", "retention_bytes=1,max_batch_bytes=2MiB");
    let in_effect = |cli: &Cli, name: &str| -> Result<Value> {
        let shown = cli.done(&["cluster", "defaults", "-o", "json"]).json();
        let mut defaults = shown["defaults"].as_array().context("defaults")?.iter();
        Ok(defaults.find(|it| it["name"] == name).context("the default")?["value"].clone())
    };
    for _ in 0..2 {
        let broker = config.start()?;
        let cli = Cli::new(&broker);
        ensure!(info(&cli)["feature_level"] == 5);
        ensure!(in_effect(&cli, "max_batch_bytes")? == "2097152");
        ensure!(in_effect(&cli, "retention_bytes")? == "unlimited");
        ensure!(read(&cli, &["orders"]).len() == 2_000);
        let report = health(&cli);
        ensure!(report.contains("`tidemark cluster defaults --set retention_bytes=1`"), "{report}");
        broker.kill()?;
    }
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    ensure!(!cli.run(&["cluster", "defaults", "--set", "retention_bytes=1"]).is_done());
    cli.done(&["cluster", "defaults", "--set", "retention_bytes=1", "--yes"]);
    ensure!(in_effect(&cli, "retention_bytes")? == "1");
    ensure!(!health(&cli).contains("withheld"));
    Ok(())
}

/// A rollback can follow the raise at once, and bring back any configuration.
#[test]
fn the_raise_itself_overrides_the_settings_that_can_delete_records() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = unpack(1, dir.path())?.start()?;
    let shown = Cli::new(&broker).done(&["cluster", "defaults", "-o", "json"]).json();
    let mut defaults = shown["defaults"].as_array().context("defaults")?.iter();
    ensure!(
        defaults.any(|it| it["name"] == "retention_ms" && it["source"] == "dynamic"),
        "{shown}"
    );
    Ok(())
}

#[test]
fn health_names_the_controller_for_which_a_new_cluster_waits() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let started = BrokerConfig::new(&dir.path().join("1"))?;
    let missing = BrokerConfig::new(&dir.path().join("2"))?.listen;
    let controllers = format!("1@{},2@{missing}", started.listen);
    let config = started.flag("node-id", "1").flag("controllers", &controllers);
    let broker = config.spawn(Log::default())?;
    let cli = Cli::new(&broker);
    let waiting = format!("waiting for all controllers: node 2 at {missing}");
    eventually("the missing node, without a hint about logins", || {
        let report = cli.run(&["cluster", "health"]).describe();
        Ok(report.contains(&waiting) && !report.contains("--login"))
    })
}

/// At its first start, node 3 has wrong addresses of the others. It responds to them, but cannot reach them.
#[test]
fn a_new_cluster_reaches_the_latest_level_after_a_failed_first_start() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let node = |id: u32| BrokerConfig::new(&dir.path().join(id.to_string()));
    let nodes = [node(1)?, node(2)?, node(3)?];
    let unused = [node(4)?, node(5)?];
    let list = |all: [&BrokerConfig; 3]| {
        let entries = (1..).zip(all).map(|(id, it)| format!("{id}@{}", it.listen));
        entries.collect::<Vec<_>>().join(",")
    };
    let right = list([&nodes[0], &nodes[1], &nodes[2]]);
    let wrong = list([&unused[0], &unused[1], &nodes[2]]);
    let bucket = dir.path().join("bucket");
    fs::create_dir(&bucket)?;
    let spawn = |index: usize, controllers: &str| {
        let config = nodes[index].clone().flag("node-id", &(index + 1).to_string());
        let config = config.flag("bucket-url", &format!("file://{}", bucket.display()));
        config.flag("controllers", controllers).spawn(Log::default())
    };

    let first = [spawn(0, &right)?, spawn(1, &right)?, spawn(2, &wrong)?];
    eventually("the wait for node 3", || {
        Ok(first.iter().any(|it| it.log().contains("waiting for controller 3")))
    })?;
    for broker in first {
        broker.kill()?;
    }
    let mut brokers = [spawn(0, &right)?, spawn(1, &right)?, spawn(2, &right)?];
    brokers.iter_mut().try_for_each(|broker| broker.await_ready(TIMEOUT))?;
    let cli = Cli::new(&brokers[0]);
    ensure!(info(&cli)["feature_level"] == 6);
    let report = health(&cli) + &cli.run(&["bucket", "status"]).describe();
    ensure!(!report.contains("bucket_offload_when_full"), "it counts as upgraded: {report}");
    Ok(())
}
