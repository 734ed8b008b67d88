//! `versus`: compares the broker with the floor program, Apache Kafka, NATS and a three-replica
//! cluster, or with an earlier build of itself. Reports throughput, server CPU time, latency and
//! memory in one table.
//!
//! Each round runs the same load on every server, back to back and in alternating order, and yields
//! one ratio per pair. A change in the machine's speed therefore affects both sides of a ratio.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this program prints its results")]
#![expect(clippy::cast_precision_loss, reason = "rates for people")]

use std::{
    fs::{self, File},
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use clap::Parser;
use nix::time::ClockId;
use serde::Serialize;
use tidemark_benches::{
    apache,
    broker::Server,
    cluster::Cluster,
    contender::{Contender, Topic},
    latency,
    load::{self, Load},
    nats,
    report::{Comparison, Spread},
    usage::{holds_deleted_segment, own_memory_bytes, warm_page_cache},
};

const BUILD_FIRST: &str = "build the programs with `cargo build --release --workspace`";
/// Places of the broker among the sides: through its own protocol, and through Kafka's.
const BROKER: usize = 0;
const BROKER_AS_KAFKA: usize = 1;
/// The servers are quiet when together they use less than a tenth of one core for this long.
const QUIET: Duration = Duration::from_millis(50);
/// Most times that a turn waits for that.
const QUIET_LOOKS_MAX: usize = 60;

/// Compares the broker with the floor program, Kafka and NATS, side by side on one machine.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds. The result is the median, with minimum and maximum.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// MiB stored per round without flushes, over all partitions.
    #[arg(long, default_value_t = 512)]
    round_mib: u64,
    /// MiB stored per round with flushes, where the disk limits the rate. 0 leaves them out.
    #[arg(long, default_value_t = 128)]
    flush_round_mib: u64,
    /// Largest size of a batch, in bytes. A larger record gets a batch of its own.
    #[arg(long, default_value_t = 64 << 10)]
    batch_bytes: usize,
    /// Most unacknowledged batches per partition.
    #[arg(long, default_value_t = 32)]
    window: u64,
    /// Sizes of records, in bytes.
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1024])]
    record_bytes: Vec<usize>,
    /// Numbers of partitions; each partition has its own connection.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8])]
    partitions: Vec<u32>,
    /// Requests per round and partition with a single record of 100 bytes each. 0 leaves them out.
    #[arg(long, default_value_t = 20_000)]
    single_requests: u64,
    /// MiB that each program stores and sends before anything is measured: Java compiles meanwhile.
    #[arg(long, default_value_t = 1024)]
    warm_up_mib: u64,
    /// Leave out Kafka, which needs Java, Maven and Maven Central.
    #[arg(long)]
    without_kafka: bool,
    /// Leave out NATS, which needs Go and its modules.
    #[arg(long)]
    without_nats: bool,
    /// Leave out the cluster of three brokers.
    #[arg(long)]
    without_replicas: bool,
    /// Compare with this `tidemarkd` of another build, and with nothing else.
    #[arg(long)]
    earlier: Option<PathBuf>,
    /// Folder for the files of all programs.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Rate of the latency measurement, in MB/s (10^6 bytes).
    #[arg(long, default_value_t = 10)]
    latency_mb_per_second: u64,
    /// Duration of one latency measurement, in seconds. 0 leaves them out.
    #[arg(long, default_value_t = 5)]
    latency_seconds: u64,
    /// Also write the results to this file, as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Write to this file, as JSON, when each server had which load. The scripts in `benches/perf` need it.
    #[arg(long)]
    turns: Option<PathBuf>,
}

/// The parameters of one load.
#[derive(Clone, Copy)]
struct Shape {
    record_bytes: usize,
    partitions: u32,
    flush: bool,
    /// One record in each request.
    single: bool,
}

/// A figure, for each side and round.
struct Row {
    load: String,
    unit: &'static str,
    sides: Vec<Vec<f64>>,
}

/// The time in which one side had one load.
#[derive(Serialize)]
struct Turn {
    load: String,
    side: &'static str,
    pids: Vec<u32>,
    batches: u64,
    batch_bytes: usize,
    /// Of the monotonic clock.
    seconds: Range<f64>,
}

/// The figures of a turn, and when it was.
type Measured = (Vec<f64>, Range<f64>);

/// The running servers, and what was measured so far.
struct Contest<'a> {
    arguments: &'a Arguments,
    dir: &'a Path,
    sides: Vec<(&'static str, Contender)>,
    /// Places in `sides`: the first is divided by the second.
    ratios: Vec<[usize; 2]>,
    rows: Vec<Row>,
    turns: Vec<Turn>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let mut contest = Contest::start(dir.path(), &arguments)?;
    contest.memory("anonymous RSS, idle")?;
    contest.warm_up()?;
    for shape in shapes(&arguments) {
        contest.throughput(shape)?;
    }
    if arguments.latency_seconds > 0 {
        for &flush in flushes(&arguments) {
            contest.latency(flush)?;
        }
    }
    contest.memory("anonymous RSS after all loads")?;
    contest.print();
    if let Some(path) = &arguments.json {
        let of_pair = |&pair| contest.rows.iter().map(move |row| row.compare(pair));
        let comparisons: Vec<_> = contest.ratios.iter().flat_map(of_pair).collect();
        fs::write(path, serde_json::to_vec_pretty(&comparisons)?)?;
    }
    if let Some(path) = &arguments.turns {
        fs::write(path, serde_json::to_vec_pretty(&contest.turns)?)?;
    }
    Ok(())
}

fn flushes(arguments: &Arguments) -> &'static [bool] {
    if arguments.flush_round_mib > 0 { &[false, true] } else { &[false] }
}

fn shapes(arguments: &Arguments) -> Vec<Shape> {
    let mut shapes = Vec::new();
    for &flush in flushes(arguments) {
        for &record_bytes in &arguments.record_bytes {
            for &partitions in &arguments.partitions {
                shapes.push(Shape { record_bytes, partitions, flush, single: false });
            }
        }
    }
    for &partitions in arguments.partitions.iter().filter(|_| arguments.single_requests > 0) {
        shapes.push(Shape { record_bytes: 100, partitions, flush: false, single: true });
    }
    shapes
}

impl<'a> Contest<'a> {
    fn start(dir: &'a Path, arguments: &'a Arguments) -> Result<Self> {
        let program = std::env::current_exe()?.with_file_name("tidemarkd");
        let broker = |program: &Path, name: &str| {
            Server::tidemarkd(program, &dir.join(name))
                .with_context(|| format!("start {}; {BUILD_FIRST}", program.display()))
        };
        let mut sides = vec![
            ("broker", Contender::Broker(broker(&program, "broker")?)),
            ("as Kafka", Contender::BrokerAsKafka(broker(&program, "as-kafka")?)),
        ];
        let mut add = |name, contender| {
            sides.push((name, contender));
            sides.len() - 1
        };
        let mut ratios = Vec::new();
        if let Some(earlier) = &arguments.earlier {
            ratios.push([BROKER, add("earlier", Contender::Broker(broker(earlier, "earlier")?))]);
            let as_kafka = Contender::BrokerAsKafka(broker(earlier, "earlier-as-kafka")?);
            ratios.push([BROKER_AS_KAFKA, add("earlier as Kafka", as_kafka)]);
            return Ok(Self { arguments, dir, sides, ratios, rows: Vec::new(), turns: Vec::new() });
        }
        let start_floor = || {
            let mut floor = Command::new(program.with_file_name("floor"));
            Server::start(floor.arg("--dir").arg(dir), |line| line.parse().ok())
                .context(BUILD_FIRST)
        };
        let floor = add("floor", Contender::Floor(start_floor()?));
        let kafka_floor = add("Kafka floor", Contender::FloorAsKafka(start_floor()?));
        ratios.extend([[BROKER, floor], [BROKER_AS_KAFKA, kafka_floor], [kafka_floor, floor]]);
        if !arguments.without_kafka {
            let kafka =
                apache::start(&dir.join("kafka")).context("`--without-kafka` leaves it out")?;
            let kafka = add("Kafka", Contender::Kafka(kafka));
            ratios.extend([[BROKER_AS_KAFKA, kafka], [kafka_floor, kafka]]);
        }
        if !arguments.without_nats {
            let start = |name, flush| {
                nats::start(&dir.join(name), flush).context("`--without-nats` leaves it out")
            };
            let (in_memory, flushing) = (start("nats", false)?, start("nats-flushing", true)?);
            ratios.push([BROKER, add("NATS", Contender::Nats { in_memory, flushing })]);
        }
        if !arguments.without_replicas {
            let cluster = Cluster::start(&program, dir, 3)?;
            ratios.push([add("3 replicas", Contender::Replicated(cluster)), BROKER]);
        }
        Ok(Self { arguments, dir, sides, ratios, rows: Vec::new(), turns: Vec::new() })
    }

    /// Large batches, and small ones until Java has compiled what each request runs through.
    fn warm_up(&self) -> Result<()> {
        let mib = self.arguments.warm_up_mib;
        for (name, contender) in self.sides.iter().filter(|_| mib > 0) {
            for (record_bytes, batch_bytes, batches) in
                [(1024, 64 << 10, mib * 16), (100, 1, mib * 100)]
            {
                let load =
                    Load { batch: load::batch(record_bytes, batch_bytes), batches, window: 32 };
                let topic = contender.create(format!("warm-{batch_bytes}"), 1, false, &load)?;
                load::store(topic.store_lanes()?, &load).context(*name)?;
                load::read(topic.read_lanes()?, load.bytes()).context(*name)?;
                topic.delete()?;
            }
        }
        Ok(())
    }

    /// Gives each side a new topic in each round. `visit` has a turn for each of `names`, and returns a figure for each of `figures`.
    fn measure(
        &mut self,
        names: &[String],
        figures: Vec<(String, &'static str)>,
        (load, partitions, flush): (&Load, u32, bool),
        visit: impl Fn(&Contender, &Topic<'_>) -> Result<Vec<Measured>>,
    ) -> Result<()> {
        let row = |(load, unit)| Row { load, unit, sides: vec![Vec::new(); self.sides.len()] };
        let mut rows: Vec<_> = figures.into_iter().map(row).collect();
        let mut order: Vec<_> = self.sides.iter().enumerate().collect();
        let mut kept = Vec::new();
        for round in 0..self.arguments.rounds {
            for &(place, (name, contender)) in &order {
                let topic = format!("versus-{}-{round}", self.rows.len());
                let topic = contender.create(topic, partitions, flush, load)?;
                self.await_quiet()?;
                let bytes = load.bytes() * u64::from(partitions) * contender.replicas();
                warm_page_cache(self.dir, bytes)?;
                let measured = visit(contender, &topic);
                let measured = measured.with_context(|| format!("{name}: {}", names[0]))?;
                for (row, figure) in rows.iter_mut().zip(measured.iter().flat_map(|one| &one.0)) {
                    row.sides[place].push(*figure);
                }
                self.turns.extend(names.iter().zip(measured).map(|(turn, (_, seconds))| Turn {
                    load: turn.clone(),
                    side: name,
                    pids: contender.pids(),
                    batches: load.batches * u64::from(partitions),
                    batch_bytes: load.batch.len(),
                    seconds,
                }));
                // Some disks flush blocks several times faster that were written a moment ago.
                if flush { kept.push(topic) } else { topic.delete()? }
            }
            order.reverse();
        }
        kept.into_iter().try_for_each(Topic::delete)?;
        eprintln!("measured: {}", names[0]);
        self.rows.append(&mut rows);
        Ok(())
    }

    /// No side is to pay for what the one before it has left to the disk, or still cleans up.
    fn await_quiet(&self) -> Result<()> {
        let used = || self.sides.iter().map(|(_, side)| side.cpu_seconds()).sum::<Result<f64, _>>();
        for _ in 0..QUIET_LOOKS_MAX {
            let before = used()?;
            thread::sleep(QUIET);
            let mut pids = self.sides.iter().flat_map(|(_, side)| side.pids());
            let is_deleting = pids.any(|pid| holds_deleted_segment(pid).unwrap_or(false));
            if !is_deleting && used()? - before < QUIET.as_secs_f64() / 10.0 {
                break;
            }
        }
        Ok(rustix::fs::syncfs(File::open(self.dir)?)?)
    }

    fn throughput(&mut self, shape: Shape) -> Result<()> {
        let (Shape { record_bytes, partitions, flush, single }, arguments) =
            (shape, self.arguments);
        let batch = load::batch(record_bytes, if single { 1 } else { arguments.batch_bytes });
        let mib = if flush { arguments.flush_round_mib } else { arguments.round_mib };
        let batches = if single {
            arguments.single_requests
        } else {
            ((mib << 20) / u64::from(partitions)).div_ceil(batch.len() as u64)
        };
        let load = Load { batch, batches, window: arguments.window };
        // Thousands of requests or megabytes. CPU time is reported per thousand of these.
        let (amount, units) = if single {
            (batches as f64 / 1e3, ["k/s", "µs CPU"])
        } else {
            (load.bytes() as f64 / 1e6, ["MB/s", "s CPU/GB"])
        };
        let amount = amount * f64::from(partitions);
        let how = if single { ", one a request" } else { flushed(flush) };
        let reads = !flush && !single;
        let verbs = if reads { &["produce", "consume"][..] } else { &["produce"] };
        let named = |verb| format!("{verb} {record_bytes} B x {partitions}{how}");
        let names: Vec<_> = verbs.iter().map(named).collect();
        let figures = names.iter().flat_map(|name| units.map(|unit| (name.clone(), unit)));
        self.measure(&names, figures.collect(), (&load, partitions, flush), |contender, topic| {
            let cost = |work: &dyn Fn() -> Result<Duration>| {
                let (began, before) = (monotonic_seconds()?, contender.cpu_seconds()?);
                work()?;
                let (ended, used) = (monotonic_seconds()?, contender.cpu_seconds()? - before);
                anyhow::Ok((vec![amount / (ended - began), used * 1e3 / amount], began..ended))
            };
            let mut figures = vec![cost(&|| Ok(load::store(topic.store_lanes()?, &load)?))?];
            if reads {
                figures.push(cost(&|| Ok(load::read(topic.read_lanes()?, load.bytes())?))?);
            }
            Ok(figures)
        })
    }

    fn latency(&mut self, flush: bool) -> Result<()> {
        let Arguments { latency_mb_per_second: mb, latency_seconds, .. } = *self.arguments;
        let load = latency::load(mb * 1_000_000 * latency_seconds);
        let name = |quantile| format!("end to end {quantile} at {mb} MB/s{}", flushed(flush));
        let figures = latency::QUANTILES.map(|(quantile, _)| (name(quantile), "µs"));
        let names = [format!("end to end at {mb} MB/s{}", flushed(flush))];
        self.measure(&names, figures.into(), (&load, 1, flush), |_, topic| {
            let (store, read) = (topic.store_lanes()?.remove(0), topic.read_lanes()?.remove(0));
            let began = monotonic_seconds()?;
            let latencies = latency::end_to_end(store, read, &load, mb * 1_000_000)?;
            Ok(vec![(latency::micros(&latencies).into(), began..monotonic_seconds()?)])
        })
    }

    /// Of the largest process of each side.
    fn memory(&mut self, name: &str) -> Result<()> {
        let mut sides = Vec::new();
        for (_, contender) in &self.sides {
            let mut each = contender.pids().into_iter().map(own_memory_bytes);
            let bytes = each.try_fold(0, |most, bytes| bytes.map(|bytes| bytes.max(most)))?;
            sides.push(vec![bytes as f64 / f64::from(1 << 20)]);
        }
        self.rows.push(Row { load: name.to_owned(), unit: "MiB", sides });
        Ok(())
    }

    /// The median of each side, then the ratios with their spread.
    fn print(&self) {
        let name = |place: usize| self.sides[place].0;
        let mut head = vec!["load".to_owned(), "unit".to_owned()];
        head.extend(self.sides.iter().map(|(name, _)| (*name).to_owned()));
        head.extend(self.ratios.iter().map(|&[one, by]| format!("{}/{}", name(one), name(by))));
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::ASCII_MARKDOWN).set_header(head);
        for row in &self.rows {
            let mut cells = vec![row.load.clone(), row.unit.to_owned()];
            let medians = row.sides.iter().filter_map(|runs| Spread::of(runs));
            cells.extend(medians.map(|spread| format!("{:.*}", spread.digits(), spread.median)));
            cells.extend(self.ratios.iter().map(|&pair| row.compare(pair).ratio.to_string()));
            table.add_row(cells);
        }
        println!("{table}");
    }
}

impl Row {
    fn compare(&self, [one, by]: [usize; 2]) -> Comparison {
        Comparison::of(self.load.clone(), self.unit, &self.sides[by], &self.sides[one])
    }
}

fn flushed(flush: bool) -> &'static str {
    if flush { ", flushed" } else { "" }
}

/// The clock that `perf record --clockid monotonic` uses, too.
fn monotonic_seconds() -> Result<f64> {
    Ok(Duration::from(ClockId::CLOCK_MONOTONIC.now()?).as_secs_f64())
}
