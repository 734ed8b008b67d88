//! `DeleteTopics`, `CreatePartitions` and `DeleteRecords`.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    ErrorCode, Failure, TopicId,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, CreatePartitionsRequest, CreatePartitionsResponse, DeleteRecordsRequest,
            DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
            create_partitions_request::CreatePartitionsTopic,
            create_partitions_response::CreatePartitionsTopicResult,
            delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
            delete_topics_request::DeleteTopicState,
            delete_topics_response::DeletableTopicResult,
        },
    },
    messages::{self, AddPartitionsRequest, DeleteRecordsPartition, DeleteTopicRequest, Operation},
};
use tidemark_security::audit::Action;
use tidemark_service::topics::{
    change::{add_placed, delete_topic, may_delete_any},
    delete_records,
};
use uuid::Uuid;

use super::{
    create_topics::{NAMED_TWICE, brokers, is_of_placement, named_twice},
    topic_batch::change_all,
};
use crate::{Context, distinct, reply::refused, signed, timeout_ms, unsigned};

/// First versions that have these fields.
const DELETE_WITH_IDS: i16 = 6;
const DELETE_WITH_MESSAGE: i16 = 5;
/// No offset, or all records.
const NONE: i64 = -1;

pub(crate) async fn delete_topics(
    context: Context,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let by_name = |name| DeleteTopicState::default().with_name(Some(name));
    let topics = if context.version >= DELETE_WITH_IDS {
        request.topics
    } else {
        request.topic_names.into_iter().map(by_name).collect()
    };
    let key = |topic: &DeleteTopicState| (topic.name.clone(), topic.topic_id);
    let mut times: BTreeMap<_, u32> = BTreeMap::new();
    for topic in &topics {
        *times.entry(key(topic)).or_default() += 1;
    }
    let topics: Vec<_> = distinct(topics, key).collect();
    let (context, times) = (&context, &times);
    let delete_one = |topic: DeleteTopicState, timeout_ms| async move {
        let (name, outcome) = match check_name(&topic, times[&key(&topic)]) {
            Ok(()) => delete(context, &topic, timeout_ms).await,
            Err(failure) => (topic.name.clone(), Err(failure)),
        };
        let mut result = DeletableTopicResult::default().with_name(name);
        if context.version >= DELETE_WITH_IDS {
            let id = outcome.as_ref().map_or(topic.topic_id, |id| Uuid::from_bytes(id.0));
            result = result.with_topic_id(id);
        }
        if let Err(failure) = outcome {
            let is_unknown_id = result.name.is_none() && !topic.topic_id.is_nil();
            let code = refused(context, ApiKey::DeleteTopics, &failure);
            let code = if is_unknown_id { ResponseError::UnknownTopicId.code() } else { code };
            let message = StrBytes::from_string(failure.message);
            let has_message = context.version >= DELETE_WITH_MESSAGE;
            result =
                result.with_error_code(code).with_error_message(has_message.then_some(message));
        }
        result
    };
    let results = change_all(topics, request.timeout_ms, delete_one).await;
    DeleteTopicsResponse::default().with_responses(results)
}

/// Refuses what does not say clearly which topic is meant. `times`: how often the request has it.
fn check_name(topic: &DeleteTopicState, times: u32) -> Result<(), Failure> {
    let message = match (topic.name.is_some(), !topic.topic_id.is_nil()) {
        (true, true) => "specify a topic by name or by id, not both",
        (false, false) => "the request has neither the topic's name nor its id",
        _ if times > 1 => "the request contains this topic more than once",
        _ => return Ok(()),
    };
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

/// Deletes a topic and returns its name, which a request by id does not contain.
async fn delete(
    context: &Context,
    topic: &DeleteTopicState,
    timeout_ms: u32,
) -> (Option<TopicName>, Result<TopicId, Failure>) {
    let id = TopicId(topic.topic_id.into_bytes());
    let known = || {
        let image = context.broker.image();
        // Its name is for those alone who may see it.
        if !may_delete_any(&context.broker) {
            context.broker.require_id(&image, Operation::Describe, id).ok()?;
        }
        let name = image.topic_by_id(id)?.name.to_string();
        Some(TopicName(StrBytes::from_string(name)))
    };
    let is_by_id = !topic.topic_id.is_nil();
    let Some(name) = (if is_by_id { known() } else { topic.name.clone() }) else {
        let message = format!("there is no topic with the id {id}");
        return (None, Err(Failure::new(ErrorCode::UnknownTopicOrPartition, message)));
    };
    let request = DeleteTopicRequest::new(name.to_string(), is_by_id.then_some(id), timeout_ms);
    let deleted = delete_topic(context.broker.clone(), request).await;
    (Some(name), deleted.map(|deleted| deleted.id))
}

pub(crate) async fn create_partitions(
    context: Context,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut results = Vec::with_capacity(request.topics.len());
    let twice: BTreeSet<_> =
        named_twice(request.topics.iter().map(|topic| &topic.name)).into_iter().cloned().collect();
    results.extend(twice.iter().map(|name| {
        CreatePartitionsTopicResult::default()
            .with_name(name.clone())
            .with_error_code(ResponseError::InvalidRequest.code())
            .with_error_message(Some(StrBytes::from_static_str(NAMED_TWICE)))
    }));
    let CreatePartitionsRequest { mut topics, validate_only, timeout_ms, .. } = request;
    topics.retain(|topic| !twice.contains(&topic.name));
    let context = &context;
    let grow_one = |topic: CreatePartitionsTopic, timeout_ms| async move {
        let add = AddPartitionsRequest {
            name: topic.name.to_string(),
            partitions: unsigned(topic.count),
            validate_only,
            timeout_ms,
        };
        let result = CreatePartitionsTopicResult::default().with_name(topic.name);
        let replicas: Vec<_> =
            topic.assignments.iter().flatten().map(|one| brokers(&one.broker_ids)).collect();
        let is_placed = !replicas.is_empty();
        let partitions = add.partitions;
        let may_alter = context
            .broker
            .attempting(Action::TopicAddPartitions, &add.name)
            .require(Operation::Alter, tidemark_service::topic(&add.name));
        let now = context.broker.image().topic(&add.name).map(|topic| topic.partition_count());
        let added = if let Err(failure) = may_alter {
            Err(failure)
        } else if now == Some(add.partitions) {
            // The service accepts this as done; Kafka refuses it.
            let message = format!("{} already has {} partitions", add.name, add.partitions);
            Err(Failure::new(ErrorCode::InvalidPartitions, message))
        } else {
            add_placed(context.broker.clone(), add, replicas).await
        };
        match added {
            Ok(_) => result,
            Err(failure) => {
                let code = refused(context, ApiKey::CreatePartitions, &failure);
                let is_of_placement =
                    is_placed && now < Some(partitions) && is_of_placement(failure.code);
                let placement = ResponseError::InvalidReplicaAssignment.code();
                result
                    .with_error_code(if is_of_placement { placement } else { code })
                    .with_error_message(Some(StrBytes::from_string(failure.message)))
            }
        }
    };
    results.extend(change_all(topics, timeout_ms, grow_one).await);
    CreatePartitionsResponse::default().with_results(results)
}

pub(crate) async fn delete_records(
    context: Context,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut wanted = Vec::new();
    for topic in &request.topics {
        wanted.extend(topic.partitions.iter().map(|one| DeleteRecordsPartition {
            partition: context.partition(&topic.name, one.partition_index),
            // -1: up to the high watermark. Anything below is a client's miscalculation, and out of range like what is above.
            before_offset:
                (one.offset != NONE).then(|| u64::try_from(one.offset).unwrap_or(u64::MAX)),
        }));
    }
    let count = wanted.len();
    let delete = messages::DeleteRecordsRequest {
        timeout_ms: timeout_ms(request.timeout_ms),
        partitions: wanted,
        keeps_offloaded: false,
    };
    let outcomes = match delete_records::delete_records(context.broker.clone(), delete).await {
        Ok(deleted) => deleted.partitions,
        Err(failure) => vec![Err(failure); count],
    };
    let mut outcomes = outcomes.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let answers = topic.partitions.iter().zip(outcomes.by_ref()).map(|(one, outcome)| {
            let answer = DeleteRecordsPartitionResult::default()
                .with_partition_index(one.partition_index)
                .with_low_watermark(outcome.as_ref().map_or(NONE, |offset| signed(*offset)));
            let refusal = |failure| refused(&context, ApiKey::DeleteRecords, &failure);
            answer.with_error_code(outcome.map_err(refusal).err().unwrap_or_default())
        });
        let answers = answers.collect();
        DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(answers)
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}
