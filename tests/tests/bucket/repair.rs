//! Corrupt records of a partition's only replica are repaired from the bucket.

use std::fs;

use anyhow::{Context as _, Result};
use tidemark_client::{Client, ProducerRecord, TransactionalConfig};
use tidemark_tests::{
    cluster::{self, Cluster},
    rigs::bucket::{Store, assert_holds, done, files, produce, run, sync},
    wait::eventually,
};
use tokio::runtime::Runtime;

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

/// Commits `first`, aborts `aborted` and commits `last`, each as the key and the value of a record.
async fn write_transactions(cluster: &Cluster) -> Result<()> {
    let client = Client::connect(cluster.client_config()).await?;
    let mut producer = client.transactional_producer(TransactionalConfig::new("shop")).await?;
    for text in ["first", "aborted", "last"] {
        producer.begin()?;
        producer.send(ProducerRecord::to("orders").key(text).value(text)).await?.await?;
        if text == "aborted" {
            producer.abort().await?;
        } else {
            producer.commit().await?;
        }
    }
    Ok(())
}

#[test]
fn compacted_transactions_are_repaired_without_their_aborted_records() -> Result<()> {
    repair_compacted_transactions("compact")
}

#[test]
fn a_repair_brings_back_no_aborted_record_after_compaction_was_turned_off() -> Result<()> {
    repair_compacted_transactions("delete")
}

fn repair_compacted_transactions(later_policy: &str) -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand().flag("retention-interval", "100ms"), |cluster| {
        let cli = cluster.cli();
        let write = |line: &str| {
            cli.pipe(&["produce", "orders", "-K", "="], line.as_bytes()).exits(0);
        };
        let keys = |flags: &str| {
            run(&cli, &format!("consume orders -e -f %k, --timeout 2s{flags}")).text().to_owned()
        };
        done(&cli, "topic create orders -s segment_ms=1s -s min_cleanable_dirty_ratio=0.01");
        Runtime::new()?.block_on(write_transactions(cluster))?;
        // Its size keeps the backup from being replaced by the compacted log.
        write(&format!("large={}", "x".repeat(100_000)));
        sync(&cli);
        done(&cli, "topic alter orders -s cleanup_policy=compact --yes");
        eventually("a compaction", || {
            write("tick=tock");
            Ok(keys(" --read-uncommitted").starts_with("first,last,large,"))
        })?;
        done(&cli, &format!("topic alter orders -s cleanup_policy={later_policy} --yes"));

        cluster.terminate(1)?;
        let segment = files(&cluster.files(1)?.join("topics/orders/0"), Some("log"))?.remove(0);
        let mut bytes = fs::read(&segment)?;
        let find = |text: &[u8]| bytes.windows(text.len()).position(|it| it == text);
        let (from, to) = find(b"first").zip(find(b"last")).context("the segment lacks a record")?;
        bytes[from..=to].fill(0);
        fs::write(segment, bytes)?;
        cluster.start_all()?;
        keys("");
        let repaired = || cluster.broker(1)?.metric("tidemark_segments_repaired_total");
        eventually("the repair", || Ok(repaired()? >= Some(1.0)))?;
        for flags in ["", " --read-uncommitted"] {
            eventually("the records", || Ok(keys(flags).contains("large,")))?;
            let found = keys(flags);
            assert!(found.starts_with("first,last,large,"), "{found}");
        }
        done(&cli, "cluster health --wait 1m");
        Ok(())
    })
}
