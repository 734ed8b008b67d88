//! Backup, restore and tiered storage on real processes, with a `file://` bucket.

mod commands;
mod restore;
mod tiering;

use std::{
    fmt::Write as _,
    ops::Range,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, PATIENCE},
};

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
}

/// One line of 1,000 bytes for each offset, which begins with that offset.
pub(crate) fn records(offsets: Range<u64>) -> String {
    offsets.fold(String::new(), |mut text, offset| {
        writeln!(text, "{offset:<999}").expect("into memory");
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

/// The topic has exactly these records, each at its offset.
#[track_caller]
pub(crate) fn assert_holds(cli: &Cli, topic: &str, offsets: Range<u64>) {
    let read = cli.done(&["consume", topic, "-e", "-f", "%o %v\n", "--timeout", "1m"]);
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

/// Polls, because no event tells what brokers do in the background.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !holds()? {
        ensure!(Instant::now() < deadline, "{what}: not within {PATIENCE:?}");
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
