//! The data directories of earlier releases in `tests/data/`, and their records.

use std::{fmt::Display, path::Path, process::Command};

use anyhow::{Result, ensure};

use crate::{cli::Cli, process::BrokerConfig, repository::root};

/// Unpacks the directory of a feature level, or another one by its name, in `dir`.
pub fn unpack(name: impl Display, dir: &Path) -> Result<BrokerConfig> {
    extract(&format!("data-directory-{name}"), dir)?;
    BrokerConfig::new(&dir.join("data"))
}

/// Unpacks the killed cluster of a feature level into `node-1` to `node-3` in `dir`.
pub fn unpack_cluster(level: u8, dir: &Path) -> Result<()> {
    extract(&format!("cluster-{level}"), dir)
}

fn extract(name: &str, dir: &Path) -> Result<()> {
    let archive = root().join(format!("tests/data/{name}.tar.gz"));
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir).status()?;
    ensure!(status.success(), "tar cannot unpack {name}");
    Ok(())
}

/// Formats `numbers` as lines, each with the prefix `before`.
pub fn lines(before: &str, numbers: impl Iterator<Item = u32>) -> Vec<String> {
    numbers.map(|number| format!("{before}{number}")).collect()
}

pub fn read(cli: &Cli, arguments: &[&str]) -> Vec<String> {
    let all = [&["consume"], arguments, &["-e"]].concat();
    cli.done(&all).text().lines().map(str::to_owned).collect()
}
