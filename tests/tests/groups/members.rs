//! Members share partitions: they join, leave and crash, and members that keep their partitions
//! read without interruption.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tidemark_client::{GroupConfig, GroupError, Rebalance, StartAt};
use tidemark_tests::cluster::{self, ClusterConfig, TIMEOUT};

use super::rig::{Worker, await_all, block_on, client, config, create, group, produce};

const PARTITIONS: u32 = 6;

#[test]
fn a_new_member_gets_partitions_without_stopping_the_others() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", PARTITIONS).await?;
            let first = Worker::start(&client, group("billing", "orders"));
            first.await_assigned(6).await?;
            let second = Worker::start(&client, group("billing", "orders"));
            let before = [first.await_assigned(3).await?, second.await_assigned(3).await?];
            let begun = Instant::now();
            let third = Worker::start(&client, group("billing", "orders"));
            third.await_assigned(2).await?;
            let took = begun.elapsed();
            ensure!(
                took < Duration::from_secs(2),
                "joining took {took:?}: it waited for heartbeats"
            );
            let after = [first.await_assigned(2).await?, second.await_assigned(2).await?];
            for (before, after) in before.iter().zip(&after) {
                // The member has lost one partition, and its other partitions were not revoked.
                let new = &after.rebalances[before.rebalances.len()..];
                ensure!(revoked(new).len() == 1 && assigned(new).is_empty(), "{new:?}");
            }
            let counts = produce(&client, "orders", PARTITIONS, 600).await?;
            await_all(&[&first, &second, &third], &counts).await?;
            third.close().await?;
            let first_now = first.await_assigned(3).await?;
            second.await_assigned(3).await?;
            ensure!(
                first_now.rebalances.iter().all(|it| !matches!(it, Rebalance::Lost(_))),
                "lost"
            );
            first.close().await?;
            second.await_assigned(6).await?;
            let records = second.seen().records;
            let distinct: BTreeSet<_> = records.iter().collect();
            ensure!(distinct.len() == records.len(), "the same member read something twice");
            second.close().await
        })
    })
}

fn revoked(rebalances: &[Rebalance]) -> Vec<u32> {
    let all = rebalances.iter().filter_map(|it| match it {
        Rebalance::Revoked(partitions) => Some(partitions),
        _ => None,
    });
    all.flatten().map(|(_, partition)| *partition).collect()
}

fn assigned(rebalances: &[Rebalance]) -> Vec<u32> {
    let all = rebalances.iter().filter_map(|it| match it {
        Rebalance::Assigned(partitions) => Some(partitions),
        _ => None,
    });
    all.flatten().map(|(_, partition)| *partition).collect()
}

#[test]
fn a_dead_members_partitions_are_reassigned_after_its_session() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", PARTITIONS).await?;
            let dying = Worker::start(&client, group("billing", "orders"));
            dying.await_assigned(6).await?;
            let survivor = Worker::start(&client, group("billing", "orders"));
            dying.await_assigned(3).await?;
            let before = survivor.await_assigned(3).await?;
            let seen_before = dying.seen();
            dying.kill();
            let counts = produce(&client, "orders", PARTITIONS, 300).await?;
            let after = survivor.await_assigned(6).await?;
            ensure!(before.assigned.is_subset(&after.assigned), "{before:?} {after:?}");
            ensure!(revoked(&after.rebalances).is_empty(), "a survivor was disturbed: {after:?}");
            await_all(&[&survivor], &counts).await?;
            ensure!(seen_before.records.is_empty(), "nothing was written before");
            let removals = client.admin().describe_group("billing").await?.removals;
            ensure!(removals.len() == 1, "{removals:?}");
            survivor.close().await
        })
    })
}

#[test]
fn a_group_resumes_at_its_committed_offsets() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 2).await?;
            let counts = produce(&client, "orders", 2, 100).await?;
            let first = Worker::start(&client, group("billing", "orders"));
            await_all(&[&first], &counts).await?;
            first.close().await?;
            produce(&client, "orders", 2, 10).await?;
            let second = Worker::start(&client, group("billing", "orders"));
            let seen =
                second.await_seen("ten more are read", |seen| seen.records.len() >= 10).await?;
            ensure!(seen.records.iter().all(|(_, offset)| *offset >= 50), "{:?}", seen.records);
            second.close().await
        })
    })
}

#[test]
fn without_a_committed_offset_a_member_starts_at_its_configured_position() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 1).await?;
            produce(&client, "orders", 1, 5).await?;
            let mut latest = group("late", "orders");
            latest.start_at = StartAt::Latest;
            let latest = Worker::start(&client, latest);
            latest.await_assigned(1).await?;
            produce(&client, "orders", 1, 1).await?;
            let seen = latest.await_seen("one is read", |seen| !seen.records.is_empty()).await?;
            ensure!(seen.records == [(0, 5)], "{:?}", seen.records);
            let mut none = group("none", "orders");
            none.start_at = StartAt::Error;
            let mut none = client.group_consumer(none);
            let error = loop {
                if let Err(error) = none.poll(Duration::from_millis(200)).await {
                    break error;
                }
            };
            ensure!(matches!(error, GroupError::NothingCommitted { partition: 0, .. }), "{error}");
            latest.close().await
        })
    })
}

#[test]
fn a_member_that_misses_its_deadline_gets_an_error_and_loses_its_partitions() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 2).await?;
            let mut slow = group("billing", "orders");
            slow.max_poll_interval = Duration::from_millis(500);
            let mut slow = client.group_consumer(slow);
            while slow.assignment().len() < 2 {
                slow.poll(Duration::from_millis(100)).await?;
            }
            // The slow member does not poll while the other one waits for its partitions.
            let other = Worker::start(&client, group("billing", "orders"));
            other.await_assigned(2).await?;
            let error =
                slow.poll(Duration::from_secs(1)).await.expect_err("it missed its deadline");
            ensure!(matches!(error, GroupError::MissedProcessingDeadline { .. }), "{error}");
            ensure!(error.to_string().contains("max_poll_interval"), "{error}");
            // The next poll joins the group again.
            let deadline = Instant::now() + TIMEOUT;
            while slow.assignment().is_empty() {
                slow.poll(Duration::from_millis(100)).await?;
                ensure!(Instant::now() < deadline, "the member does not rejoin");
            }
            slow.close().await?;
            other.close().await
        })
    })
}

#[test]
fn a_pattern_finds_topics_that_come_later_and_no_internal_one() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders-eu", 1).await?;
            let mut all = group("audit", "never-there");
            all.topics.clear();
            all.pattern = Some("(orders-|_).*".to_owned());
            let worker = Worker::start(&client, all);
            worker.await_assigned(1).await?;
            create(&client, "orders-us", 1).await?;
            let both = |seen: &super::rig::Seen| assigned(&seen.rebalances).len() == 2;
            worker.await_seen("the new topic is read, too", both).await?;
            worker.close().await
        })
    })
}

#[test]
fn a_pattern_subscription_continues_after_one_of_its_topics_is_deleted() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders-old", 1).await?;
            create(&client, "orders-new", 1).await?;
            let mut all = group("billing", "never-there");
            all.pattern = Some("orders-.*".to_owned());
            let worker = Worker::start(&client, all);
            worker
                .await_seen("both are read", |seen| assigned(&seen.rebalances).len() == 2)
                .await?;
            client.admin().delete_topic("orders-old", None).await?;
            let is_revoked = |seen: &super::rig::Seen| revoked(&seen.rebalances).len() == 1;
            worker.await_seen("the deleted one is given up", is_revoked).await?;
            produce(&client, "orders-new", 1, 1).await?;
            let seen =
                worker.await_seen("the other is read", |seen| !seen.records.is_empty()).await?;
            ensure!(seen.failure.is_none(), "{:?}", seen.failure);
            worker.close().await
        })
    })
}

#[test]
fn a_paused_partition_stays_assigned_and_returns_no_records() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 2).await?;
            let mut member = client.group_consumer(group("billing", "orders"));
            while member.assignment().len() < 2 {
                member.poll(Duration::from_millis(100)).await?;
            }
            member.pause("orders", 1)?;
            produce(&client, "orders", 2, 20).await?;
            let mut read = Vec::new();
            while read.len() < 10 {
                read.extend(member.poll(Duration::from_secs(5)).await?);
            }
            ensure!(read.iter().all(|record| record.partition == 0), "a paused partition was read");
            member.resume("orders", 1)?;
            while read.len() < 20 {
                read.extend(member.poll(Duration::from_secs(5)).await?);
            }
            let metadata = "where it came from".to_owned();
            member.commit_offsets([("orders", 1, 7, metadata.clone())]).await?;
            let committed = client.admin().fetch_offsets("billing", None).await?;
            let found = committed.into_iter().filter_map(|one| one.outcome.ok().flatten());
            ensure!(found.into_iter().any(|it| it.offset == 7 && it.metadata == metadata), "lost");
            member.close().await?;
            Ok(())
        })
    })
}

#[test]
fn a_restarted_static_member_keeps_its_partitions_without_a_rebalance() -> Result<()> {
    // The default session timeout is longer than a restart takes.
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", PARTITIONS).await?;
            let named = |name: &str| GroupConfig {
                instance: Some(name.to_owned()),
                ..group("billing", "orders")
            };
            let first = Worker::start(&client, named("one"));
            first.await_assigned(6).await?;
            let second = Worker::start(&client, named("two"));
            let had = first.await_assigned(3).await?.assigned;
            let before = second.await_assigned(3).await?;
            // While the instance is a member, a second process with its instance id waits and gets
            // no partition.
            let mut double = client.group_consumer(named("one"));
            double.poll(Duration::from_secs(1)).await?;
            ensure!(double.assignment().is_empty(), "{:?}", double.assignment());
            let members = client.admin().describe_group("billing").await?.members;
            ensure!(members.len() == 2, "{members:?}");
            drop(double);
            first.close().await?;
            let again = Worker::start(&client, named("one"));
            let has = again.await_assigned(3).await?.assigned;
            ensure!(has == had, "{has:?} instead of {had:?}");
            let counts = produce(&client, "orders", PARTITIONS, 60).await?;
            await_all(&[&again, &second], &counts).await?;
            let noticed = second.seen().rebalances.split_off(before.rebalances.len());
            ensure!(noticed.is_empty(), "{noticed:?}");
            again.close().await?;
            second.close().await
        })
    })
}
