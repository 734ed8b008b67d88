//! The commands of the README and `docs/tour.md` print what those pages show.

use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    fmt::Write as _,
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    isolation::isolated,
    process::{BrokerConfig, program},
    signals,
    up::{TIMEOUT, Up},
};

/// Stands for output that a page omits.
const ELISION: &str = "[…]";

#[test]
fn the_readme_and_the_tour_print_what_they_show() -> Result<()> {
    let data_dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(data_dir.path())?;
    let (steps, _) = tour()?;
    assert!(steps.len() > 15, "the tour has shrunk to {} commands", steps.len());
    let mut terminal = Terminal::open(config.listen.to_string())?;
    let cli = Cli::at(config.listen.to_string());
    let (mut broker, mut jobs) = (None, Vec::new());
    for step in &steps {
        // These commands refer to the reader's own processes and times, so the test performs them
        // itself.
        if step.command.ends_with("cargo run --release") {
            ensure!(broker.is_none(), "the tour starts a second broker");
            broker = Some(config.start()?);
        } else if let Some(job) = step.command.strip_prefix("kill -9 %") {
            drop(jobs.remove(job.parse::<usize>()? - 1));
        } else if step.command.starts_with("kill -9 ") {
            broker.take().context("a broker to kill")?.kill()?;
        } else if let Some(command) = step.command.strip_suffix(" &") {
            jobs.push(terminal.background(command)?);
        } else if step.command.starts_with("sleep ") {
            await_readers(&cli, jobs.len())?;
        } else {
            terminal.run(step, |command| command.replace("--wait 1m", "--wait 5m"))?;
        }
    }
    let described = cli.done(&["group", "describe", "crew", "-o", "json"]).json();
    assert_eq!(described["members"].as_array().map(Vec::len), Some(1), "{described}");
    assert_eq!(described["removals"].as_array().map(Vec::len), Some(1), "{described}");
    Ok(())
}

#[test]
fn the_tours_three_nodes_lose_their_leader_and_nothing_else() -> Result<()> {
    let (_, steps) = tour()?;
    assert!(steps.len() > 7, "the tour has shrunk to {} commands", steps.len());
    // The nodes get a private file system with free space, so that the machine's disk usage does
    // not matter.
    let dir = tempfile::tempdir()?;
    let arguments = ["--nodes", "3", "--set", "disk_reserve_bytes=8MiB"];
    let up = Up::start_in_memory(dir.path(), "size=500m", &arguments)?;
    let mut terminal = Terminal::open(up.addresses())?;
    let (mut killed, mut again) = (None, None);
    for step in &steps {
        // These commands refer to the reader's own processes, so the test performs them itself.
        if step.command.starts_with("cargo tidemark up") {
            ensure!(step.command.contains("--nodes 3"), "another cluster than this test's");
        } else if step.command.starts_with("kill -9 ") {
            let listed = up.cli().done(&["partition", "list", "ledger", "-o", "json"]).json();
            let leader = listed["partitions"][0]["leader"].as_u64().context("a leader")?;
            let at = usize::try_from(leader)? - 1;
            signals::send("KILL", up.node(at, "pid").parse()?)?;
            up.says(&format!("node {leader}"))?;
            killed = Some(at);
        } else if step.command.starts_with("TIDEMARK_NODE_ID=") {
            let command = up.node(killed.context("no node was killed")?, "command");
            // The cluster's file system is private, so the command reaches it through `/proc`.
            let (inside, pid) = (dir.path().display().to_string(), up.pid());
            let command = command.replace(&inside, &format!("/proc/{pid}/root{inside}"));
            again = Some(Background::start(&command)?);
        } else {
            terminal.run(step, str::to_owned)?;
        }
    }
    ensure!(again.is_some(), "no node came back");
    let listed = up.cli().done(&["partition", "list", "ledger", "-o", "json"]).json();
    assert_eq!(listed["partitions"][0]["isr"].as_array().map(Vec::len), Some(3), "{listed}");
    Ok(())
}

/// Waits until the group has this many members, and each has read something.
fn await_readers(cli: &Cli, members: usize) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let described = cli.run(&["group", "describe", "crew", "-o", "json"]);
        // The group does not exist before its first member has joined.
        if described.is_done() {
            let described = described.json();
            let partitions = described["lag"]["partitions"].as_array().context("partitions")?;
            let read = partitions.iter().filter(|it| it["committed"].as_u64() > Some(0));
            let readers = read.filter_map(|it| it["member"].as_str()).collect::<BTreeSet<_>>();
            if described["state"] == "stable" && readers.len() == members {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{described}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// A background process, which is killed when dropped.
struct Background(Child);

impl Background {
    fn start(command: &str) -> Result<Self> {
        let mut shell = isolated("bash");
        shell.args(["-c", &format!("exec env {command}")]);
        Ok(Self(shell.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        let _killed = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// Runs the documented commands and keeps a transcript.
struct Terminal {
    work_dir: TempDir,
    path: OsString,
    brokers: String,
    transcript: String,
}

impl Terminal {
    fn open(brokers: String) -> Result<Self> {
        let work_dir = tempfile::tempdir()?;
        Ok(Self { work_dir, path: path()?, brokers, transcript: String::new() })
    }

    fn command(&self, command: &str) -> Command {
        let mut shell = isolated("bash");
        shell.args(["-o", "pipefail", "-c", command]).current_dir(&self.work_dir);
        shell.env("PATH", &self.path).env("TIDEMARK_BROKERS", &self.brokers);
        shell
    }

    /// Starts a command in the background.
    fn background(&mut self, command: &str) -> Result<Background> {
        let command = command.replace("cargo tidemark", "tidemark");
        writeln!(self.transcript, "$ {command} &")?;
        // `exec` makes the program itself the process that is killed, rather than a child of the
        // shell.
        let exec = if command.starts_with("tidemark ") { "exec " } else { "" };
        let mut shell = self.command(&format!("{exec}{command}"));
        Ok(Background(shell.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?))
    }

    /// Runs a command as modified by `adapt`, and compares its output with the documented output.
    fn run(&mut self, step: &Step, adapt: impl FnOnce(&str) -> String) -> Result<()> {
        let command = step.command.replace("cargo tidemark", "tidemark");
        let command =
            adapt(&command.replace("curl localhost:9092", &format!("curl {}", self.brokers)));
        let output = self.command(&command).output()?;
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        write!(self.transcript, "$ {command}\n{said}")?;
        ensure!(output.status.success(), "{}\n{}", output.status, self.transcript);
        step.check(&said).with_context(|| self.transcript.clone())
    }
}

/// A documented command and the output shown below it.
struct Step {
    command: String,
    shown: Vec<String>,
}

impl Step {
    /// Most numbers differ from machine to machine. Lines without numbers must be printed as shown,
    /// except for column widths. So must lines that are only a number, because the reader relies on
    /// them.
    fn check(&self, said: &str) -> Result<()> {
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let said: Vec<_> = said.lines().map(words).collect();
        ensure!(
            said.is_empty() == self.shown.is_empty(),
            "shows output where there is none, or none"
        );
        let is_exact = |line: &&String| {
            let has_digits = line.contains(|c: char| c.is_ascii_digit());
            *line != ELISION && (!has_digits || line.parse::<u64>().is_ok())
        };
        for line in self.shown.iter().filter(is_exact) {
            ensure!(said.contains(&words(line)), "the page shows `{line}`");
        }
        Ok(())
    }
}

/// The commands for one broker, from the README and then the tour, and the tour's commands for three nodes.
fn tour() -> Result<(Vec<Step>, Vec<Step>)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let readme = fs::read_to_string(root.join("README.md"))?;
    let pages = readme + &fs::read_to_string(root.join("docs/tour.md"))?;
    let (one, three) = pages.split_once("\n## Failover\n").context("the section on failover")?;
    Ok((steps(one)?, steps(three)?))
}

/// The commands in `console` blocks, in order, without their output.
pub(crate) fn commands(text: &str) -> Result<Vec<String>> {
    Ok(steps(text)?.into_iter().map(|step| step.command).collect())
}

/// The commands in `console` blocks, in order.
fn steps(tour: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for block in tour.split("```console\n").skip(1) {
        let (block, _) = block.split_once("\n```").context("a block that is closed")?;
        for line in block.lines() {
            match line.strip_prefix("$ ") {
                Some(command) => {
                    steps.push(Step { command: command.to_owned(), shown: Vec::new() });
                }
                None => steps.last_mut().context("a command first")?.shown.push(line.to_owned()),
            }
        }
    }
    Ok(steps)
}

/// A `PATH` with the programs of this build.
pub(crate) fn path() -> Result<OsString> {
    let programs = program("tidemark").parent().context("in a folder")?.to_owned();
    let inherited = env::var_os("PATH").unwrap_or_default();
    let dirs = [programs].into_iter().chain(env::split_paths(&inherited));
    Ok(env::join_paths(dirs)?)
}
