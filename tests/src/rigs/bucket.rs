//! A directory as a bucket, and commands on the clusters that use it.

use std::{
    fmt::Write as _,
    fs,
    ops::Range,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tidemark_bucket::{Catalog, CatalogTopic};

use crate::{
    cli::{Cli, CommandResult},
    cluster::{self, Cluster, ClusterConfig},
    wait::eventually,
};

/// The exit codes for a problem of the cluster, and for a command that did only part of its work.
pub const DEGRADED: i32 = 6;
pub const PARTIAL: i32 = 7;
/// Disks keep only the newest segment of a topic with these settings.
pub const TIERED: &str = "-s remote.storage.enable=true -s local.retention.ms=1";

/// A directory that serves as a bucket.
#[derive(Debug)]
pub struct Store {
    pub dir: TempDir,
    pub url: String,
}

impl Store {
    pub fn new() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let url = format!("file://{}", dir.path().display());
        Ok(Self { dir, url })
    }

    pub fn nodes(&self, nodes: u32) -> ClusterConfig {
        ClusterConfig::nodes(nodes).flag("bucket-url", &self.url).flag("bucket-lag", "200ms")
    }

    /// One node whose lag is so long that it copies only when it is asked to.
    pub fn copying_on_demand(&self) -> ClusterConfig {
        ClusterConfig::nodes(1).flag("bucket-url", &self.url).flag("bucket-lag", "1h")
    }

    pub fn with<T>(&self, nodes: u32, test: impl FnOnce(&mut Cluster) -> Result<T>) -> Result<T> {
        cluster::with(self.nodes(nodes), test)
    }

    /// Makes all requests for the cluster's partitions fail, until the result is called. Its
    /// only node must then be paused or stopped.
    pub fn refuse_partitions(
        &self,
        cluster: &mut Cluster,
    ) -> Result<impl FnOnce() -> Result<()> + use<>> {
        refuse(&self.dir.path().join(cluster_id(&cluster.cli())?).join("topics"), cluster)
    }

    /// The topic in the newest catalog, unless that has it as deleted.
    pub fn topic(&self, cli: &Cli, topic: &str) -> Result<CatalogTopic> {
        let backup = self.dir.path().join(cluster_id(cli)?);
        let newest = files(&backup.join("catalog"), Some("json"))?.pop().context("no catalog")?;
        let catalog = Catalog::decode("catalog", &fs::read(newest)?)?;
        catalog.topics_at(None, false).remove(topic).cloned().context("no such topic")
    }

    /// The directories of a topic's partitions, in the order of their names.
    pub fn partitions(&self, cli: &Cli, topic: &str) -> Result<Vec<PathBuf>> {
        let topics = self.dir.path().join(cluster_id(cli)?).join("topics");
        files(&topics.join(self.topic(cli, topic)?.id.to_string()), None)
    }

    /// The data objects of a topic. Some may have been replaced by larger ones.
    pub fn objects(&self, cli: &Cli, topic: &str) -> Result<Vec<PathBuf>> {
        let all = self.partitions(cli, topic)?.into_iter().map(|dir| files(&dir, Some("log")));
        Ok(all.collect::<Result<Vec<_>>>()?.concat())
    }
}

/// Like [`Store::refuse_partitions`], for any directory of a bucket. A file takes its place.
pub fn refuse(dir: &Path, cluster: &mut Cluster) -> Result<impl FnOnce() -> Result<()> + use<>> {
    let (dir, away) = (dir.to_owned(), tempfile::tempdir()?);
    cluster.pause(1)?;
    fs::rename(&dir, away.path().join("dir"))?;
    fs::write(&dir, "")?;
    cluster.resume(1)?;
    Ok(move || {
        fs::remove_file(&dir)?;
        Ok(fs::rename(away.path().join("dir"), &dir)?)
    })
}

/// The files in a directory with this extension, sorted by name.
pub fn files(dir: &Path, extension: Option<&str>) -> Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().and_then(|it| it.to_str()) == extension);
    paths.sort();
    Ok(paths)
}

/// Runs a command whose arguments have no spaces.
pub fn run(cli: &Cli, line: &str) -> CommandResult {
    cli.run(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
pub fn done(cli: &Cli, line: &str) -> CommandResult {
    cli.done(&line.split(' ').collect::<Vec<_>>())
}

/// Waits until `bucket status` reports a problem with these words.
pub fn await_problem(cli: &Cli, words: &str) -> Result<()> {
    eventually(words, || Ok(run(cli, "bucket status -o json").text().contains(words)))?;
    run(cli, "bucket status").exits(DEGRADED);
    Ok(())
}

/// Returns a time that is after all earlier writes and before all later ones.
pub fn moment(cli: &Cli) -> Result<u128> {
    sync(cli);
    let at_ms = UNIX_EPOCH.elapsed()?.as_millis() + 2;
    eventually("the clock", || Ok(UNIX_EPOCH.elapsed()?.as_millis() > at_ms))?;
    Ok(at_ms)
}

/// Builds one line of 1,000 bytes for each offset. Each line begins with its offset.
pub fn records(offsets: Range<u64>) -> String {
    offsets.fold(String::new(), |mut text, offset| {
        writeln!(text, "{offset:<999}").expect("writing to a string cannot fail");
        text
    })
}

pub fn produce(cli: &Cli, topic: &str, offsets: Range<u64>) {
    cli.pipe(&["produce", topic, "--quiet"], records(offsets).as_bytes()).exits(0);
}

/// Returns once the bucket has everything.
pub fn sync(cli: &Cli) {
    cli.done(&["bucket", "status", "--sync", "--timeout", "1m"]);
}

/// Asserts that the topic has exactly these records, each at its offset.
#[track_caller]
pub fn assert_holds(cli: &Cli, topic: &str, offsets: Range<u64>) {
    let read = cli.done(&["consume", topic, "-e", "-f", "%o %v\n", "--timeout", "3m"]);
    let mut expected = offsets.clone();
    for line in read.text().lines() {
        let offset = expected.next().unwrap_or_else(|| panic!("beyond {offsets:?}: {line}"));
        assert_eq!(line, format!("{offset} {offset:<999}"), "in {topic}");
    }
    assert!(expected.is_empty(), "{topic} lacks {expected:?}");
}

pub fn cluster_id(cli: &Cli) -> Result<String> {
    let info = cli.done(&["cluster", "info", "-o", "json"]).json();
    Ok(info["cluster_id"].as_str().context("no cluster id")?.to_owned())
}

pub const FIRST_SEGMENT: &str = "topics/orders/0/00000000000000000000.log";

pub fn has_first_segment(cluster: &Cluster, node: u32) -> Result<bool> {
    Ok(fs::exists(cluster.files(node)?.join(FIRST_SEGMENT))?)
}
