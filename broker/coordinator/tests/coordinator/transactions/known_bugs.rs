//! Bugs of other coordinators, each reproduced in as few steps as possible. The numbers are Kafka's
//! issues.

use proptest::prelude::*;
use tidemark_coordinator::{
    TransactionConfig,
    transactions::{MarkerResult, TransactionState},
};
use tidemark_protocol::{ErrorCode, messages::ProducerIdentity};

use super::coordinator::{World, partition};

fn world(epoch_max: i16) -> World {
    World::new(TransactionConfig { epoch_max, ..TransactionConfig::default() })
}

fn next(identity: ProducerIdentity) -> ProducerIdentity {
    ProducerIdentity { epoch: identity.epoch + 1, ..identity }
}

/// A producer ended a transaction with an epoch that the coordinator was about to give to another
/// one.
#[test]
fn kafka_9600_an_end_in_an_epoch_that_was_never_issued_is_refused() {
    let mut world = world(i16::MAX);
    let producer = world.init("t").unwrap();
    world.add("t", producer, 0).unwrap();
    for commit in [true, false] {
        let ahead = world.end("t", next(producer), commit);
        assert_eq!(ahead, Err(ErrorCode::InvalidProducerEpoch));
    }
    assert_eq!(world.add("t", next(producer), 1), Err(ErrorCode::InvalidProducerEpoch));
    assert_eq!(world.transaction("t").state, TransactionState::Ongoing);
    // Also in the epoch that fencing has just started.
    assert_eq!(world.init("t"), Err(ErrorCode::ConcurrentTransactions));
    assert_eq!(world.end("t", producer, true), Err(ErrorCode::ProducerFenced));
    assert!(world.end("t", next(producer), true).is_err());
    assert_eq!(world.transaction("t").state, TransactionState::PrepareAbort);
}

/// Every attempt to fence raised the epoch, until none were left.
#[test]
fn kafka_9666_repeated_fencing_uses_one_epoch() {
    let mut world = world(i16::MAX);
    let producer = world.init("t").unwrap();
    world.add("t", producer, 0).unwrap();
    for _ in 0..10 {
        assert_eq!(world.init("t"), Err(ErrorCode::ConcurrentTransactions));
    }
    assert_eq!(world.transaction("t").producer_epoch, producer.epoch + 1);
}

/// Markers of one transaction were awaited for the next one of the same producer id, or responses
/// counted for it.
#[test]
fn kafka_9777_10080_16352_responses_for_another_transaction_complete_nothing() {
    let mut world = world(i16::MAX);
    let producer = world.init("t").unwrap();
    world.add("t", producer, 0).unwrap();
    let producer = world.end("t", producer, true).unwrap();
    let first = world.markers().remove(0);
    world.written(&first);
    let written = world.log.len();
    // A late repetition completes nothing again.
    world.written(&first);
    assert_eq!(world.log.len(), written);

    world.add("t", producer, 0).unwrap();
    world.written(&first);
    assert_eq!(world.transaction("t").state, TransactionState::Ongoing);
    world.end("t", producer, false).unwrap();
    world.written(&first);
    assert_eq!(world.transaction("t").state, TransactionState::PrepareAbort);
    let second = world.markers().remove(0);
    world.written(&second);
    assert_eq!(world.transaction("t").state, TransactionState::CompleteAbort);
}

/// The coordinator failed over before all markers were written, and took responses to the old
/// markers for responses to its own.
#[test]
fn kafka_16352_a_decided_transaction_completes_after_a_failover() {
    let mut world = world(i16::MAX);
    let producer = world.init("t").unwrap();
    world.add("t", producer, 0).unwrap();
    world.add("t", producer, 1).unwrap();
    world.end("t", producer, true).unwrap();
    let old = world.markers().remove(0);
    world.written_in(&old, partition(0), MarkerResult::Written);
    world.fail_over();
    let new = world.markers().remove(0);
    assert_eq!(new.partitions, old.partitions, "the log does not say which markers are written");
    assert!(new.coordinator_epoch > old.coordinator_epoch);
    world.written_in(&new, partition(1), MarkerResult::TopicDeleted);
    assert_eq!(world.transaction("t").state, TransactionState::PrepareCommit);
    world.written_in(&new, partition(0), MarkerResult::Written);
    assert_eq!(world.transaction("t").state, TransactionState::CompleteCommit);
}

/// Idle ids never expired, because the search covered only producers in a certain epoch.
#[test]
fn kafka_14880_idle_ids_expire() {
    let config = TransactionConfig { retention_ms: 1_000, ..TransactionConfig::default() };
    let mut world = World::new(config);
    for id in ["empty", "ended", "open", "decided"] {
        let producer = world.init(id).unwrap();
        if id != "empty" {
            world.add(id, producer, 0).unwrap();
        }
        if id == "ended" || id == "decided" {
            world.end(id, producer, true).unwrap();
        }
        let sent = world.markers();
        if id == "ended" {
            world.written(&sent[0]);
        }
    }
    world.wait(1_000);
    // The open transaction has timed out and is decided too.
    world.wait(600_000);
    let left: Vec<_> = world.coordinator.state().keys().cloned().collect();
    assert_eq!(left, ["decided", "open"]);
    assert_eq!(world.init("empty").unwrap().epoch, 0);
}

/// Ending a transaction in the last epoch raised the epoch twice and overflowed it.
#[test]
fn kafka_18660_19367_no_end_exceeds_the_last_epoch() {
    for epoch_max in 1..4 {
        let mut world = world(epoch_max);
        let mut producer = world.init("t").unwrap();
        for round in 0..12 {
            world.add("t", producer, 0).unwrap();
            // `write` asserts that the epoch is valid.
            producer = match round % 3 {
                0 => {
                    let next = world.end("t", producer, true).unwrap();
                    let sent = world.markers();
                    world.written(&sent[0]);
                    next
                }
                1 => {
                    world.wait(1_000);
                    let sent = world.markers();
                    world.written(&sent[0]);
                    world.init_again("t", Some(producer)).unwrap()
                }
                _ => {
                    assert_eq!(world.init("t"), Err(ErrorCode::ConcurrentTransactions));
                    let sent = world.markers();
                    world.written(&sent[0]);
                    world.init("t").unwrap()
                }
            };
            assert!((0..epoch_max).contains(&producer.epoch), "{producer:?}");
        }
    }
}

/// A producer that has used up its epochs learns its next id when the end is decided, before the
/// markers are written. Its next requests were rejected for an unknown producer id, and the
/// producer considered itself fenced.
#[test]
fn a_producer_with_a_new_id_waits_for_the_markers_too() {
    let mut world = world(1);
    let producer = world.init("t").unwrap();
    world.add("t", producer, 0).unwrap();
    let successor = world.end("t", producer, true).unwrap();
    assert_ne!(successor.producer_id, producer.producer_id);
    let concurrent = ErrorCode::ConcurrentTransactions;
    assert_eq!(world.add("t", successor, 1), Err(concurrent));
    assert_eq!(world.end("t", successor, false), Err(concurrent));
    assert_eq!(world.init_again("t", Some(successor)), Err(concurrent));
    assert_eq!(world.add("t", next(successor), 1), Err(ErrorCode::InvalidProducerId));
    let sent = world.markers();
    world.written(&sent[0]);
    assert_eq!(world.add("t", successor, 1), Ok(()));
}

/// A transaction that timed out in the last epoch stayed open forever.
#[test]
fn kafka_20090_a_transaction_in_the_last_epoch_times_out() {
    let mut world = world(1);
    let producer = world.init("t").unwrap();
    world.add("t", producer, 0).unwrap();
    world.wait(1_000);
    assert_eq!(world.transaction("t").state, TransactionState::PrepareAbort);
    assert_eq!(world.end("t", producer, true), Err(ErrorCode::TransactionAborted));
    assert_eq!(world.end("t", producer, false), Err(ErrorCode::ConcurrentTransactions));
    let sent = world.markers();
    assert_eq!(sent[0].producer, next(producer));
    world.written(&sent[0]);
    // No producer may continue in the epoch of the markers, least of all the one that timed out.
    assert_eq!(world.add("t", next(producer), 0), Err(ErrorCode::ProducerFenced));
    assert_eq!(world.add("t", producer, 0), Err(ErrorCode::TransactionAborted));
    let successor = world.init_again("t", Some(producer)).unwrap();
    assert!(successor.producer_id != producer.producer_id && successor.epoch == 0);
    assert_eq!(world.init_again("t", Some(producer)), Ok(successor), "the answer was lost");
    assert_eq!(world.add("t", successor, 0), Ok(()));
    assert_eq!(world.init_again("t", Some(producer)), Err(ErrorCode::ProducerFenced));
}

/// A producer that aborted a transaction which had timed out in the last epoch got the epoch of the
/// markers, which no producer may use.
#[test]
fn no_producer_gets_the_epoch_of_the_markers() {
    let mut world = world(1);
    let producer = world.init("t").unwrap();
    world.add("t", producer, 0).unwrap();
    world.wait(1_000);
    let sent = world.markers();
    world.written(&sent[0]);
    assert_eq!(world.end("t", producer, false), Err(ErrorCode::TransactionAborted));
    let successor = world.init_again("t", Some(producer)).unwrap();
    assert_eq!(world.add("t", successor, 0), Ok(()));
}

/// KIP-890, as described in Jepsen's report: a delayed end commits or aborts a later transaction.
#[test]
fn a_delayed_end_does_nothing_to_a_later_transaction() {
    let mut world = world(i16::MAX);
    let first = world.init("t").unwrap();
    world.add("t", first, 0).unwrap();
    let second = world.end("t", first, true).unwrap();
    let sent = world.markers();
    world.written(&sent[0]);
    world.add("t", second, 0).unwrap();
    for commit in [true, false] {
        assert_eq!(world.end("t", first, commit), Err(ErrorCode::ProducerFenced));
    }
    assert_eq!(world.add("t", first, 1), Err(ErrorCode::ProducerFenced));
    assert_eq!(world.transaction("t").state, TransactionState::Ongoing);
    assert_eq!(world.transaction("t").partitions, [partition(0)].into());
}

proptest! {
    /// A repeated request of the owner gets the same response and changes nothing.
    #[test]
    fn a_repeated_request_gets_the_same_response(
        steps in prop::collection::vec(0..5_u8, 1..40),
        epoch_max in 1..5_i16,
    ) {
        let mut world = world(epoch_max);
        let mut producer = world.init("t").unwrap();
        for step in steps {
            let open = world.transaction("t").state == TransactionState::Ongoing;
            match step {
                0 => {
                    world.add("t", producer, 0).unwrap();
                    let written = world.log.len();
                    world.add("t", producer, 0).unwrap();
                    prop_assert_eq!(world.log.len(), written);
                }
                1 | 2 if open || step == 2 => {
                    let next = world.end("t", producer, step == 1).unwrap();
                    for markers in world.markers() {
                        world.written(&markers);
                    }
                    let written = world.log.len();
                    prop_assert_eq!(world.end("t", producer, step == 1), Ok(next));
                    prop_assert_eq!(world.log.len(), written);
                    producer = next;
                }
                3 => {
                    let before = producer;
                    producer = match world.init_again("t", Some(before)) {
                        Err(ErrorCode::ConcurrentTransactions) => {
                            for markers in world.markers() {
                                world.written(&markers);
                            }
                            world.init_again("t", Some(before)).unwrap()
                        }
                        outcome => outcome.unwrap(),
                    };
                    let written = world.log.len();
                    prop_assert_eq!(world.init_again("t", Some(before)), Ok(producer));
                    prop_assert_eq!(world.log.len(), written);
                }
                4 => {
                    world.fail_over();
                    for markers in world.markers() {
                        world.written(&markers);
                    }
                }
                _ => {}
            }
        }
    }
}
