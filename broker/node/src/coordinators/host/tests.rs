//! Tests of how requests are handled while a coordinator starts, fails and stops.

mod bench;
mod driver;

use std::{sync::atomic::Ordering, thread, time::Duration};

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{Durability, ProduceReceipt},
};
use tidemark_runtime::tasks::Shutdown;

use self::bench::{Bench, ID, ME, rot};
use super::{
    RELOAD_PAUSE_MAX, State, Ticket,
    parked::{PARKED_MAX, PARKED_MAX_MS},
};

const BOTH: &[u32] = &[1, 2];

#[test]
fn a_request_waits_for_the_log_to_be_read_and_then_says_which_partition_it_waits_for() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.turn();
    assert!(bench.is_loading());
    let mut early = bench.ask();
    assert!(early.try_recv().is_err(), "it waits");
    let mut late = bench.now();
    late.mono_ms += PARKED_MAX_MS;
    bench.host().unpark(late, 0);
    let refused = early.try_recv().unwrap().unwrap_err();
    assert_eq!(refused.code, ErrorCode::CoordinatorLoading);
    assert_eq!(refused.message, "__counters/0 is loading");
    bench.settle();
    let mut answer = bench.ask();
    assert!(answer.try_recv().is_err(), "its record is not committed yet");
    bench.settle();
    // The opening came first.
    assert_eq!(answer.try_recv().unwrap().unwrap(), 1);
}

#[test]
fn parked_requests_are_handled_in_order_unless_their_client_is_gone() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.turn();
    let [mut first, gone, mut last] = [(); 3].map(|()| bench.ask_patiently());
    drop(gone);
    bench.settle();
    assert_eq!([first.try_recv().unwrap(), last.try_recv().unwrap()], [Ok(1), Ok(2)]);
}

#[test]
fn a_request_does_not_overtake_one_that_waits_for_metadata() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.settle();
    let now = bench.now();
    bench.host().metadata = None;
    bench.host().metadata_changed(now);
    let (mut first, mut second) = (bench.ask_patiently(), bench.ask());
    bench.settle();
    assert_eq!([first.try_recv().unwrap(), second.try_recv().unwrap()], [Ok(1), Ok(2)]);
}

#[test]
fn parked_requests_are_bounded_and_end_with_the_leadership() {
    let mut bench = Bench::new();
    bench.assign(ME, 1, (&[ME], 2));
    bench.settle();
    let mut parked: Vec<_> = (0..PARKED_MAX).map(|_| bench.ask_patiently()).collect();
    let too_many = bench.ask_patiently().try_recv().unwrap();
    assert_eq!(too_many.unwrap_err().code, ErrorCode::CoordinatorLoading);
    bench.settle();
    assert!(parked[0].try_recv().is_err(), "it still waits");
    bench.pass(Duration::from_millis(PARKED_MAX_MS));
    bench.turn();
    for one in &mut parked {
        assert_eq!(one.try_recv().unwrap().unwrap_err().code, ErrorCode::CoordinatorLoading);
    }
    let mut last = bench.ask_patiently();
    bench.follow(2);
    bench.settle();
    assert_eq!(last.try_recv().unwrap().unwrap_err().code, ErrorCode::NotCoordinator);
}

#[test]
fn a_broker_that_does_not_lead_says_so() {
    let mut bench = Bench::new();
    assert_eq!(bench.refusal().code, ErrorCode::NotCoordinator);
    bench.follow(1);
    bench.settle();
    assert_eq!(bench.refusal().code, ErrorCode::NotCoordinator);
    // It leads, and the host has not looked.
    bench.lead(2);
    let mut answer = bench.ask();
    bench.settle();
    assert_eq!(answer.try_recv().unwrap(), Ok(1));
}

#[test]
fn leadership_that_ends_while_the_log_is_read_ends_that_too() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.turn();
    bench.follow(2);
    bench.settle();
    assert_eq!(bench.refusal().code, ErrorCode::NotCoordinator);
    bench.lead(3);
    bench.settle();
    let mut answer = bench.ask();
    bench.settle();
    assert!(answer.try_recv().unwrap().is_ok());
}

#[test]
fn requests_that_wait_are_refused_when_leadership_moves_away() {
    let mut bench = Bench::new();
    bench.assign(ME, 1, (BOTH, 2));
    bench.settle();
    let mut waiting = bench.ask();
    bench.settle();
    assert!(waiting.try_recv().is_err(), "the other has not got the record");
    bench.follow(2);
    bench.settle();
    let told = waiting.try_recv().unwrap().unwrap_err();
    assert_eq!(told.code, ErrorCode::NotCoordinator, "{told}");
    assert_eq!(bench.refusal().code, ErrorCode::NotCoordinator);
}

/// Of a coordinator that led, and follows.
fn with_a_damaged_log() -> Bench {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.settle();
    bench.follow(2);
    bench.settle();
    rot(&bench.disk);
    bench
}

#[test]
fn a_log_that_is_damaged_is_not_served_and_says_so() {
    let mut bench = with_a_damaged_log();
    bench.lead(3);
    bench.settle();
    let refused = bench.refusal();
    assert_eq!(refused.code, ErrorCode::CorruptData, "{refused}");
    assert!(refused.message.starts_with("__counters/0 cannot be read: "), "{refused}");
    // It is not read again before it was repaired, or another broker has led.
    bench.pass(RELOAD_PAUSE_MAX);
    bench.turn();
    assert!(!bench.is_loading());
    bench.view.count_repair();
    bench.pass(RELOAD_PAUSE_MAX);
    bench.turn();
    assert!(bench.is_loading());
    bench.follow(4);
    bench.settle();
    assert_eq!(bench.refusal().code, ErrorCode::NotCoordinator);
}

#[test]
fn requests_wait_while_a_damaged_log_is_handed_over() {
    let mut bench = with_a_damaged_log();
    // A look at every checksum.
    bench.view.reader.offset_for_timestamp(0, 1).unwrap_err();
    bench.assign(ME, 3, (BOTH, 1));
    bench.settle();
    let refused = bench.refusal();
    assert_eq!(refused.code, ErrorCode::CoordinatorLoading, "{refused}");
    assert!(refused.message.contains("about to be led by another broker"), "{refused}");
    // The other replica is not in sync any more: no broker can take over.
    bench.assign(ME, 3, (&[ME], 1));
    bench.settle();
    assert_eq!(bench.refusal().code, ErrorCode::CorruptData);
}

/// The coordinator takes the log for longer than it is, and its next append fails.
fn fail(bench: &mut Bench) {
    let active = bench.host().serving(ID.partition).unwrap();
    active.next_offset += 5;
    active.machine.end += 5;
    let mut waiting = bench.ask();
    bench.settle();
    let told = waiting.try_recv().unwrap().unwrap_err();
    assert_eq!(told.code, ErrorCode::NotCoordinator, "{told}");
}

#[test]
fn a_coordinator_that_failed_says_why_until_the_next_one_has_read_the_log() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.settle();
    fail(&mut bench);
    let refused = bench.refusal();
    assert_eq!(refused.code, ErrorCode::CoordinatorLoading);
    let State::Pausing { why, .. } = &bench.host().slots[0].state else { panic!("it goes on") };
    assert!(!why.is_empty());
    assert_eq!(refused.message, format!("__counters/0 is temporarily unavailable: {why}"));
    bench.pass(RELOAD_PAUSE_MAX);
    bench.settle();
    let mut answer = bench.ask();
    bench.settle();
    assert!(answer.try_recv().unwrap().is_ok());
}

#[test]
fn a_coordinator_that_failed_is_not_loaded_where_another_broker_leads() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.settle();
    fail(&mut bench);
    bench.follow(2);
    bench.settle();
    assert_eq!(bench.refusal().code, ErrorCode::NotCoordinator);
    bench.pass(RELOAD_PAUSE_MAX);
    bench.turn();
    bench.assert_is_idle();
}

/// What an ended coordinator appended may be committed when the next one serves, in the same leader
/// epoch.
#[test]
fn the_outcome_of_an_append_is_for_the_coordinator_that_sent_it() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.settle();
    let former = Ticket { partition: ID.partition, instance: bench.host().slots[0].instance };
    fail(&mut bench);
    bench.pass(RELOAD_PAUSE_MAX);
    bench.settle();
    let receipt = ProduceReceipt {
        base_offset: 1,
        record_count: 1,
        leader_epoch: 1,
        durability: Durability::Disk,
        replicas_memory: 1,
        replicas_durable: 1,
        log_start_offset: 0,
    };
    let refused = Failure::new(ErrorCode::NotEnoughReplicas, "too few are in sync");
    for outcome in [Ok(receipt), Err(refused)] {
        let now = bench.now();
        bench.host().appended(now, former, outcome);
        let mut answer = bench.ask();
        bench.settle();
        assert!(answer.try_recv().unwrap().is_ok());
    }
}

/// Where there are many groups it takes long, and a broker whose heartbeats come late loses its
/// leaderships: then it would have to begin again, without end.
#[tokio::test]
async fn a_log_is_read_without_holding_up_the_threads_of_the_network() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.settle();
    let mut answer = bench.ask();
    bench.settle();
    assert!(answer.try_recv().unwrap().is_ok());
    let shutdown = Shutdown::new();
    let (task, handle, _senders) = bench.task(shutdown.clone());
    let looking = async {
        while handle.counts().serving.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        let made_on = handle.visit(ID.partition, |machine| machine.made_on.clone()).await;
        shutdown.start();
        made_on.unwrap()
    };
    let ((), made_on) = tokio::join!(task.run(shutdown.clone()), looking);
    assert_eq!(made_on.len(), 2, "one record, and the end");
    assert!(!made_on.contains(&thread::current().id()));
}

#[tokio::test]
async fn a_broker_that_stops_refuses_requests_that_wait() {
    let mut bench = Bench::new();
    // Nothing is committed: the other broker has no records.
    bench.assign(ME, 1, (BOTH, 2));
    let shutdown = Shutdown::new();
    let (task, handle, _senders) = bench.task(shutdown.clone());
    let stopping = async {
        while handle.counts().serving.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        let asked = handle.ask(ID.partition, ());
        let stop = async {
            tokio::task::yield_now().await;
            shutdown.start();
        };
        tokio::join!(asked, stop).0
    };
    let ((), asked) = tokio::join!(task.run(shutdown.clone()), stopping);
    let refused = asked.unwrap_err();
    assert_eq!(
        (refused.code, &*refused.message),
        (ErrorCode::NotCoordinator, "the broker is stopping")
    );
}

#[test]
fn with_too_few_in_sync_nothing_is_read_or_written_before_there_are_enough() {
    let mut bench = Bench::new();
    bench.assign(ME, 1, (&[ME], 2));
    for _ in 0..2 {
        bench.turn();
        assert!(!bench.is_loading());
        let refused = bench.refusal();
        assert_eq!(refused.code, ErrorCode::CoordinatorLoading);
        let why =
            "__counters/0 is temporarily unavailable: it has 1 in sync, min_insync_replicas is 2";
        assert_eq!(refused.message, why);
        bench.pass(RELOAD_PAUSE_MAX);
    }
    assert_eq!(bench.view.reader.log_end_offset(), 0);
    bench.turn();
    bench.assert_is_idle();
    bench.assign(ME, 1, (BOTH, 2));
    bench.settle();
    assert_eq!(bench.view.reader.log_end_offset(), 1, "the opening");
}

#[test]
fn a_broker_below_the_minimum_that_loses_leadership_says_so() {
    let mut bench = Bench::new();
    bench.assign(ME, 1, (&[ME], 2));
    bench.settle();
    bench.follow(2);
    bench.settle();
    assert_eq!(bench.refusal().code, ErrorCode::NotCoordinator);
}

#[test]
fn a_coordinator_whose_opening_is_not_committed_answers_when_enough_are_in_sync() {
    let mut bench = Bench::new();
    bench.assign(ME, 1, (BOTH, 2));
    bench.settle();
    let mut answer = bench.ask();
    bench.settle();
    bench.assign(ME, 1, (&[ME], 2));
    bench.settle();
    assert!(answer.try_recv().is_err(), "not even the opening is committed");
    bench.assign(ME, 1, (&[ME], 1));
    bench.settle();
    assert_eq!(answer.try_recv().unwrap().unwrap(), 1);
}

/// Nothing is tried again before it can succeed, and it counts as one failure.
#[test]
fn a_coordinator_that_falls_below_the_minimum_is_loaded_once_when_there_are_enough() {
    let mut bench = Bench::new();
    bench.lead(1);
    bench.settle();
    bench.assign(ME, 1, (&[ME], 2));
    let mut refused = bench.ask();
    bench.settle();
    let told = refused.try_recv().unwrap().unwrap_err();
    assert_eq!(told.code, ErrorCode::NotCoordinator);
    assert!(matches!(bench.host().slots[0].state, State::TooFewInSync { .. }));
    assert_eq!(bench.host().slots[0].failures, 1);
    let end = bench.view.reader.log_end_offset();
    for _ in 0..3 {
        bench.pass(RELOAD_PAUSE_MAX);
        bench.settle();
    }
    assert_eq!(bench.view.reader.log_end_offset(), end, "nothing was tried");
    bench.assign(ME, 1, (&[ME], 1));
    bench.settle();
    assert_eq!((bench.host().slots[0].instance, bench.host().slots[0].failures), (2, 0));
    let mut answer = bench.ask();
    bench.settle();
    assert!(answer.try_recv().unwrap().is_ok());
}
