//! `upgrade`: performs a rolling upgrade under load from the previous release to the current source,
//! rolls back, and upgrades again. It then raises the feature level, which must lock out the
//! previous release, and checks that acknowledged records survived.
//!
//! Not part of `cargo test`: it needs the previous release's binary. After each node, the
//! mixed-version cluster runs for a while with injected faults. The history checker verifies what
//! the native clients observed, and `upgrade.py` does so for librdkafka.

use std::{
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use serde_json::Value;
use tidemark_client::{AccessChanges, NewTopic};
use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    faults::Faults,
    network::Kind,
    tools::{check_script, python},
    wait::eventually,
    workload::{Workload, WorkloadConfig, verdict::verify},
};

const PARTITIONS: u32 = 3;
const LEDGER: &str = "ledger";
const TOPICS: [&str; 3] = [LEDGER, "numbers", "copies"];
/// The highest feature level of the previous release, and the lowest at which the current source serves.
const PREVIOUS_LEVEL: u8 = 5;
/// The level of the current source, which the previous release does not support.
const NEXT_LEVEL: u8 = 6;

/// Upgrades a cluster of three nodes under load and checks that no acknowledged record is lost.
#[derive(Parser)]
struct Arguments {
    /// The `tidemarkd` of the previous release.
    previous: PathBuf,
    /// The cluster's feature level before the upgrade. From 2 on, the cluster has an ACL and a quota
    /// from the start. From 3 it also has an ACL for a CIDR block and a share group's settings.
    #[arg(long, default_value_t = PREVIOUS_LEVEL)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(PREVIOUS_LEVEL)))]
    level: u8,
    /// The number of faults before the first node is upgraded, and after each change of a node's
    /// version.
    #[arg(long, default_value_t = 4)]
    faults: u32,
    /// The seed of the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let previous = arguments.previous.canonicalize().context("the previous release")?;
    // The packages are installed first, because the cluster's network namespace has no route to the
    // package index.
    let mut script = python("kafka/upgrade.py", &["confluent-kafka==2.16.2"])?;
    let config = ClusterConfig {
        program: Some(previous.clone()),
        ..ClusterConfig::nodes(3).network(Kind::Namespaces)
    };
    let config = config.flag("initial-feature-level", &arguments.level.to_string());
    cluster::with(config, |cluster| {
        for topic in TOPICS {
            let topic = NewTopic::new(topic).partitions(PARTITIONS).replication_factor(3);
            let topic = topic.setting("min_insync_replicas", "2");
            // Segments are small so that each release reads closed segments that the other one
            // wrote.
            cluster.create_topic(topic.setting("segment_bytes", "1MiB"))?;
        }
        if arguments.level >= 2 {
            allow_from(cluster, "127.0.0.1")?;
            cluster.cli().done(&["quota", "set", "--client-id", "reports", "--consume", "10MiB"]);
        }
        if arguments.level >= 3 {
            allow_from(cluster, "127.0.0.0/8")?;
        }
        let workload =
            Workload::start(cluster.client_config(), WorkloadConfig::new(LEDGER, PARTITIONS))?;
        workload.await_progress(TIMEOUT)?;
        script.arg(cluster.bootstrap().join(","));
        let pipes = script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut client = pipes.spawn()?;
        let mut said = BufReader::new(client.stdout.as_mut().context("piped")?).lines();
        said.next().context("the consumer groups did not start to read")??;
        let faults = Faults::new(arguments.seed, LEDGER);
        let mut run =
            Run { cluster, workload: &workload, faults, arguments: &arguments, attempts: None };
        let upgraded = run.all(&previous);
        // This closes the script's input, which makes it stop producing and verify what it has
        // consumed.
        let output = client.wait_with_output()?;
        upgraded?;
        check_script(&output).context("librdkafka")?;
        print!("{}", String::from_utf8_lossy(&output.stdout));
        println!("{}", verify(cluster, workload, LEDGER)?);
        Ok(())
    })
    .with_context(|| format!("--seed {}", arguments.seed))
}

/// Adds an ACL for this host. A range of addresses needs feature level 3.
fn allow_from(cluster: &Cluster, host: &str) -> Result<()> {
    let rule = Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Literal,
        name: LEDGER.to_owned(),
        user: "reports".to_owned(),
        host: host.to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let changes = AccessChanges { add_rules: vec![rule], ..AccessChanges::default() };
    cluster.ask(async |admin| Ok(admin.change_access(changes).await?.remove(0)?))
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    workload: &'a Workload,
    faults: Faults,
    arguments: &'a Arguments,
    /// The latest delivery limit of the share group `jobs`.
    attempts: Option<u32>,
}

impl Run<'_> {
    fn all(&mut self, previous: &Path) -> Result<()> {
        if self.arguments.level >= 3 {
            self.configure_queue()?;
        }
        self.inject_round()?;
        self.expect_level(self.arguments.level)?;
        self.roll(None)?;
        self.roll(Some(previous))?;
        self.roll(None)?;
        self.lock_out(previous)
    }

    /// Raises the feature level above that of the previous release.
    fn lock_out(&mut self, previous: &Path) -> Result<()> {
        self.await_in_sync()?;
        self.await_reports()?;
        self.cluster.cli().done(&["cluster", "upgrade", "--yes"]);
        self.expect_level(NEXT_LEVEL)?;
        self.configure_queue()?;
        self.inject_round()?;
        let refusal = format!("format version {NEXT_LEVEL}");
        for node in self.cluster.ids() {
            self.await_in_sync()?;
            self.cluster.terminate(node)?;
            let output = self.cluster.start_refused(node, previous)?;
            let said = String::from_utf8_lossy(&output.stderr);
            let is_refused = !output.status.success() && said.contains(&refusal);
            ensure!(is_refused, "the previous release does not refuse node {node}: {said}");
            self.cluster.start_node(node)?;
        }
        println!("at level {NEXT_LEVEL} the previous release refuses every data directory");
        self.configure_queue()
    }

    /// Restarts each node with `program`, or with the current build if it is `None`. The active
    /// controller goes last, as the manual recommends.
    fn roll(&mut self, program: Option<&Path>) -> Result<()> {
        let verb = if program.is_some() { "downgrade" } else { "upgrade" };
        let mut left = self.cluster.ids();
        while !left.is_empty() {
            let controller = self.cluster.await_controller(None)?;
            left.sort_by_key(|id| *id == controller);
            let node = left.remove(0);
            self.await_in_sync()?;
            let restarted = self.cluster.restart_with(node, program);
            restarted.with_context(|| format!("{verb} node {node}"))?;
            // The first upgraded broker has the level raised before it serves.
            self.expect_level(PREVIOUS_LEVEL)?;
            let pause = self.workload.await_progress(TIMEOUT)?;
            println!("node {node} is {verb}d; writes resumed after {pause:?}");
            self.inject_round()?;
            self.configure_queue()?;
            if !left.is_empty() {
                self.expect_refusal()?;
            }
            self.expect_level(PREVIOUS_LEVEL)?;
        }
        Ok(())
    }

    /// A cluster of two releases must stay at the level of the previous one.
    fn expect_refusal(&self) -> Result<()> {
        self.await_reports()?;
        let raised =
            self.cluster.ask(async |admin| Ok(admin.raise_feature_level(NEXT_LEVEL).await?));
        println!("  refused: {}", raised.err().context("a mixed cluster has raised its level")?);
        Ok(())
    }

    /// Writes a record that the metadata log stores differently at levels 3 and 4, and checks that
    /// the one before has survived.
    fn configure_queue(&mut self) -> Result<()> {
        let attempts = self.attempts.map_or(6, |last| last + 1);
        let arguments =
            ["group", "alter", "jobs", "--attempts", &attempts.to_string(), "-o", "json"];
        let altered = self.cluster.cli().done(&arguments).json();
        if let Some(last) = self.attempts.replace(attempts) {
            let before = altered["changes"][0]["before"].as_str();
            ensure!(before == Some(&last.to_string()), "the limit was not {last}: {altered}");
        }
        Ok(())
    }

    fn inject_round(&mut self) -> Result<()> {
        for _ in 0..self.arguments.faults {
            self.faults.inject_round(self.cluster, |fault| {
                println!("  {fault}");
                self.workload.note(fault);
            })?;
            self.cluster.heal()?;
            self.workload.await_progress(TIMEOUT)?;
        }
        Ok(())
    }

    fn await_in_sync(&self) -> Result<()> {
        TOPICS.iter().try_for_each(|topic| self.cluster.await_in_sync(topic))
    }

    /// The level rises only while the active controller hears from all nodes, and writes resume before that.
    fn await_reports(&self) -> Result<()> {
        eventually("every node to report its level", || {
            let info = self.cluster_info();
            let nodes = info["supported_levels"].as_array().context("the supported levels")?;
            Ok(nodes.iter().all(|node| !node["level"].is_null()))
        })
    }

    fn expect_level(&self, expected: u8) -> Result<()> {
        let mut level = Value::Null;
        // It is unknown during the election that can follow a fault.
        eventually("the active controller to report the level", || {
            level = self.cluster_info()["feature_level"].take();
            Ok(!level.is_null())
        })?;
        ensure!(level == expected, "the feature level is {level}, not {expected}");
        Ok(())
    }

    fn cluster_info(&self) -> Value {
        self.cluster.cli().done(&["cluster", "info", "-o", "json", "--timeout", "1m"]).json()
    }
}
