//! The runbooks for nodes that are lost, hung, full or unreachable.

use std::fs;

use anyhow::Result;
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, view},
    rigs::bucket::{DEGRADED, assert_holds, done, produce, run},
    wait::eventually,
};

use super::page::follow;

/// Creates `orders` with ten records on these brokers. The first one leads.
pub(super) fn orders_on(cluster: &Cluster, brokers: &[NodeId]) -> Result<Cli> {
    let cli = cluster.cli();
    let ids: Vec<_> = brokers.iter().map(ToString::to_string).collect();
    done(&cli, &format!("topic create orders -r {}", brokers.len()));
    done(&cli, &format!("partition move orders/0 --to {} --yes", ids.join(",")));
    done(&cli, &format!("partition transfer-leader orders/0 --to {}", brokers[0]));
    produce(&cli, "orders", 0..10);
    cluster.await_in_sync("orders")?;
    Ok(cli)
}

/// Waits until `partition list` shows `orders` in this state.
pub(super) fn await_listed(cli: &Cli, state: &str) -> Result<()> {
    eventually(state, || Ok(run(cli, &format!("partition list {state}")).text().contains("orders")))
}

#[test]
fn writes_resume_below_the_minimum_isr_and_without_a_leader() -> Result<()> {
    follow("under-replicated.md", |page| {
        cluster::with(ClusterConfig::apart(1, 3), |cluster| {
            let cli = &orders_on(cluster, &[4, 3, 2])?;
            for (node, state) in [(2, "--under-replicated"), (3, "--under-min-isr")] {
                cluster.kill(node)?;
                await_listed(cli, state)?;
                assert!(page.done(cli, &format!("partition list {state}")).contains("orders"));
            }
            let health = page.run(cli, "cluster health", "");
            assert!(health.exits(DEGRADED).text().contains("orders/0"), "{}", health.text());
            assert!(page.done(cli, "broker list").contains("fenced"));
            assert!(page.done(cli, "partition describe orders/0").contains("orders"));
            page.confirm(cli, "topic alter orders --set min_insync_replicas=1");
            produce(cli, "orders", 10..20);

            cluster.kill(4)?;
            cluster.start_node(2)?;
            await_listed(cli, "--offline")?;
            assert!(page.done(cli, "partition list --offline").contains("orders"));
            page.done(cli, "partition elect orders/0 --unclean --dry-run");
            page.confirm(cli, "partition elect orders/0 --unclean --to 2");
            produce(cli, "orders", 10..15);
            assert_holds(cli, "orders", 0..15);

            cluster.kill(2)?;
            cluster.start_node(3)?;
            await_listed(cli, "--offline")?;
            page.confirm(cli, "partition elect orders/0 --unclean");
            cluster.start_all()?;
            page.confirm(cli, "partition move --throttle 0");
            page.done(cli, "cluster health --wait 1h");
            assert_holds(cli, "orders", 0..10);
            Ok(())
        })
    })
}

#[test]
fn a_broker_gets_a_new_disk_and_is_then_removed() -> Result<()> {
    follow("broker-lost.md", |page| {
        cluster::with(ClusterConfig::nodes(3), |cluster| {
            let cli = &orders_on(cluster, &[2])?;
            done(cli, "topic create replicated -r 3");
            produce(cli, "replicated", 0..10);
            cluster.kill(2)?;
            cluster.wipe(2)?;
            page.daemon(cluster, "--config node-2.toml", &[])?;
            await_listed(cli, "--offline")?;
            page.confirm(cli, "partition elect orders/0 --unclean");
            page.done(cli, "cluster health --wait 1h");
            assert_holds(cli, "orders", 0..0);

            done(cli, "topic delete orders --yes");
            cluster.kill(2)?;
            cluster.add_node()?;
            for command in ["broker drain 2", "broker remove 2", "cluster remove-controller 2"] {
                page.confirm(cli, command);
            }
            assert_eq!(cluster.voters()?, [1, 3]);
            cluster.await_metadata("no broker 2", |metadata| {
                metadata.brokers.iter().all(|broker| broker.id != 2)
            })?;
            assert_holds(cli, "replicated", 0..10);
            Ok(())
        })
    })
}

#[test]
fn a_new_quorum_is_forced_and_an_old_controller_rejoins() -> Result<()> {
    follow("controllers-lost.md", |page| {
        cluster::with(ClusterConfig::nodes(3), |cluster| {
            let cli = &orders_on(cluster, &[3])?;
            done(cli, "topic create replicated -r 3");
            produce(cli, "replicated", 0..10);
            cluster.await_caught_up(1)?;
            // A paused node cannot take part in an election that would drop the survivor from an ISR.
            [2, 3].into_iter().try_for_each(|node| cluster.pause(node))?;
            [2, 3].into_iter().try_for_each(|node| cluster.kill(node))?;
            eventually("the report of the lost quorum", || {
                let health = page.run(cli, "cluster health", "");
                let reports = ["no active controller", "no majority of controllers"];
                Ok(reports.iter().any(|report| health.text().contains(report)))
            })?;
            cluster.kill(1)?;
            cluster.wipe(3)?;

            page.daemon(cluster, "--config node-1.toml --recover-quorum", &["--yes"])?;
            cluster.start_node(1)?;
            assert!(!cluster.run_offline(2, &[])?.0, "the old controller stops");
            page.daemon(cluster, "--config node-2.toml --rejoin", &[])?;
            page.daemon(cluster, "--config node-2.toml", &[])?;
            cluster.start_all()?;
            page.run(cli, "partition elect --unclean", "orders/0 --yes").exits(0);
            page.done(cli, "cluster health --wait 1h");
            assert_holds(cli, "orders", 0..0);
            assert_holds(cli, "replicated", 0..10);
            Ok(())
        })
    })
}

#[test]
fn space_is_freed_on_a_full_disk() -> Result<()> {
    follow("disk-full.md", |page| {
        cluster::with(ClusterConfig::nodes(3), |cluster| {
            let cli = &orders_on(cluster, &[2, 1])?;
            cluster.terminate(2)?;
            // No machine has this much free space.
            cluster.set_flag(2, "disk-reserve-bytes", "1000TiB")?;
            cluster.spawn(2)?;
            cluster.await_listening(2)?;
            cluster.await_disk(2, "full")?;

            assert!(page.done(cli, "topic list").contains("orders"));
            page.confirm(cli, "topic alter orders --set retention_ms=1d");
            page.confirm(cli, "topic trim orders --before @-1d");
            page.confirm(cli, "partition move orders/0 --to 1,3");
            cluster.await_metadata("no replica on the full disk", |metadata| {
                let orders = view::partition(metadata, "orders", 0);
                orders.is_some_and(|partition| partition.replicas == [1, 3])
            })?;
            produce(cli, "orders", 10..20);
            assert_holds(cli, "orders", 0..20);
            page.confirm(cli, "topic delete orders");
            Ok(())
        })
    })
}

#[test]
fn a_node_without_identity_files_starts_again() -> Result<()> {
    follow("does-not-start.md", |page| {
        cluster::with(ClusterConfig::nodes(3), |cluster| {
            let cli = &orders_on(cluster, &[2, 3])?;
            page.daemon(cluster, "--check-config", &[])?;
            cluster.terminate(2)?;
            for file in ["format", "format.copy"] {
                fs::write(cluster.files(2)?.join(file), "corrupt")?;
            }
            let (started, output) = cluster.run_offline(2, &[])?;
            assert!(!started && output.contains("--restore-identity"), "{output}");
            page.daemon(cluster, "--config node-2.toml --restore-identity", &[])?;
            cluster.start_all()?;
            cluster.await_in_sync("orders")?;
            assert_holds(cli, "orders", 0..10);
            Ok(())
        })
    })
}

/// These pages only ask the cluster for its state. No disk fails in this test.
#[test]
fn brokers_are_listed_and_a_hung_one_is_named() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let bootstrap = cluster.addresses(1)?.advertised.to_string();
        let advertised = cluster.addresses(3)?.advertised.to_string();
        let cli = &Cli::at(&bootstrap);
        follow("cannot-connect.md", |page| {
            page.replace("host-1:9092", &bootstrap);
            assert!(page.done(cli, "--brokers host-1:9092 broker list").contains(&advertised));
            Ok(())
        })?;
        follow("disk-failed.md", |page| {
            assert!(!page.done(cli, "broker list").contains("read-only"));
            Ok(())
        })?;
        cluster.pause(3)?;
        follow("half-alive.md", |page| {
            eventually("a report of broker 3", || {
                let health = page.run(cli, "cluster health", "");
                Ok(!health.is_done() && health.text().contains("broker 3"))
            })
        })
    })
}
