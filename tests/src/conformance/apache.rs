//! Runs Apache Kafka: one process per node, on loopback, with its data in a temporary directory.

use std::{
    fs::{self, File},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::{port::Port, tools};

/// How long Kafka may take to start.
const TIMEOUT: Duration = Duration::from_mins(2);
/// How often to check whether Kafka has started.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An arbitrary cluster id: 16 bytes in Kafka's Base64 encoding.
const CLUSTER_ID: &str = "dGlkZW1hcmstanVkZ2UtMQ";
const AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
";

#[derive(Debug)]
pub struct Kafka {
    child: Child,
    pub address: SocketAddr,
    dir: TempDir,
}

impl Kafka {
    pub fn start() -> Result<Self> {
        Ok(Self::cluster(1)?.remove(0))
    }

    /// Starts a cluster whose node ids begin at 1. The first node is the only controller. A cluster
    /// of several nodes has an authorizer, which allows anonymous clients to do everything.
    pub fn cluster(nodes: usize) -> Result<Vec<Self>> {
        let ports = (0..=nodes).map(|_| Port::reserve()).collect::<Result<Vec<_>, _>>()?;
        (1..=nodes).map(|id| Self::node((id, nodes), ports[id].address, ports[0].address)).collect()
    }

    fn node(place: (usize, usize), address: SocketAddr, control: SocketAddr) -> Result<Self> {
        let jars = tools::jars("kafka")?;
        let dir = tempfile::tempdir()?;
        let properties = dir.path().join("server.properties");
        fs::write(&properties, settings(place, address, control, dir.path()))?;
        let java = |main: &str| {
            let mut command = Command::new("java");
            command.args(["-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
            command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
            command.args(["-cp", &jars, main]);
            command.current_dir(&dir).stdin(Stdio::null());
            command
        };
        let mut format = java("kafka.tools.StorageTool");
        format.args(["format", "--cluster-id", CLUSTER_ID, "--config"]).arg(&properties);
        let output = format.output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let log = File::create(dir.path().join("log"))?;
        let child =
            java("kafka.Kafka").arg(&properties).stdout(log.try_clone()?).stderr(log).spawn()?;
        let mut kafka = Self { child, address, dir };
        kafka.await_ready()?;
        Ok(kafka)
    }

    /// Waits for Kafka to open its port, which it does when it is ready to serve requests.
    fn await_ready(&mut self) -> Result<()> {
        let started = Instant::now();
        while TcpStream::connect(self.address).is_err() {
            if self.child.try_wait()?.is_some() || started.elapsed() > TIMEOUT {
                bail!("Kafka does not start:\n{}", self.log()?);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kafka's output so far.
    pub fn log(&self) -> Result<String> {
        fs::read_to_string(self.dir.path().join("log")).context("Kafka's log")
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// Builds `server.properties`: Kafka's defaults, except for smaller internal topics and shorter
/// delays.
fn settings(
    (id, nodes): (usize, usize),
    address: SocketAddr,
    control: SocketAddr,
    dir: &Path,
) -> String {
    let (role, listener) = if id == 1 {
        (",controller", format!(",CONTROLLER://{control}"))
    } else {
        ("", String::new())
    };
    let authorizer = if nodes > 1 { AUTHORIZER } else { "" };
    format!(
        "process.roles=broker{role}
node.id={id}
controller.quorum.voters=1@{control}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{address}{listener}
advertised.listeners=PLAINTEXT://{address}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs={}
offsets.topic.replication.factor={nodes}
offsets.topic.num.partitions=4
transaction.state.log.replication.factor={nodes}
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=4
transaction.abort.timed.out.transaction.cleanup.interval.ms=100
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
{authorizer}",
        dir.join("data").display()
    )
}
