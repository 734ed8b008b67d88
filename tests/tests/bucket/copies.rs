//! Nodes that are configured with different buckets by mistake, and copies of a node that use the
//! same bucket.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    process::BrokerConfig,
    rigs::bucket::{
        DEGRADED, Store, TIERED, await_problem, done, has_first_segment, produce, records, run,
        sync,
    },
};

#[test]
fn nodes_with_separate_directories_offload_nothing() -> Result<()> {
    let store = Store::new()?;
    let config = ClusterConfig::nodes(3).flag("bucket-url", &format!("{}/{{id}}", store.url));
    let config = config.flag("bucket-lag", "200ms");
    (1..=3).try_for_each(|id| fs::create_dir(store.dir.path().join(id.to_string())))?;
    cluster::with(config.flag("retention-interval", "200ms"), |cluster| {
        let cli = cluster.cli();
        done(&cli, &format!("topic create orders -r 3 -s segment_bytes=1MiB {TIERED}"));
        produce(&cli, "orders", 0..3_000);
        await_problem(&cli, "no records are offloaded")?;
        await_problem(&cli, "does not see what the active controller writes")?;
        run(&cli, "cluster health").exits(DEGRADED);
        for node in cluster.ids() {
            assert!(has_first_segment(cluster, node)?);
        }
        Ok(())
    })
}

#[test]
fn a_snapshot_that_is_started_beside_its_original_leaves_the_backup_alone() -> Result<()> {
    let (store, dir) = (Store::new()?, tempfile::tempdir()?);
    store.with(1, |cluster| {
        let (cli, snapshot) = (cluster.cli(), dir.path().join("snapshot"));
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..100);
        sync(&cli);
        cluster.pause(1)?;
        ensure!(
            Command::new("cp").arg("-a").arg(cluster.files(1)?).arg(&snapshot).status()?.success()
        );
        cluster.resume(1)?;
        produce(&cli, "orders", 100..200);
        done(&cli, "topic create later latest");
        sync(&cli);

        let config = BrokerConfig::new(&snapshot)?.flag("bucket-url", &store.url);
        let config = config.flag("bucket-lag", "200ms");
        for topics in ["a b c d e f g h", "i"] {
            let copy = config.start()?;
            await_problem(&Cli::new(&copy), "the bucket has newer metadata")?;
            // At its next start, the copy has more metadata than the original.
            done(&Cli::new(&copy), &format!("topic create {topics}"));
            copy.kill()?;
        }
        let backup = format!("consume orders --from {}", store.url);
        assert_eq!(done(&cli, &backup).text(), records(0..200));

        produce(&cli, "orders", 200..300);
        sync(&cli);
        assert_eq!(done(&cli, &backup).text(), records(0..300));
        Ok(())
    })
}

#[test]
fn a_snapshot_with_the_newest_metadata_takes_over_only_from_an_original_that_is_gone() -> Result<()>
{
    let (store, dir) = (Store::new()?, tempfile::tempdir()?);
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..100);
        sync(&cli);
        let start_copy = |name: &str| {
            let config = BrokerConfig::new(&dir.path().join(name))?.flag("bucket-url", &store.url);
            config.flag("bucket-lag", "200ms").start()
        };
        let take_snapshot = |cluster: &Cluster, name: &str| {
            let (from, to) = (cluster.files(1)?, dir.path().join(name));
            ensure!(Command::new("cp").arg("-a").arg(from).arg(to).status()?.success());
            Ok(())
        };
        cluster.pause(1)?;
        take_snapshot(cluster, "beside")?;
        cluster.resume(1)?;
        let beside = start_copy("beside")?;
        await_problem(&Cli::new(&beside), "runs on a copy of a data directory")?;
        produce(&cli, "orders", 100..200);
        sync(&cli);

        cluster.kill(1)?;
        take_snapshot(cluster, "moved")?;
        let moved = start_copy("moved")?;
        produce(&Cli::new(&moved), "orders", 200..300);
        sync(&Cli::new(&moved));
        let backup = done(&cli, &format!("consume orders --from {}", store.url));
        assert_eq!(backup.text(), records(0..300));
        Ok(())
    })
}
