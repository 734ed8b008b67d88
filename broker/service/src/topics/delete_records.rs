//! Deletes records: raises the log start of partitions, irreversibly. A deletion is acknowledged once
//! every replica that could be elected has applied it.

use std::sync::Arc;

use futures_util::future::join_all;
use tidemark_node::{
    Node,
    bucket::{BucketHandle, is_copied},
};
use tidemark_partitions::{
    problems::ProblemKind,
    remote::Extract,
    shard::{Command, Trim},
    view::{PartitionView, Waiter},
};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset,
    messages::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, Operation},
};
use tidemark_security::access::CLUSTER;
use tokio::time::{Instant, timeout_at};

use crate::{Guarded, audit, refuse_internal, timeout};

/// Most parts of trimmed records that a partition keeps for their upload: 1 GiB.
const TRIMMED_PARTS_MAX: usize = 1_024;

pub async fn delete_records(
    broker: Guarded,
    request: DeleteRecordsRequest,
) -> Result<DeleteRecordsResponse, Failure> {
    if request.keeps_offloaded {
        // It can bring back records that somebody else has deleted.
        broker.require(Operation::Alter, CLUSTER)?;
    }
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let deletions = request
        .partitions
        .iter()
        .map(|it| delete_from_one(&broker, it, request.keeps_offloaded, deadline));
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
    keeps_offloaded: bool,
    deadline: Instant,
) -> Result<Offset, Failure> {
    let (attempt, complete) = audit::topics::trim(broker, wanted);
    attempt
        .run_and(
            |broker| async move { trim(&broker, wanted, keeps_offloaded, deadline).await },
            complete,
        )
        .await
}

async fn trim(
    broker: &Guarded,
    wanted: &DeleteRecordsPartition,
    keeps_offloaded: bool,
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
    let topic = image.topic_by_id(partition.topic_id).filter(|topic| is_copied(topic));
    let bucket = broker.bucket.as_ref().filter(|_| topic.is_some());
    if broker.bucket.is_none() {
        refuse_offloaded(&view, before)?;
    }
    if let Some((bucket, topic)) = bucket.zip(topic)
        && !topic.config.cleanup_policy.compact
    {
        keep_uncopied(broker, bucket, &view, epoch, before).await;
    }
    let trim = Trim { before, keeps_offloaded };
    let start = view.shard.ask(|reply| Command::Trim { partition, trim, reply }).await??;
    let replicated = timeout_at(deadline, delete_from_replicas(&view, epoch, start)).await;
    replicated.unwrap_or_else(|_elapsed| Err(not_replicated(&view)))?;
    let Some(bucket) = bucket else { return Ok(start) };
    let is_remote = view.remote.tiering().is_remote;
    if view.remote.lead(Some(epoch), |it| it.deletions.needs_manifest(is_remote)) != Some(false) {
        delete_from_bucket(bucket, &view, epoch, before.unwrap_or(start)).await?;
    }
    Ok(view.log_start_offset())
}

/// A trim that does not pass the floor is acknowledged only by the manifest, so it needs the bucket.
fn refuse_offloaded(view: &PartitionView, before: Option<Offset>) -> Result<(), Failure> {
    let (tiering, before) =
        (view.remote.tiering(), before.unwrap_or_else(|| view.high_watermark()));
    let is_below_floor = tiering.is_remote && before <= tiering.floor;
    if !is_below_floor && !view.is_remote(before) {
        return Ok(());
    }
    let message = format!(
        "these records of {} are in the bucket, and its leader has none; set `bucket_url` on every node",
        view.name()
    );
    Err(Failure::new(ErrorCode::InvalidConfig, message))
}

/// Keeps the records that are about to be trimmed for their upload. A restore to an earlier time
/// needs them.
async fn keep_uncopied(
    node: &Node,
    bucket: &BucketHandle,
    view: &Arc<PartitionView>,
    epoch: LeaderEpoch,
    before: Option<Offset>,
) {
    let known = view.remote.lead(Some(epoch), |it| {
        (it.trimmed.end().unwrap_or(0).max(it.progress.copied_end()), it.trimmed.part_count())
    });
    let Some((from, count)) = known else { return };
    let offsets = from.max(view.reader.log_start_offset())..view.last_stable_offset();
    let (before, part_bytes) = (before.unwrap_or(Offset::MAX), bucket.link.part_bytes());
    if offsets.start >= offsets.end.min(before) || count >= TRIMMED_PARTS_MAX {
        return;
    }
    let (reading, metrics) = (Arc::clone(view), node.metrics.clone());
    let bytes_max = (TRIMMED_PARTS_MAX - count) * part_bytes;
    let is_enough = move |next, bytes| next >= before || bytes >= bytes_max;
    let read = move || Extract::read(&reading, offsets, part_bytes, is_enough, &metrics);
    // What cannot be read becomes a gap in the backup.
    if let Ok(Ok(extract)) = node.cold_reads.run(read).await {
        view.remote.lead(Some(epoch), |it| it.trimmed.append(extract));
    }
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

/// Waits until the manifest has the deletion, or the next leader could serve the offloaded records again.
async fn delete_from_bucket(
    bucket: &BucketHandle,
    view: &Arc<PartitionView>,
    epoch: LeaderEpoch,
    start: Offset,
) -> Result<(), Failure> {
    let waiter = Arc::new(Waiter::default());
    let _watching = view.watch(&waiter, 0);
    view.remote.lead(Some(epoch), |it| it.deletions.await_manifest(start));
    bucket.wake.notify_one();
    loop {
        match view.remote.lead(Some(epoch), |it| it.deletions.is_confirmed(start)) {
            Some(true) => return Ok(()),
            Some(false) if !view.is_deleted() => drop(waiter.changed().await),
            _ => return Err(leader_changed(view)),
        }
    }
}
