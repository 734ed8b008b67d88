//! Runs the procedures in `docs/operations/` on clusters of real processes. The submodules follow the
//! runbooks word for word, and this file has a lost disk, a corrupt replica, a rolling restart and drains.

mod applications;
mod brokers;
mod data;
mod page;

use std::{
    fs::OpenOptions,
    os::unix::fs::FileExt as _,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tidemark_client::NewTopic;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT, view},
    workload::{Workload, WorkloadConfig, verdict::verify},
};

pub(crate) const TOPIC: &str = "ledger";
/// This is well below `shutdown_timeout`, after which a node aborts whatever has not stopped.
const STOPS_WITHIN: Duration = Duration::from_secs(4);
const FIRST_SEGMENT: &str = "topics/ledger/0/00000000000000000000.log";
/// The position of the damage in a replica's first segment. It is in the middle of a batch.
const DAMAGE_AT: u64 = 30_000;

/// Runs the manual steps that earlier releases needed, because scripts may still use them.
#[test]
fn a_controller_with_a_lost_disk_is_replaced_manually() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, 3)?;
        let lost = cluster.await_controller(None)?;
        cluster.kill(lost)?;
        cluster.wipe(lost)?;
        cluster.await_controller(Some(lost))?;
        let (id, address) = (lost.to_string(), cluster.addresses(lost)?.advertised.to_string());
        cluster.cli().done(&["cluster", "remove-controller", &id, "--yes"]);
        cluster.start_all()?;
        cluster.await_in_sync(TOPIC)?;
        cluster.cli().done(&["cluster", "add-controller", &id, &address]);
        ensure!(cluster.voters()? == cluster.ids(), "only {:?} vote", cluster.voters()?);
        // The node votes again, so the quorum can lose another one.
        let other = cluster.await_controller(Some(lost))?;
        cluster.kill(other)?;
        cluster.await_controller(Some(other))?;
        workload.await_progress(TIMEOUT)?;
        verify(cluster, workload, TOPIC).map(drop)
    })
}

#[test]
fn nodes_are_restarted_one_after_the_other_under_load() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let workload = begin(cluster, 3)?;
        let active = cluster.await_controller(None)?;
        let mut ids = cluster.ids();
        ids.sort_by_key(|id| *id == active);
        for id in ids {
            let began = Instant::now();
            cluster.terminate(id)?;
            let took = began.elapsed();
            ensure!(took < STOPS_WITHIN, "node {id} took {took:?} to stop");
            cluster.start_all()?;
            cluster.await_caught_up(id)?;
            let here = Cli::at(cluster.addresses(id)?.advertised.to_string());
            let missed = here.done(&["partition", "list", "--under-replicated"]);
            ensure!(!missed.text().contains(TOPIC), "{}", missed.text());
            workload.await_progress(TIMEOUT)?;
        }
        verify(cluster, workload, TOPIC).map(drop)
    })
}

#[test]
fn a_replica_rejoins_after_a_trim_inside_a_batch_that_it_lacks() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.create_topic(NewTopic::new(TOPIC).partitions(1).replication_factor(3))?;
        let (cli, away) = (cluster.cli(), cluster.await_leader(TOPIC, 0, None)?);
        cluster.terminate(away)?;
        cli.pipe(&["produce", TOPIC, "--quiet"], b"a\nb\nc\nd\n").exits(0);
        cli.done(&["topic", "trim", TOPIC, "--before", "2", "--yes"]);
        cluster.start_all()?;
        cluster.await_in_sync(TOPIC)?;
        let (partition, to) = (format!("{TOPIC}/0"), away.to_string());
        cli.done(&["partition", "transfer-leader", &partition, "--to", &to]);
        assert_eq!(cli.done(&["consume", TOPIC, "-e", "-f", "%o%v "]).text(), "2c 3d ");
        Ok(())
    })
}

#[test]
fn a_damaged_replica_is_repaired_from_the_others() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.create_topic(NewTopic::new(TOPIC).partitions(1).replication_factor(3))?;
        let numbers: Vec<_> = (0..20_000).map(|number| number.to_string()).collect();
        let sent = numbers.join("\n") + "\n";
        cluster.cli().pipe(&["produce", TOPIC, "--quiet"], sent.as_bytes()).exits(0);
        cluster.await_in_sync(TOPIC)?;
        let damaged = cluster.await_leader(TOPIC, 0, None)?;
        cluster.terminate(damaged)?;
        damage(&cluster.files(damaged)?.join(FIRST_SEGMENT))?;
        cluster.start_all()?;
        cluster.await_in_sync(TOPIC)?;

        let cli = cluster.cli();
        let lead = |id: u32| {
            let to = id.to_string();
            cli.done(&["partition", "transfer-leader", &format!("{TOPIC}/0"), "--to", &to]);
        };
        lead(damaged);
        // The read finds the corruption. It fails unless the repair is faster than its retry.
        cli.run(&["consume", TOPIC, "-e"]);
        cli.done(&["cluster", "health", "--deep", "--wait", "30s"]);
        lead(damaged);
        ensure!(
            cli.done(&["consume", TOPIC, "-e"]).text() == sent,
            "the records differ from those that were sent"
        );
        Ok(())
    })
}

#[test]
fn health_names_a_partition_whose_replicas_are_all_damaged() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3).flag("scrub-interval", "200ms"), |cluster| {
        cluster.create_topic(NewTopic::new(TOPIC).partitions(1).replication_factor(3))?;
        let cli = cluster.cli();
        cli.pipe(&["produce", TOPIC, "--quiet"], "record\n".repeat(20_000).as_bytes()).exits(0);
        cluster.await_in_sync(TOPIC)?;
        cli.done(&["cluster", "health", "--wait", "30s"]);
        for node in cluster.ids() {
            damage(&cluster.files(node)?.join(FIRST_SEGMENT))?;
        }
        let deadline = Instant::now() + TIMEOUT;
        let end = loop {
            let health = cli.run(&["cluster", "health", "--deep", "-o", "json"]).json().to_string();
            if let Some((_, rest)) = health.split_once("--before ") {
                ensure!(health.contains("no replica has an intact copy"), "{health}");
                break rest.chars().take_while(char::is_ascii_digit).collect::<String>();
            }
            ensure!(Instant::now() < deadline, "{health}");
        };

        cli.done(&["topic", "trim", TOPIC, "--partition", "0", "--before", &end, "--yes"]);
        cli.pipe(&["produce", TOPIC, "--quiet"], b"new\n").exits(0);
        cli.done(&["cluster", "health", "--wait", "30s"]);
        Ok(())
    })
}

#[test]
fn a_broker_is_drained_only_when_others_can_take_its_replicas() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.create_topic(NewTopic::new(TOPIC).partitions(2).replication_factor(3))?;
        let cli = cluster.cli();
        for how in ["--dry-run", "--yes"] {
            let refused = cli.run(&["broker", "drain", "3", how]);
            refused.exits(4).says(&[
                "its replicas of 2 partitions: ledger/0, ledger/1",
                "--replication-factor 2",
            ]);
        }
        let metadata = cluster.metadata()?;
        ensure!(metadata.brokers.iter().all(|broker| !broker.draining), "it is being drained");
        cli.done(&["partition", "move", TOPIC, "--replication-factor", "2", "--yes"]);
        cli.done(&["broker", "drain", "3", "--yes"]);
        cli.done(&["broker", "undrain", "3"]);
        Ok(())
    })
}

#[test]
fn a_drain_must_be_cancelled_before_its_moves() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.create_topic(NewTopic::new(TOPIC).partitions(1).replication_factor(1))?;
        let cli = cluster.cli();
        cli.pipe(&["produce", TOPIC, "--quiet"], b"a\n").exits(0);
        let leader = cluster.await_leader(TOPIC, 0, None)?;
        let id = leader.to_string();
        // The throttle is so low that the move never completes.
        cli.done(&["broker", "drain", &id, "--throttle", "1", "--no-wait", "--yes"]);
        cluster.await_metadata("the move begun", |metadata| {
            view::partition(metadata, TOPIC, 0).is_some_and(|it| it.removing == [leader])
        })?;
        let cancel = ["partition", "move", "--cancel", "--yes"];
        cli.run(&cancel).exits(4).says(&["is being drained", "undrain"]);
        let undrained = cli.done(&["broker", "undrain", &id]);
        ensure!(undrained.text().contains("--cancel"), "{}", undrained.text());
        cli.done(&cancel);
        let metadata = cluster.metadata()?;
        let partition = view::partition(&metadata, TOPIC, 0).context("it is there")?;
        ensure!(partition.replicas == [leader] && partition.adding.is_empty(), "{partition:?}");
        Ok(())
    })
}

#[test]
fn partition_move_reports_that_its_move_was_cancelled() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        cluster.create_topic(NewTopic::new(TOPIC).partitions(1).replication_factor(1))?;
        let cli = cluster.cli();
        cli.pipe(&["produce", TOPIC, "--quiet"], b"a\n").exits(0);
        let leader = cluster.await_leader(TOPIC, 0, None)?;
        let to = cluster.ids().into_iter().find(|id| *id != leader).context("three nodes")?;
        let partition = format!("{TOPIC}/0");
        // The throttle is so low that the move never completes.
        let words =
            ["partition", "move", &partition, "--to", &to.to_string(), "--throttle", "1", "--yes"];
        let watching = cli.command(&words).spawn()?;
        cluster.await_metadata("the move begun", |metadata| {
            view::partition(metadata, TOPIC, 0).is_some_and(|it| it.adding == [to])
        })?;
        cli.done(&["partition", "move", "--cancel", "--yes"]);
        let watched = watching.wait_with_output()?;
        let shown = String::from_utf8(watched.stdout)?;
        ensure!(watched.status.code() == Some(1), "{:?}: {shown}", watched.status);
        ensure!(shown.contains("cancelled or replaced"), "{shown}");
        Ok(())
    })
}

/// Inverts one byte of a file.
fn damage(file: &Path) -> Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(file).context("the log")?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, DAMAGE_AT)?;
    Ok(file.write_all_at(&[byte[0] ^ 0xff], DAMAGE_AT)?)
}

/// Creates a topic with three replicas, and starts a workload on it.
pub(crate) fn begin(cluster: &Cluster, partitions: u32) -> Result<Workload> {
    let topic = NewTopic::new(TOPIC).partitions(partitions).replication_factor(3);
    cluster.create_topic(topic)?;
    let config = WorkloadConfig::new(TOPIC, partitions);
    let workload = Workload::start(cluster.client_config(), config)?;
    workload.await_progress(TIMEOUT)?;
    cluster.await_in_sync(TOPIC)?;
    Ok(workload)
}
