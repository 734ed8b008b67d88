//! Records that are only in the bucket.

use std::fs;

use anyhow::Result;
use tidemark_protocol::batch::with_producer;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    raw::{self, Raw},
    rigs::{
        bucket::{
            FIRST_SEGMENT, Store, assert_holds, await_problem, cluster_id, done, has_first_segment,
            produce, records, run, sync,
        },
        monitoring::assert_exposed,
    },
    wait::eventually,
};

/// These records take about 20 MB, which is more than two objects.
const COUNT: u64 = 20_000;

fn create_with_local_retention(cli: &Cli, replicas: &str) {
    let settings = ["--set", "segment_bytes=1MiB", "--set", "local.retention.bytes=1"];
    cli.done(&[&["topic", "create", "orders", "-r", replicas], &settings[..]].concat());
}

fn enable(cli: &Cli) {
    cli.done(&["topic", "alter", "orders", "--set", "remote.storage.enable=true"]);
}

pub(super) fn await_offloaded(cluster: &Cluster) -> Result<()> {
    cluster.ids().into_iter().try_for_each(|node| {
        eventually("the first segment gone", || Ok(!has_first_segment(cluster, node)?))
    })
}

#[test]
fn a_limit_on_size_that_deletes_offloaded_or_restored_records_needs_consent() -> Result<()> {
    Store::new()?.with(1, |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "1");
        enable(&cli);
        produce(&cli, "orders", 0..COUNT);
        sync(&cli);
        done(&cli, "topic restore orders --as restored --latest");
        for topic in ["orders", "restored"] {
            eventually("a disk with little of the topic", || {
                let described = done(&cli, &format!("topic describe {topic} -o json")).json();
                let size_bytes = described["topics"][0]["size_bytes"].as_u64();
                Ok(size_bytes.is_some_and(|bytes| bytes < 12 << 20))
            })?;
            assert_holds(&cli, topic, 0..COUNT);
            run(&cli, &format!("topic alter {topic} --set retention_bytes=16MiB")).exits(4);
            done(&cli, &format!("topic alter {topic} --set retention_bytes=1GiB"));
            let deletion = done(&cli, &format!("topic delete {topic} --dry-run -o json")).json();
            assert!(
                deletion["topics"][0]["size_bytes"].as_u64() >= Some(COUNT * 999),
                "{deletion}"
            );
        }
        Ok(())
    })
}

#[test]
fn offloaded_records_are_read_from_any_leader_and_a_new_replica_skips_them() -> Result<()> {
    Store::new()?.with(3, |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "3");
        enable(&cli);
        produce(&cli, "orders", 0..COUNT);
        await_offloaded(cluster)?;
        assert_holds(&cli, "orders", 0..COUNT);

        let lost = cluster.await_leader("orders", 0, None)?;
        cluster.kill(lost)?;
        cluster.wipe(lost)?;
        cluster.start_all()?;
        cluster.await_in_sync("orders")?;
        cli.done(&["partition", "transfer-leader", "orders/0", "--to", &lost.to_string()]);
        assert!(!has_first_segment(cluster, lost)?);
        assert_holds(&cli, "orders", 0..COUNT);

        let disable = ["topic", "alter", "orders", "--set", "remote.storage.enable=false"];
        cli.run(&disable).exits(2).says(&["only in the bucket", "topic trim"]);
        cli.done(&["topic", "trim", "orders", "--before", "1000", "--yes"]);
        cluster.kill(lost)?;
        cluster.await_leader("orders", 0, Some(lost))?;
        assert_holds(&cli, "orders", 1000..COUNT);
        cli.done(&["topic", "trim", "orders", "--before", "end", "--yes"]);
        eventually("tiering disabled", || Ok(cli.run(&disable).is_done()))
    })
}

#[test]
fn a_new_replica_recognizes_the_retry_of_an_offloaded_batch() -> Result<()> {
    Store::new()?.with(3, |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "3");
        enable(&cli);
        let topic =
            cluster.ask(async |admin| Ok(admin.describe_topic("orders").await?.topic.id))?;
        let batch = with_producer(&raw::batch(&[b"once"]), 7, 0, 0);
        let send = |cluster: &Cluster, node| {
            eventually("the batch acknowledged at its first offset", || {
                let outcome =
                    Raw::open(cluster.broker(node)?)?.produce((topic, 0).into(), &batch)?;
                let Ok(receipt) = outcome else { return Ok(false) };
                assert_eq!(receipt.base_offset, 0, "node {node} has stored the batch again");
                Ok(true)
            })
        };
        let lost = cluster.await_leader("orders", 0, None)?;
        send(cluster, lost)?;
        produce(&cli, "orders", 0..COUNT);
        await_offloaded(cluster)?;

        cluster.kill(lost)?;
        cluster.wipe(lost)?;
        cluster.await_leader("orders", 0, Some(lost))?;
        cluster.start_all()?;
        cluster.await_in_sync("orders")?;
        cli.done(&["partition", "transfer-leader", "orders/0", "--to", &lost.to_string()]);
        send(cluster, lost)
    })
}

#[test]
fn a_replica_that_has_lost_its_producer_state_gets_it_from_the_bucket() -> Result<()> {
    let store = Store::new()?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "1");
        enable(&cli);
        let topic =
            cluster.ask(async |admin| Ok(admin.describe_topic("orders").await?.topic.id))?;
        let batch = with_producer(&raw::batch(&[b"once"]), 7, 0, 0);
        let send = |cluster: &Cluster| {
            let outcome = Raw::open(cluster.broker(1)?)?.produce((topic, 0).into(), &batch)?;
            anyhow::Ok(outcome.map(|receipt| receipt.base_offset))
        };
        eventually("the first append", || Ok(send(cluster)? == Ok(0)))?;
        produce(&cli, "orders", 0..COUNT);
        await_offloaded(cluster)?;
        let backup = store.partitions(&cli, "orders")?.remove(0);
        let away = backup.with_extension("away");
        cluster.kill(1)?;
        fs::write(cluster.files(1)?.join("topics/orders/0/summary"), "rotten")?;
        fs::rename(&backup, &away)?;
        cluster.start_all()?;
        eventually("a refusal while the store lacks the partition", || {
            let failure = send(cluster)?.expect_err("the batch must wait for the bucket");
            Ok(failure.message.contains("loading the producers"))
        })?;
        fs::rename(&away, &backup)?;
        eventually("a response", || Ok(send(cluster)?.is_ok()))?;
        assert_eq!(send(cluster)?, Ok(0));
        Ok(())
    })
}

/// With this `bucket_lag`, the trim would reach the manifest only seconds after the offload.
#[test]
fn a_trim_just_before_the_first_offload_survives_a_crash() -> Result<()> {
    let store = Store::new()?;
    let config = ClusterConfig::nodes(1).flag("bucket-url", &store.url).flag("bucket-lag", "40s");
    cluster::with(config, |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "1");
        produce(&cli, "orders", 0..COUNT);
        sync(&cli);
        cli.done(&["topic", "trim", "orders", "--before", "10", "--yes"]);
        enable(&cli);
        await_offloaded(cluster)?;
        cluster.kill(1)?;
        cluster.start_all()?;
        assert_holds(&cli, "orders", 10..COUNT);
        Ok(())
    })
}

#[test]
fn a_leader_without_the_bucket_refuses_to_trim_offloaded_records() -> Result<()> {
    Store::new()?.with(1, |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "1");
        enable(&cli);
        produce(&cli, "orders", 0..COUNT);
        await_offloaded(cluster)?;
        cluster.terminate(1)?;
        cluster.set_flag(1, "bucket-url", "")?;
        cluster.start_all()?;
        let trim = run(&cli, "topic trim orders --before 10 --yes");
        assert!(!trim.is_done(), "{}", trim.text());
        trim.says(&["bucket_url"]);
        assert_eq!(trim.text(), "", "it cannot know a log start");
        assert!(run(&cli, "topic describe orders").text().contains("has no `bucket_url`"));
        Ok(())
    })
}

/// Node 2 drops a value and its tombstone. Node 1 has both, and offloads only the value.
#[test]
fn a_deleted_key_stays_deleted_on_every_leader_when_a_compacted_topic_is_tiered() -> Result<()> {
    Store::new()?.with(3, |cluster| {
        let cli = cluster.cli();
        let write = |text: &str| {
            cli.pipe(&["produce", "orders", "-K", "=", "--tombstones"], text.as_bytes()).exits(0);
        };
        let fill = |keys| write(&records(keys).replace('\n', "=x\n"));
        let values = || done(&cli, "consume orders -e -k gone -Z --timeout 3m").text().to_owned();
        let lead = |node| done(&cli, &format!("partition transfer-leader orders/0 --to {node}"));
        let restart_first = |cluster: &mut Cluster, interval| {
            cluster.terminate(1)?;
            cluster.set_flag(1, "retention-interval", interval)?;
            cluster.start_all()?;
            cluster.await_in_sync("orders")
        };
        done(
            &cli,
            "topic create orders -r 3 -s segment_bytes=1MiB -s min_cleanable_dirty_ratio=0.01",
        );
        restart_first(cluster, "1h")?;
        lead(2);
        write("gone=value\n");
        // The second object is too large to be merged with the first.
        fill(0..7_000);
        sync(&cli);
        fill(7_000..7_100);
        write("gone=\n");
        fill(7_100..10_000);
        sync(&cli);
        done(&cli, "topic alter orders -s cleanup_policy=compact -s delete_retention_ms=1 --yes");
        eventually("the tombstone dropped", || Ok(values().is_empty()))?;
        done(&cli, "topic alter orders -s cleanup_policy=delete --yes");
        restart_first(cluster, "200ms")?;
        lead(1);

        // This limit is reached between the value and its tombstone.
        done(
            &cli,
            "topic alter orders -s remote.storage.enable=true -s local.retention.bytes=2MiB",
        );
        eventually("the first segment gone", || Ok(!has_first_segment(cluster, 1)?))?;
        for node in [1, 2] {
            lead(node);
            assert_eq!(values(), "value\nNULL\n", "from node {node}");
        }
        Ok(())
    })
}

#[test]
fn local_retention_from_before_the_bucket_drops_nothing_without_consent() -> Result<()> {
    let store = Store::new()?;
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "1");
        produce(&cli, "orders", 0..COUNT);
        cluster.terminate(1)?;
        cluster.set_flag(1, "bucket-url", &store.url)?;
        cluster.set_flag(1, "bucket-lag", "200ms")?;
        cluster.start_all()?;
        sync(&cli);
        // A second topic shows that retention has been applied since the copy.
        let tiered =
            ["remote.storage.enable=true", "local.retention.bytes=1", "segment_bytes=1MiB"];
        cli.done(&["topic", "create", "other", "-s", tiered[0], "-s", tiered[1], "-s", tiered[2]]);
        produce(&cli, "other", 0..COUNT);
        let other = cluster.files(1)?.join(FIRST_SEGMENT.replace("orders", "other"));
        eventually("the other topic offloaded", || Ok(!fs::exists(&other)?))?;
        assert!(has_first_segment(cluster, 1)?);

        enable(&cli);
        await_offloaded(cluster)?;
        assert_holds(&cli, "orders", 0..COUNT);
        assert_exposed(cluster, "tidemark_bucket_")
    })
}

#[test]
fn the_wrong_bucket_is_reported_and_offloaded_records_return_with_the_right_one() -> Result<()> {
    let (store, wrong) = (Store::new()?, Store::new()?);
    store.with(1, |cluster| {
        let cli = cluster.cli();
        create_with_local_retention(&cli, "1");
        enable(&cli);
        produce(&cli, "orders", 0..COUNT);
        await_offloaded(cluster)?;
        let mut restart = |url: &str| {
            cluster.terminate(1)?;
            cluster.set_flag(1, "bucket-url", url)?;
            cluster.start_all()
        };

        restart(&wrong.url)?;
        eventually("the problem in the status", || {
            Ok(cli.run(&["bucket", "status"]).text().contains("correct `bucket_url`"))
        })?;
        produce(&cli, "orders", COUNT..COUNT + 10);
        let read = cli.run(&["consume", "orders", "-n", "1", "--timeout", "2s"]);
        assert!(!read.is_done(), "skipped the offloaded records: {}", read.text());
        // Local records need no manifest.
        let (first, local) = (COUNT.to_string(), records(COUNT..COUNT + 10));
        for (from, expected) in
            [(["--offset", &first], &*local), (["--last", "10"], &local), (["--offset", "end"], "")]
        {
            assert_eq!(cli.done(&["consume", "orders", "-e", from[0], from[1]]).text(), expected);
        }

        restart(&store.url)?;
        assert_holds(&cli, "orders", 0..COUNT + 10);
        Ok(())
    })
}

#[test]
fn a_single_broker_offloads_nothing_to_an_empty_store_in_the_place_of_its_bucket() -> Result<()> {
    let (store, away) = (Store::new()?, tempfile::tempdir()?);
    store.with(1, |cluster| {
        let cli = cluster.cli();
        sync(&cli);
        let backup = store.dir.path().join(cluster_id(&cli)?);
        cluster.pause(1)?;
        fs::rename(&backup, away.path().join("backup"))?;
        cluster.resume(1)?;

        create_with_local_retention(&cli, "1");
        enable(&cli);
        produce(&cli, "orders", 0..COUNT);
        await_problem(&cli, "bucket-in-use")?;
        assert!(!run(&cli, "cluster health").is_done());
        cluster.terminate(1)?;
        cluster.start_all()?;
        await_problem(&cli, "bucket-in-use")?;
        assert!(has_first_segment(cluster, 1)?);

        fs::remove_file(cluster.files(1)?.join("bucket-in-use"))?;
        await_offloaded(cluster)?;
        assert_holds(&cli, "orders", 0..COUNT);
        Ok(())
    })
}

#[test]
fn brokers_that_all_restart_with_an_empty_store_offload_nothing_to_it() -> Result<()> {
    let (store, away) = (Store::new()?, tempfile::tempdir()?);
    store.with(3, |cluster| {
        let cli = cluster.cli();
        sync(&cli);
        let backup = store.dir.path().join(cluster_id(&cli)?);
        (1..=3).try_for_each(|node| cluster.kill(node))?;
        fs::rename(&backup, away.path().join("backup"))?;
        cluster.start_all()?;
        create_with_local_retention(&cli, "1");
        enable(&cli);
        produce(&cli, "orders", 0..COUNT);
        for node in 1..=3 {
            await_problem(&cli, &format!("broker {node}: the store lacks"))?;
        }
        assert!(!fs::exists(&backup)?);

        fs::rename(away.path().join("backup"), &backup)?;
        sync(&cli);
        assert_holds(&cli, "orders", 0..COUNT);
        Ok(())
    })
}
