//! Current and older Kafka clients work with Tidemark as they do with Kafka.
//!
//! The scenarios are the scripts in `tests/python/kafka`, one per client family or subject. Client
//! versions are pinned, so that they change only deliberately.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use tidemark_client::{
    Client, ClientConfig, Compression, ConsumerConfig, NewTopic, Position, ProducerConfig,
    ProducerRecord,
};
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig},
    process::{Broker, BrokerConfig},
    rigs::scripts::PRESENT,
    tools::{check_script, debian_program, java, python},
};

/// Clients that ask for older versions of the protocol.
pub(crate) const FORMER: &[&str] = &[
    "confluent-kafka==2.6.1",
    "kafka-python==2.2.21",
    "lz4==4.4.5",
    "zstandard==0.26.0",
    "python-snappy==0.7.3",
];
/// The number of records in each partition of the round trip through Kafka's clients.
const ECHOED: usize = 500;
/// A timestamp in 2023.
const LONG_AGO_MS: i64 = 1_700_000_000_000;

fn start(dir: &tempfile::TempDir) -> Result<Broker> {
    let config = BrokerConfig::new(dir.path())?
        .flag("default-partitions", "4")
        .flag("group-session-timeout", "3s")
        .flag("group-heartbeat-interval", "500ms");
    config.start()
}

/// Runs a script against a new broker.
fn run(script: &str, packages: &[&str]) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = start(&dir)?;
    run_against(&broker, script, packages, &[])
}

/// Runs scenarios of Kafka's Java clients against a new broker.
fn run_java(scenario: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = start(&dir)?;
    let output = java(scenario)?.arg(broker.address()).output()?;
    check_script(&output).with_context(|| format!("broker log:\n{}", broker.log()))
}

fn run_against(broker: &Broker, script: &str, packages: &[&str], words: &[String]) -> Result<()> {
    let mut script = python(&format!("kafka/{script}"), packages)?;
    let output = script.arg(broker.address()).args(words).output()?;
    check_script(&output).with_context(|| format!("broker log:\n{}", broker.log()))
}

#[test]
fn librdkafka() -> Result<()> {
    run("librdkafka.py", PRESENT)
}

#[test]
fn an_older_librdkafka() -> Result<()> {
    run("librdkafka.py", FORMER)
}

#[test]
fn groups_lose_no_records_when_a_member_dies() -> Result<()> {
    run("groups.py", PRESENT)
}

#[test]
fn groups_of_an_older_librdkafka_lose_no_records_when_a_member_dies() -> Result<()> {
    run("groups.py", FORMER)
}

#[test]
fn kafka_python() -> Result<()> {
    run("kafka_python.py", PRESENT)
}

#[test]
fn an_older_kafka_python() -> Result<()> {
    run("kafka_python.py", FORMER)
}

#[test]
fn aiokafka() -> Result<()> {
    run("aio.py", PRESENT)
}

/// The scenarios run concurrently in one process, because each mostly waits.
#[test]
fn java_clients() -> Result<()> {
    run_java("administration,classic-group,consumer-group,groups,streams,transactions")
}

#[test]
fn a_new_java_producer_loses_nothing_if_its_first_batch_is_split() -> Result<()> {
    run_java("first-batches")
}

#[test]
fn kcat_writes_reads_and_joins_a_group() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = start(&dir)?;
    let kcat = debian_program(&["kcat", "librdkafka1", "libyajl2"], "kcat")?;
    let run = |words: &str, input: &str| -> Result<String> {
        let mut command = kcat.command();
        command.args(["-b", &broker.address()]).args(words.split(' '));
        feed(&mut command, input).with_context(|| format!("kcat {words}"))
    };
    let lines: Vec<_> = (0..2000).map(|index| format!("key {index}:value {index}\n")).collect();
    let lines = lines.concat();
    for (partition, codec) in ["none", "gzip", "snappy", "lz4"].iter().enumerate() {
        run(&format!("-P -t lines -p {partition} -K : -z {codec}"), &lines)?;
        let read = run(&format!("-C -t lines -p {partition} -o beginning -e -q -K :"), "")?;
        ensure!(read == lines, "{codec}: {} bytes became {}", lines.len(), read.len());
    }
    let read = run("-G group -e -q -X auto.offset.reset=earliest lines", "")?;
    ensure!(read.lines().count() == 4 * 2000, "a group reads {} lines", read.lines().count());
    let found = run("-Q -t lines:2:-1", "")?;
    ensure!(found.trim() == "lines [2] offset 2000", "the end is at {found}");
    Ok(())
}

/// Runs a program with this on its standard input.
fn feed(command: &mut Command, input: &str) -> Result<String> {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("piped")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn native_records_round_trip_through_kafka_clients() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = start(&dir)?;
    let client = Client::connect(ClientConfig::new(broker.address())).await?;
    for topic in ["there", "back"] {
        client
            .admin()
            .create_topic(NewTopic::new(topic).partitions(3).setting("retention_ms", "unlimited"))
            .await?;
    }
    let config = ProducerConfig { compression: Compression::Zstd, ..ProducerConfig::default() };
    let producer = client.producer(config);
    let mut sent = Vec::new();
    for (index, time) in (0..ECHOED).zip(LONG_AGO_MS..) {
        let mut record = ProducerRecord::to("there").timestamp_ms(time);
        record = record.header("index", index.to_string()).header("bytes", vec![0xff, 0]);
        if index % 3 != 0 {
            record = record.key(format!("key {index}"));
        }
        if index % 3 != 1 {
            record = record.value(vec![index.to_le_bytes()[0]; index]);
        }
        for partition in 0..3 {
            drop(producer.send(record.clone().partition(partition)).await?);
        }
        sent.push(record);
    }
    producer.close().await?;
    let count = ECHOED.to_string();
    tokio::task::block_in_place(|| run_against(&broker, "echo.py", PRESENT, &[count]))?;
    let mut consumer = client.consumer(ConsumerConfig::default());
    for partition in 0..3 {
        consumer.assign([("back", partition, Position::Earliest)]).await?;
        for expected in &sent {
            let record = consumer.next().await?;
            let seen = (Some(record.timestamp_ms), record.key, record.value, record.headers);
            let expected = expected.clone();
            let expected = (expected.timestamp_ms, expected.key, expected.value, expected.headers);
            ensure!(seen == expected, "partition {partition}: {seen:?} instead of {expected:?}");
        }
    }
    Ok(())
}

#[test]
fn an_idempotent_producer_outlives_killed_leaders() -> Result<()> {
    // The packages are installed first, because the cluster's network namespace has no route to the
    // package index.
    let mut script = python("kafka/failover.py", PRESENT)?;
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let topic = NewTopic::new("failover").partitions(3).replication_factor(3);
        cluster.create_topic(topic.setting("min_insync_replicas", "2"))?;
        script.arg(cluster.bootstrap().join(","));
        let pipes = script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut producer = pipes.spawn()?;
        let outcome = kill_leaders(cluster, &mut producer);
        // This closes the script's input, which makes it stop producing and verify the topic.
        let output = producer.wait_with_output()?;
        check_script(&output)?;
        outcome
    })
}

/// Kills the leader of each partition twice, while records are acknowledged before, meanwhile and afterwards.
pub(crate) fn kill_leaders(cluster: &mut Cluster, producer: &mut Child) -> Result<()> {
    let said = BufReader::new(producer.stdout.as_mut().context("piped")?);
    let mut acknowledged = said.lines();
    let mut await_acknowledged =
        || acknowledged.next().context("the producer ended")?.context("read");
    for partition in (0..3).chain(0..3) {
        await_acknowledged()?;
        let leader = cluster.await_leader("failover", partition, None)?;
        cluster.kill(leader)?;
        cluster.await_leader("failover", partition, Some(leader))?;
        await_acknowledged()?;
        cluster.start_node(leader)?;
        cluster.await_in_sync("failover")?;
    }
    await_acknowledged()?;
    Ok(())
}
