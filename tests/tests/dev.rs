//! End-to-end tests of `tidemarkd --dev`, `--advertised-address-file` and `--version`.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    process::{Child, ChildStdout, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tidemark_protocol::release::VERSION;
use tidemark_tests::{
    cli::Cli, http, isolation::isolated, port::Port, process::program, signals, up::TIMEOUT,
};

/// A running `tidemarkd --dev` with a temporary directory of its own.
struct Dev {
    child: Child,
    stdout: BufReader<ChildStdout>,
    tmp: TempDir,
}

impl Dev {
    fn start(arguments: &[&str]) -> Result<Self> {
        let mut command = isolated(program("tidemarkd"));
        command.arg("--dev").args(arguments);
        Self::run(command)
    }

    fn run(mut command: Command) -> Result<Self> {
        let tmp = tempfile::tempdir()?;
        command.env("TMPDIR", tmp.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let stdout = BufReader::new(child.stdout.take().context("piped")?);
        Ok(Self { child, stdout, tmp })
    }

    fn response(&mut self) -> Result<Value> {
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }

    fn ask(&mut self, command: &str) -> Result<Value> {
        writeln!(self.child.stdin.as_mut().context("piped")?, "{command}")?;
        self.response()
    }

    fn files_left(&self) -> Result<usize> {
        Ok(fs::read_dir(self.tmp.path())?.count())
    }
}

fn text<'a>(report: &'a Value, field: &str) -> &'a str {
    report[field].as_str().unwrap_or_else(|| panic!("no {field} in {report}"))
}

/// Returns when the process has exited. It is no child of this one, so it may remain a zombie.
fn await_exit(pid: &Value) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|it| !it.contains(") Z ")) {
        ensure!(Instant::now() < deadline, "process {pid} is still running");
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

#[test]
fn records_survive_the_death_of_each_leader_in_turn() -> Result<()> {
    let mut dev = Dev::start(&["--nodes", "3"])?;
    let cli = Cli::at(text(&dev.response()?, "bootstrap_servers").to_owned());
    cli.done(&["topic", "create", "orders"]);
    for round in 0..3 {
        let listed = cli.done(&["partition", "list", "orders", "-o", "json"]).json();
        let killed = dev.ask(if round == 0 { "kill-leader" } else { "kill-leader orders 0" })?;
        let node = killed["node"].as_u64().context("a node")?;
        assert_eq!(listed["partitions"][0]["leader"], node);
        let dead = &killed["nodes"][usize::try_from(node)? - 1];
        assert_eq!(dead["running"], false);
        assert_ne!(killed["schema_registry_url"], dead["url"]);
        cli.pipe(&["produce", "orders", "--quiet"], format!("{round}\n").as_bytes()).exits(0);
        assert_eq!(dev.ask(&format!("start {node}"))?["node"], node);
    }
    assert_eq!(cli.done(&["consume", "orders", "-e"]).text(), "0\n1\n2\n");
    let info = cli.done(&["cluster", "info", "-o", "json"]).json();
    assert!((0..3).all(|at| info["brokers"][at]["version"] == VERSION), "{info}");

    assert!(text(&dev.ask("kill-leader typo")?, "error").contains("no topic `typo`"));
    assert!(text(&dev.ask("start 1")?, "error").contains("already running"));
    for command in ["kill 1", "kill 2", "kill 3", "start 3", "start 2", "start 1"] {
        assert!(dev.ask(command)?["error"].is_null(), "{command}");
    }
    assert_eq!(cli.done(&["consume", "orders", "-e"]).text(), "0\n1\n2\n");
    drop(dev.child.stdin.take());
    assert_eq!((dev.child.wait()?.code(), dev.files_left()?), (Some(0), 0));
    Ok(())
}

#[test]
fn nothing_is_left_when_the_supervisor_is_killed() -> Result<()> {
    let mut dev = Dev::start(&["--nodes", "3"])?;
    let report = dev.response()?;
    dev.ask("kill 2")?;
    dev.child.kill()?;
    (0..3).try_for_each(|at| await_exit(&report["nodes"][at]["pid"]))?;
    assert_eq!(dev.files_left()?, 0);
    Ok(())
}

#[test]
fn nothing_is_left_when_the_parent_is_killed() -> Result<()> {
    let mut shell = isolated("sh");
    shell.args(["-c", r#""$0" --dev < /dev/null & wait"#]).arg(program("tidemarkd"));
    let mut dev = Dev::run(shell)?;
    let report = dev.response()?;
    signals::send("KILL", dev.child.id())?;
    // The supervisor has the other end.
    dev.stdout.read_to_end(&mut Vec::new())?;
    await_exit(&report["nodes"][0]["pid"])?;
    assert_eq!(dev.files_left()?, 0);
    Ok(())
}

#[test]
fn it_validates_like_production_and_ignores_the_environment() -> Result<()> {
    let mut command = isolated(program("tidemarkd"));
    command.args(["--dev", "--secure", "--default-partitions", "4"]);
    command.env("TIDEMARK_CONTROLLERS", "invalid").env("TIDEMARK_CONFIG", "missing.toml");
    let mut dev = Dev::run(command)?;
    let report = dev.response()?;
    assert!(!fs::read_to_string(text(&report, "ca_file"))?.contains("PRIVATE KEY"));
    let create = |arguments: &[&str]| {
        let mut cli = isolated(program("tidemark"));
        cli.env("TIDEMARK_SECURITY_DIR", text(&report, "security_dir"));
        cli.args(["-b", text(&report, "bootstrap_servers"), "topic", "create", "-o", "json"]);
        cli.args(arguments).output()
    };
    assert!(!create(&["three", "--replication-factor", "3"])?.status.success());
    let created = String::from_utf8(create(&["one"])?.stdout)?;
    assert!(created.contains(r#""partitions": 4"#), "{created}");
    Ok(())
}

#[test]
fn flags_that_could_delete_real_data_or_cannot_work_are_refused() -> Result<()> {
    let kept = tempfile::tempdir()?;
    let dir = kept.path().to_str().context("UTF-8")?;
    for (arguments, says) in [
        (&["--dev", "--data-dir", dir][..], "--dev chooses `data_dir`"),
        (&["--dev-node", "--data-dir", dir], "internal"),
        (&["--dev", "--nodes", "3", "--listen", "127.0.0.1:1"], "cannot share"),
        (&["--dev", "--default-partitions", "0"], "must be between"),
        (&["--nodes", "3"], "--dev"),
    ] {
        let output = isolated(program("tidemarkd")).args(arguments).output()?;
        let said = String::from_utf8(output.stderr)?;
        assert!(output.status.code() == Some(2) && said.contains(says), "{arguments:?}: {said}");
    }
    assert!(kept.path().exists());
    Ok(())
}

#[test]
fn a_node_waits_for_its_advertised_address() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (file, port) = (dir.path().join("address"), Port::reserve()?);
    let listen = port.address.to_string();
    let path = file.to_str().context("UTF-8")?;
    let mut dev = Dev::start(&["--listen", &listen, "--advertised-address-file", path])?;
    let mut said = BufReader::new(dev.child.stderr.take().context("piped")?).lines();
    assert!(said.next().context("a line")??.contains("waiting until"));
    // Like a mapped port, it cannot be reached from where the node runs.
    fs::write(&file, "localhost:1\n")?;
    assert_eq!(text(&dev.response()?, "bootstrap_servers"), "localhost:1");
    let brokers = Cli::at(listen.clone()).done(&["cluster", "info", "-o", "json"]).json();
    assert_eq!(brokers["brokers"][0]["port"], 1);
    let schema = r#"{"schema": "\"string\""}"#;
    assert_eq!(http::post_json(port.address, "/subjects/a/versions", schema)?.status, 200);
    Ok(())
}

#[test]
fn both_programs_print_the_version() -> Result<()> {
    for name in ["tidemarkd", "tidemark"] {
        let printed = String::from_utf8(isolated(program(name)).arg("--version").output()?.stdout)?;
        assert_eq!(printed.split_whitespace().take(2).collect::<Vec<_>>(), [name, VERSION]);
    }
    Ok(())
}
