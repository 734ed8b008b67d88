//! The commands in `docs/operations/security.md` make a secured cluster, and clients in three languages work with it.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read},
    path::Path,
    process::{Child, Output, Stdio},
    thread,
};

use anyhow::{Context as _, Result, ensure};
use tidemark_client::{
    ClientConfig, ConsumerConfig, LoginFile, Position, ProducerConfig, ProducerRecord,
};
use tidemark_tests::{
    isolation::isolated,
    network::{Kind, Network},
    rigs::scripts::PRESENT,
    signals,
    tools::{check_script, java, python},
};

use crate::tour;

/// The limit on the commands that are needed from nothing to a cluster that clients can connect to.
const COMMANDS_MAX: usize = 5;

/// A background command, which gets SIGTERM when dropped.
struct Job(Child);

impl Drop for Job {
    fn drop(&mut self) {
        // On SIGTERM it shuts its nodes down gracefully.
        let _told = signals::send("TERM", self.0.id());
        let _reaped = self.0.wait();
    }
}

#[test]
fn the_manuals_commands_make_a_cluster_that_clients_can_use() -> Result<()> {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operations/security.md");
    let manual = fs::read_to_string(manual)?;
    let (_, section) = manual.split_once("\n## Try it\n").context("the section")?;
    let (section, _) = section.split_once("\n## ").context("another section")?;
    let commands = tour::commands(section)?;
    ensure!(commands.len() <= COMMANDS_MAX, "{} commands", commands.len());
    let (first, others) = commands.split_first().context("commands")?;
    let dir = tempfile::tempdir()?;
    // The packages are installed first, because the test's network namespace has no route to the
    // package indexes.
    let (mut in_java, mut in_python) = (java("settings")?, python("kafka/settings.py", PRESENT)?);
    let path = tour::path()?;
    // The ports that the manual uses are free in a new network namespace.
    let _network = Network::new(Kind::Namespaces)?;
    let shell = |script: &str| {
        let mut shell = isolated("bash");
        shell.args(["-e", "-o", "pipefail", "-c", script]).current_dir(&dir).env("PATH", &path);
        shell
    };

    let up = shell(&format!("exec {first}")).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut up = Job(up?);
    let log = collect(up.0.stderr.take().context("piped")?);
    let mut said = BufReader::new(up.0.stdout.take().context("piped")?).lines();
    while !said.next().context("it has ended")??.contains("nodes are ready") {}
    let mut run = || -> Result<()> {
        succeeded(&shell(&others.join("\n")).output()?)?;
        let settings = |name: &str| dir.path().join("shop").join(name);
        in_java.current_dir(&dir).arg("").arg(settings("java.properties"));
        check_script(&in_java.output()?).context("Java")?;
        check_script(&in_python.current_dir(&dir).output()?).context("Python")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(use_as_rust(&settings("tidemark.toml"))).context("Rust")?;
        succeeded(&shell("tidemark --login shop/tidemark.toml consume orders -e").output()?)
    };
    let outcome = run();
    drop(up);
    outcome.with_context(|| log.join().unwrap_or_default())
}

async fn use_as_rust(login: &Path) -> Result<()> {
    let client = LoginFile::read(login)?.connect(ClientConfig::default()).await?;
    let producer = client.producer(ProducerConfig::default());
    producer.send(ProducerRecord::to("orders").value("by Rust")).await?.await?;
    let mut consumer = client.consumer(ConsumerConfig::default());
    consumer.assign_topic("orders", Position::Earliest).await?;
    let mut missing = vec!["by Java", "by librdkafka", "by kafka-python", "by aiokafka", "by Rust"];
    while !missing.is_empty() {
        let record = consumer.next().await?;
        missing.retain(|value| record.value.as_deref() != Some(value.as_bytes()));
    }
    Ok(())
}

fn succeeded(output: &Output) -> Result<()> {
    let said = [&output.stdout[..], &output.stderr].concat();
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&said));
    Ok(())
}

fn collect(mut stream: impl Read + Send + 'static) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut text = String::new();
        // Output that is not text is dropped, because it is only collected for error messages.
        stream.read_to_string(&mut text).ok();
        text
    })
}
