//! Restores the settings and the progress of share groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tidemark_cluster::peers::pause;
use tidemark_controller::{ChangeGroupSettings, Image, Submission, names::quote};
use tidemark_coordinator::groups::{SavedQueue, SavedQueues};
use tidemark_node::coordinators::Coordinators;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{RestoreQueueRequest, RestoreQueueResponse, RestoreResponse},
};
use tidemark_service::{Guarded, timeout};

use super::{
    Restore,
    groups::{ATTEMPT_TIMEOUT_MS, Targets, coordinator, is_transient, item},
    positions::Starts,
    receipts::Items,
};

/// Serves [`RestoreQueueRequest`] at the coordinator.
pub(crate) async fn store(
    coordinators: &Coordinators,
    request: RestoreQueueRequest,
) -> Result<RestoreQueueResponse, Failure> {
    let (group, needs) = (request.group.clone(), vec![request.partition]);
    coordinators
        .decide_on_shares(&group, needs, move |shares| shares.restore_progress(request))
        .await
}

/// A group that has settings in this cluster keeps them.
pub(super) async fn restore_settings(restore: &Restore<'_>, group: &str) -> Result<(), Failure> {
    let Restore { broker, catalog, request, report, .. } = restore;
    let is_absent = !restore.is_own_backup() && broker.image().group_settings(group).is_none();
    let Some(settings) = catalog.group_settings.get(group).filter(|_| is_absent) else {
        return Ok(());
    };
    let changes = settings.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
    let change = ChangeGroupSettings::new(group.to_owned(), changes.collect());
    let submission = Submission::ChangeGroupSettings(change.clone());
    let images = broker.images.clone();
    let is_done = |image: &Image| change.is_in(image);
    let outcome = broker
        .control
        .submit_until(&submission, images, is_done, timeout(request.timeout_ms))
        .await;
    report.tolerate(format_args!("the settings of group {}", quote(group)), outcome).map(drop)
}

/// Restores the progress at the cut. `later` has the groups that began after it.
pub(super) async fn restore(
    starts: &mut Starts<'_>,
    targets: &Targets,
    items: &mut Items<'_>,
    saved: &SavedQueues,
    later: &SavedQueues,
    response: &mut RestoreResponse,
) -> Result<(), Failure> {
    let restore = starts.restore;
    let groups: BTreeSet<_> = saved.groups().chain(later.groups()).collect();
    for group in groups {
        let item_of = |id: &TopicPartition| item(targets[&id.topic_id].id, group);
        let [queues, started] = [saved, later].map(|all| {
            let mut queues = all.of_group(group);
            queues.retain(|id, _| items.is_due(&item_of(id)));
            queues
        });
        let due: BTreeSet<_> = queues.keys().chain(started.keys()).map(item_of).collect();
        if due.is_empty() {
            continue;
        }
        if restore.catalog.lag_ms.is_none() && !restore.is_own_backup() {
            restore.report.warn(format!(
                "an earlier release wrote this backup, so it lacks the settings of share group {}",
                quote(group)
            ));
        }
        restore_settings(restore, group).await?;
        match restore_group(starts, targets, group, queues, started).await {
            Err(failure) if failure.code == ErrorCode::GroupNotEmpty => {
                response.active_groups.push(group.to_owned());
            }
            outcome => {
                let what = format!("the progress of share group {}", quote(group));
                let Some(count) = restore.report.tolerate(what, outcome)? else { continue };
                response.queue_partitions += count;
                for item in due {
                    items.add(item);
                }
            }
        }
    }
    Ok(())
}

type Queues = BTreeMap<TopicPartition, SavedQueue>;

/// Returns the number of partitions that got progress.
async fn restore_group(
    starts: &mut Starts<'_>,
    targets: &Targets,
    group: &str,
    mut queues: Queues,
    later: Queues,
) -> Result<u64, Failure> {
    let started = queues.iter().chain(&later).filter(|(_, queue)| queue.has_started);
    let topics: BTreeSet<_> = started.map(|(id, _)| id.topic_id).collect();
    // In a partition without progress, a worker would start at the end.
    for &topic_id in &topics {
        for partition in 0..targets[&topic_id].partitions {
            queues.entry(TopicPartition { topic_id, partition }).or_default();
        }
    }
    let mut count = 0;
    for (old, mut queue) in queues {
        let id = TopicPartition { topic_id: targets[&old.topic_id].id, ..old };
        let Some(end) = starts.end_of(id) else { continue };
        if queue.frontier.is_none() && topics.contains(&old.topic_id) {
            starts.warn_of_late_start(group);
            queue.frontier = Some(starts.start_of(id).await?);
        }
        for (number, part) in queue.into_parts(group, id, end).iter().enumerate() {
            let RestoreQueueResponse { is_new, .. } = send(starts.restore.broker, part).await?;
            count += u64::from(is_new && number == 0);
        }
    }
    Ok(count)
}

/// The step's timeout ends the retries.
async fn send(
    broker: &Guarded,
    request: &RestoreQueueRequest,
) -> Result<RestoreQueueResponse, Failure> {
    let (mut failures, wait) = (0, Duration::from_millis(ATTEMPT_TIMEOUT_MS.into()));
    loop {
        let attempt = async {
            match coordinator(broker, &request.group).await? {
                id if id == broker.id => store(&broker.coordinators, request.clone()).await,
                id => broker.control.peers().call(id, request, wait).await,
            }
        };
        match Box::pin(attempt).await {
            Err(failure) if is_transient(&failure) => failures += 1,
            outcome => return outcome,
        }
        tokio::time::sleep(pause(failures, broker.id)).await;
    }
}
