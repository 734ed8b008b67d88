//! `groups`: measures how fast a large group rebalances, how long its partitions pause, and a
//! broker's offset commit throughput.
//!
//! By default, 100 members consume 300 partitions that receive records at a steady rate. In each
//! round, one member joins, one leaves and one fails. For each change, the benchmark measures the
//! time until all members have their new assignment, and each partition's longest pause. A period
//! without changes serves as the baseline.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this program prints its results")]

use std::{
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use hdrhistogram::Histogram;
use serde::Serialize;
use tidemark_benches::cluster::Cluster;
use tidemark_client::{
    Client, ClientConfig, GroupConfig, NewTopic, ProducerConfig, ProducerRecord,
};
use tidemark_protocol::{PartitionIndex, TopicPartition, messages::OffsetToCommit};
use tokio::{sync::watch, task::JoinHandle};

const TOPIC: &str = "groups";
const GROUP: &str = "groups";
/// Longest wait for any step before this program gives up.
const WAIT_MAX: Duration = Duration::from_mins(2);
/// How long partitions are observed after a change.
const SETTLED: Duration = Duration::from_secs(3);
/// How often the group's state is queried, which is the resolution of the measurement.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Measures how fast groups rebalance, and how many commits a broker takes.
#[derive(Parser, Serialize)]
struct Arguments {
    #[arg(long, default_value_t = 100)]
    members: usize,
    #[arg(long, default_value_t = 300)]
    partitions: u32,
    /// Milliseconds between two records of a partition, which is the resolution of pauses.
    #[arg(long, default_value_t = 50)]
    pace_ms: u64,
    /// Number of rounds; in each, a member joins, one leaves and one fails.
    #[arg(long, default_value_t = 10)]
    rounds: usize,
    /// Duration of the measurement of commits, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    commit_seconds: u64,
    /// Groups that commit at the same time, each waiting for one commit before the next.
    #[arg(long, default_value_t = 64)]
    committers: usize,
    /// Connections that these groups share, like consumers in one process. By default, each group
    /// has its own.
    #[arg(long)]
    connections: Option<usize>,
    /// Folder for the broker's files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Also write the results to this file, as JSON.
    #[arg(long)]
    #[serde(skip)]
    json: Option<PathBuf>,
}

/// The last reader of a partition, when it read, and the longest pause since the last reset.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    member: usize,
    at: Option<Instant>,
    longest: Duration,
    has_moved: bool,
}

/// The readings of all partitions, which all members update.
#[derive(Debug, Default)]
struct Readings(Mutex<BTreeMap<PartitionIndex, Reading>>);

impl Readings {
    fn read(&self, partition: PartitionIndex, member: usize) {
        let mut readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reading = readings.entry(partition).or_default();
        let now = Instant::now();
        if let Some(before) = reading.at {
            reading.longest = reading.longest.max(now - before);
        }
        reading.has_moved |= reading.at.is_some() && reading.member != member;
        (reading.member, reading.at) = (member, Some(now));
    }

    /// Resets the pauses, but keeps the readers.
    fn reset(&self) {
        let mut readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for reading in readings.values_mut() {
            (reading.longest, reading.has_moved) = (Duration::ZERO, false);
        }
    }

    fn snapshot(&self) -> BTreeMap<PartitionIndex, Reading> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

struct Member {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// The results for one kind of change, over all rounds. All vectors are sorted.
#[derive(Default, Serialize)]
struct Change {
    what: &'static str,
    /// Time until the coordinator reported that every member had its assignment.
    settled_ms: Vec<f64>,
    moved: usize,
    /// Longest time without a record, of every partition that kept its member.
    unmoved_pauses_ms: Vec<f64>,
    /// The same, of partitions that moved to another member.
    moved_pauses_ms: Vec<f64>,
}

#[derive(Serialize)]
struct Commits {
    per_minute: f64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let programs = std::env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    let cluster = Cluster::start(&programs.join("tidemarkd"), dir.path(), 1)
        .context("start `tidemarkd`; build it with `cargo build --release --workspace`")?;
    let address = cluster.bootstrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let (changes, commits) = runtime.block_on(async {
        let changes = rebalances(&arguments, &address).await?;
        anyhow::Ok((changes, commits(&arguments, &address).await?))
    })?;
    for change in &changes {
        println!("{change}");
    }
    println!(
        "commits: {:.0} a minute; p50 {:.2} ms, p99 {:.2} ms, p99.9 {:.2} ms, max {:.2} ms",
        commits.per_minute, commits.p50_ms, commits.p99_ms, commits.p999_ms, commits.max_ms
    );
    if let Some(path) = &arguments.json {
        let report = serde_json::json!({
            "arguments": &arguments, "changes": &changes, "commits": &commits,
        });
        std::fs::write(path, serde_json::to_vec_pretty(&report)?)?;
    }
    Ok(())
}

async fn connect(address: &[String]) -> Result<Client> {
    let config = ClientConfig { bootstrap: address.to_vec(), ..ClientConfig::default() };
    Ok(Client::connect(config).await?)
}

async fn rebalances(arguments: &Arguments, address: &[String]) -> Result<[Change; 4]> {
    let client = connect(address).await?;
    let admin = client.admin().with_timeout(WAIT_MAX);
    // With durability `memory`, because the disk's flushes are not part of this measurement.
    let topic = NewTopic::new(TOPIC).partitions(arguments.partitions);
    admin.create_topic(topic.setting("durability", "memory")).await?;
    let readings = Arc::<Readings>::default();
    let mut members = Vec::new();
    for number in 0..arguments.members {
        members.push(join(&client, number, &readings));
    }
    stable(&client, arguments.members).await?;
    let writing = Arc::new(AtomicBool::new(true));
    let pace = Duration::from_millis(arguments.pace_ms);
    let writer = spawn(write(client.clone(), arguments.partitions, pace, Arc::clone(&writing)));
    let mut changes =
        ["nothing", "join", "leave", "crash"].map(|what| Change { what, ..Change::default() });
    let [nothing, join_, leave, crash] = &mut changes;
    let count = members.len();
    let mut number = count;
    let mut joined = |members: &mut Vec<Member>| {
        members.push(join(&client, number, &readings));
        number += 1;
    };
    tokio::time::sleep(SETTLED).await;
    for round in 0..arguments.rounds {
        eprintln!("round {} of {}", round + 1, arguments.rounds);
        readings.reset();
        nothing.measure(&client, &readings, count).await?;

        readings.reset();
        joined(&mut members);
        join_.measure(&client, &readings, count + 1).await?;

        readings.reset();
        let leaver = members.remove(0);
        leaver.stop.send_replace(true);
        leave.measure(&client, &readings, count).await?;
        leaver.task.await?;

        readings.reset();
        members.remove(0).task.abort();
        crash.measure(&client, &readings, count - 1).await?;
        joined(&mut members);
        stable(&client, count).await?;
    }
    for change in &mut changes {
        for times in
            [&mut change.settled_ms, &mut change.unmoved_pauses_ms, &mut change.moved_pauses_ms]
        {
            times.sort_unstable_by(f64::total_cmp);
        }
    }

    writing.store(false, Ordering::Relaxed);
    writer.await??;
    for member in members {
        member.task.abort();
    }
    Ok(changes)
}

fn join(client: &Client, number: usize, readings: &Arc<Readings>) -> Member {
    let mut config = GroupConfig::new(GROUP).topic(TOPIC);
    config.consumer.prefetch_bytes = 256 << 10;
    let mut member = client.group_consumer(config);
    let (stop, stopped) = watch::channel(false);
    let readings = Arc::clone(readings);
    let task = spawn(async move {
        while !*stopped.borrow() {
            // An error means that a rebalance has interrupted the member; the next poll continues.
            for record in member.poll(Duration::from_millis(100)).await.unwrap_or_default() {
                readings.read(record.partition, number);
            }
        }
        drop(member.close().await);
    });
    Member { stop, task }
}

async fn write(
    client: Client,
    partitions: u32,
    pace: Duration,
    writing: Arc<AtomicBool>,
) -> Result<()> {
    let producer = client.producer(ProducerConfig::default());
    let topic: Arc<str> = TOPIC.into();
    let mut ticks = tokio::time::interval(pace);
    while writing.load(Ordering::Relaxed) {
        ticks.tick().await;
        for partition in 0..partitions {
            let record = ProducerRecord::to(topic.clone()).partition(partition).value("x");
            drop(producer.send(record).await?);
        }
    }
    Ok(producer.close().await?)
}

/// Waits until the group is stable with `count` members.
async fn stable(client: &Client, count: usize) -> Result<()> {
    let deadline = Instant::now() + WAIT_MAX;
    let admin = client.admin().with_timeout(WAIT_MAX);
    loop {
        if let Ok(group) = admin.describe_group(GROUP).await
            && group.members.len() == count
            && group.state == tidemark_protocol::messages::GroupState::Stable
        {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "the group is not stable with {count} members after {WAIT_MAX:?}"
        );
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

impl Change {
    /// Waits until the group is stable with `count` members, and records the time and the pauses.
    async fn measure(&mut self, client: &Client, readings: &Readings, count: usize) -> Result<()> {
        let begun = Instant::now();
        stable(client, count).await?;
        self.settled_ms.push(milliseconds(begun.elapsed()));
        tokio::time::sleep(SETTLED).await;
        for reading in readings.snapshot().into_values() {
            let pause_ms = milliseconds(reading.longest);
            if reading.has_moved {
                self.moved += 1;
                self.moved_pauses_ms.push(pause_ms);
            } else {
                self.unmoved_pauses_ms.push(pause_ms);
            }
        }
        Ok(())
    }
}

impl fmt::Display for Change {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, settled_ms, moved, unmoved_pauses_ms, moved_pauses_ms } = self;
        write!(out, "{what}: settled in {}", spread(settled_ms))?;
        write!(out, "; pause of partitions that stayed {}", spread(unmoved_pauses_ms))?;
        write!(out, "; {moved} moved, pause {}", spread(moved_pauses_ms))
    }
}

fn spread(sorted: &[f64]) -> String {
    let Some(max) = sorted.last() else { return "-".to_owned() };
    let (median, p99) = (percentile(sorted, 50), percentile(sorted, 99));
    format!("median {median:.0} ms, p99 {p99:.0} ms, max {max:.0} ms")
}

/// The nearest rank; `sorted` is not empty.
fn percentile(sorted: &[f64], percent: usize) -> f64 {
    sorted[(sorted.len() * percent).div_ceil(100).max(1) - 1]
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Measures groups that only commit, each waiting for one commit before the next.
async fn commits(arguments: &Arguments, address: &[String]) -> Result<Commits> {
    let client = connect(address).await?;
    let topic_id = client.admin().describe_topic(TOPIC).await?.topic.id;
    let mut clients = Vec::new();
    for _ in 0..arguments.connections.unwrap_or(arguments.committers).max(1) {
        clients.push(connect(address).await?);
    }
    let until = Instant::now() + Duration::from_secs(arguments.commit_seconds);
    let count = Arc::new(AtomicU64::new(0));
    let mut tasks = Vec::new();
    for (number, client) in (0..arguments.committers).zip(clients.iter().cycle()) {
        let (client, count) = (client.clone(), Arc::clone(&count));
        tasks.push(spawn(async move {
            let group = format!("committer-{number}");
            let admin = client.admin().with_timeout(WAIT_MAX);
            let mut latencies = Histogram::<u64>::new(3)?;
            let mut offset = 0;
            while Instant::now() < until {
                offset += 1;
                let one = OffsetToCommit {
                    partition: TopicPartition { topic_id, partition: 0 },
                    offset,
                    leader_epoch: None,
                    metadata: String::new(),
                };
                let begun = Instant::now();
                let outcomes = admin.commit_offsets(&group, vec![one]).await?;
                ensure!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
                latencies.record(u64::try_from(begun.elapsed().as_micros())?)?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(latencies)
        }));
    }
    let mut all = Histogram::<u64>::new(3)?;
    for task in tasks {
        all.add(task.await??)?;
    }
    let at = |quantile: f64| milliseconds(Duration::from_micros(all.value_at_quantile(quantile)));
    #[expect(clippy::cast_precision_loss, reason = "a rate for people")]
    let per_minute = count.load(Ordering::Relaxed) as f64 * 60.0 / arguments.commit_seconds as f64;
    Ok(Commits {
        per_minute,
        p50_ms: at(0.5),
        p99_ms: at(0.99),
        p999_ms: at(0.999),
        max_ms: at(1.0),
    })
}

#[expect(clippy::disallowed_methods, reason = "this program ends with its tasks")]
fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(task)
}
