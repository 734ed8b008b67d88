//! Planned changes of leader under load, and what a broker keeps of replicas that have moved.

use std::{collections::BTreeSet, fs, thread, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use tidemark_client::{Client, ClientConfig, NewTopic, ProducerConfig, ProducerRecord};
use tidemark_protocol::{
    NodeId,
    ids::AUDIT_TOPIC,
    messages::{Acks, ElectLeadersRequest, Election},
};
use tidemark_tests::{
    cluster::{
        self, Cluster, ClusterConfig,
        view::{find, partition},
    },
    effort,
    wait::eventually,
};
use tokio::sync::watch;

const TOPIC: &str = "logs";
const PARTITIONS: u32 = 6;
/// The records that are in flight at once.
const WINDOW: u64 = 120;

/// Writes numbers with `acks=1` until `stop` is closed. Returns the acknowledged ones.
#[tokio::main(flavor = "current_thread")]
async fn write(config: ClientConfig, stop: &watch::Receiver<()>) -> Result<Vec<u64>> {
    let client = Client::connect(config).await?;
    let mut config = ProducerConfig::default();
    (config.acks, config.idempotent, config.linger) = (Acks::Leader, false, Duration::ZERO);
    let producer = client.producer(config);
    let (mut acknowledged, mut next) = (Vec::new(), 0);
    while stop.has_changed().is_ok() {
        let mut sent = Vec::new();
        for number in next..next + WINDOW {
            let partition = u32::try_from(number % u64::from(PARTITIONS))?;
            let record = ProducerRecord::to(TOPIC).partition(partition).value(number.to_string());
            sent.push((number, producer.send(record).await?));
        }
        next += WINDOW;
        for (number, delivery) in sent {
            acknowledged.extend(delivery.await.is_ok().then_some(number));
        }
    }
    Ok(acknowledged)
}

/// Makes one change of each kind, all of which concern this broker.
fn change_leaders(cluster: &mut Cluster, id: NodeId, brokers: &[NodeId]) -> Result<()> {
    let (cli, name) = (cluster.cli(), id.to_string());
    let others: Vec<_> = brokers.iter().filter(|it| **it != id).map(ToString::to_string).collect();
    let move_to = |replicas: &[&str]| {
        cli.done(&["partition", "move", TOPIC, "--to", &replicas.join(","), "--yes"])
    };
    move_to(&[&others[0], &others[1], &name]);
    cluster.await_in_sync(TOPIC)?;
    cli.done(&["partition", "transfer-leader", TOPIC, "--to", &name]);
    cli.done(&["partition", "elect", TOPIC]);
    cli.done(&["partition", "transfer-leader", TOPIC, "--to", &name]);
    move_to(&[&others[2], &others[1], &others[0]]);
    move_to(&[&name, &others[1], &others[0]]);
    cluster.terminate(id)?;
    cluster.start_all()?;
    cluster.await_caught_up(id)?;
    cluster.await_in_sync(TOPIC)
}

#[test]
fn planned_changes_lose_no_record_that_only_the_leader_has_acknowledged() -> Result<()> {
    // A busy machine must not make a node count as failed.
    let config = ClusterConfig::apart(1, 4)
        .flag("broker-session-timeout", "30s")
        .flag("shutdown-timeout", "1m");
    cluster::with(config, |cluster| {
        cluster.create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS).replication_factor(3))?;
        cluster.await_in_sync(TOPIC)?;
        let (running, stop) = watch::channel(());
        let config = cluster.client_config();
        let writer = thread::spawn(move || write(config, &stop));
        let brokers: Vec<_> =
            cluster.ids().into_iter().filter(|id| cluster.is_broker(*id)).collect();
        for (id, _) in brokers.iter().cycle().zip(0..effort::faults(2)?) {
            change_leaders(cluster, *id, &brokers)?;
        }
        drop(running);
        let acknowledged = writer.join().map_err(|_panic| anyhow!("the writer has panicked"))??;
        ensure!(!acknowledged.is_empty(), "no record was acknowledged");
        println!("{} records were acknowledged", acknowledged.len());
        // The last ones are readable only once they are committed.
        let mut lost = Vec::new();
        let outcome = eventually("all records", || {
            let read = cluster.cli().done(&["consume", TOPIC, "--exit-at-end"]);
            let read: BTreeSet<u64> =
                read.text().lines().map(str::parse).collect::<Result<_, _>>()?;
            lost = acknowledged.iter().filter(|it| !read.contains(it)).copied().collect();
            Ok(lost.is_empty())
        });
        outcome
            .with_context(|| format!("{} records are lost, from {:?} on", lost.len(), lost.first()))
    })
}

#[test]
fn a_replica_that_was_moved_off_a_stopped_broker_is_put_aside() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 3), |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", TOPIC, "--replication-factor", "2"]);
        cli.done(&["partition", "move", TOPIC, "--to", "2,3", "--yes"]);
        cli.pipe(&["produce", TOPIC], b"first\n").exits(0);
        cluster.terminate(3)?;
        cluster.cli().done(&["partition", "move", TOPIC, "--to", "2,4", "--yes"]);
        cluster.terminate(4)?;
        cluster.start_node(3)?;
        let (log, aside) =
            (cluster.files(3)?.join("topics").join(TOPIC), cluster.files(3)?.join("left-behind"));
        ensure!(log.exists(), "it may be needed while the ISR is not full");
        cluster.start_node(4)?;
        eventually("the replica is put aside", || Ok(!log.exists()))?;
        let names: Vec<_> =
            fs::read_dir(aside)?.map(|entry| Ok(entry?.file_name())).collect::<Result<_>>()?;
        ensure!(
            names.iter().any(|name| name.to_string_lossy().starts_with("logs-0-")),
            "{names:?}"
        );
        Ok(())
    })
}

#[test]
fn an_idle_partition_is_not_handed_to_a_follower_that_hangs() -> Result<()> {
    let config = ClusterConfig::apart(1, 3).flag("broker-session-timeout", "1m");
    cluster::with(config, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", TOPIC, "--partitions", "1", "--replication-factor", "3"]);
        cli.pipe(&["produce", TOPIC], b"first\n").exits(0);
        cluster.await_in_sync(TOPIC)?;
        let state = |cluster: &Cluster, node| {
            let metadata = cluster.metadata_of(node)?;
            partition(&metadata, TOPIC, 0).cloned().context("the topic exists")
        };
        let before = state(cluster, 2)?;
        let leader = before.leader.context("it has a leader")?;
        let followers: Vec<_> = before.replicas.into_iter().filter(|id| *id != leader).collect();
        let topic_id = find(&cluster.metadata()?, TOPIC).context("the topic exists")?.id;
        cluster.pause(followers[0])?;

        let request = ElectLeadersRequest {
            election: Election::Transfer,
            partitions: vec![(topic_id, 0).into()],
            to: Some(followers[0]),
            timeout_ms: 10_000,
        };
        let response = cluster.await_listening(leader)?.call(&request, &[])?.0?;
        ensure!(response.partitions[0].1.is_err(), "it was handed over: {response:?}");

        cluster.terminate(leader)?;
        let mut successor = None;
        eventually("a new leader", || {
            successor = state(cluster, followers[1])?.leader.filter(|id| *id != leader);
            Ok(successor.is_some())
        })?;
        ensure!(successor == Some(followers[1]), "broker {successor:?} hangs");
        cluster.resume(followers[0])
    })
}

#[test]
fn balancing_all_topics_spreads_the_audit_topic_over_the_racks() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 4), |cluster| {
        cluster.cli().done(&["topic", "create", TOPIC]);
        cluster.terminate(5)?;
        cluster.set_flag(5, "rack", "b")?;
        cluster.start_node(5)?;
        let audit_replicas = || {
            let topic = cluster.ask(async |admin| Ok(admin.audit_topic().await?))?;
            anyhow::Ok(topic.map(|topic| topic.partitions[0].replicas.clone()))
        };
        eventually("the audit topic", || Ok(audit_replicas()?.is_some()))?;
        let cli = cluster.cli();
        cli.done(&["partition", "move", AUDIT_TOPIC, "--to", "2,3,4", "--yes"]);
        cli.done(&["partition", "balance", "--yes"]);
        eventually(
            "a replica in rack b",
            || Ok(audit_replicas()?.is_some_and(|it| it.contains(&5))),
        )
    })
}
