//! APIs that Kafka's tools need beyond those that its clients use.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidemark_protocol::{
    kafka::{
        apis,
        messages::{
            AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
            AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
            AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ApiKey,
            ApiVersionsRequest, ApiVersionsResponse, CreateAclsRequest, CreateAclsResponse,
            DescribeAclsRequest, DescribeAclsResponse, DescribeClusterRequest,
            DescribeClusterResponse, DescribeDelegationTokenRequest,
            DescribeDelegationTokenResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
            DescribeQuorumRequest, DescribeQuorumResponse, DescribeTopicPartitionsRequest,
            DescribeTopicPartitionsResponse, FetchRequest, FetchResponse, ProduceRequest,
            ProduceResponse, SaslHandshakeRequest, SaslHandshakeResponse, UnregisterBrokerRequest,
            UnregisterBrokerResponse,
            alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
            alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic},
            alter_user_scram_credentials_request::{
                ScramCredentialDeletion, ScramCredentialUpsertion,
            },
            create_acls_request::AclCreation,
            describe_quorum_request::{PartitionData, TopicData},
            describe_topic_partitions_request::{Cursor, TopicRequest},
            fetch_request::{FetchPartition, FetchTopic},
            produce_request::{PartitionProduceData, TopicProduceData},
        },
    },
    messages::MetadataRequest,
};
use tidemark_runtime::disk::FaultyDisk;

use super::{
    harness::{TestBroker, recent},
    kafka::{Kafka, text},
};

const TOPIC: &str = "orders";
const UNKNOWN_TOPIC: i16 = 3;
const NOT_LEADER: i16 = 6;
const INVALID_REPLICATION_FACTOR: i16 = 38;
const RESOURCE_NOT_FOUND: i16 = 91;

/// The codes are those of Kafka 4.4 without an authorizer and with a plaintext listener.
#[tokio::test(flavor = "multi_thread")]
async fn security_apis_report_that_security_is_disabled() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let login = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
    let login: SaslHandshakeResponse = client.call(ApiKey::SaslHandshake, 1, &login).await;
    assert_eq!((login.error_code, login.mechanisms.len()), (34, 0));
    for version in 0..=3 {
        let acls: DescribeAclsResponse =
            client.call(ApiKey::DescribeAcls, version, &DescribeAclsRequest::default()).await;
        assert_eq!((acls.error_code, acls.resources.len()), (54, 0));
    }
    let two = CreateAclsRequest::default().with_creations(vec![AclCreation::default(); 2]);
    let made: CreateAclsResponse = client.call(ApiKey::CreateAcls, 3, &two).await;
    assert_eq!(made.results.iter().map(|one| one.error_code).collect::<Vec<_>>(), [54, 54]);
    let tokens: DescribeDelegationTokenResponse = client
        .call(ApiKey::DescribeDelegationToken, 3, &DescribeDelegationTokenRequest::default())
        .await;
    assert_eq!(tokens.error_code, 64);
    let change = AlterUserScramCredentialsRequest::default()
        .with_deletions(vec![ScramCredentialDeletion::default().with_name(text("a"))])
        .with_upsertions(vec![ScramCredentialUpsertion::default().with_name(text("b"))]);
    let changed: AlterUserScramCredentialsResponse =
        client.call(ApiKey::AlterUserScramCredentials, 0, &change).await;
    let codes: Vec<_> = changed.results.iter().map(|one| one.error_code).collect();
    assert_eq!(codes, [RESOURCE_NOT_FOUND, 33]);
    broker.stop().await;
}

/// kafbat, kadm and kminion read the cluster's version from it. A minimum of 0 ends older Java clients (KAFKA-17011).
#[tokio::test(flavor = "multi_thread")]
async fn tools_can_read_the_equivalent_kafka_version() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let versions: ApiVersionsResponse =
        client.call(ApiKey::ApiVersions, 3, &ApiVersionsRequest::default()).await;
    let finalized = versions.finalized_features.iter();
    let finalized: Vec<_> = finalized.map(|one| (&*one.name, one.max_version_level)).collect();
    assert!(finalized.contains(&("metadata.version", 25)), "{finalized:?}");
    assert!(versions.supported_features.iter().all(|one| one.min_version >= 1));
    assert_eq!(versions.supported_features.len(), finalized.len());
    broker.stop().await;
}

/// If another cluster takes over an address, it must not serve the old cluster's clients (KIP-1242).
#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_another_cluster_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let api = apis::find(18).unwrap();
    client.send(api, 5, b"\x04abc\x021\x06other\0\0\0\x01\0").await;
    let answer = client.receive(5, 0).await;
    assert_eq!(answer[..3], [0, 129, 1], "an error, and no APIs: {answer:?}");
    let versions: ApiVersionsResponse =
        client.call(ApiKey::ApiVersions, 5, &ApiVersionsRequest::default()).await;
    assert_eq!(versions.error_code, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_broker_cannot_be_unregistered() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    for id in [77, -5] {
        let remove = UnregisterBrokerRequest::default().with_broker_id(id.into());
        let removed: UnregisterBrokerResponse =
            client.call(ApiKey::UnregisterBroker, 0, &remove).await;
        assert_eq!(removed.error_code, 102, "{removed:?}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn alter_replica_log_dirs_accepts_only_the_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;
    let dirs: DescribeLogDirsResponse =
        client.call(ApiKey::DescribeLogDirs, 5, &DescribeLogDirsRequest::default()).await;
    for (path, expected) in
        [(dirs.results[0].log_dir.clone(), [0, UNKNOWN_TOPIC]), (text("/nowhere"), [57, 57])]
    {
        let topic = AlterReplicaLogDirTopic::default()
            .with_name(text(TOPIC).into())
            .with_partitions(vec![0, 9]);
        let dir = AlterReplicaLogDir::default().with_path(path).with_topics(vec![topic]);
        let alter = AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]);
        let altered: AlterReplicaLogDirsResponse =
            client.call(ApiKey::AlterReplicaLogDirs, 2, &alter).await;
        let codes: Vec<_> =
            altered.results[0].partitions.iter().map(|one| one.error_code).collect();
        assert_eq!(codes, expected);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_descriptions_are_paginated() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    native.create_topic("a", 3).await;
    native.create_topic("b", 2).await;
    let mut client = Kafka::connect(broker.address).await;
    let topics = ["b", "a", "missing", "bad name"]
        .map(|name| TopicRequest::default().with_name(text(name).into()));
    let mut ask = DescribeTopicPartitionsRequest::default()
        .with_topics(topics.to_vec())
        .with_response_partition_limit(2);
    let mut pages = Vec::new();
    loop {
        let page: DescribeTopicPartitionsResponse =
            client.call(ApiKey::DescribeTopicPartitions, 0, &ask).await;
        let failed = page.topics.iter().filter(|topic| topic.error_code != 0);
        let failed: Vec<_> =
            failed.map(|one| (one.name.as_ref().unwrap().as_str(), one.error_code)).collect();
        assert_eq!(failed, [("bad name", 17), ("missing", UNKNOWN_TOPIC)]);
        let topics = page.topics.iter().filter(|topic| topic.error_code == 0).map(|topic| {
            let partitions = topic.partitions.iter().map(|one| one.partition_index);
            (topic.name.as_ref().unwrap().to_string(), partitions.collect())
        });
        pages.push(topics.collect::<Vec<(String, Vec<i32>)>>());
        let Some(next) = page.next_cursor else { break };
        let cursor = Cursor::default()
            .with_topic_name(next.topic_name)
            .with_partition_index(next.partition_index);
        ask.cursor = Some(cursor);
    }
    let page = |topics: &[(&str, &[i32])]| {
        topics.iter().map(|(name, list)| ((*name).to_owned(), list.to_vec())).collect::<Vec<_>>()
    };
    let expected =
        [page(&[("a", &[0, 1])]), page(&[("a", &[2]), ("b", &[0])]), page(&[("b", &[1])])];
    assert_eq!(pages, expected);
    broker.stop().await;
}

/// Any node responds on behalf of the active controller, and a broker that does not lead a partition names its leader.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_the_current_leaders() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_400, &[]).await;
    let mut native = nodes[0].connect().await;
    let partition = native.create_topic(TOPIC, 1).await;
    let (found, _) = native.call(&MetadataRequest::default(), Bytes::new()).await;
    let leader = i32::try_from(found.unwrap().topics[0].partitions[0].leader.unwrap()).unwrap();
    let id = uuid::Uuid::from_bytes(partition.topic_id.0);
    for (node, number) in nodes.iter().zip(1..) {
        let mut client = Kafka::connect(node.address).await;
        let of_metadata = TopicData::default()
            .with_topic_name(text("__cluster_metadata").into())
            .with_partitions(vec![PartitionData::default()]);
        let ask = DescribeQuorumRequest::default().with_topics(vec![of_metadata]);
        let quorum: DescribeQuorumResponse = client.call(ApiKey::DescribeQuorum, 2, &ask).await;
        let voters = quorum.topics[0].partitions[0].current_voters.iter();
        let voters: BTreeSet<_> = voters.map(|one| one.replica_id.0).collect();
        assert_eq!((voters.len(), quorum.nodes.len()), (3, 3), "{quorum:?}");
        // `--bootstrap-controller` looks for controllers.
        let ask = DescribeClusterRequest::default().with_endpoint_type(2);
        let cluster: DescribeClusterResponse = client.call(ApiKey::DescribeCluster, 1, &ask).await;
        assert_eq!((cluster.error_code, cluster.endpoint_type, cluster.brokers.len()), (0, 2, 3));
        if number == leader {
            continue;
        }

        let data = PartitionProduceData::default().with_records(Some(recent(&["a"])));
        let data = TopicProduceData::default().with_topic_id(id).with_partition_data(vec![data]);
        let produce = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(9000)
            .with_topic_data(vec![data]);
        let produced: ProduceResponse = client.call(ApiKey::Produce, 13, &produce).await;
        let refused = &produced.responses[0].partition_responses[0];
        assert_eq!((refused.error_code, refused.current_leader.leader_id.0), (NOT_LEADER, leader));
        assert_eq!(produced.node_endpoints[0].node_id.0, leader, "{produced:?}");

        let asked = FetchPartition::default().with_partition_max_bytes(1 << 20);
        let asked = FetchTopic::default().with_topic_id(id).with_partitions(vec![asked]);
        let fetch = FetchRequest::default().with_max_bytes(1 << 20).with_topics(vec![asked]);
        let fetched: FetchResponse = client.call(ApiKey::Fetch, 18, &fetch).await;
        let refused = &fetched.responses[0].partitions[0];
        assert_eq!((refused.error_code, refused.current_leader.leader_id.0), (NOT_LEADER, leader));
        assert_eq!(fetched.node_endpoints[0].node_id.0, leader, "{fetched:?}");
    }
    for node in nodes {
        node.stop().await;
    }
}

/// `kafka-reassign-partitions --disallow-replication-factor-change` guards against a plan that names too few.
#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_changes_the_replication_factor_only_if_allowed() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_410, &[]).await;
    nodes[0].connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(nodes[0].address).await;
    for (may, expected) in [(false, INVALID_REPLICATION_FACTOR), (true, 0)] {
        let partition =
            ReassignablePartition::default().with_replicas(Some(vec![1.into(), 2.into()]));
        let topic = ReassignableTopic::default()
            .with_name(text(TOPIC).into())
            .with_partitions(vec![partition]);
        let reassign = AlterPartitionReassignmentsRequest::default()
            .with_timeout_ms(9000)
            .with_allow_replication_factor_change(may)
            .with_topics(vec![topic]);
        let reassigned: AlterPartitionReassignmentsResponse =
            client.call(ApiKey::AlterPartitionReassignments, 1, &reassign).await;
        let outcome = &reassigned.responses[0].partitions[0];
        assert_eq!(outcome.error_code, expected, "{reassigned:?}");
    }
    for node in nodes {
        node.stop().await;
    }
}
