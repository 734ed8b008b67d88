//! The feature level in a cluster of real nodes: when it rises, and what it leaves on their disks.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tidemark_client::AccessChanges;
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};
use tidemark_tests::cluster::{self, Cluster, ClusterConfig, TIMEOUT};

/// Uses a feature of level 3.
fn add_cidr_acl(cluster: &Cluster) -> Result<()> {
    let rule = Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Literal,
        name: "orders".to_owned(),
        user: "shop".to_owned(),
        host: "192.0.2.0/24".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let changes = AccessChanges { add_rules: vec![rule], ..AccessChanges::default() };
    cluster.ask(async |admin| Ok(admin.change_access(changes).await?.remove(0)?))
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
        let info = cluster.cli().done(&["cluster", "info", "-o", "json"]).json();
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
    cluster::with(ClusterConfig::apart(1, 2).flag("initial-feature-level", "1"), |cluster| {
        await_levels(cluster, 1, [Some(5); 3])?;
        cluster.kill(3)?;
        await_levels(cluster, 1, [Some(5), Some(5), None])?;
        let refused = add_cidr_acl(cluster).err().context("the level has risen")?.to_string();
        ensure!(refused.contains("broker 3 is down"), "{refused}");

        cluster.start_node(3)?;
        await_levels(cluster, 1, [Some(5); 3])?;
        add_cidr_acl(cluster)?;
        await_levels(cluster, 3, [Some(5); 3])?;
        await_format(cluster, 3)?;

        let health =
            |cluster: &Cluster| cluster.cli().done(&["cluster", "health", "--wait", "30s"]);
        health(cluster);
        cluster.kill(3)?;
        await_levels(cluster, 3, [Some(5), Some(5), None])?;
        ensure!(!cluster.cli().run(&["cluster", "upgrade", "--dry-run"]).is_done());
        let refused = cluster.ask(async |admin| Ok(admin.raise_feature_level(4).await?));
        let refused = refused.err().context("the level has risen")?.to_string();
        ensure!(refused.contains("broker 3 is down"), "{refused}");

        cluster.start_node(3)?;
        await_levels(cluster, 3, [Some(5); 3])?;
        let preview = cluster.cli().done(&["cluster", "upgrade", "--dry-run"]);
        ensure!(preview.text().contains("would rise from 3 to 5"), "{}", preview.text());
        ensure!(!cluster.cli().run(&["cluster", "upgrade"]).is_done(), "it needs consent");
        await_levels(cluster, 3, [Some(5); 3])?;
        cluster.cli().done(&["cluster", "upgrade", "--yes"]);
        await_levels(cluster, 5, [Some(5); 3])?;
        await_format(cluster, 5)?;
        ensure!(!health(cluster).text().contains("cluster upgrade"));
        Ok(())
    })
}

#[test]
fn a_new_cluster_has_the_latest_level_as_soon_as_it_is_ready() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.kill(3)?;
        add_cidr_acl(cluster)?;
        await_levels(cluster, 5, [Some(5), Some(5), None])
    })
}
