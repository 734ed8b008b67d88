//! Every API of both protocols rejects unauthorized clients without leaking information.

use std::{fs, path::Path};

use bytes::Bytes;
use serde::de::IgnoredAny;
use tidemark_controller::{AccessChange, Command, CreateTopic, Submission};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId,
    api::{Api, Request},
    frame::{Frame, FrameKind},
    kafka::{
        StrBytes,
        apis::{APIS, Api as KafkaApi},
        messages::{
            AlterConfigsRequest, AlterConfigsResponse, ApiKey, CreatePartitionsRequest,
            CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
            DeleteTopicsRequest, DeleteTopicsResponse, IncrementalAlterConfigsRequest,
            IncrementalAlterConfigsResponse, JoinGroupRequest, JoinGroupResponse, ProduceRequest,
            ProduceResponse, ResponseKind, TopicName, alter_configs_request,
            create_partitions_request::CreatePartitionsTopic,
            create_topics_request::CreatableTopic,
            incremental_alter_configs_request,
            produce_request::{PartitionProduceData, TopicProduceData},
        },
    },
    messages::{
        ControllerCommandRequest, DeleteRecordsRequest, DescribeBrokerRequest,
        DescribeReplicasRequest, FetchRequest, ListGroupsRequest, ListOffsetsRequest,
        ListOpenTransactionsRequest, ListTransactionsRequest, MetadataResponse, Operation, Pattern,
        Permission, ProduceRequest as NativeProduce, ResourceKind, Rule, SubscribePartition,
        SubscribeRequest,
    },
};
use tokio::time::{Duration, sleep};

use super::{
    fetch_request,
    harness::{Client, TestBroker, WAIT_MAX, batch, recent},
    kafka::{Kafka, text},
    users::{ROOT, SHOP, verifier, with_users},
};

/// Kafka's codes for resources that no rule allows.
const TOPIC_REFUSED: i16 = 29;
const GROUP_REFUSED: i16 = 30;

/// Changes the metadata with an internode request, which bypasses ACLs.
async fn command(client: &mut Client, command: Command) {
    let request = ControllerCommandRequest {
        command: Submission::Command(command).encode(),
        timeout_ms: 10_000,
    };
    client.call(&request, Bytes::new()).await.0.unwrap();
}

pub(super) async fn change(client: &mut Client, changes: Vec<AccessChange>) {
    command(client, Command::ChangeAccess { changes }).await;
}

async fn create(client: &mut Client, name: &str, id: TopicId) {
    let create = CreateTopic {
        name: name.to_owned(),
        id,
        partitions: 1,
        replication_factor: 1,
        settings: [].into(),
        seed: 0,
        validate_only: false,
        given: None,
        replicas: Vec::new(),
    };
    command(client, Command::CreateTopic(create)).await;
}

pub(super) fn allow(operation: Operation, topic: &str) -> Rule {
    Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Literal,
        name: topic.to_owned(),
        user: "ANONYMOUS".to_owned(),
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    }
}

/// Waits until the broker enforces the newest rules: it follows the controller a moment later.
pub(super) async fn until_enforced(broker: &TestBroker) {
    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    while broker.metric("tidemark_access_enforced") == 0.0 {
        assert!(tokio::time::Instant::now() < deadline, "ACLs are not enforced");
        sleep(Duration::from_millis(10)).await;
    }
}

/// The error codes of a response, one for each partition if it has any. `None` means success.
fn codes(api: Api, frame: &Frame) -> Vec<Option<ErrorCode>> {
    fn each<R: Request, T>(
        frame: &Frame,
        outcomes: impl FnOnce(R::Response) -> Vec<Result<T, Failure>>,
    ) -> Vec<Option<ErrorCode>> {
        let response = frame.message::<Result<R::Response, Failure>>().unwrap().unwrap();
        outcomes(response).into_iter().map(|one| one.err().map(|failure| failure.code)).collect()
    }
    match api {
        Api::Produce => each::<NativeProduce, _>(frame, |it| it.partitions),
        Api::Fetch => each::<FetchRequest, _>(frame, |it| it.partitions),
        Api::Subscribe => each::<SubscribeRequest, _>(frame, |it| it.partitions),
        Api::ListOffsets => each::<ListOffsetsRequest, _>(frame, |it| it.partitions),
        Api::DeleteRecords => match frame.message::<Result<IgnoredAny, Failure>>().unwrap() {
            Ok(_) => each::<DeleteRecordsRequest, _>(frame, |it| it.partitions),
            // A trim that keeps offloaded records is refused as a whole.
            Err(failure) => vec![Some(failure.code)],
        },
        Api::DescribeReplicas => each::<DescribeReplicasRequest, _>(frame, |it| it.partitions),
        // Lists leave out what the client may not see.
        Api::ListGroups => {
            each::<ListGroupsRequest, _>(frame, |it| it.groups.into_iter().map(Ok).collect())
        }
        Api::ListTransactions => each::<ListTransactionsRequest, _>(frame, |it| {
            it.transactions.into_iter().map(Ok).collect()
        }),
        Api::ListOpenTransactions => each::<ListOpenTransactionsRequest, _>(frame, |it| {
            it.transactions.into_iter().map(Ok).collect()
        }),
        Api::Metadata
        | Api::CreateTopic
        | Api::DeleteTopic
        | Api::AlterTopic
        | Api::AddPartitions
        | Api::DescribeTopic
        | Api::FindCoordinator
        | Api::GroupHeartbeat
        | Api::CommitOffsets
        | Api::FetchOffsets
        | Api::DeleteOffsets
        | Api::SeekGroup
        | Api::UndoSeek
        | Api::SeekHistory
        | Api::DescribeGroup
        | Api::DeleteGroup
        | Api::RemoveMember
        | Api::DescribeLag
        | Api::DescribeBroker
        | Api::DescribeLogDirs
        | Api::DescribeQuorum
        | Api::ChangeQuorum
        | Api::ChangeBroker
        | Api::ReassignPartitions
        | Api::PlanMoves
        | Api::ElectLeaders
        | Api::InitProducerId
        | Api::EndTransaction
        | Api::CommitTransactionalOffsets
        | Api::DescribeTransaction
        | Api::AbortTransaction
        | Api::ChangeAccess
        | Api::DescribeAccess
        | Api::Authenticate => {
            let outcome = frame.message::<Result<IgnoredAny, Failure>>().unwrap();
            vec![outcome.err().map(|failure| failure.code)]
        }
        _ => panic!("{api:?} is not a client API of the first two releases"),
    }
}

/// The requests in the samples of the protocol's document, which has at least one for each [`Api`].
pub(super) fn samples(is_wanted: fn(Api) -> bool) -> Vec<(Api, Vec<u8>)> {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("../protocol/fuzz/corpus/message");
    let seeds = fs::read_dir(seeds).unwrap().map(|seed| fs::read(seed.unwrap().path()).unwrap());
    let requests = seeds.filter(|seed| seed[1] == FrameKind::Request.number());
    let requests = requests
        .filter_map(|seed| Some((Api::from_number(seed[0].into())?, seed[2..].to_vec())))
        .filter(|(api, _)| is_wanted(*api));
    let requests: Vec<_> = requests.collect();
    for wanted in Api::ALL.iter().filter(|api| is_wanted(**api)) {
        assert!(requests.iter().any(|(api, _)| api == wanted), "{wanted:?} has no sample");
    }
    requests
}

/// The broker's response to each sample of a client request.
async fn native_responses(broker: &TestBroker, user: Option<&str>) -> Vec<(Api, Frame)> {
    let mut answers = Vec::new();
    for (api, header) in samples(|api| api.number() < Api::QuorumMessage.number()) {
        let mut client = broker.connect().await;
        if let Some(user) = user {
            client = client.logged_in(user).await;
        }
        let payload = payload(api, &header);
        client.send_frame(Ok(head(api, &header, payload.len())), payload).await;
        answers.push((api, client.receive_frame().await));
    }
    answers
}

#[tokio::test(flavor = "multi_thread")]
async fn native_denials_do_not_reveal_whether_a_resource_exists() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut node) = with_users(dir.path(), Vec::new()).await;
    // Ids cannot be guessed, so a client may learn that one does not exist. This is the id in the samples.
    let id = TopicId([
        0x8c, 0x0f, 0x7a, 0x3e, 0x5d, 0x1b, 0x4c, 0x2a, 0x9e, 0x6f, 1, 0x23, 0x45, 0x67, 0x89, 0xab,
    ]);
    create(&mut node, "other", id).await;
    let clients = [None, Some(SHOP)];
    let mut before = Vec::new();
    for user in clients {
        before.push(native_responses(&broker, user).await);
    }
    let mut root = broker.connect().await.logged_in(ROOT).await;
    let topics = [root.create_topic("clicks", 1).await, root.create_topic("orders", 1).await];
    root.leave_behind(("billing", "bank-1"), &topics).await;

    for (user, before) in clients.into_iter().zip(before) {
        let refusals: &[ErrorCode] = match user {
            None => &[ErrorCode::NotAuthenticated],
            Some(_) => &[
                ErrorCode::NotAuthorized,
                ErrorCode::TopicNotAuthorized,
                ErrorCode::GroupNotAuthorized,
                ErrorCode::TransactionNotAuthorized,
            ],
        };
        for ((api, before), (_, after)) in before.iter().zip(native_responses(&broker, user).await)
        {
            let codes = codes(*api, &after);
            match api {
                // Any client may try to authenticate, and the challenge differs each time.
                Api::Authenticate => continue,
                // These responses also list the coordinators that have responded.
                Api::ListGroups | Api::ListTransactions | Api::ListOpenTransactions => {
                    assert_eq!(codes, [], "{api:?}");
                    continue;
                }
                // This response also contains the metadata index.
                Api::Metadata if user.is_some() => {
                    let answer: Result<MetadataResponse, Failure> = after.message().unwrap();
                    assert_eq!(answer.unwrap().topics, []);
                    continue;
                }
                _ => {}
            }
            let is_refused =
                |code: &Option<ErrorCode>| code.is_some_and(|it| refusals.contains(&it));
            assert!(!codes.is_empty() && codes.iter().all(is_refused), "{api:?}: {codes:?}");
            assert_eq!(before.header, after.header, "{api:?} tells {user:?} what there is");
        }
    }
    broker.stop().await;
}

/// The head of a request whose header is encoded already.
pub(super) fn head(api: Api, header: &[u8], payload_bytes: usize) -> Bytes {
    let number = |bytes: usize| u32::try_from(bytes).unwrap().to_be_bytes();
    let mut head = number(16 + header.len() + payload_bytes).to_vec();
    head.extend([FrameKind::Request.number(), 0]);
    head.extend(api.number().to_be_bytes());
    head.extend([0; 4]);
    head.extend(number(header.len()));
    let crc = crc32fast::hash(&[&head, header].concat());
    [&head, &crc.to_be_bytes()[..], header].concat().into()
}

/// A payload of the length that a produce request's header declares.
fn payload(api: Api, header: &[u8]) -> Bytes {
    if api != Api::Produce {
        return Bytes::new();
    }
    let request: NativeProduce = tidemark_protocol::messagepack::decode(header, 100).unwrap();
    let bytes = request.partitions.iter().map(|part| part.batch_bytes as usize).sum();
    vec![0; bytes].into()
}

const OPEN_TO_ALL: [ApiKey; 9] = [
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::GetTelemetrySubscriptions,
    ApiKey::PushTelemetry,
    ApiKey::CreateDelegationToken,
    ApiKey::RenewDelegationToken,
    ApiKey::ExpireDelegationToken,
    ApiKey::DescribeDelegationToken,
];

/// Whether the generated request is denied. It names `abc` twice, so requests that create or change
/// something fail as duplicates instead; [`kafka_changes_require_authorization`] covers those.
fn is_refused(api: &KafkaApi, version: i16) -> bool {
    match api.key {
        key if OPEN_TO_ALL.contains(&key) => false,
        // Lists leave out what the client may not see.
        ApiKey::ListGroups
        | ApiKey::ListTransactions
        // These fail as duplicates before they are authorized.
        | ApiKey::CreateTopics
        | ApiKey::DeleteTopics
        | ApiKey::CreatePartitions
        | ApiKey::AlterConfigs
        | ApiKey::IncrementalAlterConfigs
        | ApiKey::JoinGroup
        | ApiKey::Produce => false,
        // Later versions use topic ids, and the generated id belongs to no topic.
        ApiKey::Fetch => version < 13,
        ApiKey::Metadata => version < 10,
        // Earlier versions have no field for the error.
        ApiKey::DescribeLogDirs => version >= 3,
        ApiKey::ElectLeaders => version >= 1,
        ApiKey::ListOffsets
        | ApiKey::OffsetCommit
        | ApiKey::OffsetFetch
        | ApiKey::FindCoordinator
        | ApiKey::Heartbeat
        | ApiKey::LeaveGroup
        | ApiKey::SyncGroup
        | ApiKey::DescribeGroups
        | ApiKey::DeleteRecords
        | ApiKey::InitProducerId
        | ApiKey::OffsetForLeaderEpoch
        | ApiKey::AddPartitionsToTxn
        | ApiKey::AddOffsetsToTxn
        | ApiKey::EndTxn
        | ApiKey::WriteTxnMarkers
        | ApiKey::TxnOffsetCommit
        | ApiKey::DescribeUserScramCredentials
        | ApiKey::AlterUserScramCredentials
        | ApiKey::DescribeAcls
        | ApiKey::CreateAcls
        | ApiKey::DeleteAcls
        | ApiKey::DescribeConfigs
        | ApiKey::AlterReplicaLogDirs
        | ApiKey::DeleteGroups
        | ApiKey::AlterPartitionReassignments
        | ApiKey::ListPartitionReassignments
        | ApiKey::OffsetDelete
        | ApiKey::DescribeClientQuotas
        | ApiKey::AlterClientQuotas
        | ApiKey::DescribeQuorum
        | ApiKey::UpdateFeatures
        | ApiKey::DescribeCluster
        | ApiKey::DescribeProducers
        | ApiKey::UnregisterBroker
        | ApiKey::DescribeTransactions
        | ApiKey::ConsumerGroupHeartbeat
        | ApiKey::ConsumerGroupDescribe
        | ApiKey::ShareGroupHeartbeat
        | ApiKey::ShareGroupDescribe
        | ApiKey::ShareFetch
        | ApiKey::ShareAcknowledge
        | ApiKey::DescribeShareGroupOffsets
        | ApiKey::AlterShareGroupOffsets
        | ApiKey::DeleteShareGroupOffsets
        | ApiKey::ListConfigResources
        | ApiKey::DescribeTopicPartitions => true,
        other => panic!("what does {other:?} answer without rights?"),
    }
}

/// The response of each Kafka API to a client without permissions.
async fn kafka_responses(
    broker: &TestBroker,
    user: Option<&str>,
) -> Vec<(&'static KafkaApi, i16, Bytes)> {
    let mut answers = Vec::new();
    for api in APIS.iter().filter(|api| api.key != ApiKey::Produce) {
        for version in api.min..=api.max {
            // A fetch with non-zero fields would name a session that does not exist.
            let byte = u8::from(api.key != ApiKey::Fetch);
            let mut client = Kafka::connect(broker.address).await;
            if let Some(user) = user {
                client = client.logged_in(user).await;
            }
            client.send(api, version, &api.example(version, byte)).await;
            let header_version = api.key.response_header_version(version);
            answers.push((api, version, client.receive(version, header_version).await));
        }
    }
    answers
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_denials_do_not_reveal_whether_a_resource_exists() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, _node) = with_users(dir.path(), Vec::new()).await;
    let clients = [None, Some(SHOP)];
    let mut before = Vec::new();
    for user in clients {
        before.push(kafka_responses(&broker, user).await);
    }
    let mut root = broker.connect().await.logged_in(ROOT).await;
    let describe = DescribeBrokerRequest { include_settings: false };
    let described = root.call(&describe, Bytes::new()).await.0.unwrap();
    assert_eq!(described.topics, 0, "a client without rights has created an internal topic");
    let topic = root.create_topic("abc", 1).await;
    root.leave_behind(("abc", "abc"), &[topic]).await;

    for (user, before) in clients.into_iter().zip(before) {
        let after = kafka_responses(&broker, user).await;
        for ((api, version, before), (.., after)) in before.into_iter().zip(after) {
            let key = api.key;
            // That response contains a random id.
            if key != ApiKey::GetTelemetrySubscriptions {
                assert_eq!(before, after, "{key:?} {version} tells {user:?} what there is");
            }
            let (known, mut answer) = (api.known(version), after);
            if known != version {
                answer = api.response_in(version, known, &answer).unwrap();
            }
            let told = format!("{:?}", ResponseKind::decode(key, &mut answer, known).unwrap());
            let is_told =
                [29, 30, 31, 53].iter().any(|code| told.contains(&format!("error_code: {code},")));
            // Any authenticated client may see the brokers.
            let is_refused =
                is_refused(api, version) && (user.is_none() || key != ApiKey::DescribeCluster);
            assert_eq!(is_told, is_refused, "{key:?} {version}, {user:?}: {told}");
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_changes_require_authorization() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut node = broker.connect().await.introduced().await;
    node.create_topic("orders", 1).await;
    change(&mut node, vec![AccessChange::Enforce(true)]).await;
    until_enforced(&broker).await;
    let mut client = Kafka::connect(broker.address).await;
    for name in ["orders", "missing"] {
        let name = || TopicName(text(name));
        let topic = CreatableTopic::default().with_name(name()).with_num_partitions(-5);
        let create = CreateTopicsRequest::default().with_topics(vec![topic]);
        let created: CreateTopicsResponse = client.call(ApiKey::CreateTopics, 7, &create).await;
        assert_eq!(created.topics[0].error_code, TOPIC_REFUSED);

        let delete = DeleteTopicsRequest::default().with_topic_names(vec![name()]);
        let deleted: DeleteTopicsResponse = client.call(ApiKey::DeleteTopics, 5, &delete).await;
        assert_eq!(deleted.responses[0].error_code, TOPIC_REFUSED);

        // The topic already has one partition, which the error must not reveal.
        let more = CreatePartitionsTopic::default().with_name(name()).with_count(1);
        let more = CreatePartitionsRequest::default().with_topics(vec![more]);
        let added: CreatePartitionsResponse = client.call(ApiKey::CreatePartitions, 3, &more).await;
        assert_eq!(added.results[0].error_code, TOPIC_REFUSED);

        let config = alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(name().0);
        let alter = AlterConfigsRequest::default().with_resources(vec![config]);
        let altered: AlterConfigsResponse = client.call(ApiKey::AlterConfigs, 2, &alter).await;
        let refused = altered.responses[0].error_code;
        assert_ne!(refused, 0);
        let config = incremental_alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(name().0);
        let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![config]);
        let altered: IncrementalAlterConfigsResponse =
            client.call(ApiKey::IncrementalAlterConfigs, 1, &alter).await;
        assert_eq!(altered.responses[0].error_code, refused);

        let records = Some(batch(&["a"]));
        let produce = TopicProduceData::default()
            .with_name(name())
            .with_partition_data(vec![PartitionProduceData::default().with_records(records)]);
        let produce = ProduceRequest::default().with_acks(-1).with_topic_data(vec![produce]);
        let produced: ProduceResponse = client.call(ApiKey::Produce, 9, &produce).await;
        assert_eq!(produced.responses[0].partition_responses[0].error_code, TOPIC_REFUSED);
    }
    let join = JoinGroupRequest::default()
        .with_group_id(text("billing").into())
        .with_session_timeout_ms(10_000)
        .with_protocol_type(StrBytes::from_static_str("consumer"));
    let joined: JoinGroupResponse = client.call(ApiKey::JoinGroup, 5, &join).await;
    assert_eq!(joined.error_code, GROUP_REFUSED);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_acl_ends_a_waiting_fetch_and_a_subscription() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut node = broker.connect().await.introduced().await;
    let partition = node.create_topic("orders", 1).await;
    let read = allow(Operation::Read, "orders");
    let rules = vec![AccessChange::AddRule(read.clone()), AccessChange::Enforce(true)];
    change(&mut node, rules).await;
    until_enforced(&broker).await;

    let (mut fetching, mut subscribed) = (broker.connect().await, broker.connect().await);
    fetching.send(&fetch_request(partition, 0, 60_000), Bytes::new()).await;
    let wanted = SubscribePartition { partition, leader_epoch: None, offset: 0 };
    let subscribe = SubscribeRequest {
        max_push_bytes: 1 << 20,
        credit_bytes: 1 << 20,
        partitions: vec![wanted],
        isolation: tidemark_protocol::messages::Isolation::ReadUncommitted,
        rack: None,
    };
    let correlation = subscribed.send(&subscribe, Bytes::new()).await;
    let (answer, _) = subscribed.receive::<SubscribeRequest>().await;
    answer.unwrap().partitions.remove(0).unwrap();

    change(&mut node, vec![AccessChange::RemoveRule(read)]).await;
    let (answer, _) = fetching.receive::<FetchRequest>().await;
    let refused = answer.unwrap().partitions.remove(0).unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotAuthenticated);
    let (push, _) = subscribed.receive_push(correlation).await;
    assert_eq!(push.partition, Some(partition));
    assert_eq!(push.outcome.unwrap_err().code, ErrorCode::NotAuthenticated);
    let (last, _) = subscribed.receive_push(correlation).await;
    assert_eq!(last.partition, None);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_may_do_only_what_its_acls_allow() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut node = broker.connect().await.introduced().await;
    for topic in ["orders", "prices"] {
        node.create_topic(topic, 1).await;
    }
    let write = Rule { user: SHOP.to_owned(), ..allow(Operation::Write, "orders") };
    let set = AccessChange::SetVerifier { user: SHOP.to_owned(), verifier: verifier() };
    change(&mut node, vec![set, AccessChange::AddRule(write), AccessChange::Enforce(true)]).await;
    until_enforced(&broker).await;

    let mut client = Kafka::connect(broker.address).await.logged_in(SHOP).await;
    let mut produce = async |topic: &str| {
        let partition = PartitionProduceData::default().with_records(Some(recent(&["a"])));
        let topic = TopicProduceData::default().with_name(TopicName(text(topic)));
        let topic = topic.with_partition_data(vec![partition]);
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(10_000);
        let request = request.with_topic_data(vec![topic]);
        let answer: ProduceResponse = client.call(ApiKey::Produce, 9, &request).await;
        answer.responses[0].partition_responses[0].error_code
    };
    assert_eq!(produce("orders").await, 0);
    assert_eq!(produce("prices").await, TOPIC_REFUSED);
    assert_eq!(produce("missing").await, TOPIC_REFUSED);

    // Without its user, the connection has no rights left.
    change(&mut node, vec![AccessChange::RemoveUser { user: SHOP.to_owned() }]).await;
    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    while produce("orders").await == 0 {
        assert!(tokio::time::Instant::now() < deadline, "a user that was removed still writes");
    }
    assert_eq!(produce("orders").await, TOPIC_REFUSED);
    broker.stop().await;
}
