//! Clusters of real processes under load: nodes are killed, paused, partitioned, added and removed,
//! and no record is lost, duplicated or reordered.
#![expect(clippy::print_stdout, reason = "figures for --nocapture")]

use std::{cell::RefCell, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tidemark_client::NewTopic;
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, Disk, TIMEOUT, view},
    conformance::{
        connection::{CLOSED, Connection},
        schema,
    },
    effort,
    faults::Faults,
    network::{End, Kind},
    workload::{Workload, WorkloadConfig, verdict::verify},
};

/// The default number of faults, which `TIDEMARK_TEST_FAULTS` overrides.
const FAULTS: u64 = 6;
/// The default number of kills, which `TIDEMARK_TEST_KILLS` overrides.
const KILLS: u64 = 3;
/// The number of faults between two checks, which bounds the size of a history.
const ROUND_FAULTS: u64 = 25;
const PARTITIONS: u32 = 3;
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
    cluster::with(ClusterConfig::nodes(3).flag("initial-feature-level", "2"), |cluster| {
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
fn a_follower_with_a_full_disk_does_not_stop_the_others() -> Result<()> {
    fill_a_disk(|cluster, leader| {
        cluster.ids().into_iter().find(|id| *id != leader).context("three nodes")
    })
}

#[test]
fn a_leader_with_a_full_disk_gives_up_leadership() -> Result<()> {
    fill_a_disk(|_, leader| Ok(leader))
}

/// Fills the disk of the node that `whose` chooses, given the leader.
fn fill_a_disk(whose: impl FnOnce(&Cluster, NodeId) -> Result<NodeId>) -> Result<()> {
    let disk = Disk::Memory("size=200m".to_owned());
    let config = ClusterConfig::nodes(3).disk(disk).flag("disk-reserve-bytes", "8MiB");
    cluster::with(config, |cluster| {
        // With a single partition, every node but one is only a follower.
        cluster.create_topic(replicated("ledger", 3).partitions(1))?;
        let workload = work(cluster, "ledger", 1)?;
        cluster.await_in_sync("ledger")?;
        let leader = cluster.await_leader("ledger", 0, None)?;
        let full = whose(cluster, leader)?;
        cluster.fill_disk(full)?;
        cluster.await_leader("ledger", 0, Some(full))?;
        workload.await_progress(TIMEOUT).context("with a full disk")?;
        cluster.empty_disk(full)?;
        verify(cluster, workload, "ledger").map(drop)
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
fn a_replica_that_was_cut_off_for_a_while_is_in_sync_again() -> Result<()> {
    // These timeouts are longer than the one that closes silent connections, because the test is
    // about the connections that replace them.
    let config = ClusterConfig::nodes(3).flag("replica-lag-timeout", "3s");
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
fn random_faults_between_nodes_lose_nothing() -> Result<()> {
    if !tidemark_tests::network::namespaces::available() {
        tidemark_tests::skip_without_root("cut the links between network namespaces");
        return Ok(());
    }
    survive_faults(Kind::Best, 1)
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

/// Injects the requested number of faults, in rounds that each have a new topic and a check of the
/// history.
fn survive_faults(network: Kind, seed: u64) -> Result<()> {
    let wanted = effort::faults(FAULTS)?;
    let seed = effort::seed(seed)?;
    let config = ClusterConfig::nodes(3).network(network);
    let survived = cluster::with(config, |cluster| {
        let (mut done, mut round) = (0, 0);
        while done < wanted {
            let topic = format!("round-{round}");
            let faults = (wanted - done).min(ROUND_FAULTS);
            done += survive_round(cluster, &topic, (seed + round, faults))?;
            // The check has killed the processes to read their files.
            cluster.heal()?;
            cluster.cli().done(&["topic", "delete", &topic, "--yes"]);
            round += 1;
        }
        Ok(())
    });
    survived.with_context(|| format!("TIDEMARK_TEST_SEED={seed}"))
}

fn survive_round(cluster: &mut Cluster, topic: &str, (seed, wanted): (u64, u64)) -> Result<u64> {
    let workload = begin(cluster, topic)?;
    let mut faults = Faults::new(seed, topic);
    let struck = RefCell::default();
    let survived = survive(cluster, workload, (&mut faults, wanted), &struck);
    survived.with_context(|| format!("{topic}, seed {seed}, after {:?}", struck.take()))?;
    Ok(faults.total())
}

fn survive(
    cluster: &mut Cluster,
    workload: Workload,
    (faults, wanted): (&mut Faults, u64),
    struck: &RefCell<Vec<String>>,
) -> Result<()> {
    let topic = faults.topic().to_owned();
    while faults.total() < wanted {
        faults.inject_round(cluster, |fault| {
            workload.note(&fault);
            struck.borrow_mut().push(fault);
        })?;
        cluster.check_processes()?;
        workload.note("faults cleared");
        cluster.clear_faults()?;
        if faults.grants_recovery() {
            cluster.heal()?;
            cluster.await_in_sync(&topic)?;
            workload.await_progress(TIMEOUT)?;
        }
    }
    let report = verify(cluster, workload, &topic)?;
    println!("{topic}: {:?}\n{report}", faults.injected);
    Ok(())
}

/// Creates a topic with three replicas, and starts a workload on it.
fn begin(cluster: &Cluster, topic: &str) -> Result<Workload> {
    cluster.create_topic(replicated(topic, 3))?;
    let workload = work(cluster, topic, PARTITIONS)?;
    cluster.await_in_sync(topic)?;
    Ok(workload)
}

fn replicated(topic: &str, replicas: u16) -> NewTopic {
    let topic = NewTopic::new(topic).partitions(PARTITIONS).replication_factor(replicas);
    // Segments are small so that some faults coincide with a segment roll.
    topic.setting("min_insync_replicas", "2").setting("segment_bytes", "1MiB")
}

fn work(cluster: &Cluster, topic: &str, partitions: u32) -> Result<Workload> {
    let config = WorkloadConfig::new(topic, partitions);
    let workload = Workload::start(cluster.client_config(), config)?;
    workload.await_progress(TIMEOUT)?;
    Ok(workload)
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
