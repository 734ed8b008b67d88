//! A coordinator whose log has lost its newest records gives out no epoch twice.

use std::collections::BTreeSet;

use tidemark_coordinator::TransactionConfig;

use super::coordinator::World;

fn write_markers(world: &mut World) {
    for markers in world.markers() {
        world.written(&markers);
    }
}

#[test]
fn wherever_the_log_ends_its_producers_are_fenced_and_the_next_has_a_new_id() {
    // Each round writes four records.
    for kept in 0..=12 {
        let (mut world, mut issued) = (World::new(TransactionConfig::default()), BTreeSet::new());
        for commit in [true, false, true] {
            let producer = world.init("a").unwrap();
            world.add("a", producer, 0).unwrap();
            issued.extend([producer, world.end("a", producer, commit).unwrap()]);
            write_markers(&mut world);
        }
        assert_eq!(world.log.len(), 12);
        world.lose_tail(kept);
        world.wait(20);
        assert_eq!(world.coordinator.outdated_producers().count(), 0, "{kept}");
        // The log alone keeps them fenced, also if no marker was written.
        world.fail_over();
        world.wait(20);
        write_markers(&mut world);
        for producer in &issued {
            assert!(world.add("a", *producer, 0).is_err(), "{kept}: {producer:?}");
        }
        let next = world.init("a").unwrap();
        assert!(issued.iter().all(|it| it.producer_id != next.producer_id), "{kept}: {next:?}");
    }
}

#[test]
fn an_open_transaction_is_aborted_in_an_epoch_that_no_partition_has_passed() {
    let mut world = World::new(TransactionConfig::default());
    let producer = world.init("a").unwrap();
    world.add("a", producer, 0).unwrap();
    world.lose_tail(2);
    let markers: Vec<_> = world.markers().iter().map(|it| (it.commit, it.producer.epoch)).collect();
    assert_eq!(markers, [(false, i16::MAX)]);
}
