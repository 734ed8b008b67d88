//! `restart`: measures how long a broker with a large data set takes to start after `kill -9`, and
//! checks that it has every acknowledged batch.
//!
//! Fills a durable topic, then repeatedly kills the broker while it handles durable produce
//! requests. Fails if a batch is lost.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{
    fs,
    io::{self, IsTerminal, Write},
    num::NonZeroU32,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use clap::Parser;
use serde::Serialize;
use tidemark_benches::{
    broker::{Connection, Server, evict},
    load::{self, Load, StoreLane},
    report::Spread,
};
use tidemark_protocol::{
    Offset, TopicPartition,
    batch::Batch,
    messages::{Isolation, ListOffsetsPartition, ListOffsetsRequest, OffsetQuery},
};

const TOPIC: &str = "restart";
/// Longest wait for any answer of the broker.
const WAIT_MAX: Duration = Duration::from_mins(2);

/// Measures how long a broker with much data takes to start after it was killed.
#[derive(Parser, Serialize)]
struct Arguments {
    /// MiB in the topic before the first kill.
    #[arg(long, default_value_t = 4096)]
    mib: u64,
    /// Partitions of the topic, each with its own producing connection.
    #[arg(long, default_value = "4")]
    partitions: NonZeroU32,
    /// Number of kills.
    #[arg(long, default_value = "20")]
    kills: NonZeroU32,
    /// Most MiB acknowledged between a start and the next kill; kills are spread evenly up to it.
    #[arg(long, default_value_t = 128)]
    kill_mib: u64,
    /// Size of a record, in bytes.
    #[arg(long, default_value_t = 1024)]
    record_bytes: usize,
    /// Largest size of a batch, in bytes.
    #[arg(long, default_value_t = 64 << 10)]
    batch_bytes: usize,
    /// Most unacknowledged batches per partition.
    #[arg(long, default_value_t = 32)]
    window: u64,
    /// Evict the data from the page cache before each start, to simulate a restart of the machine.
    #[arg(long)]
    evict: bool,
    /// Folder for the broker's files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Also write the results to this file, as JSON.
    #[arg(long)]
    #[serde(skip)]
    json: Option<PathBuf>,
}

/// One kill and the start after it.
#[derive(Debug, Serialize)]
struct Restart {
    /// Bytes acknowledged since the previous start.
    acknowledged_bytes: u64,
    /// Time from the start of the process until it reports that it is ready.
    ready_seconds: f64,
}

#[derive(Serialize)]
struct Report<'a> {
    arguments: &'a Arguments,
    restarts: &'a [Restart],
    ready_seconds: Spread,
}

/// The topic under test and its expected content.
struct Trial<'a> {
    arguments: &'a Arguments,
    program: PathBuf,
    data_dir: PathBuf,
    batch: Bytes,
    batch_records: u64,
    partitions: Vec<TopicPartition>,
    /// The log end of each partition at the last check.
    ends: Vec<Offset>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let programs = std::env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    let batch = load::batch(arguments.record_bytes, arguments.batch_bytes);
    let batch_records = Batch::parse(&mut batch.clone())?.header.record_count.into();
    let mut trial = Trial {
        arguments: &arguments,
        program: programs.join("tidemarkd"),
        data_dir: dir.path().join("broker"),
        batch,
        batch_records,
        partitions: Vec::new(),
        ends: Vec::new(),
    };
    let (mut broker, _) = trial.start()?;
    trial.fill(&broker)?;
    let mut restarts = Vec::new();
    for kill in 1..=arguments.kills.get() {
        progress(&format!("kill {kill} of {}", arguments.kills));
        let (acknowledged_bytes, (after, ready)) = trial.kill_and_start(broker, kill)?;
        broker = after;
        restarts.push(Restart { acknowledged_bytes, ready_seconds: ready.as_secs_f64() });
    }
    progress("reading everything back");
    let read = trial.read_back(&broker)?;
    progress("");
    let times: Vec<f64> = restarts.iter().map(|restart| restart.ready_seconds).collect();
    let ready_seconds = Spread::of(&times).context("at least one kill")?;
    let Spread { median, min, max } = ready_seconds;
    println!("{} kills, no acknowledged batch lost", arguments.kills);
    println!("start to ready: median {median:.3} s, min {min:.3} s, max {max:.3} s");
    println!("read back after the last: {read}");
    if let Some(path) = &arguments.json {
        let report = Report { arguments: &arguments, restarts: &restarts, ready_seconds };
        fs::write(path, serde_json::to_vec_pretty(&report)?)?;
    }
    Ok(())
}

impl Trial<'_> {
    fn start(&self) -> Result<(Server, Duration)> {
        let began = Instant::now();
        let broker = Server::tidemarkd(&self.program, &self.data_dir)
            .context("start `tidemarkd`; build it with `cargo build --release --workspace`")?;
        Ok((broker, began.elapsed()))
    }

    fn fill(&mut self, broker: &Server) -> Result<()> {
        let count = self.arguments.partitions.get();
        self.partitions = Connection::open(broker.address)?.create_topic(TOPIC, count, true)?;
        let batches =
            (self.arguments.mib << 20).div_ceil(u64::from(count) * self.batch.len() as u64);
        let load = Load { batch: self.batch.clone(), batches, window: self.arguments.window };
        let mut writing = Writing::begin(self.lanes(broker)?, load);
        let (mut acknowledged, all) = (0, batches * u64::from(count));
        for () in &writing.acknowledgements {
            acknowledged += 1;
            if acknowledged % 256 == 0 || acknowledged == all {
                let mib = (acknowledged * self.batch.len() as u64) >> 20;
                progress(&format!("{mib} of {} MiB written", self.arguments.mib));
            }
        }
        let counts = writing.end()?;
        self.ends = vec![0; self.partitions.len()];
        self.check(broker, &counts)
    }

    /// Kills the broker during produce requests and starts it again. Returns the bytes acknowledged
    /// before the kill, the new broker, and how long it took to be ready.
    fn kill_and_start(&mut self, broker: Server, kill: u32) -> Result<(u64, (Server, Duration))> {
        let Arguments { kills, kill_mib, window, .. } = *self.arguments;
        let bytes = (kill_mib << 20) * u64::from(kill) / u64::from(kills.get());
        let load = Load { batch: self.batch.clone(), batches: u64::MAX, window };
        let mut writing = Writing::begin(self.lanes(&broker)?, load);
        let wanted = usize::try_from(bytes.div_ceil(self.batch.len() as u64))?.max(1);
        let seen = writing.acknowledgements.iter().take(wanted).count();
        // Dropping the server kills it.
        drop(broker);
        let cut_off = writing.end();
        ensure!(seen == wanted, "produces failed before the kill: {cut_off:?}");
        let counts = writing.counts();
        if self.arguments.evict {
            evict(&self.data_dir)?;
        }
        let started = self.start()?;
        self.check(&started.0, &counts).with_context(|| format!("after kill {kill}"))?;
        Ok((counts.iter().sum::<u64>() * self.batch.len() as u64, started))
    }

    fn lanes(&self, broker: &Server) -> Result<Vec<StoreLane>> {
        let open = |partition: &TopicPartition| {
            let lane = Connection::open(broker.address)?.store_lane(*partition, self.batch.len());
            lane.stream.set_read_timeout(Some(WAIT_MAX))?;
            Ok(lane)
        };
        self.partitions.iter().map(open).collect()
    }

    /// Checks that each partition has every acknowledged batch, perhaps some of the unacknowledged
    /// ones, each of them complete, and nothing else.
    fn check(&mut self, broker: &Server, acknowledged: &[u64]) -> Result<()> {
        let question = |&partition| ListOffsetsPartition {
            partition,
            leader_epoch: None,
            query: OffsetQuery::Latest,
            timestamp_ms: 0,
        };
        let request = ListOffsetsRequest {
            partitions: self.partitions.iter().map(question).collect(),
            isolation: Isolation::default(),
        };
        let answers = Connection::open(broker.address)?.call(&request)?.partitions;
        ensure!(answers.len() == self.partitions.len(), "the broker answers for each partition");
        for ((answer, end), acknowledged) in
            answers.into_iter().zip(&mut self.ends).zip(acknowledged)
        {
            let found = answer.map_err(io::Error::other)?.offset;
            let least = *end + acknowledged * self.batch_records;
            let most = least + self.arguments.window * self.batch_records;
            if found < least {
                bail!("records are lost: acknowledged up to offset {least}, found up to {found}");
            }
            ensure!(
                found <= most,
                "too many records: sent up to offset {most}, found up to {found}"
            );
            ensure!(found % self.batch_records == 0, "found an incomplete batch at offset {found}");
            *end = found;
        }
        Ok(())
    }

    /// Reads all partitions completely; fails if bytes are missing.
    fn read_back(&self, broker: &Server) -> Result<String> {
        let (mut bytes, began) = (0, Instant::now());
        for (partition, end) in self.partitions.iter().zip(&self.ends) {
            let lane = Connection::open(broker.address)?.read_lane(*partition)?;
            lane.stream.set_read_timeout(Some(WAIT_MAX))?;
            let wanted = end / self.batch_records * self.batch.len() as u64;
            load::read(vec![lane], wanted)?;
            bytes += wanted;
        }
        let took = began.elapsed();
        let rate = u128::from(bytes) / took.as_micros().max(1);
        Ok(format!("{} MiB in {:.1} s, {rate} MB/s", bytes >> 20, took.as_secs_f64()))
    }
}

/// A thread that writes to lanes.
struct Writing {
    thread: Option<thread::JoinHandle<io::Result<Duration>>>,
    counts: Vec<Arc<AtomicU64>>,
    /// One message per acknowledged batch; closed when the writing ends.
    acknowledgements: mpsc::Receiver<()>,
}

impl Writing {
    fn begin(lanes: Vec<StoreLane>, load: Load) -> Self {
        let (sender, acknowledgements) = mpsc::channel();
        let counts: Vec<_> = lanes.iter().map(|_| Arc::new(AtomicU64::new(0))).collect();
        let counted = lanes.into_iter().zip(counts.iter().cloned());
        let lanes = counted.map(|(lane, count)| counting(lane, count, sender.clone())).collect();
        drop(sender);
        let thread = Some(thread::spawn(move || load::store(lanes, &load)));
        Self { thread, counts, acknowledgements }
    }

    /// Waits until the writing ends or fails. Returns the acknowledged batches of each lane.
    fn end(&mut self) -> io::Result<Vec<u64>> {
        // Drains until the last lane is done, because the thread ends with the first one that
        // fails.
        self.acknowledgements.iter().for_each(drop);
        let thread = self.thread.take().expect("ended once");
        thread.join().expect("lanes do not panic")?;
        Ok(self.counts())
    }

    fn counts(&self) -> Vec<u64> {
        self.counts.iter().map(|count| count.load(Ordering::Acquire)).collect()
    }
}

/// Wraps a lane so that it publishes its acknowledgements.
fn counting(lane: StoreLane, count: Arc<AtomicU64>, each: mpsc::Sender<()>) -> StoreLane {
    let StoreLane { stream, head, tail, mut acknowledged } = lane;
    let acknowledged = Box::new(move |stream: &mut std::net::TcpStream| {
        let now = acknowledged(stream)?;
        for _ in count.swap(now, Ordering::AcqRel)..now {
            // After the kill nothing receives these any more.
            each.send(()).ok();
        }
        Ok(now)
    });
    StoreLane { stream, head, tail, acknowledged }
}

/// Shows progress on one line of a terminal; an empty text clears it.
fn progress(text: &str) {
    let mut stderr = io::stderr().lock();
    if stderr.is_terminal() {
        // A failure to show progress does not matter.
        write!(stderr, "\r\x1b[K{text}").and_then(|()| stderr.flush()).ok();
    }
}
