//! Timeouts that Kafka clients choose.

use bytes::Bytes;
use tidemark_protocol::kafka::messages::{
    ApiKey, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, JoinGroupRequest, JoinGroupResponse,
    create_partitions_request::CreatePartitionsTopic, create_topics_request::CreatableTopic,
    join_group_request::JoinGroupRequestProtocol,
};
use tidemark_runtime::disk::{Fault, FaultyDisk};

use super::{COORDINATOR_LOADING, Kafka, MEMBER_ID_REQUIRED, NOT_COORDINATOR, TOPIC, text};
use crate::server::tests::harness::TestBroker;

const REQUEST_TIMED_OUT: i16 = 7;
const INVALID_SESSION_TIMEOUT: i16 = 26;

#[tokio::test(flavor = "multi_thread")]
async fn admin_requests_without_a_timeout_return_their_result() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    for timeout_ms in [0, -1] {
        let topic = CreatableTopic::default()
            .with_name(text(TOPIC).into())
            .with_num_partitions(1)
            .with_replication_factor(1);
        let create =
            CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
        let created: CreateTopicsResponse = client.call(ApiKey::CreateTopics, 7, &create).await;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");

        let topic = CreatePartitionsTopic::default()
            .with_name(text(TOPIC).into())
            .with_count(2)
            .with_assignments(None);
        let grow =
            CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
        let grown: CreatePartitionsResponse = client.call(ApiKey::CreatePartitions, 3, &grow).await;
        assert_eq!(grown.results[0].error_code, 0, "{grown:?}");

        let delete = DeleteTopicsRequest::default()
            .with_topic_names(vec![text(TOPIC).into()])
            .with_timeout_ms(timeout_ms);
        let deleted: DeleteTopicsResponse = client.call(ApiKey::DeleteTopics, 5, &delete).await;
        assert_eq!(deleted.responses[0].error_code, 0, "{deleted:?}");
    }
    broker.stop().await;
}

/// A timeout for each topic would take longer than the test client waits for a response.
#[tokio::test(flavor = "multi_thread")]
async fn one_timeout_covers_all_topics_of_a_request() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &[]).await;
    let mut client = Kafka::connect(broker.address).await;
    let topics = (0..100).map(|number| {
        CreatableTopic::default()
            .with_name(text(&format!("topic-{number}")).into())
            .with_num_partitions(1)
            .with_replication_factor(1)
    });
    let create = CreateTopicsRequest::default().with_topics(topics.collect()).with_timeout_ms(300);
    disk.set(Fault::SyncsWait("metadata"));
    let created: CreateTopicsResponse = client.call(ApiKey::CreateTopics, 7, &create).await;
    disk.set(Fault::None);
    let results = created.topics.iter().map(|topic| (&topic.name, topic.error_code));
    assert!(results.eq(create.topics.iter().map(|topic| (&topic.name, REQUEST_TIMED_OUT))));
    broker.stop().await;
}

/// The error code for a new member's first `JoinGroup`.
async fn join(client: &mut Kafka, session_timeout_ms: i32) -> i16 {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(Bytes::from_static(b"subscription"));
    let request = JoinGroupRequest::default()
        .with_group_id(text("billing").into())
        .with_session_timeout_ms(session_timeout_ms)
        .with_rebalance_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    loop {
        let joined: JoinGroupResponse = client.call(ApiKey::JoinGroup, 5, &request).await;
        if ![COORDINATOR_LOADING, NOT_COORDINATOR].contains(&joined.error_code) {
            return joined.error_code;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_minimum_session_timeout_is_a_setting() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start_with(dir.path(), &[("group_session_timeout_min", "1s")]).await;
    let mut client = Kafka::connect(broker.address).await;
    let find = FindCoordinatorRequest::default().with_key(text("billing"));
    let _: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 3, &find).await;
    assert_eq!(join(&mut client, 999).await, INVALID_SESSION_TIMEOUT);
    assert_eq!(join(&mut client, 1000).await, MEMBER_ID_REQUIRED);
    broker.stop().await;
}
