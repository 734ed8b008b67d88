//! `tidemark up`: run a temporary local cluster of `tidemarkd` processes for experiments.
//!
//! The command starts, monitors and stops the processes. It does not restart a dead one, because
//! its purpose is to show how a cluster handles the loss of a node. It is not meant for production.

mod ready;

use std::{
    env, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use serde::Serialize;
use tempfile::TempDir;
use tidemark_local::{
    layout::{NodeConfig, Ports},
    node::{self, Node},
};
use tidemark_tls::directory::{AUTHORITY_FILE, create_authority};
use tokio::time::Instant;

use crate::{
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Rows, Tone},
    session::{Session, now_ms},
    stop::Stop,
};

/// The file name of the broker.
const PROGRAM: &str = "tidemarkd";
/// Time limit for the nodes to become ready when `--timeout` is not given.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// How long one node may take to stop before the next one is stopped as well.
const STOP_HEADSTART: Duration = Duration::from_secs(3);
/// How long all nodes may take to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Start a temporary cluster on this machine
///
/// Runs `tidemarkd` processes on the loopback interface until Ctrl-C, and prints their logs on
/// standard error. If a node dies, the others continue, and a command to restart it is shown. The
/// data is deleted at the end unless you pass --dir.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark up
  tidemark up --nodes 3
  tidemark up --nodes 3 --dir cluster --port 19092
  tidemark up --nodes 3 --secure
  tidemark up --nodes 3 --set log_level=warn")]
pub(crate) struct UpArgs {
    /// Number of nodes; all are brokers, and the first one, three or five are also controllers
    #[arg(short, long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,

    /// Keep the data in this directory; reuse it to restart the same cluster
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Port of the first node; the others use consecutive ports; 0 picks free ports
    #[arg(long, value_name = "PORT", default_value_t = 9092)]
    port: u16,

    /// HTTP port of the first node; the others use consecutive ports; 0 picks free ports
    #[arg(long, value_name = "PORT", default_value_t = 9644)]
    http_port: u16,

    /// Enable TLS and require clients to authenticate
    #[arg(long)]
    secure: bool,

    /// Setting for all nodes, as in the configuration file; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = crate::format::parse_setting)]
    set: Vec<(String, String)>,
}

#[derive(Serialize)]
struct Up {
    data_dir: PathBuf,
    /// Whether the data is deleted at the end.
    temporary: bool,
    /// Where the secret of a secured cluster is.
    security_dir: Option<PathBuf>,
    nodes: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    id: u16,
    address: String,
    http_address: String,
    pid: u32,
    data_dir: PathBuf,
    /// The shell command that restarts the node.
    command: String,
}

impl Report for Up {
    const SCHEMA: &'static str = "tidemark/up/1";

    fn page(&self, page: &mut Page) {
        let what = if self.nodes.len() == 1 { "node is" } else { "nodes are" };
        page.title(&format!("{} {what} ready", self.nodes.len()));
        let mut rows = Rows::new(&[">NODE", "ADDRESS", "HTTP", ">PID", "DATA"]);
        // The console of a secured cluster rejects plain HTTP.
        let scheme = if self.security_dir.is_some() { "https" } else { "http" };
        for it in &self.nodes {
            rows.push(vec![
                it.id.to_string(),
                it.address.clone(),
                format!("{scheme}://{}", it.http_address),
                it.pid.to_string(),
                it.data_dir.display().to_string(),
            ]);
        }
        page.table(&rows);
        page.title("Try this in another terminal");
        for line in self.suggestions() {
            page.line(&format!("  {line}"), Tone::Plain);
        }
        let data = if self.temporary { "deletes its data" } else { "keeps its data" };
        page.title(&format!("Ctrl-C stops the cluster and {data}"));
    }

    fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|it| it.address.clone()).collect()
    }
}

impl Up {
    fn suggestions(&self) -> Vec<String> {
        let addresses: Vec<&str> = self.nodes.iter().map(|it| it.address.as_str()).collect();
        let replicas = self.nodes.len().min(3);
        let secret = self.security_dir.iter().map(|dir| node::quoted(&dir.display().to_string()));
        let secret = secret.map(|dir| format!("export TIDEMARK_SECURITY_DIR={dir}"));
        let mut lines: Vec<String> = secret.collect();
        lines.extend([
            format!("export TIDEMARK_BROKERS={}", addresses.join(",")),
            format!("tidemark topic create orders --partitions 3 --replication-factor {replicas}"),
            "seq 1000 | tidemark produce orders".to_owned(),
            "tidemark topic describe orders".to_owned(),
            "tidemark cluster health".to_owned(),
        ]);
        if self.security_dir.is_some() {
            let create = "tidemark user create shop --produce orders --consume orders --save shop";
            lines.push(format!("{create}    # client configuration"));
        }
        if let ([first, ..], true) = (&self.nodes[..], self.nodes.len() > 2) {
            lines
                .push(format!("kill -9 {}    # node {}; the others continue", first.pid, first.id));
            lines.push(format!("{}    # restarts it", first.command));
        }
        lines
    }
}

/// The directory of the data.
enum Data {
    Kept(PathBuf),
    Temporary(TempDir),
}

impl Data {
    fn prepare(dir: Option<&Path>) -> Result<Self, CliError> {
        let problem = |error: std::io::Error| {
            CliError::error(format!("cannot create a directory for the data: {error}"))
        };
        let Some(dir) = dir else {
            let dir = tempfile::Builder::new().prefix("tidemark-up-").tempdir();
            return dir.map(Self::Temporary).map_err(problem);
        };
        fs::create_dir_all(dir).map_err(problem)?;
        dir.canonicalize().map(Self::Kept).map_err(problem)
    }

    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Temporary(dir) => dir.path(),
        }
    }
}

/// The files of a cluster.
struct Paths<'a> {
    program: &'a Path,
    data: &'a Data,
    security_dir: Option<PathBuf>,
}

pub(crate) async fn run(session: &Session, args: UpArgs) -> Result<Exit, CliError> {
    let program = find_program()?;
    let data = Data::prepare(args.dir.as_deref())?;
    let ports = reserve_ports(args.port, args.nodes)?;
    let http_ports = reserve_ports(args.http_port, args.nodes)?;
    let security_dir = security_dir(data.path(), args.secure)?;
    let secret = security_dir.iter();
    let secret = secret.map(|dir| ("security_dir".to_owned(), dir.display().to_string()));
    let settings: Vec<_> = secret.chain(args.set).collect();
    let node_configs =
        NodeConfig::cluster(data.path(), &ports.numbers, &http_ports.numbers, &settings);
    // Watch for signals before the first start, so that none leaves processes behind.
    let mut stop = Stop::new()?;
    let mut nodes = Vec::new();
    for config in node_configs {
        match Node::start(&program, "--stop-with-stdin", config, |line| output::note(line)) {
            Ok(node) => nodes.push(node),
            Err(error) => {
                stop_all(&mut nodes, &mut stop).await;
                return Err(CliError::error(error.to_string()));
            }
        }
    }
    let paths = Paths { program: &program, data: &data, security_dir };
    let outcome = serve(session, paths, &mut nodes, &mut stop).await;
    stop_all(&mut nodes, &mut stop).await;
    outcome
}

/// The directory with the cluster's secret. A cluster that has one keeps it. `None`: the cluster is open.
fn security_dir(data: &Path, is_wanted: bool) -> Result<Option<PathBuf>, CliError> {
    let dir = data.join("secure");
    if dir.join(AUTHORITY_FILE).exists() {
        return Ok(Some(dir));
    }
    if !is_wanted {
        return Ok(None);
    }
    let now = Duration::from_millis(u64::try_from(now_ms()).unwrap_or(0));
    let made = create_authority(&dir, now).map_err(|error| CliError::error(error.to_string()))?;
    Ok(made.parent().map(Path::to_owned))
}

/// Waits until all nodes are ready and prints them. Returns when a signal arrives or no node is
/// left.
async fn serve(
    session: &Session,
    paths: Paths<'_>,
    nodes: &mut [Node],
    stop: &mut Stop,
) -> Result<Exit, CliError> {
    let Paths { program, data, security_dir } = paths;
    let timeout = session.timeout.unwrap_or(READY_TIMEOUT);
    tokio::select! {
        ready = all_ready(nodes, timeout) => ready?,
        exit = stop.next() => return Ok(exit),
    }
    let row = |node: &Node| Row {
        id: node.config.id,
        address: node.config.address.clone(),
        http_address: node.config.http_address.clone(),
        pid: node.pid,
        data_dir: node.config.data_dir.clone(),
        command: node::shell_command(program, &node.config),
    };
    session.output.print(&Up {
        data_dir: data.path().to_owned(),
        temporary: matches!(data, Data::Temporary(_)),
        security_dir,
        nodes: nodes.iter().map(row).collect(),
    })?;
    loop {
        tokio::select! {
            _ = stop.next() => return Ok(Exit::Success),
            (at, how) = node::any_ended(nodes) => {
                let left = nodes.iter().filter(|node| node.is_running()).count();
                let node = &nodes[at];
                output::note(format_args!("node {} (pid {}) {how}", node.config.id, node.pid));
                if left == 0 {
                    return Err(CliError::error("no node is left"));
                }
                output::note(format_args!(
                    "{left} of {} nodes continue; this command restarts it:\n  {}",
                    nodes.len(),
                    node::shell_command(program, &node.config)
                ));
            }
        }
    }
}

async fn all_ready(nodes: &mut [Node], timeout: Duration) -> Result<(), CliError> {
    let deadline = Instant::now() + timeout;
    let addresses: Vec<(u16, String)> =
        nodes.iter().map(|node| (node.config.id, node.config.http_address.clone())).collect();
    tokio::select! {
        ready = ready::wait_for_all(&addresses, deadline) => ready,
        (at, how) = node::any_ended(nodes) => {
            let message = format!("node {} {how} before it was ready", nodes[at].config.id);
            Err(CliError::error(message).with_hint("see its last log lines above"))
        }
    }
}

/// Stops the nodes one after the other, the last one first, so that each can hand its partitions to
/// another. Kills those that take too long; a second signal kills all.
async fn stop_all(nodes: &mut [Node], stop: &mut Stop) {
    if nodes.iter().any(Node::is_running) {
        output::note("stopping; press Ctrl-C again to kill the nodes at once");
    }
    let in_order = async {
        for at in (0..nodes.len()).rev() {
            nodes[at].terminate();
            // Slower nodes are waited for below.
            let _in_time = tokio::time::timeout(STOP_HEADSTART, nodes[at].ended()).await;
        }
        for node in &mut *nodes {
            node.ended().await;
        }
    };
    let stopped = tokio::select! {
        stopped = tokio::time::timeout(STOP_TIMEOUT, in_order) => stopped.is_ok(),
        _ = stop.next() => false,
    };
    if !stopped {
        for node in nodes {
            node.kill().await;
        }
    }
}

/// Looks for `tidemarkd` next to this program, then in `PATH`.
fn find_program() -> Result<PathBuf, CliError> {
    let beside = env::current_exe().ok().and_then(|here| Some(here.parent()?.join(PROGRAM)));
    let paths = env::var_os("PATH").unwrap_or_default();
    let in_path = env::split_paths(&paths).map(|dir| dir.join(PROGRAM));
    beside.into_iter().chain(in_path).find(|path| path.is_file()).ok_or_else(|| {
        CliError::new(Exit::NotFound, format!("cannot find `{PROGRAM}`"))
            .with_hint("put it next to this program, or into a directory in PATH")
    })
}

fn reserve_ports(first: u16, count: u16) -> Result<Ports, CliError> {
    Ports::reserve(first, count).map_err(|error| {
        CliError::new(Exit::Conflict, error.to_string())
            .with_hint("choose others with --port and --http-port, or 0 for any that are free")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::output::{Color, Format, Output};

    fn nodes(count: u16) -> Vec<NodeConfig> {
        let ports: Vec<u16> = (9092..9092 + count).collect();
        let http: Vec<u16> = (9644..9644 + count).collect();
        NodeConfig::cluster(Path::new("/data"), &ports, &http, &[])
    }

    #[test]
    fn the_report_has_commands_to_paste() {
        let program = Path::new("tidemarkd");
        let up = |count| Up {
            data_dir: "/data".into(),
            temporary: true,
            security_dir: (count == 3).then(|| "/my data/secure".into()),
            nodes: nodes(count)
                .into_iter()
                .map(|config| Row {
                    id: config.id,
                    address: config.address.clone(),
                    http_address: config.http_address.clone(),
                    pid: 4000 + u32::from(config.id),
                    command: node::shell_command(program, &config),
                    data_dir: config.data_dir,
                })
                .collect(),
        };
        let output = Output::new(Format::Table, true, Color::Never);
        let text = |count| String::from_utf8(output.render(&up(count)).unwrap()).unwrap();
        assert!(text(1).contains("  http://127.0.0.1:9644  "), "no TLS without --secure");
        let three = text(3);
        for says in [
            "3 nodes are ready\n",
            "1  127.0.0.1:9092  https://127.0.0.1:9644  4001  /data/node-1\n",
            "export TIDEMARK_BROKERS=127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094\n",
            "export TIDEMARK_SECURITY_DIR='/my data/secure'\n",
            "--replication-factor 3\n",
            "kill -9 4001    # node 1",
            "Ctrl-C stops the cluster and deletes its data\n",
        ] {
            assert!(three.contains(says), "{says:?} is missing in\n{three}");
        }
        assert!(text(1).starts_with("1 node is ready\n") && !text(1).contains("kill"));
    }
}
