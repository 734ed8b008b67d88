//! The cluster as a whole: brokers, disks, reassignments.

use std::collections::BTreeMap;

use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        error::to_kafka,
        messages::{
            AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
            AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, ApiKey,
            DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsRequest,
            DescribeLogDirsResponse, ListPartitionReassignmentsRequest,
            ListPartitionReassignmentsResponse, TopicName, UnregisterBrokerRequest,
            UnregisterBrokerResponse,
            alter_partition_reassignments_request::ReassignablePartition,
            alter_partition_reassignments_response::{
                ReassignablePartitionResponse, ReassignableTopicResponse,
            },
            alter_replica_log_dirs_response::{
                AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
            },
            describe_cluster_response::DescribeClusterBroker,
            describe_log_dirs_response::{
                DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
            },
            list_partition_reassignments_response::{
                OngoingPartitionReassignment, OngoingTopicReassignment,
            },
        },
    },
    messages::{
        BrokerChange, ChangeBrokerRequest, MetadataRequest, Operation, PartitionMetadata,
        PartitionMove, ReassignPartitionsRequest,
    },
};

use super::create_topics::is_of_placement;
use crate::{
    access::CLUSTER,
    kafka::{
        Context, TIMEOUT_MS,
        metadata::{controller, number},
        reply::refused,
        security, signed, timeout_ms,
    },
    service::{
        cluster::{
            change_broker::change_broker, describe_log_dirs::describe_log_dirs, reassign_partitions,
        },
        metadata::metadata,
    },
};

/// First versions that have these fields.
const CLUSTER_WITH_FENCED: i16 = 2;
const CLUSTER_WITH_ENDPOINTS: i16 = 1;
const LOG_DIRS_WITH_ERROR: i16 = 3;
const LOG_DIRS_WITH_SPACE: i16 = 4;
/// The endpoints that clients may ask for.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Tools with `--bootstrap-controller` ask for controllers. They get the brokers, too: every one of
/// them passes on what only the active controller can do.
pub(in crate::kafka) async fn describe_cluster(
    context: Context,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let has_endpoints = context.version >= CLUSTER_WITH_ENDPOINTS;
    if has_endpoints && !matches!(request.endpoint_type, BROKERS | CONTROLLERS) {
        let message = format!("there are no endpoints of the type {}", request.endpoint_type);
        return DescribeClusterResponse::default()
            .with_error_code(ResponseError::UnsupportedEndpointType.code())
            .with_error_message(Some(StrBytes::from_string(message)));
    }
    if context.broker.is_unauthenticated() {
        let failure = context.broker.denial(Operation::Describe, CLUSTER);
        return DescribeClusterResponse::default()
            .with_error_code(refused(&context, ApiKey::DescribeCluster, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message)));
    }
    let found = context.cluster();
    let controller = controller(&found);
    let shows_fenced = request.include_fenced_brokers;
    let brokers = found.brokers.into_iter().filter(|broker| shows_fenced || !broker.fenced);
    let brokers = brokers.map(|broker| {
        let shown = DescribeClusterBroker::default()
            .with_broker_id(number(Some(broker.id)).into())
            .with_host(StrBytes::from_string(broker.host))
            .with_port(broker.port.into())
            .with_rack(broker.rack.map(StrBytes::from_string));
        if context.version >= CLUSTER_WITH_FENCED {
            shown.with_is_fenced(broker.fenced)
        } else {
            shown
        }
    });
    let mut response = DescribeClusterResponse::default()
        .with_cluster_id(StrBytes::from_string(found.cluster_id))
        .with_controller_id(controller.into())
        .with_brokers(brokers.collect());
    if has_endpoints {
        response.endpoint_type = request.endpoint_type;
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = security::operations(&context.broker, CLUSTER);
    }
    response
}

pub(in crate::kafka) async fn unregister(
    context: Context,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let change = ChangeBrokerRequest {
        broker: BrokerId::try_from(request.broker_id.0).unwrap_or(BrokerId::MAX),
        change: BrokerChange::Unregister,
        validate_only: false,
        timeout_ms: TIMEOUT_MS,
    };
    match change_broker(context.broker.clone(), change).await {
        Ok(_) => UnregisterBrokerResponse::default().with_error_message(None),
        Err(failure) => UnregisterBrokerResponse::default()
            .with_error_code(refused(&context, ApiKey::UnregisterBroker, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message))),
    }
}

/// A broker has one data directory, so a partition is there already, or the directory is unknown.
pub(in crate::kafka) async fn alter_log_dirs(
    context: Context,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let refusal = context.broker.require(Operation::Alter, CLUSTER).err();
    let refusal = refusal.map(|one| refused(&context, ApiKey::AlterReplicaLogDirs, &one));
    let own = context.broker.disk_watch.dir().display().to_string();
    let mut topics: BTreeMap<TopicName, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for dir in request.dirs {
        let is_known = own == *dir.path;
        for topic in dir.topics {
            let answers = topic.partitions.iter().map(|index| {
                let id = context.partition(&topic.name, *index);
                let found = || {
                    let image = context.broker.image();
                    context.broker.find_partition(&image, Operation::Alter, id)
                };
                let code = match refusal {
                    Some(code) => code,
                    None if !is_known => ResponseError::LogDirNotFound.code(),
                    None => found().map_or_else(|failure| to_kafka(failure.code).code(), |_| 0),
                };
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code)
            });
            topics.entry(topic.name.clone()).or_default().extend(answers);
        }
    }
    let results = topics.into_iter().map(|(name, partitions)| {
        AlterReplicaLogDirTopicResult::default().with_topic_name(name).with_partitions(partitions)
    });
    AlterReplicaLogDirsResponse::default().with_results(results.collect())
}

pub(in crate::kafka) async fn log_dirs(
    context: Context,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let dirs = match describe_log_dirs(&context.broker) {
        Ok(found) => found.dirs,
        Err(failure) => {
            // Older versions have no field for it, and get an empty list.
            let code = refused(&context, ApiKey::DescribeLogDirs, &failure);
            let code = if context.version >= LOG_DIRS_WITH_ERROR { code } else { 0 };
            return DescribeLogDirsResponse::default().with_error_code(code);
        }
    };
    let is_wanted = |topic: &str, index: i32| {
        request.topics.as_ref().is_none_or(|topics| {
            let mut named = topics.iter().filter(|one| &**one.topic == topic);
            named.any(|one| one.partitions.is_empty() || one.partitions.contains(&index))
        })
    };
    let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for view in context.broker.partitions.all() {
        let index = i32::try_from(view.id.partition).unwrap_or(i32::MAX);
        if is_wanted(&view.topic, index) {
            let size = DescribeLogDirsPartition::default()
                .with_partition_index(index)
                .with_partition_size(signed(view.reader.size_bytes()));
            topics.entry(view.topic.to_string()).or_default().push(size);
        }
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        let name = TopicName(StrBytes::from_string(name));
        DescribeLogDirsTopic::default().with_name(name).with_partitions(partitions)
    });
    let dir = dirs.into_iter().next().expect("a broker has one data directory");
    let mut result = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(dir.path))
        .with_topics(topics.collect());
    if dir.state == "failed" {
        result = result.with_error_code(ResponseError::KafkaStorageError.code());
    }
    if context.version >= LOG_DIRS_WITH_SPACE {
        result = result
            .with_total_bytes(signed(dir.disk_total_bytes))
            .with_usable_bytes(signed(dir.disk_free_bytes));
    }
    DescribeLogDirsResponse::default().with_results(vec![result])
}

pub(in crate::kafka) async fn reassign(
    context: Context,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let mut moves = Vec::new();
    for topic in &request.topics {
        moves.extend(topic.partitions.iter().map(|one| PartitionMove {
            partition: context.partition(&topic.name, one.partition_index),
            replicas: one.replicas.as_ref().map(|ids| {
                ids.iter().map(|id| BrokerId::try_from(id.0).unwrap_or(BrokerId::MAX)).collect()
            }),
        }));
    }
    let may_change_count = request.allow_replication_factor_change;
    let wanted = ReassignPartitionsRequest {
        moves,
        throttle_bytes_per_second: None,
        validate_only: false,
        timeout_ms: timeout_ms(request.timeout_ms),
    };
    let moves = match reassign_partitions::reassign(
        context.broker.clone(),
        wanted,
        !may_change_count,
    )
    .await
    {
        Ok(reassigned) => reassigned.moves,
        Err(failure) => {
            let code = refused(&context, ApiKey::AlterPartitionReassignments, &failure);
            return AlterPartitionReassignmentsResponse::default()
                .with_allow_replication_factor_change(may_change_count)
                .with_error_code(code)
                .with_error_message(Some(StrBytes::from_string(failure.message)));
        }
    };
    let mut outcomes = moves.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let answers = topic.partitions.iter().zip(outcomes.by_ref()).map(|(one, outcome)| {
            let answer =
                ReassignablePartitionResponse::default().with_partition_index(one.partition_index);
            match outcome {
                Ok(()) => answer.with_error_message(None),
                Err(failure) => answer
                    .with_error_code(move_refused(&context, one, may_change_count, &failure))
                    .with_error_message(Some(StrBytes::from_string(failure.message))),
            }
        });
        let answers = answers.collect();
        ReassignableTopicResponse::default().with_name(topic.name).with_partitions(answers)
    });
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_change_count)
        .with_error_message(None)
        .with_responses(topics.collect())
}

fn move_refused(
    context: &Context,
    asked: &ReassignablePartition,
    may_change_count: bool,
    failure: &Failure,
) -> i16 {
    let code = refused(context, ApiKey::AlterPartitionReassignments, failure);
    let Some(replicas) = &asked.replicas else {
        let is_idle = failure.code == ErrorCode::InvalidRequest;
        return if is_idle { ResponseError::NoReassignmentInProgress.code() } else { code };
    };
    // A list of replicas that is valid by itself has the wrong length for this partition.
    if failure.code == ErrorCode::InvalidPartitions && !may_change_count && !replicas.is_empty() {
        return ResponseError::InvalidReplicationFactor.code();
    }
    if is_of_placement(failure.code) {
        return ResponseError::InvalidReplicaAssignment.code();
    }
    code
}

pub(in crate::kafka) async fn reassignments(
    context: Context,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    if let Err(failure) = context.broker.require(Operation::Describe, CLUSTER) {
        return ListPartitionReassignmentsResponse::default()
            .with_error_code(refused(&context, ApiKey::ListPartitionReassignments, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message)));
    }
    let names = request.topics.as_ref();
    let names = names.map(|topics| topics.iter().map(|one| one.name.to_string()).collect());
    let wanted = MetadataRequest { topics: names, topic_ids: Vec::new() };
    let found = metadata(&context.broker, &wanted);
    let is_moving = |one: &PartitionMetadata| !one.adding.is_empty() || !one.removing.is_empty();
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| number(Some(*id)).into()).collect();
    let topics = found.topics.iter().filter_map(|topic| {
        let moving = topic.partitions.iter().zip(0..).filter(|(one, _)| is_moving(one));
        let moving: Vec<_> = moving
            .map(|(one, index)| {
                OngoingPartitionReassignment::default()
                    .with_partition_index(index)
                    .with_replicas(ids(&one.replicas))
                    .with_adding_replicas(ids(&one.adding))
                    .with_removing_replicas(ids(&one.removing))
            })
            .collect();
        let name = TopicName(StrBytes::from_string(topic.name.clone()));
        let shown = OngoingTopicReassignment::default().with_name(name);
        (!moving.is_empty()).then(|| shown.with_partitions(moving))
    });
    ListPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_topics(topics.collect())
}
