//! Transactions for operators: lists, describes and aborts them.

use std::sync::Arc;

use futures_util::future::join_all;
use tidemark_coordinator::transactions::{
    TransactionListing, TransactionRequest, TransactionResponse, TransactionState,
};
use tidemark_node::coordinators::{
    markers::write_markers,
    topics::{GROUPS, TRANSACTIONS},
    watch::led,
};
use tidemark_partitions::{producers::ActiveProducer, shard::Command};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex, TopicId, TopicPartition,
    limits::{HEADER_BYTES_MAX, REQUEST_PARTITIONS_MAX},
    messages::{
        AbortTransactionRequest, AbortTransactionResponse, DescribeTransactionRequest,
        DescribeTransactionResponse, ListOpenTransactionsRequest, ListOpenTransactionsResponse,
        ListTransactionsRequest, ListTransactionsResponse, ListedTransaction, OpenTransaction,
        Operation, ProducerIdentity, TransactionStatus, UnavailableTransactions,
        WriteMarkersRequest, WriteMarkersResponse,
    },
};
use tidemark_security::audit::Action;

use super::{ask, wrong_answer};
use crate::{Guarded, audit, broker::Broker, timeout, transactional_id as named};

/// Longest wait until the answer to a question is committed, in milliseconds.
const QUESTION_TIMEOUT_MS: u32 = 10_000;
/// The size of a page of transactional ids, and that of each entry besides its id.
const PAGE_BYTES: usize = HEADER_BYTES_MAX / 2;
const LISTING_BYTES: usize = 20;

/// The transactional ids of the coordinators on one broker, as far as the caller may see them.
#[derive(Debug, Default)]
pub struct Coordinated {
    /// The coordinators that have answered.
    partitions: Vec<PartitionIndex>,
    /// Sorted by id.
    pub transactions: Vec<TransactionListing>,
    pub unavailable: Vec<UnavailableTransactions>,
}

/// Lists the transactions coordinated here. Empty on a broker that coordinates none.
pub async fn list_transactions(
    broker: Guarded,
    request: ListTransactionsRequest,
) -> Result<ListTransactionsResponse, Failure> {
    let Coordinated { partitions, mut transactions, unavailable } = coordinated(&broker).await?;
    let next = request.from.and_then(|from| keep_page(&mut transactions, &from));
    let listed = transactions.into_iter().map(|one| ListedTransaction {
        transactional_id: one.id,
        producer: one.producer,
        status: status(one.state),
    });
    Ok(ListTransactionsResponse { partitions, transactions: listed.collect(), unavailable, next })
}

/// Keeps the page of a sorted list that begins at `from`. Returns the first id of the next page.
fn keep_page(transactions: &mut Vec<TransactionListing>, from: &str) -> Option<String> {
    transactions.retain(|listing| listing.id.as_str() >= from);
    let mut bytes = 0;
    let end = transactions.iter().position(|listing| {
        bytes += listing.id.len() + LISTING_BYTES;
        bytes > PAGE_BYTES
    })?;
    transactions.drain(end..).next().map(|listing| listing.id)
}

pub async fn coordinated(broker: &Guarded) -> Result<Coordinated, Failure> {
    let image = broker.image();
    let topic_id = image.topic(TRANSACTIONS).map(|topic| topic.id);
    let partitions = image.topic(TRANSACTIONS).map_or(0, |topic| topic.partition_count());
    let ids = (0..partitions)
        .filter_map(|partition| Some(TopicPartition { topic_id: topic_id?, partition }));
    let asked = ids.map(async |id| {
        let asked = broker.coordinators.transactions.ask(id.partition, TransactionRequest::List);
        let answer = tokio::time::timeout(timeout(QUESTION_TIMEOUT_MS), asked).await;
        (id, answer.unwrap_or_else(|_elapsed| Err(not_committed())))
    });
    let mut coordinated = Coordinated::default();
    for (partition, answer) in join_all(asked).await {
        match answer {
            Ok(TransactionResponse::List(mut some)) => {
                coordinated.partitions.push(partition.partition);
                coordinated.transactions.append(&mut some);
            }
            Ok(other) => return Err(wrong_answer(&other)),
            // Another broker coordinates it.
            Err(failure) if failure.code == ErrorCode::NotCoordinator => {}
            Err(failure) => {
                coordinated.unavailable.push(UnavailableTransactions { partition, failure });
            }
        }
    }
    coordinated.transactions.retain(|one| broker.may(&image, Operation::Describe, named(&one.id)));
    coordinated.transactions.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(coordinated)
}

/// The producers that a partition of this broker remembers, whether it leads it or not.
pub async fn active_producers(
    broker: &Guarded,
    partition: TopicPartition,
) -> Result<Vec<ActiveProducer>, Failure> {
    let view = broker.find_partition(&broker.image(), Operation::Read, partition)?;
    // A follower has no coordinator to ask. `kafka-transactions find-hanging` asks it all the same.
    if &*view.topic == GROUPS && view.leader_epoch(None).is_ok() {
        return producers_of_groups(broker, partition.partition).await;
    }
    let found = view.shard.ask(|reply| Command::ActiveProducers { partition, reply }).await?;
    found.ok_or_else(|| {
        let message = format!("this broker no longer has a replica of {partition}");
        Failure::new(ErrorCode::NotLeader, message)
    })
}

/// The producers that have committed offsets in one partition of the groups' topic. Their
/// transactions have no records there, so an open one begins at offset 0.
async fn producers_of_groups(
    broker: &Broker,
    partition: PartitionIndex,
) -> Result<Vec<ActiveProducer>, Failure> {
    let visited = broker.coordinators.groups.visit(partition, |machine| {
        let known = machine.state().producers().map(|(producer_id, fence)| ActiveProducer {
            producer: ProducerIdentity { producer_id, epoch: fence.epoch },
            last_sequence: None,
            last_ms: fence.updated_ms,
            coordinator_epoch: fence.coordinator_epoch,
            transaction_start: fence.is_open.then_some(0),
        });
        known.collect()
    });
    visited.await.map_err(|failure| Failure::new(ErrorCode::NotLeader, failure.message))
}

fn not_committed() -> Failure {
    Failure::new(ErrorCode::Timeout, "the requested state is not committed yet")
}

pub async fn describe_transaction(
    broker: Guarded,
    request: DescribeTransactionRequest,
) -> Result<DescribeTransactionResponse, Failure> {
    let id = request.transactional_id;
    let describe = TransactionRequest::Describe { id: id.clone() };
    let one = match ask(&broker, Operation::Describe, &id, QUESTION_TIMEOUT_MS, describe).await? {
        TransactionResponse::Describe(one) => one,
        other => return Err(wrong_answer(&other)),
    };
    let image = broker.image();
    let seen = one.partitions.into_iter().filter(|partition| broker.may_see(&image, *partition));
    Ok(DescribeTransactionResponse {
        producer: ProducerIdentity { producer_id: one.producer_id, epoch: one.producer_epoch },
        status: status(one.state),
        transaction_timeout_ms: one.timeout_ms,
        started_ms: if one.started_ms == 0 { -1 } else { one.started_ms },
        updated_ms: one.updated_ms,
        partitions: seen.collect(),
    })
}

pub async fn abort_transaction(
    broker: Guarded,
    request: AbortTransactionRequest,
) -> Result<AbortTransactionResponse, Failure> {
    let attempt = broker.audit(Action::TransactionAbort, &request.transactional_id);
    attempt.run(|broker| abort(broker, request)).await
}

/// Ends a transaction in partitions of this broker without its coordinator.
pub async fn write_markers_as_operator(
    broker: Guarded,
    request: WriteMarkersRequest,
) -> Result<WriteMarkersResponse, Failure> {
    let attempt = audit::cluster::write_markers(&broker, &request);
    let outcome = write_markers(Arc::clone(&broker.coordinators), request).await;
    attempt.end_all(outcome.as_ref().map(|response| &response.partitions[..]));
    outcome
}

async fn abort(
    broker: Guarded,
    request: AbortTransactionRequest,
) -> Result<AbortTransactionResponse, Failure> {
    let id = request.transactional_id;
    let abort = TransactionRequest::Abort { id: id.clone() };
    match ask(&broker, Operation::Write, &id, request.timeout_ms, abort).await? {
        TransactionResponse::Abort => Ok(AbortTransactionResponse {}),
        other => Err(wrong_answer(&other)),
    }
}

/// Lists the transactions that are open in partitions led here. Markers that are not committed
/// count: an operator who aborts one asks again first.
pub async fn list_open_transactions(
    broker: Guarded,
    _request: ListOpenTransactionsRequest,
) -> Result<ListOpenTransactionsResponse, Failure> {
    let (mut transactions, mut unavailable) = (Vec::new(), Vec::new());
    for shard in &broker.shards {
        transactions.extend(shard.ask(|reply| Command::OpenTransactions { reply }).await?);
    }
    let topic_id = broker.image().topic(GROUPS).map_or(TopicId::ZERO, |topic| topic.id);
    for index in led(&broker, GROUPS) {
        let partition = TopicPartition { topic_id, partition: index };
        let visited = broker.coordinators.groups.visit(index, move |machine| {
            let open = machine.state().producers().filter(|(_, fence)| fence.is_open);
            let open = open.map(|(producer_id, fence)| OpenTransaction {
                partition,
                producer: ProducerIdentity { producer_id, epoch: fence.epoch },
                coordinator_epoch: fence.coordinator_epoch,
                started_ms: fence.updated_ms,
            });
            open.collect::<Vec<_>>()
        });
        match visited.await {
            Ok(open) => transactions.extend(open),
            Err(failure) => unavailable.push(UnavailableTransactions { partition, failure }),
        }
    }
    let image = broker.image();
    transactions.retain(|one| broker.may_by_id(&image, Operation::Read, one.partition.topic_id));
    transactions.sort_unstable_by_key(|it| it.started_ms);
    transactions.truncate(REQUEST_PARTITIONS_MAX);
    Ok(ListOpenTransactionsResponse { transactions, unavailable })
}

fn status(state: TransactionState) -> TransactionStatus {
    match state {
        TransactionState::Empty => TransactionStatus::Empty,
        TransactionState::Ongoing => TransactionStatus::Ongoing,
        TransactionState::PrepareCommit => TransactionStatus::Committing,
        TransactionState::PrepareAbort => TransactionStatus::Aborting,
        TransactionState::CompleteCommit => TransactionStatus::Committed,
        TransactionState::CompleteAbort => TransactionStatus::Aborted,
    }
}
