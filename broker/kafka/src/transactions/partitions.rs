//! `AddPartitionsToTxn`.
//!
//! Producers from before KIP-890 send versions 0 to 3. Kafka's brokers send later ones to each other,
//! with several transactions, and these need `ClusterAction` on the cluster.

use std::sync::Arc;

use tidemark_protocol::{
    Failure, TopicId, TopicPartition,
    kafka::{
        ResponseError,
        messages::{
            AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, ApiKey,
            add_partitions_to_txn_request::{
                AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
            },
            add_partitions_to_txn_response::{
                AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult,
                AddPartitionsToTxnTopicResult,
            },
        },
    },
    messages::{JoinTransactionRequest, Operation},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::transactions::join::{join_as_client, join_transaction, verify_partition};

use super::identity;
use crate::{Context, TIMEOUT_MS, partition, transactions};

const FROM_BROKERS: i16 = 4;

pub(crate) async fn add(
    context: Context,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let response = AddPartitionsToTxnResponse::default();
    if context.version < FROM_BROKERS {
        let transaction = AddPartitionsToTxnTransaction::default()
            .with_transactional_id(request.v3_and_below_transactional_id)
            .with_producer_id(request.v3_and_below_producer_id)
            .with_producer_epoch(request.v3_and_below_producer_epoch)
            .with_topics(request.v3_and_below_topics);
        let codes = add_for_producer(&context, &transaction).await;
        return response.with_results_by_topic_v3_and_below(results(transaction.topics, codes));
    }
    if let Err(failure) = context.broker.require(Operation::ClusterAction, CLUSTER) {
        return response.with_error_code(code(&context, Err(failure)));
    }
    let mut by_transaction = Vec::with_capacity(request.transactions.len());
    for transaction in request.transactions {
        let codes = add_for_broker(&context, &transaction).await;
        by_transaction.push(
            AddPartitionsToTxnResult::default()
                .with_transactional_id(transaction.transactional_id)
                .with_topic_results(results(transaction.topics, codes)),
        );
    }
    response.with_results_by_transaction(by_transaction)
}

/// The error code of each partition.
async fn add_for_producer(context: &Context, asked: &AddPartitionsToTxnTransaction) -> Vec<i16> {
    let (broker, image) = (&context.broker, context.broker.image());
    let join = join_request(context, asked, |name| context.topic_id(name));
    let count = join.partitions.len();
    let id = tidemark_service::transactional_id(&asked.transactional_id);
    if let Err(failure) = broker.require(Operation::Write, id) {
        return vec![code(context, Err(failure)); count];
    }
    let allowed = |one: TopicPartition| broker.require_id(&image, Operation::Write, one.topic_id);
    if let Some(codes) = refusals(context, &join.partitions, allowed) {
        return codes;
    }
    vec![code(context, join_as_client(broker, join).await.map(drop)); count]
}

async fn add_for_broker(context: &Context, asked: &AddPartitionsToTxnTransaction) -> Vec<i16> {
    let (broker, image) = (&context.broker, context.broker.image());
    let join =
        join_request(context, asked, |name| image.topic(name).map_or(TopicId::ZERO, |it| it.id));
    let count = join.partitions.len();
    if let Some(codes) = refusals(context, &join.partitions, |_| Ok(())) {
        return codes;
    }
    if !asked.verify_only {
        let joined = join_transaction(Arc::clone(broker), join).await;
        return vec![code(context, joined.map(drop)); count];
    }
    let mut codes = Vec::with_capacity(count);
    for one in &join.partitions {
        codes.push(code(context, verify_partition(broker, &join, *one).await));
    }
    codes
}

fn join_request(
    context: &Context,
    asked: &AddPartitionsToTxnTransaction,
    topic_id: impl Fn(&str) -> TopicId,
) -> JoinTransactionRequest {
    let partitions = asked.topics.iter().flat_map(|topic| {
        let id = topic_id(&topic.name);
        topic.partitions.iter().map(move |index| partition(id, *index))
    });
    JoinTransactionRequest {
        transactional_id: asked.transactional_id.to_string(),
        producer: identity(asked.producer_id, asked.producer_epoch),
        partitions: partitions.collect(),
        metadata_index: context.broker.image().metadata_index(),
        timeout_ms: TIMEOUT_MS,
    }
}

/// The codes of all partitions if one is denied or does not exist: all are added, or none.
fn refusals(
    context: &Context,
    partitions: &[TopicPartition],
    allowed: impl Fn(TopicPartition) -> Result<(), Failure>,
) -> Option<Vec<i16>> {
    let image = context.broker.image();
    let not_attempted = ResponseError::OperationNotAttempted.code();
    let codes = partitions.iter().map(|one| match allowed(*one) {
        Ok(()) if image.partition(*one).is_some() => not_attempted,
        Ok(()) => ResponseError::UnknownTopicOrPartition.code(),
        denied => code(context, denied),
    });
    let codes: Vec<_> = codes.collect();
    codes.iter().any(|code| *code != not_attempted).then_some(codes)
}

fn code(context: &Context, outcome: Result<(), Failure>) -> i16 {
    transactions::code(context, ApiKey::AddPartitionsToTxn, outcome)
}

fn results(
    topics: Vec<AddPartitionsToTxnTopic>,
    codes: Vec<i16>,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut codes = codes.into_iter();
    let results = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(codes.by_ref()).map(|(index, code)| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code)
        });
        let partitions = partitions.collect();
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name)
            .with_results_by_partition(partitions)
    });
    results.collect()
}
