//! Real text survives a `kill -9` of the broker, and the commands of the README and `docs/tour.md` print what those pages show.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::OsString,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    isolation::isolated,
    process::{BrokerConfig, program, programs_dir},
    up::{TIMEOUT, Up, signal},
};

/// The limit on the lines of real text. `apt-cache` has about a million if its package lists are
/// present.
const LINES_MAX: usize = 100_000;
/// Stands for output that a page omits.
const ELISION: &str = "[…]";
/// With fewer lines than this, `apt-cache` has no package lists and shows only a bare container's
/// own packages.
const LINES_MIN: usize = 20_000;

#[test]
fn piped_text_is_read_back_and_survives_a_kill() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let cli = Cli::new(&broker);
    let text = real_text()?;
    let fields: Vec<&[u8]> = text.split_inclusive(|byte| *byte == b'\n').filter(is_field).collect();

    cli.done(&["topic", "create", "packages"]);
    cli.pipe(&["produce", "packages"], &text).exits(0);
    ensure!(cli.done(&["consume", "packages", "-e"]).bytes() == text, "one partition, other bytes");

    cli.done(&["topic", "create", "fields", "--partitions", "4"]);
    cli.pipe(&["produce", "fields", "-K", ": "], &fields.concat()).exits(0);
    let back = cli.done(&["consume", "fields", "-e", "-f", "%p %k: %v\\n"]);
    check_order_by_key(&fields, back.bytes())?;

    for (topic, records) in [("packages", count_lines(&text)), ("fields", fields.len())] {
        // As many records went out as came in, so none was sent twice, even where partitions end at
        // different times.
        for way in ["in", "out"] {
            let labels = format!("{{topic=\"{topic}\",protocol=\"native\"}}");
            let counted = broker.metric(&format!("tidemark_records_{way}_total{labels}"))?;
            let counted = counted.map(|count| count.to_string());
            assert_eq!(counted, Some(records.to_string()), "{topic}, {way}");
        }
    }

    let broker = broker.kill()?.start()?;
    let again = Cli::new(&broker).done(&["consume", "packages", "-e"]);
    ensure!(again.bytes() == text, "not the same after a kill");
    let again = cli.done(&["consume", "fields", "-e", "-f", "%p %k: %v\\n"]);
    check_order_by_key(&fields, again.bytes())?;
    // New records continue at the next offset.
    cli.pipe(&["produce", "packages"], b"one more\n").exits(0);
    let last = cli.done(&["consume", "packages", "--offset", "-1", "-e", "-f", "%o %v"]);
    assert_eq!(last.text(), format!("{} one more", count_lines(&text)));
    Ok(())
}

/// Fails unless `back`, lines of `PARTITION KEY: VALUE`, has the lines of `sent`, each key in one partition and in order.
fn check_order_by_key(sent: &[&[u8]], back: &[u8]) -> Result<()> {
    let mut sent_by_key: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for line in sent {
        sent_by_key.entry(key(line)).or_default().push(line);
    }
    let mut partitions: BTreeMap<&[u8], &[u8]> = BTreeMap::new();
    let mut back_by_key: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for line in back.split_inclusive(|byte| *byte == b'\n') {
        let at = line.iter().position(|byte| *byte == b' ').context("a partition")?;
        let (partition, line) = (&line[..at], &line[at + 1..]);
        back_by_key.entry(key(line)).or_default().push(line);
        let first = *partitions.entry(key(line)).or_insert(partition);
        ensure!(first == partition, "{} is in two partitions", String::from_utf8_lossy(key(line)));
    }
    for (key, lines) in &sent_by_key {
        let same = back_by_key.get(key) == Some(lines);
        ensure!(same, "records of {} are not as sent", String::from_utf8_lossy(key));
    }
    ensure!(sent_by_key.len() == back_by_key.len(), "keys that were never sent");
    let used = partitions.values().collect::<BTreeSet<_>>().len();
    ensure!(used > 1, "all keys in one partition prove nothing");
    Ok(())
}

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
        if step.command == "cargo run --release" {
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
            signal("KILL", &up.node(at, "pid"))?;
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
    // This builds the programs if necessary.
    program("tidemark");
    let inherited = env::var_os("PATH").unwrap_or_default();
    let dirs = [programs_dir()].into_iter().chain(env::split_paths(&inherited));
    Ok(env::join_paths(dirs)?)
}

/// Tens of thousands of lines of real text: the output of `apt-cache dumpavail` or, without it, the
/// source of this repository, each line after the name of its file, which gives the same form:
/// `Field: value`.
fn real_text() -> Result<Vec<u8>> {
    let packages = Command::new("apt-cache").arg("dumpavail").output();
    let packages = packages.map(|output| output.stdout).unwrap_or_default();
    if count_lines(&packages) >= LINES_MIN {
        let lines = packages.split_inclusive(|byte| *byte == b'\n').take(LINES_MAX);
        return Ok(lines.collect::<Vec<_>>().concat());
    }
    let mut text = String::new();
    for path in sources()? {
        let name =
            path.file_stem().context("a file has a name")?.to_string_lossy().replace('_', "-");
        for line in fs::read_to_string(&path)?.lines() {
            writeln!(text, "{name}: {line}")?;
        }
    }
    ensure!(count_lines(text.as_bytes()) >= LINES_MIN, "too little text for the tour");
    Ok(text.into_bytes())
}

/// The Rust files of this repository, in an order that does not change.
fn sources() -> Result<Vec<PathBuf>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut folders: Vec<PathBuf> =
        ["protocol", "storage", "broker", "client", "tests"].map(|name| root.join(name)).into();
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            if path.is_dir() && !path.ends_with("target") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Whether the line matches `^[A-Za-z0-9-]+: `.
fn is_field(line: &&[u8]) -> bool {
    let name =
        line.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'-').count();
    name > 0 && line[name..].starts_with(b": ")
}

fn key(line: &[u8]) -> &[u8] {
    line.split(|byte| *byte == b':').next().expect("split yields at least one")
}

fn count_lines(text: &[u8]) -> usize {
    text.split_inclusive(|byte| *byte == b'\n').count()
}
