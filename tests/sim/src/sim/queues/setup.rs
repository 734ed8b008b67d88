//! The topics and groups of a run, and its producer.

use std::collections::BTreeMap;

use tidemark_controller::Command;
use tidemark_protocol::{
    ErrorCode, Offset,
    batch::{BatchBuilder, Compression, RecordHeader},
    messages::{
        CoordinatorKind, EndTransactionRequest, FindCoordinatorRequest, ProducerIdentity,
        QueueHeartbeatRequest, QueueSettingsRequest,
    },
    queue::{ACCEPTS_DEAD_LETTERS, DELIVER_AT_HEADER, setting},
};

use super::history::History;
use crate::sim::{
    heal::RunError,
    mirroring::{
        calls::{Called, NamedPartition, TIMEOUT_MS, at_coordinator, init, not_yet, submit},
        pair::{Pair, Side},
    },
    shape::TopicShape,
    world::EPOCH_MS,
};

pub(super) const JOBS: &str = "jobs";
pub(super) const KEYED: &str = "keyed";
pub(super) const TRIMMED: &str = "trimmed";
pub(super) const COMPACTED: &str = "compacted";
pub(super) const DEAD_LETTERS: &str = "dead";

/// This group reads transactions, honours delays, and is sometimes reset.
pub(super) const PLAIN: &str = "plain";
pub(super) const ORDERED: &str = "ordered";
/// This group's records are trimmed or compacted while it works on them.
pub(super) const LOSSY: &str = "lossy";
/// Each partition with the group that reads it.
pub(super) const QUEUES: [(&str, NamedPartition<'static>); 5] = [
    (PLAIN, (JOBS, 0)),
    (PLAIN, TRANSACTIONAL),
    (ORDERED, (KEYED, 0)),
    (LOSSY, (TRIMMED, 0)),
    (LOSSY, (COMPACTED, 0)),
];
const TRANSACTIONAL: NamedPartition<'static> = (JOBS, 1);
const TRANSACTIONAL_ID: &str = "payments";

pub(super) const DELIVERY_LIMIT: u16 = 4;
pub(super) const LOCK_MS: u64 = 1_500;
pub(super) const LOCKS_MAX: u64 = 24;
pub(super) const BACKOFF_MS: u64 = 150;

pub(super) fn create(pair: &mut Pair, parks: bool, keeps: bool) -> Result<(), RunError> {
    for name in [JOBS, KEYED, TRIMMED, COMPACTED, DEAD_LETTERS] {
        create_topic(pair, name)?;
    }
    for kind in [CoordinatorKind::Group, CoordinatorKind::Transaction] {
        // The first request creates the internal topic.
        let request =
            FindCoordinatorRequest { kind, key: PLAIN.to_owned(), timeout_ms: TIMEOUT_MS };
        pair.retry(("L3", "a coordinator"), |pair| pair.call(1, &request, &[]))?;
    }
    let on_dead = if parks { "block" } else { "continue" };
    let letters = (setting::DEAD_LETTER_TOPIC, if keeps { "" } else { DEAD_LETTERS });
    configure(pair, PLAIN, &[(setting::DELAY_HEADER, "true"), letters])?;
    configure(pair, ORDERED, &[(setting::ORDER, "key"), (setting::ON_DEAD, on_dead)])?;
    configure(pair, LOSSY, &[])?;
    for (group, target) in QUEUES {
        let request = QueueHeartbeatRequest::new(group.to_owned(), vec![target.0.to_owned()]);
        pair.retry(("L13", "the start of a group"), |pair| {
            drop(at_coordinator(pair, Side::East, |pair, node| pair.call_slow_at(node, &request))?);
            Ok(super::audit::describe(pair, group, target)?.map(drop))
        })?;
    }
    Ok(())
}

pub(super) fn create_topic(pair: &mut Pair, name: &str) -> Result<(), RunError> {
    let shape = TopicShape {
        name: name.to_owned(),
        partitions: if name == JOBS { 2 } else { 1 },
        replication_factor: 3,
        min_insync_replicas: 2,
        durable: true,
        max_bytes: TopicShape::SMALL_BYTES,
        segment_ms: pair.core.draw(300, 3_000),
        retention_ms: None,
        retention_bytes: None,
        delete_retention_ms: (name == COMPACTED).then_some(600_001),
        local_retention: None,
    };
    let mut command = shape.command(&mut pair.core);
    if name == DEAD_LETTERS {
        command.settings.insert(ACCEPTS_DEAD_LETTERS.to_owned(), "true".to_owned());
    }
    submit(pair, &Command::CreateTopic(command), ErrorCode::TopicExists)
}

/// Configures a group, and returns when every broker has the settings.
fn configure(pair: &mut Pair, group: &str, own: &[(&str, &str)]) -> Result<(), RunError> {
    let common = [
        (setting::DELIVERY_LIMIT, DELIVERY_LIMIT.to_string()),
        (setting::LOCK_DURATION, LOCK_MS.to_string()),
        (setting::LOCKS_MAX, LOCKS_MAX.to_string()),
        (setting::BACKOFF, BACKOFF_MS.to_string()),
        (setting::DEAD_LETTER_TOPIC, DEAD_LETTERS.to_owned()),
        (setting::DEAD_LETTER_COPIES, "true".to_owned()),
    ];
    let all =
        common.into_iter().chain(own.iter().map(|(name, value)| (*name, (*value).to_owned())));
    let changes = all.map(|(name, value)| (name.to_owned(), Some(value))).collect();
    let request = QueueSettingsRequest::new(group.to_owned(), changes, TIMEOUT_MS);
    for node in Side::East.nodes() {
        pair.retry(("L13", "the settings of a group"), |pair| pair.call_slow_at(node, &request))?;
    }
    Ok(())
}

/// The number of the transaction that wrote a value.
pub(super) fn transaction_of(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.split_once(" in ")?.1.parse().ok()
}

#[derive(Default)]
pub(super) struct Producer {
    written: u64,
    /// The offset after the last acknowledged record.
    pub(super) ends: BTreeMap<NamedPartition<'static>, Offset>,
    transactions: u64,
    /// The producer of the open transaction, and its next sequence number.
    open: Option<(ProducerIdentity, i32)>,
}

impl Producer {
    /// Writes a batch, or begins or ends a transaction. Its requests may fail.
    pub(super) fn step(&mut self, pair: &mut Pair, history: &mut History) -> Result<(), RunError> {
        let (_, target) = *pair.core.random.pick(&QUEUES);
        if target != TRANSACTIONAL {
            return self.write(pair, target, None).map(drop);
        }
        let Some((producer, sequence)) = self.open.take() else {
            // This also aborts a transaction that has failed.
            self.open = init(pair, Some(TRANSACTIONAL_ID))?.ok().map(|it| (it, 0));
            self.transactions += 1;
            return Ok(());
        };
        if sequence == 0 || pair.core.chance(600) {
            let count = self.write(pair, target, Some((producer, sequence)))?;
            self.open = count.ok().map(|count| (producer, sequence + count));
            return Ok(());
        }
        let (transactional_id, commit) = (TRANSACTIONAL_ID.to_owned(), pair.core.chance(700));
        history.commits.extend(commit.then_some(self.transactions));
        let request =
            EndTransactionRequest { transactional_id, producer, commit, timeout_ms: TIMEOUT_MS };
        let ended = at_coordinator(pair, Side::East, |pair, node| pair.call(node, &request, &[]))?;
        self.open = ended.ok().map(|ended| (ended.producer, 0));
        self.transactions += 1;
        Ok(())
    }

    /// Writes one batch with new values. Returns the number of its records.
    pub(super) fn write(
        &mut self,
        pair: &mut Pair,
        target: NamedPartition<'static>,
        author: Option<(ProducerIdentity, i32)>,
    ) -> Called<i32> {
        let compression = *pair.core.random.pick(&[Compression::None, Compression::Lz4]);
        let (mut builder, count) = (BatchBuilder::new(compression), pair.core.draw(1, 5));
        let mut origin = String::new();
        if let Some((producer, sequence)) = author {
            builder.set_producer(producer.producer_id, producer.epoch, sequence);
            builder.set_transactional();
            origin = format!(" in {}", self.transactions);
        }
        for _ in 0..count {
            self.written += 1;
            let (key, value) =
                (pair.core.draw(0, 7).to_string(), format!("{}{origin}", self.written));
            let now_ms = EPOCH_MS + pair.core.now_ms();
            let is_delayed = pair.are_faults_on && target.0 == JOBS && pair.core.chance(150);
            let due = is_delayed.then(|| RecordHeader {
                key: DELIVER_AT_HEADER.to_owned(),
                value: Some((now_ms + pair.core.draw(0, 6_000)).to_string().into()),
            });
            builder.push(
                now_ms.cast_signed(),
                Some(key.as_bytes()),
                Some(value.as_bytes()),
                due.as_slice(),
            );
        }
        let batch = builder.build().expect("small records are a batch");
        let written = pair.produce(Side::East, target, &batch, author.map(|_| TRANSACTIONAL_ID))?;
        let Ok(offset) = written else { return Ok(not_yet("the write has failed")) };
        self.ends.insert(target, offset + count);
        Ok(Ok(i32::try_from(count).expect("it is small")))
    }

    /// Aborts the open transaction.
    pub(super) fn close(pair: &mut Pair) -> Result<(), RunError> {
        pair.retry(("L9", "an abort"), |pair| init(pair, Some(TRANSACTIONAL_ID))).map(drop)
    }
}
