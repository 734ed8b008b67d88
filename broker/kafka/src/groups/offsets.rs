//! `OffsetCommit` and `OffsetFetch`: the committed offsets of groups.

use std::collections::BTreeMap;

use futures_util::{FutureExt, future::BoxFuture};
use tidemark_coordinator::groups::signed_offset;
use tidemark_protocol::{
    Failure, TopicId, TopicPartition,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
            OffsetFetchResponse, TopicName,
            offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
            offset_fetch_response::{
                OffsetFetchResponseGroup, OffsetFetchResponsePartition,
                OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
            },
        },
    },
    messages::{self, CommitOffsetsRequest, FetchOffsetsRequest, GroupMember, OffsetToCommit},
};
use tidemark_service::groups::{kafka_committer, offsets};
use uuid::Uuid;

use crate::{Context, TIMEOUT_MS, code_by_id, distinct, reply::refused};

/// The first version of `OffsetFetch` that has each of these fields.
const FETCH_WITH_ERROR: i16 = 2;
const FETCH_WITH_LEADER_EPOCH: i16 = 5;
const FETCH_WITH_GROUPS: i16 = 8;
/// The first version of both that names topics by id.
const WITH_TOPIC_IDS: i16 = 10;
/// No offset is committed, or no epoch is known.
const NONE: i32 = -1;

pub(crate) async fn commit_offsets(
    context: Context,
    request: OffsetCommitRequest,
) -> BoxFuture<'static, OffsetCommitResponse> {
    let epoch = request.generation_id_or_member_epoch;
    let member = member(&request.member_id, epoch, request.group_instance_id.as_deref());
    let mut commits = Vec::new();
    for topic in &request.topics {
        let id = resolve(&context, &topic.name, topic.topic_id);
        commits.extend(topic.partitions.iter().map(|one| {
            let partition = crate::partition(id, one.partition_index);
            let metadata = one.committed_metadata.as_deref();
            to_commit(partition, one.committed_offset, one.committed_leader_epoch, metadata)
        }));
    }
    let count = commits.len();
    let commit = CommitOffsetsRequest {
        group: request.group_id.to_string(),
        member,
        offsets: commits,
        timeout_ms: TIMEOUT_MS,
    };
    let committed = offsets::begin_commit(context.broker.clone(), commit, kafka_committer).await;
    let answer = async move {
        let outcomes = match committed.await {
            Ok(response) => response.partitions,
            Err(failure) => vec![Err(failure); count],
        };
        let code = |outcome: Result<(), Failure>| {
            let refusal = |failure| refused(&context, ApiKey::OffsetCommit, &failure);
            outcome.map_err(refusal).err().unwrap_or_default()
        };
        let mut codes = outcomes.into_iter().map(code);
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().zip(codes.by_ref()).map(|(one, code)| {
                let id = resolve(&context, &topic.name, topic.topic_id);
                let code = told(&context, id, one.partition_index, code);
                OffsetCommitResponsePartition::default()
                    .with_partition_index(one.partition_index)
                    .with_error_code(code)
            });
            let partitions = partitions.collect();
            OffsetCommitResponseTopic::default()
                .with_topic_id(topic.topic_id)
                .with_name(topic.name.clone())
                .with_partitions(partitions)
        });
        OffsetCommitResponse::default().with_topics(topics.collect())
    };
    answer.boxed()
}

/// The topic that a request means. Its version has either the name or the id.
fn resolve(context: &Context, name: &TopicName, id: Uuid) -> TopicId {
    if context.version < WITH_TOPIC_IDS { context.topic_id(name) } else { TopicId(id.into_bytes()) }
}

/// The code for a partition in the response to a commit.
fn told(context: &Context, id: TopicId, index: i32, code: i16) -> i16 {
    let code = unless_new(context, crate::partition(id, index), code);
    if context.version < WITH_TOPIC_IDS {
        return code;
    }
    code_by_id(&context.broker.image(), id, code)
}

/// The code for a commit. If the topic was created while the coordinator refused it as unknown, the
/// client has to ask again.
pub(crate) fn unless_new(context: &Context, partition: TopicPartition, code: i16) -> i16 {
    let is_unknown = code == ResponseError::UnknownTopicOrPartition.code();
    if is_unknown && context.broker.image().partition(partition).is_some() {
        return ResponseError::CoordinatorLoadInProgress.code();
    }
    code
}

pub(crate) fn to_commit(
    partition: TopicPartition,
    offset: i64,
    leader_epoch: i32,
    metadata: Option<&str>,
) -> OffsetToCommit {
    OffsetToCommit {
        partition,
        offset: signed_offset::encode(offset),
        leader_epoch: u32::try_from(leader_epoch).ok(),
        metadata: metadata.unwrap_or_default().to_owned(),
    }
}

/// A request without a member id comes from an administrator, or from a consumer that assigns
/// partitions to itself.
pub(crate) fn member(member: &str, epoch: i32, instance: Option<&str>) -> Option<GroupMember> {
    let is_member = !member.is_empty() || epoch >= 0;
    is_member.then(|| GroupMember {
        member: member.to_owned(),
        epoch,
        instance: super::classic::instance_id(instance),
    })
}

/// A topic in `OffsetFetch`. Each version has only one of the two fields on the wire.
#[derive(Clone)]
struct Topic {
    name: TopicName,
    id: Uuid,
}

/// The offsets of one group, by topic.
type Found = Vec<(Topic, Vec<messages::FetchedOffset>)>;

/// The partitions that a request asks for; `None`: all.
type Asked = Option<Vec<(Topic, Vec<i32>)>>;

pub(crate) async fn fetch_offsets(
    context: Context,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let stable = request.require_stable;
    if context.version < FETCH_WITH_GROUPS {
        let asked: Asked = request.topics.map(|topics| {
            let topics = topics.into_iter();
            topics
                .map(|topic| (Topic { name: topic.name, id: Uuid::nil() }, topic.partition_indexes))
                .collect()
        });
        return match fetch_group(&context, &request.group_id, None, asked.clone(), stable).await {
            Ok(found) => show_one(&context, found),
            Err(failure) => refuse_one(&context, asked.unwrap_or_default(), &failure),
        };
    }
    let mut groups = Vec::new();
    for group in distinct(request.groups, |group| group.group_id.0.clone()) {
        let asked: Asked = group.topics.map(|topics| {
            let topics = topics.into_iter();
            topics
                .map(|topic| {
                    (Topic { name: topic.name, id: topic.topic_id }, topic.partition_indexes)
                })
                .collect()
        });
        let member =
            member(group.member_id.as_deref().unwrap_or_default(), group.member_epoch, None);
        // A client without an epoch has not joined, whatever id it has generated.
        let member = member.filter(|member| member.epoch >= 0);
        let found = fetch_group(&context, &group.group_id, member, asked, stable).await;
        let answer = OffsetFetchResponseGroup::default().with_group_id(group.group_id);
        groups.push(match found {
            Ok(found) => {
                let topics = found.into_iter().map(|(Topic { name, id }, offsets)| {
                    let mut shown: Vec<_> =
                        offsets.into_iter().map(|one| show(&context, one)).collect();
                    if context.version >= WITH_TOPIC_IDS && !is_there(&context, id) {
                        for one in &mut shown {
                            one.error_code = ResponseError::UnknownTopicId.code();
                        }
                    }
                    OffsetFetchResponseTopics::default()
                        .with_topic_id(id)
                        .with_name(name)
                        .with_partitions(shown)
                });
                answer.with_topics(topics.collect())
            }
            Err(failure) => {
                answer.with_error_code(refused(&context, ApiKey::OffsetFetch, &failure))
            }
        });
    }
    OffsetFetchResponse::default().with_groups(groups)
}

fn is_there(context: &Context, id: Uuid) -> bool {
    context.broker.image().topic_by_id(TopicId(id.into_bytes())).is_some()
}

async fn fetch_group(
    context: &Context,
    group: &str,
    member: Option<GroupMember>,
    asked: Asked,
    require_stable: bool,
) -> Result<Found, Failure> {
    let ids = || {
        let partitions = |(topic, indexes): &(Topic, Vec<i32>)| {
            let id = resolve(context, &topic.name, topic.id);
            indexes.iter().map(move |index| crate::partition(id, *index)).collect::<Vec<_>>()
        };
        asked
            .as_ref()
            .map(|topics| topics.iter().flat_map(partitions).collect::<Vec<TopicPartition>>())
    };
    let found = loop {
        let group = group.to_owned();
        let member = member.clone();
        let partitions = ids();
        let request = FetchOffsetsRequest {
            group,
            member,
            partitions: partitions.clone(),
            require_stable,
            with_negative: false,
        };
        let found = offsets::fetch_offsets_anywhere(context.broker.clone(), request).await?;
        // Older metadata than the coordinator's may lack a topic, or have its predecessor. The answer
        // for that id would be that nothing is committed.
        if ids() == partitions {
            break found.partitions;
        }
    };
    if let Some(asked) = asked {
        let mut found = found.into_iter();
        let topics = asked.into_iter();
        return Ok(topics
            .map(|(topic, indexes)| (topic, found.by_ref().take(indexes.len()).collect()))
            .collect());
    }
    let mut by_topic: BTreeMap<TopicId, Vec<messages::FetchedOffset>> = BTreeMap::new();
    for one in found {
        by_topic.entry(one.partition.topic_id).or_default().push(one);
    }
    let image = context.broker.image();
    // The offsets of a deleted topic are deleted, too.
    let named = by_topic.into_iter().filter_map(|(id, offsets)| {
        let name = TopicName(StrBytes::from_string(image.topic_by_id(id)?.name.to_string()));
        Some((Topic { name, id: Uuid::from_bytes(id.0) }, offsets))
    });
    Ok(named.collect())
}

fn show(context: &Context, found: messages::FetchedOffset) -> OffsetFetchResponsePartitions {
    let index = i32::try_from(found.partition.partition).unwrap_or(NONE);
    let answer = OffsetFetchResponsePartitions::default()
        .with_partition_index(index)
        .with_committed_offset(NONE.into())
        .with_committed_leader_epoch(NONE)
        .with_metadata(Some(StrBytes::default()));
    match found.outcome {
        Ok(None) => answer,
        Ok(Some(committed)) => {
            let epoch = committed.leader_epoch.and_then(|epoch| i32::try_from(epoch).ok());
            answer
                .with_committed_offset(signed_offset::decode(committed.offset))
                .with_committed_leader_epoch(epoch.unwrap_or(NONE))
                .with_metadata(Some(StrBytes::from_string(committed.metadata)))
        }
        Err(failure) => answer.with_error_code(refused(context, ApiKey::OffsetFetch, &failure)),
    }
}

/// The response for the older versions, which ask for one group.
fn show_one(context: &Context, found: Found) -> OffsetFetchResponse {
    let topics = found.into_iter().map(|(Topic { name, .. }, offsets)| {
        let shown = offsets.into_iter().map(|one| older(context.version, show(context, one)));
        OffsetFetchResponseTopic::default().with_name(name).with_partitions(shown.collect())
    });
    OffsetFetchResponse::default().with_topics(topics.collect())
}

fn older(version: i16, shown: OffsetFetchResponsePartitions) -> OffsetFetchResponsePartition {
    let epoch =
        if version >= FETCH_WITH_LEADER_EPOCH { shown.committed_leader_epoch } else { NONE };
    OffsetFetchResponsePartition::default()
        .with_partition_index(shown.partition_index)
        .with_committed_offset(shown.committed_offset)
        .with_committed_leader_epoch(epoch)
        .with_metadata(shown.metadata)
        .with_error_code(shown.error_code)
}

/// Version 1 has errors for partitions only.
fn refuse_one(
    context: &Context,
    asked: Vec<(Topic, Vec<i32>)>,
    failure: &Failure,
) -> OffsetFetchResponse {
    let code = refused(context, ApiKey::OffsetFetch, failure);
    if context.version >= FETCH_WITH_ERROR {
        return OffsetFetchResponse::default().with_error_code(code);
    }
    let topics = asked.into_iter().map(|(Topic { name, .. }, indexes)| {
        let failed = indexes.into_iter().map(|index| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(index)
                .with_committed_offset(NONE.into())
                .with_committed_leader_epoch(NONE)
                .with_metadata(Some(StrBytes::default()))
                .with_error_code(code)
        });
        OffsetFetchResponseTopic::default().with_name(name).with_partitions(failed.collect())
    });
    OffsetFetchResponse::default().with_topics(topics.collect())
}
