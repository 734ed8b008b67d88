//! Backup, restore and tiered storage on real processes, with a `file://` bucket.

mod commands;
mod copies;
mod cut;
mod damage;
mod formats;
mod restore;
mod tiering;
mod times;

use std::{
    fmt::Write as _,
    fs,
    ops::Range,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tidemark_bucket::Catalog;
use tidemark_tests::{
    cli::{Cli, CommandResult},
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
};

/// The exit codes for a problem of the cluster, and for a command that did only part of its work.
const DEGRADED: i32 = 6;
const PARTIAL: i32 = 7;
/// Disks keep only the newest segment of a topic with these settings.
const TIERED: &str = "-s remote.storage.enable=true -s local.retention.ms=1";

/// A directory that serves as a bucket.
struct Store {
    dir: TempDir,
    url: String,
}

impl Store {
    fn new() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let url = format!("file://{}", dir.path().display());
        Ok(Self { dir, url })
    }

    fn nodes(&self, nodes: u32) -> ClusterConfig {
        ClusterConfig::nodes(nodes).flag("bucket-url", &self.url).flag("bucket-lag", "200ms")
    }

    fn with<T>(&self, nodes: u32, test: impl FnOnce(&mut Cluster) -> Result<T>) -> Result<T> {
        cluster::with(self.nodes(nodes), test)
    }

    /// The directories of a topic's partitions, in the order of their names.
    fn partitions(&self, cli: &Cli, topic: &str) -> Result<Vec<PathBuf>> {
        let backup = self.dir.path().join(cluster_id(cli)?);
        let newest = files(&backup.join("catalog"), Some("json"))?.pop().context("no catalog")?;
        let catalog = Catalog::decode("catalog", &fs::read(newest)?)?;
        let found = catalog.topics_at(None, false).remove(topic).context("no such topic")?;
        files(&backup.join("topics").join(found.id.to_string()), None)
    }

    /// The data objects of a topic. Some may have been replaced by larger ones.
    fn objects(&self, cli: &Cli, topic: &str) -> Result<Vec<PathBuf>> {
        let all = self.partitions(cli, topic)?.into_iter().map(|dir| files(&dir, Some("log")));
        Ok(all.collect::<Result<Vec<_>>>()?.concat())
    }
}

/// The files in a directory with this extension, sorted by name.
fn files(dir: &Path, extension: Option<&str>) -> Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().and_then(|it| it.to_str()) == extension);
    paths.sort();
    Ok(paths)
}

/// Runs a command whose arguments have no spaces.
fn run(cli: &Cli, line: &str) -> CommandResult {
    cli.run(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn done(cli: &Cli, line: &str) -> CommandResult {
    cli.done(&line.split(' ').collect::<Vec<_>>())
}

/// Waits until `bucket status` reports a problem with these words.
fn await_problem(cli: &Cli, words: &str) -> Result<()> {
    eventually(words, || Ok(run(cli, "bucket status -o json").text().contains(words)))?;
    run(cli, "bucket status").exits(DEGRADED);
    Ok(())
}

/// Returns a time that is after all earlier writes and before all later ones.
fn moment(cli: &Cli) -> Result<u128> {
    sync(cli);
    let at_ms = UNIX_EPOCH.elapsed()?.as_millis() + 2;
    eventually("the clock", || Ok(UNIX_EPOCH.elapsed()?.as_millis() > at_ms))?;
    Ok(at_ms)
}

/// Builds one line of 1,000 bytes for each offset. Each line begins with its offset.
pub(crate) fn records(offsets: Range<u64>) -> String {
    offsets.fold(String::new(), |mut text, offset| {
        writeln!(text, "{offset:<999}").expect("writing to a string cannot fail");
        text
    })
}

pub(crate) fn produce(cli: &Cli, topic: &str, offsets: Range<u64>) {
    cli.pipe(&["produce", topic, "--quiet"], records(offsets).as_bytes()).exits(0);
}

/// Returns once the bucket has everything.
fn sync(cli: &Cli) {
    cli.done(&["bucket", "status", "--sync", "--timeout", "1m"]);
}

/// Asserts that the topic has exactly these records, each at its offset.
#[track_caller]
pub(crate) fn assert_holds(cli: &Cli, topic: &str, offsets: Range<u64>) {
    let read = cli.done(&["consume", topic, "-e", "-f", "%o %v\n", "--timeout", "3m"]);
    let mut expected = offsets.clone();
    for line in read.text().lines() {
        let offset = expected.next().unwrap_or_else(|| panic!("beyond {offsets:?}: {line}"));
        assert_eq!(line, format!("{offset} {offset:<999}"), "in {topic}");
    }
    assert!(expected.is_empty(), "{topic} lacks {expected:?}");
}

fn cluster_id(cli: &Cli) -> Result<String> {
    let info = cli.done(&["cluster", "info", "-o", "json"]).json();
    Ok(info["cluster_id"].as_str().context("no cluster id")?.to_owned())
}

/// Waits for a condition by polling, because brokers send no event for their background work.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !holds()? {
        ensure!(Instant::now() < deadline, "{what}: timed out after {TIMEOUT:?}");
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
