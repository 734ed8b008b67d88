//! Health and service while a node is half alive. `cargo sim --lasting` covers disks, links and clocks.

use std::{io::Write as _, process::Stdio};

use anyhow::Result;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    wait::{await_log, eventually},
};

fn await_verdict(cluster: &Cluster, node: u32, verdict: &str) -> Result<()> {
    let series = format!("tidemark_cluster_health{{verdict=\"{verdict}\"}}");
    eventually(&series, || Ok(cluster.broker(node)?.metric(&series)? == Some(1.0)))
}

#[test]
fn a_silent_broker_that_is_not_fenced_makes_the_verdict_unknown() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 2).flag("broker-session-timeout", "5m"), |cluster| {
        await_verdict(cluster, 2, "healthy")?;
        cluster.pause(3)?;
        await_verdict(cluster, 2, "unknown")?;
        let health = Cli::new(cluster.broker(2)?).run(&["cluster", "health", "-o", "json"]);
        assert_eq!(health.exits(6).json()["verdict"], "unknown", "{}", health.text());
        for says in ["node 3 has not reported", "broker 3 is not responding"] {
            assert!(health.text().contains(says), "{}", health.text());
        }
        cluster.resume(3)?;
        await_verdict(cluster, 2, "healthy")
    })
}

#[test]
fn health_needs_the_controller_at_once_and_waits_for_a_lost_quorum() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 1), |cluster| {
        let cli = Cli::new(cluster.broker(2)?);
        cli.done(&["cluster", "health", "--wait", "1m"]);
        cluster.kill(1)?;
        // The controller's last report is still recent, and says that all is well.
        cli.run(&["cluster", "health"]).exits(6);
        eventually("the cure", || {
            let health = cli.run(&["cluster", "health", "--wait", "1s"]);
            Ok(health.exits(6).text().contains("`tidemarkd --recover-quorum`"))
        })?;
        let mut waiting = cli.command(&["cluster", "health", "--wait", "1m"]);
        let mut waiting = waiting.stdout(Stdio::null()).spawn()?;
        cluster.start_node(1)?;
        assert!(waiting.wait()?.success());
        Ok(())
    })
}

#[test]
fn without_a_controller_no_other_broker_is_shown_as_active() -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 2), |cluster| {
        let cli = Cli::new(cluster.broker(2)?);
        cli.done(&["cluster", "health", "--wait", "1m"]);
        cluster.kill(1)?;
        cluster.kill(3)?;
        for command in [["broker", "list", "-o", "json"], ["cluster", "info", "-o", "json"]] {
            eventually("the unknown state", || {
                let brokers = &cli.done(&command).json()["brokers"];
                Ok(brokers[0]["state"] == "active" && brokers[1]["state"] == "unknown")
            })?;
        }
        cluster.start_node(1)?;
        cluster.start_node(3)
    })
}

#[test]
fn the_metrics_show_a_controller_that_lacks_the_bucket() -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let url = format!("file://{}", bucket.path().display());
    cluster::with(ClusterConfig::apart(1, 1).flag("bucket-url", &url), |cluster| {
        await_verdict(cluster, 2, "healthy")?;
        cluster.terminate(1)?;
        cluster.set_flag(1, "bucket-url", "")?;
        cluster.start_node(1)?;
        eventually("the missing bucket alone", || {
            let health = cluster.cli().run(&["cluster", "health", "-o", "json"]).json();
            let problems = health["problems"].as_array().cloned().unwrap_or_default();
            Ok(problems.len() == 1 && problems[0].to_string().contains("bucket_url"))
        })?;
        await_verdict(cluster, 2, "degraded")
    })
}

#[test]
fn a_leader_needs_the_controller_or_its_followers_for_all_but_reads() -> Result<()> {
    let config = ClusterConfig::apart(1, 2).flag("retention-interval", "100ms");
    cluster::with(config, |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders", "-p", "1", "-r", "2"]);
        cli.pipe(&["produce", "orders"], b"1\n").exits(0);
        let leader = cluster.await_leader("orders", 0, None)?;
        let cli = Cli::new(cluster.broker(leader)?);
        let await_paused = |cluster: &Cluster, is_paused| {
            eventually("the state of retention", || {
                let paused =
                    cluster.broker(leader)?.metric("tidemark_retention_paused_partitions")?;
                Ok(paused.map(|count| count > 0.0) == Some(is_paused))
            })
        };
        cluster.kill(1)?;
        await_log(cluster.broker(leader)?, "no active controller is reachable")?;
        cli.pipe(&["produce", "orders"], b"2\n").exits(0);
        await_paused(cluster, false)?;

        let follower = 5 - leader;
        cluster.kill(follower)?;
        await_paused(cluster, true)?;
        await_log(cluster.broker(leader)?, &format!("{{{follower}}}"))?;
        let refused = cli.pipe(&["produce", "orders", "--acks", "1", "--timeout", "2s"], b"3\n");
        refused.exits(5).says(&["1 record failed"]);
        assert_eq!(cli.done(&["consume", "orders", "--offset", "start", "-e"]).text(), "1\n2\n");
        Ok(())
    })
}

#[test]
fn a_lack_of_file_descriptors_does_not_fail_the_disk() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let (cli, broker) = (cluster.cli(), cluster.broker(1)?);
        cli.done(&["topic", "create", "orders", "-p", "1"]);
        let (pid, inherited) =
            (Pid::from_raw(broker.pid().try_into()?), getrlimit(Resource::Nofile));
        let limit =
            |files| prlimit(pid, Resource::Nofile, Rlimit { current: Some(files), ..inherited });
        cli.done(&["topic", "alter", "orders", "--set", "segment_ms=1s"]);
        let mut producer = cli.command(&["produce", "orders"]).stdin(Stdio::piped()).spawn()?;
        let mut input = producer.stdin.take().expect("it is piped");
        writeln!(input, "first")?;
        cli.done(&["consume", "orders", "--offset", "start", "-n", "1"]);
        limit(3)?;
        eventually("a segment that cannot be created", || {
            writeln!(input, "more")?;
            Ok(broker.log().contains("or too many open files"))
        })?;
        limit(1024)?;
        drop(input);
        producer.wait()?;
        cli.done(&["cluster", "health", "--wait", "1m"]);
        cli.pipe(&["produce", "orders"], b"last\n").exits(0);
        Ok(())
    })
}
