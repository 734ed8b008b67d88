//! Compaction removes transaction markers, but never one that a replica, a restart or a reader
//! still needs.

use std::{path::Path, pin::pin, sync::mpsc};

use futures_util::FutureExt;
use tidemark_controller::{CleanupPolicy, TopicConfig};
use tidemark_coordinator::producer_state::{Marker, MarkerOrigin};
use tidemark_protocol::{
    BrokerId, Compression, ErrorCode, Offset,
    batch::{BatchBuilder, BatchHeader, batches},
    messages::{Acks, Isolation, ProducerIdentity},
};
use tidemark_runtime::{clock::Clock, health::Health, metrics::Metrics};
use tidemark_storage::RepairStep;
use tokio::{sync::oneshot, task::spawn_blocking};

use super::pair::{ID, LOG_DIR, Pair};
use crate::{
    reads::{self, ColdReads, Wanted},
    shard::{Command, ProduceOutcome, RepairCommand, Verification, Verified, WriteMarker},
    testing::port::PortEffect,
};

const SEGMENT_MS: u32 = 10_000;
const DELETE_RETENTION_MS: u32 = 100_000;
const PRODUCER: ProducerIdentity = ProducerIdentity { producer_id: 7, epoch: 5 };
const COORDINATOR_EPOCH: i32 = 3;

/// Two replicas of a compacted topic, and a producer that keeps its epoch, as librdkafka does.
struct Changelog {
    pair: Pair,
    sequence: i32,
    is_follower_away: bool,
}

impl Changelog {
    fn new() -> Self {
        let mut pair = Pair::new();
        pair.config = TopicConfig {
            cleanup_policy: CleanupPolicy { delete: false, compact: true },
            segment_ms: SEGMENT_MS.into(),
            delete_retention_ms: DELETE_RETENTION_MS.into(),
            min_dirty_ppm: 0,
            ..pair.config
        };
        pair.lead(1, 1, &[1, 2]);
        Self { pair, sequence: 0, is_follower_away: false }
    }

    fn pump(&mut self) {
        let is_away = self.is_follower_away;
        self.pair.pump_without(|effect| is_away && matches!(effect, PortEffect::Position { .. }));
    }

    fn try_write(&mut self, producer: ProducerIdentity, key: &[u8]) -> ProduceOutcome {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_producer(producer.producer_id, producer.epoch, self.sequence);
        builder.set_transactional();
        builder.push(self.pair.wall_ms, Some(key), Some(b"value"), &[]);
        let (mut produce, mut outcome) = self.pair.request(1, builder.build().unwrap(), Acks::All);
        (produce.transactional_id, produce.keeps_epoch) = (Some("streams".into()), true);
        self.pair[1].tell(Command::Produce(produce));
        self.pump();
        if let Some(Verification { partition, producer, guard, .. }) = self.pair.verifications.pop()
        {
            let verified = Verified { partition, producer, guard, outcome: Ok(()) };
            self.pair[1].tell(Command::Verified(verified));
            self.pump();
        }
        outcome.try_recv().expect("it is answered")
    }

    fn write(&mut self, key: &[u8]) {
        self.try_write(PRODUCER, key).unwrap();
        self.sequence += 1;
    }

    fn try_end(&mut self, marker: Marker) -> ProduceOutcome {
        let (reply, mut outcome) = oneshot::channel();
        self.pair[1].tell(Command::WriteMarker(WriteMarker {
            partition: ID,
            producer: PRODUCER,
            marker,
            origin: MarkerOrigin::InSameEpoch,
            deadline_ms: u64::MAX,
            reply,
        }));
        self.pump();
        outcome.try_recv().expect("it is answered")
    }

    /// Returns the offset of the marker.
    fn end(&mut self, commit: bool) -> Offset {
        self.try_end(Marker { commit, coordinator_epoch: COORDINATOR_EPOCH }).unwrap().base_offset
    }

    fn transact(&mut self, key: &[u8], commit: bool) -> Offset {
        self.write(key);
        self.end(commit)
    }

    /// Lets time pass, seals the leader's segment with a record of this key, and compacts once.
    fn compact_after(&mut self, ms: u32, key: &[u8]) {
        self.seal_after(ms, key);
        self.compact();
    }

    fn seal_after(&mut self, ms: u32, key: &[u8]) {
        self.pair.wall_ms += i64::from(ms);
        self.pair[1].maintain();
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(self.pair.wall_ms, Some(key), Some(b"plain"), &[]);
        let _outcome = self.pair.produce_batches(1, builder.build().unwrap(), Acks::All);
        self.pump();
    }

    fn compact(&mut self) {
        let job = self.pair[1].ask(|reply| Command::BeginCompaction { partition: ID, reply });
        let done = job.expect("a pass is due").run().unwrap();
        self.pair[1].tell(Command::InstallCompaction { partition: ID, done });
        self.pair[1].work();
    }

    /// Compacts until the delete horizons have passed.
    fn compact_fully(&mut self) {
        self.compact_after(SEGMENT_MS, b"tick");
        self.compact_after(DELETE_RETENTION_MS, b"tick");
    }

    fn restart_leader(&mut self) {
        self.is_follower_away = true;
        self.pair.lose_power(1);
        self.pair.lead(1, 9, &[1]);
    }

    fn markers(&self, node: BrokerId) -> Vec<Offset> {
        let headers = batches(self.pair.bytes(node)).map(|batch| batch.unwrap().header);
        headers.filter(BatchHeader::is_control).map(|header| header.base_offset).collect()
    }

    fn aborted(&self) -> usize {
        self.pair[1].view.aborted(0..Offset::MAX).len()
    }

    fn ask_repair<T>(&mut self, command: impl FnOnce(oneshot::Sender<T>) -> RepairCommand) -> T {
        self.pair[1].ask(|reply| Command::Repair { partition: ID, command: command(reply).into() })
    }

    /// Repairs the leader's segment with this offset from the follower.
    fn repair(&mut self, offset: Offset) {
        let compaction = self.ask_repair(RepairCommand::Inspect).compaction;
        let mut job =
            self.ask_repair(|reply| RepairCommand::Begin(offset, reply)).unwrap().unwrap();
        loop {
            match job.step().unwrap() {
                RepairStep::Needs(wanted) => {
                    let mut intact = batches(self.pair.bytes(2)).map(Result::unwrap);
                    let batch = intact.find(|it| it.header.base_offset == wanted.start).unwrap();
                    job.add(batch.bytes().clone(), wanted.end, compaction).unwrap();
                }
                RepairStep::Copied(_) => {}
                RepairStep::Complete => break,
            }
        }
        let done = job.finish().unwrap();
        assert!(self.ask_repair(|reply| RepairCommand::Install(done, reply)).unwrap());
    }

    /// How many aborted transactions a `read_committed` consumer is told of, if it reads at `offset`.
    fn aborted_at(&self, offset: Offset) -> Result<usize, ErrorCode> {
        let wanted = Wanted {
            leader_epoch: None,
            offset,
            max_bytes: 1,
            isolation: Isolation::ReadCommitted,
        };
        let (pool, metrics) =
            (ColdReads::inline(), Metrics::new(Clock::start(), Health::starting()));
        let read = reads::read(&pool, &self.pair[1].view, wanted, &metrics).now_or_never().unwrap();
        read.map(|it| it.stable.unwrap().aborted.len()).map_err(|failure| failure.code)
    }

    fn assert_nothing_is_open(&self, node: BrokerId) {
        assert_eq!(self.pair[node].view.last_stable_offset(), self.pair.ends(1).log_end_offset);
    }
}

#[test]
fn markers_go_a_delete_retention_after_the_last_record_of_their_transaction() {
    let mut log = Changelog::new();
    let kept = log.transact(b"once", true);
    for index in 0..50 {
        log.transact(b"often", index % 3 > 0);
    }
    let last = log.transact(b"often", true);
    assert_eq!(log.aborted(), 17);
    log.compact_after(SEGMENT_MS, b"tick");
    assert_eq!(log.aborted(), 0, "their records are gone");
    log.compact_after(DELETE_RETENTION_MS - 1, b"tick");
    assert_eq!(log.markers(1).len(), 52, "it is too early");
    log.pair.wall_ms += 1;
    log.compact();
    assert_eq!(log.markers(1), [kept, last]);
    assert!(log.pair.bytes(1).len() < 1000, "the empty batches between them are merged");
    assert_eq!(log.pair.ends(1).removals_end, last - 1);
}

#[test]
fn a_marker_stays_while_an_earlier_segment_has_a_record_of_its_transaction() {
    let mut log = Changelog::new();
    log.write(b"once");
    log.seal_after(SEGMENT_MS, b"tick");
    let kept = log.transact(b"often", true);
    let last = log.transact(b"often", true);
    log.compact_fully();
    assert_eq!(log.markers(1), [kept, last]);
    log.seal_after(SEGMENT_MS, b"once");
    log.compact_fully();
    assert_eq!(log.markers(1), [last]);
}

#[test]
fn a_replica_that_has_missed_a_removed_marker_starts_over() {
    for commit in [true, false] {
        let mut log = Changelog::new();
        log.write(b"key");
        log.is_follower_away = true;
        log.pair.lead(1, 2, &[1]);
        log.end(commit);
        let last = log.transact(b"key", true);
        log.compact_fully();
        assert_eq!(log.markers(1), [last]);

        log.pair[2].tell(Command::LeaderConnected { leader: 1 });
        log.pair.pump();
        assert_eq!(log.pair.bytes(2), log.pair.bytes(1));
        log.assert_nothing_is_open(2);
    }
}

#[test]
fn a_marker_stays_for_a_follower_that_has_yet_to_read_it() {
    let mut log = Changelog::new();
    log.write(b"key");
    log.is_follower_away = true;
    log.pair.eligible = false;
    log.pair.lead(1, 1, &[1]);
    log.pair.wait_ms(20_000);
    let markers = [log.end(false), log.transact(b"key", true)];
    log.compact_fully();
    assert_eq!(log.markers(1), markers);

    log.pair[2].tell(Command::LeaderConnected { leader: 1 });
    log.pair.pump();
    log.assert_nothing_is_open(2);
    log.compact();
    assert_eq!(log.markers(1), markers[1..]);
}

#[test]
fn a_summary_from_before_a_removed_marker_leaves_no_transaction_open() {
    let mut log = Changelog::new();
    log.write(b"key");
    assert_eq!(log.pair[1].store_summaries() + log.pair[1].store_summaries(), 1);
    log.end(false);
    log.transact(b"key", true);
    log.compact_fully();
    log.restart_leader();
    log.assert_nothing_is_open(1);
    assert_eq!(log.aborted(), 0, "the committed transaction would be skipped");

    // The same where no later marker of the producer would end it.
    let mut log = Changelog::new();
    log.write(b"key");
    assert_eq!(log.pair[1].store_summaries() + log.pair[1].store_summaries(), 1);
    log.end(false);
    log.pair[1].maintain();
    log.pair.wall_ms += 25 * 3_600_000;
    log.compact_fully();
    assert_eq!(log.markers(1), [0; 0], "the producer has expired");
    log.restart_leader();
    log.assert_nothing_is_open(1);
}

#[test]
fn a_summary_from_before_the_log_start_leaves_no_transaction_open() {
    let mut log = Changelog::new();
    log.write(b"key");
    assert_eq!(log.pair[1].store_summaries() + log.pair[1].store_summaries(), 1);
    log.end(true);
    assert_eq!(log.pair[1].trim(None), Ok(2), "the record and its marker");
    log.restart_leader();
    log.assert_nothing_is_open(1);
}

#[test]
fn a_summary_does_not_bring_back_an_aborted_transaction_without_its_marker() {
    let mut log = Changelog::new();
    log.transact(b"key", false);
    assert_eq!(log.pair[1].store_summaries() + log.pair[1].store_summaries(), 1);
    let last = log.transact(b"key", true);
    log.compact_fully();
    assert_eq!(log.markers(1), [last]);
    log.restart_leader();
    assert_eq!(log.aborted(), 0, "a Kafka consumer would skip the committed transaction");
}

#[test]
fn a_rebuilt_state_has_the_sequence_and_the_epochs_of_a_producer_without_records() {
    let mut log = Changelog::new();
    for _ in 0..3 {
        log.write(b"tick");
        log.transact(b"tick", true);
    }
    log.seal_after(SEGMENT_MS, b"tick");
    log.compact_fully();
    assert_eq!(log.markers(1).len(), 1);
    log.restart_leader();

    let zombie = ProducerIdentity { epoch: PRODUCER.epoch - 1, ..PRODUCER };
    assert_eq!(log.try_write(zombie, b"key").unwrap_err().code, ErrorCode::InvalidProducerEpoch);
    log.write(b"key");
    let stale = Marker { commit: false, coordinator_epoch: COORDINATOR_EPOCH - 1 };
    assert_eq!(log.try_end(stale).unwrap_err().code, ErrorCode::TransactionCoordinatorFenced);
}

#[test]
fn a_read_that_compaction_overtakes_shows_no_aborted_record() {
    let mut log = Changelog::new();
    log.transact(b"key", false);
    log.seal_after(SEGMENT_MS, b"tick");
    log.restart_leader();
    log.pair[1].disk.evict();
    let (view, pool) = (log.pair[1].view.clone(), ColdReads::new(1));
    let metrics = Metrics::new(Clock::start(), Health::starting());
    let isolation = Isolation::ReadCommitted;
    let wanted = Wanted { leader_epoch: None, offset: 0, max_bytes: 1 << 20, isolation };
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
    let read = runtime.unwrap().block_on(async {
        // The one blocking thread runs its work in order.
        let (release, released) = mpsc::channel::<()>();
        spawn_blocking(move || released.recv());
        let mut read = pin!(reads::read(&pool, &view, wanted, &metrics));
        assert!(read.as_mut().now_or_never().is_none(), "it reads from the disk");
        drop(release);
        spawn_blocking(|| ()).await.unwrap();
        log.compact();
        assert_eq!(log.aborted(), 0);
        read.await.unwrap()
    });
    let mut headers = batches(read.bytes.into()).map(|batch| batch.unwrap().header);
    assert_eq!(headers.find(|header| header.base_offset == 0).unwrap().record_count, 0);
}

#[test]
fn a_repaired_batch_is_not_taken_for_committed_while_another_stays_corrupt() {
    let mut log = Changelog::new();
    log.transact(b"key", true);
    let position = log.pair.bytes(1).len() as u64;
    let aborted = log.transact(b"key", false) - 1;
    log.seal_after(SEGMENT_MS, b"lost");
    log.seal_after(SEGMENT_MS, b"tick");
    log.pair[1].disk.bit_rot(&Path::new(LOG_DIR).join(format!("{:020}.log", aborted + 2)), 70, 0);
    log.pair.rot(1, position + 70);
    log.pair.lead(1, 2, &[1, 2]);
    log.pump();
    assert_eq!(log.pair[1].view.reader.quarantined().len(), 2);

    log.repair(aborted);
    let job = log.pair[1].ask(|reply| Command::BeginCompaction { partition: ID, reply });
    assert!(job.is_none(), "the aborted value would replace the committed one");
    assert_eq!(log.aborted_at(aborted), Err(ErrorCode::NotReady));
    log.ask_repair(RepairCommand::Pause);
    assert_eq!(log.aborted_at(aborted), Ok(1));
    log.compact();
}

#[test]
fn a_pass_that_ends_after_compaction_was_turned_off_removes_nothing() {
    let mut log = Changelog::new();
    log.transact(b"key", true);
    log.transact(b"key", true);
    log.seal_after(SEGMENT_MS, b"tick");
    let before = log.pair.bytes(1);
    let job = log.pair[1].ask(|reply| Command::BeginCompaction { partition: ID, reply });
    let done = job.expect("a pass is due").run().unwrap();
    log.pair.config.cleanup_policy = CleanupPolicy { delete: true, compact: false };
    log.pair.lead(1, 1, &[1, 2]);
    log.pair[1].tell(Command::InstallCompaction { partition: ID, done });
    log.pair[1].work();
    assert_eq!(log.pair.bytes(1), before);
}
