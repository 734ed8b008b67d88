//! Metadata: brokers, topics and leaders. Auto-creates a requested topic if the broker's settings
//! allow it.

use std::{collections::BTreeSet, time::Duration};

use tidemark_controller::{Image, names::check_topic_name};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicId,
    ids::{AUDIT_TOPIC, AUDIT_TOPIC_ALIAS},
    is_internal_topic,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, MetadataRequest, MetadataResponse, TopicName,
            metadata_request::MetadataRequestTopic,
            metadata_response::{
                MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
            },
        },
    },
    messages::{self, CreateTopicRequest, Operation, PartitionMetadata, TopicMetadata},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::{metadata, topics::create_topic::create_topic};
use uuid::Uuid;

use crate::{ClientKind, Context, reply::refused, security::authorized_operations};

/// Longest wait for a topic that the request creates.
const CREATE_TIMEOUT_MS: u32 = 10_000;
/// From this version on an empty list of topics means none, and null means all.
const WITH_NO_TOPICS: i16 = 1;
/// There is no leader, or no active controller.
const NO_BROKER: i32 = -1;
/// For how long a fenced broker stays in the list of brokers.
///
/// librdkafka pauses for a second if a leader leaves the list before its partitions have moved. But
/// a consumer can be stuck at a dead broker until that leaves the list: if a `Metadata` response
/// arrives while a redirect moves a partition, librdkafka takes the follower for the leader. Kafka
/// lists a dead broker for up to 9 s, and no consumer should wait longer than that.
const FENCED_LISTED_FOR: Duration = Duration::from_secs(5);
/// The same for producers. librdkafka's transactions can hang if a group's coordinator leaves the
/// list (its issue 5511), and most brokers return within this time.
const FENCED_LISTED_FOR_PRODUCERS: Duration = Duration::from_mins(1);

pub(crate) async fn metadata(context: Context, request: MetadataRequest) -> MetadataResponse {
    let wants_all = context.version < WITH_NO_TOPICS;
    let asked = request.topics.filter(|topics| !(topics.is_empty() && wants_all));
    let mut failed = Vec::new();
    if let Some(asked) = &asked {
        failed = hidden(&context, asked);
        let missing = asked.iter().filter_map(|topic| missing(&context, topic));
        let missing = missing.filter(|name| !failed.iter().any(|(hidden, _)| hidden == name));
        for name in missing.collect::<Vec<_>>() {
            // The audit topic appears with the first event.
            let creates = request.allow_auto_topic_creation
                && context.broker.config.auto_create_topics
                && name.as_str() != AUDIT_TOPIC_ALIAS;
            let made = if creates { create(&context, &name).await } else { Err(unknown(&name)) };
            failed.extend(made.err().map(|failure| (name, failure)));
        }
    }
    let mut wanted = wanted(asked.as_deref());
    let audit_names = resolve_audit_alias(&context.broker.image(), &mut wanted);
    metadata::decided(&context.broker, &wanted).await;
    let found = metadata::metadata(&context.broker, &wanted);
    let mut topics = Vec::with_capacity(found.topics.len());
    for topic in &found.topics {
        let shown = shown(topic, &found.brokers);
        if topic.name == AUDIT_TOPIC && !audit_names.is_empty() {
            let named = |name: &&'static str| Some(TopicName(StrBytes::from_static_str(name)));
            topics.extend(audit_names.iter().map(|name| shown.clone().with_name(named(name))));
        } else {
            topics.push(shown);
        }
    }
    topics.extend(failed.into_iter().map(|(name, failure)| {
        let code = refused(&context, ApiKey::Metadata, &failure);
        MetadataResponseTopic::default().with_name(Some(TopicName(name))).with_error_code(code)
    }));
    let by_id = asked.iter().flatten().filter(|topic| is_by_id(topic));
    let found_ids: BTreeSet<_> = found.topics.iter().map(|topic| topic.id.0).collect();
    let unknown_ids = by_id.filter(|asked| !found_ids.contains(asked.topic_id.as_bytes()));
    topics.extend(unknown_ids.map(|topic| {
        let code = ResponseError::UnknownTopicId.code();
        MetadataResponseTopic::default().with_topic_id(topic.topic_id).with_error_code(code)
    }));
    if request.include_topic_authorized_operations {
        for topic in &mut topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            topic.topic_authorized_operations =
                authorized_operations(&context.broker, tidemark_service::topic(name));
        }
    }
    let controller = controller(&found);
    let peers = context.broker.control.peers();
    let listed_for = fenced_listed_for(&context, asked.as_deref());
    let named =
        found.brokers.iter().filter(|it| !it.fenced || peers.fenced_for(it.id) < listed_for);
    let response = if request.include_cluster_authorized_operations {
        MetadataResponse::default()
            .with_cluster_authorized_operations(authorized_operations(&context.broker, CLUSTER))
    } else {
        MetadataResponse::default()
    };
    response
        .with_brokers(named.map(broker).collect())
        .with_cluster_id(Some(StrBytes::from_string(found.cluster_id)))
        .with_controller_id(controller.into())
        .with_topics(topics)
}

/// For how long this client finds a fenced broker in the list of brokers.
fn fenced_listed_for(context: &Context, asked: Option<&[MetadataRequestTopic]>) -> Duration {
    // Tools ask for no topic or for all. Then they turn to each broker of the list, and would wait for one that is down.
    let follows_topics = asked.is_some_and(|topics| !topics.is_empty());
    // Java's share consumer reads a partition from its new leader only after the old one has left the list.
    if !follows_topics || context.client == ClientKind::Java {
        Duration::ZERO
    } else if context.has_produced {
        FENCED_LISTED_FOR_PRODUCERS
    } else {
        // A consumer may ask on a connection that has never fetched.
        FENCED_LISTED_FOR
    }
}

/// The broker that clients send administrative requests to. Any broker forwards them, so this names
/// one that is in the list of brokers: the active controller may be none of them, or be fenced.
pub(super) fn controller(found: &messages::MetadataResponse) -> i32 {
    let serves = |id: &BrokerId| found.brokers.iter().any(|one| one.id == *id && !one.fenced);
    let mut candidates = found.controller_id.into_iter().chain([found.broker_id]);
    number(candidates.find(serves))
}

/// A request by id may have an empty name.
fn is_by_id(topic: &MetadataRequestTopic) -> bool {
    !topic.topic_id.is_nil()
}

/// The requested names that the client may not see, whether there are such topics or not.
fn hidden(context: &Context, asked: &[MetadataRequestTopic]) -> Vec<(StrBytes, Failure)> {
    let names =
        asked.iter().filter(|topic| !is_by_id(topic)).filter_map(|topic| topic.name.as_ref());
    let refused = names.filter_map(|name| {
        let outcome = context.broker.require(Operation::Describe, tidemark_service::topic(name));
        Some((name.0.clone(), outcome.err()?))
    });
    refused.collect()
}

/// The requested name, if no topic has it.
fn missing(context: &Context, topic: &MetadataRequestTopic) -> Option<StrBytes> {
    let name = &topic.name.as_ref().filter(|_| !is_by_id(topic))?.0;
    let image = context.broker.image();
    image.topic(image.real_name(name)).is_none().then(|| name.clone())
}

/// Asks for the audit topic in place of its alias. Returns the names by which the client has asked for it.
fn resolve_audit_alias(
    image: &Image,
    wanted: &mut messages::MetadataRequest,
) -> BTreeSet<&'static str> {
    let mut asked = BTreeSet::new();
    for name in wanted.topics.iter_mut().flatten().filter(|it| image.real_name(it) == AUDIT_TOPIC) {
        asked.insert(if name == AUDIT_TOPIC { AUDIT_TOPIC } else { AUDIT_TOPIC_ALIAS });
        AUDIT_TOPIC.clone_into(name);
    }
    asked
}

fn wanted(asked: Option<&[MetadataRequestTopic]>) -> messages::MetadataRequest {
    let names = |topics: &[MetadataRequestTopic]| {
        let by_name = topics.iter().filter(|topic| !is_by_id(topic));
        by_name.filter_map(|topic| Some(topic.name.as_ref()?.to_string())).collect()
    };
    let by_id = asked.iter().copied().flatten().filter(|topic| is_by_id(topic));
    messages::MetadataRequest {
        topics: asked.map(names),
        topic_ids: by_id.map(|topic| TopicId(topic.topic_id.into_bytes())).collect(),
        ..messages::MetadataRequest::default()
    }
}

async fn create(context: &Context, name: &StrBytes) -> Result<(), Failure> {
    let request = CreateTopicRequest {
        name: name.to_string(),
        partitions: None,
        replication_factor: None,
        settings: [].into(),
        validate_only: false,
        timeout_ms: CREATE_TIMEOUT_MS,
    };
    match create_topic(context.broker.clone(), request).await {
        Ok(_) => {
            let client_id = context.client_id.as_deref();
            tracing::info!(topic = %name, client_id, "auto-created a topic for a Kafka client");
            Ok(())
        }
        // Another request created it first.
        Err(failure) if failure.code == ErrorCode::TopicExists => Ok(()),
        Err(failure) => Err(failure),
    }
}

/// Clients wait for an unknown topic to appear, but give up on an invalid name.
fn unknown(name: &str) -> Failure {
    check_topic_name(name).err().unwrap_or_else(|| {
        Failure::new(ErrorCode::UnknownTopicOrPartition, format!("there is no topic {name:?}"))
    })
}

fn broker(broker: &messages::BrokerMetadata) -> MetadataResponseBroker {
    MetadataResponseBroker::default()
        .with_node_id(number(Some(broker.id)).into())
        .with_host(StrBytes::from_string(broker.host.clone()))
        .with_port(broker.port.into())
        .with_rack(broker.rack.clone().map(StrBytes::from_string))
}

pub(super) fn shown(
    topic: &TopicMetadata,
    brokers: &[messages::BrokerMetadata],
) -> MetadataResponseTopic {
    let is_away = |id: &BrokerId| !brokers.iter().any(|broker| broker.id == *id && !broker.fenced);
    let partitions = topic.partitions.iter().zip(0..);
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(StrBytes::from_string(topic.name.clone()))))
        .with_topic_id(Uuid::from_bytes(topic.id.0))
        .with_is_internal(is_internal_topic(&topic.name))
        .with_partitions(partitions.map(|(one, index)| partition(one, index, is_away)).collect())
}

fn partition(
    partition: &PartitionMetadata,
    index: i32,
    is_away: impl Fn(&BrokerId) -> bool,
) -> MetadataResponsePartition {
    let numbers =
        |ids: &mut dyn Iterator<Item = &BrokerId>| ids.map(|id| number(Some(*id)).into()).collect();
    let error = partition.leader.is_none().then(|| ResponseError::LeaderNotAvailable.code());
    MetadataResponsePartition::default()
        .with_error_code(error.unwrap_or_default())
        .with_partition_index(index)
        .with_leader_id(number(partition.leader).into())
        .with_leader_epoch(i32::try_from(partition.leader_epoch).unwrap_or(i32::MAX))
        .with_replica_nodes(numbers(&mut partition.replicas.iter()))
        .with_isr_nodes(numbers(&mut partition.isr.iter()))
        .with_offline_replicas(numbers(&mut partition.replicas.iter().filter(|id| is_away(id))))
}

pub(super) fn number(broker: Option<BrokerId>) -> i32 {
    broker.and_then(|id| i32::try_from(id).ok()).unwrap_or(NO_BROKER)
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::BrokerMetadata;

    use super::*;

    #[test]
    fn a_controller_that_is_no_broker_is_not_named() {
        let broker = |id, fenced| BrokerMetadata { id, fenced, ..BrokerMetadata::default() };
        let found = |controller_id| messages::MetadataResponse {
            cluster_id: String::new(),
            controller_id,
            broker_id: 2,
            metadata_index: 0,
            brokers: vec![broker(1, false), broker(2, false), broker(3, true)],
            topics: Vec::new(),
            page: None,
        };
        for (active, named) in [(Some(1), 1), (Some(3), 2), (Some(9), 2), (None, 2)] {
            assert_eq!(controller(&found(active)), named);
        }
    }
}
