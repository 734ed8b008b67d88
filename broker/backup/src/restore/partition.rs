//! Decides what the backup of one partition restores, and reports what it lacks.

use std::ops::Range;

use tidemark_bucket::{
    BucketError, CatalogTopic, Entry, Manifest, layout,
    restore::{Plan, Reach, Wanted, plan},
    verify::{self, Inspected},
};
use tidemark_coordinator::producer_state::Marker;
use tidemark_partitions::shard::marker_batch;
use tidemark_protocol::{
    Failure, Offset, PartitionIndex, TimestampMs, TopicId, TopicPartition, messages::CutPosition,
};

use super::{Restore, coverage};

/// What a partition is restored with.
pub(super) struct Outline {
    pub(super) offsets: Range<Offset>,
    pub(super) max_timestamp: TimestampMs,
    /// How many offsets are back because trims were undone.
    pub(super) untrimmed: u64,
    /// See [`Plan::left_out`].
    pub(super) left_out: u64,
    /// See [`Plan::complete_ms`].
    pub(super) complete_ms: Option<TimestampMs>,
    pub(super) reach: Reach,
    /// A time by which all its records were committed.
    pub(super) newest_ms: Option<TimestampMs>,
    /// Whether the source is itself the result of a restore.
    pub(super) was_restored: bool,
    /// Whether its newest objects have transactions.
    pub(super) is_transactional: bool,
}

/// Examines the backup of a partition. With `to`, also writes the first manifest of the new topic's
/// partition. `is_imported`: whether its leader downloads all its records before it serves any.
pub(super) async fn outline(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    partition: PartitionIndex,
    to: Option<TopicId>,
    is_imported: bool,
) -> Result<Outline, Failure> {
    let Restore { broker, bucket, request, cut, .. } = restore;
    let _turn = restore.in_flight.acquire().await;
    // The searches for a time and for open transactions download one object at a time.
    let claim_object = || {
        broker.memory.bucket_writes.claim(bucket.object_bytes().try_into().unwrap_or(usize::MAX))
    };
    let id = TopicPartition { topic_id: topic.id, partition };
    let (from, name) =
        (layout::partition(restore.cluster_id, id), format!("{}/{partition}", topic.name));
    let empty = CutPosition::default();
    let wanted = Wanted {
        at_ms: request.at_ms,
        cut_ms: restore.cut_ms(),
        trims: cut.trims(id),
        number_min: topic.expected_manifest(cut, partition),
        consistent: restore.consistent.map(|cut| (cut, cut.position(id).unwrap_or(&empty))),
    };
    let lease = if request.at_ms.is_some() { Some(claim_object().await) } else { None };
    let mut plan = Box::pin(plan(bucket, &from, wanted)).await?;
    drop(lease);
    coverage::check_cut_age(restore, plan.left_out_until_ms);
    Box::pin(check(restore, &name, &from, &mut plan, is_imported)).await?;
    // An import leaves no trace of transactions.
    if restore.consistent.is_none() && !is_imported {
        let (_lease, known) =
            (claim_object().await, restore.earlier_cut.and_then(|cut| cut.position(id)));
        match Box::pin(plan.find_open_transactions(bucket, &from, known)).await {
            Err(error) if error.is_damage() => {
                restore
                    .report
                    .shortfall(format_args!("{name} may end within a transaction"), error)?;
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
    let until_ms = restore.consistent.map(|cut| cut.at_ms).or(request.at_ms);
    let outline = Outline {
        offsets: start..plan.end(),
        left_out: plan.left_out,
        is_transactional: plan.state.entries.iter().any(|it| it.is_transactional),
        max_timestamp: plan.state.max_timestamp().min(until_ms.unwrap_or(TimestampMs::MAX)),
        untrimmed: plan.undone_to.map_or(0, |to| to.min(end).saturating_sub(start)),
        complete_ms: plan.complete_ms,
        reach: plan.reach,
        newest_ms: plan.state.newest_mark_ms(),
        was_restored: plan.state.restored.is_some(),
    };
    if let Some(topic_id) = to {
        let to = layout::partition(&broker.cluster_id, TopicPartition { topic_id, partition });
        Box::pin(plan.commit(bucket, &from, &to)).await?;
    }
    Ok(outline)
}

async fn check(
    restore: &Restore<'_>,
    name: &str,
    dir: &str,
    plan: &mut Plan,
    is_imported: bool,
) -> Result<(), Failure> {
    let (Restore { bucket, report, .. }, state) = (restore, &mut plan.state);
    let listed = bucket.list(dir).await?;
    let lost = || verify::lost_manifest(dir, (state.number, 0), &listed);
    if let Some(damage) = plan.damage.take().or_else(lost) {
        let rest = if state.start == state.end {
            "is empty".to_owned()
        } else {
            format!("ends at offset {}, as in an older manifest", state.end)
        };
        report.shortfall(format_args!("{name} {rest}"), damage)?;
    }
    if plan.is_approximate && plan.reach != Reach::Unknown {
        report.warn(
            "the time is approximate: for some records the backup has only the producers' timestamps, \
             because an earlier release copied them",
        );
    }
    if plan.history_ms.is_some() {
        let why = "the backup's history does not reach that far; see `bucket_keep_deleted`";
        report.shortfall(
            format_args!("{name} lacks what was deleted or compacted soon after that time"),
            why,
        )?;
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
        let (base, end) = (first.base.max(state.start), state.end);
        report.shortfall(format_args!("{name} lacks offsets {base} to {}", end - 1), error)?;
        if base == state.start {
            *state = Manifest::default();
        } else {
            state.truncate(bucket, base).await?;
        }
        return Ok(());
    }
    for (Entry { base, end, .. }, error) in damaged {
        let (first, last) = (base.max(state.start), end - 1);
        report
            .shortfall(format_args!("offsets {first} to {last} of {name} cannot be read"), error)?;
    }
    Ok(())
}

/// Records from after the cut are beyond the recovery point, and may be absent.
fn check_gap(restore: &Restore<'_>, name: &str, gap: &Entry) -> Result<(), Failure> {
    let since_ms = gap.marks.first().map_or(0, |mark| mark.until_ms);
    let what = format!("{name} lacks offsets {} to {}", gap.base, gap.end - 1);
    let why = "they were deleted before they were copied";
    if restore.consistent.is_none() && restore.cut_ms().is_some_and(|cut_ms| since_ms > cut_ms) {
        restore.report.warn(format!("{what}, which were written after the cut: {why}"));
        return Ok(());
    }
    restore.report.shortfall(what, why)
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
