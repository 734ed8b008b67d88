//! `scale`: the cost of many partitions on one broker, in time, memory and open files.
//!
//! Creates, lists, fills and consumes N partitions, leaves the broker idle, stops it, kills it and
//! starts it again. Prints the cost of each step.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{
    fs, io,
    num::NonZeroU32,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Parser;
use serde::Serialize;
use tidemark_benches::{
    broker::{Connection, Server, produce_head},
    load::{self, Head, Load, StoreLane},
    usage::{cpu_seconds, own_memory_bytes, resident_bytes},
};
use tidemark_protocol::{
    TopicPartition, limits::REQUEST_PARTITIONS_MAX, messages::MetadataRequest,
};

const TOPIC: &str = "scale";
/// Size of each record, in bytes.
const RECORD_BYTES: usize = 100;
/// Longest wait for any answer of the broker.
const WAIT_MAX: Duration = Duration::from_mins(2);

/// Measures the cost of many partitions on one broker.
#[derive(Parser, Serialize)]
struct Arguments {
    /// Total number of partitions.
    #[arg(long, default_value = "10000")]
    partitions: NonZeroU32,
    /// Create topics with one partition each, instead of one topic with all partitions.
    #[arg(long)]
    topics: bool,
    /// Largest size of a batch, in bytes. Each step that produces writes one batch to each
    /// partition.
    #[arg(long, default_value_t = 1024)]
    batch_bytes: usize,
    /// Most unanswered produce requests.
    #[arg(long, default_value_t = 256)]
    window: u64,
    /// Create topics with `durability=memory`, so that produce requests do not wait for the disk.
    #[arg(long)]
    memory: bool,
    /// How long to observe the idle broker, in seconds.
    #[arg(long, default_value_t = 5)]
    idle_seconds: u64,
    /// Folder for the broker's files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Also write the results to this file, as JSON.
    #[arg(long)]
    #[serde(skip)]
    json: Option<PathBuf>,
}

/// Resources that a process uses.
#[derive(Clone, Copy, Debug, Serialize)]
struct Usage {
    /// CPU time of all its threads since it started, in seconds.
    cpu_seconds: f64,
    /// Anonymous memory, `RssAnon`.
    anonymous_bytes: u64,
    /// Anonymous memory and mapped files, `VmRSS`.
    resident_bytes: u64,
    open_files: usize,
}

/// A step: its duration and CPU time, and the broker's resources after it, if it still runs.
#[derive(Debug, Serialize)]
struct Row {
    step: String,
    seconds: f64,
    broker: Option<Usage>,
}

#[derive(Serialize)]
struct Report<'a> {
    arguments: &'a Arguments,
    rows: &'a [Row],
}

/// The broker under measurement, and the results so far.
struct Walk<'a> {
    arguments: &'a Arguments,
    program: PathBuf,
    data_dir: PathBuf,
    batch: Bytes,
    partitions: Vec<TopicPartition>,
    rows: Vec<Row>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let programs = std::env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    let mut walk = Walk {
        arguments: &arguments,
        program: programs.join("tidemarkd"),
        data_dir: dir.path().join("broker"),
        batch: load::batch(RECORD_BYTES, arguments.batch_bytes),
        partitions: Vec::new(),
        rows: Vec::new(),
    };
    print_head();
    walk.all()?;
    println!("\nanonymous RSS per partition: {}", walk.memory_per_partition());
    if let Some(path) = &arguments.json {
        let report = Report { arguments: &arguments, rows: &walk.rows };
        fs::write(path, serde_json::to_vec_pretty(&report)?)?;
    }
    Ok(())
}

impl Walk<'_> {
    fn all(&mut self) -> Result<()> {
        let broker = self.start("start, nothing there")?;
        self.idle(&broker, "idle, nothing there")?;
        self.step("create", &broker, Self::create)?;
        self.step("list", &broker, Self::list)?;
        self.idle(&broker, "idle, nothing written")?;
        self.step("produce to each", &broker, Self::produce)?;
        self.step("produce to each again", &broker, Self::produce)?;
        self.step("consume each", &broker, |walk, broker| walk.consume(broker, 2))?;
        self.idle(&broker, "idle, all written")?;
        self.stop(broker)?;

        let broker = self.start("start after a clean stop")?;
        self.idle(&broker, "idle after a start")?;
        self.step("consume each, cold", &broker, |walk, broker| walk.consume(broker, 2))?;
        self.step("produce to each, third", &broker, Self::produce)?;
        // Dropping the server kills it.
        drop(broker);

        let broker = self.start("start after kill -9")?;
        self.step("list", &broker, Self::list)?;
        self.step("consume each, cold", &broker, |walk, broker| walk.consume(broker, 3))?;
        self.stop(broker)
    }

    fn start(&mut self, step: &str) -> Result<Server> {
        let began = Instant::now();
        let broker = Server::tidemarkd(&self.program, &self.data_dir)
            .context("start `tidemarkd`; build it with `cargo build --release --workspace`")?;
        let took = began.elapsed();
        self.note(step, took, Some(Usage::of(broker.pid())?));
        Ok(broker)
    }

    fn stop(&mut self, broker: Server) -> Result<()> {
        let began = Instant::now();
        broker.terminate()?;
        self.note("clean stop", began.elapsed(), None);
        Ok(())
    }

    fn idle(&mut self, broker: &Server, step: &str) -> Result<()> {
        let time = Duration::from_secs(self.arguments.idle_seconds);
        self.step(step, broker, |_, _| {
            thread::sleep(time);
            Ok(())
        })
    }

    fn step(
        &mut self,
        step: &str,
        broker: &Server,
        run: impl FnOnce(&mut Self, &Server) -> Result<()>,
    ) -> Result<()> {
        let before = Usage::of(broker.pid())?;
        let began = Instant::now();
        run(self, broker).with_context(|| step.to_owned())?;
        let took = began.elapsed();
        let after = Usage::of(broker.pid())?;
        let cpu_seconds = after.cpu_seconds - before.cpu_seconds;
        self.note(step, took, Some(Usage { cpu_seconds, ..after }));
        Ok(())
    }

    /// Prints and stores the result of a step.
    fn note(&mut self, step: &str, took: Duration, broker: Option<Usage>) {
        let row = Row { step: step.to_owned(), seconds: took.as_secs_f64(), broker };
        print_row(&row);
        self.rows.push(row);
    }

    fn create(&mut self, broker: &Server) -> Result<()> {
        let (count, durable) = (self.arguments.partitions.get(), !self.arguments.memory);
        let mut admin = Connection::open(broker.address)?;
        if !self.arguments.topics {
            self.partitions = admin.create_topic(TOPIC, count, durable)?;
            return Ok(());
        }
        for index in 0..count {
            self.partitions.extend(admin.create_topic(&format!("{TOPIC}-{index}"), 1, durable)?);
        }
        Ok(())
    }

    fn list(&mut self, broker: &Server) -> Result<()> {
        let metadata = Connection::open(broker.address)?.call(&MetadataRequest::default())?;
        let listed: usize = metadata.topics.iter().map(|topic| topic.partitions.len()).sum();
        ensure!(listed == self.partitions.len(), "{listed} partitions are listed");
        Ok(())
    }

    /// Writes one batch to each partition through one connection, with many requests at a time.
    fn produce(&mut self, broker: &Server) -> Result<()> {
        let batch_bytes = self.batch.len();
        let (partitions, batches) = (self.partitions.clone(), self.partitions.len() as u64);
        let lane = Connection::open(broker.address)?.store_lane(partitions[0], batch_bytes);
        lane.stream.set_read_timeout(Some(WAIT_MAX))?;
        let head: Head = Box::new(move |number| {
            let index = usize::try_from(number).expect("counts partitions");
            produce_head(partitions[index], index as u64, batch_bytes)
        });
        let window = self.arguments.window;
        let load = Load { batch: self.batch.clone(), batches, window };
        load::store(vec![StoreLane { head, ..lane }], &load)?;
        Ok(())
    }

    /// Consumes all partitions, each with `batches` batches, through as few subscriptions as
    /// possible.
    fn consume(&mut self, broker: &Server, batches: usize) -> Result<()> {
        for partitions in self.partitions.chunks(REQUEST_PARTITIONS_MAX) {
            let lane = Connection::open(broker.address)?.shared_read_lane(partitions)?;
            lane.stream.set_read_timeout(Some(WAIT_MAX))?;
            load::read(vec![lane], (partitions.len() * batches * self.batch.len()) as u64)?;
        }
        Ok(())
    }

    /// Memory compared with the empty broker, in bytes.
    fn memory_per_partition(&self) -> String {
        let at = |step: &str| {
            let row = self.rows.iter().find(|row| row.step == step);
            row.and_then(|row| row.broker).map_or(0, |usage| usage.anonymous_bytes)
        };
        let empty = at("idle, nothing there");
        let each =
            |step| at(step).saturating_sub(empty) / u64::from(self.arguments.partitions.get());
        let (created, written, started) =
            (each("idle, nothing written"), each("idle, all written"), each("idle after a start"));
        format!("{created} B created, {written} B written, {started} B after a restart")
    }
}

impl Usage {
    fn of(pid: u32) -> io::Result<Self> {
        let proc = Path::new("/proc").join(pid.to_string());
        Ok(Self {
            cpu_seconds: cpu_seconds(pid)?,
            anonymous_bytes: own_memory_bytes(pid)?,
            resident_bytes: resident_bytes(pid)?,
            open_files: fs::read_dir(proc.join("fd"))?.count(),
        })
    }
}

fn print_head() {
    println!(
        "{:<26} {:>9} {:>9} {:>11} {:>11} {:>10}",
        "step", "time", "CPU", "anon RSS", "resident", "open files"
    );
}

fn print_row(row: &Row) {
    let time = format!("{:.3} s", row.seconds);
    let Some(usage) = row.broker else {
        println!("{:<26} {time:>9}", row.step);
        return;
    };
    let mib = |bytes: u64| format!("{}.{} MiB", bytes >> 20, ((bytes % (1 << 20)) * 10) >> 20);
    println!(
        "{:<26} {time:>9} {:>9} {:>11} {:>11} {:>10}",
        row.step,
        format!("{:.2} s", usage.cpu_seconds),
        mib(usage.anonymous_bytes),
        mib(usage.resident_bytes),
        usage.open_files,
    );
}
