//! Objects that the bucket has lost or corrupted: brokers find and replace them, and a restore
//! reports what is missing.

use std::{fs, path::Path};

use anyhow::Result;
use tidemark_protocol::{
    batch::{BatchBuilder, Compression},
    ids::REGISTRY_TOPIC,
};
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig},
    raw::{self, Raw},
    rigs::bucket::{
        DEGRADED, PARTIAL, Store, TIERED, assert_holds, await_problem, cluster_id, done, files,
        has_first_segment, moment, produce, run, sync,
    },
    wait::eventually,
};

use super::tiering::await_offloaded;

/// Flips one bit of a file. A second call flips it back.
fn flip(path: &Path) -> Result<()> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(fs::write(path, bytes)?)
}

/// These cases share a cluster, because sweeps and verification run only every 10 s.
#[test]
fn housekeeping_repairs_the_backup_and_reports_what_it_no_longer_has() -> Result<()> {
    let store = Store::new()?;
    let config = store.nodes(1).flag("scrub-interval", "1s").flag("bucket-keep-deleted", "0");
    cluster::with(config.flag("retention-interval", "200ms"), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create lost corrupt trimmed");
        for topic in ["lost", "corrupt", "trimmed"] {
            produce(&cli, topic, 0..100);
        }
        let before_ms = moment(&cli)?;
        done(&cli, "topic trim trimmed --before 90 --yes");
        let (lost, corrupt) = (store.objects(&cli, "lost")?, store.objects(&cli, "corrupt")?);
        // Otherwise the broker could repair both before they are verified.
        cluster.pause(1)?;
        lost.iter().try_for_each(fs::remove_file)?;
        corrupt.iter().try_for_each(|path| flip(path))?;
        let verify = format!("bucket verify {} --deep", store.url);
        run(&cli, &verify).exits(1);
        cluster.resume(1)?;

        offload_replaces_lost_objects_first(cluster, &store)?;
        a_corrupt_offloaded_object_is_a_health_problem(cluster, &store)?;
        eventually("an intact backup", || Ok(run(&cli, &verify).is_done()))?;
        assert!(cluster.broker(1)?.metric("tidemark_bucket_repaired_objects_total")? >= Some(3.0));
        eventually("no problem", || Ok(run(&cli, "bucket status").is_done()))?;

        let restore = format!("topic restore trimmed --at {before_ms} --as before -o json");
        eventually("the trimmed records to expire", || {
            let is_complete = run(&cli, &restore).is_done();
            Ok(!(is_complete && done(&cli, "topic delete before --yes").is_done()))
        })?;
        let report = run(&cli, &restore).exits(PARTIAL).json();
        assert!(report["shortfalls"].to_string().contains("bucket_keep_deleted"), "{report}");
        assert_holds(&cli, "before", 90..100);
        Ok(())
    })
}

fn offload_replaces_lost_objects_first(cluster: &Cluster, store: &Store) -> Result<()> {
    let cli = cluster.cli();
    done(&cli, "topic create orders -s segment_bytes=1MiB");
    // Each object is smaller than the one before, so they are not merged.
    for offsets in [0..2_200, 2_200..2_700, 2_700..2_900, 2_900..2_980, 2_980..3_000] {
        produce(&cli, "orders", offsets);
        sync(&cli);
    }
    store.objects(&cli, "orders")?.iter().try_for_each(fs::remove_file)?;
    done(&cli, &format!("topic alter orders {TIERED} --yes"));
    await_offloaded(cluster)?;
    // The objects of records that are still on the disk may not have been replaced yet. For the others,
    // it would be too late now.
    sync(&cli);
    let read = done(&cli, &format!("consume orders --from {} -f %o,", store.url));
    assert_eq!(read.text().matches(',').count(), 3_000);
    Ok(())
}

fn a_corrupt_offloaded_object_is_a_health_problem(cluster: &Cluster, store: &Store) -> Result<()> {
    let cli = cluster.cli();
    let first = store.objects(&cli, "orders")?.into_iter();
    let first: Vec<_> =
        first.filter(|it| it.to_string_lossy().contains("/00000000000000000000-")).collect();
    first.iter().try_for_each(|path| flip(path))?;
    run(&cli, "consume orders -e").exits(1).says(&["in the bucket is corrupt"]);
    await_problem(&cli, "no disk has these records")?;
    let health = run(&cli, "cluster health -o json").exits(DEGRADED).json();
    assert!(health["problems"].to_string().contains("orders/0"), "{health}");
    let unreadable = "broker 1: orders/0: consumers cannot read";
    assert!(health["problems"].to_string().contains(unreadable), "{health}");
    for series in ["tidemark_bucket_damaged_objects", "tidemark_checksum_failures_total"] {
        let metrics =
            tidemark_tests::http::get(cluster.addresses(1)?.http_listen, "/metrics")?.body;
        assert!(
            metrics.lines().any(|it| it.starts_with(series) && !it.ends_with(" 0")),
            "{series}"
        );
    }
    first.iter().try_for_each(|path| flip(path))?;
    eventually("the records", || Ok(run(&cli, "consume orders -n 1").is_done()))?;
    assert_holds(&cli, "orders", 0..3_000);
    Ok(())
}

#[test]
fn a_restore_lists_all_that_is_damaged_and_restores_the_rest() -> Result<()> {
    let store = Store::new()?;
    let cli = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create bare garbled hollow intact");
        for topic in ["bare", "garbled", "hollow", "intact"] {
            produce(&cli, topic, 0..10);
        }
        done(&cli, "consume intact --group billing -n 4");
        cli.pipe(&["schema", "register", "counts", "-", "--type", "avro"], br#""long""#).exits(0);
        done(&cli, "quota set --user shop --produce 1MiB");
        sync(&cli);
        let manifests =
            |topic| Ok::<_, anyhow::Error>(store.partitions(&cli, topic)?[0].join("manifests"));
        let (bare, garbled) = (manifests("bare")?, manifests("garbled")?);
        let hollow = store.objects(&cli, "hollow")?;
        let internal = [store.objects(&cli, "__groups")?, store.objects(&cli, REGISTRY_TOPIC)?];
        cluster.kill(1)?;
        fs::remove_dir_all(bare)?;
        hollow.iter().try_for_each(fs::remove_file)?;
        let corrupt = files(&garbled, Some("json"))?.into_iter().chain(internal.concat());
        corrupt.into_iter().try_for_each(|path| flip(&path))?;
        Ok(cli)
    })?;
    let verified = run(&cli, &format!("bucket verify {} -o json", store.url)).exits(1).json();
    for topic in ["bare", "garbled", "hollow"] {
        assert!(verified.to_string().contains(topic), "{verified}");
    }
    store.with(1, |cluster| {
        let cli = cluster.cli();
        // A repeated restore must not look like a success.
        for _ in 0..2 {
            let report = run(&cli, "cluster restore --yes -o json").exits(PARTIAL).json();
            for lacking in ["bare/0", "garbled/0", "hollow/0", "group", "schema"] {
                assert!(report["shortfalls"].to_string().contains(lacking), "{lacking}: {report}");
            }
        }
        assert_holds(&cli, "intact", 0..10);
        assert!(done(&cli, "quota list").text().contains("shop"));
        Ok(())
    })
}

#[test]
fn a_dry_run_reports_missing_objects_of_groups() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        done(&cli, "consume orders --group billing -n 4");
        sync(&cli);
        let objects = store.objects(&cli, "__groups")?;
        cluster.kill(1)?;
        Ok(objects.iter().try_for_each(fs::remove_file)?)
    })?;
    store.with(1, |cluster| {
        let [planned, restored] = ["--dry-run", "--yes"].map(|mode| {
            run(&cluster.cli(), &format!("cluster restore {mode} -o json")).exits(PARTIAL).json()
        });
        assert!(planned["shortfalls"].to_string().contains("groups may lack"), "{planned}");
        assert_eq!(planned["shortfalls"], restored["shortfalls"]);
        Ok(())
    })
}

#[test]
fn a_restore_waits_for_its_downloads_and_reports_one_that_meets_a_corrupt_object() -> Result<()> {
    let store = Store::new()?;
    let corrupt = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create corrupt intact -s cleanup_policy=compact");
        for topic in ["corrupt", "intact"] {
            cli.pipe(&["produce", topic, "--key", "k", "--quiet"], b"v\n").exits(0);
        }
        sync(&cli);
        store.objects(&cli, "corrupt")
    })?;
    corrupt.iter().try_for_each(|path| flip(path))?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        for _ in 0..2 {
            let report = run(&cli, "cluster restore --yes -o json").exits(PARTIAL).json();
            let shortfalls = report["shortfalls"].to_string();
            assert!(shortfalls.contains("corrupt/0") && !shortfalls.contains("intact"), "{report}");
        }
        assert!(!run(&cli, "topic trim corrupt --before 1 --yes").is_done());
        run(&cli, "consume corrupt -e").exits(1).says(&["put the object back"]);
        corrupt.iter().try_for_each(|path| flip(path))?;
        eventually("the download", || Ok(run(&cli, "cluster restore --yes").is_done()))?;
        assert_eq!(done(&cli, "consume corrupt -e").text(), "v\n");
        Ok(())
    })
}

/// With the default `bucket_lag`, only the sync makes a broker check the bucket.
#[test]
fn a_sync_replaces_what_the_bucket_has_lost_before_it_succeeds() -> Result<()> {
    let store = Store::new()?;
    cluster::with(ClusterConfig::nodes(1).flag("bucket-url", &store.url), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        let backup = store.dir.path().join(cluster_id(&cli)?);
        sync(&cli);
        for lost in ["topics", "catalog", "consistent-cuts", ""] {
            // A directory cannot be removed while the broker writes to it.
            cluster.pause(1)?;
            fs::remove_dir_all(backup.join(lost))?;
            cluster.resume(1)?;
            if lost.is_empty() {
                // An emptied bucket looks like a directory that is not mounted, so the operator decides.
                assert!(!run(&cli, "bucket status --sync --timeout 2s").is_done());
                await_problem(&cli, "bucket-in-use")?;
                fs::remove_file(cluster.files(1)?.join("bucket-in-use"))?;
            }
            sync(&cli);
            done(&cli, &format!("bucket verify {} --deep", store.url));
            let read = done(&cli, &format!("consume orders --from {} -f %o,", store.url));
            assert_eq!(read.text().matches(',').count(), 10, "without {lost:?}");
        }
        Ok(())
    })
}

#[test]
fn a_backup_without_its_newest_catalog_is_not_cleaned() -> Result<()> {
    let store = Store::new()?;
    let (cli, id) = store.with(1, |cluster| {
        let cli = cluster.cli();
        sync(&cli);
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        sync(&cli);
        let id = cluster_id(&cli)?;
        Ok((cli, id))
    })?;
    let catalogs = files(&store.dir.path().join(&id).join("catalog"), Some("json"))?;
    catalogs.last().map(|newest| flip(newest)).transpose()?;
    let refused = run(&cli, &format!("bucket clean {}/{id} --yes", store.url));
    refused.exits(4).says(&["catalog", "nothing was deleted"]);
    Ok(())
}

#[test]
fn an_object_that_ends_inside_a_merged_batch_is_replaced_beside_offloaded_records() -> Result<()> {
    let store = Store::new()?;
    let config = ClusterConfig::nodes(1).flag("bucket-url", &store.url).flag("bucket-lag", "20s");
    cluster::with(config.flag("retention-interval", "100ms"), |cluster| {
        let (cli, mut connection) = (cluster.cli(), Raw::open(cluster.broker(1)?)?);
        let settings = [("segment_bytes", "1MiB"), ("min_cleanable_dirty_ratio", "0.01")];
        let partition = connection.create_topic("orders", 1, &settings)?[0];
        // Until its backup has begun, a leader uploads each record at once.
        sync(&cli);
        // Compaction does not merge the last batch of an idempotent producer.
        let mut write = |key: &str, kilobytes: usize| {
            let mut builder = BatchBuilder::new(Compression::None);
            let value = vec![b'x'; kilobytes * 1_000];
            builder.push(raw::TIMESTAMP_MS, Some(key.as_bytes()), Some(&value), &[]);
            connection.produce(partition, &builder.build()?)??;
            anyhow::Ok(())
        };
        // Each list is one upload. The second is too large for a later upload to include it again.
        let uploads: [&[_]; 5] = [
            &[("a", 900), ("b", 900), ("c", 900)],
            &[("d", 800), ("old-1", 1)],
            &[("old-2", 1)],
            &[("old-1", 1), ("old-2", 1), ("e", 600)],
            &[("f", 500)],
        ];
        for records in uploads {
            records.iter().try_for_each(|(key, kilobytes)| write(key, *kilobytes))?;
            sync(&cli);
        }
        let offsets =
            |flags: &str| done(&cli, &format!("consume orders -e -f %o,{flags}")).text().to_owned();
        done(&cli, "topic alter orders -s cleanup_policy=compact --yes");
        eventually("a compaction", || Ok(offsets("") == "0,1,2,3,6,7,8,9,"))?;
        let tiered = "-s remote.storage.enable=true -s local.retention.bytes=1800000";
        done(&cli, &format!("topic alter orders -s cleanup_policy=delete {tiered} --yes"));
        eventually("the first segment gone", || {
            sync(&cli);
            Ok(!has_first_segment(cluster, 1)?)
        })?;

        let mut second = store.objects(&cli, "orders")?;
        second.retain(|path| path.to_string_lossy().contains(&format!("/{:020}-", 3)));
        assert_eq!(second.len(), 1);
        fs::remove_file(&second[0])?;
        sync(&cli);
        done(&cli, &format!("bucket verify {} --deep", store.url));
        // The next object still has offset 5, which the disk has merged with offset 4.
        assert_eq!(offsets(&format!(" --from {}", store.url)), "0,1,2,3,5,6,7,8,9,");
        done(&cli, "topic restore orders --as restored");
        assert_eq!(done(&cli, "consume restored -e -f %o,").text(), "0,1,2,3,5,6,7,8,9,");
        Ok(())
    })
}
