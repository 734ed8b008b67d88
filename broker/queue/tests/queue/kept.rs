//! Failed records in a group without a dead-letter topic, and records that the log deletes.

use tidemark_protocol::{
    Offset,
    messages::{
        QueueOutcome::{self, Accept, Reject, Release, Return},
        RecordChange, RecordState,
    },
    queue::{report_lease, setting},
};
use tidemark_queue::{Demand, GapConfirmation, KEPT_SPANS_MAX, Queue};

use crate::rig::{LOCK_MS, PARTITION, Rig};

/// Works until nothing is available.
fn work(rig: &mut Rig, outcome_of: impl Fn(Offset) -> QueueOutcome) {
    loop {
        rig.settle();
        if !rig.queue.can_deliver() {
            return;
        }
        for (offset, _) in rig.acquire(1, 500) {
            rig.acknowledge(1, offset, outcome_of(offset)).unwrap();
        }
    }
}

fn kept(rig: &Rig) -> Vec<Offset> {
    rig.queue.records(rig.now, 0, Some(RecordState::Kept)).map(|it| it.offset).collect()
}

#[test]
fn by_default_attempts_back_off_and_the_record_is_then_kept() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None)]);
    work(&mut rig, |_| Release);
    for wait_ms in [1_000, 2_000, 4_000, 8_000] {
        rig.wait(wait_ms - 1);
        assert_eq!(rig.acquire(1, 1), []);
        rig.wait(wait_ms / 5 + 1);
        work(&mut rig, |_| Release);
    }
    rig.queue = rig.reopened();
    assert_eq!(kept(&rig), [0]);
    // A worker may repeat its request after a lost response.
    rig.acknowledge(1, 0, Release).unwrap();
    let described = rig.queue.describe(PARTITION, rig.end);
    assert_eq!((described.start_offset, described.records.outstanding()), (1, 0));
    assert_eq!(described.stall, None);
    rig.queue.change(RecordChange::Requeue, &[0]).unwrap();
    assert_eq!(rig.acquire(1, 1), [(0, 1)]);
}

#[test]
fn a_worker_that_keeps_disconnecting_backs_off_too() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None)]);
    rig.settle();
    for count in [1, 2] {
        assert_eq!(rig.acquire(1, 1), [(0, count)]);
        rig.queue.release_all(rig.now, 1);
    }
    assert_eq!(rig.queue.counts().delayed, 1);
}

#[test]
fn scattered_failures_stop_nothing_and_none_is_forgotten_in_bounded_state() {
    for (is_short, spans_max) in [(false, KEPT_SPANS_MAX), (true, 512)] {
        let mut rig = Rig::new(&[(setting::WAITING_MAX, "10")]);
        rig.queue.set_short_of_memory(is_short);
        (0..3 * spans_max / 256).for_each(|_| rig.append([(None, None); 256]));
        work(&mut rig, |offset| if offset % 2 == 0 { Reject } else { Accept });
        assert_eq!(rig.queue.describe(PARTITION, rig.end).start_offset, rig.end);
        // The records of one fetch are in other states while their neighbours fail.
        let spans_max = spans_max + 500;
        assert!(rig.queue.memory_bytes() <= Queue::memory_bytes_for(spans_max));
        assert!(rig.pages.values().map(|page| page.ranges.len()).sum::<usize>() <= spans_max);
        let (_, stored) = rig.stored();
        let failed = stored.iter().map(|it| it.offset).filter(|offset| offset % 2 == 0);
        assert!(failed.eq((0..rig.end).step_by(2)));
        assert!(stored.iter().all(|it| it.offset % 2 == 0 || it.delivery_count == 0));
    }
}

#[test]
fn consecutive_failures_are_one_stored_range() {
    let mut rig = Rig::new(&[]);
    (0..20).for_each(|_| rig.append(vec![(None, None); 1_000]));
    work(&mut rig, |_| Reject);
    let ranges = rig.pages.values().flat_map(|page| &page.ranges);
    assert_eq!(ranges.map(|range| range.count).collect::<Vec<_>>(), [20_000]);
}

#[test]
fn a_kept_record_holds_no_key_even_after_an_earlier_release_has_stored_it_as_parked() {
    let mut rig = Rig::new(&[(setting::ORDER, "key")]);
    rig.append([(Some(7), None)]);
    work(&mut rig, |_| Reject);
    rig.pages.values_mut().flat_map(|page| &mut page.ranges).for_each(|range| range.due_ms = 0);
    rig.queue = rig.reopened();
    rig.append([(Some(7), None)]);
    rig.settle();
    assert_eq!(rig.acquire(1, 2), [(1, 1)]);
    assert!(rig.pages[&0].ranges[0].is_kept());
}

#[test]
fn only_records_that_waited_for_a_delivery_are_a_gap() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None); 3]);
    work(&mut rig, |offset| match offset {
        0 => Accept,
        1 => Reject,
        _ => Release,
    });
    rig.append([(None, None); 4]);
    rig.queue.set_log_start(6);
    assert_eq!(kept(&rig), [0; 0]);
    work(&mut rig, |_| Accept);
    assert_eq!((rig.reported, rig.queue.take_counters().expired), (4, 5));
}

#[test]
fn every_new_leader_finds_a_gap_until_a_worker_is_told() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None); 3]);
    work(&mut rig, |offset| if offset == 1 { Accept } else { Release });
    rig.append([(None, None); 4]);
    for _ in 0..2 {
        rig.queue.set_log_start(6);
        rig.settle();
        let described = rig.queue.describe(PARTITION, rig.end);
        assert_eq!((described.start_offset, described.records.total()), (6, 1));
        assert_eq!(rig.listed(&rig.queue).count(), 0);
        assert!(rig.queue.can_deliver(), "waiting workers are woken");
        rig.queue = rig.reopened();
    }
    for _ in 0..2 {
        rig.queue.set_log_start(6);
        work(&mut rig, |_| Accept);
        assert_eq!((rig.reported, rig.stored()), (5, (7, Vec::new())));
        rig.queue = rig.reopened();
    }
}

/// Returns how many deleted records a worker is told of, and how many ranges it gets.
fn fetch(rig: &mut Rig, log_start: Offset, gap: GapConfirmation) -> (u64, usize) {
    rig.queue.set_log_start(log_start);
    rig.settle();
    let acquired = rig.queue.acquire(rig.now, Demand { gap, ..Demand::new(1, 1, LOCK_MS) });
    rig.settle();
    (acquired.deleted_records, acquired.ranges.len())
}

#[test]
fn a_gap_is_reported_until_a_worker_confirms_it() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None); 10]);
    for _ in 0..2 {
        assert_eq!(fetch(&mut rig, 3, GapConfirmation::Pending), (3, 0));
        rig.queue = rig.reopened();
    }
    let confirmation = GapConfirmation::Given { records: 3, log_start_offset: 3 };
    assert_eq!(fetch(&mut rig, 4, confirmation).0, 1, "the gap has grown since its report");
    rig.queue = rig.reopened();
    for _ in 0..2 {
        assert_eq!(fetch(&mut rig, 6, confirmation), (2, 0), "a later gap is not confirmed");
    }
    let confirmation = GapConfirmation::Given { records: 2, log_start_offset: 6 };
    assert_eq!(fetch(&mut rig, 6, confirmation).0, 0);
    assert_eq!(fetch(&mut rig, 6, GapConfirmation::Pending).1, 1);
}

/// Returns how many deleted records a gateway is told of, and the offset that it gets.
fn relay(rig: &mut Rig, log_start: Offset, holder: u64) -> (u64, Option<Offset>) {
    let demand = Demand { gap: GapConfirmation::Relayed, ..Demand::new(holder, 1, LOCK_MS) };
    rig.queue.set_log_start(log_start);
    rig.queue.acquire(rig.now, Demand { records_max: 0, ..demand });
    rig.settle();
    let acquired = rig.queue.acquire(rig.now, demand);
    (acquired.deleted_records, acquired.ranges.first().map(|range| range.start))
}

#[test]
fn only_a_record_that_came_with_a_relayed_report_confirms_it() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None); 20]);
    assert_eq!(relay(&mut rig, 0, 1), (0, Some(0)));
    assert_eq!(relay(&mut rig, 4, 2), (3, Some(4)));
    rig.acknowledge(1, 0, Accept).unwrap();
    rig.acknowledge(2, 4, Return).unwrap();
    assert_eq!(relay(&mut rig, 4, 3), (3, Some(4)));
    assert_eq!(relay(&mut rig, 7, 4), (5, Some(7)));
    rig.acknowledge(3, 4, Accept).unwrap();
    rig.acknowledge(report_lease(3), 3, Accept).unwrap();
    assert_eq!(relay(&mut rig, 7, 5), (5, Some(8)), "those were told of fewer records");
    rig.acknowledge(4, 7, Accept).unwrap();
    assert_eq!(relay(&mut rig, 7, 6), (0, Some(9)));
    assert_eq!(rig.queue.take_counters().expired, 5);
}

#[test]
fn a_relayed_report_outlasts_its_leader_and_blocks_no_key() {
    let mut rig = Rig::new(&[(setting::ORDER, "key")]);
    rig.append([(Some(1), None); 10]);
    rig.settle();
    for holder in [1, 2] {
        assert_eq!(relay(&mut rig, 3, holder), (3, Some(3)));
        assert_eq!(rig.stored().1.first().map_or(3, |record| record.offset), 3);
        rig.queue = rig.reopened();
    }
    assert_eq!(fetch(&mut rig, 3, GapConfirmation::Pending).0, 3, "a native worker is told too");
    rig.acknowledge(report_lease(3), 2, Accept).unwrap();
    rig.settle();
    rig.queue = rig.reopened();
    assert_eq!(relay(&mut rig, 3, 3), (0, Some(3)));
}
