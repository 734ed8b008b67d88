//! Restores the committed offsets of groups, by reading the backup of their topic and committing them
//! again for the restored topics.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::try_join_all;
use tidemark_bucket::{Object, layout, restore::state_at};
use tidemark_coordinator::groups::{
    record::{Key, OffsetValue},
    signed_offset,
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, PartitionIndex, TopicId, TopicPartition,
    batch::BatchError,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CommitOffsetsRequest, CoordinatorKind, FetchOffsetsRequest, FindCoordinatorRequest,
        OffsetToCommit, RestoreResponse,
    },
};

use super::restore::{Restore, restored_as};
use crate::{
    access::Identity,
    cluster::peers::pause,
    service::{
        Guarded,
        find_coordinator::known_coordinator,
        groups::offsets::{commit_offsets, fetch_offsets_anywhere},
        transactions::join::is_worth_another_try,
    },
};

/// So few that `try_join_all` polls them in a fixed order, which keeps a simulated run repeatable.
const GROUPS_IN_FLIGHT: usize = 30;
const ATTEMPT_TIMEOUT_MS: u32 = 5_000;
/// Most groups with members that a response names.
const NAMED_MAX: usize = 100;

/// The last commit of each group and partition of the source.
type Offsets = BTreeMap<String, BTreeMap<TopicPartition, OffsetValue>>;
/// For each topic of the source: what it was restored as, and whether the source has deleted it.
type Targets = BTreeMap<TopicId, (TopicId, bool)>;

pub(super) async fn restore(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    only: Option<TopicId>,
    response: &mut RestoreResponse,
) -> Result<(), Failure> {
    let image = restore.broker.image();
    let wanted = restore.catalog.topics.iter().filter(|it| only.is_none_or(|id| id == it.id));
    let targets = wanted.clone().filter_map(|it| {
        Some((it.id, (restored_as(&image, &it.name, it.id)?, it.deleted_ms.is_some())))
    });
    // Compaction removes the offsets of a deleted topic, but the backup from before still has them.
    let deleted_ms = only.and_then(|_| wanted.clone().next()?.deleted_ms);
    let (targets, at_ms) = (targets.collect(), restore.request.at_ms.or(deleted_ms));
    let offsets = Box::pin(read(restore, partition, &targets, at_ms)).await?;
    let translate = |(old, value): (TopicPartition, OffsetValue)| {
        let partition = TopicPartition { topic_id: targets.get(&old.topic_id)?.0, ..old };
        // The group's commits may have been copied later than the records.
        let offset = signed_offset::position(value.offset)?.min(image.tiering(partition).origin?.1);
        Some(OffsetToCommit { partition, offset, leader_epoch: None, metadata: value.metadata })
    };
    // The caller may alter the cluster, and could grant itself every group.
    let mut broker = restore.broker.clone();
    broker.log_in(Identity::Administrator);
    let mut committing = offsets.into_iter().map(|(group, offsets)| {
        commit(&broker, group, offsets.into_iter().filter_map(translate).collect())
    });
    let mut outcomes = Vec::new();
    while committing.len() > 0 {
        let some: Vec<_> = committing.by_ref().take(GROUPS_IN_FLIGHT).collect();
        outcomes.extend(try_join_all(some).await?);
    }
    for outcome in outcomes {
        match outcome {
            Committed::Offsets(count) => response.restored += count,
            Committed::HasMembers(group) => response.active_groups.push(group),
        }
    }
    response.active_groups.truncate(NAMED_MAX);
    Ok(())
}

async fn read(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    targets: &Targets,
    at_ms: Option<i64>,
) -> Result<Offsets, Failure> {
    let Restore { broker, bucket, cluster_id, .. } = restore;
    let mut offsets = Offsets::new();
    let Some(topic) = restore.groups_topic().filter(|_| !targets.is_empty()) else {
        return Ok(offsets);
    };
    let dir = layout::partition(cluster_id, TopicPartition { topic_id: topic.id, partition });
    let bytes = bucket.object_bytes().try_into().unwrap_or(usize::MAX);
    let _lease = broker.memory.bucket_writes.claim(bytes).await;
    let state = state_at(bucket, &dir, at_ms).await?;
    for entry in bucket.entries(&state).await? {
        let (object, targets) = (bucket.object(&dir, &entry).await?, targets.clone());
        let range = (entry.base.max(state.start), entry.end);
        let replaying = move || replay(&object, range, &targets, offsets);
        offsets = broker.memory.decompress(&broker.tasks, replaying).await?.map_err(|error| {
            Failure::new(ErrorCode::CorruptData, format!("{}: {error}", entry.object))
        })?;
    }
    Ok(offsets)
}

fn replay(
    object: &Object,
    (from, end): (Offset, Offset),
    targets: &Targets,
    mut offsets: Offsets,
) -> Result<Offsets, BatchError> {
    for batch in object.batches(from, end) {
        for record in batch.iter_records()? {
            let record = record?;
            let key = record.key.and_then(|key| Key::from_bytes(&key).ok());
            let Some(Key::Offset { group, topic_id, partition }) = key else { continue };
            let Some(&(_, is_deleted)) = targets.get(&topic_id) else { continue };
            let (of_group, id) =
                (offsets.entry(group).or_default(), TopicPartition { topic_id, partition });
            if let Some(value) = record.value {
                let value = OffsetValue::from_bytes(&value);
                of_group.insert(id, value.map_err(|_| BatchError::Tail("an offset is malformed"))?);
            } else if !is_deleted {
                of_group.remove(&id);
            }
        }
    }
    Ok(offsets)
}

enum Committed {
    Offsets(u64),
    HasMembers(String),
}

/// Commits those offsets that the group does not have. The step's timeout ends the retries.
async fn commit(
    broker: &Guarded,
    group: String,
    offsets: Vec<OffsetToCommit>,
) -> Result<Committed, Failure> {
    let (mut count, mut failures) = (0, 0);
    let mut rest = offsets.chunks(REQUEST_PARTITIONS_MAX).peekable();
    while let Some(some) = rest.peek() {
        match Box::pin(try_commit(broker, &group, some)).await {
            Ok(committed) => {
                count += committed;
                rest.next();
            }
            Err(failure) if failure.code == ErrorCode::GroupNotEmpty => {
                return Ok(Committed::HasMembers(group));
            }
            // The coordinator may not know the new topics yet.
            Err(Failure { code, .. })
                if is_worth_another_try(code) || code == ErrorCode::UnknownTopicOrPartition =>
            {
                failures += 1;
                tokio::time::sleep(pause(failures)).await;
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
    let find =
        FindCoordinatorRequest { kind: CoordinatorKind::Group, key: group.clone(), timeout_ms };
    let coordinator = known_coordinator(broker, &find).await?.broker;
    let request = CommitOffsetsRequest { group, member: None, offsets: missing, timeout_ms };
    let response = if coordinator == broker.id {
        commit_offsets(broker.clone(), request).await?
    } else {
        let wait = Duration::from_millis(timeout_ms.into());
        broker.control.peers().ask(coordinator, &request, wait).await?.0
    };
    response.partitions.into_iter().collect::<Result<(), _>>().map(|()| count)
}
