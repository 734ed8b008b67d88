//! Disks that are nearly full, and sizes that differ from the space that replicas take.

use std::collections::BTreeMap;

use tidemark_controller::{balancing::State, plan::Goal};

use super::{
    small,
    world::{DAY_MS, GIB, World},
};

const MIB: u64 = 1 << 20;
const HOUR_MS: u64 = DAY_MS / 24;

/// Three brokers with a topic, and an empty fourth one in the rack of the first.
fn grown(capacity: u64, partitions: u32, bytes: u64) -> World {
    let mut world = World::new(1);
    (0..3).for_each(|_| world.add_broker(capacity));
    world.add_topic("t", partitions, (bytes, 0));
    world.add_broker(capacity);
    world.switch(true, 100);
    world
}

#[test]
fn a_full_disk_returns_replicas_to_the_broker_that_they_left() {
    let mut world = grown(1_000 * GIB, 60, 5 * GIB);
    world.converge();
    world.other_bytes.insert(4, 750 * GIB);
    world.converge();
    assert!(world.fill()[&4] <= 850, "{:?}", world.fill());
    assert!(world.begun.iter().any(|it| world.is_return(it)));
}

#[test]
fn a_replica_returns_only_if_nothing_else_can_move() {
    let mut world = grown(1_000 * GIB, 60, 5 * GIB);
    world.converge();
    (0..3).for_each(|_| world.add_broker(1_000 * GIB));
    // Broker 7 is in the same rack as 1 and 4, and fuller than 1.
    world.other_bytes.extend([(4, 750 * GIB), (7, 500 * GIB)]);
    world.converge();
    assert!(world.fill()[&4] <= 850, "{:?}", world.fill());
    assert!(!world.begun.iter().any(|it| world.is_return(it)));
}

#[test]
fn disks_that_fill_in_turn_return_a_replica_once_a_day() {
    let mut world = grown(1_000 * GIB, 60, 5 * GIB);
    world.converge();
    world.switch(true, 10);
    // The first moves expire while the returns that reversed them are still recent.
    world.clock_ms += 20 * HOUR_MS;
    for full in [4, 1, 4, 1] {
        world.clock_ms += 2 * HOUR_MS;
        world.other_bytes = [(full, 860 * GIB)].into();
        world.converge();
        world.fail_over();
    }
    assert_eq!(world.fill()[&1], 860 + 300, "every replica has returned to broker 1");
    world.stays_still(20);
    world.clock_ms += DAY_MS;
    world.converge();
    assert_eq!(world.fill()[&1], 860);
}

#[test]
fn preallocated_space_counts_toward_the_fill_limit() {
    for late_space in [None, Some(BTreeMap::new())] {
        let mut world = grown(1_000 * MIB, 40, 5 * MIB);
        (world.preallocated, world.late_space) = (10 * MIB, late_space);
        world.other_bytes.insert(4, 650 * MIB);
        world.converge();
        assert!((750..=800).contains(&world.fill()[&4]), "{:?}", world.fill());
    }
}

#[test]
fn many_empty_partitions_fit_on_a_small_disk() {
    let mut world = grown(20 * MIB, 200, 0);
    assert_eq!(world.converge(), State::Balanced);
    let moved = world.loads.keys().filter(|id| world.rig.partition(**id).replicas.contains(&4));
    assert!(moved.count() >= 85);
}

#[test]
fn a_disk_is_not_relieved_twice_for_space_that_is_freed_late() {
    let mut world = small();
    (world.copy_percent, world.late_space) = (100, Some(BTreeMap::new()));
    // It holds 300 GiB, and three replicas bring it below 85%.
    world.capacities.insert(1, 340 * GIB);
    world.converge();
    assert_eq!(world.begun.iter().filter(|it| it.step.goal == Goal::FullDisk).count(), 3);
}

#[test]
fn sizes_that_rise_and_fall_cause_no_moves() {
    let mut world = small();
    world.converge();
    world.clock_ms += 2 * DAY_MS;
    world.size_noise = 40;
    world.stays_still(100);
}
