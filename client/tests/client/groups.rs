//! Tests of what group members read and commit when part of the group fails.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tidemark_client::{
    Client, ClientConfig, ConsumeError, ConsumedRecord, ErrorCode, GroupConfig, GroupConsumer,
    GroupError, NewTopic, ProducerConfig, ProducerRecord, StartAt,
    protocol::{TopicPartition, message::Api, messages::OffsetToCommit},
};
use tidemark_fake::{FakeBroker, Fault};

const POLL_WAIT: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A broker with these topics and partition counts. It assigns all partitions to every member.
async fn start(topics: &[(&str, u32)]) -> (FakeBroker, Client) {
    let broker = FakeBroker::start().await.unwrap();
    let client = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
    for (name, partitions) in topics {
        client.admin().create_topic(NewTopic::new(*name).partitions(*partitions)).await.unwrap();
    }
    broker.assign(topics.iter().flat_map(|(name, count)| (0..*count).map(|it| (*name, it))));
    (broker, client)
}

async fn produce(client: &Client, topic: &str, partition: u32, count: usize) {
    let producer = client.producer(ProducerConfig::default());
    for _ in 0..count {
        let record = ProducerRecord::to(topic).partition(partition).value("it");
        producer.send(record).await.unwrap().await.unwrap();
    }
}

/// Polls until it has `count` records.
async fn read(member: &mut GroupConsumer, count: usize) -> Vec<ConsumedRecord> {
    let mut records = Vec::new();
    let reading = async {
        while records.len() < count {
            records.extend(member.poll(POLL_WAIT).await.unwrap());
        }
    };
    let in_time = tokio::time::timeout(WAIT_MAX, reading).await;
    assert!(in_time.is_ok(), "{} of {count} records", records.len());
    records
}

/// Polls until the member reads `count` partitions. No record may come.
async fn await_assigned(member: &mut GroupConsumer, count: usize) {
    let polling = async {
        while member.assignment().len() != count {
            assert!(member.poll(POLL_WAIT).await.unwrap().is_empty());
        }
    };
    let in_time = tokio::time::timeout(WAIT_MAX, polling).await;
    assert!(in_time.is_ok(), "{:?} instead of {count}", member.assignment());
}

async fn await_requests(broker: &FakeBroker, api: Api, count: usize) {
    while broker.requests(api) < count {
        tokio::task::yield_now().await;
    }
}

fn places(records: &[ConsumedRecord]) -> Vec<(&str, u32, u64)> {
    records.iter().map(|it| (&*it.topic, it.partition, it.offset)).collect()
}

#[tokio::test]
async fn a_member_whose_instance_name_is_taken_reports_it_once() {
    let broker = FakeBroker::start().await.unwrap();
    let client = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
    for _ in 0..3 {
        let fault = Fault::Refuse(ErrorCode::UnreleasedInstance);
        broker.inject(Api::GroupHeartbeat, fault);
    }
    let mut config = GroupConfig::new("g").topic("t");
    config.instance = Some("one".to_owned());
    let told = Arc::<Mutex<Vec<String>>>::default();
    let notes = told.clone();
    let mut member = client
        .group_consumer(config)
        .on_waiting(move |why| notes.lock().unwrap().push(why.to_owned()));
    // After these refusals the broker answers that it does not support groups, which ends the
    // member.
    while member.poll(Duration::from_secs(5)).await.is_ok() {}
    assert!(broker.requests(Api::GroupHeartbeat) > 3, "the member keeps trying to join");
    assert_eq!(*told.lock().unwrap(), ["injected"]);
}

#[tokio::test]
async fn a_partition_that_cannot_be_started_does_not_delay_the_others() {
    let (broker, client) = start(&[("orders", 3)]).await;
    for partition in 0..3 {
        produce(&client, "orders", partition, 1).await;
    }
    // One partition has offsets in an open transaction; another has no leader to ask for its start.
    for _ in 0..5 {
        let fault = Fault::RefuseFirstPartition(ErrorCode::UnstableOffset);
        broker.inject(Api::FetchOffsets, fault);
    }
    broker.depose("orders", 1);
    let mut member = client.group_consumer(GroupConfig::new("g").topic("orders"));
    assert_eq!(places(&read(&mut member, 1).await), [("orders", 2, 0)]);
    assert_eq!(member.assignment(), [("orders".into(), 2)]);
    assert_eq!(places(&read(&mut member, 1).await), [("orders", 0, 0)]);
    broker.lead("orders", 1);
    assert_eq!(places(&read(&mut member, 1).await), [("orders", 1, 0)]);
}

/// The next member waits until this one reports that it no longer has the partitions.
#[tokio::test]
async fn partitions_that_were_never_started_can_be_revoked() {
    let (broker, client) = start(&[("orders", 2)]).await;
    let mut config = GroupConfig::new("g").topic("orders");
    config.start_at = StartAt::Error;
    let mut member = client.group_consumer(config);
    let refused = loop {
        if let Err(error) = member.poll(POLL_WAIT).await {
            break error;
        }
    };
    assert!(matches!(refused, GroupError::NothingCommitted { .. }), "{refused}");
    assert_eq!(broker.owned().len(), 2);
    let nothing: [(&str, u32); 0] = [];
    broker.assign(nothing);
    // The member learns of it while the program does not poll.
    await_requests(&broker, Api::GroupHeartbeat, broker.requests(Api::GroupHeartbeat) + 3).await;
    let letting_go = async {
        while !broker.owned().is_empty() {
            member.poll(POLL_WAIT).await.unwrap();
        }
    };
    assert!(tokio::time::timeout(WAIT_MAX, letting_go).await.is_ok(), "{:?}", broker.owned());
}

#[tokio::test]
async fn a_poll_ends_in_time_while_partitions_cannot_be_started() {
    let (broker, client) = start(&[("orders", 1)]).await;
    produce(&client, "orders", 0, 1).await;
    // Longer than a poll waits.
    broker.inject(Api::FetchOffsets, Fault::Delay(POLL_WAIT * 4));
    let mut member = client.group_consumer(GroupConfig::new("g").topic("orders"));
    let mut polls = 0;
    while member.poll(POLL_WAIT).await.unwrap().is_empty() {
        polls += 1;
    }
    assert!(polls >= 3, "polls ended before the offsets were known");
    assert_eq!(broker.requests(Api::FetchOffsets), 1, "one request was enough for several polls");
}

#[tokio::test]
async fn partitions_added_to_a_topic_are_read() {
    let (broker, client) = start(&[("orders", 1)]).await;
    let mut member = client.group_consumer(GroupConfig::new("g").topic("orders"));
    await_assigned(&mut member, 1).await;
    let other = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
    other.admin().add_partitions("orders", 2, false).await.unwrap();
    broker.assign([("orders", 0), ("orders", 1)]);
    produce(&other, "orders", 1, 1).await;
    assert_eq!(places(&read(&mut member, 1).await), [("orders", 1, 0)]);
}

#[tokio::test]
async fn a_member_keeps_reading_when_one_of_its_topics_is_deleted() {
    let (broker, client) = start(&[("orders-old", 1), ("orders-new", 1)]).await;
    let mut member = client.group_consumer(GroupConfig::new("g").topic("orders-old"));
    await_assigned(&mut member, 2).await;
    produce(&client, "orders-old", 0, 1).await;
    read(&mut member, 1).await;
    client.admin().delete_topic("orders-old", None).await.unwrap();
    // The coordinator does not know yet; the member tries to read the partition a few times.
    let asked = broker.requests(Api::Metadata);
    while broker.requests(Api::Metadata) < asked + 3 {
        assert!(member.poll(POLL_WAIT).await.unwrap().is_empty());
    }
    produce(&client, "orders-new", 0, 1).await;
    assert_eq!(places(&read(&mut member, 1).await), [("orders-new", 0, 0)]);
    // A commit for the deleted topic does not fail. One for an existing topic that the coordinator
    // does not know does.
    let unknown = Fault::RefuseFirstPartition(ErrorCode::UnknownTopicOrPartition);
    broker.inject(Api::CommitOffsets, unknown.clone());
    member.commit_offsets([("orders-old", 0, 1, String::new())]).await.unwrap();
    broker.inject(Api::CommitOffsets, unknown);
    member.commit_offsets([("orders-new", 0, 1, String::new())]).await.unwrap_err();
    broker.assign([("orders-new", 0)]);
    await_assigned(&mut member, 1).await;
}

#[tokio::test]
async fn a_topic_created_again_is_read_from_its_start() {
    let (broker, client) = start(&[("orders", 1)]).await;
    let mut member = client.group_consumer(GroupConfig::new("g").topic("orders"));
    await_assigned(&mut member, 1).await;
    produce(&client, "orders", 0, 2).await;
    read(&mut member, 2).await;
    let admin = client.admin();
    admin.delete_topic("orders", None).await.unwrap();
    admin.create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
    produce(&client, "orders", 0, 3).await;
    // The member still has the deleted topic's partition, which returns nothing.
    let asked = broker.requests(Api::Metadata);
    while broker.requests(Api::Metadata) < asked + 3 {
        assert!(member.poll(POLL_WAIT).await.unwrap().is_empty());
    }
    broker.assign([("orders", 0)]);
    let records = read(&mut member, 3).await;
    assert_eq!(places(&records), [("orders", 0, 0), ("orders", 0, 1), ("orders", 0, 2)]);
}

#[tokio::test]
async fn a_commit_from_before_a_loss_does_not_set_the_group_back() {
    let (broker, client) = start(&[("orders", 1)]).await;
    produce(&client, "orders", 0, 4).await;
    let mut config = GroupConfig::new("g").topic("orders");
    config.auto_commit = None;
    config.consumer.poll_records_max = 2;
    let mut member = client.group_consumer(config);
    read(&mut member, 2).await;
    // The coordinator does not answer this commit.
    broker.inject(Api::CommitOffsets, Fault::Swallow);
    member.commit_in_background();
    await_requests(&broker, Api::CommitOffsets, 1).await;
    // Meanwhile the member is removed, and another one reads and commits everything.
    let joined = member.member().epoch;
    broker.inject(Api::GroupHeartbeat, Fault::Refuse(ErrorCode::UnknownMember));
    let topics = client.admin().metadata(Some(vec!["orders".to_owned()])).await.unwrap().topics;
    let partition = TopicPartition { topic_id: topics[0].id, partition: 0 };
    let offset =
        OffsetToCommit { partition, offset: 4, leader_epoch: None, metadata: String::new() };
    client.admin().commit_offsets("g", vec![offset]).await.unwrap();
    while member.member().epoch == joined || member.assignment().is_empty() {
        member.poll(POLL_WAIT).await.unwrap();
    }
    assert_eq!(member.position("orders", 0), Some(4));
    // The earlier commit is retried on a new connection.
    broker.break_connections();
    member.commit_offsets([("orders", 0, 4, String::new())]).await.unwrap();
    let committed: Vec<_> = broker.group_offsets().iter().map(|(_, offset)| *offset).collect();
    assert_eq!(committed, [4, 4]);
}

#[tokio::test]
async fn a_commit_includes_offsets_whose_background_commit_failed() {
    let (broker, client) = start(&[("orders", 1)]).await;
    produce(&client, "orders", 0, 2).await;
    let mut config = GroupConfig::new("g").topic("orders");
    config.auto_commit = None;
    let mut member = client.group_consumer(config);
    read(&mut member, 2).await;
    // It fails only after the next commit was requested.
    broker.inject(Api::CommitOffsets, Fault::Swallow);
    broker.inject(Api::CommitOffsets, Fault::Refuse(ErrorCode::Internal));
    member.commit_in_background();
    await_requests(&broker, Api::CommitOffsets, 1).await;
    let (committed, ()) = tokio::join!(member.commit(), async { broker.break_connections() });
    committed.unwrap();
    let committed: Vec<_> = broker.group_offsets().iter().map(|(_, offset)| *offset).collect();
    assert_eq!(committed, [2]);
}

#[tokio::test]
async fn close_commits_all_polls_but_the_last() {
    let (broker, client) = start(&[("orders", 1)]).await;
    produce(&client, "orders", 0, 3).await;
    let mut config = GroupConfig::new("g").topic("orders");
    config.auto_commit = Some(Duration::from_hours(1));
    config.consumer.poll_records_max = 1;
    let committed = || broker.group_offsets().last().map(|(_, offset)| *offset);
    let mut member = client.group_consumer(config.clone());
    read(&mut member, 2).await;
    member.close().await.unwrap();
    assert_eq!(committed(), Some(1));

    let mut member = client.group_consumer(config);
    read(&mut member, 2).await;
    member.commit().await.unwrap();
    member.close().await.unwrap();
    assert_eq!(committed(), Some(3), "closing does not set the group back");
}

#[tokio::test]
async fn a_gap_is_reported_once_and_reading_continues_at_the_log_start() {
    for start_at in [StartAt::Earliest, StartAt::Latest] {
        let (broker, client) = start(&[("orders", 1)]).await;
        produce(&client, "orders", 0, 5).await;
        let mut config = GroupConfig::new("g").topic("orders");
        config.consumer.poll_records_max = 1;
        let mut first = client.group_consumer(config.clone());
        read(&mut first, 1).await;
        first.commit().await.unwrap();
        first.close().await.unwrap();
        broker.trim("orders", 0, 4);

        config.start_at = start_at;
        let mut member = client.group_consumer(config);
        let polled = member.poll(WAIT_MAX).await;
        let Err(GroupError::Consume(ConsumeError::Gap { offsets, .. })) = polled else {
            panic!("{polled:?}");
        };
        assert_eq!(offsets, 1..4);
        assert_eq!(broker.group_offsets().last().map(|(_, offset)| *offset), Some(4));
        assert_eq!(places(&read(&mut member, 1).await), [("orders", 0, 4)]);
    }
}
