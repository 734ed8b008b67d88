//! Copies the progress of share groups. A job may be repeated after a promotion, but none is skipped: the
//! stored progress is never ahead of the copied records or of the copied dead letters.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tidemark_controller::{Image, MirroredTopic, Topic, names::quote};
use tidemark_coordinator::groups::SavedQueue;
use tidemark_mirror_core::{
    kafka::{EpochEnds, Limit},
    verdict::Kind,
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs, TopicId, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CopyProgress, GroupQueues, MirrorQueuesRequest, OffsetSet, QueueOrigin, QueuePage,
        QueueSummary, RestoreQueueRequest, state_digest,
    },
};
use tokio::time::{Instant, sleep};

use super::{
    Mode, Obstacle, Round, is_copying, queue_doubts,
    queue_source::{PAGES_MAX, SourceQueues, read_pages},
    queue_store,
};
use crate::{
    client::{copied_partitions, source_of},
    connection::error_name,
    progress::gather,
    some_of, topics,
};

/// How long progress waits for the records that the source had when it was read.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(30);
const RECORDS_PAUSE: Duration = Duration::from_millis(200);
/// Most parts in one request to a coordinator.
const PARTS_MAX: usize = 512;

type Progress = BTreeMap<TopicPartition, CopyProgress>;
type Part = (RestoreQueueRequest, Option<QueueOrigin>, u64);

#[derive(Debug, Default)]
pub(super) struct Memory {
    source: SourceQueues,
    /// Whether the last round found no share group in either cluster.
    is_unused: bool,
}

impl Memory {
    pub(super) fn into_source(self) -> Vec<GroupQueues> {
        self.source.groups
    }
}

/// A copied topic.
pub(super) struct Copied<'a> {
    pub(super) topic: &'a Arc<Topic>,
    pub(super) state: &'a MirroredTopic,
}

/// What is to change in one group.
#[derive(Default)]
struct Update {
    group: String,
    dead_letter_topic: Option<String>,
    queues: Vec<Queue>,
    redriven: Vec<(TopicPartition, OffsetSet)>,
    removed: Vec<(TopicPartition, QueueOrigin)>,
    has_own_progress: bool,
}

/// The source's progress in one partition.
struct Queue {
    id: TopicPartition,
    source_id: TopicId,
    summary: QueueSummary,
    pages: Vec<QueuePage>,
    replaces: Option<QueueOrigin>,
    /// After an unclean election at the source, the offsets from here on belong to other records than
    /// those that the group has finished.
    valid_end: Offset,
}

/// The digest under which progress is stored, if the copy ends at `end`.
fn digest(summary: &QueueSummary, end: Offset) -> u64 {
    let cut = Some(end).filter(|end| Some(*end) < summary.frontier);
    state_digest(&(summary.revision.ok_or(summary.frontier), cut))
}

/// The redriven dead letters in the partition of a summary.
fn redriven(group: Option<&GroupQueues>, topic_id: TopicId, summary: &QueueSummary) -> OffsetSet {
    let id = TopicPartition { topic_id, partition: summary.partition };
    let later = group.iter().flat_map(|it| &it.redriven_later).filter(|(other, _)| *other == id);
    summary
        .redriven
        .map(|end| 0..end)
        .into_iter()
        .chain(later.flat_map(|(_, offsets)| offsets.ranges()))
        .collect()
}

pub(super) async fn copy(round: &mut Round<'_>, memory: &mut Memory) -> Result<(), Obstacle> {
    memory.source.update(round).await?;
    report_hidden(round, &memory.source);
    if round.mode == Mode::Check || memory.source.groups.is_empty() && memory.is_unused {
        return Ok(());
    }
    let here = queue_store::export_all(round.mirrors).await?;
    memory.is_unused = memory.source.groups.is_empty() && here.is_empty();
    let image = round.mirrors.node.image();
    let cluster = Arc::clone(&round.client.cluster);
    let mut copies = BTreeMap::new();
    for (topic, state) in image.topics_of_mirror(round.name) {
        let id = source_of(&cluster, topic, state).and_then(|it| it.id);
        copies.extend(
            id.filter(|_| round.topics.contains(&topic.name))
                .map(|id| (id, Copied { topic, state })),
        );
    }
    memory.source.keep_copied(&here, |id| Some(copies.get(&id)?.topic.id));
    let source = &memory.source;
    let mut groups = BTreeMap::<&str, (Option<&GroupQueues>, Option<&GroupQueues>)>::new();
    for it in &source.groups {
        groups.entry(&it.group).or_default().0 = Some(it);
    }
    for it in &here {
        groups.entry(&it.group).or_default().1 = Some(it);
    }
    groups.retain(|group, _| round.config.groups.includes(group));

    let mut batch = Vec::new();
    let mut pages = 0;
    let mut own = Vec::new();
    let mut active = Vec::new();
    for (group, (theirs, ours)) in groups {
        let mut update = Update::plan(group, theirs, ours, &copies, &source.hidden_topics);
        if !update.removed.is_empty() && theirs.is_none() && source.may_hide(round, group).await? {
            update.removed.clear();
        }
        own.extend(update.has_own_progress.then(|| quote(group)));
        let is_active = |group: &GroupQueues| {
            group.has_members && group.topics.iter().any(|(id, _)| copies.contains_key(id))
        };
        active.extend(theirs.is_some_and(is_active).then(|| quote(group)));
        if let Some(theirs) = theirs.filter(|_| round.mode.is_final()) {
            report_read_only_letters(round, &image, theirs, &copies);
        }
        if !round.mode.stores() {
            continue;
        }
        for queue in &mut update.queues {
            if queue.summary.revision.is_some() {
                let id = TopicPartition { topic_id: queue.source_id, ..queue.id };
                let read =
                    if pages < PAGES_MAX { read_pages(round, group, id).await? } else { None };
                (queue.summary, queue.pages) = read.unwrap_or((queue.summary, Vec::new()));
                pages += queue.pages.len();
            }
        }
        if !(update.queues.is_empty() && update.redriven.is_empty() && update.removed.is_empty()) {
            batch.push(update);
        }
        if pages >= PAGES_MAX / 2 {
            store(round, std::mem::take(&mut batch)).await?;
            pages = 0;
        }
    }
    store(round, batch).await?;
    report_groups(round, own, active);
    queue_doubts::report(round, source, &here, &copies).await;
    Ok(())
}

/// `own` have progress here, and `active` have members at the source.
fn report_groups(round: &mut Round<'_>, own: Vec<String>, active: Vec<String>) {
    if !own.is_empty() {
        round.warn(format!(
            "these share groups have made progress here too, and keep it; `tidemark group delete` \
             replaces it with the source's: {}",
            some_of(own)
        ));
    }
    if !active.is_empty() && round.mode.is_final() {
        round.warn(format!(
            "share group {} has members at the source; the jobs that they finish later are repeated here",
            some_of(active)
        ));
    }
}

fn report_read_only_letters(
    round: &mut Round<'_>,
    image: &Image,
    queues: &GroupQueues,
    promoted: &BTreeMap<TopicId, Copied<'_>>,
) {
    let stays = |topic: &&String| {
        is_copying(image, round.name, topic) && !round.topics.contains(topic.as_str())
    };
    if let Some(topic) = queues.dead_letter_topic.as_ref().filter(stays)
        && queues.topics.iter().any(|(id, _)| promoted.contains_key(id))
    {
        round.warn(format!(
            "the failed jobs of share group {} wait until its dead-letter topic {topic} is promoted too",
            quote(&queues.group)
        ));
    }
}

fn report_hidden(round: &mut Round<'_>, source: &SourceQueues) {
    let is_hidden = |name: &&Arc<str>| {
        let id = round.client.cluster.topics.get(*name).and_then(|topic| topic.id);
        id.is_some_and(|id| source.hidden_topics.contains(&id))
    };
    let cure = format!(
        "grant the ACL `Describe` on those share groups at the source, or leave them out with `tidemark \
         mirror alter {} --exclude-groups`",
        round.name
    );
    // Tidemark does not name those groups, so any choice of groups may have left them out.
    let kind = if round.config.groups.is_empty() { Kind::RightMissing } else { Kind::Caveat };
    let text = format!("not copying the queue progress of some groups; {cure}");
    let mut findings: Vec<_> =
        round.topics.iter().filter(is_hidden).map(|topic| kind.of_topic(topic, &*text)).collect();
    if !source.hidden_groups.is_empty() {
        let groups = some_of(source.hidden_groups.iter().map(|it| quote(it)));
        let text = format!("not copying the queue progress of {groups}; {cure}");
        findings.push(Kind::RightMissing.of_mirror(text));
    }
    round.findings.extend(findings);
}

impl Update {
    /// `copies` and `hidden` have the source's topic ids.
    fn plan(
        group: &str,
        theirs: Option<&GroupQueues>,
        ours: Option<&GroupQueues>,
        copies: &BTreeMap<TopicId, Copied<'_>>,
        hidden: &BTreeSet<TopicId>,
    ) -> Self {
        fn by_topic(
            queues: Option<&GroupQueues>,
        ) -> BTreeMap<TopicId, BTreeMap<u32, QueueSummary>> {
            let topics = queues.into_iter().flat_map(|it| &it.topics);
            topics
                .map(|(id, all)| {
                    (*id, all.iter().map(|summary| (summary.partition, *summary)).collect())
                })
                .collect()
        }
        let dead_letter_topic = theirs.and_then(|it| it.dead_letter_topic.clone());
        let mut update = Self { group: group.to_owned(), dead_letter_topic, ..Self::default() };
        let their_group = theirs;
        let our_group = ours;
        let has_members = ours.is_some_and(|it| it.has_members);
        let is_listed = theirs.is_some();
        let theirs = by_topic(theirs);
        let ours = by_topic(ours);
        let none = BTreeMap::new();
        for (source_id, Copied { topic, state }) in copies {
            let theirs = theirs.get(source_id);
            let ours = ours.get(&topic.id);
            if theirs.is_none() && (ours.is_none() || !is_listed && hidden.contains(source_id)) {
                continue;
            }
            let theirs = theirs.unwrap_or(&none);
            let ours = ours.unwrap_or(&none);
            let has_started = theirs.values().any(|it| it.frontier.is_some());
            for partition in 0..topic.partition_count() {
                let id = TopicPartition { topic_id: topic.id, partition };
                let of = |all: &BTreeMap<u32, QueueSummary>| {
                    let mut summary = all.get(&partition).copied().unwrap_or_default();
                    summary.partition = partition;
                    summary
                };
                let mut summary = of(theirs);
                let ours = of(ours);
                let known = redriven(our_group, topic.id, &ours);
                let letters = redriven(their_group, *source_id, &summary);
                update.redriven.extend((known.union(&letters) != known).then_some((id, letters)));
                // Without progress in this partition, a worker would start at its end.
                summary.frontier.get_or_insert(0);
                match ours.origin {
                    Some(origin @ QueueOrigin::Copied(_)) if !has_started && !has_members => {
                        update.removed.push((id, origin));
                    }
                    // The source may have deleted it after a promotion, or may never have got it.
                    Some(QueueOrigin::Own(_)) if !has_started => update.has_own_progress = true,
                    _ if !has_started => {}
                    Some(QueueOrigin::Copied(it)) if it == digest(&summary, Offset::MAX) => {}
                    Some(QueueOrigin::Own(at_ms)) if at_ms >= state.since_ms => {
                        update.has_own_progress = true;
                    }
                    None if ours.frontier.is_some() => update.has_own_progress = true,
                    replaces => {
                        let source_id = *source_id;
                        let pages = Vec::new();
                        let valid_end = Offset::MAX;
                        update.queues.push(Queue {
                            id,
                            source_id,
                            summary,
                            pages,
                            replaces,
                            valid_end,
                        });
                    }
                }
            }
        }
        update
    }

    /// The parts of the update, and whether they have all of the source's progress. Where that
    /// progress cannot be stored yet, a group without progress starts at the beginning.
    fn into_parts(self, progress: &Progress, has_letters: bool) -> (Vec<Part>, bool) {
        let end_of =
            |id| progress.get(&id).filter(|copy| copy.is_following).map(|copy| copy.high_watermark);
        let mut parts = Vec::new();
        let mut is_complete = !self.has_own_progress;
        let mut is_behind = false;
        for Queue { id, summary, pages, mut replaces, valid_end, .. } in self.queues {
            // Without its pages, none of the partition's progress can be stored in this round.
            let is_read = summary.revision.is_none() || !pages.is_empty();
            let end = end_of(id).filter(|_| has_letters && is_read);
            is_behind |= end.is_none() || end < summary.frontier.min(Some(valid_end));
            is_complete &= end.is_some();
            let is_absent = matches!(replaces, None | Some(QueueOrigin::Started));
            let Some(end) = end.or(is_absent.then_some(0)) else { continue };
            let last = digest(&summary, if end < valid_end { end } else { Offset::MAX });
            if replaces == Some(QueueOrigin::Copied(last)) {
                continue;
            }
            let mut queue = SavedQueue::default();
            (queue.frontier, queue.pages) = (summary.frontier, pages);
            let all = queue.into_parts(&self.group, id, end.min(valid_end));
            for (left, part) in (0..all.len()).rev().zip(all) {
                let digest = if left == 0 { last } else { state_digest(&(last, left)) };
                parts.push((part, replaces.replace(QueueOrigin::Copied(digest)), digest));
            }
        }
        // Last, because a redrive is only done once its jobs are unfinished again.
        for (id, letters) in self.redriven.into_iter().filter(|_| is_complete) {
            let mut part = RestoreQueueRequest::new(self.group.clone(), id);
            if let Some(letters) = end_of(id).map(|end| letters.below(end)) {
                part.redriven = Some(letters.first_absent(0));
                part.redriven_later = letters.after_first_gap();
            }
            parts.push((part, None, 0));
        }
        (parts, !is_behind)
    }
}

/// Waits for the records that belong to progress which has just been read, and stores it.
async fn store(round: &mut Round<'_>, mut batch: Vec<Update>) -> Result<(), Obstacle> {
    if batch.is_empty() {
        return Ok(());
    }
    let image = round.mirrors.node.image();
    let read_ms = round.mirrors.node.clock.wall_ms();
    confirm_removals(round, &image, &mut batch).await?;
    let letters = ends_of_letters(round, &image, &batch).await?;
    let has_letters = |topic: &Option<String>, progress: &Progress| {
        let has = |(id, end): &(TopicPartition, Offset)| {
            progress.get(id).is_some_and(|copy| copy.is_following && copy.high_watermark >= *end)
        };
        let ends = topic.as_ref().and_then(|topic| letters.get(topic));
        ends.is_none_or(|ends| ends.as_ref().is_some_and(|ends| ends.iter().all(has)))
    };
    let awaited: Vec<_> = letters
        .iter()
        .filter(|(_, ends)| ends.is_some())
        .map(|(topic, _)| Some(topic.clone()))
        .collect();
    let progress = await_records(round, read_ms, |progress| {
        awaited.iter().all(|topic| has_letters(topic, progress))
    })
    .await;
    let Some(progress) = progress else { return Ok(()) };
    find_valid_ends(round, &image, &mut batch).await?;
    let mut behind = Vec::new();
    let mut held = Vec::new();
    for mut update in batch {
        let group = update.group.clone();
        let removed = std::mem::take(&mut update.removed);
        let has_letters = has_letters(&update.dead_letter_topic, &progress);
        let (parts, is_current) = update.into_parts(&progress, has_letters);
        let outcome = send(round, &group, image.metadata_index(), parts, removed).await;
        match outcome {
            Ok(()) if !has_letters => held.push(quote(&group)),
            Ok(()) if is_current => {}
            Err(failure) if failure.code.is_retriable() => {
                return Err(failure.into());
            }
            Err(failure) if failure.code != ErrorCode::StaleRequest => {
                let group = quote(&group);
                let why = failure.message;
                let text = format!("cannot copy the progress of share group {group}: {why}");
                round.findings.push(Kind::GroupUncopyable.of_mirror(text));
            }
            Ok(()) | Err(_) => behind.push(quote(&group)),
        }
    }
    let is_final = round.mode == Mode::Final;
    // Until the promotion, progress is expected to trail the source's.
    let kind = if is_final { Kind::Behind } else { Kind::Caveat };
    if !held.is_empty() {
        round.findings.push(kind.of_mirror(format!(
            "the progress of share group {} waits for the copy of its dead letters",
            some_of(held)
        )));
    }
    if !behind.is_empty() && is_final {
        round.findings.push(kind.of_mirror(format!(
            "the progress of share group {} is not copied completely yet",
            some_of(behind)
        )));
    }
    Ok(())
}

/// A source also drops progress with its topic, whose copy stays. The round's metadata may be older than that.
async fn confirm_removals(
    round: &mut Round<'_>,
    image: &Image,
    batch: &mut [Update],
) -> Result<(), Obstacle> {
    if batch.iter().all(|update| update.removed.is_empty()) {
        return Ok(());
    }
    let mut client = round.mirrors.client(round.name, round.client.origin.clone());
    client.refresh().await?;
    for update in batch {
        update.removed.retain(|(id, _)| {
            let copy = image.topic_by_id(id.topic_id).zip(image.mirrored(id.topic_id));
            copy.is_some_and(|(topic, state)| source_of(&client.cluster, topic, state).is_some())
        });
    }
    Ok(())
}

async fn send(
    round: &mut Round<'_>,
    group: &str,
    metadata_index: u64,
    mut parts: Vec<Part>,
    mut removed: Vec<(TopicPartition, QueueOrigin)>,
) -> Result<(), Failure> {
    while !(parts.is_empty() && removed.is_empty()) {
        let mut request = MirrorQueuesRequest::default();
        let mut pages = 0;
        (request.name, request.group) = (round.name.to_owned(), group.to_owned());
        (request.metadata_index, request.removed) = (metadata_index, std::mem::take(&mut removed));
        let fits = |(part, ..): &&Part| {
            pages += part.pages.len();
            pages <= SavedQueue::PART_PAGES_MAX
        };
        let count = parts.iter().take(PARTS_MAX).take_while(fits).count();
        request.parts = parts.drain(..count).collect();
        queue_store::store(round.mirrors, request).await?;
    }
    Ok(())
}

/// The source's ends of each dead-letter topic that the mirror copies. `None`: they cannot be reached now.
async fn ends_of_letters(
    round: &mut Round<'_>,
    image: &Image,
    batch: &[Update],
) -> Result<BTreeMap<String, Option<Vec<(TopicPartition, Offset)>>>, Obstacle> {
    let cluster = Arc::clone(&round.client.cluster);
    let mut letters = BTreeMap::new();
    let names: BTreeSet<_> =
        batch.iter().filter_map(|update| update.dead_letter_topic.as_deref()).collect();
    for name in names {
        let copy = image.topic(name).and_then(|topic| Some((topic, image.mirrored(topic.id)?)));
        let Some(copy) = copy.filter(|_| is_copying(image, round.name, name)) else {
            if image.topic(name).is_none()
                && topics::selected(&cluster, round.config).any(|(selected, _)| **selected == *name)
            {
                letters.insert(name.to_owned(), None);
            }
            continue;
        };
        let partitions = copied_partitions(image, &cluster, [copy]);
        let is_whole = source_of(&cluster, copy.0, copy.1)
            .is_some_and(|source| source.partitions.len() == partitions.len());
        let ends = round.client.limits(&partitions, Limit::HighWatermark).await?;
        let ends: Option<Vec<_>> =
            ends.into_iter().map(|(id, end)| Some((id, end.ok()?))).collect();
        letters.insert(name.to_owned(), ends.filter(|_| is_whole));
    }
    Ok(letters)
}

/// Waits until the copy has the dead letters, and all that the source had at `read_ms`, which
/// includes what the workers have written. A promotion has already checked those records. `None`: a
/// promotion has interrupted the wait.
async fn await_records(
    round: &mut Round<'_>,
    read_ms: TimestampMs,
    has_letters: impl Fn(&Progress) -> bool,
) -> Option<Progress> {
    let began = Instant::now();
    loop {
        let progress = gather(round.mirrors, round.name).await.partitions;
        let is_there = |copy: &CopyProgress| {
            !copy.is_following || copy.complete_ms.map_or(copy.lag_ms == 0, |ms| ms >= read_ms)
        };
        let has_output = progress.values().all(is_there);
        if round.mode == Mode::Final || has_output && has_letters(&progress) {
            return Some(progress);
        }
        if began.elapsed() >= RECORDS_TIMEOUT {
            if !has_output {
                round.warn(
                    "the copy is behind, so share groups may be ahead of their workers' output",
                );
            }
            return Some(progress);
        }
        if round.mirrors.state(round.name).standby.is_awaited.swap(false, Ordering::Relaxed) {
            return None;
        }
        sleep(RECORDS_PAUSE).await;
    }
}

/// A source's leader corrects a frontier after an unclean election only when it opens the queue again.
async fn find_valid_ends(
    round: &mut Round<'_>,
    image: &Image,
    batch: &mut [Update],
) -> Result<(), Obstacle> {
    let cluster = Arc::clone(&round.client.cluster);
    let mut by_leader = BTreeMap::<i32, (Vec<_>, Vec<_>)>::new();
    for queue in batch.iter_mut().flat_map(|update| &mut update.queues) {
        let topic = image.topic_by_id(queue.id.topic_id).map(|topic| &topic.name);
        let leader = topic
            .and_then(|name| cluster.topics.get(name)?.partitions.get(queue.id.partition as usize));
        if let (Some(topic), Some(state), Some(epoch)) =
            (topic, leader, queue.summary.frontier_epoch)
        {
            let (asked, queues) = by_leader.entry(state.leader).or_default();
            asked.push((topic.to_string(), queue.id.partition, epoch));
            queues.push(queue);
        }
    }
    for (leader, (asked, queues)) in by_leader {
        let calls: Vec<_> = asked.chunks(REQUEST_PARTITIONS_MAX).map(EpochEnds::new).collect();
        for (queue, end) in
            queues.into_iter().zip(round.client.call_all(leader, &calls).await?.concat())
        {
            let end =
                end.map_err(|code| format!("{} for the end of a leader epoch", error_name(code)))?;
            queue.valid_end = queue.valid_end.min(end.unwrap_or(Offset::MAX));
        }
    }
    Ok(())
}
