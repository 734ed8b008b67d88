//! Coordinators are killed and their logs corrupted: no committed offset is lost, and members
//! continue.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tidemark_client::{Client, ErrorCode};
use tidemark_protocol::{
    TopicPartition,
    api::Api,
    messages::{
        CoordinatorKind, CreateTopicRequest, FindCoordinatorRequest, FindCoordinatorResponse,
        MetadataRequest, OffsetToCommit, TopicMetadata,
    },
};
use tidemark_tests::{
    checker,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    conformance::{connection::Connection, schema},
    effort,
    history::{Action, History, Outcome, Partition},
    http,
};

use super::rig::{Worker, await_all, block_on, client, config, create, group, produce};

/// The default number of kills, which `TIDEMARK_TEST_KILLS` overrides.
const KILLS: u64 = 2;

fn coordinator(cluster: &Cluster, group: &str) -> Result<FindCoordinatorResponse> {
    cluster.await_coordinator(CoordinatorKind::Group, group)
}

#[test]
fn a_killed_coordinator_forgets_no_commit() -> Result<()> {
    let kills = effort::kills(KILLS)?;
    cluster::with(config(3), |cluster| {
        let history = Mutex::new(History::default());
        let began = Instant::now();
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let (client, id) = runtime.block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 1).await?;
            let topic = client.admin().describe_topic("orders").await?.topic.id;
            anyhow::Ok((client, TopicPartition { topic_id: topic, partition: 0 }))
        })?;
        coordinator(cluster, "billing")?;
        let stop = std::sync::atomic::AtomicBool::new(false);
        thread::scope(|scope| {
            let committing = scope
                .spawn(|| runtime.block_on(commit_and_ask(&client, id, &history, began, &stop)));
            let killing = (0..kills).try_for_each(|_| {
                let broker = coordinator(cluster, "billing")?.broker;
                let before = acknowledged(&history);
                await_commits(&history, before + 20)?;
                cluster.kill(broker)?;
                let before = acknowledged(&history);
                await_commits(&history, before + 20)?;
                cluster.heal()
            });
            stop.store(true, std::sync::atomic::Ordering::Relaxed);
            committing.join().expect("it does not panic")?;
            killing
        })?;
        let history = history.into_inner()?;
        let report = checker::check(&history);
        ensure!(report.is_clean(), "{report}");
        Ok(())
    })
}

/// Commits increasing offsets and fetches them again, recorded in the history as two clients.
async fn commit_and_ask(
    client: &Client,
    id: TopicPartition,
    history: &Mutex<History>,
    began: Instant,
    stop: &std::sync::atomic::AtomicBool,
) -> Result<()> {
    let now_ns = || u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
    let (group, partition): (std::sync::Arc<str>, _) =
        ("billing".into(), Partition::new("orders", 0));
    let admin = client.admin().with_timeout(Duration::from_secs(5));
    let mut offset = 0;
    while !stop.load(std::sync::atomic::Ordering::Relaxed) {
        offset += 1;
        let action =
            Action::CommitOffset { group: group.clone(), partition: partition.clone(), offset };
        let op = locked(history).invoke(1, now_ns(), action);
        let commit =
            OffsetToCommit { partition: id, offset, leader_epoch: None, metadata: String::new() };
        let outcome = match admin.commit_offsets("billing", vec![commit]).await {
            Ok(outcomes) if outcomes.iter().all(Result::is_ok) => Outcome::Ok,
            // Whatever the error, an earlier attempt may have taken effect.
            _ => Outcome::Info,
        };
        locked(history).complete(op, now_ns(), outcome);
        let asked = Action::FetchOffset {
            group: group.clone(),
            partition: partition.clone(),
            offset: None,
        };
        let op = locked(history).invoke(2, now_ns(), asked);
        let Ok(found) = admin.fetch_offsets("billing", Some(vec![id])).await else {
            locked(history).complete(op, now_ns(), Outcome::Info);
            continue;
        };
        let told = found.into_iter().find_map(|one| one.outcome.ok().flatten());
        let mut history = locked(history);
        if let Action::FetchOffset { offset, .. } = &mut history.operations[op].action {
            *offset = told.map(|committed| committed.offset);
        }
        history.complete(op, now_ns(), Outcome::Ok);
    }
    Ok(())
}

fn locked(history: &Mutex<History>) -> std::sync::MutexGuard<'_, History> {
    history.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn acknowledged(history: &Mutex<History>) -> usize {
    let history = locked(history);
    let is_ok = |it: &&tidemark_tests::history::Operation| {
        it.outcome == Outcome::Ok && matches!(it.action, Action::CommitOffset { .. })
    };
    history.operations.iter().filter(is_ok).count()
}

fn await_commits(history: &Mutex<History>, count: usize) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while acknowledged(history) < count {
        ensure!(Instant::now() < deadline, "no commits are acknowledged any more");
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Commits offset 7 of a new topic, and returns the Kafka request that fetches it.
fn commit_seven(cluster: &Cluster) -> Result<Value> {
    block_on(async {
        let client = client(cluster).await?;
        create(&client, "orders", 1).await?;
        let admin = client.admin();
        let topic_id = admin.describe_topic("orders").await?.topic.id;
        let partition = TopicPartition { topic_id, partition: 0 };
        let metadata = String::new();
        let commit = OffsetToCommit { partition, offset: 7, leader_epoch: None, metadata };
        for outcome in admin.commit_offsets("billing", vec![commit]).await? {
            outcome?;
        }
        Ok(())
    })?;
    let topics = json!([{"name": "orders", "partitionIndexes": [0]}]);
    Ok(json!({"groups": [{"groupId": "billing", "topics": topics}]}))
}

/// A consumer that is told that there is no offset starts over, or skips to the end.
#[test]
fn a_broker_without_metadata_does_not_report_offsets_as_missing() -> Result<()> {
    let apis = schema::load()?;
    let api = |name| apis.get(name).context("the API is in Kafka's schemas");
    let (controller, broker) = (1, 4);
    cluster::with(ClusterConfig::apart(1, 3), |cluster| {
        let question = commit_seven(cluster)?;
        cluster.kill(broker)?;
        cluster.pause(controller)?;
        cluster.spawn(broker)?;
        cluster.await_listening(broker)?;
        let mut connection = Connection::open(cluster.addresses(broker)?.listen)?;
        connection.send(api("ApiVersions")?, 0, &json!({}), true)?;
        connection.send(api("OffsetFetch")?, 8, &question, true)?;
        connection.receive()?;
        cluster.resume(controller)?;
        let response = connection.receive()?;
        let group = &response["groups"][0];
        let offset = &group["topics"][0]["partitions"][0]["committedOffset"];
        ensure!(group["errorCode"] == 0 && *offset == 7, "{response}");
        cluster.await_ready(broker)
    })
}

/// Such a broker knows no other brokers, and a topic keeps the replicas that it is created with.
#[test]
fn a_broker_without_metadata_creates_no_topic_with_too_few_replicas() -> Result<()> {
    let (controller, broker, timeout_ms) = (1, 4, 60_000);
    cluster::with(ClusterConfig::apart(1, 3), |cluster| {
        cluster.kill(broker)?;
        cluster.pause(controller)?;
        cluster.spawn(broker)?;
        let mut raw = cluster.await_listening(broker)?;
        let create = CreateTopicRequest {
            name: "orders".to_owned(),
            partitions: None,
            replication_factor: None,
            settings: [].into(),
            validate_only: false,
            timeout_ms,
        };
        let find = FindCoordinatorRequest {
            kind: CoordinatorKind::Group,
            key: "billing".to_owned(),
            timeout_ms,
        };
        let created = raw.request(Api::CreateTopic.number(), &create, &[])?;
        let found = raw.request(Api::FindCoordinator.number(), &find, &[])?;
        // Once the broker has responded on another connection, it has begun to process both
        // requests.
        cluster.await_listening(broker)?.call(&MetadataRequest::NO_TOPICS, &[])?.0?;
        cluster.resume(controller)?;
        raw.response::<CreateTopicRequest>(created)?.0?;
        // The topic is created even if the group's partition has no leader yet.
        let _coordinator = raw.response::<FindCoordinatorRequest>(found)?;
        let (metadata, _) = raw.call(&MetadataRequest::default(), &[])?;
        let replicas = |topic: TopicMetadata| (topic.name, topic.partitions[0].replicas.len());
        let replicas: Vec<_> = metadata?.topics.into_iter().map(replicas).collect();
        ensure!(replicas == [("__groups".to_owned(), 3), ("orders".to_owned(), 3)], "{replicas:?}");
        cluster.await_ready(broker)
    })
}

/// librdkafka waits for 3 s before it repeats a join that was refused.
#[test]
fn a_join_waits_for_a_coordinator_that_is_loading() -> Result<()> {
    let apis = schema::load()?;
    let join = apis.get("JoinGroup").context("the API is in Kafka's schemas")?;
    let question = json!({"groupId": "billing", "sessionTimeoutMs": 10_000, "rebalanceTimeoutMs": 10_000,
        "memberId": "", "protocolType": "consumer", "protocols": [{"name": "range"}]});
    let (load_in_progress, wait) = (14, Duration::from_millis(900));
    cluster::with(ClusterConfig::apart(1, 3), |cluster| {
        commit_seven(cluster)?;
        // Without enough in-sync replicas, the last broker cannot load the partition that it takes over.
        let first = coordinator(cluster, "billing")?.broker;
        let others: Vec<_> = (2..=4).filter(|id| *id != first).collect();
        let last = others[1];
        cluster.kill(others[0])?;
        cluster.kill(first)?;
        let mut connection = Connection::open(cluster.addresses(last)?.listen)?;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let asked_at = Instant::now();
            connection.send(join, 5, &question, true)?;
            let response = connection.receive()?;
            if response["errorCode"] == load_in_progress {
                ensure!(asked_at.elapsed() >= wait, "refused after {:?}", asked_at.elapsed());
                return Ok(());
            }
            ensure!(asked_at < deadline, "{response}");
        }
    })
}

/// librdkafka does not retry an offset fetch after it was told that the coordinator is elsewhere.
#[test]
fn every_broker_serves_kafka_offset_fetches() -> Result<()> {
    let apis = schema::load()?;
    let fetch = apis.get("OffsetFetch");
    let fetch = fetch.context("the API is in Kafka's schemas")?;
    cluster::with(config(3), |cluster| {
        let question = commit_seven(cluster)?;
        for id in cluster.ids() {
            let mut connection = Connection::open(cluster.addresses(id)?.listen)?;
            connection.send(fetch, 8, &question, true)?;
            let response = connection.receive()?;
            let group = &response["groups"][0];
            let offset = &group["topics"][0]["partitions"][0]["committedOffset"];
            ensure!(group["errorCode"] == 0 && *offset == 7, "node {id}: {response}");
        }
        Ok(())
    })
}

#[test]
fn members_survive_the_death_of_their_coordinator() -> Result<()> {
    // On a busy machine, a failover takes longer than the short session of the other tests.
    let config = ClusterConfig::nodes(3).flag("group-session-timeout", "30s");
    cluster::with(config.flag("group-heartbeat-interval", "500ms"), |cluster| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let client = runtime.block_on(client(cluster))?;
        runtime.block_on(create(&client, "orders", 4))?;
        let (first, second) = {
            let _entered = runtime.enter();
            let member = || Worker::start(&client, group("billing", "orders"));
            (member(), member())
        };
        runtime.block_on(async {
            first.await_assigned(2).await?;
            second.await_assigned(2).await
        })?;
        let mut counts = runtime.block_on(produce(&client, "orders", 4, 200))?;
        runtime.block_on(await_all(&[&first, &second], &counts))?;
        cluster.kill(coordinator(cluster, "billing")?.broker)?;
        coordinator(cluster, "billing")?;
        for (partition, more) in runtime.block_on(produce(&client, "orders", 4, 200))? {
            *counts.entry(partition).or_default() += more;
        }
        runtime.block_on(await_all(&[&first, &second], &counts))?;
        for worker in [&first, &second] {
            let lost = worker
                .seen()
                .rebalances
                .iter()
                .any(|it| matches!(it, tidemark_client::Rebalance::Lost(_)));
            ensure!(!lost, "a member lost its partitions: {:?}", worker.seen().rebalances);
        }
        runtime.block_on(async {
            first.close().await?;
            second.close().await
        })
    })
}

#[test]
fn a_corrupt_group_log_is_not_served_but_other_topics_are() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 1).await?;
            produce(&client, "orders", 1, 10).await?;
            let worker = Worker::start(&client, group("billing", "orders"));
            worker.await_seen("all are read", |seen| seen.records.len() == 10).await?;
            worker.close().await
        })?;
        let partition = coordinator(cluster, "billing")?.partition.partition;
        cluster.terminate(1)?;
        let log = cluster.files(1)?.join(format!("topics/__groups/{partition}"));
        let segment = fs::read_dir(&log)?
            .filter_map(Result::ok)
            .map(|entry| entry.path())
            .find(|path| path.extension().is_some_and(|it| it == "log"))
            .context("the log has a segment")?;
        // This lies in the middle of the first batch, so its checksum no longer matches.
        fs::OpenOptions::new().write(true).open(segment)?.write_all_at(b"damage", 70)?;
        cluster.start_all()?;
        block_on(async {
            let client = client(cluster).await?;
            let admin = client.admin().with_timeout(Duration::from_secs(5));
            let error = admin.describe_group("billing").await.expect_err("its log is damaged");
            ensure!(error.code() == Some(ErrorCode::CorruptData), "{error}");
            ensure!(error.to_string().contains("__groups"), "{error}");
            let mut reader = client.consumer(tidemark_client::ConsumerConfig::default());
            reader.assign_topic("orders", tidemark_client::Position::Earliest).await?;
            ensure!(
                reader.poll(Duration::from_secs(10)).await?.len() == 10,
                "other topics are read"
            );
            let list = admin.list_groups().await?;
            ensure!(list.unavailable.len() == 1, "{list:?}");
            Ok(())
        })?;
        let metrics = http::get(cluster.addresses(1)?.http_listen, "/metrics")?.body;
        let broken =
            http::metric(&metrics, "tidemark_coordinators{kind=\"groups\",state=\"broken\"}");
        ensure!(broken == Some(1.0), "{broken:?}");
        Ok(())
    })
}
