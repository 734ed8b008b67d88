//! The topics of the source, and what its applications and its administrator do to them.

use std::collections::BTreeMap;

use tidemark_controller::{Command, DeleteTopic};
use tidemark_protocol::{
    ErrorCode, Offset,
    batch::{BatchBuilder, Compression},
    messages::{
        CommitOffsetsRequest, CoordinatorKind, DeleteRecordsPartition, DeleteRecordsRequest,
        EndTransactionRequest, FindCoordinatorRequest, OffsetToCommit, ProducerIdentity,
    },
};

use super::{
    calls::{Called, NamedPartition, TIMEOUT_MS, at_coordinator, init, submit},
    pair::{Pair, Side},
};
use crate::sim::{
    core::{MS, SECOND},
    heal::RunError,
    shape::TopicShape,
    trace::Who,
    world::EPOCH_MS,
};

pub(super) const PLAIN: &str = "plain";
pub(super) const LEDGER: &str = "ledger";
pub(super) const KEYED: &str = "keyed";
pub(super) const TRIMMED: &str = "trimmed";
/// This topic loses committed records in unclean elections.
pub(super) const TRUNCATED: &str = "truncated";
pub(super) const REPLACED: &str = "replaced";
pub(super) const PARTITIONS: [NamedPartition<'static>; 8] = [
    (PLAIN, 0),
    (PLAIN, 1),
    (LEDGER, 0),
    (LEDGER, 1),
    (KEYED, 0),
    (TRIMMED, 0),
    (TRUNCATED, 0),
    (REPLACED, 0),
];
/// The group that reads the first partition of [`PLAIN`].
pub(super) const GROUP: &str = "billing";
/// The prefix of the values that are written directly to the copy.
pub(super) const LOCAL: &str = "local";
/// A producer with a sequential id, as Kafka and earlier releases assign them. It writes the first
/// batch of [`PLAIN`].
pub(super) const COUNTED_PRODUCER: ProducerIdentity = ProducerIdentity { producer_id: 0, epoch: 0 };
const TRANSACTIONAL_ID: &str = "payments";

/// The producer of a batch and its first sequence number, if the batch is idempotent.
pub(super) type Author = Option<(ProducerIdentity, i32)>;

#[derive(Default)]
pub(super) struct Workload {
    written: u64,
    /// The offset after the last acknowledged record.
    pub(super) ends: BTreeMap<NamedPartition<'static>, Offset>,
    /// The highest offset that [`GROUP`] has tried to commit.
    pub(super) committed: Offset,
    /// The producer of the open transaction, and its next sequence number in each partition.
    transaction: Option<(ProducerIdentity, [i32; 2])>,
}

impl Workload {
    pub(super) fn open(pair: &mut Pair) -> Result<Self, RunError> {
        for name in [PLAIN, LEDGER, KEYED, TRIMMED, TRUNCATED, REPLACED] {
            create(pair, name)?;
        }
        for kind in [CoordinatorKind::Group, CoordinatorKind::Transaction] {
            // The first request creates the internal topic.
            let request =
                FindCoordinatorRequest { kind, key: GROUP.to_owned(), timeout_ms: TIMEOUT_MS };
            pair.retry(("L3", "a coordinator"), |pair| pair.call(1, &request, &[]))?;
        }
        let mut workload = Self::default();
        let author = Some((COUNTED_PRODUCER, 0));
        let first = |pair: &mut Pair| workload.write(pair, Side::East, PARTITIONS[0], author);
        pair.retry(("L11", "the first record"), first)?;
        Ok(workload)
    }

    /// Writes one batch with new values. Returns its offset.
    pub(super) fn write(
        &mut self,
        pair: &mut Pair,
        side: Side,
        target: NamedPartition<'static>,
        author: Author,
    ) -> Called<Offset> {
        let compression = *pair.core.random.pick(&[Compression::None, Compression::Lz4]);
        let mut builder = BatchBuilder::new(compression);
        let is_transactional = author.is_some() && target.0 == LEDGER;
        if let Some((producer, sequence)) = author {
            builder.set_producer(producer.producer_id, producer.epoch, sequence);
        }
        if is_transactional {
            builder.set_transactional();
        }
        let count = if author.is_some() { 1 } else { pair.core.draw(1, 3) };
        for _ in 0..count {
            self.written += 1;
            let origin = if side == Side::East { "source" } else { LOCAL };
            let (key, value) =
                (pair.core.draw(0, 5).to_string(), format!("{origin} {}", self.written));
            let is_tombstone = side == Side::East && target.0 == KEYED && pair.core.chance(200);
            let now_ms = (EPOCH_MS + pair.core.now_ms()).cast_signed();
            builder.push(
                now_ms,
                Some(key.as_bytes()),
                (!is_tombstone).then_some(value.as_bytes()),
                &[],
            );
        }
        let batch = builder.build().expect("small records are a batch");
        let written =
            pair.produce(side, target, &batch, is_transactional.then_some(TRANSACTIONAL_ID))?;
        if let (Ok(offset), Side::East) = (&written, side) {
            self.ends.insert(target, offset + count);
        }
        Ok(written)
    }

    /// One step of the workload. Its requests may fail.
    pub(super) fn work(&mut self, pair: &mut Pair) -> Result<(), RunError> {
        let target = *pair.core.random.pick(&PARTITIONS);
        let end = self.ends.get(&target).copied().unwrap_or(0);
        match (target.0, pair.core.draw(0, 39)) {
            (LEDGER, _) => self.transact(pair, target)?,
            (PLAIN, 0..10) if target.1 == 0 => {
                self.committed = end;
                drop(commit(pair, Side::East, GROUP, end)?);
            }
            (TRIMMED, 0..10) => {
                let before_offset = Some(end.saturating_sub(pair.core.draw(0, 4)));
                pair.core.figures.fault("source trimmed");
                drop(pair.at_leader(Side::East, target, |pair, node, partition| {
                    let partitions = vec![DeleteRecordsPartition { partition, before_offset }];
                    pair.call(
                        node,
                        &DeleteRecordsRequest {
                            timeout_ms: TIMEOUT_MS,
                            partitions,
                            keeps_offloaded: false,
                        },
                        &[],
                    )
                })?);
            }
            (REPLACED, 0) => {
                pair.core.figures.fault("source re-created");
                let delete = Command::DeleteTopic(DeleteTopic::by_name(REPLACED));
                submit(pair, &delete, ErrorCode::UnknownTopicOrPartition)?;
                create(pair, REPLACED)?;
            }
            (TRUNCATED, 0..3) => self.truncate(pair, target)?,
            _ => drop(self.write(pair, Side::East, target, None)?),
        }
        let pause_us = pair.core.draw(0, 100 * MS);
        pair.wait(pause_us).map_err(RunError::Safety)
    }

    fn transact(
        &mut self,
        pair: &mut Pair,
        target: NamedPartition<'static>,
    ) -> Result<(), RunError> {
        let Some((producer, mut sequences)) = self.transaction.take() else {
            // This also aborts a transaction that has failed.
            self.transaction = init(pair, Some(TRANSACTIONAL_ID))?.ok().map(|it| (it, [0; 2]));
            return Ok(());
        };
        if sequences != [0; 2] && pair.core.chance(300) {
            let (transactional_id, commit) = (TRANSACTIONAL_ID.to_owned(), pair.core.chance(700));
            let request = EndTransactionRequest {
                transactional_id,
                producer,
                commit,
                timeout_ms: TIMEOUT_MS,
            };
            for node in Side::East.nodes() {
                if let Ok(ended) = pair.call(node, &request, &[])? {
                    pair.core.figures.happened("transactions ended");
                    self.transaction = Some((ended.producer, [0; 2]));
                    break;
                }
            }
            return Ok(());
        }
        let sequence = &mut sequences[target.1 as usize];
        if self.write(pair, Side::East, target, Some((producer, *sequence)))?.is_ok() {
            *sequence += 1;
            self.transaction = Some((producer, sequences));
        }
        Ok(())
    }

    /// Aborts the open transaction.
    pub(super) fn close(pair: &mut Pair) -> Result<(), RunError> {
        pair.retry(("L9", "an abort"), |pair| init(pair, Some(TRANSACTIONAL_ID))).map(drop)
    }

    /// Makes the source lose committed records. The leader commits alone and is killed; its
    /// follower then leads and writes other records.
    fn truncate(
        &mut self,
        pair: &mut Pair,
        target: NamedPartition<'static>,
    ) -> Result<(), RunError> {
        let image = pair.image(Side::East);
        let Some(state) = image.topic(TRUNCATED).and_then(|it| it.partition(0)) else {
            return Ok(());
        };
        let Some(leader) = state.leader else { return Ok(()) };
        let follower = state.replicas[usize::from(state.replicas[0] == leader)];
        pair.core.note(Who::World, "truncation", [leader.into(), follower.into()], String::new);
        pair.core.figures.fault("source truncated");
        for (down, writes) in [(follower, 1), (leader, pair.core.draw(0, 4))] {
            pair.kill(down);
            pair.gone = vec![down];
            pair.start(follower).map_err(RunError::Safety)?;
            for _ in 0..writes {
                pair.retry(("L11", "a write"), |pair| self.write(pair, Side::East, target, None))?;
            }
            let copying_us = pair.core.draw(0, 3 * SECOND);
            pair.wait(copying_us).map_err(RunError::Safety)?;
        }
        pair.gone.clear();
        pair.start(leader).map_err(RunError::Safety)
    }
}

fn create(pair: &mut Pair, name: &str) -> Result<(), RunError> {
    let replication_factor = if name == TRUNCATED { 2 } else { 3 };
    let shape = TopicShape {
        name: name.to_owned(),
        partitions: if [PLAIN, LEDGER].contains(&name) { 2 } else { 1 },
        replication_factor,
        min_insync_replicas: replication_factor - 1,
        durable: true,
        max_bytes: TopicShape::SMALL_BYTES,
        segment_ms: pair.core.draw(300, 3_000),
        retention_ms: None,
        retention_bytes: None,
        // With the shorter time, a copy becomes stale during an outage.
        delete_retention_ms: (name == KEYED).then(|| *pair.core.random.pick(&[1_501, 600_001])),
        local_retention: (name == PLAIN && pair.has_bucket()).then_some(("local.retention.ms", 1)),
    };
    let mut command = shape.command(&mut pair.core);
    if name == TRUNCATED {
        command.settings.insert("unclean_leader_election".to_owned(), "true".to_owned());
    }
    submit(pair, &Command::CreateTopic(command), ErrorCode::TopicExists)
}

/// Commits an offset in the first partition of [`PLAIN`].
pub(super) fn commit(pair: &mut Pair, side: Side, group: &str, offset: Offset) -> Called<()> {
    pair.at_leader(side, PARTITIONS[0], |pair, _, partition| {
        let offsets =
            vec![OffsetToCommit { partition, offset, leader_epoch: None, metadata: String::new() }];
        let request = CommitOffsetsRequest {
            group: group.to_owned(),
            member: None,
            offsets,
            timeout_ms: TIMEOUT_MS,
        };
        at_coordinator(pair, side, |pair, node| {
            Ok(pair.call(node, &request, &[])?.and_then(|mut it| it.partitions.remove(0)))
        })
    })
}
