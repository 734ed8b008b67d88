//! `growth`: measures the cost of ten times as many connections and ten times as much data, and the
//! effect of a catch-up consumer on tailing consumers. `scale` does the same for partitions, and
//! `ids` for groups.
#![expect(clippy::print_stdout, reason = "this program prints its results")]
#![expect(clippy::cast_precision_loss, reason = "rates for people")]

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Instant,
};

use anyhow::{Context, Result};
use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidemark_benches::{
    broker::{Connection, Server, evict},
    kafka, latency,
    load::{self, Load, StoreLane},
    report::{Comparison, Spread, table_of},
    usage::{cpu_seconds, own_memory_bytes},
};

/// Requests of all connections together, in a round.
const REQUESTS: u64 = 50_000;
/// Rate and duration of a measurement of latency.
const BYTES_PER_SECOND: u64 = 10_000_000;
const SECONDS: u64 = 2;

/// Measures how the broker's costs grow with connections and data.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds. The result is the median, with minimum and maximum.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Numbers of producers, each with a connection and one record a request.
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1_000, 9_000])]
    connections: Vec<u64>,
    /// Sizes of a partition, in MiB.
    #[arg(long, value_delimiter = ',', default_values_t = [800, 8_000])]
    mib: Vec<u64>,
    /// Folder for the broker's files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    for &count in &arguments.connections {
        connections(tempfile::tempdir_in(&arguments.dir)?.path(), count, arguments.rounds)?;
    }
    for &mib in &arguments.mib {
        let dir = tempfile::tempdir_in(&arguments.dir)?;
        let batch = load::batch(1024, 64 << 10);
        let load = Load { batches: (mib << 20) / batch.len() as u64, batch, window: 32 };
        data(dir.path(), &load)?;
        if Some(&mib) == arguments.mib.last() {
            beside_old_records(dir.path(), &load, arguments.rounds)?;
        }
    }
    Ok(())
}

/// Starts a broker that has none of its records in memory.
fn start(dir: &Path) -> Result<Server> {
    evict(dir)?;
    Server::tidemarkd(&std::env::current_exe()?.with_file_name("tidemarkd"), dir)
        .context("start `tidemarkd`; build it with `cargo build --release --workspace`")
}

fn own_mib(broker: &Server) -> io::Result<f64> {
    Ok(own_memory_bytes(broker.pid())? as f64 / f64::from(1 << 20))
}

/// Each connection has one request on its way at a time.
fn connections(dir: &Path, count: u64, rounds: usize) -> Result<()> {
    let broker = start(dir)?;
    let partitions = Connection::open(broker.address)?.create_topic("busy", 8, false)?;
    let batch = load::batch(100, 1);
    let open =
        |(_, &partition)| Ok(Connection::open(broker.address)?.store_lane(partition, batch.len()));
    let mut lanes =
        (0..count).zip(partitions.iter().cycle()).map(open).collect::<Result<Vec<_>>>()?;
    let (each, mut micros) = (REQUESTS.div_ceil(count), Vec::new());
    for _ in 0..rounds {
        let before = cpu_seconds(broker.pid())?;
        for number in 0..each {
            for StoreLane { stream, head, .. } in &mut lanes {
                stream.write_all(&[&head(number)[..], &batch].concat())?;
            }
            for StoreLane { stream, acknowledged, .. } in &mut lanes {
                acknowledged(stream)?;
            }
        }
        micros.push((cpu_seconds(broker.pid())? - before) * 1e6 / (each * count) as f64);
    }
    let (micros, mib) = (Spread::of(&micros).context("at least one round")?, own_mib(&broker)?);
    println!("{count} connections: {micros} µs CPU a request, {mib:.1} MiB anon RSS");
    Ok(())
}

/// Stores the load durably, and reads it from the disk after a restart.
fn data(dir: &Path, load: &Load) -> Result<()> {
    let gigabytes = load.bytes() as f64 / 1e9;
    let report = |what: &str, broker: Server, began: Instant| {
        let (rate, mib) = (gigabytes * 1e3 / began.elapsed().as_secs_f64(), own_mib(&broker)?);
        let cpu = cpu_seconds(broker.pid())? / gigabytes;
        println!(
            "{gigabytes:.1} GB {what}: {rate:.0} MB/s, {cpu:.2} s CPU/GB, {mib:.1} MiB anon RSS"
        );
        broker.terminate()
    };
    let (broker, began) = (start(dir)?, Instant::now());
    Connection::open(broker.address)?.create_topic("old", 1, true)?;
    load::store(vec![kafka::store_lane(broker.address, "old", 0, &load.batch)?], load)?;
    report("stored", broker, began)?;
    let (broker, began) = (start(dir)?, Instant::now());
    load::read(vec![kafka::read_lane(broker.address, "old", 0, &load.batch)?], load.bytes())?;
    Ok(report("read from the disk", broker, began)?)
}

/// The latency of new records, with and without a consumer that reads `old` from the disk as fast as it can.
fn beside_old_records(dir: &Path, old: &Load, rounds: usize) -> Result<()> {
    let load = latency::load(BYTES_PER_SECOND * SECONDS);
    let (mut alone, mut beside) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let broker = start(dir)?;
        let measure = |topic: &str| {
            Connection::open(broker.address)?.create_topic(topic, 1, false)?;
            let store = kafka::store_lane(broker.address, topic, 0, &load.batch)?;
            let read = kafka::read_lane(broker.address, topic, 0, &load.batch)?;
            latency::end_to_end(store, read, &load, BYTES_PER_SECOND)
                .map(|all| latency::micros(&all))
        };
        alone.push(measure(&format!("alone-{round}"))?);
        let mut lane = kafka::read_lane(broker.address, "old", 0, &old.batch)?;
        let is_done = AtomicBool::new(false);
        beside.push(thread::scope(|scope| {
            let reading = scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    if (lane.received)(&mut lane.stream)? == 0 {
                        return Err(io::Error::other("the old records ran out; raise `--mib`"));
                    }
                }
                Ok(())
            });
            let measured = measure(&format!("beside-{round}"));
            is_done.store(true, Ordering::Relaxed);
            reading.join().expect("the reader does not panic").and(measured)
        })?);
        broker.terminate()?;
    }
    let rows = latency::QUANTILES.iter().enumerate().map(|(place, (name, _))| {
        let of = |runs: &[[f64; 3]]| runs.iter().map(|run| run[place]).collect::<Vec<_>>();
        Comparison::of(format!("new records end to end, {name}"), "µs", &of(&alone), &of(&beside))
    });
    print!("{}", table_of(&rows.collect::<Vec<_>>(), ["alone", "beside old"]));
    Ok(())
}
