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
    wait::eventually,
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

    /// Ends the cluster, and returns its standard error.
    fn finish(mut self) -> Result<String> {
        drop(self.child.stdin.take());
        Ok(String::from_utf8(self.child.wait_with_output()?.stderr)?)
    }

    fn files_left(&self) -> Result<usize> {
        Ok(fs::read_dir(self.tmp.path())?.count())
    }
}

fn text<'a>(report: &'a Value, field: &str) -> &'a str {
    report[field].as_str().unwrap_or_else(|| panic!("no {field} in {report}"))
}

/// Whether every thread of the process is stopped.
fn is_stopped(pid: &Value) -> Result<bool> {
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        if !fs::read_to_string(task?.path().join("stat"))?.contains(") T ") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The node that a command has affected.
fn affected(report: &Value) -> &Value {
    let nodes = report["nodes"].as_array().unwrap_or_else(|| panic!("no nodes in {report}"));
    nodes.iter().find(|node| node["id"] == report["node"]).expect("the report names a node")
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
fn records_survive_a_pause_of_each_leader_in_turn() -> Result<()> {
    let mut dev = Dev::start(&["--nodes", "3"])?;
    let cli = Cli::at(text(&dev.response()?, "bootstrap_servers").to_owned());
    cli.done(&["topic", "create", "orders"]);
    let partition = || cli.done(&["partition", "list", "orders", "-o", "json"]).json();
    for round in 0..3 {
        let leader = partition()["partitions"][0]["leader"].clone();
        let report = dev.ask(if round == 0 { "pause-leader" } else { "pause-leader orders" })?;
        let node = affected(&report);
        assert!(
            node["id"] == leader && node["paused"] == true && node["running"] == true,
            "{node}"
        );
        assert!(is_stopped(&node["pid"])?);
        assert_ne!(report["schema_registry_url"], node["url"]);
        cli.pipe(&["produce", "orders", "--quiet"], format!("{round}\n").as_bytes()).exits(0);
        assert_eq!(affected(&dev.ask(&format!("resume {leader}"))?)["paused"], false);
        assert_eq!(partition()["partitions"][0]["isr"].as_array().map(Vec::len), Some(3));
    }
    assert_eq!(cli.done(&["consume", "orders", "-e"]).text(), "0\n1\n2\n");
    Ok(())
}

#[test]
fn pauses_and_kills_combine() -> Result<()> {
    let mut dev = Dev::start(&["--nodes", "3"])?;
    let cli = Cli::at(text(&dev.response()?, "bootstrap_servers").to_owned());
    cli.done(&["topic", "create", "orders"]);
    cli.pipe(&["produce", "orders", "--quiet"], b"kept\n").exits(0);
    // The second look-up waits for the paused leader's successor.
    let (first, second) = (dev.ask("pause-leader orders")?, dev.ask("kill-leader orders")?);
    let (paused, killed) = (&affected(&first)["id"], &affected(&second)["id"]);
    for (command, says) in [
        (format!("pause {paused}"), "already paused"),
        (format!("start {paused}"), "resume it"),
        (format!("pause {killed}"), "not running"),
        (format!("resume {killed}"), "start it"),
        ("pause-leader".to_owned(), "lost its majority"),
    ] {
        assert!(text(&dev.ask(&command)?, "error").contains(says), "{command}");
    }
    assert_eq!(affected(&dev.ask(&format!("start {killed}"))?)["running"], true);
    assert!(text(&dev.ask(&format!("resume {killed}"))?, "error").contains("not paused"));
    let report = dev.ask(&format!("kill {paused}"))?;
    assert!(affected(&report)["running"] == false && affected(&report)["paused"] == false);
    assert_eq!(affected(&dev.ask(&format!("start {paused}"))?)["paused"], false);
    for command in ["pause 1", "pause 2", "pause 3", "resume 3", "resume 1", "resume 2"] {
        let response = dev.ask(command)?;
        assert!(response["error"].is_null(), "{command}: {response}");
    }
    assert_eq!(cli.done(&["consume", "orders", "-e"]).text(), "kept\n");
    assert!(dev.finish()?.contains("the controller quorum has no majority"));
    Ok(())
}

#[test]
fn paused_nodes_leave_nothing_behind() -> Result<()> {
    for signal in ["KILL", "TERM"] {
        let mut dev = Dev::start(&["--nodes", "3"])?;
        let mut report = dev.response()?;
        // Without a quorum, node 3 is paused before it is ready.
        for command in ["pause 1", "pause 2", "kill 3", "start 3", "pause 3"] {
            report = dev.ask(command)?;
        }
        assert!((0..3).all(|at| report["nodes"][at]["paused"] == true), "{report}");
        signals::send(signal, dev.child.id())?;
        dev.child.wait()?;
        (0..3).try_for_each(|at| await_exit(&report["nodes"][at]["pid"]))?;
        assert_eq!(dev.files_left()?, 0, "{signal}");
    }
    Ok(())
}

#[test]
fn two_nodes_refuse_a_failover_that_cannot_happen() -> Result<()> {
    let mut dev = Dev::start(&["--nodes", "2"])?;
    let cli = Cli::at(text(&dev.response()?, "bootstrap_servers").to_owned());
    for command in ["kill-leader", "pause-leader"] {
        assert!(text(&dev.ask(command)?, "error").contains("at least 3 nodes"), "{command}");
    }
    // Each node leads one partition.
    cli.done(&["topic", "create", "orders", "--partitions", "2"]);
    let listed = cli.done(&["partition", "list", "orders", "-o", "json"]).json();
    let of_second = usize::from(listed["partitions"][1]["leader"] == 2);
    assert!(dev.ask(&format!("kill-leader orders {}", 1 - of_second))?["error"].is_string());
    assert_eq!(dev.ask(&format!("kill-leader orders {of_second}"))?["node"], 2);
    cli.pipe(&["produce", "orders", "--quiet", "-p", &of_second.to_string()], b"after\n").exits(0);
    Ok(())
}

#[test]
fn ports_and_kafka_settings_reach_the_nodes() -> Result<()> {
    let (first, last) = (Port::reserve()?, Port::reserve()?);
    let mut dev = Dev::start(&[
        "--nodes=3",
        &format!("--ports={},0,{}", first.address.port(), last.address.port()),
        "--kafka-setting=num.partitions=4",
        "--kafka-setting=log.retention.hours=2",
        "--kafka-setting=group.share.delivery.count.limit=2",
        "--kafka-setting=offsets.topic.num.partitions=1",
    ])?;
    let report = dev.response()?;
    assert_eq!(report["nodes"][0]["address"], first.address.to_string());
    assert_eq!(report["nodes"][2]["address"], last.address.to_string());
    assert_eq!(report["ignored_settings"].as_array().map(Vec::len), Some(1));
    assert_eq!(report["ignored_settings"][0]["name"], "offsets.topic.num.partitions");
    let cli = Cli::at(last.address.to_string());
    let created = cli.done(&["topic", "create", "orders", "-o", "json"]).json();
    assert_eq!(created["topics"][0]["partitions"], 4);
    assert_eq!(created["topics"][0]["settings"]["retention_ms"], "7200000");
    cli.pipe(&["produce", "orders", "--quiet"], b"job\n").exits(0);
    let work = ["consume", "orders", "--queue", "workers", "-e", "--exec", "echo failed; exit 1"];
    assert_eq!(cli.done(&work).text(), "failed\nfailed\n");
    assert!(dev.finish()?.contains("ignoring Kafka's setting `offsets.topic.num.partitions`"));
    Ok(())
}

#[test]
fn old_records_expire_only_by_a_retention_that_was_set() -> Result<()> {
    let mut dev = Dev::start(&["--retention-interval", "100ms"])?;
    let report = dev.response()?;
    assert_eq!(report["ignored_settings"], serde_json::json!([]));
    let cli = Cli::at(text(&report, "bootstrap_servers").to_owned());
    // `consume` would fail if retention overtook it.
    let is_empty = |topic| {
        let described = cli.done(&["topic", "describe", topic, "-o", "json"]).json();
        let log = &described["topics"][0]["partitions"][0]["log"];
        let start = log["log_start_offset"].as_u64().with_context(|| format!("{described}"))?;
        Ok(log["log_end_offset"] == start)
    };
    cli.done(&["topic", "create", "default"]);
    cli.done(&["topic", "create", "brief", "--set", "retention_ms=1ms"]);
    let old = br#"{"value": "old", "timestamp_ms": 1672531200000}"#;
    cli.pipe(&["produce", "default", "--json"], old).exits(0);
    // The second deletion shows that a whole pass has seen the first record.
    for _ in 0..2 {
        cli.done(&["produce", "brief", "--value", "new"]);
        eventually("the topic's own retention", || is_empty("brief"))?;
    }
    assert!(!is_empty("default")?);
    cli.done(&["cluster", "defaults", "--set", "retention_ms=1d", "--yes"]);
    eventually("the cluster's retention", || is_empty("default"))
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
        (&["--ports", "9092"], "--dev"),
        (&["--kafka-setting", "num.partitions=3"], "--dev"),
        (&["--dev", "--kafka-setting", "authorizer.class.name=a.B"], "--secure"),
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

#[test]
fn the_nodes_can_be_numbered_from_zero() -> Result<()> {
    let mut dev = Dev::start(&["--nodes", "3", "--kafka-setting", "node.id=0"])?;
    let report = dev.response()?;
    assert_eq!([0, 1, 2].map(|at| report["nodes"][at]["id"].as_u64()), [0, 1, 2].map(Some));
    let cli = Cli::at(text(&report, "bootstrap_servers").to_owned());
    cli.done(&["topic", "create", "orders", "-p", "3", "-r", "3"]);
    let listed = cli.done(&["partition", "list", "orders", "-o", "json"]).json();
    let led = (0..3).find(|at| listed["partitions"][at]["leader"] == 0);
    let led = led.context("node 0 leads no partition")?.to_string();
    let produce = ["produce", "orders", "--partition", &led, "--quiet"];
    cli.pipe(&produce, b"before\n").exits(0);
    assert_eq!(dev.ask(&format!("kill-leader orders {led}"))?["node"], 0);
    cli.pipe(&produce, b"after\n").exits(0);
    assert_eq!(dev.ask("start 0")?["node"], 0);
    assert_eq!(cli.done(&["consume", "orders", "-e", "-g", "readers"]).text(), "before\nafter\n");
    assert_eq!(dev.ask("kill 3")?["error"], "there is no node 3; the ids are 0 to 2");
    Ok(())
}
