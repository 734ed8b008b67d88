//! `pauses`: measures the longest gap between acknowledgements for each Kafka client's producer: in
//! steady state, when its partition leader is killed, and during a rolling restart. Apache Kafka
//! can be measured alongside Tidemark.
//!
//! A gap ends with the acknowledgement of any record.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    sync::mpsc::RecvTimeoutError,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use clap::{Parser, ValueEnum};
use rustix::process::Signal;
use serde::Serialize;
use tidemark_benches::{
    cluster::Cluster,
    producers::{KafkaClient, Producer, ask_for_log},
    report::Spread,
    running::RunningCluster,
};

const TOPIC: &str = "pauses";
/// Acknowledgements before anything is measured, so that connections and caches are warm.
const WARM: usize = 100;
/// How long a producer writes before a leader is killed. franz-go asks for metadata every 5 s at
/// most, and has asked at its start.
const STEADY: Duration = Duration::from_secs(6);
/// How long a producer is watched after its longest pause: a second one may follow.
const WATCHED: Duration = Duration::from_secs(3);
/// How much of a client's log before a pause is shown with it.
const LOG_BEFORE: Duration = Duration::from_millis(20);
/// Longest pause before this program gives up.
const WAIT_MAX: Duration = Duration::from_mins(2);

/// Measures how long producers of Kafka's clients stop when a leader is killed or restarted.
#[derive(Parser, Serialize)]
struct Arguments {
    /// Number of times that a leader is killed, and all brokers are restarted, for each client.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The clients to measure; all without it.
    #[arg(long, value_delimiter = ',')]
    clients: Vec<KafkaClient>,
    /// Leave out the restarts.
    #[arg(long)]
    only_kills: bool,
    /// Print what a client has logged during a longest pause of more than so many milliseconds.
    /// Logging slows the clients down.
    #[arg(long, value_name = "MS")]
    explain: Option<u64>,
    /// Also measure a Kafka cluster of three brokers that runs on this machine, given by the address
    /// of one. Its brokers are killed and restarted, too.
    #[arg(long)]
    kafka: Option<SocketAddr>,
    /// Folder for the brokers' files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Also write the results to this file, as JSON.
    #[arg(long)]
    #[serde(skip)]
    json: Option<PathBuf>,
}

/// Three brokers.
enum Brokers {
    Tidemark(Cluster),
    Kafka(RunningCluster),
}

/// Longest pauses of a client, in milliseconds, one for each round.
#[derive(Serialize)]
struct Pauses {
    brokers: &'static str,
    client: KafkaClient,
    undisturbed: Vec<f64>,
    killed: Vec<f64>,
    restarted: Vec<f64>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let programs = std::env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    let cluster = Cluster::start(&programs.join("tidemarkd"), dir.path(), 3)
        .context("start `tidemarkd`; build it with `cargo build --release --workspace`")?;
    cluster.create_topic(TOPIC, 1, true)?;
    let mut sides = vec![Brokers::Tidemark(cluster)];
    if let Some(address) = arguments.kafka {
        let kafka = RunningCluster::find(address)?;
        kafka.create_topic(TOPIC)?;
        sides.push(Brokers::Kafka(kafka));
    }
    let clients = match &*arguments.clients {
        [] => KafkaClient::value_variants(),
        chosen => chosen,
    };
    row(["Longest pause, ms", "", "nothing happens", "kill -9", "rolling restart"]);
    let mut all = Vec::new();
    for client in clients {
        for brokers in &mut sides {
            let pauses = measure(brokers, *client, &arguments)?;
            pauses.print();
            all.push(pauses);
        }
    }
    if let Some(path) = &arguments.json {
        let report = serde_json::json!({ "arguments": &arguments, "pauses": &all });
        fs::write(path, serde_json::to_vec_pretty(&report)?)?;
    }
    Ok(())
}

fn row([client, brokers, nothing, killed, restarted]: [&str; 5]) {
    println!("{client:<18} {brokers:<9} {nothing:>20} {killed:>20} {restarted:>20}");
}

impl Pauses {
    fn print(&self) {
        let shown = |runs: &[f64]| Spread::of(runs).map_or_else(String::new, |it| it.to_string());
        let [nothing, killed, restarted] =
            [&self.undisturbed, &self.killed, &self.restarted].map(|runs| shown(runs));
        row([&self.client.to_string(), self.brokers, &nothing, &killed, &restarted]);
    }
}

fn measure(brokers: &mut Brokers, client: KafkaClient, arguments: &Arguments) -> Result<Pauses> {
    let (undisturbed, killed, restarted) = (Vec::new(), Vec::new(), Vec::new());
    let mut pauses = Pauses { brokers: brokers.name(), client, undisturbed, killed, restarted };
    let milliseconds = |pause: Duration| pause.as_secs_f64() * 1e3;
    for _ in 0..arguments.rounds {
        let mut command = client.command()?;
        if arguments.explain.is_some() {
            ask_for_log(&mut command);
        }
        let producer = Producer::start(command, &brokers.bootstrap().join(","), TOPIC)?;
        let explain = arguments.explain.map(Duration::from_millis);
        let begin = |what| Watch::begin(&producer, what, explain);
        for _ in 0..WARM {
            producer.acknowledged.recv_timeout(WAIT_MAX).context("nothing is acknowledged")?;
        }
        let pause = begin("nothing happens").settle(STEADY)?;
        pauses.undisturbed.push(milliseconds(pause));

        let leader = brokers.await_in_sync()?;
        let watch = begin("kill -9");
        brokers.kill(leader)?;
        pauses.killed.push(milliseconds(watch.settle(WATCHED)?));
        brokers.start_node(leader)?;
        brokers.await_in_sync()?;

        if !arguments.only_kills {
            begin("the killed node is back").settle(STEADY)?;
            let watch = begin("rolling restart");
            for node in brokers.nodes() {
                brokers.stop(node)?;
                brokers.start_node(node)?;
                brokers.await_in_sync()?;
            }
            pauses.restarted.push(milliseconds(watch.settle(WATCHED)?));
        }
    }
    Ok(pauses)
}

impl Brokers {
    fn name(&self) -> &'static str {
        match self {
            Self::Tidemark(_) => "Tidemark",
            Self::Kafka(_) => "Kafka",
        }
    }

    fn bootstrap(&self) -> Vec<String> {
        match self {
            Self::Tidemark(cluster) => cluster.bootstrap(),
            Self::Kafka(cluster) => cluster.bootstrap(),
        }
    }

    fn nodes(&self) -> Vec<u32> {
        match self {
            Self::Tidemark(_) => vec![1, 2, 3],
            Self::Kafka(cluster) => cluster.nodes(),
        }
    }

    /// The partition's leader, once every replica is in sync.
    fn await_in_sync(&self) -> Result<u32> {
        match self {
            Self::Tidemark(cluster) => {
                let topic = cluster.await_in_sync(TOPIC)?;
                topic.partitions[0].leader.context("a leader")
            }
            Self::Kafka(cluster) => cluster.await_in_sync(TOPIC),
        }
    }

    fn kill(&mut self, node: u32) -> Result<()> {
        match self {
            Self::Tidemark(cluster) => {
                cluster.kill(node);
                Ok(())
            }
            Self::Kafka(cluster) => cluster.end(node, Signal::KILL),
        }
    }

    fn stop(&mut self, node: u32) -> Result<()> {
        match self {
            Self::Tidemark(cluster) => Ok(cluster.stop(node)?),
            Self::Kafka(cluster) => cluster.end(node, Signal::TERM),
        }
    }

    fn start_node(&mut self, node: u32) -> Result<()> {
        match self {
            Self::Tidemark(cluster) => Ok(cluster.start_node(node)?),
            Self::Kafka(cluster) => cluster.start_node(node),
        }
    }
}

/// Looks for the longest pause from its beginning on.
struct Watch<'p> {
    producer: &'p Producer,
    what: &'static str,
    /// A longer pause than this is shown with the client's log.
    explain: Option<Duration>,
    last: Instant,
}

impl<'p> Watch<'p> {
    fn begin(producer: &'p Producer, what: &'static str, explain: Option<Duration>) -> Self {
        let last = producer.acknowledged.try_iter().last().unwrap_or_else(Instant::now);
        Self { producer, what, explain, last }
    }

    /// Prints the log of a long pause, with milliseconds since its beginning.
    fn show(&self, began: Instant, pause: Duration) {
        if self.explain.is_none_or(|bound| pause <= bound) {
            return;
        }
        println!("{}: a pause of {pause:.0?}", self.what);
        for (at, line) in self.producer.logged.try_iter() {
            if at + LOG_BEFORE >= began && at <= began + pause {
                let since = (at + LOG_BEFORE - began).as_secs_f64() - LOG_BEFORE.as_secs_f64();
                println!("{:8.1} {line}", since * 1e3);
            }
        }
    }

    /// The longest pause, once it and this call are `after` ago.
    fn settle(mut self, after: Duration) -> Result<Duration> {
        let called = Instant::now();
        let (mut longest, mut began, mut ended) = (Duration::ZERO, called, called);
        loop {
            match self.producer.acknowledged.recv_timeout(WAIT_MAX) {
                Ok(at) => {
                    let pause = at.saturating_duration_since(self.last);
                    if pause > longest {
                        (longest, began, ended) = (pause, self.last, at.max(called));
                    }
                    self.last = at;
                    if at.saturating_duration_since(ended) > after {
                        self.show(began, longest);
                        return Ok(longest);
                    }
                }
                Err(RecvTimeoutError::Timeout) => bail!("nothing is acknowledged any more"),
                Err(RecvTimeoutError::Disconnected) => bail!("the producer has ended"),
            }
        }
    }
}
