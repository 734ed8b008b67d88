//! Corrupt records of a partition's only replica are repaired from the bucket.

use std::fs;

use anyhow::{Context as _, Result};
use tidemark_tests::{
    cluster::{self, Cluster},
    rigs::bucket::{Store, assert_holds, done, files, produce, run, sync},
    wait::eventually,
};

/// Stops the node, flips a bit of the record at `offset`, and lets a consumer find that.
fn corrupt(cluster: &mut Cluster, offset: u64) -> Result<()> {
    cluster.terminate(1)?;
    let segments = files(&cluster.files(1)?.join("topics/orders/0"), Some("log"))?;
    let (segment, text) = (segments.last().context("no segment")?, format!("{offset:<999}"));
    let mut bytes = fs::read(segment)?;
    let at = bytes.windows(text.len()).position(|it| it == text.as_bytes());
    bytes[at.context("the last segment lacks the record")?] ^= 1;
    fs::write(segment, bytes)?;
    cluster.start_all()?;
    run(&cluster.cli(), "consume orders -e --timeout 2s");
    Ok(())
}

#[test]
fn copied_records_are_repaired_and_others_stay_reported() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        for offsets in [0..100, 100..200, 200..300] {
            produce(&cli, "orders", offsets);
        }
        sync(&cli);
        corrupt(cluster, 150)?;
        let repaired = || cluster.broker(1)?.metric("tidemark_segments_repaired_total");
        eventually("the repair", || Ok(repaired()? >= Some(1.0)))?;
        assert_holds(&cli, "orders", 0..300);
        done(&cli, "cluster health --wait 1m");

        produce(&cli, "orders", 300..400);
        produce(&cli, "orders", 400..500);
        corrupt(cluster, 350)?;
        eventually("the report", || {
            Ok(run(&cli, "cluster health").text().contains("the backup: they were never copied"))
        })
    })
}
