//! `tidemarkd --dev`: a temporary cluster that a test suite starts and controls.
//!
//! This process supervises one process per node. It prints one line of JSON when they are ready, and
//! one for each command on standard input. `docs/guides/testing.md` specifies both. The nodes and
//! their directory never outlive it: see [`lifetime`].

mod cluster;
mod command;
pub mod lifetime;
mod metadata;
mod report;

use std::{
    io::{self, Write as _},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::sync::mpsc;

pub use self::report::IgnoredSetting;
use self::{cluster::Cluster, command::Command, report::Response};

/// The hidden flag of `tidemarkd` that runs one node of such a cluster.
pub const NODE_FLAG: &str = "dev-node";

/// What to start.
#[derive(Clone, Debug)]
pub struct Options {
    /// The path of `tidemarkd`.
    pub program: PathBuf,
    pub nodes: u16,
    /// To enable TLS, the current time since the epoch, from which the CA is valid.
    pub secure_from: Option<Duration>,
    /// Valid settings for all nodes. Only a single node may have addresses among them, and `node_id` is
    /// that of the first node.
    pub settings: Vec<(String, String)>,
    /// The client ports of the first nodes. The others, and those with 0, get a free one.
    pub ports: Vec<u16>,
    /// To be reported to the test.
    pub ignored_settings: Vec<IgnoredSetting>,
}

impl Options {
    pub fn new(program: PathBuf, nodes: u16) -> Self {
        Self {
            program,
            nodes,
            secure_from: None,
            settings: Vec::new(),
            ports: Vec::new(),
            ignored_settings: Vec::new(),
        }
    }
}

/// Runs a cluster until a signal arrives or the parent process is gone, and then deletes it. It
/// awaits `options` first, which may take as long as it needs.
pub async fn run(options: impl Future<Output = Result<Options>>) -> Result<()> {
    let (commands, ended) = lifetime::watch()?;
    tokio::pin!(ended);
    let options = tokio::select! {
        options = options => options?,
        () = &mut ended => return Ok(()),
    };
    for IgnoredSetting { name, reason } in &options.ignored_settings {
        log(&format!("tidemarkd: ignoring Kafka's setting `{name}`: {reason}"));
    }
    let mut cluster = Cluster::prepare(options)?;
    let outcome = tokio::select! {
        outcome = serve(&mut cluster, commands) => outcome,
        () = ended => Ok(()),
    };
    outcome.and(cluster.delete().await)
}

async fn serve(cluster: &mut Cluster, mut commands: mpsc::Receiver<String>) -> Result<()> {
    cluster.start().await?;
    print(&Response::Cluster(cluster.report(None))).await?;
    loop {
        let line = tokio::select! {
            Some(line) = commands.recv() => line,
            (node, how) = cluster.any_ended() => {
                log(&format!("tidemarkd: node {node} {how}"));
                continue;
            }
        };
        let response = match execute(cluster, &line).await {
            Ok(node) => Response::Cluster(cluster.report(Some(node))),
            Err(error) => Response::Failure { error: format!("{error:#}") },
        };
        print(&response).await?;
    }
}

/// Returns the id of the node that the command has affected.
async fn execute(cluster: &mut Cluster, line: &str) -> Result<u16> {
    match line.parse()? {
        Command::FailLeader(fault, partition) => {
            let node = cluster.leader(partition.as_ref()).await?;
            cluster.fail(node, fault).await.map(|()| node)
        }
        Command::Fail(fault, node) => cluster.fail(node, fault).await.map(|()| node),
        Command::Start(node) => cluster.restart(node).await.map(|()| node),
        Command::Resume(node) => cluster.resume(node).await.map(|()| node),
    }
}

/// Writes on another thread, so that a reader that has stopped cannot block the cleanup.
async fn print(response: &Response) -> Result<()> {
    let line = serde_json::to_string(response).context("cannot encode the response")?;
    let written = tokio::task::spawn_blocking(move || writeln!(io::stdout(), "{line}")).await?;
    written.context("cannot write to standard output")
}

fn log(line: &str) {
    // If standard error fails, there is no way to report it.
    writeln!(io::stderr(), "{line}").ok();
}
