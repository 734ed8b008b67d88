//! Decides what the backup of one partition restores, and reports what it lacks.

use std::ops::Range;

use tidemark_bucket::{
    BucketError, CatalogTopic, Entry, Manifest,
    consistent::ConsistentCut,
    layout,
    restore::{End, Plan, Reach, plan},
    verify::{self, Inspected},
};
use tidemark_coordinator::producer_state::Marker;
use tidemark_partitions::shard::marker_batch;
use tidemark_protocol::{Failure, Offset, PartitionIndex, TimestampMs, TopicId, TopicPartition};

use super::{
    Restore,
    verdict::{Extent, Loss, Shortfall},
};

/// What is done with the partitions of one topic.
#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) topic: &'a CatalogTopic,
    /// See [`Restore::closed`].
    pub(super) closed: Option<&'a ConsistentCut>,
    /// The new topic, whose first manifests are written. `None`: the backup is only examined.
    pub(super) to: Option<TopicId>,
    /// Whether the new leaders download all records before they serve any.
    pub(super) is_imported: bool,
}

/// What a partition is restored with.
pub(super) struct Outline {
    pub(super) offsets: Range<Offset>,
    pub(super) max_timestamp: TimestampMs,
    /// How many offsets are back because trims were undone.
    pub(super) untrimmed: u64,
    /// See [`Plan::left_out`].
    pub(super) left_out: u64,
    pub(super) reach: Reach,
    /// Whether it has records from after the cut.
    pub(super) passes_cut: bool,
    /// Whether the source is itself the result of a restore.
    pub(super) was_restored: bool,
    /// Whether its newest objects have transactions.
    pub(super) is_transactional: bool,
}

pub(super) async fn outline(
    restore: &Restore<'_>,
    Task { topic, closed, to, is_imported }: Task<'_>,
    partition: PartitionIndex,
) -> Result<Outline, Failure> {
    let Restore { broker, bucket, request, .. } = restore;
    let _turn = restore.in_flight.acquire().await;
    // The searches for a time and for open transactions download one object at a time.
    let claim_object = || {
        broker.memory.bucket_writes.claim(bucket.object_bytes().try_into().unwrap_or(usize::MAX))
    };
    let id = TopicPartition { topic_id: topic.id, partition };
    let from = layout::partition(restore.cluster_id, id);
    let name = format!("{}/{partition}", topic.name);
    let basis = restore.basis_of(topic, closed);
    let end = if restore.is_wanted_as_deleted(topic) { End::Newest } else { restore.plan.end() };
    let lease = if request.at_ms.is_some() { Some(claim_object().await) } else { None };
    let mut plan = Box::pin(plan(bucket, &from, restore.plan.wanted(id, basis, end))).await?;
    drop(lease);
    restore.note_left_out(plan.left_out_until_ms);
    let extent =
        Extent { id, end: plan.state.end, reach: plan.reach, has_manifest: plan.state.number > 0 };
    Box::pin(check(restore, &name, &from, &mut plan, is_imported)).await?;
    // An import leaves no trace of transactions.
    if !plan.is_at_cut && !is_imported {
        let earlier =
            basis.cut().or(restore.plan.backup.cut.as_ref().filter(|_| end == End::Newest));
        let _lease = claim_object().await;
        match Box::pin(plan.find_open_transactions(bucket, &from, earlier.map(|cut| (cut, id))))
            .await
        {
            Err(error) if error.is_damage() => {
                report_loss(restore, &name, Loss::Transactions(error))?;
            }
            found => found?,
        }
    }
    plan.end_transactions(|producer, commit, at_ms| {
        let marker = Marker { commit, coordinator_epoch: 0 };
        marker_batch(producer, marker, at_ms.max(0).cast_unsigned())
            .expect("a marker is a small batch")
    });
    let Manifest { start, end, .. } = plan.state;
    let until_ms = restore.plan.consistent().map(|cut| cut.at_ms).or(request.at_ms);
    let outline = Outline {
        offsets: start..plan.end(),
        left_out: if restore.plan.choice.is_consistent { plan.left_out } else { 0 },
        is_transactional: plan.state.entries.iter().any(|it| it.is_transactional),
        max_timestamp: plan.state.max_timestamp().min(until_ms.unwrap_or(TimestampMs::MAX)),
        untrimmed: plan.undone_to.map_or(0, |to| to.min(end).saturating_sub(start)),
        reach: extent.reach(restore.plan, basis.cut(), closed),
        passes_cut: plan
            .state
            .newest_mark_ms()
            .zip(basis.at_ms())
            .is_some_and(|(ms, cut_ms)| ms > cut_ms),
        was_restored: plan.state.restored.is_some(),
    };
    if let Some(topic_id) = to {
        let to = layout::partition(&broker.cluster_id, TopicPartition { topic_id, partition });
        Box::pin(plan.commit(bucket, &from, &to)).await?;
    }
    Ok(outline)
}

fn report_loss(restore: &Restore<'_>, name: &str, loss: Loss) -> Result<(), Failure> {
    restore.report.add(&Shortfall::Partition { name: name.to_owned(), loss })
}

async fn check(
    restore: &Restore<'_>,
    name: &str,
    dir: &str,
    plan: &mut Plan,
    is_imported: bool,
) -> Result<(), Failure> {
    let Restore { bucket, report, .. } = restore;
    let state = &mut plan.state;
    let listed = bucket.list(dir).await?;
    let lost = || verify::lost_manifest(dir, (state.number, 0), &listed);
    if let Some(damage) = plan.damage.take().or_else(lost) {
        let end = Some(state.end).filter(|end| state.start < *end);
        report_loss(restore, name, Loss::Manifest(end, damage))?;
    }
    if plan.is_approximate && plan.reach != Reach::Unknown {
        report.warn(
            "the time is approximate: for some records the backup has only the producers' timestamps, \
             because an earlier release copied them",
        );
    }
    if plan.history_ms.is_some() {
        report_loss(restore, name, Loss::History)?;
    }
    let Inspected { present, mut damaged, .. } = verify::inspect(bucket, state, &listed).await?;
    for entry in present.into_iter().filter(|entry| entry.end > state.start) {
        if entry.is_gap {
            check_gap(restore, name, &entry)?;
        } else if state.damaged.contains(&entry.base) {
            match reread(restore, dir, &entry).await {
                Err(error) if error.is_damage() => damaged.push((entry, error)),
                outcome => outcome?,
            }
        }
    }
    damaged.retain(|(entry, _)| entry.end > state.start);
    damaged.sort_by_key(|(entry, _)| entry.base);
    if let Some((first, error)) = damaged.first().filter(|_| is_imported) {
        let base = first.base.max(state.start);
        report_loss(restore, name, Loss::Tail(base..state.end, error.clone()))?;
        if base == state.start {
            *state = Manifest::default();
        } else {
            state.truncate(bucket, base).await?;
        }
        return Ok(());
    }
    for (Entry { base, end, .. }, error) in damaged {
        report_loss(restore, name, Loss::Unreadable(base.max(state.start)..end, error))?;
    }
    Ok(())
}

/// Reports the records of a gap as a shortfall. Records from after the cut are beyond the recovery
/// point, so their absence is only a warning unless a much later time is wanted.
fn check_gap(restore: &Restore<'_>, name: &str, gap: &Entry) -> Result<(), Failure> {
    let plan = restore.plan;
    let since_ms = gap.marks.first().map_or(0, |mark| mark.until_ms);
    let is_later = plan.basis().at_ms().is_some_and(|cut_ms| since_ms > cut_ms);
    let is_due = plan.choice.at_ms.is_some_and(|at_ms| plan.is_behind(since_ms, at_ms));
    let shortfall =
        Shortfall::Partition { name: name.to_owned(), loss: Loss::Gap(gap.base..gap.end) };
    if plan.choice.is_consistent || !is_later || is_due {
        return restore.report.add(&shortfall);
    }
    restore.report.warn(format!("{shortfall}, and were written after the cut"));
    Ok(())
}

/// Reads an object that the source has found damaged, in case it has been put back since.
async fn reread(restore: &Restore<'_>, dir: &str, entry: &Entry) -> Result<(), BucketError> {
    // Waiting for memory while holding some could deadlock.
    let _lease = restore.broker.memory.bucket_writes.charge(entry.bytes.try_into().unwrap_or(0));
    verify::read(restore.bucket, dir, entry).await
}

/// The newest manifest of a partition of this cluster.
pub(super) async fn restored(
    restore: &Restore<'_>,
    id: TopicPartition,
) -> Result<Manifest, Failure> {
    let dir = layout::partition(&restore.broker.cluster_id, id);
    let newest = restore.bucket.intact_manifest(&dir).await?.document;
    Ok(newest.map_or_default(|(manifest, _)| manifest))
}
