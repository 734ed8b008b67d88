//! Reads the pending dead letters of a share group, and marks those that were redriven.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use tidemark_protocol::{
    Offset, PartitionIndex, TimestampMs, TopicPartition,
    messages::{MarkRedrivenRequest, OffsetSet, REDRIVEN_RANGES_MAX},
    queue::{DeadLetter, setting},
};
use tokio::time::Instant;

use super::RedriveError;
use crate::{
    Admin, ConsumedRecord, Consumer, ConsumerConfig, Isolation, OffsetSpec, Position,
    error::AdminError,
};

pub(super) const POLL_WAIT: Duration = Duration::from_millis(500);

/// A group's dead-letter topic, up to where it ended when this was made.
pub(super) struct Letters<'a> {
    admin: &'a Admin,
    group: &'a str,
    topic: String,
    /// The offsets that are left to read in each partition. The last is read first.
    unread: Vec<(TopicPartition, Range<Offset>)>,
    /// Positioned at the start of the last unread range.
    consumer: Option<Consumer>,
    redriven: BTreeMap<TopicPartition, OffsetSet>,
}

/// Consecutive offsets of one partition of the dead-letter topic.
pub(super) struct Chunk {
    id: TopicPartition,
    offsets: Range<Offset>,
    /// The wanted letters of the group among them.
    pub(super) letters: Vec<(DeadLetter, ConsumedRecord)>,
}

impl Chunk {
    /// The offsets that need no further redrive: all but those of the letters that are not done.
    pub(super) fn settled(&self, is_done: impl Fn(&DeadLetter) -> bool) -> OffsetSet {
        let (mut ranges, mut from) = (Vec::new(), self.offsets.start);
        for (_, pending) in self.letters.iter().filter(|(letter, _)| !is_done(letter)) {
            ranges.push(from..pending.offset);
            from = pending.offset + 1;
        }
        ranges.push(from..self.offsets.end);
        ranges.into_iter().collect()
    }
}

impl<'a> Letters<'a> {
    /// `None` if the group has no dead-letter topic. Fails if the caller may not redrive its letters.
    pub(super) async fn open(
        admin: &'a Admin,
        group: &'a str,
        before_ms: Option<TimestampMs>,
    ) -> Result<Option<Self>, RedriveError> {
        let topic = admin.queue_settings(group).await?.given.remove(setting::DEAD_LETTER_TOPIC);
        let Some(topic) = topic.filter(|topic| !topic.is_empty()) else { return Ok(None) };
        let request = MarkRedrivenRequest::new(group.to_owned(), None);
        let marked = admin.coordinator_of(group).ask_idempotent(&request, admin.deadline()).await;
        let mut redriven: BTreeMap<_, _> =
            marked.map_err(AdminError::from)?.redriven.into_iter().collect();
        let metadata = admin.describe_topic(&topic).await?.topic;
        let partitions = 0..u32::try_from(metadata.partitions.len()).unwrap_or(u32::MAX);
        let end = before_ms.map_or(OffsetSpec::Latest, OffsetSpec::Timestamp);
        let starts = offsets(admin, &topic, partitions.clone(), OffsetSpec::Earliest).await?;
        let ends = offsets(admin, &topic, partitions.clone(), end).await?;
        let mut unread = Vec::new();
        for (partition, (start, end)) in partitions.zip(starts.into_iter().zip(ends)) {
            let id = TopicPartition { topic_id: metadata.id, partition };
            // Deleted letters are not pending.
            let known = redriven.entry(id).or_default();
            *known = known.union(&(0..start).into());
            unread.push((id, start..end));
        }
        unread.reverse();
        Ok(Some(Self { admin, group, topic, unread, consumer: None, redriven }))
    }

    /// The next pending letters, and with `again` also the redriven ones.
    pub(super) async fn next(&mut self, again: bool) -> Result<Option<Chunk>, RedriveError> {
        let deadline = self.admin.deadline();
        while let Some((id, offsets)) = self.unread.last_mut() {
            let (id, skipped) = (*id, self.redriven.get(id).filter(|_| !again));
            let from = skipped.map_or(offsets.start, |it| it.first_absent(offsets.start));
            if from > offsets.start || from >= offsets.end {
                (self.consumer, offsets.start) = (None, from);
            }
            if offsets.is_empty() {
                self.unread.pop();
                continue;
            }
            let consumer = if let Some(consumer) = &mut self.consumer {
                consumer
            } else {
                let mut new = consumer(self.admin);
                new.assign([(&*self.topic, id.partition, Position::Offset(from))]).await?;
                self.consumer.insert(new)
            };
            let mut records = consumer.poll(POLL_WAIT).await?;
            let position = consumer.position(&self.topic, id.partition).unwrap_or(from);
            if position == from {
                if Instant::now() < deadline {
                    continue;
                }
                let (topic, partition) = (self.topic.clone(), id.partition);
                return Err(RedriveError::TimedOut { topic, partition });
            }
            offsets.start = position.min(offsets.end);
            let read = from..offsets.start;
            records.retain(|it| {
                read.contains(&it.offset) && !skipped.is_some_and(|set| set.contains(it.offset))
            });
            let letters = records.into_iter().filter_map(|record| {
                let letter = DeadLetter::from_headers(&record.headers)?;
                (letter.group == self.group).then_some((letter, record))
            });
            return Ok(Some(Chunk { id, offsets: read, letters: letters.collect() }));
        }
        Ok(None)
    }

    /// How many more ranges the group can store behind pending letters.
    pub(super) fn room(&self) -> usize {
        REDRIVEN_RANGES_MAX.saturating_sub(self.redriven.values().map(later_ranges).sum())
    }

    /// Whether [`Self::mark`] would store all these offsets.
    pub(super) fn has_room(&self, chunk: &Chunk, settled: &OffsetSet) -> bool {
        let known = &self.redriven[&chunk.id];
        later_ranges(&known.union(settled)) <= later_ranges(known) + self.room()
    }

    /// Stores that these offsets of a chunk need no further redrive.
    pub(super) async fn mark(
        &mut self,
        chunk: &Chunk,
        settled: &OffsetSet,
    ) -> Result<(), AdminError> {
        let (id, group) = (chunk.id, self.group.to_owned());
        let all = self.redriven[&id].union(settled);
        if all == self.redriven[&id] {
            return Ok(());
        }
        let (coordinator, deadline) = (self.admin.coordinator_of(&group), self.admin.deadline());
        let request = MarkRedrivenRequest::new(group, Some((id, all.clone())));
        coordinator.ask_idempotent(&request, deadline).await?;
        self.redriven.insert(id, all);
        Ok(())
    }
}

/// Brokers write letters outside of transactions, and somebody else's open one must not hold up a redrive.
pub(super) fn consumer(admin: &Admin) -> Consumer {
    let config = ConsumerConfig { isolation: Isolation::ReadUncommitted, ..Default::default() };
    Consumer::new(admin.cluster.clone(), config)
}

fn later_ranges(letters: &OffsetSet) -> usize {
    letters.after_first_gap().ranges().len()
}

pub(super) async fn offsets(
    admin: &Admin,
    topic: &str,
    partitions: Range<PartitionIndex>,
    spec: OffsetSpec,
) -> Result<Vec<Offset>, AdminError> {
    let questions: Vec<_> = partitions.map(|partition| (topic, partition, spec)).collect();
    admin.list_offsets(&questions).await?.into_iter().map(|it| Ok(it?.offset)).collect()
}
