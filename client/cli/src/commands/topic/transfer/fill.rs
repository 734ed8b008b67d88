//! Writes the records of a source topic to a new topic, exactly once even across interruptions.
//!
//! Each partition preserves its records' order, timestamps, keys and headers. Progress is
//! checkpointed as the offsets of a temporary group. For each partition, the checkpoint holds the
//! next source offset, the corresponding end offset of the target log, the timestamp of the
//! topic's oldest record, and how many offsets the source has deleted unread. Records past that end
//! offset were written just before the interruption, so the next run compares them instead of
//! resending them.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use tidemark_client::{
    Admin, Client, ConsumerConfig, ErrorCode, Isolation, NewTopic, OffsetSpec, Position,
    ProduceError, Producer, ProducerConfig, ProducerRecord, TopicChanges,
};
use tidemark_protocol::{
    Compression, Offset, PartitionIndex, TimestampMs, TopicId, TopicPartition,
    batch::{Record, RecordHeader},
    messages::{OffsetToCommit, SettingValue, TopicMetadata, TopicSettings},
    topic_settings::is_carried,
};

use super::{Portion, defaults::override_inherited};
use crate::{
    commands::produce,
    exit::{CliError, Exit},
    format::{output, quantity},
    session,
};

/// Progress is committed after this many bytes or this time. What comes after it must fit into
/// memory as checksums.
const SAVE_BYTES: u64 = 128 << 20;
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Requests of a run that was killed may still reach the broker. Its logs count as final when they
/// have not grown for so long.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// The coordinator of a group hears of a new topic a moment after its creation.
const NOTICE_TIME: Duration = Duration::from_secs(10);
const NOTICE_INTERVAL: Duration = Duration::from_millis(20);
const POLL_WAIT: Duration = Duration::from_millis(500);
const BATCH_BYTES: usize = 512 << 10;
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(2);
/// A topic keeps everything while it is filled.
const UNLIMITED: [&str; 2] = ["retention_ms", "retention_bytes"];
/// Beginnings of settings that would delete or refuse records, or change their times meanwhile.
const POSTPONED: [&str; 6] =
    ["retention", "cleanup_policy", "message_timestamp", "key_schema", "value_schema", "confluent"];
/// Precedes [`Partition::lost`] in a checkpoint.
const LOST: &str = "lost=";
/// Precede the end of a partition's range, and [`Bounds::before_ms`].
const UNTIL: &str = "until=";
const BEFORE: &str = "before=";

/// What to fill.
#[derive(Clone, Debug)]
pub(in crate::commands::topic) struct Plan {
    pub(in crate::commands::topic) topic: String,
    /// Names the origin, so that no other run goes on with this one.
    pub(in crate::commands::topic) origin: String,
    /// For each partition its first offset, and the offset after its last one.
    pub(in crate::commands::topic) partitions: Vec<(Offset, Offset)>,
    /// Settings of the origin that differ from the built-in defaults.
    pub(in crate::commands::topic) settings: TopicSettings,
    /// Settings that the user wants instead.
    pub(in crate::commands::topic) chosen: TopicSettings,
    pub(in crate::commands::topic) replication_factor: Option<u16>,
    /// `None`: all of the origin is wanted, so a later run also takes what it has gained.
    pub(in crate::commands::topic) bounds: Option<Bounds>,
}

/// The bounds of a partial copy. With bounds, the ends of the partitions stay those of the first
/// run too, whatever time has passed.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands::topic) struct Bounds {
    pub(in crate::commands::topic) before_ms: Option<TimestampMs>,
}

impl Plan {
    fn bounds_in_words(&self, partition: PartitionIndex) -> String {
        self.bounds.map_or_default(|Bounds { before_ms }| {
            let before = before_ms.map_or_default(|ms| format!(" {BEFORE}{ms}"));
            format!(" {UNTIL}{}{before}", self.partitions[partition as usize].1)
        })
    }
}

fn labelled<'a, T: std::str::FromStr>(
    mut words: impl Iterator<Item = &'a str>,
    label: &str,
) -> Option<T> {
    words.find_map(|word| word.strip_prefix(label)?.parse().ok())
}

/// A topic that is being filled.
#[derive(Debug)]
pub(in crate::commands::topic) struct Filler {
    client: Client,
    admin: Admin,
    plan: Plan,
    /// [`TopicId::ZERO`] until the topic exists.
    id: TopicId,
    group: String,
    /// Started with the first batch, and again if a record needs another compression.
    producer: Option<(Producer, Compression)>,
    /// The size at which a batch is sent, before compression.
    batch_bytes: usize,
    topic: Arc<str>,
    partitions: Vec<Partition>,
    is_new: bool,
    saved: Instant,
    unsaved_bytes: u64,
    /// The oldest timestamp among the records of all runs. The topic's retention might delete such
    /// records at once.
    oldest_ms: Option<TimestampMs>,
    pub(in crate::commands::topic) records: u64,
    pub(in crate::commands::topic) bytes: u64,
}

#[derive(Debug, Default)]
struct Partition {
    /// The next offset of the origin.
    next: Offset,
    /// The end of the log once everything sent is written.
    end: Offset,
    /// How many offsets the origin has deleted before any run could read them.
    lost: u64,
    /// Checksums of the records that an earlier run wrote after it last committed its progress.
    tail: VecDeque<u64>,
}

impl Filler {
    /// Checks that the topic can be created, or finds out how far an earlier run has come. Changes nothing:
    /// call [`Self::begin`] next.
    pub(in crate::commands::topic) async fn prepare(
        client: &Client,
        mut plan: Plan,
    ) -> Result<Self, CliError> {
        plan.settings.retain(|name, _| is_carried(name));
        client.check_advertised().await?;
        let admin = client.admin();
        let known = admin.newest_metadata(Some(vec![plan.topic.clone()])).await?.topics.pop();
        let is_new = known.is_none();
        let id = known.as_ref().map_or(TopicId::ZERO, |known| known.id);
        let first =
            |(from, _): &(Offset, Offset)| Partition { next: *from, ..Partition::default() };
        let mut filler = Self {
            client: client.clone(),
            admin,
            id,
            group: format!("topic-fill.{}", plan.topic),
            producer: None,
            batch_bytes: BATCH_BYTES,
            topic: plan.topic.as_str().into(),
            partitions: plan.partitions.iter().map(first).collect(),
            is_new,
            saved: Instant::now(),
            unsaved_bytes: 0,
            oldest_ms: None,
            records: 0,
            bytes: 0,
            plan,
        };
        if let Some(known) = known {
            filler.resume(&known).await?;
        } else {
            let mut topic = new_topic(&filler.plan);
            // Check the postponed settings now. They would otherwise be refused only after the last
            // record.
            let chosen = &filler.plan.chosen;
            topic.settings.retain(|name, _| !chosen.keys().any(|it| is_same(it, name)));
            topic.settings.extend(chosen.clone());
            topic.validate_only = true;
            filler.admin.create_topic(topic).await?;
        }
        Ok(filler)
    }

    /// Creates the topic, unless an earlier run has.
    pub(in crate::commands::topic) async fn begin(&mut self) -> Result<(), CliError> {
        if self.id == TopicId::ZERO {
            self.id = self.admin.create_topic(new_topic(&self.plan)).await?.id;
        }
        if self.is_new {
            self.save().await?;
        }
        override_inherited(&self.admin, &mut self.plan).await?;
        let settings = self.admin.describe_topic(&self.plan.topic).await?.settings;
        if let Some(limit) = number(&settings, "max_batch_bytes") {
            // Half of the limit leaves room for what compression can add.
            self.batch_bytes = usize::try_from(limit / 2).unwrap_or(usize::MAX).min(BATCH_BYTES);
        }
        Ok(())
    }

    pub(in crate::commands::topic) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Whether an earlier run has filled a part.
    pub(in crate::commands::topic) fn is_resumed(&self) -> bool {
        !self.is_new
    }

    /// For each partition the offset of the origin to go on at.
    pub(in crate::commands::topic) fn positions(&self) -> impl Iterator<Item = Offset> {
        self.partitions.iter().map(|partition| partition.next)
    }

    /// Goes on after offsets that the origin no longer has.
    pub(in crate::commands::topic) fn skip(
        &mut self,
        partition: PartitionIndex,
        offsets: Range<Offset>,
    ) {
        let partition = &mut self.partitions[partition as usize];
        partition.lost += offsets.end.saturating_sub(offsets.start);
        partition.next = partition.next.max(offsets.end);
    }

    /// What all runs have skipped, in words.
    pub(in crate::commands::topic) fn losses(&self) -> Vec<String> {
        let partitions = self.partitions.iter().enumerate().filter(|(_, it)| it.lost > 0);
        let describe = |(index, partition): (usize, &Partition)| {
            let records = quantity::counted(partition.lost, "record");
            format!("partition {index} lacks up to {records}, deleted before they could be read")
        };
        partitions.map(describe).collect()
    }

    /// Finds out what an earlier run has written.
    async fn resume(&mut self, known: &TopicMetadata) -> Result<(), CliError> {
        let topic = &self.plan.topic;
        let count = self.partitions.len();
        let taken = || {
            CliError::new(
                Exit::Conflict,
                format!("topic `{topic}` already exists and is not an unfinished copy of this source"),
            )
            .with_hint("a finished copy cannot be updated; choose another name, delete that topic first, or use `tidemark topic copy --append`")
        };
        if known.partitions.len() != count {
            return Err(taken());
        }
        let committed = match self.admin.fetch_offsets(&self.group, None).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => Vec::new(),
            committed => committed?,
        };
        let mut found = 0;
        for one in committed.into_iter().filter(|it| it.partition.topic_id == known.id) {
            let Ok(Some(progress)) = one.outcome else { continue };
            let numbers = progress.metadata.strip_prefix(&self.plan.origin).ok_or_else(taken)?;
            let mut numbers = numbers.split_whitespace();
            let end = numbers.next().and_then(|end| end.parse().ok()).ok_or_else(taken)?;
            let lost = labelled(numbers.clone(), LOST);
            let until = labelled(numbers.clone(), UNTIL);
            let before_ms = labelled(numbers.clone(), BEFORE);
            let oldest_ms = numbers.next().and_then(|oldest_ms| oldest_ms.parse().ok());
            self.oldest_ms = self.oldest_ms.into_iter().chain(oldest_ms).min();
            let partition = self.partitions.get_mut(one.partition.partition as usize);
            let partition = partition.ok_or_else(taken)?;
            (partition.next, partition.end) = (progress.offset, end);
            partition.lost = lost.unwrap_or(0);
            if let Some(until) = until {
                self.plan.partitions[one.partition.partition as usize].1 = until;
                self.plan.bounds = Some(Bounds { before_ms });
            }
            found += 1;
        }
        if found == 0 && self.ends().await?.iter().all(|end| *end == 0) && is_untouched(known) {
            // An earlier run has created the topic and done no more.
            self.is_new = true;
            return Ok(());
        }
        if found != count {
            return Err(taken());
        }
        self.read_tails().await
    }

    /// Reads what was written after the progress was last committed.
    async fn read_tails(&mut self) -> Result<(), CliError> {
        let mut ends = self.ends().await?;
        loop {
            tokio::time::sleep(SETTLE_TIME).await;
            let again = self.ends().await?;
            if std::mem::replace(&mut ends, again.clone()) == again {
                break;
            }
        }
        let mut consumer = self.client.consumer(ConsumerConfig {
            isolation: Isolation::ReadUncommitted,
            ..ConsumerConfig::default()
        });
        let tails = (0..).zip(self.partitions.iter().zip(&ends));
        let tails = tails.filter(|(_, (partition, end))| partition.end < **end);
        let tails: Vec<(PartitionIndex, Offset)> =
            tails.map(|(index, (partition, _))| (index, partition.end)).collect();
        if tails.is_empty() {
            return Ok(());
        }
        let positions =
            tails.iter().map(|(index, at)| (&*self.topic, *index, Position::Offset(*at)));
        consumer.assign(positions).await?;
        let is_read = |consumer: &tidemark_client::Consumer, index: PartitionIndex| {
            consumer.position(&self.topic, index) >= Some(ends[index as usize])
        };
        while !tails.iter().all(|(index, _)| is_read(&consumer, *index)) {
            for record in consumer.poll(POLL_WAIT).await? {
                let sum = checksum(
                    record.timestamp_ms,
                    record.key.as_ref(),
                    record.value.as_ref(),
                    &record.headers,
                );
                self.partitions[record.partition as usize].tail.push_back(sum);
            }
        }
        Ok(())
    }

    async fn ends(&self) -> Result<Vec<Offset>, CliError> {
        let partitions = (0..).take(self.partitions.len());
        let questions: Vec<_> =
            partitions.map(|index| (&*self.topic, index, OffsetSpec::Latest)).collect();
        let answers = self.admin.list_offsets(&questions).await?;
        answers.into_iter().map(|answer| Ok(answer?.offset)).collect()
    }

    /// Writes the records of a batch that are not there yet.
    pub(in crate::commands::topic) async fn add(
        &mut self,
        portion: &Portion,
    ) -> Result<(), CliError> {
        self.add_where(portion, |_| true).await
    }

    /// Like [`Self::add`], for some of its records. Each run has to choose the same ones.
    pub(in crate::commands::topic) async fn add_where(
        &mut self,
        portion: &Portion,
        is_chosen: impl Fn(&Record) -> bool,
    ) -> Result<(), CliError> {
        let damaged = |error| portion.damaged(&error);
        let compression = portion.batch.header.compression();
        let index = portion.partition;
        let first = portion.from.max(self.partitions[index as usize].next);
        for record in portion.batch.iter_records().map_err(damaged)? {
            let record = record.map_err(damaged)?;
            if record.offset < first || !is_chosen(&record) {
                continue;
            }
            self.oldest_ms = self.oldest_ms.into_iter().chain([record.timestamp_ms]).min();
            let partition = &mut self.partitions[index as usize];
            partition.end += 1;
            if let Some(written) = partition.tail.pop_front() {
                let Record { timestamp_ms, key, value, headers, .. } = &record;
                if written != checksum(*timestamp_ms, key.as_ref(), value.as_ref(), headers) {
                    let message = format!(
                        "{}/{index} has records that are not from this source",
                        self.plan.topic
                    );
                    return Err(CliError::new(Exit::Conflict, message)
                        .with_hint("delete the topic and start over"));
                }
                continue;
            }
            self.send(record, index, compression).await?;
        }
        let partition = &mut self.partitions[index as usize];
        partition.next = partition.next.max(portion.batch.header.next_offset());
        if self.unsaved_bytes >= SAVE_BYTES || self.saved.elapsed() >= SAVE_INTERVAL {
            self.save().await?;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        record: Record,
        partition: PartitionIndex,
        compression: Compression,
    ) -> Result<(), CliError> {
        let bytes = [&record.key, &record.value].into_iter().flatten().map(|it| it.len() as u64);
        let bytes: u64 = bytes.sum();
        self.records += 1;
        self.bytes += bytes;
        self.unsaved_bytes += bytes;
        let record = ProducerRecord {
            partition: Some(partition),
            timestamp_ms: Some(record.timestamp_ms),
            key: record.key,
            value: record.value,
            headers: record.headers,
            ..ProducerRecord::to(self.topic.clone())
        };
        // A change waits for all deliveries, so small records make do with any compression.
        let is_large = bytes > self.batch_bytes as u64;
        let is_unfit = |(_, used): &mut (Producer, Compression)| {
            *used != compression && (*used == Compression::None || is_large)
        };
        if let Some((previous, _)) = self.producer.take_if(is_unfit) {
            previous.flush().await?;
        }
        let (producer, _) = self.producer.get_or_insert_with(|| {
            let config = ProducerConfig {
                compression,
                batch_bytes: self.batch_bytes,
                delivery_timeout: DELIVERY_TIMEOUT,
                ..ProducerConfig::default()
            };
            (self.client.producer(config), compression)
        });
        // The flush in `save` reports failures of deliveries.
        match producer.try_send(record) {
            Ok(_delivery) => {}
            Err(refused) if matches!(refused.error, ProduceError::WouldBlock) => {
                drop(producer.send(*refused.record).await?);
            }
            Err(refused) => return Err(refused.error.into()),
        }
        Ok(())
    }

    /// Waits until everything sent is written, and commits the progress.
    pub(in crate::commands::topic) async fn save(&mut self) -> Result<(), CliError> {
        if let Some((producer, _)) = &self.producer {
            producer.flush().await?;
        }
        let oldest_ms = self.oldest_ms.map_or(String::new(), |oldest_ms| oldest_ms.to_string());
        let offsets = (0..).zip(&self.partitions).map(|(partition, progress)| OffsetToCommit {
            partition: TopicPartition { topic_id: self.id, partition },
            offset: progress.next,
            leader_epoch: None,
            metadata: format!(
                "{} {} {oldest_ms} {LOST}{}{}",
                self.plan.origin,
                progress.end,
                progress.lost,
                self.plan.bounds_in_words(partition)
            ),
        });
        let offsets: Vec<OffsetToCommit> = offsets.collect();
        let deadline = Instant::now() + NOTICE_TIME;
        loop {
            let outcomes = self.admin.commit_offsets(&self.group, offsets.clone()).await?;
            match outcomes.into_iter().find_map(Result::err) {
                None => break,
                Some(failure)
                    if failure.code == ErrorCode::UnknownTopicOrPartition
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(NOTICE_INTERVAL).await;
                }
                Some(failure) => {
                    return Err(CliError::from_failure(&failure).context("saving progress"));
                }
            }
        }
        (self.saved, self.unsaved_bytes) = (Instant::now(), 0);
        Ok(())
    }

    /// Gives the topic the settings that had to wait, and forgets the progress.
    pub(in crate::commands::topic) async fn finish(&mut self) -> Result<(), CliError> {
        self.save().await?;
        let described = self.admin.describe_topic(&self.plan.topic).await?;
        let mut set = self.plan.settings.clone();
        let chosen = &self.plan.chosen;
        set.retain(|name, _| is_postponed(name) && !chosen.keys().any(|it| is_same(it, name)));
        set.extend(chosen.clone());
        let mut unset: Vec<String> = UNLIMITED.map(str::to_owned).into();
        unset.retain(|name| !set.keys().any(|it| is_same(it, name)));
        // What the topic would have with these settings. The broker resolves units and Kafka's names.
        let preview = TopicChanges { set: set.clone(), unset: unset.clone(), validate_only: true };
        let mut resolved = self.admin.alter_topic(&self.plan.topic, preview).await?.settings;
        let mut settings = described.settings;
        for it in &mut settings {
            it.value = resolved.remove(&it.name).unwrap_or_else(|| it.default.clone());
        }
        let exceeded = [self.exceeded_age(&settings), self.exceeded_size(&settings).await?];
        for (name, excess) in UNLIMITED.into_iter().zip(exceeded) {
            let Some(excess) = excess else { continue };
            let topic = &self.plan.topic;
            set.retain(|it, _| !is_same(it, name));
            unset.retain(|it| it != name);
            output::note(format_args!(
                "note: {excess}, so {topic} has unlimited retention\n  hint: `tidemark topic alter \
                 {topic} --set {name}=…` deletes them"
            ));
        }
        let changes = TopicChanges { set, unset, validate_only: false };
        self.admin.alter_topic(&self.plan.topic, changes).await?;
        Ok(self.admin.delete_group(&self.group).await?)
    }

    /// Returns a message if the `retention_ms` of these settings would delete records.
    fn exceeded_age(&self, settings: &[SettingValue]) -> Option<String> {
        let retention = produce::retention(settings)?;
        let age_ms = u128::try_from(session::now_ms().saturating_sub(self.oldest_ms?)).ok()?;
        let limit = quantity::period(retention);
        (age_ms > retention.as_millis())
            .then(|| format!("a retention of {limit} would delete some records"))
    }

    /// Like [`Self::exceeded_age`], for `retention_bytes`. A copy can be larger than its source,
    /// because it has other batches and segments.
    async fn exceeded_size(&self, settings: &[SettingValue]) -> Result<Option<String>, CliError> {
        let deletes = |setting: &SettingValue| {
            setting.name == "cleanup_policy" && setting.value.contains("delete")
        };
        let limit = number(settings, "retention_bytes").filter(|_| settings.iter().any(deletes));
        let Some(limit) = limit else { return Ok(None) };
        let indexes = (0..).take(self.partitions.len());
        let partitions: Vec<_> = indexes.map(|index| (&*self.topic, index)).collect();
        for log in self.admin.describe_replicas(&partitions).await? {
            let log = log?;
            if log.size_bytes + log.offloaded_bytes.unwrap_or(0) > limit {
                let limit = quantity::bytes(limit);
                return Ok(Some(format!("a retention of {limit} would delete some records")));
            }
        }
        Ok(None)
    }
}

fn number(settings: &[SettingValue], name: &str) -> Option<u64> {
    settings.iter().find(|it| it.name == name)?.value.parse().ok()
}

/// Whether the topic has the settings that [`new_topic`] gives it.
fn is_untouched(topic: &TopicMetadata) -> bool {
    UNLIMITED.iter().all(|name| topic.settings.get(*name).is_some_and(|it| it == "unlimited"))
}

fn new_topic(plan: &Plan) -> NewTopic {
    let mut settings = plan.settings.clone();
    settings.extend(plan.chosen.clone());
    settings.retain(|name, _| !is_postponed(name));
    for name in UNLIMITED {
        settings.insert(name.to_owned(), "unlimited".to_owned());
    }
    let mut topic = NewTopic::new(&plan.topic);
    topic.partitions = Some(u32::try_from(plan.partitions.len()).unwrap_or(u32::MAX));
    topic.replication_factor = plan.replication_factor;
    topic.settings = settings;
    topic
}

/// Whether two names mean one setting. Kafka's have dots.
fn is_same(one: &str, other: &str) -> bool {
    one.replace('.', "_") == other.replace('.', "_")
}

pub(super) fn is_postponed(setting: &str) -> bool {
    let setting = setting.replace('.', "_");
    POSTPONED.iter().any(|beginning| setting.starts_with(beginning))
}

fn checksum(
    timestamp_ms: TimestampMs,
    key: Option<&bytes::Bytes>,
    value: Option<&bytes::Bytes>,
    headers: &[RecordHeader],
) -> u64 {
    let mut hasher = DefaultHasher::new();
    (timestamp_ms, key, value).hash(&mut hasher);
    for header in headers {
        (&header.key, &header.value).hash(&mut hasher);
    }
    hasher.finish()
}
