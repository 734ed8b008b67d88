//! Every kind of metadata survives an upgrade, in both formats of the metadata log.
//!
//! Commit f786c966 wrote the directory `metadata` at level 3. It has an additional listener, a mirror
//! with the topic `copy`, settings of the share group `jobs`, and the topic `orders`, whose records
//! are only in the bucket beside it. The directory of level 4 is the same after `cluster upgrade`
//! and another change of each kind, and those of levels 5 and 6 each after one more `cluster upgrade`.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::Cli,
    process::BrokerConfig,
    rigs::{
        bucket::sync,
        released::{lines, read, unpack},
    },
};

fn unpack_with_bucket(name: &str, dir: &Path) -> Result<BrokerConfig> {
    let bucket = format!("file://{}", dir.join("bucket").display());
    Ok(unpack(name, dir)?.flag("bucket-url", &bucket))
}

/// Starts the broker, checks its contents, runs `then`, and stops it.
fn check(
    config: &BrokerConfig,
    (level, orders, attempts): (u8, u32, &str),
    then: impl FnOnce(&Cli),
) -> Result<()> {
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    let info = cli.done(&["cluster", "info", "-o", "json"]).json();
    ensure!(info["feature_level"] == level, "{info}");
    ensure!(read(&cli, &["orders"]) == lines("order ", 1..=orders));
    ensure!(read(&cli, &["copy"]) == lines("copied ", 1..=10));
    cli.run(&["topic", "alter", "copy", "--set", "retention_ms=1d"]).says(&["mirror east"]);
    let group = cli.done(&["group", "alter", "jobs", "--attempts", attempts, "-o", "json"]).json();
    ensure!(group["changes"][0]["before"] == attempts, "{group}");
    ensure!(fs::read(config.data_dir.join("format"))?[4..6] == [0, level]);
    then(&cli);
    broker.stop()
}

#[test]
fn all_kinds_of_metadata_of_level_3_open_and_survive_the_raise() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = unpack_with_bucket("metadata", dir.path())?;
    check(&config, (5, 110, "3"), |cli| {
        // Until the first cut of this process, the backup does not reach the present.
        sync(cli);
        // Offloaded records of that commit have no marks.
        cli.done(&["topic", "restore", "orders", "--at", "now", "--as", "restored"]);
        assert_eq!(read(cli, &["restored"]), lines("order ", 1..=110));
    })?;
    check(&config, (5, 110, "3"), |cli| {
        cli.done(&["cluster", "upgrade", "--yes"]);
        cli.done(&["group", "alter", "jobs", "--attempts", "4"]);
    })?;
    check(&config, (6, 110, "4"), |_| {})
}

#[test]
fn data_directories_4_to_6_open_with_all_that_they_hold() -> Result<()> {
    for level in [4, 5, 6] {
        let dir = tempfile::tempdir()?;
        let config = unpack_with_bucket(&level.to_string(), dir.path())?;
        // The broker starts twice, so that the second start reads what the first one wrote.
        (0..2).try_for_each(|_| check(&config, (level.max(5), 120, "7"), |_| {}))?;
    }
    Ok(())
}
