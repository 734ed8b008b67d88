//! The runbooks for corrupt logs and for backups.

use std::fs;

use anyhow::Result;
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    rigs::bucket::{
        DEGRADED, FIRST_SEGMENT, Store, TIERED, assert_holds, await_problem, cluster_id, done,
        has_first_segment, produce, run, sync,
    },
    wait::eventually,
};

use super::{
    applications::with_hanging_transaction,
    brokers::{await_listed, orders_on},
    damage,
    page::{Page, follow},
};

fn trim_a_range_that_no_replica_has(page: &mut Page) -> Result<()> {
    cluster::with(ClusterConfig::nodes(3).flag("scrub-interval", "200ms"), |cluster| {
        let cli = &orders_on(cluster, &[1, 2, 3])?;
        produce(cli, "orders", 10..1_200);
        produce(cli, "orders", 1_200..1_300);
        for node in cluster.ids() {
            damage(&cluster.files(node)?.join(FIRST_SEGMENT))?;
        }
        eventually("the report", || {
            let health = page.run(cli, "cluster health", "-o json");
            Ok(health.text().contains("no replica has an intact copy"))
        })?;
        page.confirm(cli, "topic trim orders --partition 0 --before 1200");
        done(cli, "cluster health --wait 1m");
        assert_holds(cli, "orders", 1_200..1_300);
        Ok(())
    })
}

fn elect_a_replica_that_lacks_records(page: &mut Page) -> Result<()> {
    cluster::with(ClusterConfig::apart(1, 2), |cluster| {
        let cli = &orders_on(cluster, &[2, 3])?;
        done(cli, "topic alter orders --set min_insync_replicas=1 --yes");
        cluster.terminate(3)?;
        produce(cli, "orders", 10..100);
        cluster.terminate(2)?;
        let segment =
            fs::File::options().write(true).open(cluster.files(2)?.join(FIRST_SEGMENT))?;
        segment.set_len(0)?;
        cluster.start_all()?;
        await_listed(cli, "--offline")?;
        page.done(cli, "partition elect orders/0 --unclean --dry-run");
        page.confirm(cli, "partition elect orders/0 --unclean");
        assert_holds(cli, "orders", 0..10);
        Ok(())
    })
}

#[test]
fn corrupt_records_and_an_undecidable_transaction_are_given_up() -> Result<()> {
    follow("data-damaged.md", |page| {
        trim_a_range_that_no_replica_has(page)?;
        elect_a_replica_that_lacks_records(page)?;
        with_hanging_transaction(|cli| {
            let hanging = page.run(cli, "txn hanging --open-for 1s", "-o json").json();
            page.replace("1000", &hanging["transactions"][0]["producer_id"].to_string());
            page.confirm(cli, "txn hanging --producer 1000 --abort");
            Ok(())
        })
    })
}

/// `bucket::recovery` runs the two trims in the state that needs them, as `cluster health` gives them.
#[test]
fn a_backup_is_checked_and_begun_again() -> Result<()> {
    let store = Store::new()?;
    follow("backup-behind.md", |page| {
        page.replace("URL", &store.url);
        store.with(1, |cluster| {
            let cli = &orders_on(cluster, &[1])?;
            produce(cli, "orders", 10..5_010);
            page.done(cli, "bucket check URL");
            page.done(cli, "bucket status --sync");
            page.done(cli, "bucket status");
            page.done(cli, "topic restore orders --as saved");
            assert_holds(cli, "saved", 0..5_010);

            page.confirm(cli, "topic alter orders --set copy_to_bucket=false");
            // The page waits a minute for the brokers to notice.
            sync(cli);
            page.done(cli, "topic alter orders --unset copy_to_bucket");
            page.done(cli, "bucket status --sync");
            page.confirm(cli, "topic trim orders --partition 0 --before 0 --keep-offloaded");
            assert_holds(cli, "orders", 0..5_010);
            page.confirm(cli, "topic trim orders --partition 0 --before 5000");
            assert_holds(cli, "orders", 5_000..5_010);
            Ok(())
        })
    })
}

#[test]
fn the_records_of_a_corrupt_object_are_given_up() -> Result<()> {
    let store = Store::new()?;
    follow("backup-damaged.md", |page| {
        page.replace("s3://acme/tidemark", &store.url);
        page.replace("URL", &store.url);
        page.replace("81920", "3000");
        let config = store.nodes(1).flag("retention-interval", "200ms");
        let original = cluster::with(config, |cluster| {
            let cli = &cluster.cli();
            done(cli, &format!("topic create orders -s segment_bytes=1MiB {TIERED}"));
            produce(cli, "orders", 0..3_000);
            sync(cli);
            eventually("the offload", || Ok(!has_first_segment(cluster, 1)?))?;
            for object in store.objects(cli, "orders")? {
                if object.to_string_lossy().contains("/00000000000000000000-") {
                    damage(&object)?;
                }
            }

            run(cli, "consume orders -e").exits(1);
            await_problem(cli, "no disk has these records")?;
            page.run(cli, "bucket status", "").exits(DEGRADED);
            page.run(cli, "bucket verify s3://acme/tidemark --deep", "").exits(1);
            produce(cli, "orders", 3_000..3_010);
            page.confirm(cli, "topic trim orders --partition 0 --before 81920");
            page.done(cli, "bucket status --sync");
            page.done(cli, "bucket verify URL --deep");
            cluster_id(cli)
        })?;
        page.replace("TOPIC", "orders");
        page.replace("CLUSTER_ID", &original);
        store.with(1, |cluster| {
            page.done(&cluster.cli(), "topic restore TOPIC --from CLUSTER_ID");
            assert_holds(&cluster.cli(), "orders", 3_000..3_010);
            Ok(())
        })
    })
}
