//! The error code of a denied request names the denied resource, for anonymous clients too.

use tidemark_protocol::{
    kafka::{
        ResponseError,
        messages::{
            AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, ApiKey, ConsumerGroupHeartbeatRequest,
            ConsumerGroupHeartbeatResponse, DescribeConfigsRequest, DescribeConfigsResponse,
            FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest,
            InitProducerIdResponse, OffsetFetchRequest, OffsetFetchResponse,
            describe_configs_request::DescribeConfigsResource,
            offset_fetch_request::OffsetFetchRequestTopic,
        },
    },
    messages::{Operation, ResourceKind, Rule},
};

use super::{Kafka, TOPIC, text};
use crate::server::tests::users::{allow, with_users};

const ALLOWED: &str = "allowed";

async fn denied_topic(client: &mut Kafka) -> [i16; 3] {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(text(TOPIC).into())
        .with_partition_indexes(vec![0]);
    let fetch = OffsetFetchRequest::default()
        .with_group_id(text(ALLOWED).into())
        .with_topics(Some(vec![topic]));
    let fetched: OffsetFetchResponse = client.call(ApiKey::OffsetFetch, 7, &fetch).await;

    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(ALLOWED).into())
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(10_000)
        .with_subscribed_topic_names(Some(vec![text(TOPIC).into()]))
        .with_topic_partitions(Some(Vec::new()));
    let joined: ConsumerGroupHeartbeatResponse =
        client.call(ApiKey::ConsumerGroupHeartbeat, 1, &join).await;

    let topic =
        DescribeConfigsResource::default().with_resource_type(2).with_resource_name(text(TOPIC));
    let describe = DescribeConfigsRequest::default().with_resources(vec![topic]);
    let described: DescribeConfigsResponse =
        client.call(ApiKey::DescribeConfigs, 4, &describe).await;
    [fetched.topics[0].partitions[0].error_code, joined.error_code, described.results[0].error_code]
}

async fn add_offsets(client: &mut Kafka, transactional_id: &str, group: &str) -> i16 {
    let add = AddOffsetsToTxnRequest::default()
        .with_transactional_id(text(transactional_id).into())
        .with_group_id(text(group).into());
    let added: AddOffsetsToTxnResponse = client.call(ApiKey::AddOffsetsToTxn, 3, &add).await;
    added.error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_clients_learn_which_resource_was_denied() {
    let rules = [ResourceKind::Group, ResourceKind::TransactionalId]
        .map(|kind| Rule { user: "ANONYMOUS".to_owned(), ..allow(Operation::All, kind, ALLOWED) });
    let dir = tempfile::tempdir().unwrap();
    let (broker, _node) = with_users(dir.path(), rules.into()).await;
    let mut client = Kafka::connect(broker.address).await;

    assert_eq!(
        denied_topic(&mut client).await,
        [ResponseError::TopicAuthorizationFailed.code(); 3]
    );

    let group = ResponseError::GroupAuthorizationFailed.code();
    assert_eq!(add_offsets(&mut client, ALLOWED, "denied").await, group);

    let transaction = ResponseError::TransactionalIdAuthorizationFailed.code();
    assert_eq!(add_offsets(&mut client, "denied", ALLOWED).await, transaction);
    let find = FindCoordinatorRequest::default().with_key(text("denied")).with_key_type(1);
    let found: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 3, &find).await;
    assert_eq!(found.error_code, transaction);

    let idempotent = InitProducerIdRequest::default().with_transactional_id(None);
    let given: InitProducerIdResponse = client.call(ApiKey::InitProducerId, 4, &idempotent).await;
    assert_eq!(given.error_code, ResponseError::ClusterAuthorizationFailed.code());
    broker.stop().await;
}
