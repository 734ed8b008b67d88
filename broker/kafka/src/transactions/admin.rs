//! Transaction admin APIs: list and describe transactions, describe a partition's producers, and
//! abort hanging transactions. `kafka-transactions` needs all of them, and Flink's pooled ids need
//! some.

use std::collections::BTreeSet;

use tidemark_coordinator::{
    Pattern,
    transactions::{TransactionListing, TransactionState},
};
use tidemark_node::coordinators::markers::end_by_hand;
use tidemark_partitions::producers::ActiveProducer;
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, DescribeProducersRequest, DescribeProducersResponse,
            DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
            ListTransactionsResponse, TopicName, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
            describe_producers_response::{PartitionResponse, ProducerState, TopicResponse},
            describe_transactions_response::{self, TopicData},
            list_transactions_response,
            write_txn_markers_request::WritableTxnMarker,
            write_txn_markers_response::{
                WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
                WritableTxnMarkerTopicResult,
            },
        },
    },
    messages::{
        DescribeTransactionRequest, Operation, ProducerIdentity, TransactionStatus,
        WriteMarkersRequest,
    },
};
use tidemark_security::access::CLUSTER;
use tidemark_service::transactions::inspect::{
    active_producers, coordinated, describe_transaction,
};

use crate::{Context, TIMEOUT_MS, distinct, reply::refused, signed};

/// Most producers in one response: some 50 MB.
const PRODUCERS_MAX: usize = 1_000_000;
/// States that Kafka has and Tidemark does not need.
const FOREIGN_STATES: [&str; 2] = ["PrepareEpochFence", "Dead"];
const STATES: [TransactionState; 6] = [
    TransactionState::Empty,
    TransactionState::Ongoing,
    TransactionState::PrepareCommit,
    TransactionState::PrepareAbort,
    TransactionState::CompleteCommit,
    TransactionState::CompleteAbort,
];

pub(crate) async fn list(
    context: Context,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let refusal = |failure: &Failure| {
        let code = refused(&context, ApiKey::ListTransactions, failure);
        ListTransactionsResponse::default().with_error_code(code)
    };
    let pattern = request.transactional_id_pattern.as_deref().filter(|text| !text.is_empty());
    let pattern = match pattern.map(Pattern::new).transpose() {
        Ok(pattern) => pattern,
        Err(failure) => return refusal(&failure),
    };
    let listed = match coordinated(&context.broker).await {
        Ok(listed) => listed,
        Err(failure) => return refusal(&failure),
    };
    let now_ms = context.broker.clock.wall_ms();
    let wanted = listed.transactions.into_iter().filter(|one| {
        is_wanted(&request, one, now_ms)
            && pattern.as_ref().is_none_or(|pattern| pattern.matches(&one.id))
    });
    let shown = wanted.map(|one| {
        list_transactions_response::TransactionState::default()
            .with_transactional_id(StrBytes::from_string(one.id).into())
            .with_producer_id(one.producer.producer_id.into())
            .with_transaction_state(StrBytes::from_static_str(one.state.name()))
    });
    let shown = shown.collect();
    let is_known = |name: &StrBytes| {
        STATES.iter().any(|state| state.name() == &**name) || FOREIGN_STATES.contains(&&**name)
    };
    let unknown = request.state_filters.iter().filter(|name| !is_known(name)).cloned();
    let unavailable = listed.unavailable.first();
    unavailable
        .map_or_else(ListTransactionsResponse::default, |one| refusal(&one.failure))
        .with_unknown_state_filters(unknown.collect())
        .with_transaction_states(shown)
}

/// Whether the transaction passes the filters, by Kafka's rules: an id that has had no transaction
/// yet is older than any duration.
fn is_wanted(request: &ListTransactionsRequest, one: &TransactionListing, now_ms: i64) -> bool {
    let (states, producers) = (&request.state_filters, &request.producer_id_filters);
    let age_ms = now_ms.saturating_sub(one.started_ms);
    (states.is_empty() || states.iter().any(|state| &**state == one.state.name()))
        && (producers.is_empty() || producers.iter().any(|it| it.0 == one.producer.producer_id))
        && (request.duration_filter < 0 || age_ms > request.duration_filter)
}

pub(crate) async fn describe(
    context: Context,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut states = Vec::new();
    for id in distinct(request.transactional_ids, |id| id.0.clone()) {
        let asked = DescribeTransactionRequest { transactional_id: id.to_string() };
        let found = describe_transaction(context.broker.clone(), asked).await;
        let shown =
            describe_transactions_response::TransactionState::default().with_transactional_id(id);
        states.push(match found {
            Ok(found) => {
                let topics = context.by_topic(found.partitions);
                let topics = topics.into_iter().map(|(name, _, partitions)| {
                    TopicData::default().with_topic(TopicName(name)).with_partitions(partitions)
                });
                shown
                    .with_transaction_state(state_name(found.status))
                    .with_transaction_timeout_ms(
                        i32::try_from(found.transaction_timeout_ms).unwrap_or(i32::MAX),
                    )
                    .with_transaction_start_time_ms(found.started_ms)
                    .with_producer_id(found.producer.producer_id.into())
                    .with_producer_epoch(found.producer.epoch)
                    .with_topics(topics.collect())
            }
            Err(failure) => {
                shown.with_error_code(refused(&context, ApiKey::DescribeTransactions, &failure))
            }
        });
    }
    DescribeTransactionsResponse::default().with_transaction_states(states)
}

fn state_name(status: TransactionStatus) -> StrBytes {
    StrBytes::from_static_str(match status {
        TransactionStatus::Empty => "Empty",
        TransactionStatus::Ongoing => "Ongoing",
        TransactionStatus::Committing => "PrepareCommit",
        TransactionStatus::Aborting => "PrepareAbort",
        TransactionStatus::Committed => "CompleteCommit",
        TransactionStatus::Aborted => "CompleteAbort",
    })
}

pub(crate) async fn describe_producers(
    context: Context,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut left = PRODUCERS_MAX;
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut answers = Vec::new();
        for index in topic.partition_indexes.iter().copied().collect::<BTreeSet<_>>() {
            let partition = context.partition(&topic.name, index);
            let found = if left == 0 {
                let message = format!(
                    "a response is limited to {PRODUCERS_MAX} producers: request fewer \
                         partitions"
                );
                Err(Failure::new(ErrorCode::InvalidRequest, message))
            } else {
                active_producers(&context.broker, partition).await
            };
            let answer = PartitionResponse::default().with_partition_index(index);
            answers.push(match found {
                Ok(found) => {
                    left = left.saturating_sub(found.len());
                    answer.with_active_producers(found.iter().map(active_producer).collect())
                }
                Err(failure) => answer
                    .with_error_code(refused(&context, ApiKey::DescribeProducers, &failure))
                    .with_error_message(Some(StrBytes::from_string(failure.message))),
            });
        }
        topics.push(TopicResponse::default().with_name(topic.name).with_partitions(answers));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

fn active_producer(found: &ActiveProducer) -> ProducerState {
    ProducerState::default()
        .with_producer_id(found.producer.producer_id.into())
        .with_producer_epoch(found.producer.epoch.into())
        .with_last_sequence(found.last_sequence.unwrap_or(-1))
        .with_last_timestamp(found.last_ms)
        .with_coordinator_epoch(found.coordinator_epoch)
        .with_current_txn_start_offset(found.transaction_start.map_or(-1, signed))
}

/// Between Kafka's brokers this ends all transactions. Here it comes from administrators, who abort
/// one that hangs in a partition.
pub(crate) async fn write_markers(
    context: Context,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut results = Vec::with_capacity(request.markers.len());
    for marker in &request.markers {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            let mut answers = Vec::with_capacity(topic.partition_indexes.len());
            for index in &topic.partition_indexes {
                let code = end(&context, marker, &topic.name, *index).await;
                answers.push(
                    WritableTxnMarkerPartitionResult::default()
                        .with_partition_index(*index)
                        .with_error_code(code),
                );
            }
            topics.push(
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_partitions(answers),
            );
        }
        results.push(
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(topics),
        );
    }
    WriteTxnMarkersResponse::default().with_markers(results)
}

async fn end(context: &Context, marker: &WritableTxnMarker, topic: &str, index: i32) -> i16 {
    if let Err(failure) = context.broker.require(Operation::Alter, CLUSTER) {
        return refused(context, ApiKey::WriteTxnMarkers, &failure);
    }
    let partition = context.partition(topic, index);
    let request = WriteMarkersRequest {
        producer: ProducerIdentity {
            producer_id: marker.producer_id.0,
            epoch: marker.producer_epoch,
        },
        coordinator_epoch: marker.coordinator_epoch,
        commit: marker.transaction_result,
        partitions: vec![partition],
        timeout_ms: TIMEOUT_MS,
        keeps_epoch: true,
    };
    let attempt = tidemark_service::audit::cluster::write_markers(&context.broker, &request);
    match attempt.run(|_| end_by_hand(&context.broker.coordinators, partition, &request)).await {
        Ok(()) => {
            let (producer_id, commit) = (marker.producer_id.0, marker.transaction_result);
            tracing::warn!(
                topic,
                index,
                producer_id,
                commit,
                "an administrator ended a transaction"
            );
            0
        }
        Err(failure) => {
            let code = refused(context, ApiKey::WriteTxnMarkers, &failure);
            // As Kafka tells it where a group coordinator has moved: the client looks it up again.
            let has_moved = matches!(
                failure.code,
                ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoading | ErrorCode::NotReady
            );
            if has_moved { ResponseError::NotLeaderOrFollower.code() } else { code }
        }
    }
}
