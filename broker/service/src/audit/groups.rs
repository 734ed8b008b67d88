//! The audit events of consumer groups and share groups.

use std::collections::BTreeMap;

use tidemark_coordinator::{groups::signed_offset, limits::ID_BYTES_MAX};
use tidemark_node::coordinators::{group_settings::find, topics::partition_of_group};
use tidemark_protocol::{
    Offset, TopicId, TopicPartition,
    messages::{
        ChangeQueueRecordsRequest, CommitRedriveRequest, GroupMember, GroupSeek,
        MarkRedrivenRequest, OffsetToCommit, RecordChange,
    },
};
use tidemark_security::audit::Action;

use super::{Attempt, NONE, partition_name};
use crate::Guarded;

/// A group's committed offsets or, for a share group, its start offsets.
type Offsets = BTreeMap<TopicPartition, Offset>;

/// How many commits of a series are recorded, and the pause that ends a series.
const SERIES_COMMITS_MAX: u32 = 5;
const SERIES_PAUSE_MS: u64 = 15 * 60 * 1000;
/// Most groups whose series a connection remembers.
const SERIES_MAX: usize = 256;

/// A connection's commits from outside their groups: how many in a row, and the time of the last.
#[derive(Debug, Default)]
pub(crate) struct CommitSeries(BTreeMap<String, (u32, u64)>);

impl CommitSeries {
    /// Returns whether the commit is among the first of its series.
    pub(crate) fn add(&mut self, group: &str, now_ms: u64) -> bool {
        self.0.retain(|_, (_, last_ms)| now_ms < *last_ms + SERIES_PAUSE_MS);
        let has_room = self.0.len() < SERIES_MAX && group.len() <= ID_BYTES_MAX;
        if !has_room && !self.0.contains_key(group) {
            return true;
        }
        let (count, last_ms) = self.0.entry(group.to_owned()).or_default();
        (*count, *last_ms) = (count.saturating_add(1), now_ms);
        *count <= SERIES_COMMITS_MAX
    }
}

/// Empty if another broker coordinates the group.
async fn offsets(broker: &Guarded, group: &str) -> Offsets {
    let Ok(coordinator) = partition_of_group(&broker.image(), group) else { return Offsets::new() };
    let name = group.to_owned();
    let found = broker.coordinators.groups.visit(coordinator, move |machine| {
        let mut offsets = Offsets::new();
        if let Some(group) = machine.state().group(&name) {
            let committed = group.offsets.iter();
            let committed =
                committed.map(|(id, one)| (*id, signed_offset::position(one.value.offset)));
            offsets.extend(committed.filter_map(|(id, offset)| Some((id, offset?))));
        }
        if let Some(group) = machine.state().share_group(&name) {
            offsets.extend(group.partitions().map(|(_, one)| (one.partition, one.start_offset)));
        }
        offsets
    });
    found.await.unwrap_or_default()
}

/// Sets or deletes the offsets of the named partitions, in their order.
pub(crate) async fn set_offsets(
    broker: &Guarded,
    action: Action,
    group: &str,
    targets: Vec<(TopicPartition, Option<Offset>)>,
) -> Attempt {
    let before = offsets(broker, group).await;
    changes(broker, action, group, &before, targets)
}

/// Deletes all offsets, or those of some topics.
pub(crate) async fn delete(
    broker: &Guarded,
    action: Action,
    group: &str,
    topics: Option<&[TopicId]>,
) -> Attempt {
    let before = offsets(broker, group).await;
    let deleted = before.keys().filter(|id| topics.is_none_or(|it| it.contains(&id.topic_id)));
    changes(broker, action, group, &before, deleted.map(|id| (*id, None)))
}

fn changes(
    broker: &Guarded,
    action: Action,
    group: &str,
    before: &Offsets,
    targets: impl IntoIterator<Item = (TopicPartition, Option<Offset>)>,
) -> Attempt {
    let (image, mut attempt) = (broker.image(), broker.audit(action, group));
    for (id, offset) in targets {
        attempt.note(&partition_name(&image, id), before.get(&id), offset);
    }
    attempt
}

/// Replaces the requested offsets of a reset by those that the coordinator has set.
pub(crate) fn sought(attempt: &mut Attempt, seek: &GroupSeek) {
    let image = attempt.broker.image();
    attempt.clear();
    for change in &seek.changes {
        attempt.note(&partition_name(&image, change.partition), change.before, change.after);
    }
}

/// A commit from outside the group, which is how Kafka's tools reset offsets. A consumer that assigns
/// its own partitions commits in the same way, so a series of commits is recorded only at its start,
/// and wherever an offset goes back.
pub async fn commit(
    broker: &Guarded,
    group: &str,
    member: Option<&GroupMember>,
    committed: &[OffsetToCommit],
) -> Option<Attempt> {
    if member.is_some_and(|member| member.epoch >= 0) {
        return None;
    }
    let before = offsets(broker, group).await;
    let targets = committed.iter();
    let targets = targets.map(|one| (one.partition, signed_offset::position(one.offset)));
    let moves = || targets.clone().map(|(id, after)| (before.get(&id).copied(), after));
    if moves().all(|(before, after)| before == after) {
        return None;
    }
    let begins_series = broker.begins_series_of_commits(group);
    (begins_series || moves().any(|(before, after)| after < before))
        .then(|| changes(broker, Action::GroupCommit, group, &before, targets))
}

pub(crate) fn configure(
    broker: &Guarded,
    group: &str,
    changes: &BTreeMap<String, Option<String>>,
) -> Attempt {
    let (image, mut attempt) = (broker.image(), broker.audit(Action::GroupConfigure, group));
    // The value of a setting that does not exist here may be a password.
    for (name, value) in changes.iter().filter(|(name, _)| find(name).is_ok()) {
        attempt.note(name, image.group_settings(group).and_then(|it| it.get(name)), value.as_ref());
    }
    attempt
}

/// Also returns the name of the partition, for [`note_records`].
pub fn change_records(broker: &Guarded, request: &ChangeQueueRecordsRequest) -> (Attempt, String) {
    let is_skip = request.change == RecordChange::Skip;
    let action = if is_skip { Action::GroupSkip } else { Action::GroupRequeue };
    let mut attempt = broker.audit(action, &request.group).unless(request.dry_run);
    let name = partition_name(&broker.image(), request.partition);
    note_records(&mut attempt, &name, &request.offsets);
    (attempt, name)
}

/// Replaces the records of an attempt by these, as ranges of offsets.
pub(crate) fn note_records(attempt: &mut Attempt, partition: &str, offsets: &[Offset]) {
    attempt.clear();
    for run in offsets.chunk_by(|one, next| one.checked_add(1) == Some(*next)) {
        let offsets = match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        };
        attempt.note(partition, NONE, Some(offsets));
    }
}

/// How far the dead letters in a partition have been redriven.
pub async fn redrive(broker: &Guarded, request: &CommitRedriveRequest) -> Attempt {
    let (image, name, id) = (broker.image(), request.group.clone(), request.partition);
    let mut before = None;
    if let Ok(coordinator) = partition_of_group(&image, &name) {
        let found = broker.coordinators.groups.visit(coordinator, move |machine| {
            machine.state().share_group(&name)?.redriven().find(|(known, _)| *known == id)
        });
        before = found.await.ok().flatten().map(|(_, offset)| offset);
    }
    let attempt = broker.audit(Action::GroupRedrive, &request.group);
    attempt.with(&partition_name(&image, id), before, Some(request.offset))
}

/// The dead letters that need no redrive any more. Without letters the request only reads.
pub fn mark_redriven(broker: &Guarded, request: &MarkRedrivenRequest) -> Attempt {
    let mut attempt = broker.audit(Action::GroupRedrive, &request.group);
    let Some((id, letters)) = &request.letters else { return attempt.unless(true) };
    let name = partition_name(&broker.image(), *id);
    for range in letters.ranges() {
        attempt.note(&name, NONE, Some(format!("{}-{}", range.start, range.end - 1)));
    }
    attempt
}
