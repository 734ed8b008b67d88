//! Streams groups over the wire: the creation of internal topics, and the refusal of topologies.

use tidemark_protocol::kafka::{
    messages::{ApiKey, FindCoordinatorRequest, FindCoordinatorResponse},
    streams::{
        Api, DescribeRequest, DescribeResponse, ELEMENTS_MAX, HeartbeatRequest, HeartbeatResponse,
        KeyValue, Subtopology, TaskIds, TopicInfo, Topology, Wire, decode_response, encode_request,
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::{Kafka, TOPIC, text};
use crate::server::tests::harness::{TestBroker, WAIT_MAX};

const STREAMS_INVALID_TOPOLOGY: i16 = 130;

async fn call<R: Wire>(client: &mut Kafka, api: (Api, i16), request: &impl Wire) -> R {
    client.stream.write_all(&encode_request(api, 1, "test", request).unwrap()).await.unwrap();
    let mut response = vec![0; client.stream.read_u32().await.unwrap() as usize];
    client.stream.read_exact(&mut response).await.unwrap();
    decode_response(&response, api.1).unwrap()
}

fn join(group: &str, sources: Vec<String>, changelog: TopicInfo) -> HeartbeatRequest {
    let mut one = Subtopology::default();
    (one.id, one.source_topics) = ("0".to_owned(), sources);
    one.state_changelog_topics = vec![changelog];
    let (mut request, mut topology) = (HeartbeatRequest::default(), Topology::default());
    topology.subtopologies = vec![one];
    (request.group_id, request.member_id) = (group.to_owned(), "member".to_owned());
    (request.topology, request.rebalance_timeout_ms) = (Some(topology), 60_000);
    (request.active_tasks, request.standby_tasks) = (Some(Vec::new()), Some(Vec::new()));
    request.warmup_tasks = Some(Vec::new());
    request
}

/// Joins until the response is the awaited one.
async fn join_until(
    client: &mut Kafka,
    request: &HeartbeatRequest,
    is_awaited: impl Fn(&HeartbeatResponse) -> bool,
) -> HeartbeatResponse {
    let find = FindCoordinatorRequest::default().with_key(text(&request.group_id));
    let joining = async {
        loop {
            let _: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 1, &find).await;
            let response = call(client, (Api::StreamsGroupHeartbeat, 0), request).await;
            if is_awaited(&response) {
                return response;
            }
        }
    };
    timeout(WAIT_MAX, joining).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_creates_internal_topics_or_says_why_it_cannot() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 2).await;
    let mut client = Kafka::connect(broker.address).await;
    let request = join("app", vec![TOPIC.to_owned()], TopicInfo::new("app-changelog"));
    let tasks = Some(vec![TaskIds::new("0", vec![0, 1])]);
    join_until(&mut client, &request, |response| response.active_tasks == tasks).await;
    let mut describe = DescribeRequest::default();
    describe.group_ids = vec!["app".to_owned()];
    let described: DescribeResponse =
        call(&mut client, (Api::StreamsGroupDescribe, 0), &describe).await;
    assert_eq!(Some(&described.groups[0].members[0].assignment.active), tasks.as_ref());

    let mut changelog = TopicInfo::new("other-changelog");
    changelog.topic_configs = vec![KeyValue::new("retention.ms", "soon")];
    let request = join("other", vec![TOPIC.to_owned()], changelog);
    let response = join_until(&mut client, &request, |response| response.error_code == 0).await;
    let detail = &response.status.unwrap()[0].detail;
    assert!(
        detail.contains("cannot create other-changelog") && detail.contains("soon"),
        "{detail}"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_and_huge_topologies_are_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    for (name, count, reason) in [
        ("__groups", 1, "the cluster's own topic"),
        ("a/b", 1, "a/b"),
        ("a", 10_000, "the limit is 10000"),
        ("a", ELEMENTS_MAX, "200000 array elements"),
    ] {
        let request = join("app", vec![name.to_owned(); count], TopicInfo::new("changelog"));
        let response: HeartbeatResponse =
            call(&mut client, (Api::StreamsGroupHeartbeat, 1), &request).await;
        assert_eq!(response.error_code, STREAMS_INVALID_TOPOLOGY, "{response:?}");
        assert!(response.error_message.as_ref().unwrap().contains(reason), "{response:?}");
    }
    broker.stop().await;
}
