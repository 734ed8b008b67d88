//! Single situations: timestamps under a group's delay, renewals, and compacted records.

use tidemark_protocol::{
    Offset,
    messages::{QueueOutcome, RecordState},
    queue::{Acknowledgement, setting},
};
use tidemark_queue::Demand;

use crate::rig::{Rig, START_MS};

const MINUTE_MS: i64 = 60_000;

/// A queue with a delay of ten minutes, and batches of records that are dated so many minutes ahead.
fn delayed(batches: &[&[i64]]) -> Rig {
    let mut rig = Rig::new(&[(setting::DELAY, "600000")]);
    for batch in batches {
        rig.append_dated(batch.iter().map(|it| ((None, None), START_MS + it * MINUTE_MS)));
    }
    rig
}

fn delivered_after(rig: &mut Rig, minutes: u64) -> Vec<Offset> {
    rig.wait(minutes * MINUTE_MS.cast_unsigned());
    while rig.scan_batches(usize::MAX) || rig.write(512) {}
    let offsets: Vec<_> = rig.acquire(0, 100).into_iter().map(|(offset, _)| offset).collect();
    for offset in &offsets {
        rig.acknowledge(0, *offset, QueueOutcome::Accept).unwrap();
    }
    offsets
}

#[test]
fn a_record_that_is_dated_ahead_holds_up_no_other() {
    for batches in [&[&[30][..], &[0, 0]][..], &[&[30, 0, 0]]] {
        let mut rig = delayed(batches);
        assert_eq!(delivered_after(&mut rig, 9), [0; 0]);
        assert_eq!(delivered_after(&mut rig, 1), [1, 2]);
        let listed = rig.queue.records(rig.now, 0, None).map(|it| (it.offset, it.state));
        assert_eq!(listed.collect::<Vec<_>>(), [(0, RecordState::Delayed)]);
        assert_eq!(delivered_after(&mut rig, 29), [0; 0]);
        assert_eq!(delivered_after(&mut rig, 1), [0]);
    }
}

#[test]
fn nor_does_one_whose_timestamp_has_passed_when_it_is_first_read() {
    let mut rig = delayed(&[&[8], &[0]]);
    assert_eq!(delivered_after(&mut rig, 10), [1]);
    assert_eq!(delivered_after(&mut rig, 8), [0]);
}

#[test]
fn records_in_the_order_of_their_timestamps_wait_without_memory() {
    let mut rig = delayed(&[&[-2], &[-1, 0]]);
    assert_eq!(delivered_after(&mut rig, 1), [0; 0]);
    assert_eq!(rig.queue.memory_bytes(), 0);
}

#[test]
fn a_renewal_without_a_duration_repeats_that_of_the_lock() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None)]);
    rig.settle();
    rig.queue.acquire(rig.now, Demand::new(0, 1, 60_000));
    rig.wait(10_000);
    let renewal = Acknowledgement::new(0..1, QueueOutcome::Renew);
    rig.queue.acknowledge(rig.now, (0, 0), &[renewal]).unwrap();
    assert_eq!(rig.queue.next_tick_ms(rig.now), Some(70_000));
}

#[test]
fn a_record_that_compaction_has_removed_is_counted() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None)]);
    rig.settle();
    rig.acquire(0, 1);
    rig.queue.not_found(0, 0..1);
    assert_eq!(rig.queue.take_counters().expired, 1);
}
