//! Restores the committed offsets of groups, by reading the backup of their topic and committing them
//! again for the restored topics. The same log has the progress of share groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::try_join_all;
use tidemark_bucket::CatalogTopic;
use tidemark_cluster::peers::pause;
use tidemark_controller::names::quote;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, PartitionIndex, TopicId, TopicPartition,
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
    verdict::{Internal, Lack, Shortfall},
};

/// The number of groups that are restored concurrently. It is so small that `try_join_all` polls
/// them in a fixed order, which keeps a simulated run repeatable.
const GROUPS_IN_FLIGHT: usize = 30;
pub(super) const ATTEMPT_TIMEOUT_MS: u32 = 5_000;
/// Most groups with members that a response names.
const NAMED_MAX: usize = 100;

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

/// The targets by the topic's id in the source.
pub(super) type Targets = BTreeMap<TopicId, Target>;

/// Reports what [`restore`] would find, and changes nothing.
pub(super) async fn survey(restore: &Restore<'_>) -> Result<(), Failure> {
    let Some(topic) = restore.groups_topic() else { return Ok(()) };
    for as_of in [AsOf::basis(restore.plan.basis()), AsOf::wanted_time(restore)] {
        internal::survey(restore, topic, as_of, Internal::Groups).await?;
    }
    Ok(())
}

/// What the backup has of the groups in one partition of `__groups`.
struct Progress {
    at_cut: Saved,
    /// The state at the wanted time, or the newest. It is empty unless it is later than the cut.
    later: Saved,
    /// See [`positions::Commits::is_final`].
    is_final: bool,
}

/// The targets of all topics of the source, or of the topic `only`. A topic that is not restored
/// yet has the id 0.
fn targets(restore: &Restore<'_>, only: Option<TopicId>) -> Targets {
    let image = restore.broker.image();
    let wanted = restore.catalog.topics.iter().filter(|it| only.is_none_or(|id| id == it.id));
    let target = |topic: &CatalogTopic| Target {
        id: restored_as(&image, &topic.name, topic.id).unwrap_or(TopicId::ZERO),
        partitions: topic.partitions,
        is_deleted: restore.is_deleted(topic) && !restore.plan.choice.is_consistent,
    };
    wanted.map(|it| (it.id, target(it))).collect()
}

async fn read_progress(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    only: Option<TopicId>,
    targets: &Targets,
) -> Result<Progress, Failure> {
    let Restore { catalog, plan, report, .. } = restore;
    let topic = catalog.topics.iter().find(|it| Some(it.id) == only);
    // Compaction removes the offsets of a deleted topic, but the backup from before still has them.
    let deleted = topic.filter(|topic| restore.is_wanted_as_deleted(topic));
    let closed = if let Some(topic) = deleted { restore.closed(topic).await? } else { None };
    let basis = deleted.map_or(plan.basis(), |topic| restore.basis_of(topic, closed.as_ref()));
    let mut saved = Box::pin(read(restore, partition, targets, AsOf::basis(basis))).await?;
    if let Some(cut) = basis.cut() {
        saved.commit_pending(&cut.committing);
    }
    let is_final = deleted.is_some();
    let last = if is_final { AsOf::NEWEST } else { AsOf::wanted_time(restore) };
    let later = if last == AsOf::basis(basis) {
        Saved::default()
    } else {
        Box::pin(read(restore, partition, targets, last)).await?
    };
    let has_groups = !later.offsets.is_empty() || later.queues.groups().next().is_some();
    if topic.is_some()
        && !is_final
        && !plan.choice.is_consistent
        && plan.lacks_cut_at_time()
        && has_groups
    {
        report.add(&Shortfall::Internal { state: Internal::Groups, lack: Lack::OldCut })?;
    }
    if is_final {
        // Nothing has happened in the topic after the cut, so the last state counts.
        for (group, offsets) in &later.offsets {
            saved.offsets.entry(group.clone()).or_default().extend(offsets.clone());
        }
        saved.queues.update_from(&later.queues);
    }
    Ok(Progress { at_cut: saved, later, is_final })
}

/// The groups that [`restore`] would give offsets or queue progress, once the topics exist.
pub(super) async fn due(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    only: Option<TopicId>,
) -> Result<BTreeSet<String>, Failure> {
    let mut targets = targets(restore, only);
    // A cluster's restore leaves out the topics that were deleted by then.
    let planned: BTreeSet<_> = restore.plan.topics().into_values().map(|topic| topic.id).collect();
    targets.retain(|id, _| only.is_some() || planned.contains(id));
    let Progress { at_cut, later, .. } = read_progress(restore, partition, only, &targets).await?;
    let items = Items::load(restore, &format!("groups-{partition}")).await?;
    let is_due =
        |group: &str, id: &TopicPartition| items.is_due(&item(targets[&id.topic_id].id, group));
    let mut groups = BTreeSet::new();
    for Saved { offsets, queues, .. } in [&at_cut, &later] {
        let consumers = offsets.iter().filter(|(group, it)| it.keys().any(|id| is_due(group, id)));
        groups.extend(consumers.map(|(group, _)| group.clone()));
        let workers = queues
            .groups()
            .filter(|group| queues.of_group(group).keys().any(|id| is_due(group, id)));
        groups.extend(workers.map(str::to_owned));
    }
    Ok(groups)
}

pub(crate) async fn restore(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    only: Option<TopicId>,
    response: &mut RestoreResponse,
) -> Result<(), Failure> {
    let mut targets = targets(restore, only);
    targets.retain(|_, target| target.id != TopicId::ZERO);
    let Progress { at_cut: mut saved, mut later, is_final } =
        read_progress(restore, partition, only, &targets).await?;
    let mut items = Items::load(restore, &format!("groups-{partition}")).await?;
    for (group, offsets) in saved.offsets.iter_mut().chain(&mut later.offsets) {
        offsets.retain(|id, _| items.is_due(&item(targets[&id.topic_id].id, group)));
    }
    let mut starts = Starts::new(restore);
    let commits = positions::Commits { at_cut: &saved.offsets, last: &later.offsets, is_final };
    let offsets = Box::pin(positions::translate(&mut starts, &targets, commits)).await?;
    Box::pin(commit_all(restore, offsets, &mut items, response)).await?;
    let saved = &saved.queues;
    let later = &later.queues;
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
        let broker = &broker;
        let what = format!("the offsets of group {}", quote(group));
        async move {
            let outcome = restore.report.tolerate(what, commit(broker, group, offsets).await)?;
            Ok::<_, Failure>(outcome.map(|outcome| (group, outcome)))
        }
    });
    while committing.len() > 0 {
        let some: Vec<_> = committing.by_ref().take(GROUPS_IN_FLIGHT).collect();
        for (group, outcome) in try_join_all(some).await?.into_iter().flatten() {
            let Some(Committed { count, overtaken }) = outcome else {
                response.active_groups.push(group.clone());
                continue;
            };
            response.restored += count;
            if !overtaken.is_empty() {
                report_overtaken(restore, group, &overtaken)?;
                continue;
            }
            let topics: BTreeSet<_> =
                offsets[group].iter().map(|offset| offset.partition.topic_id).collect();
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
    let Restore { broker, .. } = restore;
    let mut saved = Saved::default();
    let Some(topic) = restore.groups_topic().filter(|_| !targets.is_empty()) else {
        return Ok(saved);
    };
    let mut reader = Reader::open(restore, topic, partition, as_of, Internal::Groups).await?;
    while let Some((object, offsets)) = reader.next().await? {
        if reader.has_skipped {
            saved.queues.distrust();
        }
        let targets = targets.clone();
        let replaying = move || (saved.replay(&object, offsets, &targets), saved);
        let outcome;
        (outcome, saved) = broker.memory.decompress(&broker.tasks, replaying).await?;
        if let Err(why) = outcome {
            reader.skip(why)?;
        }
    }
    Ok(saved)
}

pub(super) async fn coordinator(broker: &Guarded, group: &str) -> Result<BrokerId, Failure> {
    let key = group.to_owned();
    let timeout_ms = ATTEMPT_TIMEOUT_MS;
    let find = FindCoordinatorRequest { kind: CoordinatorKind::Group, key, timeout_ms };
    Ok(known_coordinator(broker, &find).await?.broker)
}

/// The coordinator may not know the new topics yet.
pub(super) fn is_transient(failure: &Failure) -> bool {
    is_worth_another_try(failure.code) || failure.code == ErrorCode::UnknownTopicOrPartition
}

#[derive(Default)]
struct Committed {
    count: u64,
    /// The saved offsets that the group is already beyond, so that it may have skipped records.
    overtaken: Vec<OffsetToCommit>,
}

fn report_overtaken(
    restore: &Restore<'_>,
    group: &str,
    saved: &[OffsetToCommit],
) -> Result<(), Failure> {
    let image = restore.broker.image();
    for &OffsetToCommit { partition: TopicPartition { topic_id, partition }, offset, .. } in saved {
        let topic = image
            .topic_by_id(topic_id)
            .map_or_else(|| topic_id.to_string(), |topic| topic.name.to_string());
        let partition = format!("{topic}/{partition}");
        restore.report.add(&Shortfall::Overtaken { group: group.to_owned(), partition, offset })?;
    }
    Ok(())
}

/// Commits those offsets that the group does not have. `None`: it has members. The step's timeout ends the retries.
async fn commit(
    broker: &Guarded,
    group: &str,
    offsets: &[OffsetToCommit],
) -> Result<Option<Committed>, Failure> {
    let mut all = Committed::default();
    let mut failures = 0;
    let mut rest = offsets.chunks(REQUEST_PARTITIONS_MAX).peekable();
    while let Some(some) = rest.peek() {
        match Box::pin(try_commit(broker, group, some)).await {
            Ok(committed) => {
                all.count += committed.count;
                all.overtaken.extend(committed.overtaken);
                rest.next();
            }
            Err(failure) if failure.code == ErrorCode::GroupNotEmpty => return Ok(None),
            Err(failure) if is_transient(&failure) => {
                failures += 1;
                tokio::time::sleep(pause(failures, broker.id)).await;
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(Some(all))
}

async fn try_commit(
    broker: &Guarded,
    group: &str,
    offsets: &[OffsetToCommit],
) -> Result<Committed, Failure> {
    let group = group.to_owned();
    let timeout_ms = ATTEMPT_TIMEOUT_MS;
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
    let mut overtaken = Vec::new();
    for (saved, existing) in offsets.iter().zip(existing) {
        match existing.outcome? {
            None => missing.push(saved.clone()),
            Some(existing) if existing.offset > saved.offset => overtaken.push(saved.clone()),
            Some(_) => {}
        }
    }
    let committed = Committed { count: missing.len() as u64, overtaken };
    if missing.is_empty() {
        return Ok(committed);
    }
    let coordinator = coordinator(broker, &group).await?;
    let request = CommitOffsetsRequest { group, member: None, offsets: missing, timeout_ms };
    let response = if coordinator == broker.id {
        commit_offsets(broker.clone(), request).await?
    } else {
        let wait = Duration::from_millis(timeout_ms.into());
        broker.control.peers().ask(coordinator, &request, wait).await?.0
    };
    response.partitions.into_iter().collect::<Result<(), _>>().map(|()| committed)
}
