//! `tidemark topic restore --at`, after the mistakes that it is meant to undo.

use std::{fs, time::UNIX_EPOCH};

use anyhow::{Context as _, Result};
use serde_json::json;
use tidemark_bucket::{Manifest, consistent::ConsistentCut};
use tidemark_client::OffsetSpec;
use tidemark_tests::{
    cli::{Cli, CommandResult},
    cluster::{self, Cluster},
    rigs::bucket::{
        PARTIAL, Store, assert_holds, cluster_id, done, files, moment, produce, refuse, run, sync,
    },
    wait::eventually,
};

const COMPACTED: &str =
    "-s cleanup_policy=compact -s segment_ms=1s -s min_cleanable_dirty_ratio=0.01";

#[test]
fn a_topic_is_restored_with_the_records_and_the_settings_of_its_time() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.nodes(1).flag("retention-interval", "100ms"), |cluster| {
        let cli = cluster.cli();
        after_keys_were_overwritten(&cli)?;
        after_a_repair_from_a_compacted_log(&cli, &store)?;
        after_a_wrong_retention(&cli)?;
        with_false_timestamps(cluster)
    })
}

#[test]
fn a_restore_reports_the_records_that_were_trimmed_before_their_backup_began() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        sync(&cli);
        // A file in place of their directory keeps the backup of all partitions from beginning.
        let topics = store.dir.path().join(cluster_id(&cli)?).join("topics");
        fs::write(&topics, "")?;
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        let at_ms = UNIX_EPOCH.elapsed()?.as_millis();
        done(&cli, "topic trim orders --before 5 --yes");
        // A running leader would still upload the trimmed records.
        cluster.kill(1)?;
        fs::remove_file(&topics)?;
        cluster.start_all()?;
        sync(&cli);
        let restore = format!("topic restore orders --at {at_ms} --as before -o json");
        let report = run(&cli, &restore).exits(PARTIAL).json();
        assert!(report["shortfalls"].to_string().contains("lacks what was deleted"), "{report}");
        Ok(())
    })
}

#[test]
fn consume_fails_if_it_passes_records_that_were_deleted_before_their_upload() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders -p 1");
        produce(&cli, "orders", 0..10);
        sync(&cli);
        let dir = store.partitions(&cli, "orders")?.pop().context("no partition")?;
        cluster.kill(1)?;
        // A leader soon moves the start past a gap, unless it fails first.
        let newest = files(&dir.join("manifests"), Some("json"))?.pop().context("no manifest")?;
        let mut manifest = Manifest::decode("manifest", &fs::read(&newest)?)?;
        manifest.entries.first_mut().context("no entry")?.is_gap = true;
        fs::write(newest, manifest.encode())?;
        let consume = format!("consume orders --from {}", store.url);
        run(&cli, &consume).exits(1).says(&["of orders/0 were deleted before they were copied"]);
        done(&cli, &format!("{consume} --offset 10"));
        Ok(())
    })
}

/// The disk has fewer records than the object had, so it cannot stand for the time before the compaction.
fn after_a_repair_from_a_compacted_log(cli: &Cli, store: &Store) -> Result<()> {
    done(cli, &format!("topic create carts {COMPACTED}"));
    let write = |text: &str| {
        cli.pipe(&["produce", "carts", "-K", "="], text.as_bytes()).exits(0);
    };
    // Its size keeps the backup from being replaced as twice as large as the log.
    write(&format!("a=old\nb={}\n", "x".repeat(100_000)));
    let at_ms = moment(cli)?;
    eventually("a compaction", || {
        write("a=new\n");
        Ok(!run(cli, "consume carts -e").text().contains("old"))
    })?;
    done(cli, "topic alter carts -s cleanup_policy=delete --yes");
    sync(cli);
    // A later upload may have included the first records again, so several objects can have them.
    let mut first = store.objects(cli, "carts")?;
    first.retain(|path| path.to_string_lossy().contains(&format!("/{:020}-", 0)));
    for path in first {
        // A sweep deletes those that were replaced.
        fs::remove_file(&path).or_else(|error| if path.exists() { Err(error) } else { Ok(()) })?;
    }
    eventually("the repair", || Ok(run(cli, "bucket status --sync").is_done()))?;
    run(cli, &format!("topic restore carts --at {at_ms} --as carts-before")).exits(PARTIAL);
    Ok(())
}

fn after_keys_were_overwritten(cli: &Cli) -> Result<()> {
    done(cli, &format!("topic create users {COMPACTED}"));
    let values =
        |value: &str| (0..20).map(|key| format!("{key}={value}\n")).collect::<Vec<_>>().concat();
    let write = |text: &str| {
        cli.pipe(&["produce", "users", "-K", "="], text.as_bytes()).exits(0);
    };
    let read = |topic| run(cli, &format!("consume {topic} -e -f %k=%v\n")).text().to_owned();
    write(&values("old"));
    let at_ms = moment(cli)?;
    // Only a write closes a segment.
    eventually("a compaction", || {
        write(&values("new"));
        Ok(!read("users").contains("old"))
    })?;
    // This record is so large that its upload includes the small objects before it.
    write(&format!("last={}\n", "x".repeat(10_000)));
    sync(cli);
    let restored = done(cli, &format!("topic restore users --at {at_ms} --as users-before"));
    // The topic may not have been compacted at that time.
    assert!(restored.text().contains("min_compaction_lag_ms=0"), "{}", restored.text());
    eventually("the old values", || Ok(read("users-before") == values("old")))
}

fn after_a_wrong_retention(cli: &Cli) -> Result<()> {
    done(cli, "topic create orders -s retention_ms=1d -s segment_bytes=3MiB");
    produce(cli, "orders", 0..50);
    let earlier_ms = moment(cli)?;
    produce(cli, "orders", 50..100);
    let at_ms = moment(cli)?;
    done(cli, "topic alter orders -s retention_ms=1s -s segment_ms=1s -s segment_bytes=5MiB --yes");
    eventually("the records deleted", || Ok(run(cli, "consume orders -e").text().is_empty()))?;
    sync(cli);

    let restore =
        |at_ms| run(cli, &format!("topic restore orders --at {at_ms} --as before -o json"));
    let report = restore(at_ms).exits(0).json();
    assert!(report["topics"][0]["suspended"].to_string().contains("retention_ms"), "{report}");
    let altered = done(cli, "topic alter before -s retention_ms=2d -s segment_bytes=4MiB --yes");
    assert!(altered.text().contains("3MiB"), "{}", altered.text());
    assert_holds(cli, "before", 0..100);

    // The same restore can be repeated, and another one is refused.
    assert_eq!(restore(at_ms).exits(0).json()["topics"][0]["records"], 100);
    restore(earlier_ms).exits(4).says(&["--as"]);
    Ok(())
}

fn with_false_timestamps(cluster: &Cluster) -> Result<()> {
    let (cli, now_ms) = (cluster.cli(), i64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?);
    let write = |minutes: &[i64]| {
        let line = |it| format!("{}\n", json!({"value": "", "timestamp_ms": now_ms + it * 60_000}));
        let lines: String = minutes.iter().map(line).collect();
        cli.pipe(&["produce", "events", "--json"], lines.as_bytes()).exits(0);
    };
    done(&cli, "topic create events");
    write(&[2]);
    write(&[-3, -1]);
    let at_ms = moment(&cli)?;
    write(&[-60; 20]);
    sync(&cli);
    let report =
        done(&cli, &format!("topic restore events --at {at_ms} --as earlier -o json")).json();
    assert_eq!(report["topics"][0]["records"], 3, "{report}");

    done(&cli, "topic trim events --before 1 --yes");
    let newest = cluster.ask(async |admin| {
        Ok(admin.list_offsets(&[("events", 0, OffsetSpec::MaxTimestamp)]).await?.remove(0)?)
    })?;
    assert_eq!((newest.offset, newest.timestamp_ms), (2, now_ms - 60_000));
    Ok(())
}

#[test]
fn a_restore_reports_a_backup_that_was_behind_at_that_time_or_at_the_deletion() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        for topic in ["orders", "kept"] {
            done(&cli, &format!("topic create {topic}"));
            produce(&cli, topic, 0..10);
        }
        let early_ms = moment(&cli)?;
        let end_outage = store.refuse_partitions(cluster)?;
        produce(&cli, "orders", 10..100);
        let age = || cluster.broker(1)?.metric("tidemark_bucket_cut_lag_seconds");
        eventually("an old cut", || Ok(age()? > Some(11.0)))?;
        let late_ms = UNIX_EPOCH.elapsed()?.as_millis();
        run(&cli, "topic delete orders --yes --timeout 4s").exits(PARTIAL);
        cluster.pause(1)?;
        end_outage()?;
        cluster.resume(1)?;
        sync(&cli);

        lacks(&run(&cli, "topic restore orders --as all"), "its last records");
        let restore = |topic, at_ms| {
            run(&cli, &format!("topic restore {topic} --at {at_ms} --as {topic}-{at_ms}"))
        };
        lacks(&restore("orders", late_ms), "before that time");
        restore("orders", early_ms).exits(0);
        restore("kept", late_ms).exits(0);

        // The history of a restored topic begins with its restore.
        sync(&cli);
        lacks(&restore("all", early_ms), "it was restored later");
        restore("all", moment(&cli)?).exits(0);
        Ok(())
    })
}

#[test]
fn a_restore_reports_a_period_without_copying_and_topics_that_have_expired() -> Result<()> {
    let store = Store::new()?;
    let config = store.nodes(1).flag("bucket-keep-deleted", "0");
    let (source, at_ms) = cluster::with(config, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create kept gone");
        produce(&cli, "gone", 0..10);
        let at_ms = moment(&cli)?;
        done(&cli, "topic delete gone --yes");
        let restore = format!("topic restore gone --at {at_ms} --as probe");
        eventually("the topic to expire", || {
            let is_expired = run(&cli, &restore).describe().contains("has no topic");
            run(&cli, "topic delete probe --yes");
            Ok(is_expired)
        })?;
        Ok((cluster_id(&cli)?, at_ms))
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        lacks(
            &run(&cli, &format!("cluster restore {source} --at {at_ms} --latest --yes")),
            "whole topics",
        );

        done(&cli, "topic create paused --set copy_to_bucket=false");
        produce(&cli, "paused", 0..10);
        let restore = format!("topic restore paused --at {} --as", moment(&cli)?);
        done(&cli, &format!("{restore} empty"));
        done(&cli, "topic alter paused --unset copy_to_bucket --yes");
        sync(&cli);
        lacks(&run(&cli, &format!("{restore} then")), "copy_to_bucket=false");
        // They were copied after that time, but written before it.
        assert_holds(&cli, "then", 0..10);
        Ok(())
    })
}

#[test]
fn a_cut_does_not_vouch_for_a_topic_that_was_not_copied_at_its_time() -> Result<()> {
    let store = Store::new()?;
    let (source, at_ms) = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create later");
        produce(&cli, "later", 0..10);
        let at_ms = moment(&cli)?;
        done(&cli, "topic create lost gone caught-up --set copy_to_bucket=false");
        for topic in ["lost", "gone", "caught-up"] {
            produce(&cli, topic, 0..10);
        }
        done(&cli, "topic alter later --set copy_to_bucket=false --yes");
        done(&cli, "topic alter caught-up --unset copy_to_bucket --yes");
        sync(&cli);
        let (source, end_outage) = (cluster_id(&cli)?, store.refuse_partitions(cluster)?);
        done(&cli, "topic alter lost --unset copy_to_bucket --yes");
        done(&cli, "topic alter gone --unset copy_to_bucket --yes");
        let resumed = || Ok(store.topic(&cli, "gone")?.is_copied());
        eventually("the catalog to have the setting", resumed)?;
        run(&cli, "topic delete gone --yes --timeout 4s").exits(PARTIAL);
        eventually("the catalog to have the deletion", || Ok(store.topic(&cli, "gone").is_err()))?;
        cluster.kill(1)?;
        end_outage()?;
        Ok((source, at_ms))
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let restore = |what: &str| run(&cli, &format!("topic restore {what} --from {source}"));
        lacks(&run(&cli, "cluster restore --consistent --dry-run"), "copy_to_bucket=false");
        lacks(&restore("lost --latest"), "first upload was not complete");
        lacks(&restore("gone"), "its last records");
        restore(&format!("later --at {at_ms}")).exits(0);
        assert_holds(&cli, "later", 0..10);
        restore("caught-up").exits(0);
        assert_holds(&cli, "caught-up", 0..10);
        Ok(())
    })
}

#[test]
fn a_restore_reports_a_time_whose_topics_the_catalog_has_missed() -> Result<()> {
    let store = Store::new()?;
    let (source, [before_ms, during_ms, after_ms]) = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create kept");
        let (before_ms, source) = (moment(&cli)?, cluster_id(&cli)?);
        let end_outage = refuse(&store.dir.path().join(&source).join("catalog"), cluster)?;
        done(&cli, "topic create unseen");
        let age = || cluster.broker(1)?.metric("tidemark_bucket_cut_lag_seconds");
        eventually("an old cut", || Ok(age()? > Some(11.0)))?;
        let during_ms = UNIX_EPOCH.elapsed()?.as_millis();
        done(&cli, "topic delete unseen --yes");
        cluster.pause(1)?;
        end_outage()?;
        cluster.resume(1)?;
        Ok((source, [before_ms, during_ms, moment(&cli)?]))
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let restore = format!("cluster restore {source} --dry-run --at");
        run(&cli, &format!("{restore} {during_ms}")).exits(4).says(&["--consistent", "--latest"]);
        let all = |at_ms| run(&cli, &format!("{restore} {at_ms} --latest"));
        for at_ms in [during_ms, before_ms - 3_600_000] {
            lacks(&all(at_ms), "whole topics");
        }
        all(before_ms).exits(0);
        all(after_ms).exits(0);
        let one =
            |name| run(&cli, &format!("topic restore {name} --from {source} --at {during_ms}"));
        one("kept").exits(0);
        one("unseen").says(&["has no topic"]);
        Ok(())
    })
}

/// Otherwise a restore to a later time could not tell it from one whose backup has stalled.
#[test]
fn an_idle_cluster_stores_cuts() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        let (at_ms, source) = (i64::try_from(moment(&cli)?)?, cluster_id(&cli)?);
        eventually("a cut without a change", || {
            let dir = store.dir.path().join(&source).join("consistent-cuts");
            let newest = files(&dir, Some("json"))?.pop().context("no cut")?;
            Ok(ConsistentCut::decode("cut", &fs::read(newest)?)?.at_ms > at_ms + 1_000)
        })
    })
}

/// An earlier leader has dated the commits an hour too late.
#[test]
fn a_restore_without_a_time_depends_on_no_clock() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..20);
        done(&cli, "consume orders --group billing -n 15");
        sync(&cli);
        let dirs = store.partitions(&cli, "__groups")?;
        cluster.kill(1)?;
        for dir in dirs {
            let newest =
                files(&dir.join("manifests"), Some("json"))?.pop().context("no manifest")?;
            let mut manifest = Manifest::decode("manifest", &fs::read(&newest)?)?;
            let marks = manifest.entries.iter_mut().flat_map(|entry| &mut entry.marks);
            marks.for_each(|mark| mark.until_ms += 3_600_000);
            fs::write(newest, manifest.encode())?;
        }
        cluster.start_all()?;
        sync(&cluster.cli());
        cluster.kill(1)
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "cluster restore --latest --yes");
        assert_eq!(done(&cli, "consume orders --group billing -n 1 -f %o").text(), "15");
        Ok(())
    })
}

#[test]
fn a_restore_reports_an_end_among_records_from_before_their_backup() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create other");
        done(&cli, "topic create orders --set copy_to_bucket=false");
        produce(&cli, "orders", 0..10);
        let (at_ms, end_outage) = (moment(&cli)?, store.refuse_partitions(cluster)?);
        done(&cli, "topic alter orders --unset copy_to_bucket --yes");
        let resumed = || Ok(store.topic(&cli, "orders")?.is_copied());
        eventually("the catalog to have the setting", resumed)?;
        let copied_ms = UNIX_EPOCH.elapsed()?.as_millis();
        let backdated = json!({"value": "", "timestamp_ms": at_ms}).to_string();
        cli.pipe(&["produce", "orders", "--json"], backdated.as_bytes()).exits(0);
        // The next leader cannot tell that record from the first ten.
        cluster.kill(1)?;
        end_outage()?;
        cluster.start_all()?;
        let later_ms = moment(&cli)?;
        let restore =
            |at_ms| run(&cli, &format!("topic restore orders --at {at_ms} --as t{at_ms}"));
        // The cut before that time has left the topic out, and a restore has its settings.
        lacks(&restore(copied_ms), "copy_to_bucket=false");
        restore(later_ms).exits(0);
        Ok(())
    })
}

#[track_caller]
fn lacks(restore: &CommandResult, words: &str) {
    assert!(restore.exits(PARTIAL).text().contains(words), "{}", restore.describe());
}
