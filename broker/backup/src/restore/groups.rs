//! Restores the committed offsets of groups, by reading the backup of their topic and committing them
//! again for the restored topics. The same log has the progress of share groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::try_join_all;
use tidemark_cluster::peers::pause;
use tidemark_controller::names::quote;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, PartitionIndex, TopicId,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CommitOffsetsRequest, CoordinatorKind, FetchOffsetsRequest, FindCoordinatorRequest,
        OffsetToCommit, RestoreResponse,
    },
};
use tidemark_security::access::Identity;
use tidemark_service::{
    Guarded,
    find_coordinator::known_coordinator,
    groups::offsets::{commit_offsets, fetch_offsets_anywhere},
    transactions::join::is_worth_another_try,
};

use super::{
    Restore,
    internal::{self, AsOf, Reader},
    positions::{self, Starts},
    queues,
    receipts::Items,
    saved::Saved,
    topics::restored_as,
};

/// So few that `try_join_all` polls them in a fixed order, which keeps a simulated run repeatable.
const GROUPS_IN_FLIGHT: usize = 30;
pub(super) const ATTEMPT_TIMEOUT_MS: u32 = 5_000;
/// Most groups with members that a response names.
const NAMED_MAX: usize = 100;
const CONSEQUENCE: &str =
    "some groups may lack their offsets or queue progress, or have older ones";

/// What a topic of the source was restored as.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    /// Whether the source has deleted it, and with it the progress of its groups.
    pub(super) is_deleted: bool,
}

/// Names the offsets or the queue progress of a group in a restored topic, for the receipts.
pub(super) fn item(topic_id: TopicId, group: &str) -> String {
    format!("{topic_id} {group}")
}

/// By the id in the source.
pub(super) type Targets = BTreeMap<TopicId, Target>;

/// Reports what [`restore`] would find, and changes nothing.
pub(super) async fn survey(restore: &Restore<'_>) -> Result<(), Failure> {
    let Some(topic) = restore.groups_topic() else { return Ok(()) };
    let at_cut = restore.consistent.map_or(restore.latest_cut_ms().into(), AsOf::Cut);
    for as_of in [at_cut, restore.request.at_ms.into()] {
        internal::survey(restore, topic, as_of, CONSEQUENCE).await?;
    }
    Ok(())
}

pub(crate) async fn restore(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    only: Option<TopicId>,
    response: &mut RestoreResponse,
) -> Result<(), Failure> {
    let (image, at_ms) = (restore.broker.image(), restore.request.at_ms);
    let wanted = restore.catalog.topics.iter().filter(|it| only.is_none_or(|id| id == it.id));
    let targets = wanted.clone().filter_map(|it| {
        let (id, is_deleted) = (restored_as(&image, &it.name, it.id)?, it.deleted_ms.is_some());
        let is_deleted = is_deleted && restore.consistent.is_none();
        Some((it.id, Target { id, partitions: it.partitions, is_deleted }))
    });
    let targets: Targets = targets.collect();
    // Compaction removes the offsets of a deleted topic, but the backup from before still has them.
    let deleted_ms = only.and_then(|_| wanted.clone().next()?.deleted_ms);
    let as_of_ms = restore.cut_ms().into_iter().chain(deleted_ms).min();
    let as_of = restore.consistent.map_or(as_of_ms.into(), AsOf::Cut);
    let mut saved = Box::pin(read(restore, partition, &targets, as_of)).await?;
    if let Some(cut) = restore.consistent {
        saved.commit_pending(&cut.committing);
    }
    let mut later = if as_of_ms == at_ms {
        Saved::default()
    } else {
        Box::pin(read(restore, partition, &targets, at_ms.into())).await?
    };
    let is_final = at_ms.is_none() && deleted_ms.is_some() && as_of_ms == deleted_ms;
    if is_final {
        // Nothing has happened in the topic after the cut, so the last state counts.
        for (group, offsets) in &later.offsets {
            saved.offsets.entry(group.clone()).or_default().extend(offsets.clone());
        }
        saved.queues.update_from(&later.queues);
    }
    let mut items = Items::load(restore, &format!("groups-{partition}")).await?;
    for (group, offsets) in saved.offsets.iter_mut().chain(&mut later.offsets) {
        offsets.retain(|id, _| items.is_due(&item(targets[&id.topic_id].id, group)));
    }
    let mut starts = Starts::new(restore);
    let commits = positions::Commits { at_cut: &saved.offsets, last: &later.offsets, is_final };
    let offsets = Box::pin(positions::translate(&mut starts, &targets, commits)).await?;
    Box::pin(commit_all(restore, offsets, &mut items, response)).await?;
    let (saved, later) = (&saved.queues, &later.queues);
    Box::pin(queues::restore(&mut starts, &targets, &mut items, saved, later, response)).await?;
    response.active_groups.truncate(NAMED_MAX);
    items.store().await
}

async fn commit_all(
    restore: &Restore<'_>,
    offsets: BTreeMap<String, Vec<OffsetToCommit>>,
    items: &mut Items<'_>,
    response: &mut RestoreResponse,
) -> Result<(), Failure> {
    // The caller may alter the cluster, and could grant itself every group.
    let mut broker = restore.broker.clone();
    broker.log_in(Identity::Administrator);
    let mut committing = offsets.iter().map(|(group, offsets)| {
        let (broker, what) = (&broker, format!("the offsets of group {}", quote(group)));
        async move {
            let outcome = restore.report.tolerate(what, commit(broker, group, offsets).await)?;
            Ok::<_, Failure>(outcome.map(|outcome| (group, outcome)))
        }
    });
    while committing.len() > 0 {
        let some: Vec<_> = committing.by_ref().take(GROUPS_IN_FLIGHT).collect();
        for (group, outcome) in try_join_all(some).await?.into_iter().flatten() {
            let Committed::Offsets(count) = outcome else {
                response.active_groups.push(group.clone());
                continue;
            };
            response.restored += count;
            let topics: BTreeSet<_> =
                offsets[group].iter().map(|it| it.partition.topic_id).collect();
            for topic_id in topics {
                items.add(item(topic_id, group));
            }
        }
    }
    Ok(())
}

async fn read(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    targets: &Targets,
    as_of: AsOf<'_>,
) -> Result<Saved, Failure> {
    let (Restore { broker, report, .. }, mut saved) = (restore, Saved::default());
    let Some(topic) = restore.groups_topic().filter(|_| !targets.is_empty()) else {
        return Ok(saved);
    };
    let mut reader = Reader::open(restore, topic, partition, as_of, CONSEQUENCE).await?;
    while let Some((object, offsets)) = reader.next().await? {
        if reader.has_skipped {
            saved.queues.distrust();
        }
        let targets = targets.clone();
        let replaying = move || (saved.replay(&object, offsets, &targets), saved);
        let outcome;
        (outcome, saved) = broker.memory.decompress(&broker.tasks, replaying).await?;
        if let Err(why) = outcome {
            report.shortfall(CONSEQUENCE, why)?;
            reader.has_skipped = true;
        }
    }
    Ok(saved)
}

pub(super) async fn coordinator(broker: &Guarded, group: &str) -> Result<BrokerId, Failure> {
    let (key, timeout_ms) = (group.to_owned(), ATTEMPT_TIMEOUT_MS);
    let find = FindCoordinatorRequest { kind: CoordinatorKind::Group, key, timeout_ms };
    Ok(known_coordinator(broker, &find).await?.broker)
}

/// The coordinator may not know the new topics yet.
pub(super) fn is_transient(failure: &Failure) -> bool {
    is_worth_another_try(failure.code) || failure.code == ErrorCode::UnknownTopicOrPartition
}

enum Committed {
    Offsets(u64),
    HasMembers,
}

/// Commits those offsets that the group does not have. The step's timeout ends the retries.
async fn commit(
    broker: &Guarded,
    group: &str,
    offsets: &[OffsetToCommit],
) -> Result<Committed, Failure> {
    let (mut count, mut failures) = (0, 0);
    let mut rest = offsets.chunks(REQUEST_PARTITIONS_MAX).peekable();
    while let Some(some) = rest.peek() {
        match Box::pin(try_commit(broker, group, some)).await {
            Ok(committed) => {
                count += committed;
                rest.next();
            }
            Err(failure) if failure.code == ErrorCode::GroupNotEmpty => {
                return Ok(Committed::HasMembers);
            }
            Err(failure) if is_transient(&failure) => {
                failures += 1;
                tokio::time::sleep(pause(failures, broker.id)).await;
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(Committed::Offsets(count))
}

async fn try_commit(
    broker: &Guarded,
    group: &str,
    offsets: &[OffsetToCommit],
) -> Result<u64, Failure> {
    let (group, timeout_ms) = (group.to_owned(), ATTEMPT_TIMEOUT_MS);
    let partitions = Some(offsets.iter().map(|one| one.partition).collect());
    let fetch = FetchOffsetsRequest {
        group: group.clone(),
        member: None,
        partitions,
        require_stable: false,
        with_negative: false,
    };
    let existing = fetch_offsets_anywhere(broker.clone(), fetch).await?.partitions;
    let mut missing = Vec::new();
    for (offset, existing) in offsets.iter().zip(existing) {
        missing.extend(existing.outcome?.is_none().then(|| offset.clone()));
    }
    let count = missing.len() as u64;
    if count == 0 {
        return Ok(0);
    }
    let coordinator = coordinator(broker, &group).await?;
    let request = CommitOffsetsRequest { group, member: None, offsets: missing, timeout_ms };
    let response = if coordinator == broker.id {
        commit_offsets(broker.clone(), request).await?
    } else {
        let wait = Duration::from_millis(timeout_ms.into());
        broker.control.peers().ask(coordinator, &request, wait).await?.0
    };
    response.partitions.into_iter().collect::<Result<(), _>>().map(|()| count)
}
