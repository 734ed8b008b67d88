//! Idempotent producers across two shards: producer state survives a leader change, and retries are
//! deduplicated.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tidemark_protocol::{
    ErrorCode, Failure,
    batch::{batches, with_producer},
    messages::{Acks, ProduceReceipt},
};
use tidemark_runtime::metrics::Protocol;

use super::pair::{Pair, batch};
use crate::{
    refusals::{Refusals, TopicHash},
    shard::{Command, ProduceOutcome},
};

/// A batch of producer 7 in epoch `epoch`.
fn numbered(epoch: i16, sequence: i32, records: u32) -> Bytes {
    with_producer(&batch(records, 1), 7, epoch, sequence)
}

fn answered(outcome: &mut tokio::sync::oneshot::Receiver<ProduceOutcome>) -> ProduceOutcome {
    outcome.try_recv().expect("it is answered")
}

fn offsets(receipt: &ProduceReceipt) -> (u64, u32) {
    (receipt.base_offset, receipt.record_count)
}

fn code(outcome: Result<ProduceReceipt, Failure>) -> ErrorCode {
    outcome.expect_err("it is refused").code
}

impl Pair {
    fn try_numbered(&mut self, node: u32, bytes: Bytes) -> ProduceOutcome {
        let mut produced = self.produce_batches(node, bytes, Acks::All);
        self.pump();
        answered(&mut produced)
    }

    /// Sends batches to node 1 on one connection. They wait together, so they can be appended as a group.
    fn pipeline(
        &mut self,
        refusals: &Arc<Refusals>,
        orders_retries: bool,
        sequences: &[i32],
    ) -> Vec<Result<u64, ErrorCode>> {
        let mut outcomes = Vec::new();
        for sequence in sequences {
            let (mut produce, outcome) = self.request(1, numbered(0, *sequence, 1), Acks::All);
            produce.orders_retries = orders_retries;
            produce.received = refusals.receive(
                TopicHash::of(&"orders"),
                produce.partition,
                &produce.batches[0].header,
            );
            self[1].tell(Command::Produce(produce));
            outcomes.push(outcome);
        }
        self.pump();
        let result = |it| answered(it).map(|it| it.base_offset).map_err(|it| it.code);
        outcomes.iter_mut().map(result).collect()
    }

    fn pipeline_on_new_connection(&mut self, sequences: &[i32]) -> Vec<Result<u64, ErrorCode>> {
        self.pipeline(&Refusals::new(Protocol::Kafka), true, sequences)
    }
}

#[test]
fn a_repeated_batch_is_appended_once_and_answered_with_its_offsets() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    for (sequence, base_offset) in [(0, 0), (2, 2), (4, 4)] {
        let receipt = pair.try_numbered(1, numbered(0, sequence, 2)).unwrap();
        assert_eq!(offsets(&receipt), (base_offset, 2));
    }
    for (sequence, base_offset) in [(4, 4), (0, 0), (2, 2)] {
        let receipt = pair.try_numbered(1, numbered(0, sequence, 2)).unwrap();
        assert_eq!(offsets(&receipt), (base_offset, 2));
    }
    let both = [numbered(0, 2, 2), numbered(0, 4, 2)].concat();
    assert_eq!(offsets(&pair.try_numbered(1, both.into()).unwrap()), (2, 4));
    let mixed = [numbered(0, 4, 2), numbered(0, 6, 2)].concat();
    assert_eq!(code(pair.try_numbered(1, mixed.into())), ErrorCode::InvalidRequest);
    assert_eq!(code(pair.try_numbered(1, numbered(0, 8, 1))), ErrorCode::OutOfOrderSequence);
    assert_eq!(pair.ends(1).log_end_offset, 6);
    assert_eq!(offsets(&pair.try_numbered(1, numbered(1, 0, 1)).unwrap()), (6, 1));
    assert_eq!(code(pair.try_numbered(1, numbered(0, 6, 1))), ErrorCode::InvalidProducerEpoch);
    assert_eq!(pair.bytes(1), pair.bytes(2));
}

#[test]
fn a_repeated_batch_is_not_acknowledged_before_it_is_committed() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    let mut first = pair.produce_batches(1, numbered(0, 0, 2), Acks::All);
    pair[1].work();
    pair.drop_effects();
    let mut again = pair.produce_batches(1, numbered(0, 0, 2), Acks::All);
    pair[1].work();
    assert!(first.try_recv().is_err() && again.try_recv().is_err(), "the other has not got it");
    pair[2].tell(Command::LeaderConnected { leader: 1 });
    pair.pump();
    assert_eq!(offsets(&answered(&mut first).unwrap()), (0, 2));
    assert_eq!(offsets(&answered(&mut again).unwrap()), (0, 2));
    assert_eq!(pair.ends(2).log_end_offset, 2);
}

#[test]
fn no_batch_overtakes_the_refused_first_batch_of_a_producer() {
    let (mut pair, refusals) = (Pair::new(), Refusals::new(Protocol::Native));
    let send = |pair: &mut Pair, sequences: &[i32]| pair.pipeline(&refusals, false, sequences);
    pair.lead(2, 1, &[1, 2]);
    assert_eq!(send(&mut pair, &[0]), [Err(ErrorCode::NotLeader)]);
    pair.lead(1, 2, &[1, 2]);
    assert_eq!(send(&mut pair, &[1, 2]), [Err(ErrorCode::NotReady); 2]);
    assert_eq!(send(&mut pair, &[0, 1, 2]), [Ok(0), Ok(1), Ok(2)]);
}

#[test]
fn no_batch_overtakes_a_first_batch_that_went_to_another_broker() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    assert_eq!(pair.pipeline_on_new_connection(&[1, 2]), [Err(ErrorCode::NotReady); 2]);
    assert_eq!(pair.pipeline_on_new_connection(&[0, 1, 2]), [Ok(0), Ok(1), Ok(2)]);
}

#[test]
fn a_forgotten_producer_continues_with_the_retry_of_its_oldest_batch() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    for sequence in [41, 42, 40, 41] {
        assert_eq!(pair.pipeline_on_new_connection(&[sequence]), [Err(ErrorCode::NotReady)]);
    }
    assert_eq!(pair.pipeline_on_new_connection(&[40, 41, 42]), [Ok(0), Ok(1), Ok(2)]);
}

#[test]
fn a_retry_waits_only_if_an_earlier_batch_may_have_failed_again() {
    // The refusals are of this partition, or of more others than a connection can remember.
    for (partitions, orders_retries) in
        [(0..1, true), (0..1, false), (1..300, true), (1..300, false)]
    {
        let (mut pair, refusals) = (Pair::new(), Refusals::new(Protocol::Kafka));
        pair.lead(1, 1, &[1, 2]);
        let (earlier, _) = pair.request(1, numbered(0, 3, 1), Acks::All);
        for _ in 0..2 {
            for distance in partitions.clone() {
                let mut id = earlier.partition;
                id.partition += distance;
                let received =
                    refusals.receive(TopicHash::of(&"orders"), id, &earlier.batches[0].header);
                received.unwrap().failed(Failure::new(ErrorCode::NotLeader, ""), pair.now_ms());
            }
            pair.wait_ms(1);
            assert_eq!(pair.pipeline(&refusals, orders_retries, &[9]), [Err(ErrorCode::NotReady)]);
            pair.wait_ms(1);
        }
        assert_eq!(pair.pipeline(&refusals, orders_retries, &[9, 10]), [Ok(0), Ok(1)]);
    }
}

#[test]
fn the_next_leader_recognizes_what_the_last_one_has_written() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    pair.try_numbered(1, numbered(0, 0, 2)).unwrap();
    // This one is committed, and its answer is lost with the leader.
    let _unknown = pair.produce_batches(1, numbered(0, 2, 2), Acks::All);
    pair.pump();
    pair.lose_power(1);
    pair.lead(2, 2, &[2]);
    pair.pump();
    assert_eq!(offsets(&pair.try_numbered(2, numbered(0, 2, 2)).unwrap()), (2, 2));
    assert_eq!(offsets(&pair.try_numbered(2, numbered(0, 4, 1)).unwrap()), (4, 1));
    assert_eq!(pair.bytes(1), pair.bytes(2));
}

#[test]
fn what_was_cut_off_is_forgotten_and_taken_again() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    pair.try_numbered(1, numbered(0, 0, 2)).unwrap();
    pair.lead(1, 2, &[1]);
    // These are not delivered.
    for (sequence, epoch) in [(2, 0), (0, 1)] {
        let _lost = pair.produce_batches(1, numbered(epoch, sequence, 2), Acks::All);
        pair[1].work();
        pair.drop_effects();
    }
    // An unclean election loses them.
    pair[1].view.candidacy.set_loss_epoch(Some(3));
    pair.lead(2, 3, &[2]);
    pair.pump();
    assert_eq!(pair.ends(1).log_end_offset, 2);
    // The next leader lets the producer go on where it was.
    assert_eq!(offsets(&pair.try_numbered(2, numbered(0, 2, 2)).unwrap()), (2, 2));
    pair.lead(1, 4, &[1, 2]);
    pair.pump();
    assert_eq!(offsets(&pair.try_numbered(1, numbered(0, 2, 2)).unwrap()), (2, 2));
    assert_eq!(offsets(&pair.try_numbered(1, numbered(0, 4, 2)).unwrap()), (4, 2));
    assert_eq!(pair.bytes(1), pair.bytes(2));
}

#[test]
fn producers_are_known_again_after_a_loss_of_power_with_and_without_a_summary() {
    for summarized in [false, true] {
        let mut pair = Pair::new();
        pair.lead(1, 1, &[1]);
        for sequence in 0..3 {
            pair.try_numbered(1, numbered(0, sequence, 1)).unwrap();
        }
        if summarized {
            // It waits until nothing was written between two looks.
            assert_eq!(pair[1].store_summaries(), 0);
            assert_eq!(pair[1].store_summaries(), 1);
            assert_eq!(pair[1].store_summaries(), 0, "once is enough");
            // What the summary is about is gone, and it is believed all the same.
            pair[1].trim(Some(3)).unwrap();
        }
        pair.try_numbered(1, numbered(0, 3, 1)).unwrap();
        pair.lose_power(1);
        pair.lead(1, 2, &[1]);
        pair.pump();
        for sequence in 0..4 {
            let receipt = pair.try_numbered(1, numbered(0, sequence, 1)).unwrap();
            assert_eq!(offsets(&receipt), (u64::try_from(sequence).unwrap(), 1));
        }
        assert_eq!(code(pair.try_numbered(1, numbered(0, 5, 1))), ErrorCode::OutOfOrderSequence);
    }
}

#[test]
fn a_producer_whose_batches_have_left_a_busy_log_is_known_after_a_loss_of_power() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1]);
    pair.try_numbered(1, numbered(0, 0, 1)).unwrap();
    pair[1].trim(Some(1)).unwrap();
    pair.try_numbered(1, batch(1, 1)).unwrap();
    assert_eq!(pair[1].store_summaries(), 1);
    pair.lose_power(1);
    pair.lead(1, 2, &[1]);
    pair.pump();
    assert_eq!(offsets(&pair.try_numbered(1, numbered(0, 0, 1)).unwrap()), (0, 1));
}

#[test]
fn trimmed_producers_survive_a_loss_of_power_before_the_next_checkpoint() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    for sequence in 0..3 {
        pair.try_numbered(1, numbered(0, sequence, 1)).unwrap();
    }
    pair[1].trim(Some(2)).unwrap();
    pair.pump();
    for node in [1, 2] {
        pair.lose_power(node);
        pair.lead(node, 1 + node, &[node]);
        pair.pump();
        assert_eq!(pair.ends(node).log_start_offset, 2);
        for (sequence, offset) in (0..3).zip(0..) {
            let receipt = pair.try_numbered(node, numbered(0, sequence, 1)).unwrap();
            assert_eq!(offsets(&receipt), (offset, 1), "node {node}");
        }
    }
}

#[test]
fn producers_survive_a_loss_of_power_during_retention() {
    for operations in 0.. {
        let mut pair = Pair::new();
        pair.config.retention_ms = Some(1);
        pair.lead(1, 1, &[1]);
        pair.try_numbered(1, numbered(0, 0, 1)).unwrap();
        pair.wall_ms += 1_000;
        pair.wait_ms(1_000);
        let disk = pair[1].disk.clone();
        disk.stop_at(disk.operations() + operations);
        pair[1].maintain();
        if !disk.is_stopped() {
            return assert!(pair.ends(1).log_start_offset == 1 && operations > 0);
        }
        pair.lose_power(1);
        pair.lead(1, 2, &[1]);
        pair.pump();
        let receipt = pair.try_numbered(1, numbered(0, 0, 1)).unwrap();
        assert_eq!(offsets(&receipt), (0, 1), "after {operations} operations");
    }
}

/// Node 1 has trimmed a producer's batch, and is about to truncate below the end of its summary.
fn before_a_truncation_below_the_summary() -> Pair {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    pair.try_numbered(1, numbered(0, 0, 1)).unwrap();
    pair.try_numbered(1, batch(1, 1)).unwrap();
    pair[1].trim(Some(1)).unwrap();
    pair.pump();
    // An unclean election loses this record.
    pair.eligible = false;
    pair.assign(1, 1, 1, &[1]);
    pair.eligible = true;
    let _lost = pair.produce(1, 1, Acks::All);
    pair.drop_effects();
    assert_eq!(pair[1].store_summaries(), 1);
    pair[1].view.candidacy.set_loss_epoch(Some(2));
    pair.lead(2, 2, &[2]);
    pair
}

#[test]
fn trimmed_producers_survive_a_truncation_below_the_summary() {
    let mut pair = before_a_truncation_below_the_summary();
    pair.pump();
    assert_eq!(pair.ends(1).log_end_offset, 2);

    pair.lead(1, 3, &[1]);
    assert_eq!(offsets(&pair.try_numbered(1, numbered(0, 0, 1)).unwrap()), (0, 1));
}

#[test]
fn trimmed_producers_survive_a_loss_of_power_during_a_truncation() {
    for operations in 0.. {
        let mut pair = before_a_truncation_below_the_summary();
        let disk = pair[1].disk.clone();
        disk.stop_at(disk.operations() + operations);
        pair.pump();
        if !disk.is_stopped() {
            return assert!(pair.ends(1).log_end_offset == 2 && operations > 0);
        }
        pair.lose_power(1);
        pair.lead(1, 3, &[1]);
        pair.pump();
        let receipt = pair.try_numbered(1, numbered(0, 0, 1)).unwrap();
        assert_eq!(offsets(&receipt), (0, 1), "after {operations} operations");
    }
}

#[test]
fn who_writes_nothing_for_a_day_is_forgotten_and_nobody_sooner() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1]);
    let gap = |pair: &mut Pair| pair.try_numbered(1, numbered(0, 9, 1));
    pair.try_numbered(1, numbered(0, 0, 1)).unwrap();
    pair[1].maintain();
    // A day later by the clock: and it has only just written, with a clock that is a day behind.
    pair.wall_ms += 25 * 3_600_000;
    pair.try_numbered(1, numbered(0, 1, 1)).unwrap();
    pair[1].maintain();
    assert_eq!(code(gap(&mut pair)), ErrorCode::OutOfOrderSequence);
    pair.wall_ms += 3_600_000;
    pair[1].maintain();
    gap(&mut pair).unwrap();
}

#[test]
fn producers_without_identity_are_as_before() {
    let mut pair = Pair::new();
    pair.lead(1, 1, &[1, 2]);
    for _ in 0..2 {
        let mut all = BytesMut::new();
        for bytes in [batch(1, 1), numbered(0, 0, 1), batch(2, 2)] {
            all.extend_from_slice(&bytes);
        }
        let outcome = pair.try_numbered(1, all.freeze());
        // The second time one of them is a repetition that cannot be told from the others.
        assert!(outcome.is_ok() || code(outcome) == ErrorCode::InvalidRequest);
    }
    pair.try_numbered(1, batch(1, 1)).unwrap();
    pair.try_numbered(1, batch(1, 1)).unwrap();
    let count = batches(pair.bytes(2)).count();
    assert_eq!(count, 5);
}

#[test]
fn requests_that_wait_together_are_answered_as_they_would_be_alone() {
    // Sequence and records of each: all new; one repeated; one out of order.
    let groups: [&[_]; 3] =
        [&[(0, 2), (2, 1), (3, 3)], &[(6, 1), (3, 3), (7, 1)], &[(8, 1), (20, 1), (9, 2)]];
    let (mut alone, mut together) = (Pair::new(), Pair::new());
    alone.lead(1, 1, &[1, 2]);
    together.lead(1, 1, &[1, 2]);
    for group in groups {
        let requests = || group.iter().map(|&(sequence, records)| numbered(0, sequence, records));
        let waiting: Vec<_> =
            requests().map(|bytes| together.produce_batches(1, bytes, Acks::All)).collect();
        together.pump();
        for (mut outcome, bytes) in waiting.into_iter().zip(requests()) {
            assert_eq!(answered(&mut outcome), alone.try_numbered(1, bytes));
        }
    }
    assert_eq!(together.ends(1).log_end_offset, 11);
    assert_eq!(together.bytes(2), alone.bytes(2));
}
