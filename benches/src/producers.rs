//! Runs producers built on Kafka client libraries, each a small program in `clients/` with default
//! settings. They produce a record every 5 ms with `acks=all` and report each acknowledgement.
//!
//! Their dependencies are installed from each language's package registry into `clients/` next to
//! the built binaries.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash, Hasher},
    io::{BufRead, BufReader, Read},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::Serialize;

const PYTHON_PACKAGES: [&str; 3] =
    ["confluent-kafka==2.16.2", "kafka-python==3.0.12", "aiokafka==0.14.0"];

/// A client of Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum KafkaClient {
    Librdkafka,
    /// Connected to all brokers, and with short waits of its own.
    LibrdkafkaTuned,
    Java,
    FranzGo,
    Sarama,
    Kafkajs,
    KafkaPython,
    Aiokafka,
}

impl std::fmt::Display for KafkaClient {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.to_possible_value().expect("none is hidden");
        out.write_str(value.get_name())
    }
}

impl KafkaClient {
    /// The command that runs its producer, built if it was not yet. Addresses and topic follow.
    ///
    /// # Errors
    /// If the language or its registry is missing.
    pub fn command(self) -> Result<Command> {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
        let name = self.to_string();
        Ok(match self {
            Self::Librdkafka | Self::LibrdkafkaTuned | Self::KafkaPython | Self::Aiokafka => {
                let script = sources.join("python/producer.py");
                let packages = built("python", &fs::read(&script)?, |into| {
                    let install = ["-m", "pip", "install", "--quiet", "--only-binary=:all:"];
                    run(Command::new("python3")
                        .args(install)
                        .arg("--target")
                        .arg(into)
                        .args(PYTHON_PACKAGES))
                })?;
                let mut command = Command::new("python3");
                command.env("PYTHONPATH", packages).arg("-B").arg(script).arg(name);
                command
            }
            Self::FranzGo | Self::Sarama => {
                let source = sources.join("go");
                let program = built("go", &fs::read(source.join("main.go"))?, |into| {
                    let mut build = Command::new("go");
                    run(build.args(["build", "-o"]).arg(into).arg(".").current_dir(&source))
                })?;
                let mut command = Command::new(program.join("producer"));
                command.arg(name);
                command
            }
            Self::Kafkajs => {
                let source = sources.join("node");
                let packages = built("node", &fs::read(source.join("producer.js"))?, |into| {
                    for file in ["package.json", "producer.js"] {
                        fs::copy(source.join(file), into.join(file))?;
                    }
                    let install = ["install", "--silent", "--no-audit", "--no-fund"];
                    run(Command::new("npm").args(install).current_dir(into))
                })?;
                let mut command = Command::new("node");
                command.arg(packages.join("producer.js"));
                command
            }
            Self::Java => java(&sources.join("java"))?,
        })
    }
}

fn java(source: &Path) -> Result<Command> {
    let main = source.join("src/main/java/tidemark/Producer.java");
    let built = built("java", &fs::read(main)?, |into| {
        let define = |name: &str, path: &Path| format!("-D{name}={}", path.display());
        let goals = ["--quiet", "--batch-mode", "compile", "dependency:build-classpath"];
        run(Command::new("mvn")
            .args(goals)
            .arg("--file")
            .arg(source.join("pom.xml"))
            .args([define("output", into), define("mdep.outputFile", &into.join("classpath"))]))
    })?;
    let jars = fs::read_to_string(built.join("classpath"))?;
    let mut command = Command::new("java");
    command.arg("-cp").arg(format!("{}:{}", built.join("classes").display(), jars.trim()));
    command.arg("tidemark.Producer");
    Ok(command)
}

/// The folder that `fill` has filled for this source, now or in an earlier run.
pub(crate) fn built(
    name: &str,
    source: &[u8],
    fill: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let mut version = DefaultHasher::new();
    source.hash(&mut version);
    PYTHON_PACKAGES.hash(&mut version);
    let programs = env::current_exe()?.parent().context("a program has a folder")?.to_owned();
    let folder = programs.join("clients").join(format!("{name}-{:016x}", version.finish()));
    if !folder.is_dir() {
        fs::create_dir_all(programs.join("clients"))?;
        let filling = tempfile::tempdir_in(programs.join("clients"))?;
        fill(filling.path()).with_context(|| format!("build {name}"))?;
        fs::rename(filling.keep(), &folder)?;
    }
    Ok(folder)
}

pub(crate) fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// A producer that writes until it is dropped.
#[derive(Debug)]
pub struct Producer {
    child: Child,
    /// When each acknowledgement was heard of.
    pub acknowledged: mpsc::Receiver<Instant>,
    /// The lines of its client's log, if it was told to write one.
    pub logged: mpsc::Receiver<(Instant, String)>,
}

/// Has the producer of this command log all that its client can tell, into [`Producer::logged`].
pub fn ask_for_log(command: &mut Command) {
    command.env("CLIENT_LOG", "1").stderr(Stdio::piped());
}

impl Producer {
    /// # Errors
    /// If the program cannot start.
    pub fn start(mut command: Command, bootstrap: &str, topic: &str) -> Result<Self> {
        command.arg(bootstrap).arg(topic).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("run {command:?}"))?;
        let mut said = child.stdout.take().expect("piped above");
        let (sender, acknowledged) = mpsc::channel();
        thread::spawn(move || {
            let mut lines = [0; 1024];
            while let Ok(count @ 1..) = said.read(&mut lines) {
                let now = Instant::now();
                if lines[..count].iter().any(|_| sender.send(now).is_err()) {
                    return;
                }
            }
        });
        let (sender, logged) = mpsc::channel();
        if let Some(log) = child.stderr.take() {
            let mut lines = BufReader::new(log).lines().map_while(Result::ok);
            thread::spawn(move || lines.try_for_each(|line| sender.send((Instant::now(), line))));
        }
        Ok(Self { child, acknowledged, logged })
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        // The process may have ended already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}
