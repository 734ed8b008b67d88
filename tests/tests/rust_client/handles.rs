//! The defaults of producers, consumers and queues.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, future::join_all};
use tidemark_client::{
    Client, ClientConfig, Compression, ConsumeError, GroupConfig, GroupError, Position,
    ProducerConfig, ProducerRecord, QueueConfig, TransactionalConfig,
};

use super::{Outcome, TIMEOUT, committed, fill, read, single, until};

#[tokio::test]
async fn an_invalid_record_fails_only_itself() -> Outcome {
    let (cluster, client, _) = single(1).await?;
    let settings = ["--set", "cleanup_policy=compact", "--set", "max_batch_bytes=2KiB"];
    cluster.cli([&["topic", "create", "table"], &settings[..]].concat()).await?;
    let config =
        ProducerConfig { linger: TIMEOUT, compression: Compression::Lz4, ..Default::default() };
    let producer = client.producer(config);
    let (invalid, mut deliveries) = ([0, 77, 78, 499], Vec::new());
    for number in 0..500_u32 {
        let mut record = ProducerRecord::to("table").value(number.to_string());
        record.key = (!invalid.contains(&number)).then(|| number.to_string().into());
        deliveries.push(producer.clone().send(record).await?);
    }
    assert!(producer.close().await.is_err());
    let valid: Vec<_> = (0..500).filter(|it| !invalid.contains(it)).collect();
    assert_eq!(read(&cluster, "table").await?, valid, "closing has waited for all");
    for (number, outcome) in (0..).zip(join_all(deliveries).await) {
        let position = valid.iter().position(|it| *it == number).map(|it| it as u64);
        assert_eq!(outcome.ok().and_then(|it| it.offset), position, "{number}");
    }
    Ok(())
}

#[tokio::test]
async fn a_member_whose_offsets_go_through_a_transaction_commits_nothing_else() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    fill(&numbers, 0..50).await?;
    let config = GroupConfig { auto_commit: Some(Duration::ZERO), ..GroupConfig::new("g") };
    let mut member = client.group_consumer(config.topic("numbers"));
    let mut producer = client.transactional_producer(TransactionalConfig::new("t")).await?;
    let last = member.poll(TIMEOUT).await?.pop().unwrap();
    producer.begin()?;
    producer.send_offsets("g", Some(member.member()), [("numbers", 0, last.offset + 1)]).await?;
    producer.abort().await?;
    member.poll(Duration::ZERO).await?;
    member.close().await?;
    assert!(committed(&cluster, "g").await.iter().all(Option::is_none));
    Ok(())
}

#[tokio::test]
async fn streams_take_only_the_records_that_they_yield() -> Outcome {
    let (cluster, client, numbers) = single(1).await?;
    fill(&numbers, 0..50).await?;
    let mut member = client.group_consumer(GroupConfig::new("g").topic("numbers"));
    let offsets: Vec<_> = member.stream().take(10).map_ok(|it| it.offset).try_collect().await?;
    member.close().await?;
    assert_eq!((offsets, committed(&cluster, "g").await), ((0..10).collect(), vec![Some(9)]));

    let queue = client.queue(QueueConfig::new("q", ["numbers"]));
    let first = pin!(queue.stream()).next().await.unwrap()?;
    let second = queue.receive(1, TIMEOUT).await?.remove(0);
    assert_eq!((first.record.offset, second.record.offset), (0, 1));
    Ok(())
}

#[tokio::test]
async fn a_missing_topic_and_a_lost_cluster_are_reported_and_survived() -> Outcome {
    let (mut cluster, _, numbers) = single(1).await?;
    let config = ClientConfig::new(format!("127.0.0.1:1, {}", cluster.brokers()));
    let client =
        Client::connect(ClientConfig { request_timeout: Duration::from_secs(3), ..config }).await?;
    let mut mistyped = client.group_consumer(GroupConfig::new("m").topic("numbrs"));
    let error = mistyped.poll(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, GroupError::MissingTopic { .. }) && error.is_retriable(), "{error}");

    let mut member = client.group_consumer(GroupConfig::new("g").topic("numbers"));
    let mut reader = client.read("numbers", Position::Earliest).await?;
    cluster.kill(1).await?;
    assert!(!client.status().await.is_ready());
    assert!(matches!(reader.next().await, Err(ConsumeError::Unreachable { .. })));
    let error = member.next().await.unwrap_err();
    assert!(matches!(error, GroupError::Consume(ConsumeError::Unreachable { .. })), "{error}");

    cluster.restart(1).await?;
    until("readiness", async || client.status().await.is_ready()).await;
    fill(&numbers, 0..1).await?;
    assert_eq!((reader.next().await?.offset, member.next().await?.offset), (0, 0));
    Ok(())
}
