//! Deletes records: raises the log start of partitions, irreversibly. A deletion is acknowledged once
//! every replica that could be elected has applied it.

use std::sync::Arc;

use futures_util::future::join_all;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset,
    messages::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, Operation},
};
use tokio::time::{Instant, timeout_at};

use crate::{
    bucket::{BucketHandle, is_copied},
    partitions::{
        problems::ProblemKind,
        shard::Command,
        view::{PartitionView, Waiter},
    },
    service::{Guarded, refuse_internal, timeout},
};

pub(crate) async fn delete_records(
    broker: Guarded,
    request: DeleteRecordsRequest,
) -> Result<DeleteRecordsResponse, Failure> {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let deletions = request.partitions.iter().map(|it| delete_from_one(&broker, it, deadline));
    match timeout_at(deadline, join_all(deletions)).await {
        Ok(partitions) => Ok(DeleteRecordsResponse { partitions }),
        Err(_elapsed) => {
            let message = format!(
                "timed out after {} ms; the request may still take effect",
                request.timeout_ms
            );
            Err(Failure::new(ErrorCode::Timeout, message))
        }
    }
}

async fn delete_from_one(
    broker: &Guarded,
    wanted: &DeleteRecordsPartition,
    deadline: Instant,
) -> Result<Offset, Failure> {
    let DeleteRecordsPartition { partition, before_offset: before } = *wanted;
    let view = broker.find_partition(&broker.image(), Operation::Delete, partition)?;
    // Giving up corrupt records that no replica can supply is the only way to load a coordinator.
    let is_lost = view.problems.all().contains_key(&ProblemKind::NoIntactCopy)
        && view.reader.quarantined().iter().any(|range| before == Some(range.end));
    if !is_lost {
        refuse_internal(&view.topic, "trimmed")?;
    }
    let image = broker.image();
    if let Some(topic) = image.topic_by_id(partition.topic_id) {
        image.refuse_mirrored(topic, "trimmed")?;
    }
    let epoch = view.leader_epoch(None)?;
    view.await_acknowledged().await;
    let start = view.shard.ask(|reply| Command::Trim { partition, before, reply }).await??;
    let replicated = timeout_at(deadline, delete_from_replicas(&view, epoch, start)).await;
    replicated.unwrap_or_else(|_elapsed| Err(not_replicated(&view)))?;
    let topic = image.topic_by_id(partition.topic_id).filter(|topic| is_copied(topic));
    let Some(bucket) = broker.bucket.as_ref().filter(|_| topic.is_some()) else { return Ok(start) };
    delete_from_bucket(bucket, &view, epoch).await?;
    Ok(view.log_start_offset())
}

/// Waits until no replica with records below `start` can be elected, or a failover would bring them
/// back.
async fn delete_from_replicas(
    view: &Arc<PartitionView>,
    epoch: LeaderEpoch,
    start: Offset,
) -> Result<(), Failure> {
    let waiter = Arc::new(Waiter::default());
    let _watching = view.watch(&waiter, 0);
    loop {
        let replicated = view.candidacy.replicated_log_start();
        if view.leader_epoch(Some(epoch)).is_err() {
            return Err(leader_changed(view));
        }
        if replicated >= start {
            return Ok(());
        }
        waiter.changed().await;
    }
}

fn not_replicated(view: &PartitionView) -> Failure {
    let message = format!(
        "the leader of {} has deleted the records, but an in-sync or eligible replica has not, so a \
         failover could bring them back; repeat the request once the partition has its minimum ISR",
        view.name()
    );
    Failure::new(ErrorCode::Timeout, message)
}

fn leader_changed(view: &PartitionView) -> Failure {
    Failure::new(ErrorCode::NotLeader, format!("the leader of {} has changed; retry", view.name()))
}

/// Waits until the manifest has the deletion, or a restore would bring the records back.
async fn delete_from_bucket(
    bucket: &BucketHandle,
    view: &Arc<PartitionView>,
    epoch: LeaderEpoch,
) -> Result<(), Failure> {
    let waiter = Arc::new(Waiter::default());
    let _watching = view.watch(&waiter, 0);
    let start = view.remote.lead(Some(epoch), |it| {
        it.awaited_start = it.deleted_to;
        it.deleted_to
    });
    bucket.wake.notify_one();
    loop {
        match view.remote.lead(Some(epoch), |it| it.confirmed_start).zip(start) {
            Some((confirmed, start)) if confirmed >= start => return Ok(()),
            Some(_) if !view.is_deleted() => drop(waiter.changed().await),
            _ => return Err(leader_changed(view)),
        }
    }
}
