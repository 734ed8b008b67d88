//! Real brokers for the tests of an application, as child processes of `tidemarkd --dev`.
//!
//! ```no_run
//! # use tidemark_client::{BoxError, NewTopic, ProducerRecord, testing::Cluster};
//! # async fn test() -> Result<(), BoxError> {
//! let mut cluster = Cluster::start(3).await?;
//! let client = cluster.client().await?;
//! client.admin().create_topic(NewTopic::new("orders")).await?;
//! let killed = cluster.kill_leader("orders", 0).await?;
//! client.send(ProducerRecord::to("orders").value("two teas")).await?;
//! cluster.restart(killed).await?;
//! # Ok(())
//! # }
//! ```

use std::{
    env,
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use serde::Deserialize;
use tidemark_protocol::{BrokerId, PartitionIndex};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    task::JoinHandle,
    time::timeout,
};

use crate::{Client, ClientConfig, Security, tasks};

/// Names the directory with `tidemarkd` and `tidemark`. Without it, they are looked up on `PATH`.
const BINARIES: &str = "TIDEMARK_BINARIES";
const TIMEOUT: Duration = Duration::from_mins(1);

/// A temporary cluster on free loopback ports. It stops and deletes its data when this is dropped, or the process ends.
#[derive(Debug)]
pub struct Cluster {
    /// It ends when its standard input closes.
    child: Child,
    responses: Lines<BufReader<ChildStdout>>,
    binaries: PathBuf,
    report: Report,
    logs: Arc<Mutex<String>>,
    logging: JoinHandle<()>,
}

/// How to start a [`Cluster`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    flags: Vec<String>,
    binaries: PathBuf,
}

/// What `tidemarkd --dev` prints at its start, and after each command.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Report {
    bootstrap_servers: String,
    security_dir: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    node: BrokerId,
    error: Option<String>,
}

impl Options {
    /// From 1 to 9 nodes. A failover needs at least 3.
    pub fn nodes(nodes: u16) -> Self {
        let binaries = env::var_os(BINARIES).map_or_default(PathBuf::from);
        Self { flags: vec![format!("--nodes={nodes}")], binaries }
    }

    /// Requires TLS, a login and ACLs. [`Cluster::cli`] then acts as the administrator, and can create users.
    pub fn secure(mut self) -> Self {
        self.flags.push("--secure".to_owned());
        self
    }

    /// A broker setting for all nodes, such as `default_partitions`.
    pub fn setting(mut self, name: &str, value: &str) -> Self {
        self.flags.push(format!("--{}={value}", name.replace('_', "-")));
        self
    }

    /// The directory with `tidemarkd` and `tidemark`. Default: `TIDEMARK_BINARIES`, or else `PATH` is searched.
    pub fn binaries(mut self, directory: impl Into<PathBuf>) -> Self {
        self.binaries = directory.into();
        self
    }

    /// Returns when the cluster is ready.
    pub async fn start(self) -> io::Result<Cluster> {
        let program = self.binaries.join("tidemarkd");
        let mut command = Command::new(&program);
        command.arg("--dev").args(self.flags);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| not_started(&program, &error))?;
        let responses = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).lines();
        let logs = Arc::<Mutex<String>>::default();
        let collected = logs.clone();
        let logging = tasks::spawn("dev-logs", "", async move {
            while let Ok(Some(line)) = lines.next_line().await {
                collected.lock().unwrap_or_else(PoisonError::into_inner).extend([&line, "\n"]);
            }
        });
        let report = Report::default();
        let mut cluster =
            Cluster { child, responses, binaries: self.binaries, report, logs, logging };
        cluster.report = cluster.response().await?;
        Ok(cluster)
    }
}

impl Cluster {
    /// Starts this many nodes with the default [`Options`].
    pub async fn start(nodes: u16) -> io::Result<Self> {
        Options::nodes(nodes).start().await
    }

    /// The addresses of all nodes, as [`ClientConfig::new`] and `TIDEMARK_BROKERS` take them.
    pub fn brokers(&self) -> &str {
        &self.report.bootstrap_servers
    }

    /// The CA certificate of a secure cluster.
    pub fn ca_file(&self) -> Option<&Path> {
        self.report.ca_file.as_deref()
    }

    /// Connects without a login, which a secure cluster refuses.
    pub async fn client(&self) -> io::Result<Client> {
        let ca = self.ca_file().map(std::fs::read).transpose()?;
        let security =
            ca.map(|ca| Security::trusting(&ca)).transpose().map_err(io::Error::other)?;
        let config = ClientConfig::new(self.brokers());
        Client::connect_with(config, security.unwrap_or_default()).await.map_err(io::Error::other)
    }

    /// Runs `tidemark` with these arguments, and returns its standard output. Fails unless it exits with 0.
    pub async fn cli(
        &self,
        arguments: impl IntoIterator<Item: AsRef<OsStr>>,
    ) -> io::Result<String> {
        let program = self.binaries.join("tidemark");
        let mut command = Command::new(&program);
        let is_foreign = |name: &OsStr| !name.as_encoded_bytes().starts_with(b"TIDEMARK_");
        command.env_clear().envs(env::vars_os().filter(|(name, _)| is_foreign(name)));
        command.env("TIDEMARK_BROKERS", self.brokers()).env("TIDEMARK_PROFILE", "none");
        command.envs(self.report.security_dir.iter().map(|dir| ("TIDEMARK_SECURITY_DIR", dir)));
        let output = command.args(arguments).stdin(Stdio::null()).kill_on_drop(true).output().await;
        let output = output.map_err(|error| not_started(&program, &error))?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!(
                "tidemark has failed ({}): {error}",
                output.status
            )));
        }
        String::from_utf8(output.stdout).map_err(io::Error::other)
    }

    /// Kills the leader of a partition, as a crash would, and returns its id.
    pub async fn kill_leader(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
    ) -> io::Result<BrokerId> {
        self.command(format!("kill-leader {topic} {partition}")).await
    }

    /// Suspends the leader of a partition, and returns its id. Like a hung host, it keeps its connections open.
    pub async fn pause_leader(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
    ) -> io::Result<BrokerId> {
        self.command(format!("pause-leader {topic} {partition}")).await
    }

    /// Nodes have the ids from 1 on.
    pub async fn kill(&mut self, node: BrokerId) -> io::Result<()> {
        self.command(format!("kill {node}")).await.map(drop)
    }

    pub async fn pause(&mut self, node: BrokerId) -> io::Result<()> {
        self.command(format!("pause {node}")).await.map(drop)
    }

    /// Starts a killed node with its data, and waits until it has caught up.
    pub async fn restart(&mut self, node: BrokerId) -> io::Result<()> {
        self.command(format!("start {node}")).await.map(drop)
    }

    /// Lets a paused node continue, and waits until it has caught up.
    pub async fn resume(&mut self, node: BrokerId) -> io::Result<()> {
        self.command(format!("resume {node}")).await.map(drop)
    }

    /// The nodes' warnings so far, and why they have rejected requests.
    pub fn logs(&self) -> String {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn command(&mut self, line: String) -> io::Result<BrokerId> {
        self.child.stdin.as_mut().expect("it is piped").write_all((line + "\n").as_bytes()).await?;
        Ok(self.response().await?.node)
    }

    async fn response(&mut self) -> io::Result<Report> {
        let problem = match timeout(TIMEOUT, self.responses.next_line()).await {
            Ok(Ok(Some(line))) => {
                let report: Report = serde_json::from_str(&line)?;
                return report.error.clone().map_or(Ok(report), |it| Err(io::Error::other(it)));
            }
            Ok(_) => {
                // Its last lines say why.
                drop(timeout(TIMEOUT, &mut self.logging).await);
                "has ended"
            }
            Err(_) => "has not responded for a minute",
        };
        Err(io::Error::other(format!("tidemarkd {problem}: {}", self.logs())))
    }
}

fn not_started(program: &Path, error: &io::Error) -> io::Error {
    let cure = format!("put Tidemark's programs on PATH, or set {BINARIES} to their directory");
    io::Error::new(error.kind(), format!("cannot run {}: {error}; {cure}", program.display()))
}
