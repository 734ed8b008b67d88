//! The Kafka protocol handler, driven by the client side of the codec: every API in every advertised version.

mod cold_reads;
mod denials;
mod fetch_sessions;
mod follower_reads;
mod heartbeats;
mod read_your_writes;
mod streams;
mod timeouts;

use std::{fmt::Debug, net::SocketAddr, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidemark_protocol::kafka::{
    Decodable, Encodable, HeaderVersion, Message, StrBytes,
    apis::{APIS, Api},
    message_set::{Bounds, to_set},
    messages::{
        ApiKey, ApiVersionsRequest, ApiVersionsResponse, CreateTopicsRequest, CreateTopicsResponse,
        DeleteRecordsRequest, DeleteRecordsResponse, DescribeConfigsRequest,
        DescribeConfigsResponse, FetchRequest, FetchResponse, FindCoordinatorRequest,
        FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
        JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, ListOffsetsRequest,
        ListOffsetsResponse, MetadataRequest, MetadataResponse, OffsetCommitRequest,
        OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, ProduceRequest,
        ProduceResponse, ResponseHeader, ResponseKind, SyncGroupRequest, SyncGroupResponse,
        create_topics_request::CreatableTopic,
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        describe_configs_request::DescribeConfigsResource,
        fetch_request::{FetchPartition, FetchTopic},
        join_group_request::JoinGroupRequestProtocol,
        leave_group_request::MemberIdentity,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::{
            OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
        },
        produce_request::{PartitionProduceData, TopicProduceData},
        sync_group_request::SyncGroupRequestAssignment,
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::harness::{TestBroker, batch, recent};

const TOPIC: &str = "abc";
/// Clients retry after these error codes.
pub(super) const COORDINATOR_LOADING: i16 = 14;
pub(super) const NOT_COORDINATOR: i16 = 16;
const MEMBER_ID_REQUIRED: i16 = 79;

pub(super) struct Kafka {
    stream: TcpStream,
}

impl Kafka {
    pub(super) async fn connect(address: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(address).await.unwrap() }
    }

    pub(super) async fn send(&mut self, api: &Api, version: i16, body: &[u8]) {
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        frame.put_i16(api.key as i16);
        frame.put_i16(version);
        frame.put_i32(version.into());
        frame.put_i16(-1);
        if api.key.request_header_version(version) >= 2 {
            frame.put_u8(0);
        }
        frame.put_slice(body);
        let length = i32::try_from(frame.len() - 4).unwrap();
        frame[..4].copy_from_slice(&length.to_be_bytes());
        self.stream.write_all(&frame).await.unwrap();
    }

    /// The body of the next response.
    pub(super) async fn receive(&mut self, version: i16, header_version: i16) -> Bytes {
        let length = tokio::time::timeout(Duration::from_secs(20), self.stream.read_i32()).await;
        let length = length.expect("an answer in time").expect("an answer, not the end");
        let mut whole = vec![0; usize::try_from(length).unwrap()];
        self.stream.read_exact(&mut whole).await.unwrap();
        let mut whole = Bytes::from(whole);
        let header = ResponseHeader::decode(&mut whole, header_version).unwrap();
        assert_eq!(header.correlation_id, i32::from(version));
        whole
    }

    pub(super) async fn call<
        Q: Encodable + Debug + Message,
        A: Decodable + HeaderVersion + Message,
    >(
        &mut self,
        key: ApiKey,
        version: i16,
        request: &Q,
    ) -> A {
        self.ask(key, version, request).await;
        self.answer(key, version).await
    }

    /// Sends a request without waiting for its response.
    pub(super) async fn ask<Q: Encodable + Debug + Message>(
        &mut self,
        key: ApiKey,
        version: i16,
        request: &Q,
    ) {
        let (api, version) = served(key, version);
        let mut body = BytesMut::new();
        let known = version.clamp(Q::VERSIONS.min, Q::VERSIONS.max);
        request.encode(&mut body, known).unwrap_or_else(|error| panic!("{request:?}: {error}"));
        if known != version {
            body = api.request_in(known, version, &body).unwrap().into();
        }
        self.send(api, version, &body).await;
    }

    /// Receives the response to the oldest pending request.
    pub(super) async fn answer<A: Decodable + HeaderVersion + Message>(
        &mut self,
        key: ApiKey,
        version: i16,
    ) -> A {
        let (api, version) = served(key, version);
        let mut answer = self.receive(version, A::header_version(version)).await;
        let known = version.clamp(A::VERSIONS.min, A::VERSIONS.max);
        if known != version {
            answer = api.response_in(version, known, &answer).unwrap();
        }
        let decoded = A::decode(&mut answer, known).unwrap();
        assert_eq!(answer.remaining(), 0, "{key:?} {version}");
        decoded
    }

    /// Sends a length-prefixed message without a request header.
    pub(super) async fn send_bare(&mut self, message: &[u8]) {
        self.stream.write_u32(u32::try_from(message.len()).unwrap()).await.unwrap();
        self.stream.write_all(message).await.unwrap();
    }

    pub(super) async fn receive_bare(&mut self) -> Vec<u8> {
        let length = tokio::time::timeout(Duration::from_secs(20), self.stream.read_u32()).await;
        let length = length.expect("an answer in time").expect("an answer, not the end");
        let mut message = vec![0; length as usize];
        self.stream.read_exact(&mut message).await.unwrap();
        message
    }

    /// Waits until the broker has closed the connection, with nothing left to read.
    pub(super) async fn closed(&mut self) {
        let end = tokio::time::timeout(Duration::from_secs(20), self.stream.read_u8()).await;
        let end = end.expect("the connection stays open").expect_err("an answer, not the end");
        assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof, "{end}");
    }

    /// Whether a write to the socket still succeeds.
    pub(super) async fn can_write(&mut self) -> bool {
        self.stream.write_all(&[0]).await.is_ok()
    }
}

/// The API, and its supported version that is closest to `version`.
fn served(key: ApiKey, version: i16) -> (&'static Api, i16) {
    let api = APIS.iter().find(|api| api.key == key).unwrap();
    (api, version.clamp(api.min, api.max))
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Most fields contain nonsense, and most named resources do not exist. Every request must still get a response.
#[tokio::test(flavor = "multi_thread")]
async fn every_api_responds_in_every_version() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    for api in APIS {
        for (version, byte) in (api.min..=api.max).flat_map(|version| [(version, 0), (version, 1)])
        {
            if api.key == ApiKey::Produce {
                // acks=0 gets no response, and acks=257 is invalid.
                continue;
            }
            let mut client = Kafka::connect(broker.address).await;
            client.send(api, version, &api.example(version, byte)).await;
            let header_version = api.key.response_header_version(version);
            let mut answer = client.receive(version, header_version).await;
            let known = api.known(version);
            if known != version {
                answer = api.response_in(version, known, &answer).unwrap();
            }
            let decoded = ResponseKind::decode(api.key, &mut answer, known);
            assert!(decoded.is_ok(), "{:?} {version}: {decoded:?}", api.key);
            assert_eq!(answer.len(), 0, "{:?} {version}: {decoded:?}", api.key);
        }
    }
    broker.stop().await;
}

/// A newer client uses a version that this broker does not know, and must be able to fall back (KIP-511).
#[tokio::test(flavor = "multi_thread")]
async fn an_unsupported_api_versions_request_gets_a_version_0_response() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let api = APIS.iter().find(|api| api.key == ApiKey::ApiVersions).unwrap();
    client.send(api, api.max + 1, b"what comes then").await;
    let mut answer = client.receive(api.max + 1, 0).await;
    let versions = ApiVersionsResponse::decode(&mut answer, 0).unwrap();
    assert_eq!((versions.error_code, answer.len()), (35, 0));
    let [row] = &versions.api_keys[..] else { panic!("{versions:?}") };
    assert_eq!((row.api_key, row.min_version, row.max_version), (18, api.min, api.max));
    let versions: ApiVersionsResponse =
        client.call(ApiKey::ApiVersions, api.max, &ApiVersionsRequest::default()).await;
    let of_streams = tidemark_protocol::kafka::streams::Api::ALL;
    assert_eq!(versions.api_keys.len(), APIS.len() + of_streams.len());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn produce_and_fetch_work_in_every_version() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    for version in 0..=18 {
        let name = text(&format!("topic-{version}"));
        let topic = CreatableTopic::default()
            .with_name(name.clone().into())
            .with_num_partitions(1)
            .with_replication_factor(1);
        let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(9000);
        let created: CreateTopicsResponse =
            client.call(ApiKey::CreateTopics, version, &create).await;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");

        let asked = MetadataRequestTopic::default().with_name(Some(name.clone().into()));
        let metadata = MetadataRequest::default().with_topics(Some(vec![asked]));
        let metadata: MetadataResponse = client.call(ApiKey::Metadata, version, &metadata).await;
        assert_eq!(metadata.brokers[0].port, i32::from(broker.address.port()));
        assert_eq!(metadata.topics[0].partitions[0].leader_id, metadata.brokers[0].node_id);

        let records = |is_old, magic| {
            let batch = recent(&["a", "b"]);
            if is_old { to_set(batch, magic, 0, Bounds::UNLIMITED).unwrap().set } else { batch }
        };
        let data = PartitionProduceData::default()
            .with_records(Some(records(version < 3, u8::from(version == 2))));
        let mut data = TopicProduceData::default().with_partition_data(vec![data]);
        if version >= 13 {
            data = data.with_topic_id(created_id(&metadata, version));
        } else {
            data = data.with_name(name.clone().into());
        }
        let produce = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(9000)
            .with_topic_data(vec![data]);
        let produced: ProduceResponse = client.call(ApiKey::Produce, version, &produce).await;
        let outcome = &produced.responses[0].partition_responses[0];
        assert_eq!((outcome.error_code, outcome.base_offset), (0, 0), "{produced:?}");

        let asked = ListOffsetsPartition::default().with_timestamp(-1);
        let asked =
            ListOffsetsTopic::default().with_name(name.clone().into()).with_partitions(vec![asked]);
        let list = ListOffsetsRequest::default().with_topics(vec![asked]);
        let listed: ListOffsetsResponse = client.call(ApiKey::ListOffsets, version, &list).await;
        assert_eq!(listed.topics[0].partitions[0].offset, 2, "{listed:?}");

        let asked = FetchPartition::default().with_partition_max_bytes(1 << 20);
        let mut topic = FetchTopic::default().with_partitions(vec![asked]);
        if version >= 13 {
            topic = topic.with_topic_id(created_id(&metadata, version));
        } else {
            topic = topic.with_topic(name.into());
        }
        let fetch = FetchRequest::default().with_max_bytes(1 << 20).with_topics(vec![topic]);
        let fetched: FetchResponse = client.call(ApiKey::Fetch, version, &fetch).await;
        let found = &fetched.responses[0].partitions[0];
        assert_eq!((found.error_code, found.high_watermark), (0, 2), "{fetched:?}");
        let expected = records(version < 4, u8::from(version >= 2));
        assert_eq!(found.records.as_ref().unwrap().len(), expected.len());
    }
    broker.stop().await;
}

/// A program that keeps the last thousand records computes a negative offset when there are fewer.
#[tokio::test(flavor = "multi_thread")]
async fn delete_records_rejects_negative_offsets_other_than_latest() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let topic = native.create_topic(TOPIC, 1).await;
    native.produce(topic, batch(&["a", "b"])).await.unwrap();
    let mut client = Kafka::connect(broker.address).await;
    // Each case has the requested offset, the expected error code and the resulting log start.
    for (offset, expected) in [(-998, (1, -1)), (3, (1, -1)), (1, (0, 1)), (-1, (0, 2))] {
        let asked = DeleteRecordsPartition::default().with_offset(offset);
        let asked = DeleteRecordsTopic::default()
            .with_name(text(TOPIC).into())
            .with_partitions(vec![asked]);
        let delete = DeleteRecordsRequest::default().with_topics(vec![asked]).with_timeout_ms(9000);
        let deleted: DeleteRecordsResponse = client.call(ApiKey::DeleteRecords, 2, &delete).await;
        let outcome = &deleted.topics[0].partitions[0];
        assert_eq!((outcome.error_code, outcome.low_watermark), expected, "before {offset}");
    }
    broker.stop().await;
}

/// A few bytes request all settings of a broker. Responding to each repetition would exhaust the broker's memory.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_items_of_a_request_get_one_result() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let resource = DescribeConfigsResource::default().with_resource_type(4);
    let describe = DescribeConfigsRequest::default().with_resources(vec![resource; 1000]);
    let described: DescribeConfigsResponse =
        client.call(ApiKey::DescribeConfigs, 4, &describe).await;
    assert_eq!(described.results.len(), 1);
    broker.stop().await;
}

fn created_id(metadata: &MetadataResponse, version: i16) -> uuid::Uuid {
    let id = metadata.topics[0].topic_id;
    assert!(!id.is_nil(), "no topic id in version {version}");
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn members_join_commit_and_leave_in_every_version() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let topic = broker.connect().await.create_topic(TOPIC, 1).await;
    let id = uuid::Uuid::from_bytes(topic.topic_id.0);
    let mut client = Kafka::connect(broker.address).await;
    for version in 0..=10 {
        let group = text(&format!("group-{version}"));
        let mut find = FindCoordinatorRequest::default();
        if version >= 4 {
            find = find.with_coordinator_keys(vec![group.clone()]);
        } else {
            find = find.with_key(group.clone());
        }
        let found: FindCoordinatorResponse =
            client.call(ApiKey::FindCoordinator, version, &find).await;
        let port = found.coordinators.first().map_or(found.port, |one| one.port);
        assert_eq!(port, i32::from(broker.address.port()), "{found:?}");

        let joined = join(&mut client, version, &group).await;
        assert_eq!(joined.leader, joined.member_id);
        assert_eq!(&joined.members[0].metadata[..], b"about me");
        let member = joined.member_id.clone();
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(member.clone())
            .with_assignment(Bytes::from_static(b"for me"));
        let sync = SyncGroupRequest::default()
            .with_group_id(group.clone().into())
            .with_generation_id(joined.generation_id)
            .with_member_id(member.clone())
            .with_assignments(vec![assignment]);
        let synced: SyncGroupResponse = client.call(ApiKey::SyncGroup, version, &sync).await;
        assert_eq!((synced.error_code, &synced.assignment[..]), (0, &b"for me"[..]));

        let beat = HeartbeatRequest::default()
            .with_group_id(group.clone().into())
            .with_generation_id(joined.generation_id)
            .with_member_id(member.clone());
        let heard: HeartbeatResponse = client.call(ApiKey::Heartbeat, version, &beat).await;
        assert_eq!(heard.error_code, 0);
        // The oldest commits name no member.
        let non_member = JoinGroupResponse::default().with_generation_id(-1);
        match version {
            0 => offsets(&mut client, version, id, &text("empty-group"), &non_member).await,
            _ => offsets(&mut client, version, id, &group, &joined).await,
        }

        let mut leave = LeaveGroupRequest::default().with_group_id(group.into());
        if version >= 3 {
            leave = leave.with_members(vec![MemberIdentity::default().with_member_id(member)]);
        } else {
            leave = leave.with_member_id(member);
        }
        let left: LeaveGroupResponse = client.call(ApiKey::LeaveGroup, version, &leave).await;
        let code = left.members.first().map_or(left.error_code, |one| one.error_code);
        assert_eq!(code, 0, "{left:?}");
    }
    broker.stop().await;
}

/// From version 4 on, the first join fails with `MEMBER_ID_REQUIRED` and assigns the id.
async fn join(client: &mut Kafka, version: i16, group: &StrBytes) -> JoinGroupResponse {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(Bytes::from_static(b"about me"));
    let mut join = JoinGroupRequest::default()
        .with_group_id(group.clone().into())
        .with_session_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    if version >= 1 {
        join = join.with_rebalance_timeout_ms(10_000);
    }
    loop {
        let joined: JoinGroupResponse = client.call(ApiKey::JoinGroup, version, &join).await;
        match joined.error_code {
            COORDINATOR_LOADING | NOT_COORDINATOR => {}
            MEMBER_ID_REQUIRED => join = join.with_member_id(joined.member_id),
            0 => return joined,
            _ => panic!("{joined:?}"),
        }
    }
}

/// Version 10 names the topic by its id, and the others by its name.
async fn offsets(
    client: &mut Kafka,
    version: i16,
    topic_id: uuid::Uuid,
    group: &StrBytes,
    joined: &JoinGroupResponse,
) {
    let commit = OffsetCommitRequestPartition::default()
        .with_committed_offset(7)
        .with_committed_metadata(Some(text("so far")));
    let commit = OffsetCommitRequestTopic::default()
        .with_name(text(TOPIC).into())
        .with_topic_id(topic_id)
        .with_partitions(vec![commit]);
    let commit = OffsetCommitRequest::default()
        .with_group_id(group.clone().into())
        .with_generation_id_or_member_epoch(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_topics(vec![commit]);
    let committed: OffsetCommitResponse = client.call(ApiKey::OffsetCommit, version, &commit).await;
    assert_eq!(committed.topics[0].partitions[0].error_code, 0, "{committed:?}");

    let name = || text(TOPIC).into();
    let mut fetch = OffsetFetchRequest::default();
    if version >= 8 {
        let topic = OffsetFetchRequestTopics::default()
            .with_name(name())
            .with_topic_id(topic_id)
            .with_partition_indexes(vec![0]);
        let of_group = OffsetFetchRequestGroup::default().with_group_id(group.clone().into());
        fetch = fetch.with_groups(vec![of_group.with_topics(Some(vec![topic]))]);
    } else {
        let topic =
            OffsetFetchRequestTopic::default().with_name(name()).with_partition_indexes(vec![0]);
        fetch = fetch.with_group_id(group.clone().into()).with_topics(Some(vec![topic]));
    }
    let fetched: OffsetFetchResponse = client.call(ApiKey::OffsetFetch, version, &fetch).await;
    let found = if version >= 8 {
        let found = &fetched.groups[0].topics[0].partitions[0];
        (found.committed_offset, found.metadata.clone())
    } else {
        let found = &fetched.topics[0].partitions[0];
        (found.committed_offset, found.metadata.clone())
    };
    assert_eq!(found, (7, Some(text("so far"))), "{fetched:?}");
}
