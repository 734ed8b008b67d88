//! Offsets that Kafka's clients commit without a group member, as tools and `assign()` do.

use futures_util::future::join_all;
use tidemark_protocol::{
    ErrorCode,
    kafka::messages::{
        ApiKey, FindCoordinatorRequest, FindCoordinatorResponse, OffsetCommitRequest,
        OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::OffsetFetchRequestTopic,
    },
    messages::{DescribeLagRequest, FetchOffsetsRequest},
};
use tidemark_runtime::{disk::FaultyDisk, health::Reason};
use tokio::time::Instant;

use super::{
    harness::{TestBroker, WAIT_MAX, batch},
    kafka::{COORDINATOR_LOADING, Kafka, NOT_COORDINATOR, text},
};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const COMMIT: i16 = 7;
const FETCH: i16 = 7;

fn commit_request(topic: &'static str, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(text(topic).into())
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(text(GROUP).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

/// Commits until the coordinator is ready, and returns the code.
async fn commit(client: &mut Kafka, offset: i64) -> i16 {
    let find = FindCoordinatorRequest::default().with_key(text(GROUP));
    let _: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 3, &find).await;
    let commit = commit_request(TOPIC, offset);
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let committed: OffsetCommitResponse =
            client.call(ApiKey::OffsetCommit, COMMIT, &commit).await;
        let code = committed.topics[0].partitions[0].error_code;
        if ![COORDINATOR_LOADING, NOT_COORDINATOR].contains(&code) {
            return code;
        }
        assert!(Instant::now() < deadline, "the coordinator is not ready: {committed:?}");
    }
}

async fn committed(client: &mut Kafka) -> i64 {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(text(TOPIC).into())
        .with_partition_indexes(vec![0]);
    let fetch = OffsetFetchRequest::default()
        .with_group_id(text(GROUP).into())
        .with_topics(Some(vec![topic]));
    let fetched: OffsetFetchResponse = client.call(ApiKey::OffsetFetch, FETCH, &fetch).await;
    let found = &fetched.topics[0].partitions[0];
    assert_eq!((fetched.error_code, found.error_code), (0, 0), "{fetched:?}");
    found.committed_offset
}

/// `KafkaJS` resets a group with -2 for the earliest offset and -1 for the latest.
#[tokio::test(flavor = "multi_thread")]
async fn negative_offsets_are_stored_and_native_clients_see_no_offset() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let partition = native.create_topic(TOPIC, 1).await;
    native.produce(partition, batch(&["a", "b"])).await.unwrap();
    let mut client = Kafka::connect(broker.address).await;
    for offset in [-1, i64::MIN + 1, -2] {
        assert_eq!((commit(&mut client, 1).await, committed(&mut client).await), (0, 1));
        assert_eq!((commit(&mut client, offset).await, committed(&mut client).await), (0, offset));

        let fetch = |partitions| FetchOffsetsRequest {
            group: GROUP.to_owned(),
            member: None,
            partitions,
            require_stable: false,
            with_negative: false,
        };
        let one = native.ask(&fetch(Some(vec![partition]))).await.unwrap();
        assert_eq!(one.partitions[0].outcome, Ok(None));
        assert_eq!(native.ask(&fetch(None)).await.unwrap().partitions, []);
        let lag = DescribeLagRequest { group: GROUP.to_owned(), timeout_ms: 10_000 };
        let lag = native.ask(&lag).await.unwrap().partitions.remove(0);
        assert_eq!((lag.committed, lag.lag.unwrap().records), (None, 2));
    }
    broker.stop().await;

    let broker = TestBroker::start(dir.path()).await;
    assert_eq!(committed(&mut Kafka::connect(broker.address).await).await, -2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_returns_a_negative_offset() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let mut brokers = TestBroker::start_cluster(&disks, 21_900, &[]).await;
    brokers[0].connect().await.create_topic(TOPIC, 1).await;
    let find = FindCoordinatorRequest::default().with_key(text(GROUP));
    let mut client = Kafka::connect(brokers[0].address).await;
    let found: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 3, &find).await;
    // The coordinator comes first.
    brokers.sort_by_key(|one| i32::from(one.address.port()) != found.port);
    assert_eq!(commit(&mut Kafka::connect(brokers[0].address).await, -2).await, 0);
    for broker in &brokers {
        assert_eq!(committed(&mut Kafka::connect(broker.address).await).await, -2);
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_commit_for_a_new_topic_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let (mut native, mut client) = (broker.connect().await, Kafka::connect(broker.address).await);
    native.create_topic(TOPIC, 1).await;
    assert_eq!(commit(&mut client, 1).await, 0);
    for topic in ["first", "second", "third"] {
        native.create_topic(topic, 1).await;
        let committed: OffsetCommitResponse =
            client.call(ApiKey::OffsetCommit, COMMIT, &commit_request(topic, 1)).await;
        assert_eq!(committed.topics[0].partitions[0].error_code, 0, "{topic}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_commits_for_a_new_topic_are_applied_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let (mut native, mut client) = (broker.connect().await, Kafka::connect(broker.address).await);
    native.create_topic("other", 1).await;
    let find = FindCoordinatorRequest::default().with_key(text(GROUP));
    let _: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 3, &find).await;
    assert_eq!(committed(&mut client).await, -1, "the coordinator is loaded");
    native.create_topic(TOPIC, 1).await;
    for offset in 1..=5 {
        client.ask(ApiKey::OffsetCommit, COMMIT, &commit_request(TOPIC, offset)).await;
    }
    for _ in 1..=5 {
        let response: OffsetCommitResponse = client.answer(ApiKey::OffsetCommit, COMMIT).await;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }
    assert_eq!(committed(&mut client).await, 5);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_works_while_the_disk_is_too_full_for_records() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let partition = broker.connect().await.create_topic(TOPIC, 1).await;
    assert_eq!(commit(&mut Kafka::connect(broker.address).await, 1).await, 0);
    broker.stop().await;

    let settings = [("disk_reserve_bytes", "1000TiB")];
    let broker = TestBroker::start_with(dir.path(), &settings).await;
    broker.await_reason(Reason::DiskFull).await;
    let refused = broker.connect().await.produce(partition, batch(&["refused"])).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::DiskFull);
    let mut client = Kafka::connect(broker.address).await;
    assert_eq!((commit(&mut client, 2).await, committed(&mut client).await), (0, 2));
    broker.stop().await;
}
