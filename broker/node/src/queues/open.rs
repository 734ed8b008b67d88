//! Opens a queue: takes over its progress from the coordinator, and checks it against the log.

use std::sync::Arc;

use tidemark_cluster::peers::pause;
use tidemark_partitions::shard::Command;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset,
    messages::{OpenQueueRequest, OpenQueueResponse},
};
use tidemark_queue::Queue as Machine;
use tidemark_runtime::memory::Lease;
use tokio::time::sleep;

use super::{Queue, out_of_memory, queue::Open, store};

/// Tries until the queue is open or closed.
pub(crate) async fn run(queue: Arc<Queue>) {
    let mut failures = 0;
    while queue.is_usable() {
        match open(&queue).await {
            Ok((open, _lease)) => return queue.opened(Some(open)),
            Err((_, failure)) if failure.code == ErrorCode::UnknownGroup => {
                return queue.opened(None);
            }
            // A new leader learns its high watermark within moments.
            Err((_, failure)) if failure.code == ErrorCode::OffsetNotAvailable && failures < 4 => {}
            Err((reason, failure)) => {
                queue.report(reason, format!("the queue cannot be opened: {}", failure.message));
            }
        }
        failures += 1;
        sleep(pause(failures, queue.shared.node.id)).await;
    }
}

/// The lease covers the machine until the queue has it. A failure comes with the reason of the stall.
async fn open(queue: &Queue) -> Result<(Open, Lease), (&'static str, Failure)> {
    let (shared, node) = (&queue.shared, &queue.shared.node);
    let (of_leader, of_coordinator) = (|it| ("leader", it), |it| ("coordinator", it));
    let _permit = shared.openings.acquire().await;
    queue.view.latest_offset().map_err(of_leader)?;
    let coordinator = store::coordinator_of(&node.image(), &queue.group).map_err(of_coordinator)?;
    let asked_ms = shared.now().mono_ms;
    let mut request =
        OpenQueueRequest::new(queue.group.to_string(), queue.view.id, queue.leader_epoch);
    let OpenQueueResponse {
        fence,
        frontier,
        frontier_epoch,
        range_count,
        mut pages,
        mut next_page,
        ..
    } = store::open_anywhere(shared, coordinator, &request).await.map_err(of_coordinator)?;

    // A queue that is larger than the pool must open too, or it would never shrink.
    let pool = &node.memory.queues;
    let bytes = Machine::memory_bytes_for(usize::try_from(range_count).unwrap_or(usize::MAX));
    let has_room = pool.used_bytes() <= pool.capacity_bytes() / 2;
    let lease = pool.try_lease(bytes).or_else(|| has_room.then(|| pool.charge(bytes)));
    let lease = lease.ok_or_else(|| ("memory", out_of_memory()))?;
    while let Some(next) = next_page {
        request.resume = Some((fence, next));
        let more =
            store::open_anywhere(shared, coordinator, &request).await.map_err(of_coordinator)?;
        pages.extend(more.pages);
        next_page = more.next_page;
    }

    let log_end = common_end(queue, frontier_epoch).await.map_err(of_leader)?;
    if log_end < frontier && frontier_epoch.is_some() {
        let (group, partition) = (&*queue.group, queue.view.name());
        tracing::warn!(group, %partition, frontier, log_end, "the log has lost records of a queue");
    }
    let settings = queue.settings(&node.image());
    let building = node.cold_reads.run(move || Machine::open(settings, frontier, pages, log_end));
    let machine = building.await.map_err(of_leader)?.map_err(|why| {
        let message =
            format!("its stored progress is inconsistent: {why}; reset it with `group seek`");
        of_coordinator(Failure::new(ErrorCode::CorruptData, message))
    })?;
    Ok((Open::new(machine, coordinator, fence, asked_ms), lease))
}

/// Up to where this log has the records that the leader of `epoch` had. After an unclean election, or
/// with `durability=memory`, later offsets may belong to other records.
async fn common_end(queue: &Queue, epoch: Option<LeaderEpoch>) -> Result<Offset, Failure> {
    let (view, partition) = (&queue.view, queue.view.id);
    let epoch_end = match epoch {
        Some(epoch) => {
            view.shard.ask(|reply| Command::EpochEnd { partition, epoch, reply }).await?
        }
        None => None,
    };
    let log_end = view.reader.log_end_offset();
    // Both are of this log only while the leadership lasts.
    view.leader_epoch(Some(queue.leader_epoch))?;
    Ok(epoch_end.map_or(log_end, |it| it.end_offset.min(log_end)))
}
