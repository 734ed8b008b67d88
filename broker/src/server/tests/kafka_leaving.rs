//! How a broker that leaves its cluster appears to Kafka clients.

use std::time::Duration;

use bytes::Bytes;
use tidemark_protocol::{
    TopicPartition,
    kafka::messages::{
        ApiKey, MetadataRequest, MetadataResponse, ProduceRequest, ProduceResponse,
        metadata_request::MetadataRequestTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    messages::{self, ElectLeadersRequest, Election},
};
use tidemark_runtime::disk::FaultyDisk;
use tokio::time::{Instant, sleep};

use super::{
    harness::{Client, TestBroker, WAIT_MAX, recent},
    kafka::{Kafka, text},
};

const TOPIC: &str = "orders";
const NOT_LEADER: i16 = 6;
/// Kafka's default `broker.session.timeout.ms`, after which it no longer lists a dead broker.
const KAFKA_SESSION_TIMEOUT: Duration = Duration::from_secs(9);

/// Waits until the broker's metadata satisfies `holds`.
async fn await_that(client: &mut Client, holds: impl Fn(&messages::MetadataResponse) -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let (known, _) = client.call(&messages::MetadataRequest::default(), Bytes::new()).await;
        let known = known.unwrap();
        if holds(&known) {
            return;
        }
        assert!(Instant::now() < deadline, "{known:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// The number of brokers in the `Metadata` response for these topics, or for all if `None`.
async fn brokers(client: &mut Kafka, topics: Option<&[&'static str]>) -> usize {
    let named =
        |name: &&'static str| MetadataRequestTopic::default().with_name(Some(text(name).into()));
    let topics = topics.map(|names| names.iter().map(named).collect());
    let request = MetadataRequest::default().with_topics(topics);
    let found: MetadataResponse = client.call(ApiKey::Metadata, 12, &request).await;
    found.brokers.len()
}

/// A request with one record for the first partition of this topic.
fn produce_to(partition: TopicPartition) -> ProduceRequest {
    let data = PartitionProduceData::default().with_records(Some(recent(&["a"])));
    let id = uuid::Uuid::from_bytes(partition.topic_id.0);
    let data = TopicProduceData::default().with_topic_id(id).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(20_000).with_topic_data(vec![data])
}

/// A client that reads sees the end of the stream, and one that only writes gets an error at once.
#[tokio::test(flavor = "multi_thread")]
async fn writes_to_the_connections_of_a_stopped_broker_fail() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let mut nodes = TestBroker::start_cluster(&disks, 9_430, &[]).await;
    let mut client = Kafka::connect(nodes[2].address).await;
    // A broker that knows of no other one hands nothing over.
    let all_serve = |known: &messages::MetadataResponse| {
        known.brokers.iter().filter(|it| !it.fenced).count() == 3
    };
    await_that(&mut nodes[2].connect().await, all_serve).await;
    assert_eq!(brokers(&mut client, None).await, 3);
    nodes.remove(2).stop().await;
    client.closed().await;
    assert!(!client.can_write().await, "franz-go would wait for an answer, and then by itself");
    for node in nodes {
        node.stop().await;
    }
}

/// If the response lacks the new leader, franz-go must refresh its metadata, which it does only every five seconds.
#[tokio::test(flavor = "multi_thread")]
async fn a_produce_interrupted_by_a_leader_change_names_the_new_leader() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_450, &[]).await;
    let mut native = nodes[0].connect().await;
    let partition = native.create_topic(TOPIC, 1).await;
    let (found, _) = native.call(&messages::MetadataRequest::default(), Bytes::new()).await;
    let leader = found.unwrap().topics[0].partitions[0].leader.unwrap();
    let next = leader % 3 + 1;

    let mut client = Kafka::connect(nodes[leader as usize - 1].address).await;
    let mut at_leader = nodes[leader as usize - 1].connect().await;
    await_that(&mut at_leader, |known| !known.topics.is_empty()).await;
    let transfer = ElectLeadersRequest {
        election: Election::Transfer,
        partitions: vec![partition],
        to: Some(next),
        timeout_ms: 20_000,
    };
    native.send(&transfer, Bytes::new()).await;
    let deadline = Instant::now() + WAIT_MAX;
    let produced = loop {
        let produced: ProduceResponse =
            client.call(ApiKey::Produce, 13, &produce_to(partition)).await;
        if produced.responses[0].partition_responses[0].error_code != 0 {
            break produced;
        }
        assert!(Instant::now() < deadline, "the leader has not handed over");
    };
    let refused = &produced.responses[0].partition_responses[0];
    let told = (refused.error_code, u32::try_from(refused.current_leader.leader_id.0));
    assert_eq!(told, (NOT_LEADER, Ok(next)), "{produced:?}");
    assert_eq!(produced.node_endpoints.len(), 1);
    drop(client);
    for node in nodes {
        node.stop().await;
    }
}

/// Tools query every listed broker for its groups and transactions, and would time out on one that is down.
#[tokio::test(flavor = "multi_thread")]
async fn metadata_lists_a_fenced_broker_only_for_named_topics() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let mut nodes = TestBroker::start_cluster(&disks, 9_440, &[]).await;
    let mut native = nodes[0].connect().await;
    native.create_topic(TOPIC, 3).await;
    nodes.remove(2).stop().await;
    await_that(&mut native, |known| known.brokers.iter().any(|it| it.id == 3 && it.fenced)).await;
    let mut client = Kafka::connect(nodes[0].address).await;
    assert_eq!(brokers(&mut client, Some(&[TOPIC])).await, 3);
    assert_eq!(brokers(&mut client, Some(&[])).await, 2);
    assert_eq!(brokers(&mut client, None).await, 2);
    drop(client);
    for node in nodes {
        node.stop().await;
    }
}

/// A librdkafka consumer that takes a dead follower for the leader reads nothing until that broker leaves the list.
#[tokio::test(flavor = "multi_thread")]
async fn only_producers_find_a_fenced_broker_for_longer_than_in_kafka() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let mut nodes = TestBroker::start_cluster(&disks, 9_460, &[]).await;
    let mut native = nodes[0].connect().await;
    let partition = native.create_topic(TOPIC, 1).await;
    nodes.remove(2).stop().await;
    await_that(&mut native, |known| known.brokers.iter().any(|it| it.id == 3 && it.fenced)).await;
    sleep(KAFKA_SESSION_TIMEOUT).await;
    let mut client = Kafka::connect(nodes[0].address).await;
    assert_eq!(brokers(&mut client, Some(&[TOPIC])).await, 2);
    // It does not matter whether this broker leads the partition.
    let _: ProduceResponse = client.call(ApiKey::Produce, 13, &produce_to(partition)).await;
    assert_eq!(brokers(&mut client, Some(&[TOPIC])).await, 3);
    drop(client);
    for node in nodes {
        node.stop().await;
    }
}
