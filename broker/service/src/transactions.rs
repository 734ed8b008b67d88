//! Transaction requests from producers, partition leaders and operators. Each function finds the
//! coordinator, calls it, and adds messages to its error codes.

pub mod inspect;
pub mod join;
pub mod offsets;

use tidemark_coordinator::transactions::{
    EndTxn, InitProducerId, TransactionRequest, TransactionResponse,
};
use tidemark_node::coordinators::{
    producer_ids,
    topics::{TRANSACTIONS, partition_of},
};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex,
    messages::{
        EndTransactionRequest, EndTransactionResponse, Operation, ProducerIdentity,
        TransactionalProducer,
    },
};
use tidemark_runtime::metrics::TransactionEnd;

use crate::{Guarded, broker::Broker, timeout, transactional_id as named};

/// Gives a producer with a transactional id its identity.
pub async fn init_producer_id(
    broker: &Guarded,
    producer: TransactionalProducer,
    timeout_ms: u32,
) -> Result<ProducerIdentity, Failure> {
    let TransactionalProducer { transactional_id: id, transaction_timeout_ms, expected } = producer;
    let init = InitProducerId { id: id.clone(), timeout_ms: transaction_timeout_ms, expected };
    let request = TransactionRequest::InitProducerId(init);
    match ask(broker, Operation::Write, &id, timeout_ms, request).await? {
        TransactionResponse::InitProducerId(producer) => Ok(producer),
        other => Err(wrong_answer(&other)),
    }
}

pub async fn end_transaction(
    broker: Guarded,
    request: EndTransactionRequest,
) -> Result<EndTransactionResponse, Failure> {
    end(&broker, request, false).await
}

/// Ends a transaction. The producer continues in the next epoch or, for older Kafka clients, in the
/// same one.
pub async fn end(
    broker: &Guarded,
    request: EndTransactionRequest,
    keeps_epoch: bool,
) -> Result<EndTransactionResponse, Failure> {
    let EndTransactionRequest { transactional_id: id, producer, commit, timeout_ms } = request;
    let end = EndTxn { id: id.clone(), producer, commit, keeps_epoch };
    let asked = ask(broker, Operation::Write, &id, timeout_ms, TransactionRequest::EndTxn(end));
    let outcome = asked.await.map_err(|failure| {
        let is_of_a_source = failure.code == ErrorCode::InvalidProducerId
            && broker.image().has_promoted()
            && !producer_ids::is_own(broker, producer.producer_id);
        if !(commit && is_of_a_source) {
            return failure;
        }
        // Flink repeats the commits of a savepoint when it restores it. It goes on after this error,
        // which the source would give too, and restarts forever after the other.
        let message = format!("the transaction of {id:?} ended in the source of a mirror");
        Failure::new(ErrorCode::ProducerFenced, message)
    });
    match outcome? {
        TransactionResponse::EndTxn(producer) => {
            let end = if commit { TransactionEnd::Committed } else { TransactionEnd::Aborted };
            broker.metrics.transactions().ended(end);
            Ok(EndTransactionResponse { producer })
        }
        other => Err(wrong_answer(&other)),
    }
}

/// The partition of the internal topic that the transactional id belongs to.
fn partition_of_id(broker: &Broker, id: &str) -> Result<PartitionIndex, Failure> {
    let image = broker.image();
    let topic = image.topic(TRANSACTIONS).ok_or_else(|| {
        let message = "there are no transactions in this cluster yet: find the coordinator first";
        Failure::new(ErrorCode::NotCoordinator, message)
    })?;
    Ok(partition_of(topic, id))
}

/// Asks the coordinator of the transactional id, if it is here and the caller may do this, and waits until its answer is
/// committed.
async fn ask(
    broker: &Guarded,
    operation: Operation,
    id: &str,
    timeout_ms: u32,
    request: TransactionRequest,
) -> Result<TransactionResponse, Failure> {
    broker.require(operation, named(id))?;
    ask_for_nodes(broker, id, timeout_ms, request).await
}

/// Like [`ask`], on behalf of a node.
async fn ask_for_nodes(
    broker: &Broker,
    id: &str,
    timeout_ms: u32,
    request: TransactionRequest,
) -> Result<TransactionResponse, Failure> {
    let partition = partition_of_id(broker, id)?;
    let asked = broker.coordinators.transactions.ask(partition, request);
    tokio::time::timeout(timeout(timeout_ms), asked).await.unwrap_or_else(|_elapsed| {
        let message =
            format!("not committed within {timeout_ms} ms; the request may still take effect");
        Err(Failure::new(ErrorCode::Timeout, message))
    })
}

/// The coordinator answered with the answer to another request, which is a bug.
fn wrong_answer(answer: &TransactionResponse) -> Failure {
    tracing::error!(?answer, "unexpected response from a transaction coordinator");
    Failure::new(ErrorCode::Internal, "unexpected response from the coordinator")
}
