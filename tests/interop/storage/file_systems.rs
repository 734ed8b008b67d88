//! Brokers on file systems or under system call filters that lack a feature: they report what is
//! missing, and still serve records.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use tidemark_protocol::batch::batches;
use tidemark_tests::{
    process::{Broker, BrokerConfig, Mount},
    raw::{Raw, batch},
};

/// The value is long enough to be sent directly from the file, and to make the file grow.
const VALUE: &[u8] = &[b'x'; 100_000];
const RECORDS: usize = 10;

/// Writes records and reads them back. Returns how many bytes were read without verification.
fn round_trip(broker: &Broker) -> Result<f64> {
    let mut raw = Raw::open(broker)?;
    let partition = raw.create_topic("orders", 1, &[])?[0];
    for _ in 0..RECORDS {
        raw.produce(partition, &batch(&[VALUE]))??;
    }
    let (_, payload) = raw.fetch(partition, 0)??;
    let intact = batches(payload).filter(|it| it.as_ref().is_ok_and(|it| it.verify_crc().is_ok()));
    ensure!(intact.count() == RECORDS, "not all records come back");
    broker.metric("tidemark_read_bytes_total{tier=\"hot\"}")?.context("it is counted")
}

#[test]
fn without_fallocate_files_are_extended() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut config = BrokerConfig::new(dir.path())?;
    config.mount = Some(Mount::Other { kind: "ramfs", options: "rw".to_owned() });
    let broker = config.start()?;
    round_trip(&broker)?;
    let log = broker.log();
    ensure!(log.contains("ramfs") && log.contains("fallocate is unavailable"), "{log}");
    Ok(())
}

/// On overlayfs, `cachestat` succeeds but finds no pages.
#[test]
fn on_overlayfs_new_records_are_read_without_verification() -> Result<()> {
    // The layers are in memory, because the temporary directory may itself be on overlayfs, which
    // cannot be an upper layer.
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let [lower, upper, work, data] =
        ["lower", "upper", "work", "data"].map(|it| dir.path().join(it));
    [&lower, &upper, &work, &data].into_iter().try_for_each(fs::create_dir)?;
    let [lower, upper, work] = [lower, upper, work].map(|it| it.display().to_string());
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let mut config = BrokerConfig::new(&data)?.flag("disk-reserve-bytes", "0");
    config.mount = Some(Mount::Other { kind: "overlay", options });
    let broker = config.start()?;
    ensure!(round_trip(&broker)? > 0.0, "they were read as cold");
    ensure!(broker.log().contains("overlayfs"), "{}", broker.log());
    broker.kill()?;
    // The kernel leaves a directory there that its owner may not list.
    ensure!(Command::new("chmod").args(["-R", "u+rwx", &work]).status()?.success());
    Ok(())
}
