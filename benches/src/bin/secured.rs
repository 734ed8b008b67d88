//! `secured`: measures the broker's TLS overhead, and how long a thousand clients wait when they
//! all reconnect at once.
//!
//! Each round runs the same load on a broker with `security_dir` and on one without, back to back
//! and in alternating order. Then many authenticated producers lose their leader at the same time
//! and fail over to its successor.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{
    io::Write as _,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use tidemark_benches::{
    broker::Server,
    report::{Comparison, Spread, table_of},
    usage::{cpu_seconds, warm_page_cache},
};
use tidemark_client::{Client, ClientConfig, Producer, ProducerConfig, ProducerRecord, Security};
use tokio::task::JoinSet;

const TOPIC: &str = "secured";
const USER: &str = "storm";
const PASSWORD: &str = "a password for this run";

/// Measures what TLS costs, and how soon many clients are served that come back at once.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds. The result is the median, with minimum and maximum.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Records written and read in a round.
    #[arg(long, default_value_t = 1_000_000)]
    records: u64,
    /// Size of a record, in bytes.
    #[arg(long, default_value_t = 1024)]
    record_bytes: u64,
    /// Clients that come back at once.
    #[arg(long, default_value_t = 1_000)]
    clients: usize,
    /// Folder for the brokers' files.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

/// A broker, and how the command line reaches it.
struct Side {
    server: Server,
    security_dir: Option<PathBuf>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let programs = std::env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    let plain = start(&programs, &dir.path().join("plain"), free_address()?, None, &[])?;
    let (address, secret) = (free_address()?, dir.path().join("secret"));
    let secured = start(&programs, &dir.path().join("secured"), address, Some(&secret), &[])?;
    let sides = [plain, secured];
    print!("{}", table_of(&costs(&programs, &sides, &arguments)?, ["plain", "TLS"]));

    drop(sides);
    let waits =
        storm(&programs, start_cluster(&programs, dir.path(), &secret)?, &secret, &arguments)?;
    let waits = Spread::of(&waits).context("at least one client")?;
    println!(
        "{} clients are served again {waits} s after their leader was killed",
        arguments.clients
    );
    Ok(())
}

fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

fn start(
    programs: &Path,
    dir: &Path,
    address: SocketAddr,
    security_dir: Option<&Path>,
    more_flags: &[String],
) -> Result<Side> {
    let mut flags = vec![format!("--listen={address}"), "--http-listen=127.0.0.1:0".to_owned()];
    flags.extend_from_slice(more_flags);
    flags.extend(security_dir.map(|dir| format!("--security-dir={}", dir.display())));
    let server = Server::node(&programs.join("tidemarkd"), dir, &flags)
        .context("start `tidemarkd`; build it with `cargo build --release --workspace`")?;
    Ok(Side { server, security_dir: security_dir.map(Path::to_owned) })
}

/// Three secured nodes, in the order of their ids.
fn start_cluster(programs: &Path, dir: &Path, secret: &Path) -> Result<Vec<Side>> {
    let nodes = [(1, free_address()?), (2, free_address()?), (3, free_address()?)];
    let voters = nodes.map(|(id, address)| format!("{id}@{address}")).join(",");
    thread::scope(|scope| {
        let starting = nodes.map(|(id, address)| {
            let flags = [format!("--node-id={id}"), format!("--controllers={voters}")];
            let dir = dir.join(format!("node-{id}"));
            scope.spawn(move || start(programs, &dir, address, Some(secret), &flags))
        });
        starting.into_iter().map(|node| node.join().expect("a start does not panic")).collect()
    })
}

/// Runs `tidemark` as the administrator.
fn tidemark(programs: &Path, side: &Side, arguments: &[&str], input: &[u8]) -> Result<()> {
    let mut command = Command::new(programs.join("tidemark"));
    command.arg("--brokers").arg(side.server.address.to_string()).args(arguments);
    command.env_remove("TIDEMARK_SECURITY_DIR");
    if let Some(dir) = &side.security_dir {
        command.env("TIDEMARK_SECURITY_DIR", dir);
    }
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    child.stdin.take().expect("piped above").write_all(input)?;
    let status = child.wait()?;
    ensure!(status.success(), "`tidemark {}` ended with {status}", arguments.join(" "));
    Ok(())
}

/// The broker's CPU time per GB, produced and consumed.
fn costs(programs: &Path, sides: &[Side; 2], arguments: &Arguments) -> Result<Vec<Comparison>> {
    let (records, bytes) = (arguments.records.to_string(), arguments.record_bytes.to_string());
    let produce =
        ["bench", "produce", "--topic", TOPIC, "--records", &records, "--record-bytes", &bytes];
    let consume = ["bench", "consume", "--topic", TOPIC, "--records", &records];
    let mut costs = [[Vec::new(), Vec::new()], [Vec::new(), Vec::new()]];
    for round in 0..arguments.rounds {
        for place in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            let side = &sides[place];
            tidemark(
                programs,
                side,
                &["topic", "create", TOPIC, "--set", "durability=memory"],
                &[],
            )?;
            warm_page_cache(&arguments.dir, arguments.records * arguments.record_bytes)?;
            for (load, costs) in [&produce[..], &consume].into_iter().zip(&mut costs) {
                let before = cpu_seconds(side.server.pid())?;
                tidemark(programs, side, load, &[])?;
                let used = cpu_seconds(side.server.pid())? - before;
                costs[place].push(used / gigabytes(arguments));
            }
            tidemark(programs, side, &["topic", "delete", TOPIC, "--yes"], &[])?;
        }
    }
    let row = |name: &str, [plain, secured]: &[Vec<f64>; 2]| {
        Comparison::of(format!("{name}, CPU time"), "s/GB", plain, secured)
    };
    let [produce, consume] = &costs;
    let both =
        [0, 1].map(|side| produce[side].iter().zip(&consume[side]).map(|(a, b)| a + b).collect());
    Ok(vec![row("produce", produce), row("consume", consume), row("both", &both)])
}

#[expect(clippy::cast_precision_loss, reason = "a rate for people")]
fn gigabytes(arguments: &Arguments) -> f64 {
    (arguments.records * arguments.record_bytes) as f64 / 1e9
}

/// Lets all clients write to one partition and kills its leader. Returns for each client how many seconds after that its next
/// record is acknowledged.
#[tokio::main]
async fn storm(
    programs: &Path,
    mut nodes: Vec<Side>,
    secret: &Path,
    arguments: &Arguments,
) -> Result<Vec<f64>> {
    tidemark(programs, &nodes[0], &["topic", "create", TOPIC, "--replication-factor", "3"], &[])?;
    let create = ["user", "create", USER, "--produce", TOPIC, "--password"];
    tidemark(programs, &nodes[0], &create, PASSWORD.as_bytes())?;
    let security = Security::trusting(&std::fs::read(secret.join("cluster.pem"))?)?;
    let config = ClientConfig::new(nodes[0].server.address.to_string());
    let connect = || Client::connect_as(config.clone(), security.clone(), USER, PASSWORD);
    let mut producers = Vec::new();
    for _ in 0..arguments.clients {
        let producer = connect().await?.producer(ProducerConfig::default());
        write(&producer).await?;
        producers.push(producer);
    }
    let metadata = connect().await?.admin().metadata(None).await?;
    let leader = metadata.topics[0].partitions[0].leader.context("the partition has a leader")?;
    let killed = Instant::now();
    drop(nodes.remove(leader as usize - 1));
    let mut writing = JoinSet::new();
    for producer in producers {
        writing
            .spawn(async move { write(&producer).await.map(|()| killed.elapsed().as_secs_f64()) });
    }
    writing.join_all().await.into_iter().collect()
}

async fn write(producer: &Producer) -> Result<()> {
    producer.send(ProducerRecord::to(TOPIC).value("x")).await?.await?;
    Ok(())
}
