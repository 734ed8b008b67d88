//! `upgrade`: performs a rolling upgrade under load from an earlier release to the current source,
//! downgrades, and upgrades again. It then raises the feature level, which must lock out the
//! earlier release, and checks that acknowledged records survived.
//!
//! Not part of `cargo test`: it needs the earlier release's binary. After each node, the
//! mixed-version cluster runs for a while with injected faults. The history checker verifies what
//! the native clients observed, and `upgrade.py` does so for librdkafka.
#![expect(clippy::print_stdout, reason = "this program prints a report")]

use std::{
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, Result, ensure};
use clap::Parser;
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
const ADDRESS_RANGE: &str = "127.0.0.0/8";

/// Upgrades a cluster of three nodes under load and checks that no acknowledged record is lost.
#[derive(Parser)]
struct Arguments {
    /// The `tidemarkd` of the earlier release.
    earlier: PathBuf,
    /// The feature level of the earlier release. From 2 on, the cluster has an ACL and a quota from
    /// the start. From 3 it also has an ACL for a CIDR block and a share group's settings.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=4))]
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
    let earlier = arguments.earlier.canonicalize().context("the earlier release")?;
    // The packages are installed first, because the cluster's network namespace has no route to the
    // package index.
    let mut script = python("kafka/upgrade.py", &["confluent-kafka==2.16.2"])?;
    let config = ClusterConfig {
        program: Some(earlier.clone()),
        ..ClusterConfig::nodes(3).network(Kind::Namespaces)
    };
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
            allow_from(cluster, ADDRESS_RANGE)?;
            configure_queue(cluster, 2);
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
        let upgraded =
            Run { cluster, workload: &workload, faults, arguments: &arguments }.all(&earlier);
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

/// Writes a record that the metadata log stores differently at levels 3 and 4.
fn configure_queue(cluster: &Cluster, attempts: u32) {
    cluster.cli().done(&["group", "alter", "jobs", "--attempts", &attempts.to_string()]);
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    workload: &'a Workload,
    faults: Faults,
    arguments: &'a Arguments,
}

impl Run<'_> {
    fn all(&mut self, earlier: &Path) -> Result<()> {
        self.inject_round()?;
        self.roll(None)?;
        self.expect_level(self.arguments.level)?;
        self.roll(Some(earlier))?;
        self.roll(None)?;
        self.expect_level(self.arguments.level)?;
        self.lock_out(earlier)
    }

    /// Raises the feature level above that of the earlier release.
    fn lock_out(&mut self, earlier: &Path) -> Result<()> {
        self.await_reports()?;
        allow_from(self.cluster, ADDRESS_RANGE).context("use a feature of level 3")?;
        self.expect_level(self.arguments.level.max(3))?;
        self.inject_round()?;
        self.await_in_sync()?;
        self.await_reports()?;
        self.cluster.ask(async |admin| Ok(admin.raise_feature_level(5).await?))?;
        self.expect_level(5)?;
        configure_queue(self.cluster, 3);
        self.inject_round()?;
        for node in self.cluster.ids() {
            self.await_in_sync()?;
            self.cluster.terminate(node)?;
            let output = self.cluster.start_refused(node, earlier)?;
            let said = String::from_utf8_lossy(&output.stderr);
            let is_refused = !output.status.success() && said.contains("format version 5");
            ensure!(is_refused, "the earlier release does not refuse node {node}: {said}");
            self.cluster.start_node(node)?;
        }
        println!("at level 5 the earlier release refuses every data directory");
        Ok(())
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
            let pause = self.workload.await_progress(TIMEOUT)?;
            println!("node {node} is {verb}d; writes resumed after {pause:?}");
            self.inject_round()?;
            if self.arguments.level >= 3 {
                configure_queue(self.cluster, 4 + node);
            }
            if !left.is_empty() {
                self.expect_refusals()?;
            }
        }
        Ok(())
    }

    /// A cluster of two releases must stay at the level of the earlier one.
    fn expect_refusals(&self) -> Result<()> {
        if self.arguments.level < 3 {
            let refused = allow_from(self.cluster, ADDRESS_RANGE).err();
            println!("  refused: {}", refused.context("a mixed cluster has used level 3")?);
        }
        let next = self.arguments.level.max(3) + 1;
        let refused =
            self.cluster.ask(async |admin| Ok(admin.raise_feature_level(next).await?)).err();
        println!("  refused: {}", refused.context("a mixed cluster has raised its level")?);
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
            let levels = self.cluster.ask(async |admin| Ok(admin.feature_levels().await?))?;
            Ok(levels.is_some_and(|it| it.nodes.iter().all(|node| node.supported.is_some())))
        })
    }

    fn expect_level(&self, expected: u8) -> Result<()> {
        let levels = self.cluster.ask(async |admin| Ok(admin.feature_levels().await?))?;
        let level = levels.context("the cluster reports no level")?.cluster;
        ensure!(level == expected, "the feature level is {level}, not {expected}");
        Ok(())
    }
}
