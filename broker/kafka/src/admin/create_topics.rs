//! `CreateTopics`, including explicit replica assignments.

use std::collections::BTreeSet;

use tidemark_controller::settings;
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, BrokerId, CreateTopicsRequest, CreateTopicsResponse, TopicName,
            create_topics_request::CreatableTopic,
            create_topics_response::{CreatableTopicConfigs, CreatableTopicResult},
        },
    },
    messages::{CreateTopicRequest, CreateTopicResponse, Operation, TopicSettings},
};
use tidemark_service::topics::create_topic::{create_placed, may_create};
use uuid::Uuid;

use super::{
    topic_batch::change_all,
    topic_configs::{self, Owned},
};
use crate::{Context, reply::refused};

/// First versions that have these fields.
const WITH_COUNTS: i16 = 5;
const WITH_TOPIC_ID: i16 = 7;
/// Kafka's words.
pub(crate) const NAMED_TWICE: &str = "Duplicate topic name.";
/// Asks for the broker's default number of partitions or replicas (KIP-464).
const DEFAULT: i32 = -1;

pub(crate) async fn create_topics(
    context: Context,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let CreateTopicsRequest { mut topics, validate_only, timeout_ms, .. } = request;
    let twice: BTreeSet<_> =
        named_twice(topics.iter().map(|topic| &topic.name)).into_iter().cloned().collect();
    topics.retain(|topic| !twice.contains(&topic.name));
    let context = &context;
    let create_one = |topic: CreatableTopic, timeout_ms| async move {
        let result =
            CreatableTopicResult::default().with_name(topic.name.clone()).with_error_message(None);
        match create(context, &topic, validate_only, timeout_ms).await {
            Ok(created) => show(context, result, &topic, &created),
            Err(failure) => result
                .with_error_code(refusal(context, &topic, &failure))
                .with_error_message(Some(StrBytes::from_string(explain(&topic, failure)))),
        }
    };
    let mut results = change_all(topics, timeout_ms, create_one).await;
    results.extend(twice.into_iter().map(|name| {
        CreatableTopicResult::default()
            .with_name(name)
            .with_error_code(ResponseError::InvalidRequest.code())
            .with_error_message(Some(StrBytes::from_static_str(NAMED_TWICE)))
    }));
    CreateTopicsResponse::default().with_topics(results)
}

/// Begins with Kafka's phrase, which tests match.
fn explain(topic: &CreatableTopic, failure: Failure) -> String {
    if failure.code == ErrorCode::TopicExists {
        return format!("Topic '{}' already exists. {}", topic.name.as_str(), failure.message);
    }
    topic_configs::explain(failure, topic.configs.iter().map(|config| config.name.as_str()))
}

/// Names that a request has more than once. Nothing is done for them.
pub(crate) fn named_twice<'a>(
    names: impl Iterator<Item = &'a TopicName>,
) -> BTreeSet<&'a TopicName> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).collect()
}

/// The replicas that a request places, in the order of its partitions.
pub(crate) fn brokers(ids: &[BrokerId]) -> Vec<tidemark_protocol::BrokerId> {
    // No broker has the highest number: it stands for those that are none.
    ids.iter().map(|id| u32::try_from(id.0).unwrap_or(u32::MAX)).collect()
}

/// Whether the request's own placement of replicas was refused.
pub(crate) fn is_of_placement(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InvalidPartitions | ErrorCode::UnknownBroker | ErrorCode::InvalidRequest
    )
}

/// Kafka has separate codes for too few brokers and for a refused placement.
fn refusal(context: &Context, topic: &CreatableTopic, failure: &Failure) -> i16 {
    let code = refused(context, ApiKey::CreateTopics, failure);
    if !topic.assignments.is_empty() {
        let has_counts = topic.num_partitions != DEFAULT || topic.replication_factor != -1;
        let is_of_placement = is_of_placement(failure.code) && !has_counts;
        return if is_of_placement { ResponseError::InvalidReplicaAssignment.code() } else { code };
    }
    let brokers = context.broker.image().brokers().count();
    let replicas = usize::try_from(topic.replication_factor);
    let is_of_replicas = topic.replication_factor != -1
        && replicas.map_or(true, |replicas| !(1..=brokers).contains(&replicas));
    if failure.code == ErrorCode::InvalidPartitions && is_of_replicas {
        return ResponseError::InvalidReplicationFactor.code();
    }
    code
}

async fn create(
    context: &Context,
    topic: &CreatableTopic,
    validate_only: bool,
    timeout_ms: u32,
) -> Result<CreateTopicResponse, Failure> {
    // Before any value is read.
    may_create(&context.broker, &topic.name)?;
    let replicas = placed(topic)?;
    let (partitions, replication_factor) = match replicas.first() {
        None => (count(topic.num_partitions)?, count(topic.replication_factor.into())?),
        Some(first) => (u32::try_from(replicas.len()).ok(), u16::try_from(first.len()).ok()),
    };
    let request = CreateTopicRequest {
        name: topic.name.to_string(),
        partitions,
        replication_factor,
        settings: given(topic)?,
        validate_only,
        timeout_ms,
    };
    create_placed(context.broker.clone(), request, replicas).await
}

/// The replicas of each partition, if the request places them.
fn placed(topic: &CreatableTopic) -> Result<Vec<Vec<tidemark_protocol::BrokerId>>, Failure> {
    let has_counts = topic.num_partitions != DEFAULT || topic.replication_factor != -1;
    if !topic.assignments.is_empty() && has_counts {
        let message = "with a manual replica assignment, the partition count and replication factor must \
             both be -1";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let mut assignments: Vec<_> = topic.assignments.iter().collect();
    assignments.sort_by_key(|one| one.partition_index);
    let is_whole = assignments.iter().zip(0..).all(|(one, index)| one.partition_index == index);
    if !is_whole {
        let message = "partitions must be numbered consecutively from 0";
        return Err(Failure::new(ErrorCode::InvalidPartitions, message));
    }
    Ok(assignments.into_iter().map(|one| brokers(&one.broker_ids)).collect())
}

fn given(topic: &CreatableTopic) -> Result<TopicSettings, Failure> {
    let configs = topic.configs.iter().map(|one| (one.name.as_str(), one.value.as_deref()));
    topic_configs::settings(configs, ErrorCode::InvalidConfig)
}

fn count<T: TryFrom<i32>>(asked: i32) -> Result<Option<T>, Failure> {
    if asked == DEFAULT {
        return Ok(None);
    }
    let count = T::try_from(asked).map_err(|_negative| {
        let message = format!(
            "invalid partition count or replication factor {asked}; use -1 for the default"
        );
        Failure::new(ErrorCode::InvalidPartitions, message)
    });
    count.map(Some)
}

fn show(
    context: &Context,
    result: CreatableTopicResult,
    topic: &CreatableTopic,
    created: &CreateTopicResponse,
) -> CreatableTopicResult {
    let number = |count: u32| i32::try_from(count).unwrap_or(i32::MAX);
    let result = if context.version >= WITH_TOPIC_ID {
        result.with_topic_id(Uuid::from_bytes(created.id.0))
    } else {
        result
    };
    if context.version < WITH_COUNTS {
        return result;
    }
    let (image, name) = (context.broker.image(), tidemark_service::topic(&topic.name));
    if !context.broker.may(&image, Operation::DescribeConfigs, name) {
        // The topic is made all the same.
        let refused = ResponseError::TopicAuthorizationFailed.code();
        return result.with_topic_config_error_code(refused);
    }
    let minimum = created.settings.get(settings::MIN_INSYNC_REPLICAS);
    let owned = Owned {
        topic: (created.id, &topic.name),
        given: &given(topic).and_then(|given| settings::canonical(&given)).unwrap_or_default(),
        min_insync_replicas: minimum.and_then(|text| text.parse().ok()).unwrap_or(1),
        replication_factor: created.replication_factor,
    };
    let configs = owned.entries(&image).into_iter().map(|entry| {
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_string(entry.name))
            .with_value(Some(StrBytes::from_string(entry.value)))
            .with_config_source(entry.source)
            .with_read_only(entry.is_read_only)
    });
    result
        .with_configs(Some(configs.collect()))
        .with_num_partitions(number(created.partitions))
        .with_replication_factor(i16::try_from(created.replication_factor).unwrap_or(i16::MAX))
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::kafka::messages::create_topics_request::CreatableReplicaAssignment;

    use super::*;

    #[test]
    fn a_name_that_comes_twice_is_told_once() {
        let names = ["a", "b", "a", "c", "a", "c"];
        let names = names.map(|name| TopicName(StrBytes::from_static_str(name)));
        let twice: Vec<_> = named_twice(names.iter()).into_iter().map(|name| &***name).collect();
        assert_eq!(twice, ["a", "c"]);
    }

    #[test]
    fn placed_replicas_are_taken_in_the_order_of_partitions() {
        let placed_on = |partitions: &[(i32, i32)]| {
            let one = |(index, id): &(i32, i32)| {
                CreatableReplicaAssignment::default()
                    .with_partition_index(*index)
                    .with_broker_ids(vec![(*id).into()])
            };
            let topic =
                CreatableTopic::default().with_num_partitions(-1).with_replication_factor(-1);
            topic.with_assignments(partitions.iter().map(one).collect())
        };
        let placed = |topic: &CreatableTopic| placed(topic).map_err(|failure| failure.code);
        assert_eq!(placed(&placed_on(&[(1, 7), (0, 5)])), Ok(vec![vec![5], vec![7]]));
        assert_eq!(placed(&placed_on(&[])), Ok(Vec::new()), "the cluster places them");
        for wrong in [&[(0, 5), (0, 7)][..], &[(1, 5)], &[(-1, 5)]] {
            assert_eq!(placed(&placed_on(wrong)), Err(ErrorCode::InvalidPartitions), "{wrong:?}");
        }
        let counted = placed_on(&[(0, 5)]).with_num_partitions(1);
        assert_eq!(placed(&counted), Err(ErrorCode::InvalidRequest));
    }
}
