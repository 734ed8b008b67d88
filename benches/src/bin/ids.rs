//! `ids`: measures the cost of short-lived transactional ids on one coordinator, or of short-lived
//! groups across all coordinators.
//!
//! Each id is initialized once and then abandoned, as by an exactly-once sink that uses a new id
//! for every checkpoint. Each group commits one offset and is then abandoned. Prints the broker's
//! anonymous RSS as their number grows.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{
    io,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use tidemark_benches::{
    broker::{Connection, Server},
    usage::own_memory_bytes,
};
use tidemark_protocol::{
    Failure, TopicPartition,
    api::Request,
    messages::{
        CommitOffsetsRequest, CoordinatorKind, FindCoordinatorRequest, InitProducerIdRequest,
        OffsetToCommit, TransactionalProducer,
    },
    partitioner::partition_for_key,
};

/// Coordinators of a cluster.
const COORDINATORS: u32 = 16;
/// How long an id may have to wait for its producer.
const WAIT_MAX: Duration = Duration::from_mins(2);
const TIMEOUT_MS: u32 = 60_000;

/// Measures what transactional ids or groups cost that come and go.
#[derive(Parser)]
struct Arguments {
    /// Groups instead of transactional ids.
    #[arg(long)]
    groups: bool,
    /// How many ids or groups, with a line for each of these numbers.
    #[arg(long, value_delimiter = ',', default_value = "50000,100000,200000,500000,1000000")]
    ids: Vec<u64>,
    /// Producers that begin at the same time.
    #[arg(long, default_value_t = 64)]
    producers: usize,
    /// Folder for the broker's files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let programs = std::env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    // At 100,000 ids, new ones wait until others have been idle for a minute.
    let flags = [
        "listen=127.0.0.1:0",
        "http-listen=127.0.0.1:0",
        "state-memory-bytes=16GiB",
        "producer-idle-timeout=1m",
    ];
    let flags = flags.map(|flag| format!("--{flag}"));
    let broker = Server::node(&programs.join("tidemarkd"), &dir.path().join("broker"), &flags)?;
    let kind = if arguments.groups { CoordinatorKind::Group } else { CoordinatorKind::Transaction };
    find_coordinator(&broker, kind)?;
    let partition = Connection::open(broker.address)?.create_topic("read", 1, false)?[0];
    println!("{:>10}  {:>9}  {:>10}", "so far", "seconds", "anon RSS");
    print_row(0, Duration::ZERO, &broker)?;
    let next = AtomicU64::new(0);
    let mut before = 0;
    for count in arguments.ids {
        ensure!(count >= before, "the numbers of ids must grow");
        let each = (count - before).div_ceil(arguments.producers as u64);
        let began = Instant::now();
        thread::scope(|scope| {
            let begin = || {
                let mut connection = Connection::open(broker.address)?;
                (0..each).try_for_each(|_| {
                    if arguments.groups {
                        commit_once(&mut connection, &next, partition)
                    } else {
                        begin_producer(&mut connection, &next)
                    }
                })
            };
            let running: Vec<_> = (0..arguments.producers).map(|_| scope.spawn(begin)).collect();
            running.into_iter().try_for_each(|one| one.join().expect("it does not panic"))
        })?;
        print_row(count, began.elapsed(), &broker)?;
        before = count;
    }
    broker.terminate()?;
    Ok(())
}

/// Has the cluster make its coordinators.
fn find_coordinator(broker: &Server, kind: CoordinatorKind) -> io::Result<()> {
    let request = FindCoordinatorRequest { kind, key: "any".to_owned(), timeout_ms: TIMEOUT_MS };
    Connection::open(broker.address)?.call(&request).map(drop)
}

/// Begins a producer with a new id.
fn begin_producer(connection: &mut Connection, next: &AtomicU64) -> io::Result<()> {
    let id = loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let id = format!("sink-{}-{}", number % 32, number / 32);
        if partition_for_key(id.as_bytes(), COORDINATORS) == 0 {
            break id;
        }
    };
    let transaction = TransactionalProducer {
        transactional_id: id,
        transaction_timeout_ms: TIMEOUT_MS,
        expected: None,
    };
    let request = InitProducerIdRequest { timeout_ms: TIMEOUT_MS, transaction: Some(transaction) };
    call(connection, &request).map(drop)
}

/// Commits an offset in a new group.
fn commit_once(
    connection: &mut Connection,
    next: &AtomicU64,
    partition: TopicPartition,
) -> io::Result<()> {
    let offset =
        OffsetToCommit { partition, offset: 0, leader_epoch: None, metadata: String::new() };
    let request = CommitOffsetsRequest {
        group: format!("reader-{}", next.fetch_add(1, Ordering::Relaxed)),
        member: None,
        offsets: vec![offset],
        timeout_ms: TIMEOUT_MS,
    };
    let committed = call(connection, &request)?;
    committed.partitions.into_iter().try_for_each(|one| one.map_err(io::Error::other))
}

/// Tries again as clients do.
fn call<R: Request>(connection: &mut Connection, request: &R) -> io::Result<R::Response> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match connection.call(request) {
            Err(error) if is_retriable(&error) && Instant::now() < deadline => {
                thread::sleep(Duration::from_millis(20));
            }
            answer => return answer,
        }
    }
}

fn is_retriable(error: &io::Error) -> bool {
    let failure = error.get_ref().and_then(|inner| inner.downcast_ref::<Failure>());
    failure.is_some_and(|failure| failure.code.is_retriable())
}

fn print_row(count: u64, took: Duration, broker: &Server) -> Result<()> {
    let mib = own_memory_bytes(broker.pid())? >> 20;
    println!("{count:>10}  {:>9.1}  {mib:>6} MiB", took.as_secs_f64());
    Ok(())
}
