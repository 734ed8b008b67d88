//! `DescribeTopicPartitions`: topics page by page, for clusters with many partitions.

use std::collections::BTreeSet;

use tidemark_controller::{Image, Partition, names::check_topic_name};
use tidemark_protocol::{
    BrokerId, TopicId,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicName,
            describe_topic_partitions_response::{
                Cursor, DescribeTopicPartitionsResponsePartition,
                DescribeTopicPartitionsResponseTopic,
            },
            metadata_response::{MetadataResponsePartition, MetadataResponseTopic},
        },
    },
    messages::{MetadataRequest, Operation},
};

use crate::{
    Context,
    metadata::{self, number},
    security::authorized_operations,
};

/// Most partitions in an answer, whatever the request says. It is Kafka's default.
const PARTITIONS_MAX: usize = 2000;

pub(crate) async fn describe(
    context: Context,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let (from, from_partition) = match &request.cursor {
        Some(cursor) => (cursor.topic_name.to_string(), cursor.partition_index),
        None => (String::new(), 0),
    };
    let mut asked: BTreeSet<String> =
        request.topics.iter().map(|one| one.name.to_string()).collect();
    let is_outside = request.cursor.is_some() && !asked.is_empty() && !asked.contains(&from);
    if is_outside || from_partition < 0 {
        let refused = asked.into_iter();
        let refused = refused.map(|name| failed(&context, name, ResponseError::InvalidRequest));
        return DescribeTopicPartitionsResponse::default().with_topics(refused.collect());
    }
    let wants_all = asked.is_empty();
    asked.retain(|name| *name >= from);
    let wanted = MetadataRequest::named((!wants_all).then(|| asked.iter().cloned().collect()));
    let found = tidemark_service::metadata::metadata(&context.broker, &wanted);
    let mut topics: Vec<_> = found.topics.iter().filter(|topic| topic.name >= from).collect();
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    for topic in &topics {
        asked.remove(&topic.name);
    }

    let image = context.broker.image();
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
    let mut room = limit.clamp(1, PARTITIONS_MAX);
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in asked {
        let may_see = context.broker.require(Operation::Describe, tidemark_service::topic(&name));
        let code = match check_topic_name(&name) {
            _ if may_see.is_err() => ResponseError::TopicAuthorizationFailed,
            Ok(()) => ResponseError::UnknownTopicOrPartition,
            Err(_) => ResponseError::InvalidTopicException,
        };
        response.topics.push(failed(&context, name, code));
    }
    for topic in topics {
        let first = if topic.name == from { from_partition } else { 0 };
        if room == 0 {
            response.next_cursor = Some(cursor(&topic.name, first));
            break;
        }
        let mut shown = metadata::shown(topic, &found.brokers);
        shown.partitions.retain(|partition| partition.partition_index >= first);
        let rest = shown.partitions.split_off(room.min(shown.partitions.len()));
        room -= shown.partitions.len();
        let mut described = described(&image, shown);
        described.topic_authorized_operations =
            authorized_operations(&context.broker, tidemark_service::topic(&topic.name));
        response.topics.push(described);
        if let Some(next) = rest.first() {
            response.next_cursor = Some(cursor(&topic.name, next.partition_index));
            break;
        }
    }
    response.topics.sort_by(|one, other| one.name.cmp(&other.name));
    response
}

fn cursor(topic: &str, partition: i32) -> Cursor {
    let name = TopicName(StrBytes::from_string(topic.to_owned()));
    Cursor::default().with_topic_name(name).with_partition_index(partition)
}

fn failed(
    context: &Context,
    name: String,
    error: ResponseError,
) -> DescribeTopicPartitionsResponseTopic {
    let operations = authorized_operations(&context.broker, tidemark_service::topic(&name));
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(TopicName(StrBytes::from_string(name))))
        .with_error_code(error.code())
        .with_topic_authorized_operations(operations)
}

fn described(image: &Image, topic: MetadataResponseTopic) -> DescribeTopicPartitionsResponseTopic {
    let id = TopicId(topic.topic_id.into_bytes());
    let partitions = topic.partitions.into_iter().map(|one| {
        let known = image.partition(crate::partition(id, one.partition_index));
        partition(one, known.map(|known| &**known))
    });
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(topic.error_code)
        .with_name(topic.name)
        .with_topic_id(topic.topic_id)
        .with_is_internal(topic.is_internal)
        .with_partitions(partitions.collect())
}

/// `known`: the partition as the controllers see it, with the replicas that are complete though not
/// in sync (KIP-966).
fn partition(
    partition: MetadataResponsePartition,
    known: Option<&Partition>,
) -> DescribeTopicPartitionsResponsePartition {
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| number(Some(*id)).into()).collect();
    let last =
        known.filter(|known| known.leader.is_none()).and_then(|known| known.last_known_leader);
    DescribeTopicPartitionsResponsePartition::default()
        .with_error_code(partition.error_code)
        .with_partition_index(partition.partition_index)
        .with_leader_id(partition.leader_id)
        .with_leader_epoch(partition.leader_epoch)
        .with_replica_nodes(partition.replica_nodes)
        .with_isr_nodes(partition.isr_nodes)
        .with_eligible_leader_replicas(Some(known.map_or(Vec::new(), |known| ids(&known.elr))))
        .with_last_known_elr(Some(ids(last.as_slice())))
        .with_offline_replicas(partition.offline_replicas)
}
