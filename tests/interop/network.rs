//! Nodes in network namespaces, whose links are cut for one pair and in one direction.

use anyhow::{Context, Result};
use tidemark_client::NewTopic;
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig, view},
    network::{End, Kind},
    rigs::{ledger::begin, random_faults::survive_faults, single_node},
    workload::verdict::verify,
};

#[test]
fn a_replica_that_was_cut_off_for_a_while_is_in_sync_again() -> Result<()> {
    // These timeouts are longer than the one that closes silent connections, because the test is
    // about the connections that replace them.
    let config =
        ClusterConfig::nodes(3).network(Kind::Namespaces).flag("replica-lag-timeout", "3s");
    cluster::with(config.flag("broker-session-timeout", "4s"), |cluster| {
        let workload = begin(cluster, "ledger")?;
        let leader = cluster.await_leader("ledger", 0, None)?;
        let other = cluster.ids().into_iter().find(|id| *id != leader).context("three nodes")?;
        let (here, there) = (End::Node(leader), End::Node(other));
        for (from, to) in [(here, there), (there, here)] {
            cluster.network().cut(from, to)?;
            cluster.await_metadata("a replica out of sync", |metadata| {
                let partition = view::partition(metadata, "ledger", 0);
                partition.is_some_and(|partition| partition.isr.len() < 3)
            })?;
            // No other event prompts the two nodes to reconnect.
            cluster.heal()?;
            cluster.await_in_sync("ledger").with_context(|| format!("{from:?} to {to:?}"))?;
        }
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn a_leader_whose_link_drops_large_packets_is_replaced() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3).network(Kind::Namespaces), |cluster| {
        cluster.create_topic(NewTopic::new("orders").partitions(1).replication_factor(3))?;
        cluster.await_in_sync("orders")?;
        let leader = cluster.await_leader("orders", 0, None)?;
        cluster.network().drop_large_packets(leader)?;
        cluster.await_leader("orders", 0, Some(leader))?;
        cluster.heal()?;
        cluster.await_in_sync("orders")
    })
}

#[test]
fn a_controller_that_the_brokers_cannot_reach_changes_no_leader() -> Result<()> {
    let config = ClusterConfig::apart(3, 3).network(Kind::Namespaces);
    cluster::with(config.flag("broker-session-timeout", "4s"), |cluster| {
        cluster.create_topic(NewTopic::new("orders").partitions(1).replication_factor(3))?;
        cluster.await_in_sync("orders")?;
        let leader_epoch = |cluster: &Cluster| -> Result<_> {
            let metadata = cluster.metadata()?;
            Ok(view::partition(&metadata, "orders", 0).context("the partition")?.leader_epoch)
        };
        let before = leader_epoch(cluster)?;
        let controller = cluster.await_controller(None)?;
        for broker in 4..=6 {
            cluster.network().cut(End::Node(broker), End::Node(controller))?;
            cluster.network().cut(End::Node(controller), End::Node(broker))?;
        }
        cluster.await_controller(Some(controller))?;
        // A new topic gets replicas on all brokers, which must follow the new controller for that.
        cluster.create_topic(NewTopic::new("later").partitions(3).replication_factor(3))?;
        cluster.await_in_sync("later")?;
        assert_eq!(leader_epoch(cluster)?, before);
        cluster.heal()
    })
}

#[test]
fn random_faults_between_nodes_lose_nothing() -> Result<()> {
    survive_faults(Kind::Namespaces, 1)
}

#[test]
fn a_node_is_killed_paused_cut_off_wiped_and_is_back_each_time() -> Result<()> {
    single_node::survive_each_fault(Kind::Namespaces)
}

#[test]
fn a_single_node_loses_nothing_to_random_faults() -> Result<()> {
    single_node::survive_random_faults(Kind::Namespaces, 1)
}
