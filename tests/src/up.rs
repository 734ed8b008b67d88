//! Runs `tidemark up`, which starts a cluster with one command, as a user would.

use std::{
    io::{BufRead as _, BufReader, Read},
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::{
    cli::Cli,
    isolation::isolated,
    process::{Mount, program},
    signals,
};

/// A generous timeout for steps that normally complete immediately.
pub const TIMEOUT: Duration = Duration::from_mins(1);

/// A running `tidemark up`, which gets SIGTERM when dropped.
#[derive(Debug)]
pub struct Up {
    child: Child,
    /// The lines of its standard error.
    said: Receiver<String>,
    /// The JSON report of the cluster that it has started.
    pub report: Value,
}

impl Up {
    /// Starts `tidemark up` on free ports, and waits until it reports that the cluster is ready.
    pub fn start(arguments: &[&str]) -> Result<Self> {
        Self::run(isolated(program("tidemark")), arguments)
    }

    /// Like [`Up::start`], but with the data in `dir`, on a tmpfs with these mount options.
    pub fn start_in_memory(dir: &Path, options: &str, arguments: &[&str]) -> Result<Self> {
        let words = Mount::Memory(options.to_owned()).wrap(dir);
        let mut command = isolated(&words[0]);
        command.args(&words[1..]).arg(program("tidemark"));
        let dir = dir.to_str().context("UTF-8")?;
        Self::run(command, &[&["--dir", dir], arguments].concat())
    }

    fn run(mut command: Command, arguments: &[&str]) -> Result<Self> {
        command.args(["up", "--port", "0", "--http-port", "0", "-o", "json"]).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let said = lines(child.stderr.take().context("piped")?);
        let printed = lines(child.stdout.take().context("piped")?);
        let mut up = Self { child, said, report: Value::Null };
        let mut report = String::new();
        // The report is one object; its last line is its closing brace.
        while !report.ends_with("\n}\n") {
            report += &printed.recv_timeout(TIMEOUT).context("a report")?;
            report += "\n";
        }
        up.report = serde_json::from_str(&report)?;
        Ok(up)
    }

    /// A field of the report on one node. `at` counts from 0.
    pub fn node(&self, at: usize, field: &str) -> String {
        let value = &self.report["nodes"][at][field];
        value.as_str().map_or_else(|| value.to_string(), str::to_owned)
    }

    /// The addresses of the nodes, in the format of `TIDEMARK_BROKERS`.
    pub fn addresses(&self) -> String {
        let nodes = self.report["nodes"].as_array().map_or(0, Vec::len);
        (0..nodes).map(|at| self.node(at, "address")).collect::<Vec<_>>().join(",")
    }

    pub fn cli(&self) -> Cli {
        Cli::at(self.addresses())
    }

    pub fn pid(&self) -> String {
        self.child.id().to_string()
    }

    /// Waits for a line on standard error that contains this text.
    pub fn says(&self, words: &str) -> Result<()> {
        while !self.said.recv_timeout(TIMEOUT).with_context(|| words.to_owned())?.contains(words) {}
        Ok(())
    }

    /// Sends SIGINT, as Ctrl-C does, and returns the exit status.
    pub fn interrupt(mut self) -> Result<ExitStatus> {
        signals::send("INT", self.child.id())?;
        Ok(self.child.wait()?)
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        // On SIGTERM it shuts its nodes down gracefully.
        let _told = signals::send("TERM", self.child.id());
        let _reaped = self.child.wait();
    }
}

fn lines(stream: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            // The receiver is gone once the test has seen enough.
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}
