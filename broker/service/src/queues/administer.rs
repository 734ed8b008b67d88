//! Describes and resets share groups at their coordinator.

use std::collections::BTreeMap;

use tidemark_node::{
    coordinators::topics::partition_of_group,
    queues::measure::{self, Stored},
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId, TopicPartition,
    messages::{
        CommitRedriveRequest, CommitRedriveResponse, DescribeQueueRequest, DescribeQueueResponse,
        Operation, QueuePartition,
    },
};
use tidemark_security::audit::Action;

use super::{redrive::require_redrive, require_group};
use crate::{Guarded, audit};

/// Serves [`DescribeQueueRequest`], without topics that the caller may not see.
pub async fn describe_queue(
    broker: Guarded,
    request: DescribeQueueRequest,
) -> Result<DescribeQueueResponse, Failure> {
    let (image, name) = (broker.image(), request.group.clone());
    require_group(&broker, &image, Operation::Describe, &name)?;
    let found = broker.coordinators.decide_on_shares(&request.group, Vec::new(), move |shares| {
        let group = shares.group(&name)?;
        Ok((group.partitions().collect::<Stored>(), group.redriven().collect::<Vec<_>>()))
    });
    let (mut stored, mut redriven) = found.await?;
    stored.retain(|(_, one)| broker.may_see(&image, one.partition));
    redriven.retain(|(id, _)| broker.may_see(&image, *id));
    let mut response = DescribeQueueResponse::default();
    let origin = |id| image.tiering(id).origin.map(|(from, end)| (id, from, end));
    response.origins = stored.iter().filter_map(|(_, one)| origin(one.partition)).collect();
    response.partitions = measure::anywhere(&broker.queues, &request.group, stored).await;
    response.redriven = redriven;
    Ok(response)
}

/// Sets the start offsets of a share group without members, which is created if necessary. The caller may
/// read the topics.
pub async fn reset(
    broker: &Guarded,
    group: &str,
    starts: Vec<(TopicPartition, Offset)>,
) -> Result<(), Failure> {
    let targets = starts.iter().map(|(id, start)| (*id, Some(*start))).collect();
    let attempt = audit::groups::set_offsets(broker, Action::GroupSeek, group, targets).await;
    attempt.run(|broker| async move { reset_starts(&broker, group, starts).await }).await
}

async fn reset_starts(
    broker: &Guarded,
    group: &str,
    starts: Vec<(TopicPartition, Offset)>,
) -> Result<(), Failure> {
    require_group(broker, &broker.image(), Operation::Read, group)?;
    let (name, needs) = (group.to_owned(), starts.iter().map(|(id, _)| *id).collect());
    let reset =
        broker.coordinators.decide_on_shares(group, needs, move |it| it.reset(&name, &starts));
    and_tell_leaders(broker, group, reset).await
}

/// Deletes the progress of a share group without members in topics that the caller may read. Returns
/// whether it had any in each.
pub async fn delete_progress(
    broker: &Guarded,
    group: &str,
    topics: Vec<TopicId>,
) -> Result<Vec<bool>, Failure> {
    let attempt =
        audit::groups::delete(broker, Action::GroupDeleteOffsets, group, Some(&topics)).await;
    attempt.run(|broker| async move { delete_of_topics(&broker, group, topics).await }).await
}

async fn delete_of_topics(
    broker: &Guarded,
    group: &str,
    topics: Vec<TopicId>,
) -> Result<Vec<bool>, Failure> {
    require_group(broker, &broker.image(), Operation::Delete, group)?;
    require_no_locks(broker, group, |id| topics.contains(&id)).await?;
    let name = group.to_owned();
    let deletion = broker
        .coordinators
        .decide_on_shares(group, Vec::new(), move |it| it.delete_progress(&name, &topics));
    and_tell_leaders(broker, group, deletion).await
}

/// Serves [`CommitRedriveRequest`].
pub async fn commit_redrive(
    broker: Guarded,
    request: CommitRedriveRequest,
) -> Result<CommitRedriveResponse, Failure> {
    audit::groups::redrive(&broker, &request)
        .await
        .run(|broker| store_redrive(broker, request))
        .await
}

async fn store_redrive(
    broker: Guarded,
    request: CommitRedriveRequest,
) -> Result<CommitRedriveResponse, Failure> {
    let CommitRedriveRequest { group, partition, offset, .. } = request;
    let (image, name) = (broker.image(), group.clone());
    require_redrive(&broker, &image, &group).await?;
    broker.require_id(&image, Operation::Read, partition.topic_id)?;
    let commit = broker.coordinators.decide_on_shares(&group, vec![partition], move |shares| {
        shares.commit_redrive(&name, partition, offset)
    });
    commit.await.map(|()| CommitRedriveResponse::default())
}

/// Refuses to delete a share group's progress in topics while workers hold records of them. Such workers
/// need not be members, and their next request would start the group again and repeat all its jobs.
pub(crate) async fn require_no_locks(
    broker: &Guarded,
    group: &str,
    is_deleted: impl Fn(TopicId) -> bool,
) -> Result<(), Failure> {
    let mut stored = stored(broker, group).await;
    stored.retain(|(_, one)| is_deleted(one.partition.topic_id));
    if stored.is_empty() {
        return Ok(());
    }
    broker.require_by(&broker.image(), Operation::Delete, crate::group(group))?;
    let current = measure::anywhere(&broker.queues, group, stored).await;
    match current.iter().map(|one| one.records.acquired).sum::<u64>() {
        0 => Ok(()),
        count => {
            let message = format!(
                "workers of group {group:?} hold {count} of its records; stop them, and wait until \
                 the locks have expired or skip the records"
            );
            Err(Failure::new(ErrorCode::GroupNotEmpty, message))
        }
    }
}

/// Awaits a change that may reset or delete a share group, and then has the leaders drop the queues that
/// it has fenced. A leader that misses this finds out when it next confirms its fence.
pub(crate) async fn and_tell_leaders<T>(
    broker: &Guarded,
    group: &str,
    change: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let before = stored(broker, group).await;
    let outcome = change.await?;
    if !before.is_empty() {
        let after = stored(broker, group).await.into_iter();
        let fences: BTreeMap<_, _> = after.map(|(fence, one)| (one.partition, fence)).collect();
        let changed = before.into_iter().filter_map(|(old, one)| {
            let fence = fences.get(&one.partition).copied().unwrap_or(u64::MAX);
            (fence != old).then(|| (fence, QueuePartition::new(one.partition, 0, 0)))
        });
        measure::anywhere(&broker.queues, group, changed.collect()).await;
    }
    Ok(outcome)
}

/// What the coordinator has, committed or not. Empty if it is not here, or if this is no share group.
pub(crate) async fn stored(broker: &Guarded, group: &str) -> Stored {
    let Ok(coordinator) = partition_of_group(&broker.image(), group) else { return Vec::new() };
    let name = group.to_owned();
    let found = broker.coordinators.groups.visit(coordinator, move |machine| {
        machine.state().share_group(&name).map(|group| group.partitions().collect())
    });
    found.await.ok().flatten().unwrap_or_default()
}
