//! Transactions on one partition across two shards: verification, markers, and visibility once they
//! are decided.

mod unconfirmed;

use bytes::Bytes;
use tidemark_coordinator::producer_state::{Guard, Marker, MarkerOrigin};
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    batch::BatchBuilder,
    messages::{Acks, ProducerIdentity},
};
use tidemark_runtime::metrics::Protocol;
use tokio::sync::oneshot;

use super::pair::{ID, Pair};
use crate::{
    refusals::{Refusals, TopicHash},
    shard::{AppendRequest, Command, ProduceOutcome, Verification, Verified, WriteMarker},
};

const COORDINATOR_EPOCH: i32 = 3;

/// A batch of a transaction of producer 7.
fn part(epoch: i16, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(tidemark_protocol::Compression::None);
    builder.set_producer(7, epoch, sequence);
    builder.set_transactional();
    builder.push(1_700_000_000_000, None, Some(b"v"), &[]);
    builder.build().unwrap()
}

/// The end of a transaction of producer 7.
fn marker(
    epoch: i16,
    commit: bool,
    coordinator_epoch: i32,
) -> (Command, oneshot::Receiver<ProduceOutcome>) {
    let (reply, outcome) = oneshot::channel();
    let write = WriteMarker {
        partition: ID,
        producer: ProducerIdentity { producer_id: 7, epoch },
        marker: Marker { commit, coordinator_epoch },
        origin: MarkerOrigin::Coordinator,
        deadline_ms: u64::MAX,
        reply,
    };
    (Command::WriteMarker(write), outcome)
}

impl Pair {
    /// Sends a batch of a transaction.
    fn send(&mut self, bytes: Bytes) -> oneshot::Receiver<ProduceOutcome> {
        let (mut produce, outcome) = self.request(1, bytes, Acks::All);
        produce.transactional_id = Some("bank".into());
        self[1].tell(Command::Produce(produce));
        self.pump();
        outcome
    }

    /// Sends a batch that has to be verified first.
    fn unverified(&mut self, bytes: Bytes) -> (Verification, oneshot::Receiver<ProduceOutcome>) {
        let outcome = self.send(bytes);
        (self.asked(), outcome)
    }

    /// The only question for a coordinator since the last look.
    fn asked(&mut self) -> Verification {
        let asked = self.verifications.pop().expect("it is to be verified");
        assert!(self.verifications.is_empty(), "one question for each producer");
        asked
    }

    /// The coordinator answers.
    fn answer_verification(&mut self, asked: &Verification, outcome: Result<(), Failure>) {
        let Verification { partition, producer, guard, .. } = *asked;
        self[1].tell(Command::Verified(Verified { partition, producer, guard, outcome }));
        self.pump();
    }

    /// The coordinator agrees.
    fn verified(
        &mut self,
        (asked, mut outcome): (Verification, oneshot::Receiver<ProduceOutcome>),
    ) -> ProduceOutcome {
        self.answer_verification(&asked, Ok(()));
        outcome.try_recv().expect("it is answered")
    }

    fn end(
        &mut self,
        node: u32,
        epoch: i16,
        commit: bool,
        coordinator_epoch: i32,
    ) -> ProduceOutcome {
        let (write, mut outcome) = marker(epoch, commit, coordinator_epoch);
        self[node].tell(write);
        self.pump();
        outcome.try_recv().expect("it is answered")
    }

    fn stable(&self, node: u32) -> Offset {
        self[node].view.last_stable_offset()
    }

    fn aborted(&self, node: u32) -> Vec<(Offset, Offset)> {
        let aborted = self[node].view.aborted(0..100);
        aborted.into_iter().map(|one| (one.first_offset, one.last_offset)).collect()
    }
}

#[test]
fn a_transaction_is_stable_when_its_end_is_committed() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 0));
    assert_eq!(pair.ends(1).log_end_offset, 0, "nothing before the coordinator agrees");
    assert_eq!(pair.verified(asked).unwrap().base_offset, 0);
    // It is open: the next is part of it without a word.
    let mut next = pair.produce_batches(1, part(0, 1), Acks::All);
    pair.pump();
    assert_eq!(next.try_recv().unwrap().unwrap().base_offset, 1);
    let mut other = pair.produce(1, 1, Acks::All);
    pair.pump();
    assert_eq!(other.try_recv().unwrap().unwrap().base_offset, 2);
    assert_eq!((pair.ends(1).high_watermark, pair.stable(1), pair.stable(2)), (3, 0, 0));
    // The follower does not have the marker yet.
    let (write, mut outcome) = marker(1, false, COORDINATOR_EPOCH);
    pair[1].tell(write);
    pair[1].work();
    pair.drop_effects();
    assert!(outcome.try_recv().is_err() && pair.stable(1) == 0, "not committed");
    pair[2].tell(Command::LeaderConnected { leader: 1 });
    pair.pump();
    assert_eq!(outcome.try_recv().unwrap().unwrap().base_offset, 3);
    for node in [1, 2] {
        assert_eq!((pair.stable(node), pair.aborted(node)), (4, vec![(0, 3)]), "node {node}");
    }
    // Once more is the same as once, and it is answered.
    assert_eq!(pair.end(1, 1, false, COORDINATOR_EPOCH).unwrap().base_offset, 3);
    assert_eq!(pair.ends(1).log_end_offset, 4);
    assert_eq!(pair.bytes(1), pair.bytes(2));
}

#[test]
fn what_is_late_is_kept_out_of_the_next_transaction() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    // Another batch of it is on its way to be verified at another leader's time, when the transaction ends.
    pair.end(1, 1, true, COORDINATOR_EPOCH).unwrap();
    let mut late = pair.produce_batches(1, part(0, 1), Acks::All);
    pair.pump();
    assert_eq!(late.try_recv().unwrap().unwrap_err().code, ErrorCode::TransactionUnverified);
    // Verified, and ended before the batch came back: the guard is void.
    let asked = pair.unverified(part(1, 0));
    pair.end(1, 2, false, COORDINATOR_EPOCH).unwrap();
    assert_eq!(pair.verified(asked).unwrap_err().code, ErrorCode::InvalidProducerEpoch);
    // A coordinator that was replaced ends nothing.
    let asked = pair.unverified(part(2, 0));
    pair.verified(asked).unwrap();
    let fenced = pair.end(1, 3, false, COORDINATOR_EPOCH - 1).unwrap_err();
    assert_eq!(fenced.code, ErrorCode::TransactionCoordinatorFenced);
    assert_eq!(pair.stable(1), pair.ends(1).log_end_offset - 1);
    assert!(pair.aborted(1).is_empty());
}

/// The client was told the end of its last transaction before this partition was.
#[test]
fn a_batch_that_comes_before_the_end_of_the_last_transaction_is_verified_again_after_it() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    let (early, mut outcomes) = pair.unverified(part(1, 0));
    let mut next = pair.send(part(1, 1));
    pair.end(1, 1, true, COORDINATOR_EPOCH).unwrap();
    pair.answer_verification(&early, Ok(()));
    let again = pair.asked();
    assert_ne!(again.guard, early.guard);
    // Between the two questions, too, nothing gets in front.
    let mut last = pair.send(part(1, 2));
    pair.answer_verification(&again, Ok(()));
    let all = [&mut outcomes, &mut next, &mut last].map(|it| it.try_recv().unwrap().unwrap());
    assert_eq!(all.map(|receipt| receipt.base_offset), [2, 3, 4]);
}

/// Clients send several requests before the first is answered, and again what they have no answer to.
#[test]
fn batches_wait_behind_the_one_that_is_verified_and_are_taken_by_sequence() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let (asked, first) = pair.unverified(part(0, 0));
    let rest = [3, 1, 2, 1, 4].map(|sequence| pair.send(part(0, sequence)));
    assert!(pair.verifications.is_empty(), "one question for all of them");
    assert_eq!(pair.ends(1).log_end_offset, 0, "nothing before the coordinator agrees");
    pair.answer_verification(&asked, Ok(()));
    let offset = |mut it: oneshot::Receiver<ProduceOutcome>| it.try_recv().unwrap().unwrap();
    assert_eq!(offset(first).base_offset, 0);
    assert_eq!(rest.map(|it| offset(it).base_offset), [3, 1, 2, 1, 4]);
    assert_eq!(pair.ends(1).log_end_offset, 5);
}

/// The first was refused for the moment, and the partition has heard of this producer never before.
#[test]
fn the_second_batch_of_an_epoch_does_not_take_the_place_of_the_first() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 1));
    assert_eq!(pair.verified(asked).unwrap_err().code, ErrorCode::OutOfOrderSequence);
    let asked = pair.unverified(part(0, 0));
    assert_eq!(pair.verified(asked).unwrap().base_offset, 0);
    assert_eq!(pair.send(part(0, 1)).try_recv().unwrap().unwrap().base_offset, 1);
}

#[test]
fn a_forgotten_producer_retries_once_after_more_refusals_than_a_connection_remembers() {
    let (mut pair, refusals) = (Pair::new(), Refusals::new(Protocol::Kafka));
    pair.lead(1, 1, &[1, 2]);
    let receive = |produce: &AppendRequest, distance| {
        let mut id = produce.partition;
        id.partition += distance;
        refusals.receive(TopicHash::of(&"orders"), id, &produce.batches[0].header)
    };
    let (earlier, _) = pair.request(1, part(0, 3), Acks::All);
    for distance in 1..300 {
        let failure = Failure::new(ErrorCode::NotLeader, "");
        receive(&earlier, distance).unwrap().failed(failure, pair.now_ms());
    }
    let outcomes = [(); 2].map(|()| {
        pair.wait_ms(1);
        let (mut produce, outcome) = pair.request(1, part(0, 9), Acks::All);
        (produce.transactional_id, produce.received) = (Some("bank".into()), receive(&produce, 0));
        produce.keeps_epoch = true;
        pair[1].tell(Command::Produce(produce));
        pair.pump();
        let asked = pair.asked();
        pair.verified((asked, outcome)).map(|it| it.base_offset).map_err(|it| it.code)
    });
    assert_eq!(outcomes, [Err(ErrorCode::NotReady), Ok(0)]);
}

/// The answer to a commit says that it is decided. The partition hears of it a moment later, and readers see all of it or nothing.
#[test]
fn a_late_batch_is_part_of_its_transaction_until_the_end_of_it_comes() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    assert_eq!(pair.send(part(0, 1)).try_recv().unwrap().unwrap().base_offset, 1);
    assert_eq!(pair.stable(1), 0);
    pair.end(1, 1, true, COORDINATOR_EPOCH).unwrap();
    assert_eq!(pair.stable(1), 3);
    let asked = pair.unverified(part(0, 2));
    let refusal = Failure::new(ErrorCode::ProducerFenced, "the transaction has ended");
    let (asked, mut outcome) = asked;
    pair.answer_verification(&asked, Err(refusal));
    assert_eq!(outcome.try_recv().unwrap().unwrap_err().code, ErrorCode::ProducerFenced);
    assert_eq!(pair.ends(1).log_end_offset, 3);
}

#[test]
fn batches_that_wait_are_refused_with_the_one_that_is_verified() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let codes = |waiting: [oneshot::Receiver<ProduceOutcome>; 2]| {
        waiting.map(|mut it| it.try_recv().unwrap().unwrap_err().code)
    };
    let (asked, first) = pair.unverified(part(0, 0));
    let second = pair.send(part(0, 1));
    // Another epoch has nothing to do with them.
    let other = pair.unverified(part(5, 0));
    pair.answer_verification(&asked, Err(Failure::new(ErrorCode::ProducerFenced, "too late")));
    assert_eq!(codes([first, second]), [ErrorCode::ProducerFenced; 2]);
    assert_eq!(pair.verified(other).unwrap().base_offset, 0);
    let (asked, first) = pair.unverified(part(6, 0));
    let second = pair.send(part(6, 1));
    pair.lead(2, 2, &[1, 2]);
    assert_eq!(codes([first, second]), [ErrorCode::NotLeader; 2]);
    // The answer comes when the request has given up.
    pair.answer_verification(&asked, Ok(()));
    assert_eq!(pair.ends(1).log_end_offset, 1);
}

#[test]
fn the_next_leader_knows_what_is_open_and_what_was_aborted() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    pair.end(1, 1, false, COORDINATOR_EPOCH).unwrap();
    let asked = pair.unverified(part(1, 0));
    pair.verified(asked).unwrap();
    pair.lose_power(2);
    pair.lead(2, 2, &[2]);
    pair.pump();
    assert_eq!((pair.ends(2).high_watermark, pair.stable(2)), (3, 2));
    assert_eq!(pair.aborted(2), [(0, 1)]);
    pair.end(2, 2, true, COORDINATOR_EPOCH + 1).unwrap();
    assert_eq!((pair.stable(2), pair.aborted(2)), (4, vec![(0, 1)]));
    assert_eq!(pair.stable(1), 4);
}

/// Guards are told apart.
#[test]
fn a_guard_is_given_once() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let (first, _outcome) = pair.unverified(part(0, 0));
    pair.end(1, 1, true, COORDINATOR_EPOCH).unwrap();
    let (second, _outcome) = pair.unverified(part(1, 0));
    let guards: [Guard; 2] = [first.guard, second.guard];
    assert_ne!(guards[0], guards[1]);
}

/// Readers of committed records only have not seen them yet.
#[test]
fn retention_deletes_no_records_of_an_open_transaction_and_none_behind_them() {
    let mut pair = Pair::new();
    pair.config.retention_ms = Some(1);
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    pair.wall_ms += 1000;
    pair[1].maintain();
    let ends = pair.ends(1);
    assert_eq!((ends.log_start_offset, ends.high_watermark, pair.stable(1)), (0, 1, 0));
    pair.end(1, 1, true, COORDINATOR_EPOCH).unwrap();
    // The marker carries the time at which it was written.
    pair.wall_ms += 1000;
    pair[1].maintain();
    assert_eq!(pair.ends(1).log_start_offset, 2, "it is over, and old");
}

#[test]
fn a_transaction_with_a_corrupt_marker_is_undecided_until_that_is_deleted() {
    for has_later_transaction in [false, true] {
        let mut pair = Pair::new();
        pair.lead(1, 1, &[1, 2]);
        let asked = pair.unverified(part(0, 0));
        pair.verified(asked).unwrap();
        pair.end(1, 1, false, COORDINATOR_EPOCH).unwrap();
        if has_later_transaction {
            let asked = pair.unverified(part(1, 0));
            pair.verified(asked).unwrap();
            pair.end(1, 2, true, COORDINATOR_EPOCH).unwrap();
        }
        let _receipt = pair.produce(1, 1, Acks::All);
        pair.pump();
        let end = pair.ends(1).log_end_offset;
        pair.rot(1, part(0, 0).len() as u64 + 70);
        pair.lead(1, 2, &[1, 2]);
        pair.pump();
        assert_eq!((pair.ends(1).high_watermark, pair.stable(1)), (end, 0));
        pair[1].trim(Some(2)).unwrap();
        assert_eq!((pair.stable(1), pair.aborted(1)), (end, vec![]));
    }
}

#[test]
fn a_log_that_starts_over_stores_no_summary_of_its_former_transactions() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let (Verification { partition, producer, guard, .. }, _outcome) = pair.unverified(part(0, 0));
    pair[1].tell(Command::Verified(Verified { partition, producer, guard, outcome: Ok(()) }));
    pair.drop_effects();
    // The second call finds the log quiet, and prepares a summary that waits for the commit.
    assert_eq!(pair[1].store_summaries() + pair[1].store_summaries(), 0);

    pair.assign(2, 2, 2, &[2]);
    let _receipt = pair.produce(2, 1, Acks::All);
    pair.drop_effects();
    pair[2].trim(Some(1)).unwrap();
    pair.assign(1, 2, 2, &[2]);
    pair.pump();
    assert_eq!(pair.ends(1).log_start_offset, 1);
    pair[1].store_summaries();
    pair.lose_power(1);
    pair.lead(1, 3, &[1]);
    pair.pump();
    assert_eq!(pair.stable(1), 1);
}

#[test]
fn the_retry_of_a_trimmed_batch_of_an_open_transaction_is_recognized_after_a_loss_of_power() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    pair[1].trim(Some(1)).unwrap();
    pair.lose_power(1);
    pair.lead(1, 2, &[1]);
    pair.pump();
    assert_eq!(pair.send(part(0, 0)).try_recv().unwrap().unwrap().base_offset, 0);
    assert_eq!(pair.send(part(0, 1)).try_recv().unwrap().unwrap().base_offset, 1);
    pair.end(1, 1, false, COORDINATOR_EPOCH).unwrap();
    assert_eq!(pair.aborted(1), [(0, 2)]);
}

#[test]
fn every_replica_knows_that_deleted_markers_were_no_records_also_after_a_restart() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    pair.end(1, 1, true, COORDINATOR_EPOCH).unwrap();
    pair.end(1, 2, false, COORDINATOR_EPOCH).unwrap();
    for before in [2, 3] {
        assert_eq!(pair[1].trim(Some(before)), Ok(before));
        pair.pump();
    }
    for node in [1, 2] {
        let skipped = |pair: &Pair| [0, 1, 2].map(|offset| pair[node].view.skip_markers(offset));
        assert_eq!(skipped(&pair), [0, 3, 3], "node {node}");
        pair.lose_power(node);
        assert_eq!(skipped(&pair), [0, 3, 3], "node {node} after its restart");
    }
}

#[test]
fn a_replica_that_copies_a_partition_learns_which_deleted_offsets_were_markers() {
    let mut pair = Pair::new();
    pair.assign(1, 1, 1, &[1]);
    let asked = pair.unverified(part(0, 0));
    pair.verified(asked).unwrap();
    pair.end(1, 1, true, COORDINATOR_EPOCH).unwrap();
    assert_eq!(pair[1].trim(Some(2)), Ok(2));
    pair.assign(2, 1, 1, &[1]);
    pair.pump();
    let skipped = |pair: &Pair| [0, 1].map(|offset| pair[2].view.skip_markers(offset));
    assert_eq!(pair[2].view.log_start_offset(), 2);
    assert_eq!(skipped(&pair), [0, 2]);
    pair.lose_power(2);
    assert_eq!(skipped(&pair), [0, 2]);
}
