//! Buckets that earlier builds have written stay restorable.

use std::process::Command;

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::Cli,
    process::{Broker, BrokerConfig},
    repository,
    rigs::bucket::{PARTIAL, Store, done, run},
};

/// Unpacks an archive of `tests/data`, and starts an empty broker on its bucket.
fn start_on(archive: &str, store: &Store, flags: &[(&str, &str)]) -> Result<(Cli, Broker)> {
    let (archive, dir) = (repository::root().join("tests/data").join(archive), store.dir.path());
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir).status()?;
    ensure!(status.success(), "tar cannot unpack the bucket");
    let url = format!("{}/bucket", store.url);
    let config = BrokerConfig::new(&dir.join("data"))?.flag("bucket-url", &url);
    let broker = flags.iter().fold(config, |it, (name, value)| it.flag(name, value)).start()?;
    let cli = Cli::new(&broker);
    done(&cli, &format!("bucket verify {url} --deep"));
    Ok((cli, broker))
}

fn read(cli: &Cli, topic: &str) -> String {
    done(cli, &format!("consume {topic} -e --read-committed -f %o%v,")).text().to_owned()
}

/// The fixture has a chapter, a trimmed log with an aborted transaction, a restored topic, a
/// compacted one, a group, ACLs and a quota.
#[test]
fn a_bucket_of_format_1_is_verified_read_and_restored() -> Result<()> {
    let store = Store::new()?;
    let (cli, _broker) = start_on("bucket-1.tar.gz", &store, &[])?;
    let report = done(&cli, "cluster restore --latest --yes --timeout 50s -o json").json();
    let orders = "1b,2c,6d,7e,9f,";
    for (topic, records) in [("orders", orders), ("copy", orders), ("profiles", "0a,1b,2c,6d,7e,")]
    {
        assert_eq!(read(&cli, topic), records, "{topic}");
    }
    assert_eq!(done(&cli, "consume orders -e --group billing -f %v").text(), "def");
    ensure!(done(&cli, "quota list").text().contains("shop"));

    let source = report["source"].as_str().unwrap_or_default();
    let earlier =
        format!("topic restore orders --from {source} --at 1798503724000 --as earlier -o json");
    let report = done(&cli, &earlier).json();
    assert!(report["warnings"].to_string().contains("approximate"), "{report}");
    assert_eq!(read(&cli, "earlier"), "0a,1b,2c,6d,7e,");
    Ok(())
}

/// The fixture has marks, a cut with a trim that no manifest has, earlier settings of a topic, a
/// compacted topic, a group, a queue, and a user whose key is beside the bucket. The records from
/// `d` on are dated 1970.
#[test]
fn a_bucket_with_marks_and_a_cut_is_verified_and_restored() -> Result<()> {
    /// This time is before `d` and the new profiles were written, and before the trims.
    const EARLIER_MS: i64 = 1_798_573_714_269;
    let store = Store::new()?;
    let key = store.dir.path().join("bucket.key").display().to_string();
    let (cli, _broker) = start_on("bucket-2.tar.gz", &store, &[("bucket-key-file", &key)])?;
    let later =
        run(&cli, &format!("cluster restore --latest --at {} --dry-run", EARLIER_MS + 7_200_000));
    assert!(later.exits(PARTIAL).text().contains("whole topics"), "{}", later.describe());
    let report = done(&cli, "cluster restore --latest --yes --timeout 50s -o json").json();
    assert!(report["cut_ms"] == 1_798_573_719_464_i64 && report["users"] == 1, "{report}");
    assert_eq!(read(&cli, "orders"), "2c,3d,4e,5f,");
    assert_eq!(done(&cli, "consume orders -e --group billing -f %v").text(), "cdef");
    assert_eq!(done(&cli, "consume jobs -e --queue mailer -f %v").text(), "qr");
    let altered = done(&cli, "group alter mailer --attempts 8 -o json").json();
    assert_eq!(altered["changes"][0]["before"], "7");

    let source = report["source"].as_str().unwrap_or_default();
    for (topic, records) in [("orders", "0a,1b,2c,"), ("profiles", "0old,1old,")] {
        let options = format!("--from {source} --at {EARLIER_MS} --as earlier-{topic} -o json");
        let report = done(&cli, &format!("topic restore {topic} {options}")).json();
        assert!(!report["warnings"].to_string().contains("approximate"), "{report}");
        assert_eq!(read(&cli, &format!("earlier-{topic}")), records);
    }
    let later =
        format!("topic restore orders --from {source} --at {} --as later", EARLIER_MS + 7_200_000);
    assert!(run(&cli, &later).exits(PARTIAL).text().contains("before that time"));
    // It has the newest settings, which must not compact the records of that time.
    assert!(done(&cli, "topic describe earlier-orders").text().contains("segment_bytes"));
    assert!(done(&cli, "topic describe earlier-profiles").text().contains("min_compaction_lag_ms"));
    Ok(())
}

/// Release 0.6.0 has written the fixture. It has a trimmed topic with a group, a compacted topic, a
/// schema, a queue with a kept job, a user whose key is beside the bucket, and a deleted topic.
#[test]
fn a_bucket_with_only_consistent_cuts_is_verified_and_restored() -> Result<()> {
    let store = Store::new()?;
    let key = store.dir.path().join("bucket.key").display().to_string();
    let (cli, _broker) = start_on("bucket-3.tar.gz", &store, &[("bucket-key-file", &key)])?;
    let report = done(&cli, "cluster restore --yes --timeout 50s -o json").json();
    assert!(report["users"] == 1, "{report}");
    assert_eq!(read(&cli, "orders"), "1b,2c,3d,");
    assert!(read(&cli, "profiles").ends_with("1new,"));
    assert_eq!(done(&cli, "consume orders -e --group billing -f %v").text(), "d");
    assert_eq!(done(&cli, "consume invoices -e --decode").text(), "{\"id\":7}\n");
    assert_eq!(done(&cli, "consume jobs -e --queue mailer -f %v").text(), "r");
    done(&cli, "group redrive mailer --yes");
    assert_eq!(done(&cli, "consume jobs -n 1 --queue mailer -f %v").text(), "p");

    let source = report["source"].as_str().unwrap_or_default();
    done(&cli, &format!("topic restore gone --from {source}"));
    assert_eq!(read(&cli, "gone"), "0x,1y,");
    Ok(())
}
