//! The requests that carry no records: versions, metadata, topics, offsets and groups.
//!
//! Groups have no state. Each member that joins is made the leader of a group of one, and
//! offset commits are discarded.

use anyhow::{Context, Error, Result, bail};
use bytes::Bytes;
use tidemark_protocol::{
    TopicId,
    kafka::{
        Encodable, HeaderVersion, Request, ResponseError, StrBytes, encode_response,
        messages::{
            ApiKey, ApiVersionsResponse, BrokerId, CreateTopicsRequest, CreateTopicsResponse,
            DeleteTopicsRequest, DeleteTopicsResponse, FindCoordinatorResponse, HeartbeatResponse,
            InitProducerIdResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupResponse,
            ListOffsetsRequest, ListOffsetsResponse, MetadataRequest, MetadataResponse,
            OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
            ProducerId, SyncGroupRequest, SyncGroupResponse, TopicName,
            api_versions_response::ApiVersion,
            create_topics_request::CreatableTopic,
            create_topics_response::CreatableTopicResult,
            delete_topics_response::DeletableTopicResult,
            join_group_response::JoinGroupResponseMember,
            list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
            metadata_response::{
                MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
            },
            offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
            offset_fetch_response::{OffsetFetchResponsePartition, OffsetFetchResponseTopic},
        },
        produce::TopicKey,
    },
};
use uuid::Uuid;

use crate::{
    BROKERS,
    store::{Store, Topic},
};

/// The lowest and highest version of each API. Produce and Fetch go as high as in Kafka. Most
/// others stop before the version that changes their structure.
const VERSIONS: &[(ApiKey, i16, i16)] = &[
    (ApiKey::Produce, 3, 13),
    (ApiKey::Fetch, 4, 18),
    (ApiKey::ListOffsets, 1, 7),
    (ApiKey::Metadata, 4, 13),
    (ApiKey::OffsetCommit, 2, 9),
    (ApiKey::OffsetFetch, 1, 7),
    (ApiKey::FindCoordinator, 0, 3),
    (ApiKey::JoinGroup, 0, 5),
    (ApiKey::Heartbeat, 0, 4),
    (ApiKey::LeaveGroup, 0, 2),
    (ApiKey::SyncGroup, 0, 3),
    (ApiKey::ApiVersions, 0, API_VERSIONS_MAX),
    (ApiKey::CreateTopics, 2, 4),
    (ApiKey::DeleteTopics, 1, 4),
    (ApiKey::InitProducerId, 0, 4),
];
const API_VERSIONS_MAX: i16 = 4;
const HOST: &str = "127.0.0.1";
const PARTITIONS_MAX: i32 = 100_000;
/// The timestamp with which `ListOffsets` asks for the start of a partition.
const EARLIEST: i64 = -2;

/// The version and correlation id of a response.
#[derive(Clone, Copy)]
struct Reply(i16, i32);

impl Reply {
    fn with<M: Encodable + HeaderVersion>(self, response: &M) -> Result<Bytes> {
        encode_response(response, self.0, self.1).map_err(Error::msg)
    }
}

pub(crate) fn answer(request: Request, store: &mut Store, first_port: u16) -> Result<Bytes> {
    let reply = Reply(request.version, request.correlation);
    match request.api.key {
        ApiKey::ApiVersions if request.is_served && request.version <= API_VERSIONS_MAX => {
            reply.with(&versions())
        }
        ApiKey::ApiVersions => Reply(0, request.correlation)
            .with(&versions().with_error_code(ResponseError::UnsupportedVersion.code())),
        ApiKey::Metadata => reply.with(&metadata(request.decode()?, store, first_port)),
        ApiKey::CreateTopics => reply.with(&create_topics(request.decode()?, store)),
        ApiKey::DeleteTopics => reply.with(&delete_topics(request.decode()?, store)),
        ApiKey::ListOffsets => reply.with(&list_offsets(request.decode()?, store)),
        ApiKey::InitProducerId => {
            reply.with(&InitProducerIdResponse::default().with_producer_id(ProducerId(1)))
        }
        ApiKey::FindCoordinator => reply.with(
            &FindCoordinatorResponse::default()
                .with_node_id(BrokerId(1))
                .with_host(HOST.into())
                .with_port(first_port.into()),
        ),
        ApiKey::JoinGroup => reply.with(&join_group(&request.decode()?)?),
        ApiKey::SyncGroup => {
            let request: SyncGroupRequest = request.decode()?;
            let own = request.assignments.first().context("the leader sent no assignment")?;
            reply.with(&SyncGroupResponse::default().with_assignment(own.assignment.clone()))
        }
        ApiKey::Heartbeat => reply.with(&HeartbeatResponse::default()),
        ApiKey::LeaveGroup => reply.with(&LeaveGroupResponse::default()),
        ApiKey::OffsetCommit => reply.with(&commit_offsets(request.decode()?)),
        ApiKey::OffsetFetch => reply.with(&fetch_offsets(request.decode()?)),
        other => bail!("{other:?} is not supported"),
    }
}

fn versions() -> ApiVersionsResponse {
    let apis = VERSIONS.iter().map(|&(key, min, max)| {
        ApiVersion::default().with_api_key(key as i16).with_min_version(min).with_max_version(max)
    });
    ApiVersionsResponse::default().with_api_keys(apis.collect())
}

fn metadata(request: MetadataRequest, store: &Store, first_port: u16) -> MetadataResponse {
    let brokers = (0..BROKERS).map(|index| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(i32::from(index) + 1))
            .with_host(HOST.into())
            .with_port((first_port + index).into())
    });
    let mut topics = Vec::new();
    if request.topics.is_none() {
        topics.extend(store.topics.iter().map(describe));
    }
    for wanted in request.topics.unwrap_or_default() {
        let found = match &wanted.name {
            Some(name) if !name.is_empty() => store.named(name),
            _ => store.find(&TopicKey::Id(TopicId(wanted.topic_id.into_bytes()))),
        };
        topics.push(match found {
            Some(topic) => describe(&store.topics[topic]),
            None => MetadataResponseTopic::default()
                .with_name(wanted.name)
                .with_error_code(ResponseError::UnknownTopicOrPartition.code()),
        });
    }
    MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some("stand-in".into()))
        .with_controller_id(BrokerId(1))
        .with_topics(topics)
}

fn describe(topic: &Topic) -> MetadataResponseTopic {
    let partitions = (0..).zip(&topic.partitions).map(|(index, partition)| {
        let replicas: Vec<_> = partition.replicas.iter().copied().map(BrokerId).collect();
        MetadataResponsePartition::default()
            .with_partition_index(index)
            .with_leader_id(replicas[0])
            .with_leader_epoch(0)
            .with_isr_nodes(replicas.clone())
            .with_replica_nodes(replicas)
    });
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(StrBytes::from_string(topic.name.clone()))))
        .with_topic_id(Uuid::from_bytes(topic.id.0))
        .with_partitions(partitions.collect())
}

fn create_topics(request: CreateTopicsRequest, store: &mut Store) -> CreateTopicsResponse {
    let results = request.topics.into_iter().map(|topic| {
        let error = match placement(&topic) {
            _ if store.named(&topic.name).is_some() => ResponseError::TopicAlreadyExists.code(),
            None => ResponseError::InvalidRequest.code(),
            Some(replicas) => {
                store.create(&topic.name, replicas);
                0
            }
        };
        CreatableTopicResult::default().with_name(topic.name).with_error_code(error)
    });
    CreateTopicsResponse::default().with_topics(results.collect())
}

/// The replicas of each partition, or `None` if the request is invalid. Unless the request assigns
/// them, the brokers lead the partitions in turn.
fn placement(topic: &CreatableTopic) -> Option<Vec<Vec<i32>>> {
    let (brokers, factor) = (i32::from(BROKERS), i32::from(topic.replication_factor));
    if topic.assignments.is_empty() {
        let is_valid =
            (1..=PARTITIONS_MAX).contains(&topic.num_partitions) && (1..=brokers).contains(&factor);
        let replicas = |index| (0..factor).map(|rank| (index + rank) % brokers + 1).collect();
        return is_valid.then(|| (0..topic.num_partitions).map(replicas).collect());
    }
    let assigned = topic.assignments.iter().map(|assignment| {
        let ids: Vec<_> = assignment.broker_ids.iter().map(|id| id.0).collect();
        (!ids.is_empty() && ids.iter().all(|id| (1..=brokers).contains(id))).then_some(ids)
    });
    assigned.collect()
}

fn delete_topics(request: DeleteTopicsRequest, store: &mut Store) -> DeleteTopicsResponse {
    let results = request.topic_names.into_iter().map(|name| {
        let deleted = store.named(&name).map(|topic| store.delete(topic));
        let error = deleted.map_or(ResponseError::UnknownTopicOrPartition.code(), |()| 0);
        DeletableTopicResult::default().with_name(Some(name)).with_error_code(error)
    });
    DeleteTopicsResponse::default().with_responses(results.collect())
}

/// Any timestamp but [`EARLIEST`] gets the end of the partition.
fn list_offsets(request: ListOffsetsRequest, store: &mut Store) -> ListOffsetsResponse {
    let topics = request.topics.into_iter().map(|wanted| {
        let topic = store.named(&wanted.name);
        let partitions = wanted.partitions.iter().map(|each| {
            let response =
                ListOffsetsPartitionResponse::default().with_partition_index(each.partition_index);
            match store.partition(topic, each.partition_index) {
                Some(it) if each.timestamp == EARLIEST => response.with_offset(it.start_offset),
                Some(it) => response.with_offset(it.end_offset),
                None => response.with_error_code(ResponseError::UnknownTopicOrPartition.code()),
            }
        });
        let partitions = partitions.collect();
        ListOffsetsTopicResponse::default().with_name(wanted.name).with_partitions(partitions)
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

fn join_group(request: &JoinGroupRequest) -> Result<JoinGroupResponse> {
    let protocol = request.protocols.first().context("the member named no protocol")?;
    let id = StrBytes::from_static_str("only-member");
    let member = JoinGroupResponseMember::default()
        .with_member_id(id.clone())
        .with_metadata(protocol.metadata.clone());
    Ok(JoinGroupResponse::default()
        .with_generation_id(1)
        .with_protocol_name(Some(protocol.name.clone()))
        .with_leader(id.clone())
        .with_member_id(id)
        .with_members(vec![member]))
}

fn commit_offsets(request: OffsetCommitRequest) -> OffsetCommitResponse {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|each| {
            OffsetCommitResponsePartition::default().with_partition_index(each.partition_index)
        });
        let partitions = partitions.collect();
        OffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// No partition has a committed offset.
fn fetch_offsets(request: OffsetFetchRequest) -> OffsetFetchResponse {
    let topics = request.topics.unwrap_or_default().into_iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(|&index| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(index)
                .with_committed_offset(-1)
        });
        let partitions = partitions.collect();
        OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetFetchResponse::default().with_topics(topics.collect())
}
