//! Java, librdkafka and native consumers read from the follower in their rack (KIP-392), and
//! continue without loss or duplicates when it lags or dies.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use tidemark_client::{
    AccessChanges, Client, ConsumerConfig, Isolation, NewTopic, Position, ProducerRecord, Security,
    TransactionalConfig, TransactionalProducer, Transport,
};
use tidemark_protocol::{
    NodeId, PartitionIndex, TopicPartition,
    messages::{Election, Operation, ResourceKind},
};
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    http,
    isolation::isolated,
    network::{End, Kind},
    process::program,
    rigs::{scripts::PRESENT, secured::allow},
    tools::{java, python},
};
use tokio::runtime::Runtime;

/// The node in the consumers' rack. It leads nothing.
const NEAR: NodeId = 3;
const RACK: &str = "rack-3";
const PARTITIONS: u32 = 3;
const RECORDS_PER_TRANSACTION: u32 = 30;
const COMMITTED: &str = "read_committed";
const UNCOMMITTED: &str = "read_uncommitted";

/// A client and a line that it has printed: isolation level, partition, key.
type Line = (&'static str, String);

/// A child process that is killed when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _killed = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// A producer, the consumers, and what these have yet to read.
struct Traffic {
    producer: TransactionalProducer,
    runtime: Runtime,
    lines: mpsc::Receiver<Line>,
    /// Each client with each of its isolation levels.
    readers: Vec<(&'static str, &'static str)>,
    written: u32,
    _programs: Vec<Running>,
}

#[test]
fn consumers_read_in_their_rack_and_outlast_its_follower() -> Result<()> {
    // The packages are installed first, because the cluster's network namespace has no route to the
    // package indexes.
    let programs = (java("rack")?, python("kafka/rack.py", PRESENT)?);
    let dir = tempfile::tempdir()?;
    let secure = dir.path().join("secure");
    let created =
        isolated(program("tidemark")).args(["cluster", "secure"]).arg(&secure).output()?;
    ensure!(created.status.success(), "{created:?}");
    let config = ClusterConfig::nodes(3)
        .network(Kind::Namespaces)
        .secured(&secure)?
        .flag("rack", "rack-{id}")
        .flag("leader-balance-interval", "1h")
        // The timeouts are long enough that no replica leaves the ISR on a busy machine.
        .flag("broker-session-timeout", "4s");
    cluster::with(config, |cluster| {
        let mut traffic = Traffic::start(cluster, dir.path(), programs)?;
        traffic.round()?;
        traffic.await_local(cluster)?;
        let (all, near) = consumed_bytes(cluster)?;
        println!("since the start, {} of {all} bytes crossed racks", all - near);
        // The follower falls behind, while consumers still reach it.
        for other in [1, 2] {
            cluster.network().cut(End::Node(other), End::Node(NEAR))?;
            cluster.network().cut(End::Node(NEAR), End::Node(other))?;
        }
        cluster.await_metadata("the follower is fenced", |it| {
            it.brokers.iter().any(|broker| broker.id == NEAR && broker.fenced)
        })?;
        traffic.round().context("with a follower that is cut off")?;
        cluster.heal()?;
        cluster.await_in_sync("orders")?;
        traffic.await_local(cluster)?;
        let written = traffic.write()?;
        cluster.kill(NEAR)?;
        traffic.await_read(&written).context("while the follower dies")?;
        traffic.round().context("without the follower")
    })
}

impl Traffic {
    fn start(
        cluster: &Cluster,
        dir: &Path,
        (mut java, mut librdkafka): (Command, Command),
    ) -> Result<Self> {
        let (secure, shop) = (dir.join("secure"), dir.join("shop"));
        cluster
            .create_topic(NewTopic::new("orders").partitions(PARTITIONS).replication_factor(3))?;
        let cli = cluster.cli().variable("TIDEMARK_SECURITY_DIR", &secure.display().to_string());
        cli.done(&[
            "user",
            "create",
            "shop",
            "--consume",
            "orders",
            "--save",
            &shop.display().to_string(),
        ]);
        let runtime = Runtime::new()?;
        let (client, producer) = runtime.block_on(async {
            let security = Security::administrator(&secure)?;
            let client = Client::connect_with(cluster.client_config(), security).await?;
            let producer =
                client.transactional_producer(TransactionalConfig::new("writer")).await?;
            prepare(&client).await?;
            anyhow::Ok((client, producer))
        })?;

        java.arg("").arg(shop.join("java.properties")).arg(RACK);
        librdkafka.arg(shop.join("librdkafka.conf")).arg(RACK);
        let mut command_line = isolated(program("tidemark"));
        command_line.arg("--login").arg(shop.join("tidemark.toml"));
        command_line.args(["consume", "orders", "--rack", RACK, "--read-committed"]);
        command_line.args(["-f", &format!("{COMMITTED} %p %k\\n")]);
        let (sender, lines) = mpsc::channel();
        let programs = [("java", java), ("librdkafka", librdkafka), ("tidemark", command_line)];
        let programs =
            programs.into_iter().map(|(name, command)| run(name, command, sender.clone()));
        let programs = programs.collect::<Result<_>>()?;
        runtime.spawn(fetch_natively(client, sender));
        let both =
            ["java", "librdkafka"].into_iter().flat_map(|it| [(it, COMMITTED), (it, UNCOMMITTED)]);
        let readers = both.chain([("tidemark", COMMITTED), ("rust", UNCOMMITTED)]).collect();
        Ok(Self { producer, runtime, lines, readers, written: 0, _programs: programs })
    }

    /// Writes an aborted and a committed transaction. Returns their records: partition, key, and
    /// whether it was committed.
    fn write(&mut self) -> Result<Vec<(PartitionIndex, u32, bool)>> {
        let (mut records, producer) = (Vec::new(), &mut self.producer);
        for commits in [false, true] {
            let keys = self.written..self.written + RECORDS_PER_TRANSACTION;
            self.written = keys.end;
            records.extend(keys.clone().map(|key| (key % PARTITIONS, key, commits)));
            self.runtime.block_on(async {
                producer.begin()?;
                let mut deliveries = Vec::new();
                for key in keys {
                    let record = ProducerRecord::to("orders").partition(key % PARTITIONS);
                    let record = record.key(key.to_string()).value(vec![b'x'; 1000]);
                    deliveries.push(producer.send(record).await?);
                }
                for delivery in deliveries {
                    delivery.await?;
                }
                anyhow::Ok(if commits { producer.commit().await } else { producer.abort().await }?)
            })?;
        }
        Ok(records)
    }

    /// Waits until each consumer has read exactly its share of these records, in order.
    fn await_read(&self, records: &[(PartitionIndex, u32, bool)]) -> Result<()> {
        let mut missing: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for &(client, isolation) in &self.readers {
            let visible =
                records.iter().filter(|(.., commits)| *commits || isolation == UNCOMMITTED);
            for (partition, key, _) in visible.rev() {
                let stream = (client, format!("{isolation} {partition}"));
                missing.entry(stream).or_default().push(key.to_string());
            }
        }
        while missing.values().any(|keys| !keys.is_empty()) {
            let line = self.lines.recv_timeout(TIMEOUT);
            let (client, line) = line.with_context(|| format!("not read: {missing:?}"))?;
            let (stream, key) = line.rsplit_once(' ').context("a line has a key")?;
            let next = missing.get_mut(&(client, stream.to_owned())).and_then(Vec::pop);
            ensure!(next.as_deref() == Some(key), "{client} read {line} instead of {next:?}");
        }
        Ok(())
    }

    fn round(&mut self) -> Result<()> {
        let records = self.write()?;
        self.await_read(&records)
    }

    /// Waits until the follower serves all consumers for several rounds. One partition of one
    /// consumer is more than 1% of the bytes.
    fn await_local(&mut self, cluster: &Cluster) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let before = consumed_bytes(cluster)?;
            (0..3).try_for_each(|_| self.round())?;
            let after = consumed_bytes(cluster)?;
            let (all, near) = (after.0 - before.0, after.1 - before.1);
            if near > 0.99 * all {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the follower serves {near} of {all} bytes");
        }
    }
}

/// Allows the test to read the metrics, and moves all leadership off the node near the consumers.
async fn prepare(client: &Client) -> Result<()> {
    let admin = client.admin().with_timeout(TIMEOUT);
    let add_rules =
        vec![allow("ANONYMOUS", Operation::Describe, (ResourceKind::Cluster, "kafka-cluster"))];
    for outcome in
        admin.change_access(AccessChanges { add_rules, ..AccessChanges::default() }).await?
    {
        outcome?;
    }
    let mut led = Vec::new();
    for topic in admin.metadata(None).await?.topics {
        let near = (0..).zip(&topic.partitions).filter(|(_, it)| it.leader == Some(NEAR));
        led.extend(near.map(|(index, _)| TopicPartition::from((topic.id, index))));
    }
    if !led.is_empty() {
        for (_, outcome) in admin.elect_leaders(Election::Transfer, led, Some(1)).await? {
            outcome?;
        }
    }
    Ok(())
}

fn run(name: &'static str, mut command: Command, lines: mpsc::Sender<Line>) -> Result<Running> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let printed = BufReader::new(child.stdout.take().context("piped")?).lines();
    thread::spawn(move || printed.map_while(Result::ok).try_for_each(|it| lines.send((name, it))));
    Ok(Running(child))
}

/// `tidemark consume` subscribes, so this consumer uses the other transport.
async fn fetch_natively(client: Client, lines: mpsc::Sender<Line>) -> Result<()> {
    let isolation = Isolation::ReadUncommitted;
    let config =
        ConsumerConfig { transport: Transport::Fetch, isolation, ..ConsumerConfig::default() };
    let mut consumer = client.consumer(config).with_rack(RACK);
    consumer.assign_topic("orders", Position::Earliest).await?;
    loop {
        let record = consumer.next().await?;
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        lines.send(("rust", format!("{UNCOMMITTED} {} {key}", record.partition)))?;
    }
}

/// The bytes that all nodes have sent to consumers, and those that followers sent within their rack.
fn consumed_bytes(cluster: &Cluster) -> Result<(f64, f64)> {
    let (mut all, mut near) = (0.0, 0.0);
    for id in cluster.ids() {
        let metrics = http::get(cluster.broker(id)?.http_address(), "/metrics")?.body;
        for protocol in ["native", "kafka"] {
            let series =
                format!(r#"tidemark_bytes_out_total{{topic="orders",protocol="{protocol}"}}"#);
            all += http::metric(&metrics, &series).unwrap_or(0.0);
        }
        let series = r#"tidemark_rack_bytes_out_total{role="follower",locality="local"}"#;
        near += http::metric(&metrics, series).with_context(|| format!("node {id}: {metrics}"))?;
    }
    Ok((all, near))
}
