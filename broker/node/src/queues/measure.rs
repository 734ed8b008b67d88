//! The current state of a share group's partitions, which its coordinator asks their leaders for.
//!
//! The question carries the coordinator's fences and stored state. It thus also tells leaders of a reset,
//! and has them open queues without workers whose dead letters are unwritten, or whose records are deleted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_protocol::{
    BrokerId, Failure,
    messages::{
        Isolation, MeasureQueuesRequest, MeasureQueuesResponse, QueuePartition, QueueStall,
    },
};
use tidemark_queue::Ticket;
use tidemark_runtime::tasks::Shutdown;
use tokio::time::{sleep, timeout};

use super::{Queue, Queues, lock, metrics::Kept, settings_of};
use crate::coordinators::{topics::GROUPS, watch::led};

/// Longest wait for a leader.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait of a leader for a queue that it opens to answer.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);
/// How often coordinators look for archiving and kept records.
const REMINDER_INTERVAL: Duration = Duration::from_secs(5);
/// Groups whose leaders are reminded at the same time.
const REMINDED_AT_ONCE: usize = 32;

/// The fence and the stored state of partitions.
pub type Stored = Vec<(u64, QueuePartition)>;

/// Serves [`MeasureQueuesRequest`] at a leader.
pub async fn here(queues: &Queues, request: MeasureQueuesRequest) -> MeasureQueuesResponse {
    let group = &request.group;
    let mut response = MeasureQueuesResponse::default();
    let isolation = settings_of(&queues.shared.node, &queues.shared.node.image(), group).isolation;
    let measure = |(fence, stored): (u64, QueuePartition)| async move {
        let measured = one(queues, group, isolation, fence, stored.clone()).await;
        measured.unwrap_or_else(|failure| without_leader(stored, &failure.message))
    };
    response.partitions = join_all(request.partitions.into_iter().map(measure)).await;
    response
}

async fn one(
    queues: &Queues,
    group: &str,
    isolation: Isolation,
    fence: u64,
    mut stored: QueuePartition,
) -> Result<QueuePartition, Failure> {
    let view = queues.shared.node.find_partition(stored.partition)?;
    view.leader_epoch(None)?;
    if let Some(queue) = queues.find(group, view.id) {
        queue.require_fence(fence);
    }
    // The letters of a mirrored partition are the source's to write, until it is promoted.
    let is_copy = queues.shared.node.image().mirrored(view.id.topic_id).is_some();
    // The stored counts do not say how many of their records are deleted.
    let first_outstanding = (stored.records.outstanding() > 0).then_some(stored.start_offset);
    let firsts = [first_outstanding, stored.first_kept];
    let has_deleted = firsts.into_iter().flatten().any(|first| first < view.log_start_offset());
    let is_needed = (stored.records.archiving > 0 || has_deleted) && !is_copy;
    let queue = is_needed.then(|| queues.get(group, &view).ok()).flatten();
    if let Some(queue) = queue.as_ref().filter(|queue| matches!(queue.describe(), (None, None))) {
        // If it does not open, the answer is the stored state and the reason.
        drop(timeout(OPENING_TIMEOUT, queue.committed(Ticket::default())).await);
    }
    let queue = queue.or_else(|| queues.find(group, view.id));
    let (current, trouble) = queue.as_ref().map_or_default(|queue| queue.describe());
    let mut described = if let Some(current) = current {
        current
    } else {
        let start = view.log_start_offset();
        let end = view.latest_offset()?;
        stored.records.available += end.saturating_sub(stored.frontier.max(start));
        (stored.start_offset, stored.end_offset) = (stored.start_offset.max(start), Some(end));
        stored
    };
    if let (Some(stall), Some(queue)) = (&mut described.stall, &queue) {
        name_longest_key(stall, queue);
    }
    let stable = view.last_stable_offset();
    let end = view.high_watermark();
    let is_undecided =
        isolation == Isolation::ReadCommitted && (stable..end).contains(&described.frontier);
    let undecided = is_undecided.then(|| {
        let message =
            format!("records wait for the open transaction at offset {stable}; see `txn list`");
        QueueStall::new("transaction", message)
    });
    described.stall = trouble.or(described.stall).or(undecided);
    Ok(described)
}

fn name_longest_key(stall: &mut QueueStall, queue: &Arc<Queue>) {
    if ["waiting", "memory"].contains(&&*stall.reason)
        && let Ok(Some((count @ 2.., offset))) = queue.step(|machine, _| machine.longest_key())
    {
        stall.message =
            format!("{}; {count} records have the key of offset {offset}", stall.message);
    }
}

fn without_leader(mut stored: QueuePartition, why: &str) -> QueuePartition {
    stored.stall = Some(QueueStall::new("leader", format!("the leader has not responded: {why}")));
    stored
}

/// Asks the leaders. Where one does not answer, the result is the stored state. It is sorted by partition.
pub async fn anywhere(queues: &Queues, group: &str, stored: Stored) -> Vec<QueuePartition> {
    let node = &queues.shared.node;
    let mut by_leader = BTreeMap::<Option<BrokerId>, Stored>::new();
    let image = node.image();
    for one in stored {
        let leader = image.partition(one.1.partition).and_then(|partition| partition.leader);
        by_leader.entry(leader).or_default().push(one);
    }
    let asked = by_leader.into_iter().map(async |(leader, stored)| {
        let request = MeasureQueuesRequest::new(group.to_owned(), stored);
        let why = match leader {
            None => "there is none".to_owned(),
            Some(leader) if leader == node.id => return here(queues, request).await.partitions,
            Some(leader) => {
                let asking = node.control.peers().call(leader, &request, TIMEOUT);
                match timeout(TIMEOUT, asking).await {
                    Ok(Ok(response)) => return response.partitions,
                    Ok(Err(failure)) => failure.message,
                    Err(_elapsed) => format!("broker {leader} is silent"),
                }
            }
        };
        request.partitions.into_iter().map(|(_, stored)| without_leader(stored, &why)).collect()
    });
    let mut all: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    all.sort_by_key(|one| one.partition);
    all
}

/// Until shutdown, reminds leaders of the archiving and kept records of the groups coordinated here, and
/// counts the kept ones for the metrics.
pub async fn remind_leaders(queues: Arc<Queues>, shutdown: Shutdown) {
    let rounds = async {
        loop {
            sleep(REMINDER_INTERVAL).await;
            let kept = remind(&queues).await;
            *lock(&queues.kept) = kept;
        }
    };
    let _stopped: Option<()> = shutdown.or_stop(rounds).await;
}

async fn remind(queues: &Queues) -> Kept {
    let mut kept = Kept::default();
    let image = queues.shared.node.image();
    for coordinator in led(&queues.shared.node, GROUPS) {
        let found = queues.shared.coordinators.groups.visit(coordinator, |machine| {
            let groups =
                machine.state().share_groups().filter(|(_, group)| group.has_failed_records());
            let failed = groups.map(|(name, group)| {
                let stored = group.partitions().filter(|(_, partition)| {
                    partition.records.archiving + partition.records.kept > 0
                });
                (name.to_owned(), stored.collect::<Stored>())
            });
            failed.collect::<Vec<_>>()
        });
        // An error means that the coordinator is loading or has moved.
        let groups = found.await.unwrap_or_default();
        for (group, stored) in &groups {
            for (_, one) in stored.iter().filter(|(_, one)| one.records.kept > 0) {
                if let Some(topic) = image.topic_by_id(one.partition.topic_id) {
                    kept.add(group, &topic.name, one.records.kept);
                }
            }
        }
        for some in groups.chunks(REMINDED_AT_ONCE) {
            join_all(some.iter().map(|(group, stored)| anywhere(queues, group, stored.clone())))
                .await;
        }
    }
    kept
}
