//! `power_loss`: repeatedly cuts the power to brokers during durable produce requests, and checks
//! that acknowledged records survive.
//!
//! Not part of `cargo test`: it needs root and loop devices, and takes minutes. Each node's data is
//! on an ext4 file system in an image file; [`tidemark_tests::image`] explains how power loss is
//! modelled. The history checker verifies the result.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use clap::Parser;
use tidemark_client::NewTopic;
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig, Disk, TIMEOUT},
    image,
    network::Kind,
    random::Random,
    workload::{Workload, WorkloadConfig, replicas, verdict},
};

const PARTITIONS: u32 = 3;

/// Cuts the power to brokers and checks that no acknowledged record is lost.
#[derive(Parser)]
struct Arguments {
    /// The number of power losses.
    #[arg(long, default_value_t = 20)]
    losses: u32,
    /// The number of nodes. Each power loss hits some or all of them at once.
    #[arg(long, default_value_t = 1)]
    nodes: u32,
    /// The number of power losses between two checks of the history.
    #[arg(long, default_value_t = 10)]
    chapter: u32,
    /// Size of each node's disk.
    #[arg(long, default_value_t = 512)]
    image_mib: u64,
    /// The longest time between two power losses.
    #[arg(long, default_value_t = 1500)]
    gap_ms: u64,
    /// The durability of the topics. With `memory`, records are lost and this program must fail,
    /// which shows that it can detect a loss.
    #[arg(long, default_value = "disk")]
    durability: String,
    /// The seed that selects the nodes and the delays.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    image::prove().context("power loss cannot be emulated on this machine")?;
    let config = ClusterConfig::nodes(arguments.nodes)
        .network(Kind::Namespaces)
        .disk(Disk::Image(arguments.image_mib));
    let config = config.flag("disk-reserve-bytes", "32MiB");
    let mut random = Random::new(arguments.seed);
    let mut recoveries = Vec::new();
    cluster::with(config, |cluster| {
        let mut left = arguments.losses;
        for number in 0.. {
            let losses = left.min(arguments.chapter);
            if losses == 0 {
                break;
            }
            let topic = format!("round-{number}");
            recoveries.extend(run_round(cluster, &topic, losses, (&arguments, &mut random))?);
            left -= losses;
        }
        Ok(())
    })
    .with_context(|| format!("--seed {}", arguments.seed))?;
    recoveries.sort_unstable();
    let (median, max) = (recoveries[recoveries.len() / 2], recoveries[recoveries.len() - 1]);
    println!("{} power losses, no record lost", arguments.losses);
    println!("time until all partitions accepted writes again: median {median:?}, max {max:?}");
    Ok(())
}

/// Loads a new topic, cuts the power `losses` times, and checks the history. Returns how long it
/// took after each power loss until all partitions accepted writes again.
fn run_round(
    cluster: &mut Cluster,
    topic: &str,
    losses: u32,
    (arguments, random): (&Arguments, &mut Random),
) -> Result<Vec<Duration>> {
    let (replicas, min) =
        if arguments.nodes < 2 { (1, "1") } else { (3.min(arguments.nodes), "2") };
    let created = NewTopic::new(topic).partitions(PARTITIONS);
    let created = created
        .replication_factor(u16::try_from(replicas)?)
        .setting("durability", &arguments.durability);
    // Segments are small so that some power losses coincide with a segment roll.
    let created = created.setting("segment_bytes", "1MiB").setting("min_insync_replicas", min);
    cluster.create_topic(created)?;
    let load =
        WorkloadConfig { records_per_second: 1000, ..WorkloadConfig::new(topic, PARTITIONS) };
    let workload = Workload::start(cluster.client_config(), load)?;
    workload.await_progress(TIMEOUT)?;
    let mut recoveries = Vec::new();
    for _ in 0..losses {
        // A random delay varies the state in which the power loss finds the brokers.
        thread::sleep(Duration::from_millis(random.between(1, arguments.gap_ms.max(2))));
        cluster.lose_power(&victims(cluster, random))?;
        let began = Instant::now();
        cluster.heal()?;
        workload.await_progress(TIMEOUT)?;
        recoveries.push(began.elapsed());
        cluster.await_in_sync(topic)?;
    }
    let mut history = workload.finish(cluster.client_config(), TIMEOUT)?;
    history.replicas = replicas::collect(cluster, topic)?;
    let report = verdict::require_clean(&history)?;
    println!("{topic}: {losses} losses\n{report}");
    cluster.heal()?;
    cluster.cli().done(&["topic", "delete", topic, "--yes"]);
    Ok(recoveries)
}

/// Chooses a random nonempty subset of the nodes.
fn victims(cluster: &Cluster, random: &mut Random) -> Vec<NodeId> {
    let mut victims = cluster.ids();
    let count = random.between(1, victims.len() as u64 + 1);
    while victims.len() as u64 > count {
        let at = random.between(0, victims.len() as u64);
        victims.remove(usize::try_from(at).expect("below a length"));
    }
    victims
}
