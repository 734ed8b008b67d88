//! Describes, resets and deletes the start offsets of share groups.

use std::collections::BTreeMap;

use tidemark_partitions::view::unknown_partition;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId, TopicPartition,
    kafka::{
        StrBytes,
        messages::{
            AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, ApiKey,
            DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
            DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, TopicName,
            alter_share_group_offsets_response::{
                AlterShareGroupOffsetsResponsePartition as AlteredPartition,
                AlterShareGroupOffsetsResponseTopic as AlteredTopic,
            },
            delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as DeletedTopic,
            describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup,
            describe_share_group_offsets_response::{
                DescribeShareGroupOffsetsResponseGroup as ShownGroup,
                DescribeShareGroupOffsetsResponsePartition as ShownPartition,
                DescribeShareGroupOffsetsResponseTopic as ShownTopic,
            },
        },
    },
    messages::{DescribeQueueRequest, Operation},
};
use tidemark_service::queues::administer;
use uuid::Uuid;

use crate::{Context, distinct, partition, reply::refused, signed};

/// No such offset, epoch or lag.
const NONE: i8 = -1;

pub(crate) async fn describe(
    context: Context,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let mut response = DescribeShareGroupOffsetsResponse::default();
    for group in distinct(request.groups, |group| group.group_id.0.clone()) {
        response.groups.push(describe_group(&context, group).await);
    }
    response
}

async fn describe_group(context: &Context, asked: AskedGroup) -> ShownGroup {
    let (api, request) =
        (ApiKey::DescribeShareGroupOffsets, DescribeQueueRequest::new(asked.group_id.to_string()));
    let mut shown = ShownGroup::default().with_group_id(asked.group_id).with_error_message(None);
    let found = match administer::describe_queue(context.broker.clone(), request).await {
        Ok(described) => described.partitions,
        // As in Kafka, a group that does not exist has no offsets.
        Err(failure) if failure.code == ErrorCode::UnknownGroup => Vec::new(),
        Err(failure) => {
            (shown.error_code, shown.error_message) = refusal(context, api, Some(failure));
            return shown;
        }
    };
    let found: BTreeMap<_, _> = found.into_iter().map(|one| (one.partition, one)).collect();
    let topics: Vec<(StrBytes, Vec<i32>)> = match asked.topics {
        Some(topics) => topics.into_iter().map(|it| (it.topic_name.0, it.partitions)).collect(),
        None => {
            context.by_topic(found.keys().copied()).into_iter().map(|it| (it.0, it.2)).collect()
        }
    };
    let image = context.broker.image();
    for (name, indexes) in topics {
        let allowed =
            context.broker.require_by(&image, Operation::Describe, tidemark_service::topic(&name));
        let id =
            image.topic(&name).filter(|_| allowed.is_ok()).map_or(TopicId::ZERO, |topic| topic.id);
        let (code, message) = refusal(context, api, allowed.err());
        let partitions = distinct(indexes, |index| *index).map(|index| {
            let (id, one) = (partition(id, index), found.get(&partition(id, index)));
            let epoch =
                one.and(image.partition(id)).and_then(|it| i32::try_from(it.leader_epoch).ok());
            let measured = one.filter(|one| one.end_offset.is_some());
            ShownPartition::default()
                .with_partition_index(index)
                .with_start_offset(one.map_or(NONE.into(), |one| signed(one.start_offset)))
                .with_leader_epoch(epoch.unwrap_or(NONE.into()))
                .with_lag(measured.map_or(NONE.into(), |one| signed(one.records.outstanding())))
                .with_error_code(code)
                .with_error_message(message.clone())
        });
        let topic = ShownTopic::default().with_partitions(partitions.collect());
        shown
            .topics
            .push(topic.with_topic_name(TopicName(name)).with_topic_id(Uuid::from_bytes(id.0)));
    }
    shown
}

pub(crate) async fn alter(
    context: Context,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let (api, image) = (ApiKey::AlterShareGroupOffsets, context.broker.image());
    let (mut response, mut starts) = (AlterShareGroupOffsetsResponse::default(), Vec::new());
    for topic in request.topics {
        let id = readable(&context, &topic.topic_name);
        let check = |index, offset| -> Result<(TopicPartition, Offset), Failure> {
            let id = partition(id.clone()?, index);
            image.partition(id).ok_or_else(|| unknown_partition(id))?;
            let negative =
                |_| Failure::new(ErrorCode::InvalidRequest, "an offset must not be negative");
            Ok((id, Offset::try_from(offset).map_err(negative)?))
        };
        let partitions = topic.partitions.iter().map(|one| {
            let checked =
                check(one.partition_index, one.start_offset).map(|start| starts.push(start));
            let (code, message) = refusal(&context, api, checked.err());
            let shown = AlteredPartition::default().with_partition_index(one.partition_index);
            shown.with_error_code(code).with_error_message(message)
        });
        let shown = AlteredTopic::default().with_partitions(partitions.collect());
        let id = Uuid::from_bytes(id.unwrap_or(TopicId::ZERO).0);
        response.responses.push(shown.with_topic_name(topic.topic_name).with_topic_id(id));
    }
    let failure = administer::reset(&context.broker, &request.group_id, starts).await.err();
    response.responses.retain(|_| failure.is_none());
    (response.error_code, response.error_message) = refusal(&context, api, failure);
    response
}

pub(crate) async fn delete(
    context: Context,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let (api, mut response) =
        (ApiKey::DeleteShareGroupOffsets, DeleteShareGroupOffsetsResponse::default());
    let names =
        distinct(request.topics, |topic| topic.topic_name.0.clone()).map(|it| it.topic_name);
    let topics: Vec<_> = names.map(|name| (readable(&context, &name), name)).collect();
    let ids = topics.iter().filter_map(|(id, _)| id.as_ref().ok().copied()).collect();
    let mut had_progress =
        match administer::delete_progress(&context.broker, &request.group_id, ids).await {
            Ok(had_progress) => had_progress.into_iter(),
            Err(failure) => {
                (response.error_code, response.error_message) =
                    refusal(&context, api, Some(failure));
                return response;
            }
        };
    for (id, name) in topics {
        let mut shown = DeletedTopic::default().with_topic_name(name);
        shown.topic_id = Uuid::from_bytes(id.as_ref().map_or(TopicId::ZERO, |id| *id).0);
        let failure = id.err().or_else(|| {
            let none =
                Failure::new(ErrorCode::UnknownTopicOrPartition, "the group has no offsets in it");
            (had_progress.next() != Some(true)).then_some(none)
        });
        (shown.error_code, shown.error_message) = refusal(&context, api, failure);
        response.responses.push(shown);
    }
    response.with_error_message(None)
}

/// The id of a topic that the client may read.
fn readable(context: &Context, name: &str) -> Result<TopicId, Failure> {
    let image = context.broker.image();
    context.broker.require_by(&image, Operation::Read, tidemark_service::topic(name))?;
    let unknown = || Failure::new(ErrorCode::UnknownTopicOrPartition, "there is no such topic");
    image.topic(name).map(|topic| topic.id).ok_or_else(unknown)
}

fn refusal(context: &Context, api: ApiKey, failure: Option<Failure>) -> (i16, Option<StrBytes>) {
    let Some(failure) = failure else { return (0, None) };
    (refused(context, api, &failure), Some(StrBytes::from_string(failure.message)))
}
