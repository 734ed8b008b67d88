//! Elections that compare logs, and trims that outlast them, with real processes.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    rigs::bucket::files,
};

const TOPIC: &str = "orders";

fn lines(numbers: std::ops::Range<u32>) -> String {
    numbers.flat_map(|number| [format!("<{number:04}>"), "\n".to_owned()]).collect()
}

/// Creates a topic with 40 records in one partition, which node 1 leads.
fn begin(cluster: &mut Cluster) -> Result<()> {
    let cli = cluster.cli();
    cli.done(&["topic", "create", TOPIC, "--replication-factor", "3"]);
    cluster.await_in_sync(TOPIC)?;
    cli.done(&["partition", "transfer-leader", TOPIC, "--to", "1"]);
    produce(cluster, 0..12);
    produce(cluster, 12..40);
    Ok(())
}

fn produce(cluster: &Cluster, numbers: std::ops::Range<u32>) {
    cluster.cli().pipe(&["produce", TOPIC], lines(numbers).as_bytes()).exits(0);
}

fn records(cluster: &Cluster) -> String {
    cluster.cli().done(&["consume", TOPIC, "--exit-at-end"]).text().to_owned()
}

/// Kills the nodes so that none of them sees another fail.
fn crash(cluster: &mut Cluster, ids: &[NodeId]) -> Result<()> {
    ids.iter().try_for_each(|id| cluster.pause(*id))?;
    ids.iter().try_for_each(|id| cluster.kill(*id))
}

fn start(cluster: &mut Cluster, ids: &[NodeId]) -> Result<()> {
    ids.iter().try_for_each(|id| cluster.spawn(*id))?;
    ids.iter().try_for_each(|id| cluster.await_ready(*id))
}

/// Changes the bytes of a log from record 12 on.
fn damage(cluster: &Cluster, id: NodeId, change: fn(&mut [u8])) -> Result<()> {
    let segment = cluster.files(id)?.join(format!("topics/{TOPIC}/0/{:020}.log", 0));
    let mut bytes = fs::read(&segment)?;
    let at = bytes.windows(6).position(|it| it == b"<0012>").context("no such record")?;
    change(&mut bytes[at..]);
    Ok(fs::write(segment, bytes)?)
}

/// Corrupts the batch of record 12. Without a checkpoint after it, that passes for a torn write.
fn corrupt_records(cluster: &Cluster, id: NodeId) -> Result<()> {
    damage(cluster, id, |bytes| bytes[0] ^= 1)
}

/// Makes the log of a crashed node end before record 12, and removes all proof that it was longer.
fn lose_records(cluster: &Cluster, id: NodeId) -> Result<()> {
    damage(cluster, id, |bytes| bytes.fill(0))?;
    Ok(fs::remove_file(cluster.files(id)?.join("checkpoint"))?)
}

fn without_journal() -> ClusterConfig {
    ClusterConfig::nodes(3).flag("journal-bytes", "0")
}

#[test]
fn two_of_three_nodes_continue_after_a_blackout_although_one_has_lost_records() -> Result<()> {
    cluster::with(without_journal(), |cluster| {
        begin(cluster)?;
        crash(cluster, &[1, 2, 3])?;
        lose_records(cluster, 1)?;
        start(cluster, &[1, 2])?;
        produce(cluster, 40..50);
        assert_eq!(records(cluster), lines(0..50));
        Ok(())
    })
}

#[test]
fn logs_that_have_all_lost_their_checkpoints_do_not_confirm_each_other() -> Result<()> {
    cluster::with(without_journal(), |cluster| {
        begin(cluster)?;
        crash(cluster, &[1, 2, 3])?;
        [1, 2, 3].into_iter().try_for_each(|id| lose_records(cluster, id))?;
        start(cluster, &[1, 2, 3])?;
        cluster.await_damage(1)?;
        let health = cluster.cli().run(&["cluster", "health"]);
        let report = "orders/0: the log may lack its newest records";
        ensure!(health.exits(6).text().contains(report), "{}", health.text());

        for id in [1, 2, 3] {
            fs::remove_file(cluster.files(id)?.join(format!("topics/{TOPIC}/0/incomplete")))?;
        }
        cluster.await_in_sync(TOPIC)?;
        assert_eq!(records(cluster), lines(0..12));
        Ok(())
    })
}

#[test]
fn a_log_with_outdated_epochs_and_no_checkpoint_is_repaired_and_can_lead() -> Result<()> {
    cluster::with(without_journal(), |cluster| {
        begin(cluster)?;
        let (cli, epochs) = (cluster.cli(), format!("topics/{TOPIC}/0/epochs"));
        cli.done(&["topic", "alter", TOPIC, "--set", "segment_bytes=1MiB", "--yes"]);
        let outdated = fs::read(cluster.files(3)?.join(&epochs))?;
        cli.done(&["partition", "transfer-leader", TOPIC, "--to", "2"]);
        let large = format!("{}\n", "x".repeat(100_000)).repeat(40);
        cli.pipe(&["produce", TOPIC], large.as_bytes()).exits(0);
        crash(cluster, &[3])?;
        fs::write(cluster.files(3)?.join(&epochs), outdated)?;
        // An index would confirm the newer epoch.
        let dir = cluster.files(3)?.join(format!("topics/{TOPIC}/0"));
        files(&dir, Some("index"))?.iter().try_for_each(fs::remove_file)?;
        fs::remove_file(cluster.files(3)?.join("checkpoint"))?;
        start(cluster, &[3])?;
        ensure!(cluster.broker(3)?.log().contains("quarantined="), "nothing was quarantined");
        cli.done(&["cluster", "health", "--wait", "1m"]);
        cli.done(&["partition", "transfer-leader", TOPIC, "--to", "3"]);
        ensure!(records(cluster) == lines(0..40) + &large, "the records differ");
        Ok(())
    })
}

#[test]
fn an_unclean_election_shows_the_replicas_and_takes_the_most_complete() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        begin(cluster)?;
        cluster.kill(1)?;
        produce(cluster, 40..50);
        crash(cluster, &[2, 3])?;
        start(cluster, &[1, 2])?;
        let health = cluster.cli().run(&["cluster", "health"]);
        let why =
            "broker 2 may have lost records, and its log must be compared with that of broker 3";
        ensure!(health.exits(6).text().contains(why), "{}", health.text());
        let plan = cluster.cli().done(&[
            "partition",
            "elect",
            TOPIC,
            "--unclean",
            "--dry-run",
            "-o",
            "json",
        ]);
        let plan = &plan.json()["partitions"][0];
        let replicas = plan["replicas"].as_array().context("no replicas")?;
        let mut ends: Vec<_> = replicas.iter().map(|it| it["log_end_offset"].as_u64()).collect();
        ends.sort_unstable();
        assert_eq!((plan["leader"].as_u64(), ends), (Some(2), vec![None, Some(40), Some(50)]));
        cluster.cli().done(&["partition", "elect", TOPIC, "--unclean", "--yes"]);
        cluster.await_metadata("two in sync", |metadata| {
            cluster::view::partition(metadata, TOPIC, 0).is_some_and(|it| it.isr.len() == 2)
        })?;
        assert_eq!(records(cluster), lines(0..50));
        Ok(())
    })
}

#[test]
fn a_follower_keeps_committed_records_that_two_other_disks_have_lost() -> Result<()> {
    cluster::with(without_journal().flag("checkpoint-interval", "1h"), |cluster| {
        begin(cluster)?;
        // After a clean stop, node 3's checkpoint has the committed offset, and it has left the
        // ISR.
        cluster.terminate(3)?;
        crash(cluster, &[1, 2])?;
        for id in [1, 2] {
            corrupt_records(cluster, id)?;
        }
        start(cluster, &[1, 2])?;
        cluster.await_leader(TOPIC, 0, None)?;
        start(cluster, &[3])?;
        cluster.await_damage(3)?;
        let health = cluster.cli().run(&["cluster", "health"]);
        ensure!(health.exits(6).text().contains("lacks committed"), "{}", health.text());
        cluster.cli().run(&["partition", "elect", TOPIC, "--unclean", "--yes"]).exits(1);
        cluster.cli().done(&["partition", "elect", TOPIC, "--unclean", "--to", "3", "--yes"]);
        cluster.await_in_sync(TOPIC)?;
        assert_eq!(records(cluster), lines(0..40));
        Ok(())
    })
}

#[test]
fn a_trim_waits_for_a_stalled_follower_and_outlasts_a_failover() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3).flag("broker-session-timeout", "1m"), |cluster| {
        begin(cluster)?;
        let trim = ["topic", "trim", TOPIC, "--before", "30", "--yes", "--timeout", "3s"];
        let stalled = if cluster.await_controller(None)? == 2 { 3 } else { 2 };
        cluster.pause(stalled)?;
        let leader = Cli::new(cluster.broker(1)?);
        let early = leader.run(&trim);
        ensure!(!early.is_done(), "acknowledged without a follower: {}", early.text());
        cluster.resume(stalled)?;
        leader.done(&trim);
        cluster.kill(1)?;
        cluster.await_leader(TOPIC, 0, Some(1))?;
        assert_eq!(records(cluster), lines(30..40));
        Ok(())
    })
}

#[test]
fn the_report_of_an_incomplete_only_copy_outlives_its_move() -> Result<()> {
    cluster::with(without_journal(), |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", TOPIC, "--replication-factor", "1"]);
        cli.done(&["partition", "move", TOPIC, "--to", "1", "--yes"]);
        produce(cluster, 0..12);
        // A single record, because an intact batch after the damaged one would show where the log ends.
        produce(cluster, 12..13);
        cluster.kill(1)?;
        lose_records(cluster, 1)?;
        start(cluster, &[1])?;
        assert_eq!(records(cluster), lines(0..12));
        cli.done(&["partition", "move", TOPIC, "--to", "2", "--yes"]);
        cluster.terminate(1)?;
        start(cluster, &[1])?;
        cluster.await_formed()?;

        let health = cli.run(&["cluster", "health"]);
        let text = health.exits(6).text();
        let file = text.split('`').find(|it| it.ends_with("-0.incomplete"));
        fs::remove_file(cluster.files(1)?.join(file.with_context(|| text.to_owned())?))?;
        cli.done(&["cluster", "health", "--wait", "2m"]);
        assert_eq!(records(cluster), lines(0..12));
        Ok(())
    })
}
