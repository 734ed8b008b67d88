//! ACLs that come from a Kafka cluster mean what they meant there.

use tidemark_protocol::{
    kafka::messages::{
        DeleteAclsRequest, DeleteAclsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
        delete_acls_request::DeleteAclsFilter, delete_topics_request::DeleteTopicState,
    },
    messages::{Operation, ResourceKind, Rule},
};
use uuid::Uuid;

use super::*;
use crate::server::tests::rights::allow;

/// In a filter: any resource type, pattern, operation or permission.
const ANY: i8 = 1;

#[tokio::test(flavor = "multi_thread")]
async fn all_on_the_cluster_deletes_topics_by_name_and_by_id() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    native.create_topic("named", 1).await;
    let id = Uuid::from_bytes(native.create_topic("numbered", 1).await.topic_id.0);
    let rule = Rule { resource: ResourceKind::Cluster, ..allow(Operation::All, "kafka-cluster") };
    change(&broker, ChangeAccessRequest { add_rules: vec![rule], ..no_change() }).await;
    change(&broker, ChangeAccessRequest { enforced: Some(true), ..no_change() }).await;
    assert!(broker.inner().image().access().enforced);

    let topics = vec![
        DeleteTopicState::default().with_name(Some(text("named").into())),
        DeleteTopicState::default().with_topic_id(id),
    ];
    let request = DeleteTopicsRequest::default().with_topics(topics).with_timeout_ms(30_000);
    let mut client = Kafka::connect(broker.address).await;
    let response: DeleteTopicsResponse = client.call(ApiKey::DeleteTopics, 6, &request).await;
    let codes: Vec<_> = response.responses.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [0, 0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_finds_a_subject_in_any_spelling() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let rule = |user: &str| Rule { user: user.to_owned(), ..allow(Operation::Read, "orders") };
    let add_rules = vec![rule("serialNumber=42"), rule("serialNumber=43")];
    change(&broker, ChangeAccessRequest { add_rules, ..no_change() }).await;

    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(Some(text("User:2.5.4.5=#13023432")))
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    let mut client = Kafka::connect(broker.address).await;
    let response: DeleteAclsResponse = client.call(ApiKey::DeleteAcls, 3, &request).await;
    let deleted = response.filter_results[0].matching_acls.iter();
    let deleted: Vec<_> = deleted.map(|acl| (acl.principal.as_str(), acl.error_code)).collect();
    assert_eq!(deleted, [("User:serialNumber=42", 0)]);
    broker.stop().await;
}
