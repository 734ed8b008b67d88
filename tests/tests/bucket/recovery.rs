//! A forced recovery can lose the floor, which must neither lose offloaded records nor revive deleted ones.

use std::fs;

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    rigs::bucket::{
        DEGRADED, Store, TIERED, assert_holds, await_problem, done, has_first_segment, produce,
        run, sync,
    },
    wait::eventually,
};

const COUNT: u64 = 5_000;

fn recover_from(cluster: &mut Cluster, survivor: u32) -> Result<()> {
    assert!(cluster.run_offline(survivor, &["--recover-quorum", "--yes"])?.0);
    cluster.start_node(survivor)
}

/// Makes the log look like one of an earlier release.
fn forget_reason(cluster: &Cluster, node: u32) -> Result<()> {
    Ok(fs::remove_file(cluster.files(node)?.join("topics/orders/0/deleted-below"))?)
}

/// Runs the command that `cluster health` names after these words.
fn decide(cli: &Cli, words: &str) -> Result<()> {
    await_problem(cli, "unclear")?;
    assert!(!run(cli, "consume orders -e --timeout 2s").is_done(), "nothing is served meanwhile");
    let health = run(cli, "cluster health");
    let text = health.exits(DEGRADED).text().split_whitespace().collect::<Vec<_>>().join(" ");
    let (_, rest) = text.split_once(&format!("{words} `tidemark ")).expect(&text);
    done(cli, &format!("{} --yes", rest.split_once('`').expect(&text).0));
    Ok(())
}

fn lose_the_floor(is_recorded: bool) -> Result<()> {
    Store::new()?.with(3, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders -r 3 -s segment_bytes=1MiB");
        // The floor will be the end of a small object, which the next upload could include again.
        for offsets in [0..COUNT - 1, COUNT - 1..COUNT] {
            produce(&cli, "orders", offsets);
            sync(&cli);
        }
        cluster.await_in_sync("orders")?;
        cluster.await_caught_up(3)?;
        // The survivor misses the offload, so it has all records, but neither floor nor settings.
        cluster.kill(3)?;
        cluster.await_controller(Some(3))?;
        done(&cli, &format!("topic alter orders {TIERED}"));
        for node in [1, 2] {
            eventually("the first segment gone", || Ok(!has_first_segment(cluster, node)?))?;
        }
        [1, 2].into_iter().try_for_each(|node| cluster.kill(node))?;
        if !is_recorded {
            forget_reason(cluster, 1)?;
        }
        recover_from(cluster, 3)?;
        for node in [1, 2] {
            assert!(!cluster.run_offline(node, &[])?.0, "it learns of the recovery, and stops");
            assert!(cluster.run_offline(node, &["--rejoin"])?.0);
        }
        cluster.start_all()?;
        cluster.await_in_sync("orders")?;
        produce(&cli, "orders", COUNT..COUNT + 10);
        sync(&cli);

        assert!(!has_first_segment(cluster, 1)?);
        done(&cli, "partition transfer-leader orders/0 --to 1");
        if !is_recorded {
            decide(&cli, "keep them with")?;
        }
        sync(&cli);
        assert_holds(&cli, "orders", 0..COUNT + 10);
        Ok(())
    })
}

#[test]
fn a_floor_that_a_forced_recovery_has_lost_is_raised_by_a_later_leader() -> Result<()> {
    lose_the_floor(true)
}

#[test]
fn an_operator_keeps_offloaded_records_whose_reason_is_not_recorded() -> Result<()> {
    lose_the_floor(false)
}

fn purge_before_the_bucket_learns_of_it(is_recorded: bool) -> Result<()> {
    let store = Store::new()?;
    let config = ClusterConfig::nodes(3).flag("bucket-url", &store.url).flag("bucket-lag", "1h");
    cluster::with(config, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders -r 3 -s segment_ms=1s");
        produce(&cli, "orders", 0..10);
        sync(&cli);
        done(&cli, "topic alter orders -s retention_ms=1s --yes");
        eventually("the first segment gone", || Ok(!has_first_segment(cluster, 3)?))?;
        done(&cli, "topic alter orders --unset retention_ms");
        produce(&cli, "orders", 10..20);
        cluster.await_in_sync("orders")?;
        cluster.await_caught_up(3)?;
        [3, 1, 2].into_iter().try_for_each(|node| cluster.kill(node))?;
        [1, 2].into_iter().try_for_each(|node| cluster.wipe(node))?;
        if !is_recorded {
            forget_reason(cluster, 3)?;
        }
        recover_from(cluster, 3)?;
        cluster.start_all()?;
        if !is_recorded {
            decide(&cli, "delete them with")?;
        }
        cluster.await_in_sync("orders")?;
        sync(&cli);
        assert_holds(&cli, "orders", 10..20);
        Ok(())
    })
}

#[test]
fn purged_records_stay_deleted() -> Result<()> {
    purge_before_the_bucket_learns_of_it(true)
}

#[test]
fn an_operator_deletes_purged_records_whose_reason_is_not_recorded() -> Result<()> {
    purge_before_the_bucket_learns_of_it(false)
}
