//! Writes transaction markers to the partitions that this broker leads.

use std::sync::Arc;

use futures_util::future::join_all;
use tidemark_coordinator::{
    groups::{EndTransaction, GroupRequest},
    producer_state::{Marker, MarkerOrigin},
};
use tidemark_partitions::shard::{Command, WriteMarker};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{ProducerIdentity, WriteMarkersRequest, WriteMarkersResponse},
};
use tidemark_runtime::sandbox::Report;
use tokio::{sync::oneshot, time::timeout_at};

use super::Coordinators;
use crate::{coordinators::topics::GROUPS, timeout};

/// Writes them, and answers when each is committed or could not be.
pub async fn write_markers(
    coordinators: Arc<Coordinators>,
    request: WriteMarkersRequest,
) -> Result<WriteMarkersResponse, Failure> {
    if request.partitions.len() > REQUEST_PARTITIONS_MAX {
        let message = format!("a request can name at most {REQUEST_PARTITIONS_MAX} partitions");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let deadline = tokio::time::Instant::now() + timeout(request.timeout_ms);
    let groups = coordinators.node.image().topic(GROUPS).map(|topic| topic.id);
    let arrived = coordinators.node.tasks.sandbox.as_ref().map(|it| (it, it.now_us()));
    let ids = request.partitions.clone();
    let writing = ids.into_iter().map(|id| {
        timeout_at(deadline, write_one(&coordinators, id, &request, groups == Some(id.topic_id)))
    });
    let written = join_all(writing).await.into_iter().map(|written| {
        written.unwrap_or_else(|_elapsed| {
            Err(Failure::new(ErrorCode::Timeout, "the marker is not committed yet"))
        })
    });
    let partitions: Vec<_> = written.collect();
    if let Some((sandbox, arrived_us)) = arrived {
        let outcomes = request.partitions.iter().zip(&partitions);
        for (&partition, _) in outcomes.filter(|(_, outcome)| outcome.is_ok()) {
            sandbox.report(Report::MarkerWritten { request: &request, partition, arrived_us });
        }
    }
    Ok(WriteMarkersResponse { partitions })
}

async fn write_one(
    coordinators: &Coordinators,
    id: TopicPartition,
    request: &WriteMarkersRequest,
    is_of_groups: bool,
) -> Result<(), Failure> {
    if is_of_groups {
        end_in_groups(coordinators, id, request).await
    } else {
        let origin =
            if request.keeps_epoch { MarkerOrigin::InSameEpoch } else { MarkerOrigin::Coordinator };
        write_marker(coordinators, id, request, origin).await
    }
}

/// Ends a transaction in one partition for an administrator, whatever its coordinator says. The
/// numbers in the request must be those of the transaction.
pub async fn end_by_hand(
    coordinators: &Coordinators,
    id: TopicPartition,
    request: &WriteMarkersRequest,
) -> Result<(), Failure> {
    let groups = coordinators.node.image().topic(GROUPS).map(|topic| topic.id);
    if groups != Some(id.topic_id) {
        return write_marker(coordinators, id, request, MarkerOrigin::Administrator).await;
    }
    let ProducerIdentity { producer_id, epoch } = request.producer;
    let known = coordinators
        .groups
        .visit(id.partition, move |machine| machine.state().producer(producer_id).copied());
    // Without a transaction there is nothing to end.
    let Some(known) = known.await? else { return Ok(()) };
    if epoch != known.epoch && (known.is_open || epoch < known.epoch) {
        let message = format!("producer {producer_id} is at epoch {}, not {epoch}", known.epoch);
        return Err(Failure::new(ErrorCode::InvalidProducerEpoch, message));
    }
    if request.coordinator_epoch < known.coordinator_epoch {
        let message = format!("fenced by coordinator epoch {}", known.coordinator_epoch);
        return Err(Failure::new(ErrorCode::TransactionCoordinatorFenced, message));
    }
    if !known.is_open {
        return Ok(());
    }
    // Not that of the request: the present coordinator would think that it was replaced.
    let coordinator_epoch = known.coordinator_epoch.max(0);
    let request = WriteMarkersRequest { coordinator_epoch, ..request.clone() };
    end_in_groups(coordinators, id, &request).await
}

async fn write_marker(
    coordinators: &Coordinators,
    id: TopicPartition,
    request: &WriteMarkersRequest,
    origin: MarkerOrigin,
) -> Result<(), Failure> {
    let view = coordinators.node.find_partition(id)?;
    // A transaction can write nothing to a copy, and its marker would take an offset of the source. One
    // that began just before an adoption has written, so its commit stands, and the copy stops as diverged.
    let image = coordinators.node.image();
    if image.mirrored(id.topic_id).is_some_and(|it| it.complete_ms.is_some() || !request.commit) {
        return Ok(());
    }
    let (reply, outcome) = oneshot::channel();
    let marker = Marker { commit: request.commit, coordinator_epoch: request.coordinator_epoch };
    let deadline = timeout(request.timeout_ms).as_millis();
    let deadline_ms =
        coordinators.node.clock.monotonic_ms() + u64::try_from(deadline).expect("it is bounded");
    let (partition, producer) = (id, request.producer);
    let write = WriteMarker { partition, producer, marker, origin, deadline_ms, reply };
    view.shard.send(Command::WriteMarker(write)).await?;
    let outcome = outcome.await.map_err(|_dropped| {
        Failure::new(ErrorCode::NotReady, "the broker stopped before the marker was committed")
    })?;
    outcome.map(drop)
}

/// In the groups' topic the coordinator of the partition keeps transactions by itself.
async fn end_in_groups(
    coordinators: &Coordinators,
    id: TopicPartition,
    request: &WriteMarkersRequest,
) -> Result<(), Failure> {
    let end = EndTransaction {
        producer_id: request.producer.producer_id,
        producer_epoch: request.producer.epoch,
        keeps_epoch: request.keeps_epoch,
        coordinator_epoch: request.coordinator_epoch,
        commit: request.commit,
    };
    coordinators.groups.ask(id.partition, GroupRequest::EndTransaction(end)).await.map(drop)
}
