//! `protocols`: runs the same load over the native and Kafka protocols, and reports the ratios with
//! their spread.
//!
//! Each round runs both back to back on one broker, in alternating order.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use clap::Parser;
use tidemark_benches::{
    broker::{Connection, Server},
    kafka,
    load::{self, Load},
    report::{Comparison, table_of},
};

/// Measures the same load through Tidemark's protocol and Kafka's, on one broker.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds. The result is the median, with minimum and maximum.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// MiB stored per round, over all partitions.
    #[arg(long, default_value_t = 256)]
    round_mib: u64,
    /// Largest size of a batch, in bytes.
    #[arg(long, default_value_t = 64 << 10)]
    batch_bytes: usize,
    /// Size of a record, in bytes.
    #[arg(long, default_value_t = 1024)]
    record_bytes: usize,
    /// Most unacknowledged batches per partition.
    #[arg(long, default_value_t = 32)]
    window: u64,
    /// Numbers of partitions; each partition has its own connection.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8])]
    partitions: Vec<u32>,
    /// Folder for the broker's files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Native,
    Kafka,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let programs = std::env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    let broker = Server::tidemarkd(&programs.join("tidemarkd"), &dir.path().join("broker"))
        .context("start `tidemarkd`; build it with `cargo build --release --workspace`")?;
    let mut rows = Vec::new();
    for &partitions in &arguments.partitions {
        for flush in [false, true] {
            rows.extend(compare(broker.address, &arguments, partitions, flush)?);
        }
    }
    println!("{}", table_of(&rows, ["native", "kafka"]));
    Ok(())
}

fn compare(
    address: SocketAddr,
    arguments: &Arguments,
    partitions: u32,
    flush: bool,
) -> Result<Vec<Comparison>> {
    let batch = load::batch(arguments.record_bytes, arguments.batch_bytes);
    let batches =
        ((arguments.round_mib << 20) / u64::from(partitions)).div_ceil(batch.len() as u64);
    let load = Load { batch, batches, window: arguments.window };
    let (mut stored, mut read) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    let orders = [[Protocol::Native, Protocol::Kafka], [Protocol::Kafka, Protocol::Native]];
    for round in 0..arguments.rounds {
        for protocol in orders[round % 2] {
            let (store_time, read_time) = run(address, &load, partitions, flush, protocol)?;
            let bytes = load.batches * load.batch.len() as u64 * u64::from(partitions);
            stored[protocol as usize].push(megabytes_per_second(bytes, store_time));
            read[protocol as usize].push(megabytes_per_second(bytes, read_time));
        }
    }
    let flushed = if flush { ", flushed" } else { "" };
    let name = |verb| format!("{verb} x {partitions} partitions{flushed}");
    let mut rows = vec![Comparison::of(name("produce"), "MB/s", &stored[0], &stored[1])];
    if !flush {
        rows.push(Comparison::of(name("consume"), "MB/s", &read[0], &read[1]));
    }
    Ok(rows)
}

#[expect(clippy::cast_precision_loss, reason = "a rate for people")]
fn megabytes_per_second(bytes: u64, time: Duration) -> f64 {
    bytes as f64 / 1e6 / time.as_secs_f64()
}

fn run(
    address: SocketAddr,
    load: &Load,
    partitions: u32,
    flush: bool,
    protocol: Protocol,
) -> Result<(Duration, Duration)> {
    const TOPIC: &str = "protocols";
    let mut admin = Connection::open(address)?;
    let ids = admin.create_topic(TOPIC, partitions, flush)?;
    let lanes = ids.iter().zip(0..).map(|(id, index)| match protocol {
        Protocol::Native => Ok(Connection::open(address)?.store_lane(*id, load.batch.len())),
        Protocol::Kafka => Ok(kafka::store_lane(address, TOPIC, index, &load.batch)?),
    });
    let stored = load::store(lanes.collect::<Result<_>>()?, load)?;
    let lanes = ids.iter().zip(0..).map(|(id, index)| match protocol {
        Protocol::Native => Connection::open(address)?.read_lane(*id),
        Protocol::Kafka => kafka::read_lane(address, TOPIC, index, &load.batch),
    });
    let bytes = load.batches * load.batch.len() as u64;
    let read = load::read(lanes.collect::<Result<_, _>>()?, bytes)?;
    admin.delete_topic(TOPIC)?;
    Ok((stored, read))
}
