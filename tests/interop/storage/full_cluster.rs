//! A full disk in a cluster, and on a node that has a bucket.

use std::fs;

use anyhow::{Context, Result};
use tidemark_protocol::NodeId;
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig, Disk, TIMEOUT},
    rigs::{
        bucket::{FIRST_SEGMENT, Store, assert_holds, has_first_segment, produce, sync},
        ledger::{replicated, work},
    },
    wait::eventually,
    workload::verdict::verify,
};

#[test]
fn a_disk_fills_and_empties() -> Result<()> {
    let small = ClusterConfig::nodes(1).disk(Disk::Memory("size=48m".to_owned()));
    cluster::with(small.flag("disk-reserve-bytes", "8MiB"), |cluster| {
        cluster.fill_disk(1)?;
        let created = cluster.cli().run(&["topic", "create", "none", "--timeout", "2s"]);
        assert!(!created.text().contains("created"));
        cluster.empty_disk(1)?;
        cluster.cli().done(&["topic", "create", "some"]);
        Ok(())
    })
}

#[test]
fn a_follower_with_a_full_disk_does_not_stop_the_others() -> Result<()> {
    fill_a_disk(|cluster, leader| {
        cluster.ids().into_iter().find(|id| *id != leader).context("three nodes")
    })
}

#[test]
fn a_full_follower_leaves_all_isrs_without_a_write() -> Result<()> {
    let disk = Disk::Memory("size=200m".to_owned());
    let config = ClusterConfig::nodes(3).disk(disk).flag("disk-reserve-bytes", "8MiB");
    cluster::with(config, |cluster| {
        cluster.create_topic(replicated("ledger", 3).partitions(30))?;
        cluster.await_in_sync("ledger")?;
        cluster.fill_disk(3)?;
        cluster.await_metadata("no ISR with the full broker", |metadata| {
            let ledger = metadata.topics.iter().find(|topic| topic.name == "ledger");
            ledger.is_some_and(|it| {
                it.partitions.iter().all(|it| it.isr.len() == 2 && !it.isr.contains(&3))
            })
        })?;
        cluster.empty_disk(3)?;
        cluster.await_in_sync("ledger")
    })
}

#[test]
fn a_leader_with_a_full_disk_gives_up_leadership() -> Result<()> {
    fill_a_disk(|_, leader| Ok(leader))
}

/// Fills the disk of the node that `whose` chooses, given the leader.
fn fill_a_disk(whose: impl FnOnce(&Cluster, NodeId) -> Result<NodeId>) -> Result<()> {
    let disk = Disk::Memory("size=200m".to_owned());
    let config = ClusterConfig::nodes(3).disk(disk).flag("disk-reserve-bytes", "8MiB");
    cluster::with(config, |cluster| {
        // With a single partition, every node but one is only a follower.
        cluster.create_topic(replicated("ledger", 3).partitions(1))?;
        let workload = work(cluster, "ledger", 1)?;
        cluster.await_in_sync("ledger")?;
        let leader = cluster.await_leader("ledger", 0, None)?;
        let full = whose(cluster, leader)?;
        cluster.fill_disk(full)?;
        cluster.await_leader("ledger", 0, Some(full))?;
        workload.await_progress(TIMEOUT).context("with a full disk")?;
        cluster.empty_disk(full)?;
        verify(cluster, workload, "ledger").map(drop)
    })
}

#[test]
fn a_nearly_full_disk_drops_copied_records_and_keeps_accepting_writes() -> Result<()> {
    /// The test writes 160 MB, in parts that each fit into the free space.
    const PARTS: u64 = 16;
    const PART: u64 = 10_000;
    let store = Store::new()?;
    let config = store.nodes(1).disk(Disk::Memory("size=128m".to_owned()));
    let config = config.flag("bucket-offload-when-full", "true");
    cluster::with(config.flag("disk-reserve-bytes", "24MiB"), |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders"]);
        for part in 0..PARTS {
            produce(&cli, "orders", part * PART..(part + 1) * PART);
        }
        assert!(cluster.broker(1)?.metric("tidemark_bucket_offloaded_bytes_total")? > Some(0.0));
        assert_holds(&cli, "orders", 0..PARTS * PART);
        Ok(())
    })
}

#[test]
fn a_full_disk_of_a_new_cluster_keeps_the_records_of_a_topic_without_tiering() -> Result<()> {
    let store = Store::new()?;
    let config = store.nodes(1).disk(Disk::Memory("size=64m".to_owned()));
    cluster::with(config.flag("disk-reserve-bytes", "8MiB"), |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "orders", "other", "-s", "segment_bytes=1MiB"]);
        cli.done(&["topic", "alter", "other", "-s", "remote.storage.enable=true"]);
        produce(&cli, "orders", 0..3_000);
        produce(&cli, "other", 0..3_000);
        sync(&cli);
        let other = cluster.files(1)?.join(FIRST_SEGMENT.replace("orders", "other"));
        // The filler leaves less free space than the reserve, but enough for the metadata.
        let stats = rustix::fs::statvfs(&other)?;
        let filling = usize::try_from(stats.f_bavail * stats.f_frsize)? - (4 << 20);
        fs::write(cluster.files(1)?.join("filling"), vec![1; filling])?;
        eventually("the tiered topic offloaded", || Ok(!fs::exists(&other)?))?;
        sync(&cli);
        assert!(has_first_segment(cluster, 1)?);
        Ok(())
    })
}
