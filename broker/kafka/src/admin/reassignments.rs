//! `AlterPartitionReassignments` and `ListPartitionReassignments`.

use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ApiKey,
            ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
            alter_partition_reassignments_request::ReassignablePartition,
            alter_partition_reassignments_response::{
                ReassignablePartitionResponse, ReassignableTopicResponse,
            },
            list_partition_reassignments_response::{
                OngoingPartitionReassignment, OngoingTopicReassignment,
            },
        },
    },
    messages::{
        MetadataRequest, Operation, PartitionMetadata, PartitionMove, ReassignPartitionsRequest,
    },
};
use tidemark_security::access::CLUSTER;
use tidemark_service::{cluster::moves::reassign, metadata::metadata};

use super::create_topics::is_of_placement;
use crate::{Context, metadata::number, reply::refused, timeout_ms};

pub(crate) async fn alter(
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
    let moves = match reassign(context.broker.clone(), wanted, !may_change_count).await {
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

pub(crate) async fn list(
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
    let wanted = MetadataRequest::named(names);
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
