//! Clusters of real processes under load: nodes are killed, paused, partitioned, added and removed,
//! and no record is lost, duplicated or reordered.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tidemark_client::NewTopic;
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT, view},
    conformance::{
        connection::{CLOSED, Connection},
        schema,
    },
    effort,
    network::Kind,
    rigs::{
        ledger::{PARTITIONS, begin, replicated, work},
        random_faults::survive_faults,
    },
    workload::{Workload, WorkloadConfig, verdict::verify},
};

/// The default number of kills, which `TIDEMARK_TEST_KILLS` overrides.
const KILLS: u64 = 3;
/// How many topics are created in sequence, to catch a race that hits only some of them.
const TOPICS: u32 = 15;
/// The deadline for a new topic's first acknowledgement in all partitions. It is well below the
/// time after which an unresponsive replica leaves the ISR.
const FIRST_ACKNOWLEDGED: Duration = Duration::from_secs(7);
/// Writes count as stopped if nothing is acknowledged for this long, which is longer than any
/// failover.
const STALL: Duration = Duration::from_secs(8);

/// A node without the controller role stores no metadata. A script that trusted its empty responses
/// would create a topic again, or skip its backup.
#[test]
fn a_broker_without_metadata_does_not_report_topics_as_missing() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 1), |cluster| {
        cluster.create_topic(NewTopic::new("orders"))?;
        cluster.pause(1)?;
        cluster.kill(2)?;
        cluster.spawn(2)?;
        cluster.await_listening(2)?;
        let listen = cluster.addresses(2)?.listen;
        let cli = Cli::at(listen.to_string());
        for command in [
            "topic list",
            "topic describe orders",
            "group list",
            "user list",
            "topic delete orders --yes",
            "consume orders",
        ] {
            let words: Vec<_> = command.split(' ').chain(["--timeout", "1s"]).collect();
            // The command must fail or time out. Neither success nor "not found" would be true.
            cli.run(&words).exits_among(&[1, 5]);
        }
        let health = cli.run(&["cluster", "health"]);
        ensure!(health.exits(6).text().contains("node 2 is starting"), "{}", health.text());
        // The broker explains why it is waiting, although it is not in its own metadata.
        for words in [&["broker", "describe"][..], &["broker", "describe", "2"]] {
            let described = cli.done(&[words, &["--output", "json"]].concat()).json();
            ensure!(described["id"] == 2 && described["ready"] == false, "{described}");
        }
        cli.run(&["broker", "describe", "7", "--timeout", "1s"])
            .exits_among(&[1, 5])
            .says(&["node 2 is starting"]);

        let apis = schema::load()?;
        let mut connection = Connection::open(listen)?;
        let metadata = apis.get("Metadata").context("the API is in Kafka's schemas")?;
        connection.send(metadata, 1, &json!({"topics": null}), true)?;
        let response = connection.receive()?;
        ensure!(response == CLOSED, "Kafka clients get {response}");

        cluster.resume(1)?;
        cluster.await_ready(2)?;
        cli.done(&["topic", "describe", "orders"]);
        Ok(())
    })
}

#[test]
fn a_killed_leader_is_replaced_and_comes_back_in_sync() -> Result<()> {
    let kills = effort::kills(KILLS)?;
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        for kill in 0..kills {
            let index = u32::try_from(kill)? % PARTITIONS;
            let leader = cluster.await_leader("ledger", index, None)?;
            cluster.kill(leader)?;
            cluster.await_leader("ledger", index, Some(leader))?;
            workload.await_progress(TIMEOUT).with_context(|| format!("kill {kill}"))?;
            cluster.heal()?;
            cluster.await_in_sync("ledger")?;
        }
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn a_killed_controller_is_replaced_and_topics_can_be_created() -> Result<()> {
    let kills = effort::kills(KILLS)?;
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        for kill in 0..kills {
            let controller = cluster.await_controller(None)?;
            cluster.kill(controller)?;
            cluster.await_controller(Some(controller))?;
            cluster.create_topic(replicated(&format!("after-kill-{kill}"), 2))?;
            workload.await_progress(TIMEOUT).with_context(|| format!("kill {kill}"))?;
            cluster.heal()?;
        }
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn all_nodes_killed_at_once_come_back_with_everything() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        for id in cluster.ids() {
            cluster.kill(id)?;
        }
        cluster.heal()?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn the_replicas_of_new_topics_follow_at_once() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        for number in 0..TOPICS {
            let topic = format!("new-{number}");
            cluster.create_topic(replicated(&topic, 3))?;
            // The first acknowledgement waits for all replicas. A replica that does not follow
            // delays it until it falls out of sync, which takes ten seconds by default.
            let workload =
                Workload::start(cluster.client_config(), WorkloadConfig::new(&topic, PARTITIONS))?;
            let waited = workload.await_progress(TIMEOUT)?;
            ensure!(waited < FIRST_ACKNOWLEDGED, "{topic}: acknowledged only after {waited:?}");
        }
        Ok(())
    })
}

/// A registration from a dead process arrives while its successor is running but briefly
/// unresponsive. The successor has to register again, and its earlier state no longer counts.
#[test]
fn a_broker_whose_registration_was_replaced_replicates_again() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3).flag("initial-feature-level", "5"), |cluster| {
        let workload = begin(cluster, "ledger")?;
        let controller = cluster.await_controller(None)?;
        let node = cluster.ids().into_iter().find(|id| *id != controller).context("three nodes")?;
        cluster.pause(node)?;
        cluster.register_over(node)?;
        cluster.resume(node)?;
        cluster.await_in_sync("ledger")?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn a_lost_majority_stops_writes_and_its_return_resumes_them() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        let survivor = cluster.await_leader("ledger", 0, None)?;
        let others: Vec<_> = cluster.ids().into_iter().filter(|id| *id != survivor).collect();
        for id in &others {
            cluster.kill(*id)?;
        }
        let acknowledged = workload.await_progress(STALL);
        ensure!(acknowledged.is_err(), "acknowledged by one node of three: {acknowledged:?}");
        cluster.heal()?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn dedicated_controllers_fail_over_and_report_the_quorums_health() -> Result<()> {
    cluster::with(ClusterConfig::apart(3, 3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        let first = cluster.await_controller(None)?;
        ensure!(!cluster.is_broker(first), "node {first} is not a controller");
        // Clients know the addresses of brokers only.
        let broker = cluster.await_leader("ledger", 0, None)?;
        let through_broker = Cli::at(cluster.addresses(broker)?.advertised.to_string());
        through_broker.done(&["cluster", "quorum"]);
        cluster.kill(first)?;
        let second = cluster.await_controller(Some(first))?;
        cluster.create_topic(replicated("with-two-controllers", 3))?;
        workload.await_progress(TIMEOUT).context("with two controllers of three")?;
        let up = |cluster: &Cluster| {
            let ids = cluster.ids().into_iter();
            ids.filter(|id| cluster.is_up(*id)).collect::<Vec<_>>()
        };
        for id in up(cluster) {
            cluster.await_health(id, None)?;
        }

        cluster.kill(second)?;
        for id in up(cluster) {
            cluster.await_health(id, Some("controller"))?;
        }
        // A leader continues as long as the controller need not decide anything.
        workload.await_progress(TIMEOUT).context("with one controller of three")?;
        cluster.start_node(second)?;
        for id in up(cluster) {
            cluster.await_health(id, None)?;
        }
        // Killing a leader now requires a decision by the controller.
        let leader = cluster.await_leader("ledger", 0, None)?;
        cluster.kill(leader)?;
        cluster.await_leader("ledger", 0, Some(leader))?;
        workload.await_progress(TIMEOUT).context("without a broker and a controller")?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn a_restart_of_the_only_controller_moves_no_leader() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 3), |cluster| {
        cluster.create_topic(replicated("ledger", 3))?;
        cluster.await_in_sync("ledger")?;
        let controller = cluster.await_controller(None)?;
        let epochs = |cluster: &Cluster| -> Result<Vec<_>> {
            let metadata = cluster.metadata_of(controller)?;
            let topic = view::find(&metadata, "ledger").context("the topic exists")?;
            Ok(topic.partitions.iter().map(|it| it.leader_epoch).collect())
        };
        let before = epochs(cluster)?;
        for _ in 0..3 {
            cluster.terminate(controller)?;
            cluster.start_node(controller)?;
            cluster.await_formed()?;
            assert_eq!(epochs(cluster)?, before);
        }
        Ok(())
    })
}

#[test]
fn the_active_controller_is_removed_and_added_again() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        let removed = cluster.await_controller(None)?;
        let id = removed.to_string();
        cluster.cli().done(&["cluster", "remove-controller", &id, "--yes"]);
        ensure!(!cluster.voters()?.contains(&removed), "still among {:?}", cluster.voters()?);
        cluster.await_controller(Some(removed))?;
        // The removed controller still works as a broker.
        cluster.create_topic(replicated("without-a-vote", 3))?;
        cluster.await_in_sync("without-a-vote")?;
        workload.await_progress(TIMEOUT).context("with two controllers")?;

        let address = cluster.addresses(removed)?.advertised.to_string();
        cluster.cli().done(&["cluster", "add-controller", &id, &address]);
        ensure!(cluster.voters()? == cluster.ids(), "only {:?}", cluster.voters()?);
        // Now the quorum can lose either of the other two.
        let other = cluster.await_controller(Some(removed))?;
        cluster.kill(other)?;
        cluster.await_controller(Some(other))?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn a_controller_that_was_removed_while_it_was_down_comes_back_as_a_broker() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        let active = cluster.await_controller(None)?;
        let removed = cluster.ids().into_iter().find(|id| *id != active).context("three nodes")?;
        cluster.kill(removed)?;
        let id = removed.to_string();
        cluster.cli().done(&["cluster", "remove-controller", &id, "--yes"]);
        // No controller contacts the removed node any more.
        cluster.heal()?;
        cluster.await_in_sync("ledger")?;
        ensure!(!cluster.voters()?.contains(&removed), "still among {:?}", cluster.voters()?);
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn random_faults_of_connections_lose_nothing() -> Result<()> {
    survive_faults(Kind::Proxies, 2)
}

#[test]
fn a_fourth_broker_takes_partitions_under_load_and_gives_them_back() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, "ledger")?;
        let fourth = cluster.add_node()?;
        let (id, address) = (fourth.to_string(), cluster.addresses(fourth)?.advertised.to_string());
        cluster.cli().run(&["cluster", "add-controller", &id, &address]).exits(1).says(&["roles"]);
        for index in 0..PARTITIONS {
            move_partition(
                cluster,
                "ledger",
                index,
                &[fourth, 1 + index % 3, 1 + (index + 1) % 3],
            )?;
            cluster.await_in_sync("ledger")?;
            workload.await_progress(TIMEOUT).context("while partitions move")?;
        }
        ensure!(replicas_on(cluster, fourth)? == PARTITIONS as usize, "not moved");
        drain(cluster, fourth)?;
        ensure!(replicas_on(cluster, fourth)? == 0, "not drained");
        cluster.terminate(fourth)?;
        workload.await_progress(TIMEOUT).context("after one has left")?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn a_broker_that_lost_its_disk_catches_up() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        // The wiped node is not a controller, so this tests only its replicas.
        let fourth = cluster.add_node()?;
        cluster.create_topic(replicated("ledger", 4))?;
        let workload = work(cluster, "ledger", PARTITIONS)?;
        cluster.await_in_sync("ledger")?;
        cluster.kill(fourth)?;
        cluster.wipe(fourth)?;
        workload.await_progress(TIMEOUT)?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

fn move_partition(cluster: &Cluster, topic: &str, index: u32, to: &[NodeId]) -> Result<()> {
    let to: Vec<_> = to.iter().map(ToString::to_string).collect();
    let partition = format!("{topic}/{index}");
    cluster.cli().done(&["partition", "move", &partition, "--to", &to.join(","), "--yes"]);
    cluster
        .await_metadata("the partition moved", |metadata| {
            view::partition(metadata, topic, index).is_some_and(|partition| {
                let replicas: Vec<_> = partition.replicas.iter().map(ToString::to_string).collect();
                replicas == to
            })
        })
        .map(drop)
}

fn drain(cluster: &Cluster, id: NodeId) -> Result<()> {
    cluster.cli().done(&["broker", "drain", &id.to_string(), "--yes"]);
    let drained = cluster.await_metadata("the broker drained", |metadata| {
        let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        !partitions.any(|partition| partition.replicas.contains(&id))
    });
    drained.map(drop)
}

fn replicas_on(cluster: &Cluster, id: NodeId) -> Result<usize> {
    let metadata = cluster.metadata()?;
    let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.filter(|partition| partition.replicas.contains(&id)).count())
}
