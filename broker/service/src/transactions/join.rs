//! Adds partitions to a transaction (KIP-890). A partition's leader sends this request to the
//! coordinator before it appends the transaction's first batch.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tidemark_cluster::peers::pause;
use tidemark_coordinator::transactions::{AddPartitions, TransactionRequest, TransactionResponse};
use tidemark_node::coordinators::topics::TRANSACTIONS;
use tidemark_partitions::shard::{Command, Verification, Verified};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CoordinatorKind, FindCoordinatorRequest, JoinTransactionRequest, JoinTransactionResponse,
        Operation, ProducerIdentity,
    },
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout_at},
};

use super::{ask_for_nodes, partition_of_id, wrong_answer};
use crate::{
    Guarded, broker::Broker, find_coordinator::known_coordinator, timeout,
    transactional_id as named,
};

/// Longest wait for one node before the next attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds a partition led here to a transaction, whichever broker coordinates it. After an error
/// nothing was appended.
pub async fn join(
    broker: &Arc<Broker>,
    transactional_id: &str,
    producer: ProducerIdentity,
    partition: TopicPartition,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut failures = 0;
    loop {
        let request = JoinTransactionRequest {
            transactional_id: transactional_id.to_owned(),
            producer,
            partitions: vec![partition],
            metadata_index: broker.image().metadata_index(),
            timeout_ms: u32::try_from(ATTEMPT_TIMEOUT.as_millis()).expect("seconds"),
        };
        let failure = match attempt(broker, request).await {
            Ok(JoinTransactionResponse {}) => return Ok(()),
            Err(failure) => failure,
        };
        if !is_worth_another_try(failure.code) {
            return Err(failure);
        }
        failures += 1;
        let again = Instant::now() + pause(failures, broker.id);
        if again >= deadline {
            let message = format!(
                "{partition}: the coordinator of {transactional_id:?} did not respond: {}",
                failure.message
            );
            return Err(Failure::new(ErrorCode::TransactionUnverified, message));
        }
        sleep_until(again).await;
    }
}

/// Asks coordinators on behalf of the partitions led here, until the broker stops. No question
/// waits for another.
pub async fn verify_all(broker: Arc<Broker>, mut wanted: mpsc::UnboundedReceiver<Verification>) {
    let shutdown = broker.tasks.shutdown().clone();
    while let Some(Some(verification)) = shutdown.or_stop(wanted.recv()).await {
        let (broker, shutdown) = (Arc::clone(&broker), shutdown.clone());
        let tasks = broker.tasks.clone();
        tasks.spawn("verification", async move {
            shutdown.or_stop(verify(&broker, verification)).await;
        });
    }
}

async fn verify(broker: &Arc<Broker>, verification: Verification) {
    let Verification { partition, transactional_id, producer, guard, deadline_ms } = verification;
    let left_ms = deadline_ms.saturating_sub(broker.clock.monotonic_ms());
    let deadline = Instant::now() + Duration::from_millis(left_ms);
    let outcome = join(broker, &transactional_id, producer, partition, deadline).await;
    if let Some(view) = broker.partitions.get(partition) {
        let verified = Verified { partition, producer, guard, outcome };
        // A shard that has ended has answered every request.
        drop(view.shard.send(Command::Verified(verified)).await);
    }
}

async fn attempt(
    broker: &Arc<Broker>,
    request: JoinTransactionRequest,
) -> Result<JoinTransactionResponse, Failure> {
    let image = broker.image();
    let index = partition_of_id(broker, &request.transactional_id)?;
    let leader = image.topic(TRANSACTIONS).and_then(|topic| topic.partition(index)?.leader);
    match leader {
        Some(leader) if leader == broker.id => join_transaction(Arc::clone(broker), request).await,
        Some(leader) => {
            let asked = broker.control.peers().ask(leader, &request, ATTEMPT_TIMEOUT).await;
            asked.map(|(answer, _payload)| answer)
        }
        None => {
            let message = format!("{TRANSACTIONS}/{index} has no leader");
            Err(Failure::new(ErrorCode::NotReady, message))
        }
    }
}

/// Whether a retry may succeed, because another node coordinates by then or the same one has made
/// progress.
pub fn is_worth_another_try(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorLoading
            | ErrorCode::NotReady
            | ErrorCode::Timeout
            | ErrorCode::Overloaded
            // The markers of the last transaction are on their way.
            | ErrorCode::ConcurrentTransactions
    )
}

/// Adds partitions of topics for a client that names them before it writes.
pub async fn join_as_client(
    broker: &Guarded,
    request: JoinTransactionRequest,
) -> Result<JoinTransactionResponse, Failure> {
    let image = broker.image();
    broker.require_by(&image, Operation::Write, named(&request.transactional_id))?;
    for partition in &request.partitions {
        broker.require_id(&image, Operation::Write, partition.topic_id)?;
    }
    join_transaction(Arc::clone(broker), request).await
}

/// Adds the partition that coordinates a group, for a client that commits offsets next.
pub async fn join_with_offsets(
    broker: &Guarded,
    group: &str,
    transactional_id: &str,
    producer: ProducerIdentity,
    timeout_ms: u32,
) -> Result<JoinTransactionResponse, Failure> {
    // Before the internal topic is made, which the first request does.
    broker.require(Operation::Write, named(transactional_id))?;
    broker.require(Operation::Read, crate::group(group))?;
    let (kind, key) = (CoordinatorKind::Group, group.to_owned());
    let find = FindCoordinatorRequest { kind, key, timeout_ms };
    let found = known_coordinator(broker, &find).await?;
    let request = JoinTransactionRequest {
        transactional_id: transactional_id.to_owned(),
        producer,
        partitions: vec![found.partition],
        metadata_index: broker.image().metadata_index(),
        timeout_ms,
    };
    join_transaction(Arc::clone(broker), request).await
}

/// Checks, as the coordinator, that a partition is in the transaction that `request` names.
pub async fn verify_partition(
    broker: &Broker,
    request: &JoinTransactionRequest,
    partition: TopicPartition,
) -> Result<(), Failure> {
    let JoinTransactionRequest { transactional_id: id, producer, timeout_ms, .. } = request;
    let partitions = [partition].into();
    let add = AddPartitions { id: id.clone(), producer: *producer, partitions, verify_only: true };
    match ask_for_nodes(broker, id, *timeout_ms, TransactionRequest::AddPartitions(add)).await? {
        TransactionResponse::AddPartitions => Ok(()),
        other => Err(wrong_answer(&other)),
    }
}

/// Answers as the coordinator.
pub async fn join_transaction(
    broker: Arc<Broker>,
    request: JoinTransactionRequest,
) -> Result<JoinTransactionResponse, Failure> {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    if request.partitions.len() > REQUEST_PARTITIONS_MAX {
        let message = format!("a request can name at most {REQUEST_PARTITIONS_MAX} partitions");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    // A partition must be in this node's metadata before it joins: one that is missing there counts
    // as deleted.
    let known = timeout_at(deadline, broker.image_from(request.metadata_index)).await;
    if !known.is_ok_and(|seen| seen.is_ok()) {
        let message = "the coordinator's metadata is older than that of the partition's leader";
        return Err(Failure::new(ErrorCode::NotReady, message));
    }
    let id = request.transactional_id;
    let add = AddPartitions {
        id: id.clone(),
        producer: request.producer,
        partitions: request.partitions.into_iter().collect::<BTreeSet<_>>(),
        verify_only: false,
    };
    let add = TransactionRequest::AddPartitions(add);
    match ask_for_nodes(&broker, &id, request.timeout_ms, add).await? {
        TransactionResponse::AddPartitions => Ok(JoinTransactionResponse {}),
        other => Err(wrong_answer(&other)),
    }
}
