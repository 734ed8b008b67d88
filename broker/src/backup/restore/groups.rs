//! Restores the committed offsets of groups, by reading the backup of their topic and committing them
//! again for the restored topics. The same log has the progress of share groups.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Range,
    time::Duration,
};

use futures_util::future::try_join_all;
use tidemark_bucket::Object;
use tidemark_controller::names::quote;
use tidemark_coordinator::{
    Record,
    groups::{
        SavedQueues,
        record::{Key, OffsetValue},
        signed_offset,
    },
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, PartitionIndex, TimestampMs, TopicId, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CommitOffsetsRequest, CoordinatorKind, FetchOffsetsRequest, FindCoordinatorRequest,
        OffsetToCommit, RestoreResponse,
    },
};

use super::{Restore, internal::Reader, partition, queues, topics::restored_as};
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
pub(super) const ATTEMPT_TIMEOUT_MS: u32 = 5_000;
/// Most groups with members that a response names.
const NAMED_MAX: usize = 100;

/// What a topic of the source was restored as.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    /// Whether the source has deleted it, and with it the progress of its groups.
    is_deleted: bool,
}

/// By the id in the source.
pub(super) type Targets = BTreeMap<TopicId, Target>;

/// The groups of one partition of the source's log at some time.
#[derive(Clone, Default)]
struct Saved {
    offsets: BTreeMap<String, BTreeMap<TopicPartition, OffsetValue>>,
    queues: SavedQueues,
}

pub(super) async fn restore(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    only: Option<TopicId>,
    response: &mut RestoreResponse,
) -> Result<(), Failure> {
    let (image, at_ms) = (restore.broker.image(), restore.request.at_ms);
    let wanted = restore.catalog.topics.iter().filter(|it| only.is_none_or(|id| id == it.id));
    let targets = wanted.clone().filter_map(|it| {
        let (id, is_deleted) = (restored_as(&image, &it.name, it.id)?, it.deleted_ms.is_some());
        Some((it.id, Target { id, partitions: it.partitions, is_deleted }))
    });
    let targets: Targets = targets.collect();
    // Compaction removes the offsets of a deleted topic, but the backup from before still has them.
    let deleted_ms = only.and_then(|_| wanted.clone().next()?.deleted_ms);
    let as_of_ms = restore.cut_ms().into_iter().chain(deleted_ms).min();
    let mut saved = Box::pin(read(restore, partition, &targets, as_of_ms)).await?;
    let later = if as_of_ms == at_ms {
        Saved::default()
    } else {
        Box::pin(read(restore, partition, &targets, at_ms)).await?
    };
    if at_ms.is_none() && deleted_ms.is_some() && as_of_ms == deleted_ms {
        // Nothing has happened in the topic after the cut, so the last state counts.
        for (group, offsets) in &later.offsets {
            saved.offsets.entry(group.clone()).or_default().extend(offsets.clone());
        }
        saved.queues.update_from(&later.queues);
    }
    let mut starts = Starts { restore, known: BTreeMap::new() };
    let offsets = Box::pin(translate(&mut starts, &targets, &saved, &later)).await?;
    // The caller may alter the cluster, and could grant itself every group.
    let mut broker = restore.broker.clone();
    broker.log_in(Identity::Administrator);
    let mut committing = offsets.into_iter().map(|(group, offsets)| {
        let (broker, what) = (&broker, format!("the offsets of group {}", quote(&group)));
        async move { restore.report.tolerate(what, commit(broker, group, offsets).await) }
    });
    while committing.len() > 0 {
        let some: Vec<_> = committing.by_ref().take(GROUPS_IN_FLIGHT).collect();
        for outcome in try_join_all(some).await?.into_iter().flatten() {
            match outcome {
                Committed::Offsets(count) => response.restored += count,
                Committed::HasMembers(group) => response.active_groups.push(group),
            }
        }
    }
    let saved = (&saved.queues, &later.queues);
    Box::pin(queues::restore(&mut starts, &targets, saved, response)).await?;
    response.active_groups.truncate(NAMED_MAX);
    Ok(())
}

/// The log start and end offsets of the restored partitions. A log start is downloaded once, when it
/// is first needed.
pub(super) struct Starts<'a> {
    pub(super) restore: &'a Restore<'a>,
    known: BTreeMap<TopicPartition, Offset>,
}

impl Starts<'_> {
    pub(super) async fn start_of(&mut self, id: TopicPartition) -> Result<Offset, Failure> {
        Ok(match self.known.entry(id) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(partition::restored(self.restore, id).await?.start),
        })
    }

    /// `None`: the partition was not restored.
    pub(super) fn end_of(&self, id: TopicPartition) -> Option<Offset> {
        self.restore.broker.image().tiering(id).origin.map(|(_, end)| end)
    }

    pub(super) fn warn_of_late_start(&self, group: &str) {
        self.restore.report.warn(format!(
            "group {} had no progress in some partitions at the cut, so it reads them from their start",
            quote(group)
        ));
    }
}

/// The offsets of the cut in the restored partitions. A group that has committed only later must not
/// fall back to its `auto.offset.reset`, which could skip all records.
async fn translate(
    starts: &mut Starts<'_>,
    targets: &Targets,
    saved: &Saved,
    later: &Saved,
) -> Result<BTreeMap<String, Vec<OffsetToCommit>>, Failure> {
    let mut all: BTreeMap<_, (Option<&OffsetValue>, Option<&OffsetValue>)> = BTreeMap::new();
    for (group, offsets) in &saved.offsets {
        all.extend(offsets.iter().map(|(id, value)| ((group, *id), (Some(value), None))));
    }
    for (group, offsets) in &later.offsets {
        for (id, value) in offsets {
            all.entry((group, *id)).or_default().1 = Some(value);
        }
    }
    let mut translated: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for ((group, old), (value, last)) in all {
        let partition = TopicPartition { topic_id: targets[&old.topic_id].id, ..old };
        let Some(end) = starts.end_of(partition) else { continue };
        let position = |value: Option<&OffsetValue>| signed_offset::position(value?.offset);
        let offset = match (position(value), position(last)) {
            (None, None) => continue,
            // Retention may since have deleted records that the group had yet to read at the cut.
            (Some(offset), Some(last)) if offset < last => {
                offset.max(starts.start_of(partition).await?.min(last))
            }
            (Some(offset), _) => offset,
            (None, Some(_)) => {
                starts.warn_of_late_start(group);
                starts.start_of(partition).await?
            }
        };
        let metadata = value.map(|value| value.metadata.clone()).unwrap_or_default();
        // Without a cut, the commit may have been copied later than the records.
        let offset =
            OffsetToCommit { partition, offset: offset.min(end), leader_epoch: None, metadata };
        translated.entry(group.clone()).or_default().push(offset);
    }
    Ok(translated)
}

async fn read(
    restore: &Restore<'_>,
    partition: PartitionIndex,
    targets: &Targets,
    at_ms: Option<TimestampMs>,
) -> Result<Saved, Failure> {
    let (Restore { broker, report, .. }, mut saved) = (restore, Saved::default());
    let Some(topic) = restore.groups_topic().filter(|_| !targets.is_empty()) else {
        return Ok(saved);
    };
    let consequence = "some groups may lack their offsets or queue progress, or have older ones";
    let mut reader = Reader::open(restore, (topic, partition), at_ms, consequence).await?;
    while let Some((object, offsets)) = reader.next().await? {
        if reader.has_skipped {
            saved.queues.distrust();
        }
        let targets = targets.clone();
        let replaying = move || (saved.replay(&object, offsets, &targets), saved);
        let outcome;
        (outcome, saved) = broker.memory.decompress(&broker.tasks, replaying).await?;
        if let Err(why) = outcome {
            report.shortfall(consequence, why)?;
            reader.has_skipped = true;
        }
    }
    Ok(saved)
}

impl Saved {
    fn replay(
        &mut self,
        object: &Object,
        offsets: Range<Offset>,
        targets: &Targets,
    ) -> Result<(), String> {
        let is_deleted = |id| targets.get(&id).map(|target| target.is_deleted);
        for batch in object.batches(offsets.start, offsets.end) {
            for record in batch.iter_records().map_err(|error| error.to_string())? {
                let record = record.map_err(|error| error.to_string())?;
                let (key, value) = (record.key.unwrap_or_default(), record.value);
                let Ok(Key::Offset { group, topic_id, partition }) = Key::from_bytes(&key) else {
                    let record = Record { key: key.to_vec(), value: value.map(|it| it.to_vec()) };
                    self.queues.replay(&record, is_deleted).map_err(|error| error.to_string())?;
                    continue;
                };
                let Some(is_deleted) = is_deleted(topic_id) else { continue };
                let (of_group, id) = (
                    self.offsets.entry(group).or_default(),
                    TopicPartition { topic_id, partition },
                );
                if let Some(value) = value {
                    of_group
                        .insert(id, OffsetValue::from_bytes(&value).map_err(|it| it.to_string())?);
                } else if !is_deleted {
                    of_group.remove(&id);
                }
            }
        }
        Ok(())
    }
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
