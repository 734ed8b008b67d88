//! A three-node cluster of each release opens whole after SIGKILL, also while one node stays down.
//!
//! `tests/python/faults/cluster_fixture.py` has written `tests/data/cluster-LEVEL.tar.gz` with the first
//! release of each feature level. The nodes get new addresses here, so that tests can run in parallel.

mod contents;

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    process::{Broker, BrokerConfig},
    rigs::released::unpack_cluster,
};

use self::contents::Contents;
use crate::addresses::{start_together, three_nodes};

fn unpack(level: u8) -> Result<(TempDir, Vec<BrokerConfig>)> {
    let dir = tempfile::tempdir()?;
    unpack_cluster(level, dir.path())?;
    let nodes = three_nodes(dir.path())?;
    for node in &nodes {
        let has_journal = node.data_dir.join("journal").exists();
        ensure!(has_journal == (level >= 3), "the fixture's journal: {has_journal}");
        ensure!(!node.data_dir.join("clean").exists(), "the fixture was stopped gracefully");
    }
    Ok((dir, nodes))
}

/// Waits until all replicas are in sync, and compares their records.
fn await_equal_replicas(brokers: &[Broker]) {
    let cli = Cli::new(&brokers[0]);
    cli.done(&["cluster", "health", "--wait", "1m"]);
    cli.done(&["cluster", "health", "--deep", "--wait", "1m"]);
}

fn opens_whole_and_restarts(level: u8) -> Result<()> {
    let (_dir, nodes) = unpack(level)?;
    let mut contents = Contents::of_level(level);
    let brokers = start_together(&nodes)?;
    contents.check(&brokers)?;
    contents.extend(&brokers)?;
    await_equal_replicas(&brokers);

    for broker in brokers {
        broker.kill()?;
    }
    let brokers = start_together(&nodes)?;
    contents.check(&brokers)?;
    contents.extend(&brokers)?;
    await_equal_replicas(&brokers);
    contents.finish_queue(&brokers)
}

/// The cluster cannot learn what the missing node supports, and that node returns with a directory of
/// the old version.
fn opens_without_a_node_that_joins_later(level: u8) -> Result<()> {
    let (_dir, mut nodes) = unpack(level)?;
    let late = nodes.remove(usize::from(level) % nodes.len());
    let mut contents = Contents::of_level(level);
    let mut brokers = start_together(&nodes)?;
    contents.check(&brokers)?;
    contents.extend(&brokers)?;

    brokers.push(late.start()?);
    await_equal_replicas(&brokers);
    // From now on, neither a record nor a metadata change commits without the late node.
    brokers.remove(0).stop()?;
    contents.extend(&brokers)?;
    contents.check(&brokers)
}

macro_rules! releases {
    ($($release:ident: $level:literal,)*) => {$(
        mod $release {
            #[test]
            fn opens_whole_and_restarts() -> anyhow::Result<()> {
                super::opens_whole_and_restarts($level)
            }

            #[test]
            fn opens_without_a_node_that_joins_later() -> anyhow::Result<()> {
                super::opens_without_a_node_that_joins_later($level)
            }
        }
    )*};
}

releases! {
    release_0_1: 1,
    release_0_2: 2,
    release_0_3: 3,
    release_0_4: 4,
    release_0_5: 5,
    release_0_6: 6,
}
