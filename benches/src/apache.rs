//! Runs a single-node Apache Kafka on loopback, to measure it under the same load as the broker.
//! Its jars come from Maven Central, in the version that the conformance tests use.

use std::{
    fs::{self, File},
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, BytesMut};

use crate::{
    broker::Server,
    kafka::put_string,
    producers::{built, run},
    running::{call, skip_string},
};

const CREATE_TOPICS: (i16, i16) = (19, 2);
const DELETE_TOPICS: (i16, i16) = (20, 1);
const LIST_OFFSETS: (i16, i16) = (2, 1);
const TIMEOUT_MS: i32 = 30_000;
/// Longest wait for a topic.
const WAIT_MAX: Duration = Duration::from_mins(2);
/// Time between two looks.
const INTERVAL: Duration = Duration::from_millis(20);
/// Any 16 bytes in Kafka's writing.
const CLUSTER_ID: &str = "dGlkZW1hcmstdmVyc3VzMQ";
/// What Kafka's own start script gives the virtual machine.
const JAVA_OPTIONS: [&str; 8] = [
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
];

/// Starts Kafka with its defaults and its data in `dir`, and waits until it serves.
///
/// # Errors
/// If Java, Maven or Maven Central is missing, or Kafka does not start.
pub fn start(dir: &Path) -> Result<Server> {
    fs::create_dir_all(dir)?;
    let jars = jars()?;
    let (address, control) = {
        // Held together, so that the two differ.
        let held = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
        (held.0.local_addr()?, held.1.local_addr()?)
    };
    let properties = dir.join("server.properties");
    fs::write(&properties, settings(address, control, dir))?;
    let java = |main: &str| {
        let mut command = Command::new("java");
        command.args(JAVA_OPTIONS).arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
        command.args(["-cp", &jars, main]).current_dir(dir).stdin(Stdio::null());
        command
    };
    let mut format = java("kafka.tools.StorageTool");
    run(format.args(["format", "--cluster-id", CLUSTER_ID, "--config"]).arg(&properties))?;
    let log = File::create(dir.join("log"))?;
    let child =
        java("kafka.Kafka").arg(&properties).stdout(log.try_clone()?).stderr(log).spawn()?;
    Server::listening(child, address, &dir.join("log")).context("Kafka does not start")
}

fn jars() -> Result<String> {
    let pom: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/java/kafka/pom.xml");
    let built = built("kafka", &fs::read(&pom)?, |into| {
        let define = |name: &str, path: &Path| format!("-D{name}={}", path.display());
        let goals = ["--quiet", "--batch-mode", "dependency:build-classpath", "--file"];
        let outputs = [define("output", into), define("mdep.outputFile", &into.join("classpath"))];
        run(Command::new("mvn").args(goals).arg(&pom).args(outputs))
    })?;
    Ok(fs::read_to_string(built.join("classpath"))?.trim().to_owned())
}

/// Kafka's defaults, except for what a node by itself needs, and that deleted topics leave the page cache at once.
fn settings(address: SocketAddr, control: SocketAddr, dir: &Path) -> String {
    format!(
        "process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{control}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{address},CONTROLLER://{control}
advertised.listeners=PLAINTEXT://{address}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs={}
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.segment.delete.delay.ms=100
log.initial.task.delay.ms=0
",
        dir.join("data").display()
    )
}

/// Creates a topic and waits until its partitions are led. `flush`: every request is flushed before
/// it is answered.
///
/// # Errors
/// If Kafka refuses it or does not come to it.
pub fn create_topic(address: SocketAddr, name: &str, partitions: u32, flush: bool) -> Result<()> {
    let mut body = BytesMut::new();
    body.put_i32(1);
    put_string(&mut body, name);
    body.put_u32(partitions);
    body.put_i16(1);
    body.put_i32(0);
    body.put_i32(i32::from(flush));
    if flush {
        put_string(&mut body, "flush.messages");
        put_string(&mut body, "1");
    }
    body.put_i32(TIMEOUT_MS);
    body.put_i8(0);
    let mut answer = call(address, CREATE_TOPICS, &body)?;
    // Throttle time, one topic, its name.
    answer.advance(4 + 4);
    skip_string(&mut answer);
    let code = answer.get_i16();
    ensure!(code == 0, "{name} was refused with error {code}");
    let deadline = Instant::now() + WAIT_MAX;
    while !are_led(address, name, partitions).unwrap_or(false) {
        ensure!(Instant::now() < deadline, "{name} has no leader after {WAIT_MAX:?}");
        thread::sleep(INTERVAL);
    }
    Ok(())
}

/// Whether Kafka leads all partitions. Its metadata say so a moment before.
fn are_led(address: SocketAddr, topic: &str, partitions: u32) -> Result<bool> {
    let mut body = BytesMut::new();
    let (any_replica, latest) = (-1, -1);
    body.put_i32(any_replica);
    body.put_i32(1);
    put_string(&mut body, topic);
    body.put_u32(partitions);
    for partition in 0..partitions {
        body.put_u32(partition);
        body.put_i64(latest);
    }
    let mut answer = call(address, LIST_OFFSETS, &body)?;
    // One topic, its name, the number of its partitions.
    answer.advance(4);
    skip_string(&mut answer);
    answer.advance(4);
    Ok((0..partitions).all(|_| {
        let (_index, code) = (answer.get_i32(), answer.get_i16());
        answer.advance(8 + 8);
        code == 0
    }))
}

/// # Errors
/// If Kafka refuses it.
pub fn delete_topic(address: SocketAddr, name: &str) -> Result<()> {
    let mut body = BytesMut::new();
    body.put_i32(1);
    put_string(&mut body, name);
    body.put_i32(TIMEOUT_MS);
    let mut answer = call(address, DELETE_TOPICS, &body).context("delete a topic")?;
    answer.advance(4 + 4);
    skip_string(&mut answer);
    let code = answer.get_i16();
    ensure!(code == 0, "deleting {name} was refused with error {code}");
    Ok(())
}
