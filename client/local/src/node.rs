//! One `tidemarkd` process: starts it, copies its log, and stops it.

use std::{
    env,
    future::pending,
    io,
    path::Path,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    task::JoinHandle,
};

use crate::layout::NodeConfig;

/// How long to wait for the last log lines of a process that has ended.
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(1);
/// Prefix of the environment variables that are settings of the broker.
const ENVIRONMENT_PREFIX: &str = "TIDEMARK_";
/// The log filter, which the nodes get as well.
const ENVIRONMENT_LOG: &str = "TIDEMARK_LOG";
/// What a node of `tidemarkd --dev` prints first, once it would outlive no supervisor even if paused.
pub(crate) const WATCHING: u8 = 0;

/// All settings as environment variables. Unlike an unknown flag, an unknown variable is only a
/// warning to `tidemarkd`.
fn environment(config: &NodeConfig) -> impl Iterator<Item = (String, String)> {
    let variable = |name: &str| format!("{ENVIRONMENT_PREFIX}{}", name.to_ascii_uppercase());
    config.settings().into_iter().map(move |(name, value)| (variable(&name), value))
}

/// The shell command that starts a node.
pub fn shell_command(program: &Path, config: &NodeConfig) -> String {
    let settings = environment(config).map(|(name, value)| format!("{name}={}", quoted(&value)));
    let program = quoted(&program.display().to_string());
    settings.chain([program]).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell.
pub fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@,=".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// A running node. Killed when dropped.
#[derive(Debug)]
pub struct Node {
    pub config: NodeConfig,
    pub pid: u32,
    /// `None`: the process has ended.
    child: Option<Child>,
    /// The task that copies its log lines.
    log: Option<JoinHandle<()>>,
    /// `None` once the node has reported that it is ready.
    stdout: Option<ChildStdout>,
    /// Closes when this process ends, which stops the node.
    _stdin: Option<ChildStdin>,
    is_paused: bool,
}

impl Node {
    /// Starts `program` with `flag`, which must make it stop when its standard input closes. `log`
    /// gets each line of its standard error.
    pub fn start(
        program: &Path,
        flag: &str,
        config: NodeConfig,
        log: fn(&str),
    ) -> io::Result<Self> {
        let mut command = Command::new(program);
        for (name, _) in env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            if name.starts_with(ENVIRONMENT_PREFIX) && name != ENVIRONMENT_LOG {
                command.env_remove(name);
            }
        }
        command.envs(environment(&config)).arg(flag);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Ctrl-C must reach only this program, which stops the nodes in its own order.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot start {}: {error}", program.display()))
        })?;
        let pid = child.id().expect("the process has not been waited for");
        let log = child.stderr.take().map(|stderr| prefix_lines(config.id, stderr, log));
        let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
        Ok(Self { config, pid, child: Some(child), log, stdout, _stdin: stdin, is_paused: false })
    }

    /// Waits until the node prints that it is ready. The error says how it has ended instead.
    pub async fn ready(&mut self) -> Result<(), String> {
        while self.stdout.is_some() {
            self.next_output().await?;
        }
        Ok(())
    }

    /// Waits until the node prints [`WATCHING`], or that it is ready. The error says how it has ended instead.
    pub(crate) async fn next_output(&mut self) -> Result<(), String> {
        let Some(stdout) = &mut self.stdout else { return Ok(()) };
        match stdout.read_u8().await {
            Ok(WATCHING) => {}
            Ok(_) => self.stdout = None,
            Err(_) => return Err(self.ended().await),
        }
        Ok(())
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_running() && self.is_paused
    }

    /// Whether it is running and not paused.
    pub(crate) fn is_active(&self) -> bool {
        self.is_running() && !self.is_paused
    }

    /// Asks the process to stop.
    pub fn terminate(&self) {
        self.signal(Signal::TERM).ok();
    }

    /// Sends SIGSTOP, and waits until every thread of the process has stopped.
    pub(crate) async fn pause(&mut self) -> io::Result<()> {
        let pid = self.signal(Signal::STOP)?;
        self.is_paused = true;
        // With `NOWAIT`, an exit remains for `ended` to collect.
        let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let wait = move || {
            let status = rustix::io::retry_on_intr(|| waitid(WaitId::Pid(pid), events));
            status.map(|status| status.is_some_and(|it| it.stopped()))
        };
        if tokio::task::spawn_blocking(wait).await?? {
            return Ok(());
        }
        Err(io::Error::other(format!("it {}", self.ended().await)))
    }

    pub(crate) fn resume(&mut self) -> io::Result<()> {
        self.signal(Signal::CONT)?;
        self.is_paused = false;
        Ok(())
    }

    fn signal(&self, signal: Signal) -> io::Result<Pid> {
        // The process is not reaped before `ended`, so no other process can have its id.
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.filter(|_| self.is_running()).ok_or(rustix::io::Errno::SRCH)?;
        kill_process(pid, signal)?;
        Ok(pid)
    }

    pub async fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            // An error means that the process has ended already.
            drop(child.kill().await);
            self.ended().await;
        }
    }

    /// Waits until the process has ended and its log is copied; returns how it ended. May be
    /// dropped and called again.
    pub async fn ended(&mut self) -> String {
        let Some(child) = &mut self.child else { return "had exited".to_owned() };
        let status = child.wait().await;
        if let Some(log) = &mut self.log {
            // A child of the process may hold the stream open.
            let _last_line = tokio::time::timeout(LAST_LINES_TIMEOUT, log).await;
            self.log = None;
        }
        self.child = None;
        status.map_or_else(|error| format!("was lost: {error}"), ending)
    }
}

/// Waits until a node ends; returns which, and how. Never returns if none runs.
pub async fn any_ended(nodes: &mut [Node]) -> (usize, String) {
    let running = nodes.iter_mut().enumerate().filter(|(_, node)| node.is_running());
    let endings: Vec<_> =
        running.map(|(at, node)| Box::pin(async move { (at, node.ended().await) })).collect();
    if endings.is_empty() {
        return pending().await;
    }
    futures_util::future::select_all(endings).await.0
}

fn ending(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt as _;
    match (status.code(), status.signal()) {
        (Some(0), _) => "has stopped".to_owned(),
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(9)) => "was killed".to_owned(),
        (None, Some(signal)) => format!("was terminated by signal {signal}"),
        (None, None) => "has exited".to_owned(),
    }
}

/// Passes lines to `log`, with the node's number in front.
#[expect(clippy::disallowed_methods, reason = "it ends with the process that it listens to")]
fn prefix_lines(
    id: u16,
    stream: impl AsyncRead + Unpin + Send + 'static,
    log: fn(&str),
) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut lines = BufReader::new(stream).split(b'\n');
        while let Ok(Some(line)) = lines.next_segment().await {
            let line = format!("{id} | {}", String::from_utf8_lossy(&line));
            // A full pipe must not block the thread that watches for signals.
            tokio::task::spawn_blocking(move || log(&line)).await.ok();
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> NodeConfig {
        let settings = [("log_level".to_owned(), "warn".to_owned())];
        let dir = Path::new("/tmp/my data");
        NodeConfig::cluster(dir, &[9092, 9093], &[9644, 9645], &settings).remove(1)
    }

    #[test]
    fn the_shell_command_restarts_a_node() {
        assert_eq!(
            shell_command(Path::new("/usr/bin/tidemarkd"), &config()),
            "TIDEMARK_NODE_ID=2 TIDEMARK_LISTEN=127.0.0.1:9093 TIDEMARK_HTTP_LISTEN=127.0.0.1:9645 \
             TIDEMARK_DATA_DIR='/tmp/my data/node-2' TIDEMARK_CONTROLLERS=1@127.0.0.1:9092 \
             TIDEMARK_ROLES=broker TIDEMARK_LOG_LEVEL=warn /usr/bin/tidemarkd"
        );
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
    }

    #[tokio::test]
    async fn a_node_reports_how_it_ended() {
        let dir = tempfile::tempdir().unwrap();
        let program = |script: &str| {
            use std::os::unix::fs::PermissionsExt as _;
            let path = dir.path().join(script.replace(' ', "-"));
            std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
            path
        };
        let start = |script| Node::start(&program(script), "--flag", config(), |_| ()).unwrap();
        let mut nodes = vec![start("exec sleep 1000"), start("exit 3"), start("exec sleep 1001")];
        assert_eq!(any_ended(&mut nodes).await, (1, "exited with code 3".to_owned()));
        assert!(!nodes[1].is_running());
        nodes[0].kill().await;
        nodes[2].terminate();
        assert_eq!(any_ended(&mut nodes).await, (2, "was terminated by signal 15".to_owned()));
        assert_eq!(nodes[0].ended().await, "had exited");
    }
}
