//! Nodes with a doubtful identity: damaged metadata and identity files, a volume that is mounted
//! late, older copies of a data directory, and copies that are started elsewhere.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    process::{BrokerConfig, Log},
    wait::eventually,
};

use crate::addresses::{start_together, three_nodes};

const READ: [&str; 5] = ["consume", "orders", "--offset", "start", "--exit-at-end"];
const HEALTHY: [&str; 4] = ["cluster", "health", "--wait", "50s"];

fn copy(from: &Path, to: &Path) -> Result<()> {
    ensure!(Command::new("cp").arg("-a").args([from, to]).status()?.success(), "cannot copy");
    Ok(())
}

fn fill(cli: &Cli) {
    cli.done(&["topic", "create", "orders", "--partitions", "1"]);
    cli.pipe(&["produce", "orders"], b"first\n").exits(0);
    cli.done(&HEALTHY);
}

/// Waits for full health, and shows that `id` votes: the quorum survives the loss of another node.
fn assert_votes(cluster: &mut Cluster, id: NodeId) -> Result<()> {
    cluster.start_all()?;
    cluster.await_caught_up(id)?;
    cluster.cli().done(&HEALTHY);
    let other = id % 3 + 1;
    cluster.kill(other)?;
    cluster.await_controller(Some(other))?;
    assert_eq!(cluster.cli().done(&READ).text(), "first\n");
    Ok(())
}

/// A node that is not the active controller.
fn follower(cluster: &Cluster) -> Result<NodeId> {
    Ok(cluster.await_controller(None)? % 3 + 1)
}

#[test]
fn a_node_with_damaged_metadata_regains_its_vote_and_keeps_its_replicas() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let cli = cluster.cli();
        fill(&cli);
        cli.done(&["topic", "create", "alone", "--partitions", "1", "--replication-factor", "1"]);
        cli.done(&["partition", "move", "alone/0", "--to", "3", "--yes"]);
        cli.pipe(&["produce", "alone"], b"only\n").exits(0);

        cluster.terminate(3)?;
        let dir = cluster.files(3)?;
        fs::File::options().write(true).open(dir.join("metadata/vote"))?.set_len(8192)?;
        cluster.start_all()?;
        cli.done(&HEALTHY);
        ensure!(dir.join("metadata-damaged-1/vote").exists(), "the damaged files are gone");

        for id in cluster.ids() {
            cluster.kill(id)?;
        }
        fs::remove_dir_all(dir.join("metadata"))?;
        fs::remove_file(dir.join("format"))?;
        assert_votes(cluster, 3)?;
        let read = ["consume", "alone", "--offset", "start", "--exit-at-end"];
        assert_eq!(cli.done(&read).text(), "only\n");
        Ok(())
    })
}

#[test]
fn one_command_brings_back_a_node_without_identity_files() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        fill(&cluster.cli());
        cluster.terminate(3)?;
        fs::remove_file(cluster.files(3)?.join("format"))?;
        fs::write(cluster.files(3)?.join("format.copy"), "corrupt")?;
        let (started, output) = cluster.run_offline(3, &[])?;
        ensure!(!started && output.contains("`tidemarkd --restore-identity`"), "{output}");
        let (restored, output) = cluster.run_offline(3, &["--restore-identity", "wrong"])?;
        ensure!(!restored && output.contains("belong to cluster"), "{output}");
        let (restored, output) = cluster.run_offline(3, &["--restore-identity"])?;
        ensure!(restored, "{output}");
        let (confirmed, output) = cluster.run_offline(3, &["--restore-identity", "wrong"])?;
        ensure!(!confirmed && output.contains("names node 3 of cluster"), "{output}");
        assert_votes(cluster, 3)
    })
}

#[test]
fn a_node_that_started_without_its_volume_regains_its_vote() -> Result<()> {
    let aside = tempfile::tempdir()?;
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        fill(&cluster.cli());
        cluster.terminate(3)?;
        let (dir, volume) = (cluster.files(3)?, aside.path().join("volume"));
        copy(&dir, &volume)?;
        cluster.wipe(3)?;
        cluster.start_all()?;
        cluster.await_caught_up(3)?;
        cluster.terminate(3)?;
        fs::remove_dir_all(&dir)?;
        copy(&volume, &dir)?;
        assert_votes(cluster, 3)
    })
}

#[test]
fn a_node_on_an_older_copy_of_its_directory_rejoins_as_a_new_voter() -> Result<()> {
    let aside = tempfile::tempdir()?;
    cluster::with(ClusterConfig::nodes(3).flag("election-timeout", "2s"), |cluster| {
        let id = follower(cluster)?;
        cluster.terminate(id)?;
        let (dir, snapshot) = (cluster.files(id)?, aside.path().join("snapshot"));
        copy(&dir, &snapshot)?;
        cluster.start_all()?;
        fill(&cluster.cli());
        cluster.terminate(id)?;
        fs::remove_dir_all(&dir)?;
        copy(&snapshot, &dir)?;
        assert_votes(cluster, id)?;
        ensure!(dir.join("metadata-damaged-1").exists(), "the node votes with its old voter id");
        Ok(())
    })
}

/// Returns the settings of three stopped nodes with a record and a bucket, and those of copies of
/// them on other ports.
fn original_and_copies(dir: &Path) -> Result<[Vec<BrokerConfig>; 2]> {
    let bucket = format!("file://{}", dir.join("bucket").display());
    let nodes = |name| -> Result<Vec<_>> {
        fs::create_dir(dir.join(name))?;
        let with_bucket =
            |it: BrokerConfig| it.flag("bucket-url", &bucket).flag("bucket-lag", "1s");
        Ok(three_nodes(&dir.join(name))?.into_iter().map(with_bucket).collect())
    };
    let (original, copies) = (nodes("original")?, nodes("copies")?);
    let brokers = start_together(&original)?;
    fill(&Cli::new(&brokers[0]));
    for (broker, config) in brokers.into_iter().zip(&copies) {
        copy(&broker.kill()?.data_dir, &config.data_dir)?;
    }
    Ok([original, copies])
}

#[test]
fn a_copy_with_other_controllers_stays_out_and_is_reported() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [original, copies] = original_and_copies(dir.path())?;
    let brokers = start_together(&original)?;
    let (cli, copy) = (Cli::new(&brokers[0]), copies[2].spawn(Log::default())?);
    let produce = ["produce", "orders", "--timeout", "5s"];
    ensure!(!Cli::new(&copy).pipe(&produce, b"stray\n").is_done(), "the copy serves metadata");
    assert_eq!(cli.done(&READ).text(), "first\n");
    // The copy is reported once it has started and has reached another node.
    eventually("the report of the copy", || {
        Ok(cli.done(&HEALTHY).text().contains("a copy of node 3's data directory"))
    })
}

#[test]
fn copies_become_a_separate_cluster_that_leaves_the_bucket_alone() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [original, copies] = original_and_copies(dir.path())?;
    let lone = BrokerConfig::new(&dir.path().join("lone"))?.flag("node-id", "2");
    copy(&copies[1].data_dir, &lone.data_dir)?;
    let brokers = start_together(&original)?;
    Cli::new(&brokers[0]).done(&HEALTHY);
    ensure!(!original[0].run(&["--new-cluster", "drill"])?.status.success(), "it is running");
    for config in copies.iter().chain(&copies) {
        let output = config.run(&["--new-cluster", "drill"])?;
        ensure!(output.status.success(), "{output:?}");
    }
    let renamed = copies[0].run(&["--new-cluster", "other"])?;
    ensure!(String::from_utf8_lossy(&renamed.stderr).contains("cannot be renamed"), "{renamed:?}");
    let drill = start_together(&copies)?;
    let cli = Cli::new(&drill[1]);
    cli.pipe(&["produce", "orders"], b"drill\n").exits(0);
    assert_eq!(cli.done(&READ).text(), "first\ndrill\n");
    let health = cli.run(&["cluster", "health", "--wait", "5s"]);
    ensure!(health.text().contains("of which this cluster is a copy"), "{}", health.text());
    for entry in fs::read_dir(dir.path().join("bucket"))? {
        ensure!(!entry?.file_name().to_string_lossy().contains("drill"), "it wrote to the bucket");
    }
    drop(drill);

    ensure!(lone.run(&["--new-cluster", "lone"])?.status.success(), "one copy is not enough");
    let lone = lone.start()?;
    let cli = Cli::new(&lone);
    cli.pipe(&["produce", "orders"], b"lone\n").exits(0);
    assert_eq!(cli.done(&READ).text(), "first\nlone\n");
    cli.done(&HEALTHY);
    assert_eq!(Cli::new(&brokers[0]).done(&READ).text(), "first\n");
    Ok(())
}
