//! Lists, requeues and skips the records of a share group at their partition's leader.

use std::sync::Arc;

use tidemark_node::queues::{Queue, log};
use tidemark_partitions::view::unknown_partition;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    batch::Record,
    messages::{
        ChangeQueueRecordsRequest, ChangeQueueRecordsResponse, Isolation, ListQueueRecordsRequest,
        ListQueueRecordsResponse, Operation, RecordChange, UnfinishedRecord,
    },
};
use tidemark_queue::Ticket;

use super::{acknowledge::Uncommitted, require_group};
use crate::{
    Guarded,
    audit::{self, Attempt},
};

/// Most records in a list.
const LISTED_MAX: usize = 1_000;

/// Serves [`ListQueueRecordsRequest`]. A key that cannot be read is left out.
pub async fn list_records(
    broker: Guarded,
    request: ListQueueRecordsRequest,
) -> Result<ListQueueRecordsResponse, Failure> {
    let ListQueueRecordsRequest { group, partition, from, state, max_records, .. } = request;
    let queue = opened(&broker, Operation::Describe, &group, partition).await?;
    let count = LISTED_MAX.min(max_records as usize);
    let listed = queue.step(|machine, now| machine.records(now, from, state).take(count).collect());
    let mut records: Vec<UnfinishedRecord> = listed.map_err(reopening)?;
    let offsets: Vec<_> = records.iter().map(|record| record.offset).collect();
    let key = |record: &Record| {
        let key = record.key.as_ref().map(|key| UnfinishedRecord::listed_part_of(key).to_vec());
        (key, UnfinishedRecord::KEY_BYTES_MAX)
    };
    let keys = Box::pin(log::records(&queue, &offsets, key)).await.unwrap_or_default();
    for (record, key) in records.iter_mut().zip(keys) {
        record.key = key.flatten();
    }
    let mut response = ListQueueRecordsResponse::default();
    response.records = records;
    Ok(response)
}

/// Serves [`ChangeQueueRecordsRequest`].
pub async fn change_records(
    broker: Guarded,
    request: ChangeQueueRecordsRequest,
) -> Result<ChangeQueueRecordsResponse, Failure> {
    let (attempt, partition) = audit::groups::change_records(&broker, &request);
    let complete = |attempt: &mut Attempt, response: &ChangeQueueRecordsResponse| {
        audit::groups::note_records(attempt, &partition, &response.changed);
    };
    attempt.run_and(|broker| change(broker, request), complete).await
}

async fn change(
    broker: Guarded,
    request: ChangeQueueRecordsRequest,
) -> Result<ChangeQueueRecordsResponse, Failure> {
    let ChangeQueueRecordsRequest {
        group,
        partition,
        change,
        mut offsets,
        dry_run,
        ends_delays,
        ..
    } = request;
    let queue = opened(&broker, Operation::Read, &group, partition).await?;
    offsets.sort_unstable();
    offsets.dedup();
    let mut response = ChangeQueueRecordsResponse::default();
    let is_requeue = change == RecordChange::Requeue;
    if is_requeue {
        response.absent = Box::pin(absent(&queue, &offsets)).await?;
        response.aborted = Box::pin(aborted(&queue, &response.absent)).await?;
        offsets.retain(|offset| response.absent.binary_search(offset).is_err());
    }
    let ends_delays = ends_delays && is_requeue;
    let changed = queue.change(|machine| {
        offsets.retain(|it| {
            machine.is_affected(change, *it) || ends_delays && machine.is_delayed(*it)
        });
        response.log_start_offset = machine.log_start_offset();
        if dry_run {
            return Ok(Ticket::default());
        }
        machine.change(change, &offsets)?;
        if ends_delays {
            machine.end_delays(&offsets);
        }
        Ok::<_, Failure>(machine.ticket())
    });
    let ticket = changed.map_err(reopening)??;
    Uncommitted::new(Arc::clone(&queue), ticket).committed().await.map_err(reopening)?;
    if !dry_run && !offsets.is_empty() {
        let (partition, records, client) =
            (queue.view.name(), offsets.len(), broker.caller().peer_ip);
        tracing::info!(group, %partition, ?change, records, %client, "changed records of a queue");
    }
    response.changed = offsets;
    Ok(response)
}

/// Those of the `absent` offsets that have a record for a reader of uncommitted records.
async fn aborted(queue: &Queue, absent: &[Offset]) -> Result<Vec<Offset>, Failure> {
    let end = queue.view.high_watermark();
    let mut aborted = absent[..absent.partition_point(|offset| *offset < end)].to_vec();
    let deleted = log::absent(queue, &aborted, Isolation::ReadUncommitted).await?;
    aborted.retain(|offset| deleted.binary_search(offset).is_err());
    Ok(aborted)
}

/// Those of the ascending offsets that would deliver nothing if they were requeued, although they are not
/// below the start of the log.
async fn absent(queue: &Arc<Queue>, offsets: &[Offset]) -> Result<Vec<Offset>, Failure> {
    let found = queue.step(|machine, _| {
        let affected = offsets.iter().filter(|it| machine.is_affected(RecordChange::Requeue, **it));
        (affected.copied().collect::<Vec<_>>(), machine.settings().isolation)
    });
    let (affected, isolation) = found.map_err(reopening)?;
    let end = queue.view.high_watermark();
    let mut absent =
        log::absent(queue, &affected[..affected.partition_point(|it| *it < end)], isolation)
            .await?;
    absent.extend(offsets.iter().filter(|offset| **offset >= end));
    Ok(absent)
}

/// The group's queue in a partition that the caller may read, once it is open.
async fn opened(
    broker: &Guarded,
    operation: Operation,
    group: &str,
    partition: TopicPartition,
) -> Result<Arc<Queue>, Failure> {
    let image = broker.image();
    require_group(broker, &image, operation, group)?;
    let view = broker.find_partition(&image, Operation::Read, partition)?;
    // A topic that is newer than this metadata was not checked against the ACLs.
    image.partition(partition).ok_or_else(|| unknown_partition(partition))?;
    let queue = broker.queues.get(group, &view)?;
    let opened = Uncommitted::new(Arc::clone(&queue), Ticket::default()).committed().await;
    // This counts as a use, and closes the queue of a group that has yet to start.
    queue.acquire(None);
    opened.map(|()| queue).map_err(reopening)
}

/// An operator holds no lock that could be lost, and may simply try again.
fn reopening(mut failure: Failure) -> Failure {
    if failure.code == ErrorCode::InvalidRecordState {
        failure.code = ErrorCode::NotReady;
    }
    failure
}
