//! `tidemark topic export --data-dir`, on the directories of earlier releases and on damaged ones.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

use anyhow::{Context as _, Result, ensure};
use tidemark_tests::{
    cli::{Cli, CommandResult},
    process::{Broker, BrokerConfig},
    raw::{Raw, batch},
    rigs::released::{lines, read, unpack},
};

use super::data_directory::check_orders;

/// Every file and directory below `path`, with its modification time and content.
fn contents(path: &Path) -> Result<BTreeMap<PathBuf, (SystemTime, Vec<u8>)>> {
    let bytes = if path.is_dir() { Vec::new() } else { fs::read(path)? };
    let mut found = BTreeMap::from([(path.to_owned(), (fs::metadata(path)?.modified()?, bytes))]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        found.extend(contents(&entry?.path())?);
    }
    Ok(found)
}

/// A directory `data` to export from, and an empty broker to import into.
struct Rig {
    target: Broker,
    cli: Cli,
    dir: tempfile::TempDir,
}

impl Rig {
    fn new() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let target = BrokerConfig::new(&dir.path().join("target"))?.start()?;
        Ok(Self { cli: Cli::new(&target), target, dir })
    }

    fn with_fixture(name: &str) -> Result<Self> {
        let rig = Self::new()?;
        unpack(name, rig.dir.path())?;
        Ok(rig)
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Exports into a file with the topic's name, and checks that the directory is unchanged.
    fn export(&self, topic: &str, flags: &[&str]) -> Result<CommandResult> {
        let (data, file) = (self.path("data"), self.path(topic));
        let before = contents(Path::new(&data))?;
        let ran = self
            .cli
            .run(&[&["topic", "export", topic, &file, "--data-dir", &data], flags].concat());
        ensure!(contents(Path::new(&data))? == before, "the export changed the directory");
        Ok(ran)
    }

    /// Imports the export, and returns the values of a partition.
    fn import(&self, topic: &str, partition: &str) -> Vec<String> {
        self.cli.done(&["topic", "import", &self.path(topic)]);
        read(&self.cli, &[topic, "-p", partition])
    }

    /// The same for an export that has left something out.
    fn import_partial(&self, topic: &str, omission: &str) -> Vec<String> {
        self.cli.run(&["topic", "import", &self.path(topic)]).exits(7).says(&[omission]);
        read(&self.cli, &[topic, "-p", "0"])
    }

    /// Creates the directory of a stopped broker, with five batches in each partition of `log`.
    fn with_log(partitions: u32) -> Result<Self> {
        let rig = Self::new()?;
        let broker = BrokerConfig::new(Path::new(&rig.path("data")))?.start()?;
        let mut raw = Raw::open(&broker)?;
        for partition in raw.create_topic("log", partitions, &[])? {
            for value in lines("value ", 0..5) {
                raw.produce(partition, &batch(&[value.as_bytes()]))??;
            }
        }
        broker.stop()?;
        Ok(rig)
    }

    /// Overwrites the first occurrence of `text` in a file of the data directory.
    fn corrupt(&self, file: &str, text: &[u8]) -> Result<()> {
        let path = self.path(&format!("data/{file}"));
        let at = fs::read(&path)?.windows(text.len()).position(|window| window == text);
        let file = fs::OpenOptions::new().write(true).open(path)?;
        Ok(file.write_all_at(b"!", at.context("the text is in the file")? as u64)?)
    }
}

#[test]
fn the_first_release_is_exported_without_aborted_records() -> Result<()> {
    let rig = Rig::with_fixture("1")?;
    rig.export("ledger", &[])?.exits(0).says(&["may be uncommitted", "no topic settings"]);
    let ledger = rig.import("ledger", "0");
    let count = |prefix| ledger.iter().filter(|line| line.starts_with(prefix)).count();
    let counts = ["zstd ", "committed ", "aborted ", "records after the last"].map(count);
    ensure!(counts == [20, 5, 0, 1] && ledger.len() == 106, "{ledger:?}");
    Ok(())
}

#[test]
fn later_releases_are_exported_with_keys_and_headers() -> Result<()> {
    for level in ["2", "3"] {
        let rig = Rig::with_fixture(level)?;
        for topic in ["orders", "ledger"] {
            rig.export(topic, &[])?.exits(0);
        }
        rig.import("orders", "0");
        check_orders(&rig.cli)?;
        let written = [lines("committed ", 1..=5), vec!["after the last checkpoint".to_owned()]];
        ensure!(rig.import("ledger", "0") == written.concat());
    }
    Ok(())
}

#[test]
fn the_segments_are_exported_if_the_journal_is_lost() -> Result<()> {
    let rig = Rig::with_fixture("journal")?;
    fs::remove_file(rig.path("data/journal/0000"))?;
    rig.export("orders", &[])?.exits(7).says(&["the journal is corrupt"]);
    ensure!(rig.import_partial("orders", "the journal is corrupt") == lines("order ", 1..=2));
    Ok(())
}

#[test]
fn an_export_without_the_checkpoint_does_not_claim_to_be_complete() -> Result<()> {
    let rig = Rig::with_log(1)?;
    fs::remove_file(rig.path("data/checkpoint"))?;
    rig.export("log", &[])?.exits(7).says(&["the true end of the log is unknown"]);
    ensure!(rig.import_partial("log", "the true end of the log") == lines("value ", 0..5));
    Ok(())
}

#[test]
fn corrupt_or_missing_records_are_reported_and_the_rest_is_exported() -> Result<()> {
    let rig = Rig::with_log(3)?;
    rig.corrupt("topics/log/0/00000000000000000000.log", b"value 2")?;
    rig.corrupt("topics/log/1/partition.meta", b"TDMK")?;
    fs::remove_dir_all(rig.path("data/topics/log/2"))?;
    rig.export("log", &["--partitions", "2"])?.exits(2).says(&["has partition 2"]);
    rig.export("log", &["--partitions", "5"])?.exits(7).says(&[
        "partition 0: left out corrupt offsets 2 to 2",
        "partition 1 is empty in the export",
        "partition 2: left out corrupt offsets 0 to 4",
        "did not hold these partitions, so they are empty in the export: 3, 4",
    ]);
    ensure!(
        rig.import_partial("log", "offsets 2 to 2") == lines("value ", [0, 1, 3, 4].into_iter())
    );
    ensure!(read(&rig.cli, &["log", "-p", "4"]).is_empty());
    Ok(())
}

#[test]
fn an_interrupted_export_resumes() -> Result<()> {
    let rig = Rig::with_log(2)?;
    rig.export("log", &[])?.exits(0);
    rig.export("log", &[])?.exits(4).says(&["already contains a complete export"]);
    let complete = fs::read(rig.path("log"))?;
    fs::write(rig.path("log"), &complete[..complete.len() - 300])?;
    rig.export("log", &[])?.exits(0);
    ensure!(fs::read(rig.path("log"))? == complete);
    Ok(())
}

#[test]
fn mistakes_are_explained() -> Result<()> {
    let rig = Rig::with_fixture("1")?;
    for topic in ["ordres", ".."] {
        rig.export(topic, &[])?.exits(3).says(&["these topics: ledger, orders, users"]);
    }
    let export = |dir: &str| rig.cli.run(&["topic", "export", "orders", "-", "--data-dir", dir]);
    export(&rig.path("data/topics")).exits(3).says(&["not a Tidemark data directory"]);
    export(&rig.path("missing")).exits(3);
    ensure!(!Path::new(&rig.path("missing")).exists());
    let holder = rig.target.pid().to_string();
    export(&rig.path("target")).exits(4).says(&["in use", &holder, "stop the broker"]);
    Ok(())
}
