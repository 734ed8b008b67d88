//! Reads the progress of the source's share groups: all of it from Tidemark, and start offsets from Kafka.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::names::quote;
use tidemark_mirror_core::{
    kafka::{GroupConfigs, GroupStates, ListGroups, ShareStates, code},
    rights::Right,
    shares::ShareState,
};
use tidemark_protocol::{
    Offset, TopicId, TopicPartition,
    messages::{GroupQueues, QueuePage, QueueSummary, StateRequest, StateResponse},
    queue::{SHARE, setting::DEAD_LETTER_TOPIC},
};
use tokio::time::Instant;

use super::{KAFKA_INTERVAL, Mode, Obstacle, Round, settings::DESCRIBED_MAX, unexpected};
use crate::{client::source_of, connection::error_name, progress::gather, some_of};

/// Most pages that are copied of one partition, and that a round keeps in memory before it stores them.
pub(super) const PAGES_MAX: usize = 32_768;

#[derive(Debug, Default)]
pub(super) struct SourceQueues {
    revision: Option<u64>,
    /// `None` for a Tidemark source.
    kafka_read_at: Option<Instant>,
    pub(super) groups: Vec<GroupQueues>,
    /// The topics with progress of groups that the source's user may not describe.
    pub(super) hidden_topics: BTreeSet<TopicId>,
    /// The groups of a Kafka source that the source's user may not describe. Their topics are
    /// unknown.
    pub(super) hidden_groups: BTreeSet<String>,
    /// What Kafka has told of each group, by the source's partitions.
    pub(super) states: BTreeMap<String, BTreeMap<TopicPartition, ShareState>>,
}

impl SourceQueues {
    pub(super) async fn update(&mut self, round: &mut Round<'_>) -> Result<(), Obstacle> {
        match round.ask(StateRequest::Queues { known: round.known(self.revision) }).await? {
            Some(StateResponse::Queues { revision, groups, hidden }) => {
                let revision = Some(revision);
                let hidden_topics = hidden.into_iter().collect();
                *self = Self { revision, groups, hidden_topics, ..Self::default() };
            }
            Some(StateResponse::Unchanged) => {}
            Some(_) => return Err(unexpected()),
            None => {
                let is_recent = self.kafka_read_at.is_some_and(|at| at.elapsed() < KAFKA_INTERVAL);
                if !is_recent || round.mode != Mode::Follow {
                    *self = Self::read_kafka(round).await?;
                }
            }
        }
        Ok(())
    }

    async fn read_kafka(round: &mut Round<'_>) -> Result<Self, Obstacle> {
        let mut read = Self { kafka_read_at: Some(Instant::now()), ..Self::default() };
        let has_request = round.client.call_optional(ShareStates::new(&[])).await?.is_some();
        if !has_request && round.mode == Mode::Follow {
            return Ok(read);
        }
        let earlier_ends = copied_ends(round).await;
        for broker in round.client.brokers() {
            let mut listed = round.client.call(broker, ListGroups).await?;
            listed.retain(|it| it.protocol_type == SHARE && round.config.groups.includes(&it.name));
            let has_members: BTreeMap<_, _> =
                listed.into_iter().map(|group| (group.name, group.has_members)).collect();
            let names: Vec<_> = has_members.keys().cloned().collect();
            if !has_request && !names.is_empty() {
                return Err(Obstacle::Unavailable(format!(
                    "Kafka tells it since 4.1; let the workers of {} finish their jobs at the source",
                    some_of(names.iter().map(|it| quote(it)))
                )));
            }
            for some in names.chunks(DESCRIBED_MAX) {
                let first = read.groups.len();
                for (group, starts) in round.client.call(broker, ShareStates::new(some)).await? {
                    let has_members = has_members.get(&group) == Some(&true);
                    if starts == Err(code::GROUP_AUTHORIZATION_FAILED) {
                        round.client.missing_rights.add(Right::DescribeGroup, &group);
                    }
                    read.add(group, starts, has_members, &earlier_ends)?;
                }
                for (group, configs) in round.client.call_any(GroupConfigs::new(some)).await? {
                    let letters = configs
                        .into_iter()
                        .flatten()
                        .find(|config| config.name == DEAD_LETTER_TOPIC);
                    if let Some(one) = read.groups[first..].iter_mut().find(|it| it.group == group)
                    {
                        one.dead_letter_topic =
                            letters.and_then(|config| config.value).filter(|name| !name.is_empty());
                    }
                }
            }
        }
        read.groups.sort_unstable_by(|one, other| one.group.cmp(&other.group));
        Ok(read)
    }

    fn add(
        &mut self,
        group: String,
        starts: Result<GroupStates, i16>,
        has_members: bool,
        earlier_ends: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), String> {
        let starts = match starts {
            Ok(starts) => starts,
            Err(code::GROUP_AUTHORIZATION_FAILED) => {
                self.hidden_groups.insert(group);
                return Ok(());
            }
            Err(code) => {
                return Err(format!("{} for share group {}", error_name(code), quote(&group)));
            }
        };
        let mut one = GroupQueues::default();
        let states = self.states.entry(group.clone()).or_default();
        (one.group, one.has_members) = (group, has_members);
        for (topic_id, partitions) in starts {
            let summaries = partitions.into_iter().map(|(partition, state)| {
                let id = TopicPartition { topic_id, partition };
                let mut summary = QueueSummary::default();
                states.insert(id, state);
                summary.partition = partition;
                summary.frontier =
                    Some(state.frontier(earlier_ends.get(&id).copied().unwrap_or(0)));
                summary
            });
            one.topics.push((topic_id, summaries.collect()));
        }
        self.groups.push(one);
        Ok(())
    }

    /// Keeps the copied progress in the partitions for which Kafka has told no start offset, as it does while
    /// it cannot reach its share coordinator. `copies` maps the source's topic ids to this cluster's.
    pub(super) fn keep_copied(
        &mut self,
        here: &[GroupQueues],
        copies: impl Fn(TopicId) -> Option<TopicId>,
    ) {
        for theirs in &mut self.groups {
            let Some(states) = self.states.get(&theirs.group) else { continue };
            let ours = group_in(here, &theirs.group);
            for (source_id, summaries) in &mut theirs.topics {
                let Some(copy) = copies(*source_id) else { continue };
                let mut listed: BTreeMap<_, _> =
                    summaries.iter().map(|summary| (summary.partition, *summary)).collect();
                for kept in progress_in(ours, copy) {
                    let id = TopicPartition { topic_id: *source_id, partition: kept.partition };
                    let state = states.get(&id).copied().unwrap_or_default();
                    if state.start.is_none() {
                        let summary = listed.entry(kept.partition).or_default();
                        summary.partition = kept.partition;
                        summary.frontier = Some(state.or_copied(kept.frontier).frontier(0));
                    }
                }
                *summaries = listed.into_values().collect();
            }
        }
    }

    /// Whether a group that is not listed could have progress: Kafka leaves out those that the user may
    /// not describe.
    pub(super) async fn may_hide(
        &self,
        round: &mut Round<'_>,
        group: &str,
    ) -> Result<bool, Obstacle> {
        if self.kafka_read_at.is_none() {
            return Ok(false);
        }
        let asked = [group.to_owned()];
        let Some(answers) = round.client.call_optional(ShareStates::new(&asked)).await? else {
            return Ok(true);
        };
        Ok(answers.iter().any(|(_, it)| *it == Err(code::GROUP_AUTHORIZATION_FAILED)))
    }
}

/// `groups` are in the order of their names.
pub(super) fn group_in<'a>(groups: &'a [GroupQueues], name: &str) -> Option<&'a GroupQueues> {
    groups.binary_search_by_key(&name, |it| &it.group).ok().map(|at| &groups[at])
}

pub(super) fn progress_in(
    group: Option<&GroupQueues>,
    topic: TopicId,
) -> impl Iterator<Item = &QueueSummary> {
    let topics = group.into_iter().flat_map(|it| &it.topics);
    topics.filter(move |(id, _)| *id == topic).flat_map(|(_, summaries)| summaries)
}

/// Ends that the source's partitions have had, because their copies have reached them.
async fn copied_ends(round: &mut Round<'_>) -> BTreeMap<TopicPartition, Offset> {
    let progress = gather(round.mirrors, round.name).await.partitions;
    let image = round.mirrors.node.image();
    let ends =
        progress.into_iter().filter(|(_, copy)| copy.is_following).filter_map(|(id, copy)| {
            let (topic, state) = image.topic_by_id(id.topic_id).zip(image.mirrored(id.topic_id))?;
            let topic_id = source_of(&round.client.cluster, topic, state)?.id?;
            Some((TopicPartition { topic_id, ..id }, copy.high_watermark))
        });
    ends.collect()
}

/// A group's progress with its pages. If it changes between two responses, or is too large, the result
/// ends where the pages do, so the jobs after them are repeated. `None`: the source has deleted it.
pub(super) async fn read_pages(
    round: &mut Round<'_>,
    group: &str,
    partition: TopicPartition,
) -> Result<Option<(QueueSummary, Vec<QueuePage>)>, Obstacle> {
    let mut read = None::<(QueueSummary, Vec<QueuePage>)>;
    let mut from = 0;
    loop {
        let request = StateRequest::Queue { group: group.to_owned(), partition, from };
        let Some(StateResponse::Queue(queue)) = round.ask(request).await? else {
            return Err(unexpected());
        };
        let Some(queue) = queue else { return Ok(None) };
        let (summary, pages) = read.get_or_insert_with(|| (queue.summary, Vec::new()));
        if summary.revision != queue.summary.revision {
            return Ok(read);
        }
        let has_more = queue.has_more && !queue.pages.is_empty();
        *summary = queue.summary;
        pages.extend(queue.pages);
        from = summary.frontier.unwrap_or(0);
        if !has_more || pages.len() >= PAGES_MAX {
            return Ok(read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: TopicId = TopicId([1; 16]);
    const COPY: TopicId = TopicId([2; 16]);

    /// What the mirror makes of Kafka's start offsets, given a copy that has reached 99 in partition 1.
    fn frontier_after(starts: &[(u32, Option<Offset>)]) -> Option<Offset> {
        let read = |topic, starts: &[(u32, Option<Offset>)]| {
            let states =
                starts.iter().map(|&(index, start)| (index, ShareState { start, lag: None }));
            let (mut queues, states) = (SourceQueues::default(), vec![(topic, states.collect())]);
            queues.add("workers".to_owned(), Ok(states), false, &BTreeMap::new()).unwrap();
            queues
        };
        let (mut theirs, ours) = (read(SOURCE, starts), read(COPY, &[(1, Some(99))]));
        theirs.keep_copied(&ours.groups, |id| (id == SOURCE).then_some(COPY));
        progress_in(theirs.groups.first(), SOURCE).find(|it| it.partition == 1)?.frontier
    }

    #[test]
    fn only_a_start_offset_that_kafka_tells_moves_copied_progress() {
        assert_eq!(frontier_after(&[(1, None)]), Some(99));
        assert_eq!(frontier_after(&[(0, Some(5))]), Some(99));
        assert_eq!(frontier_after(&[(1, Some(7))]), Some(7));
    }
}
