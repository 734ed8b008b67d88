//! Runs each client in a process of its own against one broker, and prints its records per CPU second.

mod kafka;
mod native;

use std::hint::black_box;

use clap::{Parser, ValueEnum};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tidemark_client::{BoxError, testing::Cluster};
use tokio::process::Command;

const ROUNDS: usize = 3;
/// The bytes of a value, and the records of a round.
const SIZES: [(usize, u64); 2] = [(100, 1_000_000), (10 << 10, 40_000)];

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Library {
    Tidemark,
    Rdkafka,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Job {
    Produce,
    Consume,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Raw,
    Json,
}

/// One process. Without arguments, the program runs all cases.
#[derive(Debug, Parser)]
struct Case {
    library: Library,
    job: Job,
    format: Format,
    bytes: usize,
    records: u64,
    brokers: String,
    topic: String,
}

#[derive(Serialize, Deserialize)]
struct Order {
    id: u64,
    cents: u64,
    note: String,
}

impl Case {
    /// An order whose JSON has about the size of a value.
    fn order(&self) -> Order {
        Order { id: 1_234_567, cents: 1_999, note: "n".repeat(self.bytes - 37) }
    }

    async fn run(&self) -> Result<Usage, BoxError> {
        match (self.library, self.job) {
            (Library::Tidemark, Job::Produce) => native::produce(self).await?,
            (Library::Tidemark, Job::Consume) => native::consume(self).await?,
            (Library::Rdkafka, Job::Produce) => kafka::produce(self).await?,
            (Library::Rdkafka, Job::Consume) => kafka::consume(self).await?,
        }
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let status = std::fs::read_to_string("/proc/self/status")?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        Ok(Usage {
            rate: self.records as f64 / (cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9),
            peak_mib: peak.ok_or("the kernel shows no peak memory")?.trim().parse::<u64>()? >> 10,
        })
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Usage {
    /// Records per CPU second.
    rate: f64,
    peak_mib: u64,
}

/// Stands for the work of a handler.
fn handle<T>(value: T) {
    black_box(value);
}

/// The median of the rounds, for producing and for consuming.
async fn measure(cluster: &Cluster, library: &str, load: &[&str]) -> Result<[Usage; 2], BoxError> {
    let mut rounds = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        let topic = format!("{library}-{}-{round}", load.join("-"));
        cluster.cli(["topic", "create", &topic, "--partitions", "6"]).await?;
        for (job, usages) in ["produce", "consume"].into_iter().zip(&mut rounds) {
            let mut command = Command::new(std::env::current_exe()?);
            command.args([library, job]).args(load).args([cluster.brokers(), &topic]);
            let output = command.output().await?;
            if !output.status.success() {
                return Err(String::from_utf8_lossy(&output.stderr).into());
            }
            usages.push(serde_json::from_slice::<Usage>(&output.stdout)?);
        }
        cluster.cli(["topic", "delete", &topic, "--yes"]).await?;
    }
    Ok(rounds.map(|mut usages| {
        usages.sort_by(|one, other| one.rate.total_cmp(&other.rate));
        usages[ROUNDS / 2]
    }))
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    if std::env::args().len() > 1 {
        println!("{}", serde_json::to_string(&Case::parse().run().await?)?);
        return Ok(());
    }
    let cluster = Cluster::start(1).await?;
    println!("| Case | Tidemark | rust-rdkafka | Ratio | Peak MiB |\n|---|--:|--:|--:|--:|");
    for (bytes, records) in SIZES {
        for format in ["raw", "json"] {
            let load = [format, &bytes.to_string(), &records.to_string()];
            let ours = measure(&cluster, "tidemark", &load).await?;
            let theirs = measure(&cluster, "rdkafka", &load).await?;
            for ((job, ours), theirs) in ["Produce", "Consume"].into_iter().zip(ours).zip(theirs) {
                println!(
                    "| {job} {bytes} B, {format} | {:.0} | {:.0} | {:.1} | {}, {} |",
                    ours.rate,
                    theirs.rate,
                    ours.rate / theirs.rate,
                    ours.peak_mib,
                    theirs.peak_mib
                );
            }
        }
    }
    Ok(())
}
