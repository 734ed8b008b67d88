//! The standalone consumer: the application assigns partitions and positions, without a group.
//!
//! One session task per broker prefetches records, up to a byte window. All decisions are made
//! here, while the application polls: which replica to read from, where to resume after a failure,
//! and how to handle an out-of-range offset.

mod attach;
mod config;
mod lookup;
mod read_ahead;
mod session;
mod slots;
mod source;
mod window;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, Stream};
use tidemark_protocol::{Offset, PartitionIndex, TopicPartition};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{
    cluster::Cluster,
    error::{AdminError, ConsumeError},
    partitions::{self, OffsetSpec},
    pool::Pool,
    record::{ConsumedBatch, ConsumedRecord},
    tasks::Backoff,
};
use attach::Lookups;
pub use config::{ConsumerConfig, OutOfRange, Position, Transport};
use read_ahead::ReadAhead;
use session::{EVENTS_QUEUED_MAX, Event, Session, SessionId, Starter};
use slots::Slots;

/// Reads partitions that the program assigns to it. Made by [`crate::Client::consumer`]; its
/// connections close when it is dropped.
///
/// It survives lost connections, restarted brokers and changes of leaders, and then continues at
/// its position. Records of a partition come in order of their offsets, each once.
///
/// To share topics among several processes, use a [`GroupConsumer`](crate::GroupConsumer).
///
/// # Examples
///
/// ```
/// # use tidemark_client::{Client, ClientConfig, NewTopic, ProducerConfig};
/// # use tidemark_fake::FakeBroker;
/// use std::time::Duration;
/// use tidemark_client::{ConsumerConfig, Position, ProducerRecord};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let broker = FakeBroker::start().await?;
/// # let client = Client::connect(ClientConfig::new(broker.address())).await?;
/// # client.admin().create_topic(NewTopic::new("orders")).await?;
/// # let producer = client.producer(ProducerConfig::default());
/// # producer.send(ProducerRecord::to("orders").value("two teas")).await?.await?;
/// let mut consumer = client.consumer(ConsumerConfig::default());
/// consumer.assign_topic("orders", Position::Earliest).await?;
/// for record in consumer.poll(Duration::from_secs(5)).await? {
///     assert_eq!(record.value.as_deref(), Some(&b"two teas"[..]));
/// }
/// # assert_eq!(consumer.position("orders", 0), Some(1));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Consumer {
    cluster: Arc<Cluster>,
    config: Arc<ConsumerConfig>,
    starter: Starter,
    slots: Slots,
    ahead: ReadAhead,
    sessions: HashMap<Arc<str>, Session>,
    events: mpsc::Receiver<(SessionId, Event)>,
    next_session: SessionId,
    /// Sessions that still read partitions which were removed, paused or moved. The next poll
    /// replaces them.
    outdated: BTreeSet<SessionId>,
    backoff: Backoff,
    /// No retries before this time.
    not_before: Option<Instant>,
    /// The metadata must be refreshed before new sessions start.
    leaders_stale: bool,
    lookups: Lookups,
    /// An error that occurred while there were records to return first.
    failure: Option<ConsumeError>,
    /// Whether a position below the log start moves there with [`ConsumeError::Gap`], unless
    /// `out_of_range` makes it an error.
    reports_gaps: bool,
    outage_reported_at: Option<Instant>,
}

impl Consumer {
    pub(crate) fn new(cluster: Arc<Cluster>, config: ConsumerConfig) -> Self {
        let config = Arc::new(config);
        let (to_consumer, events) = mpsc::channel(EVENTS_QUEUED_MAX);
        let starter = Starter {
            cluster: cluster.clone(),
            pool: Arc::new(Pool::new(cluster.config().clone())),
            config: config.clone(),
            rack: None,
            events: to_consumer,
        };
        Self {
            starter,
            slots: Slots::default(),
            ahead: ReadAhead::new(config.verify_crc),
            sessions: HashMap::new(),
            events,
            next_session: 1,
            outdated: BTreeSet::new(),
            backoff: cluster.backoff(),
            not_before: None,
            leaders_stale: false,
            lookups: Lookups::default(),
            failure: None,
            reports_gaps: false,
            outage_reported_at: None,
            cluster,
            config,
        }
    }

    /// Reads from replicas in this rack, such as an availability zone, where there are any: Kafka's
    /// `client.rack`. It is compared with the brokers' `rack` setting. An empty name means none.
    ///
    /// The consumer reads from the leader while no in-sync replica in the rack can serve it.
    #[must_use]
    pub fn with_rack(mut self, rack: &str) -> Self {
        self.starter.rack = (!rack.is_empty()).then(|| rack.into());
        for (_, session) in std::mem::take(&mut self.sessions) {
            self.slots.detach_all(session.id);
        }
        self
    }

    pub(crate) fn reporting_gaps(mut self) -> Self {
        self.reports_gaps = true;
        self
    }

    pub(crate) fn set_out_of_range(&mut self, out_of_range: OutOfRange) {
        Arc::make_mut(&mut self.config).out_of_range = out_of_range;
    }

    /// Reads these partitions, and no others, from now on. A position other than an offset is
    /// looked up before this returns: `Latest` means the end at the time of the call.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition` or `NoLeader` if a position cannot be looked up. The
    /// assignment is then unchanged.
    pub async fn assign<T: AsRef<str>>(
        &mut self,
        partitions: impl IntoIterator<Item = (T, PartitionIndex, Position)>,
    ) -> Result<(), ConsumeError> {
        let wanted: Vec<(Arc<str>, PartitionIndex, Position)> = partitions
            .into_iter()
            .map(|(topic, partition, position)| (topic.as_ref().into(), partition, position))
            .collect();
        let offsets = self.resolve(&wanted).await?;
        let assigned = wanted.into_iter().zip(offsets);
        let assigned = assigned.map(|((topic, partition, _), offset)| (topic, partition, offset));
        self.sessions.clear();
        self.outdated.clear();
        self.ahead.clear();
        self.failure = None;
        self.slots = Slots::new(assigned.collect());
        self.wake();
        Ok(())
    }

    /// Also reads these partitions. Those assigned already keep their position. A position other
    /// than an offset is looked up before this returns.
    pub async fn add<T: AsRef<str>>(
        &mut self,
        partitions: impl IntoIterator<Item = (T, PartitionIndex, Position)>,
    ) -> Result<(), ConsumeError> {
        let mut wanted: Vec<(Arc<str>, PartitionIndex, Position)> = partitions
            .into_iter()
            .map(|(topic, partition, position)| (topic.as_ref().into(), partition, position))
            .collect();
        wanted.retain(|(topic, partition, _)| self.slots.find(topic, *partition).is_none());
        wanted.dedup_by(|left, right| (&left.0, left.1) == (&right.0, right.1));
        let offsets = self.resolve(&wanted).await?;
        for ((topic, partition, _), offset) in wanted.into_iter().zip(offsets) {
            if self.slots.find(&topic, partition).is_none() {
                self.slots.add(topic, partition, offset);
            }
        }
        self.wake();
        Ok(())
    }

    /// Also reads a partition of the topic with this id, from `offset` on. If that topic is
    /// deleted, even if another one gets its name, that is no error: the group will remove the
    /// partition.
    pub(crate) fn hold(&mut self, topic: &Arc<str>, partition: TopicPartition, offset: Offset) {
        if self.slots.find(topic, partition.partition).is_none() {
            let at = self.slots.add(topic.clone(), partition.partition, offset);
            self.slots.get_mut(at).topic_id = Some(partition.topic_id);
        }
        self.wake();
    }

    /// Stops reading these partitions.
    pub fn remove<T: AsRef<str>>(
        &mut self,
        partitions: impl IntoIterator<Item = (T, PartitionIndex)>,
    ) {
        for (topic, partition) in partitions {
            if let Some(at) = self.slots.find(topic.as_ref(), partition) {
                let reader = self.slots.remove(at);
                self.outdated.extend(reader);
            }
        }
    }

    /// Reads all current partitions of the topic, and no others, from now on. Partitions that are
    /// added to the topic later are not read.
    pub async fn assign_topic(
        &mut self,
        topic: &str,
        position: Position,
    ) -> Result<(), ConsumeError> {
        let known = self.cluster.topic(topic, self.cluster.deadline()).await?;
        let known = known.ok_or_else(|| ConsumeError::UnknownTopic { topic: topic.into() })?;
        let partitions = 0..known.partition_count();
        self.assign(partitions.map(|partition| (&*known.name, partition, position))).await
    }

    /// The assigned partitions, sorted.
    pub fn assignment(&self) -> Vec<(Arc<str>, PartitionIndex)> {
        let named = self.slots.iter().map(|slot| (slot.topic.clone(), slot.partition));
        let mut assignment: Vec<_> = named.collect();
        assignment.sort();
        assignment
    }

    /// Moves the position in an assigned partition.
    pub async fn seek(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        position: Position,
    ) -> Result<(), ConsumeError> {
        let at = self.slot(topic, partition)?;
        let offsets = self.resolve(&[(topic.into(), partition, position)]).await?;
        let slot = self.slots.get_mut(at);
        slot.position = offsets[0];
        slot.position_of = None;
        slot.reset = None;
        self.stop_reading(at);
        self.wake();
        Ok(())
    }

    /// Returns no records of this partition until [`Consumer::resume`]. The position stays.
    pub fn pause(&mut self, topic: &str, partition: PartitionIndex) -> Result<(), ConsumeError> {
        let at = self.slot(topic, partition)?;
        if !std::mem::replace(&mut self.slots.get_mut(at).paused, true) {
            self.stop_reading(at);
        }
        Ok(())
    }

    /// Ends a [`Consumer::pause`].
    pub fn resume(&mut self, topic: &str, partition: PartitionIndex) -> Result<(), ConsumeError> {
        let at = self.slot(topic, partition)?;
        self.slots.get_mut(at).paused = false;
        Ok(())
    }

    /// Returns the next records, at most `poll_records_max`. Waits up to `max_wait` for the first
    /// one; returns an empty list if none came. Dropping the future loses no records.
    ///
    /// # Errors
    /// Poll again after a retriable error, such as [`ConsumeError::Unreachable`].
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<ConsumedRecord>, ConsumeError> {
        self.poll_up_to(self.config.poll_records_max, max_wait).await
    }

    pub(crate) async fn poll_up_to(
        &mut self,
        count: usize,
        max_wait: Duration,
    ) -> Result<Vec<ConsumedRecord>, ConsumeError> {
        let take = |ahead: &mut ReadAhead, slots: &mut Slots| ahead.record(slots);
        self.gather(count, Instant::now() + max_wait, take).await
    }

    /// Like [`Consumer::poll`], but returns whole batches as the broker stores them, at most
    /// `poll_records_max`, without decoding their records. The position moves past whole batches.
    pub async fn poll_batches(
        &mut self,
        max_wait: Duration,
    ) -> Result<Vec<ConsumedBatch>, ConsumeError> {
        let take = |ahead: &mut ReadAhead, slots: &mut Slots| ahead.batch(slots);
        self.gather(self.config.poll_records_max, Instant::now() + max_wait, take).await
    }

    /// Waits for the next record, without a time limit. Dropping the future loses no records.
    pub async fn next(&mut self) -> Result<ConsumedRecord, ConsumeError> {
        loop {
            if let Some(record) = self.ahead.record(&mut self.slots) {
                return record;
            }
            self.progress(None).await?;
        }
    }

    /// An endless stream of records. After an error the stream continues: the next item is another
    /// attempt.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ConsumedRecord, ConsumeError>> + '_ {
        futures_util::stream::unfold(self, |consumer| async move {
            Some((consumer.next().await, consumer))
        })
    }

    /// Offset of the next record to return; `None` if the partition is not assigned.
    pub fn position(&self, topic: &str, partition: PartitionIndex) -> Option<Offset> {
        Some(self.slots.get(self.slots.find(topic, partition)?).position)
    }

    /// Records between the position and the end of the partition, as far as this consumer knows it.
    /// Sends no request. `None` before the first answer of a broker, and if the partition is not
    /// assigned.
    pub fn lag(&self, topic: &str, partition: PartitionIndex) -> Option<u64> {
        let slot = self.slots.get(self.slots.find(topic, partition)?);
        Some(slot.high_watermark?.saturating_sub(slot.position))
    }

    /// Fetches the end of every assigned partition from the brokers: its high watermark, or with
    /// `ReadCommitted` the first offset of its oldest open transaction.
    pub async fn end_offsets(
        &self,
    ) -> Result<Vec<(Arc<str>, PartitionIndex, Offset)>, ConsumeError> {
        let partitions = self.assignment();
        let latest = |(topic, partition): &(Arc<str>, PartitionIndex)| {
            (topic.clone(), *partition, Position::Latest)
        };
        let questions: Vec<_> = partitions.iter().map(latest).collect();
        let ends = self.resolve(&questions).await?;
        let named = partitions.into_iter().zip(ends);
        Ok(named.map(|((topic, partition), end)| (topic, partition, end)).collect())
    }

    /// Takes the items that are available; waits for the first one until `deadline`.
    async fn gather<T>(
        &mut self,
        count: usize,
        deadline: Instant,
        mut take: impl FnMut(&mut ReadAhead, &mut Slots) -> Option<Result<T, ConsumeError>>,
    ) -> Result<Vec<T>, ConsumeError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        // A partition without a reader must not wait for a poll that has time to spare, or for the others to run dry.
        if self.not_before.is_none_or(|at| at <= Instant::now()) && self.needs_attach() {
            self.attach().now_or_never().transpose()?;
        }
        let mut taken = Vec::new();
        loop {
            while taken.len() < count.max(1) {
                let failure = match take(&mut self.ahead, &mut self.slots) {
                    Some(Ok(item)) => {
                        taken.push(item);
                        continue;
                    }
                    Some(Err(error)) => Some(error),
                    None => match self.events.try_recv() {
                        Ok((session, event)) => match self.on_event(session, event) {
                            Ok(()) => continue,
                            Err(error) => Some(error),
                        },
                        Err(_) => None,
                    },
                };
                match failure {
                    Some(error) if taken.is_empty() => return Err(error),
                    Some(error) => self.failure = Some(error),
                    None => {}
                }
                break;
            }
            if !taken.is_empty() {
                return Ok(taken);
            }
            if Instant::now() >= deadline {
                // A loop of polls that never wait would starve the readers on its thread.
                tokio::task::coop::consume_budget().await;
                return Ok(taken);
            }
            self.progress(Some(deadline)).await?;
        }
    }

    /// Waits for one event, at most until `deadline`, and finds readers for partitions that have
    /// none. Dropping the future loses nothing.
    async fn progress(&mut self, deadline: Option<Instant>) -> Result<(), ConsumeError> {
        if self.slots.is_empty() {
            return Err(ConsumeError::NothingAssigned);
        }
        self.check_outage()?;
        let now = Instant::now();
        let far = now + Duration::from_hours(1);
        let deadline = deadline.unwrap_or(far);
        let mut wake_at = deadline;
        if self.needs_attach() {
            match self.not_before.filter(|at| *at > now) {
                Some(at) => wake_at = wake_at.min(at),
                None => match timeout_at(deadline, self.attach()).await {
                    Ok(attached) => attached?,
                    Err(_elapsed) => return Ok(()),
                },
            }
            wake_at = match self.not_before.filter(|at| *at > now) {
                Some(at) => at.min(wake_at),
                // The positions were reset just now: start their readers with the next attempt.
                None if self.needs_attach() => return Ok(()),
                None => wake_at,
            };
        }
        tokio::select! {
            event = self.events.recv() => {
                let (session, event) = event.expect("the consumer holds a sender itself");
                self.on_event(session, event)
            }
            () = sleep_until(wake_at) => Ok(()),
        }
    }

    pub(crate) fn check_outage(&mut self) -> Result<(), ConsumeError> {
        let period = self.cluster.config().request_timeout;
        self.cluster.outage.check(period, &mut self.outage_reported_at)
    }

    fn slot(&self, topic: &str, partition: PartitionIndex) -> Result<usize, ConsumeError> {
        let not_assigned = || ConsumeError::NotAssigned { topic: topic.into(), partition };
        self.slots.find(topic, partition).ok_or_else(not_assigned)
    }

    /// Ends the pause after a failure, and forgets what was asked about the former partitions and positions.
    fn wake(&mut self) {
        self.lookups = Lookups::default();
        self.backoff.reset();
        self.not_before = None;
    }

    /// Looks up the offsets of these positions.
    async fn resolve(
        &self,
        wanted: &[(Arc<str>, PartitionIndex, Position)],
    ) -> Result<Vec<Offset>, ConsumeError> {
        let mut questions = Vec::new();
        for (topic, partition, position) in wanted {
            let spec = match position {
                Position::Offset(_) => continue,
                Position::Earliest => OffsetSpec::Earliest,
                Position::Latest => OffsetSpec::Latest,
                Position::Timestamp(timestamp_ms) => OffsetSpec::Timestamp(*timestamp_ms),
            };
            questions.push((topic.clone(), *partition, spec));
        }
        let deadline = self.cluster.deadline();
        let asked =
            partitions::list_offsets(&self.cluster, &questions, self.config.isolation, deadline)
                .await;
        let mut answers = asked.map_err(to_consume_error)?.into_iter();
        let mut offsets = Vec::with_capacity(wanted.len());
        for (_, _, position) in wanted {
            offsets.push(if let Position::Offset(offset) = position {
                *offset
            } else {
                let answer = answers.next().expect("one answer for each question");
                answer.map_err(to_consume_error)?.offset
            });
        }
        Ok(offsets)
    }
}

pub(crate) fn to_consume_error(error: AdminError) -> ConsumeError {
    match error {
        AdminError::UnknownTopic { topic } => ConsumeError::UnknownTopic { topic },
        AdminError::UnknownPartition { topic, partition, partitions } => {
            ConsumeError::UnknownPartition { topic, partition, partitions }
        }
        AdminError::NoLeader { topic, partition } => ConsumeError::NoLeader { topic, partition },
        AdminError::Request(error) => ConsumeError::Request(error),
    }
}
