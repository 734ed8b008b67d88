//! Assigns partitions to sessions with their replicas, and handles the sessions' events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidemark_protocol::{
    ErrorCode, Failure, Offset, PartitionIndex, TopicPartition, batch::BatchHeader,
    messages::ListedOffset,
};
use tokio::time::Instant;

use super::{
    Consumer,
    config::OutOfRange,
    lookup::Lookup,
    session::{Event, Reading, SessionId},
    slots::Slot,
    source::{Hold, Source},
    to_consume_error,
};
use crate::{
    error::{AdminError, ConsumeError, RequestError},
    metadata::Metadata,
    partitions::{self, OffsetSpec},
    telemetry,
};

type OffsetQuestion = (Arc<str>, PartitionIndex, OffsetSpec);
type ListedOffsets = Vec<Result<ListedOffset, AdminError>>;

/// What the consumer asks the cluster before it can start a reader.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    leaders: Lookup<Vec<Arc<str>>, Result<(), RequestError>>,
    /// Whether a topic is missing only because the user may not see it.
    refusal: Lookup<Arc<str>, Option<RequestError>>,
    positions: Lookup<Vec<OffsetQuestion>, Result<ListedOffsets, AdminError>>,
}

impl Consumer {
    /// Starts a reader for every partition that needs one, and replaces outdated sessions. Retries
    /// after a pause what fails for now. If the future is dropped, the next call goes on where it was.
    pub(super) async fn attach(&mut self) -> Result<(), ConsumeError> {
        let topics: BTreeSet<Arc<str>> =
            self.slots.unread().into_iter().map(|at| self.slots.get(at).topic.clone()).collect();
        let mut metadata = self.cluster.metadata();
        let unknown = topics.iter().any(|topic| metadata.topic(topic).is_none());
        if self.leaders_stale || unknown {
            let cluster = self.cluster.clone();
            let refresh = |topics: Vec<_>| async move {
                cluster.refresh(&topics, cluster.deadline()).await.map(drop)
            };
            match self.lookups.leaders.answer(topics.into_iter().collect(), refresh).await {
                Ok(()) => metadata = self.cluster.metadata(),
                Err(error) if error.is_retriable() => {
                    self.pause_attempts(&error);
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
            self.leaders_stale = false;
        }
        let mut by_broker: BTreeMap<Arc<str>, Vec<Reading>> = BTreeMap::new();
        let mut refused = None;
        for at in self.slots.unread() {
            let slot = self.slots.get(at);
            if slot.reset.is_some() {
                continue;
            }
            let (partition, source) = match find(&metadata, slot, self.starter.rack.as_deref()) {
                Ok(found) => found,
                Err(error) => {
                    self.leaders_stale = true;
                    let error = self.explained(at, error).await;
                    self.retry_or_fail(at, error)?;
                    continue;
                }
            };
            let was_recreated = slot.position_of.is_some_and(|known| known != partition.topic_id);
            if was_recreated && slot.position > 0 {
                let message = "the topic was deleted and created again";
                let failure = Failure::new(ErrorCode::OffsetOutOfRange, message);
                refused = self.on_failure(at, failure).err().or(refused);
                continue;
            }
            let reading = new_reading(at, slot, partition, &source, slot.position);
            by_broker.entry(source.address).or_default().push(reading);
        }
        self.start_sessions(by_broker);
        // Last, because the new sessions read meanwhile.
        self.reset_positions().await?;
        match refused {
            Some(error) => {
                self.pause_attempts(&error);
                Err(error)
            }
            None => Ok(()),
        }
    }

    /// Looks up new positions for partitions whose position was out of range. The next attempt
    /// reads them.
    async fn reset_positions(&mut self) -> Result<(), ConsumeError> {
        let mut wanted = Vec::new();
        let mut questions = Vec::new();
        for at in self.slots.unread() {
            let slot = self.slots.get(at);
            if let Some(spec) = slot.reset {
                wanted.push(at);
                questions.push((slot.topic.clone(), slot.partition, spec));
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let (cluster, isolation) = (self.cluster.clone(), self.config.isolation);
        let list = |questions: Vec<_>| async move {
            partitions::list_offsets_once(&cluster, &questions, isolation, cluster.deadline()).await
        };
        let answers = match self.lookups.positions.answer(questions, list).await {
            Ok(answers) => answers,
            Err(error) => wanted.iter().map(|_| Err(error.clone())).collect(),
        };
        for (at, answer) in wanted.into_iter().zip(answers) {
            match answer {
                Ok(listed) => self.reset_position(at, listed.offset)?,
                Err(error) => {
                    self.leaders_stale = true;
                    self.retry_or_fail(at, to_consume_error(error))?;
                }
            }
        }
        Ok(())
    }

    /// Moves a position that was out of range to the offset that was looked up for it.
    fn reset_position(&mut self, at: usize, found: Offset) -> Result<(), ConsumeError> {
        let slot = self.slots.get_mut(at);
        let is_log_start = slot.reset.take() == Some(OffsetSpec::Earliest);
        let offsets = slot.position..found;
        if is_log_start && offsets.is_empty() && self.config.out_of_range == OutOfRange::Latest {
            // No gap: the position is beyond the end.
            slot.reset = Some(OffsetSpec::Latest);
            return Ok(());
        }
        slot.position = found;
        slot.position_of = None;
        if self.reports_gaps && !offsets.is_empty() {
            let topic = slot.topic.clone();
            return Err(ConsumeError::Gap { topic, partition: slot.partition, offsets });
        }
        Ok(())
    }

    /// A topic that the program has named may be one that its user may not see.
    async fn explained(&mut self, at: usize, error: ConsumeError) -> ConsumeError {
        match &error {
            ConsumeError::UnknownTopic { topic } if self.slots.get(at).topic_id.is_none() => {
                let cluster = self.cluster.clone();
                let ask = |topic: Arc<str>| async move { cluster.refusal(&topic).await };
                let refusal = self.lookups.refusal.answer(topic.clone(), ask).await;
                refusal.map_or(error, ConsumeError::from)
            }
            _ => error,
        }
    }

    /// Schedules a retry, or returns the error if the program has to decide.
    fn retry_or_fail(&mut self, at: usize, error: ConsumeError) -> Result<(), ConsumeError> {
        let is_gone = matches!(
            error,
            ConsumeError::UnknownTopic { .. } | ConsumeError::UnknownPartition { .. }
        );
        // A partition with a topic id comes from a group, which will remove it.
        if error.is_retriable() || is_gone && self.slots.get(at).topic_id.is_some() {
            self.pause_attempts(&error);
            return Ok(());
        }
        Err(error)
    }

    /// Starts one session per broker. A new session also continues the partitions of the broker's
    /// old one, after the data that has arrived.
    fn start_sessions(&mut self, mut by_broker: BTreeMap<Arc<str>, Vec<Reading>>) {
        let outdated = std::mem::take(&mut self.outdated);
        let outdated = self.sessions.iter().filter(|(_, session)| outdated.contains(&session.id));
        for address in outdated.map(|(address, _)| address.clone()) {
            by_broker.entry(address).or_default();
        }
        for reading in by_broker.values().flatten() {
            self.slots.get_mut(reading.slot).received = reading.offset;
        }
        let mut brokers: BTreeSet<&Arc<str>> = self.sessions.keys().collect();
        brokers.extend(by_broker.keys());
        let brokers = u32::try_from(brokers.len()).unwrap_or(u32::MAX).max(1);
        let window_bytes = (self.config.prefetch_bytes / brokers).max(1);
        for (address, mut readings) in by_broker {
            if let Some(old) = self.sessions.remove(&address) {
                let metadata = self.cluster.metadata();
                let kept: Vec<usize> = self.slots.of(old.id).collect();
                for at in kept {
                    let slot = self.slots.get_mut(at);
                    // The next attempt finds the new source of a partition that has moved.
                    if let Ok((partition, source)) =
                        find(&metadata, slot, self.starter.rack.as_deref())
                        && source.address == address
                        && slot.position_of == Some(partition.topic_id)
                    {
                        let offset = slot.received.max(slot.position);
                        readings.push(new_reading(at, slot, partition, &source, offset));
                    } else {
                        slot.detach();
                    }
                }
            }
            if readings.is_empty() {
                continue;
            }
            let id = self.next_session;
            self.next_session += 1;
            for reading in &readings {
                let slot = self.slots.get_mut(reading.slot);
                (slot.reader, slot.position_of) = (Some(id), Some(reading.partition.topic_id));
                slot.reads_follower = reading.is_follower;
            }
            let session = self.starter.start(id, &address, window_bytes, readings);
            self.sessions.insert(address, session);
        }
    }

    /// Stops reading a partition. A subscription cannot drop a partition, so the next poll replaces
    /// it by one without it, which continues where the old one was. Until then data for this
    /// partition is discarded.
    pub(super) fn stop_reading(&mut self, at: usize) {
        let slot = self.slots.get_mut(at);
        let reader = slot.reader;
        slot.detach();
        self.outdated.extend(reader);
    }

    fn end_session(&mut self, id: SessionId) {
        self.sessions.retain(|_, session| session.id != id);
        self.slots.detach_all(id);
    }

    /// Handles an event of a session. Ignores events of sessions that were ended.
    pub(super) fn on_event(&mut self, id: SessionId, event: Event) -> Result<(), ConsumeError> {
        if !self.sessions.values().any(|session| session.id == id) {
            return Ok(());
        }
        match event {
            Event::Batches { slot: at, batches, held } => {
                let slot = self.slots.get_mut(at);
                if slot.reader == Some(id) {
                    telemetry::received(&slot.topic, batches.payload.len());
                    slot.high_watermark = Some(batches.high_watermark);
                    slot.received = slot.received.max(end_of(&batches.payload));
                    if slot.reads_follower && !batches.payload.is_empty() {
                        slot.hold = Hold::default();
                    }
                    let version = slot.version;
                    if std::mem::take(&mut slot.failing) {
                        self.backoff.reset();
                    }
                    self.ahead.push(at, version, batches, held);
                }
                Ok(())
            }
            Event::PartitionFailed { slot: at, failure } => {
                if self.slots.get(at).reader == Some(id) {
                    let slot = self.slots.get_mut(at);
                    slot.detach();
                    slot.failing = true;
                    if !slot.reads_follower {
                        return self.on_failure(at, failure);
                    }
                    // Only the leader's errors reach the program.
                    tracing::debug!(%failure, "returning to the leader");
                    slot.hold.follower_failed();
                    self.leaders_stale = true;
                }
                Ok(())
            }
            Event::Ended(error) => {
                let read: Vec<usize> = self.slots.of(id).collect();
                self.end_session(id);
                let mut only_followed = !read.is_empty();
                for at in read {
                    let slot = self.slots.get_mut(at);
                    slot.failing = true;
                    only_followed &= slot.reads_follower;
                    if slot.reads_follower {
                        slot.hold.follower_failed();
                    }
                }
                if !error.is_retriable() && !only_followed {
                    return Err(error.into());
                }
                self.leaders_stale = true;
                self.pause_attempts(&error);
                Ok(())
            }
            Event::Outdated => {
                self.outdated.insert(id);
                Ok(())
            }
        }
    }

    fn on_failure(&mut self, at: usize, failure: Failure) -> Result<(), ConsumeError> {
        let slot = self.slots.get(at);
        let (topic, partition, offset) = (slot.topic.clone(), slot.partition, slot.position);
        if failure.code == ErrorCode::OffsetOutOfRange {
            let go_on_at = match self.config.out_of_range {
                OutOfRange::Error => {
                    let message = failure.message;
                    return Err(ConsumeError::OffsetOutOfRange {
                        topic,
                        partition,
                        offset,
                        message,
                    });
                }
                OutOfRange::Latest if !self.reports_gaps => OffsetSpec::Latest,
                OutOfRange::Earliest | OutOfRange::Latest => OffsetSpec::Earliest,
            };
            tracing::warn!(%topic, partition, offset, ?go_on_at, "the position is out of range");
            self.slots.get_mut(at).reset = Some(go_on_at);
            return Ok(());
        }
        if !failure.code.is_retriable() {
            return Err(ConsumeError::Refused { topic, partition, failure });
        }
        self.leaders_stale = true;
        self.pause_attempts(&RequestError::Refused(failure));
        Ok(())
    }

    /// Whether a partition needs a reader, or a session is outdated.
    pub(super) fn needs_attach(&self) -> bool {
        !self.outdated.is_empty() || !self.slots.unread().is_empty()
    }

    fn pause_attempts(&mut self, error: &dyn std::error::Error) {
        let pause = self.backoff.after_failure();
        self.not_before = Some(Instant::now() + pause);
        tracing::debug!(%error, ?pause, "retrying to read");
    }
}

fn new_reading(
    at: usize,
    slot: &Slot,
    partition: TopicPartition,
    source: &Source,
    offset: Offset,
) -> Reading {
    let &Source { epoch, is_follower, .. } = source;
    Reading { slot: at, partition, epoch, offset, is_follower, hold: slot.hold }
}

/// Finds the broker to read a slot's partition from.
fn find(
    metadata: &Metadata,
    slot: &Slot,
    rack: Option<&str>,
) -> Result<(TopicPartition, Source), ConsumeError> {
    let (name, partition) = (&slot.topic, slot.partition);
    let Some(topic) = metadata.topic(name).filter(|topic| slot.is_of(topic.id)) else {
        return Err(ConsumeError::UnknownTopic { topic: name.clone() });
    };
    match Source::choose(metadata, name, partition, rack, slot.hold) {
        Some(source) => Ok((TopicPartition { topic_id: topic.id, partition }, source)),
        None if partition < topic.partition_count() => {
            Err(ConsumeError::NoLeader { topic: name.clone(), partition })
        }
        None => {
            let (topic, partitions) = (name.clone(), topic.partition_count());
            Err(ConsumeError::UnknownPartition { topic, partition, partitions })
        }
    }
}

/// The offset after the last complete batch; 0 if there is none.
fn end_of(mut payload: &[u8]) -> Offset {
    let mut end = 0;
    while let Ok(header) = BatchHeader::parse(payload)
        && let Some(rest) = payload.get(header.batch_bytes..)
    {
        end = header.next_offset();
        payload = rest;
    }
    end
}
