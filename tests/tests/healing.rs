//! What a cluster repairs by itself: a voter that lost its disk, a quorum and internal topics from
//! before it grew, and the replicas of a broker that stays dead.

use anyhow::{Result, ensure};
use tidemark_protocol::messages::MetadataResponse;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig, TIMEOUT},
    http,
    wait::eventually,
    workload::verdict::verify,
};

use crate::{
    addresses::{start_together, three_nodes},
    runbooks::{TOPIC, begin},
};

#[test]
fn voters_that_lose_their_disks_one_after_the_other_are_replaced() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, 3)?;
        for id in cluster.ids() {
            cluster.kill(id)?;
            cluster.wipe(id)?;
            cluster.start_all()?;
            // A rolling restart waits for nothing more than this.
            cluster.await_caught_up(id)?;
            cluster.await_in_sync(TOPIC)?;
            workload.await_progress(TIMEOUT)?;
        }
        ensure!(cluster.voters()? == cluster.ids(), "only {:?} vote", cluster.voters()?);
        verify(cluster, workload, TOPIC).map(drop)
    })
}

#[test]
fn a_controller_without_its_vote_is_ready_but_not_caught_up() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.cli().done(&["cluster", "remove-controller", "3", "--yes"]);
        cluster.terminate(3)?;
        cluster.start_all()?;
        cluster.await_health(3, None)?;
        // Until the node's replica of the audit topic is in sync, the probe reports that instead.
        eventually("the missing vote", || {
            let probe = http::get(cluster.broker(3)?.http_address(), "/health/caught-up")?;
            ensure!(probe.status == 503, "{}", probe.body);
            Ok(probe.body.contains("vote"))
        })?;
        let address = cluster.addresses(3)?.advertised.to_string();
        let health = cluster.cli().run(&["cluster", "health"]);
        let cure = format!("`tidemark cluster add-controller 3 {address}`");
        ensure!(health.exits(6).text().contains(&cure), "{}", health.text());
        cluster.cli().done(&["cluster", "add-controller", "3", &address]);
        cluster.await_caught_up(3)
    })
}

#[test]
fn the_first_topic_of_a_new_cluster_waits_for_its_last_broker() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.ids().into_iter().try_for_each(|id| cluster.kill(id))?;
        cluster.ids().into_iter().try_for_each(|id| cluster.wipe(id))?;
        cluster.set_flag(3, "roles", "controller")?;
        cluster.ids().into_iter().try_for_each(|id| cluster.spawn(id))?;
        cluster.ids().into_iter().try_for_each(|id| cluster.await_ready(id))?;
        let cli = cluster.cli();
        cli.done(&["topic", "create", "explicit", "--replication-factor", "2"]);
        let early = cli.run(&["topic", "create", "default", "--timeout", "3s"]);
        early.exits_among(&[1, 5]).says(&["only 2 of 3 brokers"]);
        cluster.add_node()?;
        let created = cli.done(&["topic", "create", "default", "-o", "json"]).json();
        ensure!(created["topics"][0]["replication_factor"] == 3, "{created}");
        let health = cli.done(&["cluster", "health", "--wait", "1m"]);
        ensure!(health.text().contains("fewer than 3 replicas: explicit/0;"), "{}", health.text());
        Ok(())
    })
}

#[test]
fn a_single_node_that_grows_to_three_can_then_be_lost() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let configs = three_nodes(dir.path())?;
    let mut alone = configs[0].clone();
    alone.flags.retain(|(name, _)| name != "controllers");
    let alone = alone.start()?;
    let cli = Cli::new(&alone);
    cli.done(&["topic", "create", "orders"]);
    cli.pipe(&["produce", "orders"], b"first\n").exits(0);
    let read = ["consume", "orders", "--group", "shop", "--exit-at-end"];
    assert_eq!(cli.done(&read).text(), "first\n");
    cli.done(&["cluster", "health"]);
    alone.stop()?;

    let mut brokers = start_together(&configs)?;
    cli.done(&["partition", "move", "orders", "--replication-factor", "3", "--yes"]);
    eventually("writes need two replicas", || {
        let described = cli.done(&["topic", "describe", "orders", "-o", "json"]).json();
        let mut settings = described["topics"][0]["settings"].as_array().into_iter().flatten();
        Ok(settings.any(|it| it["name"] == "min_insync_replicas" && it["value"] == "2"))
    })?;
    cli.done(&["cluster", "health", "--wait", "40s"]);
    brokers.remove(0).kill()?;
    let cli = Cli::new(&brokers[0]);
    cli.pipe(&["produce", "orders"], b"second\n").exits(0);
    assert_eq!(cli.done(&read).text(), "second\n", "the group's offset has survived");
    Ok(())
}

#[test]
fn new_controllers_join_before_the_old_one_has_the_new_list() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut configs = three_nodes(dir.path())?;
    for (_, list) in configs[0].flags.iter_mut().filter(|(name, _)| name == "controllers") {
        list.truncate(list.find(',').unwrap_or(list.len()));
    }
    let first = configs[0].clone().start()?;
    let cli = Cli::new(&first);
    let _second = configs[1].clone().start()?;
    // Two voters have no leader while either is slow, and only a leader knows who votes.
    eventually("the missing voter is reported", || {
        let health = cli.run(&["cluster", "health"]);
        health.exits(6);
        Ok(health.text().contains("controller 3 is configured but has no vote"))
    })?;
    let _third = configs[2].clone().start()?;
    cli.done(&["cluster", "health", "--wait", "40s"]);
    assert_eq!(cli.done(&["cluster", "quorum", "-o", "name"]).text(), "1\n2\n3\n");
    Ok(())
}

#[test]
fn the_replicas_of_a_dead_broker_move_to_a_new_one() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3).flag("dead-broker-timeout", "2s"), |cluster| {
        let workload = begin(cluster, 3)?;
        cluster.kill(3)?;
        let fourth = cluster.add_node()?;
        let has_moved = |metadata: &MetadataResponse| {
            let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.all(|it| !it.replicas.contains(&3) && it.isr.contains(&fourth))
        };
        cluster.await_metadata("all replicas of node 3 on the new broker", has_moved)?;
        workload.await_progress(TIMEOUT)?;
        verify(cluster, workload, TOPIC).map(drop)
    })
}
