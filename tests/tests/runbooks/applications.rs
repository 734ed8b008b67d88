//! The runbooks for consumer groups, transactions and their coordinators.

use std::fs;

use anyhow::Result;
use tidemark_client::{Client, ProducerRecord, TransactionalConfig, TransactionalProducer};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    rigs::bucket::{assert_holds, done, records, run},
    wait::eventually,
};
use tokio::runtime::Runtime;

use super::{
    brokers::{await_listed, orders_on},
    page::follow,
};

/// Begins the transaction `bank-1` with the record `open` in `orders`.
fn open_transaction(runtime: &Runtime, cluster: &Cluster) -> Result<TransactionalProducer> {
    runtime.block_on(async {
        let client = Client::connect(cluster.client_config()).await?;
        let config = TransactionalConfig { timeout: TIMEOUT, ..TransactionalConfig::new("bank-1") };
        let mut producer = client.transactional_producer(config).await?;
        producer.begin()?;
        producer.send(ProducerRecord::to("orders").value("open")).await?.await?;
        Ok(producer)
    })
}

/// Runs `test` on a single node that has lost `__transactions` during a transaction in `orders`.
pub(super) fn with_hanging_transaction(test: impl FnOnce(&Cli) -> Result<()>) -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = &orders_on(cluster, &[1])?;
        let runtime = Runtime::new()?;
        let _producer = open_transaction(&runtime, cluster)?;
        cluster.kill(1)?;
        drop(runtime);
        fs::remove_dir_all(cluster.files(1)?.join("topics/__transactions"))?;
        fs::remove_file(cluster.files(1)?.join("checkpoint")).ok();
        cluster.start_all()?;
        eventually("the hanging transaction", || {
            Ok(run(cli, "txn hanging --open-for 1s -o name").text().contains("orders/0"))
        })?;
        test(cli)?;
        assert_eq!(done(cli, "txn hanging --open-for 1ms -o name").text(), "");
        assert_holds(cli, "orders", 0..10);
        Ok(())
    })
}

#[test]
fn an_open_transaction_is_aborted_with_and_without_its_coordinator() -> Result<()> {
    follow("transaction-open.md", |page| {
        cluster::with(ClusterConfig::nodes(3), |cluster| {
            let cli = &orders_on(cluster, &[1, 2, 3])?;
            let runtime = Runtime::new()?;
            let _producer = open_transaction(&runtime, cluster)?;
            assert!(page.done(cli, "txn list").contains("bank-1"));
            assert!(page.done(cli, "txn describe bank-1").contains("orders/0"));
            cluster.await_in_sync("__transactions")?;
            assert!(page.done(cli, "partition list __transactions").contains("__transactions"));
            page.done(cli, "partition transfer-leader __transactions/5 --to 2");
            page.confirm(cli, "txn abort bank-1");
            cli.pipe(&["produce", "orders", "--quiet"], b"behind\n").exits(0);
            assert_eq!(done(cli, "consume orders --offset 10 -n 1").text(), "behind\n");
            Ok(())
        })?;
        with_hanging_transaction(|cli| {
            assert!(!page.done(cli, "txn hanging").contains("orders"), "it is not old enough");
            page.run(cli, "txn hanging --abort", "--open-for 1s --yes").exits(0);
            Ok(())
        })
    })
}

#[test]
fn a_commit_ends_when_its_partition_returns() -> Result<()> {
    follow("transaction-ending.md", |page| {
        cluster::with(ClusterConfig::nodes(3), |cluster| {
            let cli = &orders_on(cluster, &[3])?;
            let runtime = Runtime::new()?;
            let mut producer = open_transaction(&runtime, cluster)?;
            cluster.await_in_sync("__transactions")?;
            cluster.kill(3)?;
            let commit = runtime.spawn(async move { producer.commit().await });
            await_listed(cli, "--offline")?;
            eventually("the decision", || {
                Ok(page.run(cli, "txn list", "").text().contains("commit"))
            })?;
            assert!(page.done(cli, "txn describe bank-1").contains("orders/0"));
            let unavailable = page.done(cli, "partition list --leaderless --under-min-isr");
            assert!(unavailable.contains("orders"), "{unavailable}");

            cluster.start_all()?;
            runtime.block_on(commit)??;
            assert_eq!(done(cli, "consume orders --offset 10 -n 1").text(), "open\n");
            Ok(())
        })
    })
}

/// The coordinators of this test are intact. `groups::coordinators` has those that are not.
#[test]
fn a_group_keeps_its_offsets_when_coordinators_are_inspected_and_moved() -> Result<()> {
    follow("coordinator-broken.md", |page| {
        cluster::with(ClusterConfig::nodes(3), |cluster| {
            let cli = &orders_on(cluster, &[1, 2, 3])?;
            page.run(cli, "group seek", "billing orders --to 7 --yes").exits(0);
            cluster.await_in_sync("__groups")?;
            assert!(page.done(cli, "group list").contains("billing"));
            page.done(cli, "txn list");
            assert!(page.done(cli, "topic describe __groups").contains("__groups"));
            page.done(cli, "partition transfer-leader __groups/5 --to 2");
            assert_eq!(done(cli, "consume orders --group billing -e -f %o,").text(), "7,8,9,");
            Ok(())
        })
    })
}

#[test]
fn a_group_without_members_gains_time_and_is_deleted() -> Result<()> {
    follow("group-behind.md", |page| {
        cluster::with(ClusterConfig::nodes(1), |cluster| {
            let cli = &orders_on(cluster, &[1])?;
            done(cli, "consume orders --group billing -n 3");
            let lag = page.done(cli, "group lag billing");
            assert!(lag.contains("DELETED IN"), "{lag}");
            page.done(cli, "topic alter orders --set retention_ms=14d");
            let described = page.done(cli, "topic describe orders --all");
            assert!(described.contains("retention_ms"), "{described}");
            page.confirm(cli, "group delete billing");
            assert_eq!(done(cli, "group list -o name").text(), "");
            Ok(())
        })
    })
}

#[test]
fn a_stuck_member_is_removed_and_its_record_is_skipped() -> Result<()> {
    follow("member-stuck.md", |page| {
        cluster::with(ClusterConfig::nodes(1), |cluster| {
            let cli = &cluster.cli();
            done(cli, "topic create orders -p 4");
            let to_last_partition = ["produce", "orders", "--partition", "3", "--quiet"];
            cli.pipe(&to_last_partition, records(0..1_200).as_bytes()).exits(0);
            // A static member stays in its group after it has exited.
            done(cli, "consume orders --group billing --instance worker-3 -n 1200");
            cli.pipe(&to_last_partition, b"poison\nnext\n").exits(0);

            assert!(page.done(cli, "group lag billing").contains("orders"));
            assert!(page.done(cli, "group describe billing").contains("worker-3"));
            page.confirm(cli, "group kick billing worker-3");
            assert_eq!(page.done(cli, "consume orders -p 3 --offset 1200:1201"), "poison\n");
            let skip = "group seek billing orders --partition 3 --by +1";
            page.confirm(cli, skip);
            page.confirm(cli, "group undo billing");
            page.confirm(cli, skip);
            assert_eq!(done(cli, "consume orders --group billing -e").text(), "next\n");
            Ok(())
        })
    })
}
