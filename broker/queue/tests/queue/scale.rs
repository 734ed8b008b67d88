//! Bounds: what a queue holds and stores with many records, and how long retries wait.

use tidemark_protocol::{
    messages::QueueOutcome::{Accept, Release, Return},
    queue::{Acknowledgement, setting},
};

use crate::rig::{LOCK_MS, PARTITION, Rig, START_MS};

#[test]
fn a_held_record_blocks_no_other_and_is_all_that_is_stored() {
    let mut rig = Rig::new(&[]);
    (0..100).for_each(|_| rig.append(vec![(None, None); 1_000]));
    rig.settle();
    assert_eq!(rig.acquire(1, 1), [(0, 1)]);
    let mut accepted = 0;
    while let [(first, _), .., (last, _)] = rig.acquire(2, 500)[..] {
        rig.queue
            .acknowledge(rig.now, (2, LOCK_MS), &[Acknowledgement::new(first..last + 1, Accept)])
            .unwrap();
        accepted += last + 1 - first;
        rig.settle();
        assert!(rig.queue.memory_bytes() < 1_000);
    }
    let (frontier, unfinished) = rig.stored();
    assert_eq!((accepted, frontier, unfinished.len()), (99_999, 100_000, 1));
}

#[test]
fn the_memory_that_a_queue_reports_covers_what_it_allocates() {
    for (order, keys) in [("none", 1), ("key", 1), ("key", 10_000), ("key", u32::MAX)] {
        let mut rig = Rig::new(&[(setting::ORDER, order), (setting::DELAY_HEADER, "true")]);
        for batch in 0..20 {
            let numbers = batch * 1_000..(batch + 1) * 1_000;
            rig.append(numbers.map(|at| (Some(at % keys), Some(START_MS + 1 + i64::from(at)))));
        }
        let allocated = allocation_counter::measure(|| {
            while rig.scan() || rig.queue.take_write(512).map(|it| rig.queue.written(&it)).is_some()
            {
            }
        });
        let (allocated, reported) =
            (allocated.bytes_current, i64::try_from(rig.queue.memory_bytes()).unwrap());
        assert_eq!(rig.queue.counts().delayed, 20_000);
        assert!(
            (reported / 3..=reported).contains(&allocated),
            "{order}: {allocated} of {reported}"
        );
    }
}

#[test]
fn intake_stops_at_the_limit_of_waiting_records_and_when_memory_is_short() {
    for (limit, is_short, reason) in [("1000", false, "waiting"), ("1000000", true, "memory")] {
        let mut rig = Rig::new(&[(setting::WAITING_MAX, limit), (setting::DELAY_HEADER, "true")]);
        (0..50).for_each(|_| rig.append((1..=100).map(|ms| (None, Some(START_MS + ms)))));
        rig.queue.set_short_of_memory(is_short);
        rig.settle();
        assert!(rig.queue.counts().delayed <= 1_100);
        assert_eq!(rig.queue.describe(PARTITION, rig.end).stall.unwrap().reason, reason);
    }
}

#[test]
fn the_backoff_doubles_up_to_its_limit_and_outlasts_a_failover() {
    let limits = [(setting::BACKOFF, "1000"), (setting::BACKOFF_MAX, "3000")];
    let mut rig = Rig::new(&limits);
    rig.append([(None, None)]);
    rig.settle();
    assert_eq!(rig.acquire(1, 1), [(0, 1)]);
    for (count, wait_ms) in [(2, 1_000), (3, 2_000), (4, 3_000), (5, 3_000)] {
        rig.acknowledge(1, 0, Release).unwrap();
        rig.settle();
        rig.queue = rig.reopened();
        rig.wait(wait_ms - 1);
        assert_eq!(rig.acquire(1, 1), []);
        rig.wait(wait_ms / 5 + 1);
        assert_eq!(rig.acquire(1, 1), [(0, count)]);
    }
}

#[test]
fn a_returned_record_uses_up_no_attempt_and_needs_no_write() {
    let mut rig = Rig::new(&[(setting::DELIVERY_LIMIT, "1"), (setting::BACKOFF, "1000")]);
    rig.append([(None, None)]);
    rig.settle();
    for _ in 0..3 {
        assert_eq!(rig.acquire(1, 1), [(0, 1)]);
        rig.acknowledge(1, 0, Return).unwrap();
        assert!(!rig.write(512));
    }
}

#[test]
fn a_huge_range_costs_no_memory() {
    let mut rig = Rig::new(&[]);
    rig.append([(None, None); 10]);
    rig.settle();
    rig.acquire(1, 10);
    let allocated = allocation_counter::measure(|| {
        let huge = Acknowledgement::new(0..u64::MAX, Accept);
        rig.queue.acknowledge(rig.now, (1, LOCK_MS), &[huge]).unwrap_err();
    });
    assert!(allocated.bytes_total < 1_000);
    assert_eq!(rig.queue.counts().acquired, 10);
}

#[test]
fn records_that_fall_due_need_no_write() {
    let mut rig = Rig::new(&[(setting::DELAY_HEADER, "true")]);
    rig.append((0..1_000).map(|at| (None, Some(START_MS + 1 + at % 100))));
    rig.settle();
    rig.wait(50);
    assert_eq!(rig.queue.counts().available, 500);
    assert!(!rig.write(512));
    rig.queue = rig.reopened();
    rig.wait(0);
    assert_eq!(rig.queue.counts().available, 500);
}

#[test]
fn workers_that_change_pages_faster_than_they_are_written_do_not_starve_a_commit() {
    let mut rig = Rig::new(&[(setting::DELAY_HEADER, "true")]);
    // In every millisecond, a record falls due in each of 640 pages.
    rig.append((0..640 * 64).map(|at| (None, Some(START_MS + 1 + at % 64))));
    rig.settle();
    let mut first = None;
    while first.is_none_or(|ticket| !rig.queue.is_committed(ticket)) {
        rig.wait(1);
        for (offset, _) in rig.acquire(1, 640) {
            rig.acknowledge(1, offset, Accept).unwrap();
        }
        first.get_or_insert(rig.queue.ticket());
        rig.write(512);
    }
    assert!(rig.queue.counts().total() > 20_000, "only the end of the work let it commit");
    assert!(rig.queue.can_deliver());
}
