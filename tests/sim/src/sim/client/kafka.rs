//! Encodes requests and decodes responses in the Kafka protocol.

pub(in crate::sim) mod records;
pub(in crate::sim) mod session;

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::protocol::Request;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TopicPartition,
    kafka::{
        Decodable, Encodable as _, HeaderVersion, ResponseError, StrBytes,
        error::to_kafka,
        messages::{
            ApiVersionsRequest, GroupId, HeartbeatResponse, IncrementalAlterConfigsRequest,
            IncrementalAlterConfigsResponse, JoinGroupResponse, LeaveGroupResponse,
            OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
            RequestHeader, ResponseHeader, SyncGroupResponse, TopicName,
            incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
            offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
            offset_fetch_request::OffsetFetchRequestTopic,
        },
        streams,
    },
    messages::{CommitOffsetsRequest, FetchOffsetsRequest, OffsetToCommit},
};

use super::{
    ClientId,
    request::{Correlation, KafkaRequest, Response},
    user_name,
};
use crate::sim::shape::LEDGER;

/// The versions of the requests.
const SYNC: i16 = 5;
const HEARTBEAT: i16 = 4;
const LEAVE: i16 = 5;
const COMMIT: i16 = 8;
const FETCH_OFFSETS: i16 = 7;
const STREAMS: i16 = 1;
const ALTER_CONFIGS: i16 = 1;
/// The type of a resource with settings.
const GROUP_RESOURCE: i8 = 32;

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn encode(client: ClientId, correlation: Correlation, request: &KafkaRequest) -> Bytes {
    let header = RequestHeader::default()
        .with_correlation_id(i32::try_from(correlation).expect("a run is short"))
        .with_client_id(Some(text(&user_name(client))));
    match request {
        KafkaRequest::Produce(version, produce) => frame(header, *version, produce),
        KafkaRequest::Fetch(version, fetch) | KafkaRequest::SessionFetch(version, fetch) => {
            frame(header, *version, fetch)
        }
        KafkaRequest::Join(version, join) => frame(header, *version, join),
        KafkaRequest::Sync(sync) => frame(header, SYNC, sync),
        KafkaRequest::Heartbeat(heartbeat) => frame(header, HEARTBEAT, heartbeat),
        KafkaRequest::Leave(leave) => frame(header, LEAVE, leave),
        KafkaRequest::ApiVersions => frame(header, 0, &ApiVersionsRequest::default()),
        KafkaRequest::StreamsHeartbeat(heartbeat) => {
            let (api, id) = ((streams::Api::StreamsGroupHeartbeat, STREAMS), header.correlation_id);
            streams::encode_request(api, id, &user_name(client), &**heartbeat).expect("it is small")
        }
        KafkaRequest::AddStandby(group) => frame(header, ALTER_CONFIGS, &add_standby(group)),
        KafkaRequest::CommitOffsets(request) => frame(header, COMMIT, &commit(request)),
        KafkaRequest::FetchOffsets(request) => frame(header, FETCH_OFFSETS, &fetch(request)),
    }
}

/// Splits a broker's message into its responses, without their length prefixes.
pub(in crate::sim) fn responses(mut bytes: Bytes) -> impl Iterator<Item = (Correlation, Bytes)> {
    std::iter::from_fn(move || {
        let length = bytes.try_get_u32().ok()?;
        let response = bytes.split_to(length as usize);
        Some((response.clone().get_u32().into(), response))
    })
}

pub(super) fn decode(request: &KafkaRequest, bytes: Bytes) -> Result<Response, Failure> {
    match request {
        KafkaRequest::Produce(version, _) => {
            let base_offset = records::produced(*version, bytes)?;
            Ok(Response::Produce { base_offset, leader_epoch: LeaderEpoch::MAX })
        }
        KafkaRequest::Fetch(version, fetch) => {
            records::fetched(*version, fetch, bytes).map(Response::Fetch)
        }
        KafkaRequest::SessionFetch(version, _) => {
            session::fetched(*version, bytes).map(Response::SessionFetch)
        }
        KafkaRequest::Join(version, _) => {
            let joined: JoinGroupResponse = response(*version, bytes);
            if joined.error_code == ResponseError::MemberIdRequired.code() {
                return Ok(Response::MemberId(joined.member_id.to_string()));
            }
            check(joined.error_code).map(|()| Response::Joined(Box::new(joined)))
        }
        KafkaRequest::Sync(_) => {
            let synced: SyncGroupResponse = response(SYNC, bytes);
            check(synced.error_code).map(|()| Response::Synced(synced.assignment))
        }
        KafkaRequest::Heartbeat(_) => {
            check(response::<HeartbeatResponse>(HEARTBEAT, bytes).error_code)?;
            Ok(Response::Done)
        }
        KafkaRequest::Leave(_) => {
            check(response::<LeaveGroupResponse>(LEAVE, bytes).error_code)?;
            Ok(Response::Done)
        }
        KafkaRequest::ApiVersions => Ok(Response::Done),
        KafkaRequest::StreamsHeartbeat(_) => {
            let reply: streams::HeartbeatResponse =
                streams::decode_response(&bytes, STREAMS).expect("a broker has encoded it");
            check(reply.error_code).map(|()| Response::StreamsHeartbeat(Box::new(reply)))
        }
        KafkaRequest::AddStandby(_) => {
            let reply: IncrementalAlterConfigsResponse = response(ALTER_CONFIGS, bytes);
            check(reply.responses[0].error_code).map(|()| Response::Done)
        }
        KafkaRequest::CommitOffsets(_) => {
            let reply: OffsetCommitResponse = response(COMMIT, bytes);
            let codes: Vec<_> = reply.topics[0].partitions.iter().map(|it| it.error_code).collect();
            // If the whole commit is refused, the response repeats the error for each partition.
            if codes.iter().all(|code| *code == codes[0]) {
                check(codes[0])?;
            }
            Ok(Response::Committed(codes.into_iter().map(outcome).collect()))
        }
        KafkaRequest::FetchOffsets(request) => {
            let reply: OffsetFetchResponse = response(FETCH_OFFSETS, bytes);
            check(reply.error_code)?;
            let asked = request.partitions.iter().flatten();
            let found = asked.zip(&reply.topics[0].partitions).map(|(asked, found)| {
                assert_eq!(found.partition_index, index(*asked), "offsets come in the order asked");
                let offset = u64::try_from(found.committed_offset).ok();
                (*asked, outcome(found.error_code).map(|()| offset))
            });
            Ok(Response::Offsets(found.collect()))
        }
    }
}

pub(super) fn index(partition: TopicPartition) -> i32 {
    i32::try_from(partition.partition).expect("the number is small")
}

fn add_standby(group: &str) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(text("streams.num.standby.replicas"))
        .with_value(Some(text("1")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(group))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

fn commit(request: &CommitOffsetsRequest) -> OffsetCommitRequest {
    let member = request.member.as_ref().expect("only members commit in this protocol");
    let partition = |one: &OffsetToCommit| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index(one.partition))
            .with_committed_offset(one.offset.cast_signed())
    };
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(LEDGER)))
        .with_partitions(request.offsets.iter().map(partition).collect());
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(&request.group)))
        .with_member_id(text(&member.member))
        .with_group_instance_id(member.instance.as_deref().map(text))
        .with_generation_id_or_member_epoch(member.epoch)
        .with_topics(vec![topic])
}

fn fetch(request: &FetchOffsetsRequest) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(TopicName(text(LEDGER)))
        .with_partition_indexes(request.partitions.iter().flatten().copied().map(index).collect());
    OffsetFetchRequest::default()
        .with_group_id(GroupId(text(&request.group)))
        .with_topics(Some(vec![topic]))
        .with_require_stable(request.require_stable)
}

pub(in crate::sim) fn frame<R: Request>(header: RequestHeader, version: i16, request: &R) -> Bytes {
    let header = header.with_request_api_key(R::KEY).with_request_api_version(version);
    let mut bytes = BytesMut::new();
    header.encode(&mut bytes, R::header_version(version)).expect("a short name");
    request.encode(&mut bytes, version).expect("the version has all fields that are set");
    let length = u32::try_from(bytes.len()).expect("requests are small");
    [&length.to_be_bytes(), &bytes[..]].concat().into()
}

pub(in crate::sim) fn response<R: Decodable + HeaderVersion>(version: i16, mut bytes: Bytes) -> R {
    let header = ResponseHeader::decode(&mut bytes, R::header_version(version));
    let response = header.and_then(|_| R::decode(&mut bytes, version));
    assert!(bytes.is_empty(), "a response ends with its last field");
    response.expect("a broker's response can be decoded")
}

fn check(code: i16) -> Result<(), Failure> {
    outcome(code).map_err(|ours| Failure::new(ours, format!("Kafka's code {code}")))
}

/// Maps a Kafka error code back to the native code for which the broker sends it.
fn outcome(code: i16) -> Result<(), ErrorCode> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(ResponseError::CoordinatorNotAvailable) => Err(ErrorCode::Timeout),
        Some(ResponseError::UnknownTopicId) => Err(ErrorCode::UnknownTopicOrPartition),
        Some(ResponseError::KafkaStorageError) => Err(ErrorCode::StorageFailed),
        Some(error) => {
            let ours = ErrorCode::ALL.iter().find(|ours| to_kafka(**ours) == error);
            Err(*ours.unwrap_or_else(|| panic!("no client expects {error:?}")))
        }
    }
}
