//! Acknowledges records of a share group. Success is reported only once the coordinator has committed it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_node::queues::{Queue, settings_of};
use tidemark_partitions::view::unknown_partition;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{Operation, QueueAcknowledgeRequest, QueueAcknowledgeResponse, QueueOutcome},
    queue::Acknowledgement,
};
use tidemark_queue::{Holder, Now, Queue as Machine, Ticket};
use tokio::time::{Instant, timeout_at};

use super::{lock_ms, require_group};
use crate::Guarded;

/// Longest wait for a commit. It outlasts a coordinator's failover, and is well below the request timeout
/// of Kafka's clients.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// Changes that a queue has made.
#[derive(Debug)]
pub struct Uncommitted {
    queue: Arc<Queue>,
    ticket: Ticket,
    deadline: Instant,
}

impl Uncommitted {
    pub(super) fn new(queue: Arc<Queue>, ticket: Ticket) -> Self {
        Self { queue, ticket, deadline: Instant::now() + COMMIT_TIMEOUT }
    }

    /// After a failure, the changes may or may not be stored.
    pub async fn committed(self) -> Result<(), Failure> {
        timeout_at(self.deadline, self.queue.committed(self.ticket)).await.unwrap_or_else(|_elapsed| {
            let message = "the group's coordinator did not respond in time; the request may still take effect";
            Err(Failure::new(ErrorCode::Timeout, message))
        })
    }
}

/// Applies all acknowledgements of a holder in one partition, or none. The caller may read the group.
pub fn begin(
    broker: &Guarded,
    group: &str,
    partition: TopicPartition,
    holder: Holder,
    lock_ms: u64,
    acknowledgements: &[Acknowledgement],
) -> Result<Uncommitted, Failure> {
    let outcomes = acknowledgements.iter().map(|one| one.outcome);
    let (outcome, uncommitted) = apply(broker, group, partition, outcomes, |machine, now| {
        machine.acknowledge(now, (holder, lock_ms), acknowledgements)
    })?;
    outcome.map(|()| uncommitted)
}

fn apply<T>(
    broker: &Guarded,
    group: &str,
    partition: TopicPartition,
    mut outcomes: impl Iterator<Item = QueueOutcome>,
    step: impl FnOnce(&mut Machine, Now) -> T,
) -> Result<(T, Uncommitted), Failure> {
    let image = broker.image();
    let view = broker.find_partition(&image, Operation::Read, partition)?;
    // A topic that is newer than this metadata was not checked against the ACLs.
    image.partition(partition).ok_or_else(|| unknown_partition(partition))?;
    view.leader_epoch(None)?;
    let queue = broker.queues.find(group, partition).ok_or_else(|| {
        let message =
            "this leader has locked no records; those of an earlier one are delivered again";
        Failure::new(ErrorCode::InvalidRecordState, message)
    })?;
    let (outcome, ticket) = queue.step(|machine, now| (step(machine, now), machine.ticket()))?;
    // Locks are not stored.
    let is_of_locks = outcomes.all(|it| matches!(it, QueueOutcome::Renew | QueueOutcome::Return));
    let ticket = if is_of_locks { Ticket::default() } else { ticket };
    Ok((outcome, Uncommitted::new(queue, ticket)))
}

/// Serves [`QueueAcknowledgeRequest`]. Records succeed and fail one by one.
pub async fn acknowledge(
    broker: Guarded,
    request: QueueAcknowledgeRequest,
) -> Result<QueueAcknowledgeResponse, Failure> {
    let QueueAcknowledgeRequest { group, records, lock_ms: asked_ms, .. } = request;
    let image = broker.image();
    require_group(&broker, &image, Operation::Read, &group)?;
    // With 0, each lock keeps its duration.
    let lock_ms = if asked_ms.is_some() {
        lock_ms(&settings_of(&broker, &image, &group), asked_ms)?
    } else {
        0
    };
    let mut by_partition = BTreeMap::<TopicPartition, Vec<usize>>::new();
    for (index, record) in records.iter().enumerate() {
        by_partition.entry(record.partition).or_default().push(index);
    }
    let mut response = QueueAcknowledgeResponse::default();
    response.records = vec![Ok(()); records.len()];
    let mut begun = Vec::with_capacity(by_partition.len());
    for (partition, indexes) in by_partition {
        let outcomes = indexes.iter().map(|index| records[*index].outcome);
        let applied = apply(&broker, &group, partition, outcomes, |machine, now| {
            for &index in &indexes {
                let record = records[index];
                // The highest offset was never delivered, like the one before it.
                let offset = record.offset.min(u64::MAX - 1);
                let one = Acknowledgement::new(offset..offset + 1, record.outcome);
                response.records[index] = machine.acknowledge(now, (record.lease, lock_ms), &[one]);
            }
        });
        begun.push((indexes, applied));
    }
    for (indexes, applied) in begun {
        if let Err(failure) = async { applied?.1.committed().await }.await {
            for index in indexes {
                response.records[index] = Err(failure.clone());
            }
        }
    }
    Ok(response)
}
