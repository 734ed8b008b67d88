//! A topic that is deleted by mistake, and restored while its applications run.

use std::{fs, path::Path, time::Duration};

use anyhow::Result;
use tidemark_client::{Client, ProducerConfig, ProducerRecord, TransactionalConfig};
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    rigs::bucket::{PARTIAL, Store, assert_holds, cluster_id, done, produce, records, run, sync},
    wait::eventually,
};
use tokio::runtime::Runtime;

const CONFLICT: i32 = 4;

#[test]
fn every_acknowledged_record_returns_although_the_producer_ran_until_the_deletion() -> Result<()> {
    let (store, runtime) = (Store::new()?, Runtime::new()?);
    cluster::with(ClusterConfig::nodes(3).flag("bucket-url", &store.url), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders --partitions 3");
        let client = runtime.block_on(Client::connect(cluster.client_config()))?;
        let producer = runtime.block_on(async { client.producer(ProducerConfig::default()) });
        let (count, acknowledged) = tokio::sync::watch::channel(0_u32);
        runtime.spawn(async move {
            for number in 0.. {
                let record = ProducerRecord::to("orders").key(format!("{number}")).value("order");
                producer.send(record).await?.await?;
                count.send_replace(number + 1);
            }
            anyhow::Ok(())
        });
        eventually("some records", || Ok(*acknowledged.borrow() > 20))?;
        done(&cli, "topic delete orders --yes");
        done(&cli, "topic restore orders --as back");
        let restored = done(&cli, "consume back -e -f %k\n").text().to_owned();
        let lacks = |number: &u32| !restored.lines().any(|key| key == number.to_string());
        assert_eq!((0..*acknowledged.borrow()).find(lacks), None);
        Ok(())
    })
}

#[test]
fn a_deletion_that_cannot_upload_says_so_and_so_does_its_restore() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..5);
        sync(&cli);
        let accept = store.refuse_partitions(cluster)?;
        produce(&cli, "orders", 5..9);
        // Other clients could not be told.
        let refusal = cluster.ask(async |admin| {
            Ok(admin
                .clone()
                .with_timeout(Duration::from_secs(4))
                .delete_topic("orders", None)
                .await
                .err())
        })?;
        assert!(refusal.is_some_and(|it| it.to_string().contains("nothing was deleted")));
        let deletion = run(&cli, "topic delete orders --yes --timeout 4s");
        assert!(deletion.exits(PARTIAL).text().contains("may lack its last records"));
        accept()?;
        assert!(run(&cli, "topic restore orders").exits(PARTIAL).text().contains("upload failed"));
        assert_holds(&cli, "orders", 0..5);
        Ok(())
    })
}

#[test]
fn a_topic_is_not_deleted_while_a_transaction_keeps_records_from_the_bucket() -> Result<()> {
    let (store, runtime) = (Store::new()?, Runtime::new()?);
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        let client = runtime.block_on(Client::connect(cluster.client_config()))?;
        let mut producer =
            runtime.block_on(client.transactional_producer(TransactionalConfig::new("shop")))?;
        producer.begin()?;
        runtime.block_on(async {
            anyhow::Ok(producer.send(ProducerRecord::to("orders").value("first")).await?.await?)
        })?;
        cli.pipe(&["produce", "orders"], b"behind\n").exits(0);
        run(&cli, "topic delete orders --yes --timeout 4s")
            .exits(1)
            .says(&["a transaction is open"]);
        runtime.block_on(producer.commit())?;
        done(&cli, "topic delete orders --yes");
        done(&cli, "topic restore orders");
        assert_eq!(done(&cli, "consume orders -e").text(), "first\nbehind\n");
        Ok(())
    })
}

#[test]
fn a_running_group_stops_the_restore_before_any_change() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders refunds");
        produce(&cli, "orders", 0..10);
        done(&cli, "consume orders --group billing -n 4");
        done(&cli, "topic delete orders --yes");
        let member =
            cli.command(&["consume", "refunds", "--group", "billing", "-n", "1"]).spawn()?;
        eventually("the member", || {
            Ok(done(&cli, "group list -o json").json()["groups"][0]["members"] == 1)
        })?;
        run(&cli, "topic restore orders")
            .exits(CONFLICT)
            .says(&["billing", "nothing was restored"]);
        assert_eq!(done(&cli, "topic list -o name").text(), "refunds\n");
        produce(&cli, "refunds", 0..1);
        assert!(member.wait_with_output()?.status.success());
        done(&cli, "topic restore orders");
        assert_eq!(done(&cli, "consume orders --group billing -e").text(), records(4..10));
        Ok(())
    })
}

#[test]
fn a_topic_that_a_client_has_created_again_is_not_taken_for_the_deleted_one() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        let deleted = done(&cli, "topic delete orders --yes -o json").json();
        let id = deleted["topics"][0]["id"].as_str().expect("a topic has an id");
        done(&cli, "topic create orders");
        run(&cli, "topic restore orders --as back").exits(CONFLICT).says(&[id]);
        produce(&cli, "orders", 0..20);
        done(&cli, "topic delete orders --yes");
        run(&cli, "topic restore orders").exits(CONFLICT).says(&[id]);
        done(&cli, &format!("topic restore {id}"));
        assert_holds(&cli, "orders", 0..10);
        Ok(())
    })
}

#[test]
fn a_deletion_waits_for_a_store_that_is_not_mounted() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        sync(&cli);
        produce(&cli, "orders", 0..10);
        let mount = Path::new(store.url.trim_start_matches("file://").trim_end_matches('/'));
        let away = mount.with_extension("away");
        fs::rename(mount, &away)?;
        fs::create_dir(mount)?;
        let deletion = cli.command(&["topic", "delete", "orders", "--yes"]).spawn()?;
        eventually("the check of the store", || {
            Ok(run(&cli, "bucket status").text().contains("mount the directory"))
        })?;
        fs::remove_dir_all(mount)?;
        fs::rename(&away, mount)?;
        assert!(deletion.wait_with_output()?.status.success());
        done(&cli, "topic restore orders");
        assert_holds(&cli, "orders", 0..10);
        Ok(())
    })
}

#[test]
fn the_offsets_of_a_deleted_topic_are_in_the_bucket_when_the_deletion_returns() -> Result<()> {
    let store = Store::new()?;
    let source = cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        sync(&cli);
        produce(&cli, "orders", 0..10);
        done(&cli, "consume orders --group billing -n 4");
        done(&cli, "topic trim orders --before 2 --yes");
        let (source, id) = (cluster_id(&cli)?, store.topic(&cli, "orders")?.id);
        done(&cli, "topic delete orders --yes");
        cluster.kill(1)?;
        Ok(format!("{id} --from {source}"))
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, &format!("topic restore {source}"));
        assert_holds(&cli, "orders", 2..10);
        assert_eq!(done(&cli, "consume orders --group billing -e").text(), records(4..10));
        Ok(())
    })
}

#[test]
fn a_topic_that_exists_is_uploaded_before_it_is_restored() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        for (end, flags) in [(5, "--as a"), (10, "--as b --latest"), (15, "--as c --consistent")] {
            produce(&cli, "orders", end - 5..end);
            done(&cli, &format!("topic restore orders {flags}"));
            assert_holds(&cli, &flags[5..6], 0..end);
        }
        Ok(())
    })
}
