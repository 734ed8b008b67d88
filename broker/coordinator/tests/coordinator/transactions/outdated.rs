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
        write_markers(&mut world);
        assert_eq!(world.coordinator.outdated_producers().count(), 0, "{kept}");
        // The log alone keeps them fenced.
        world.fail_over();
        for producer in &issued {
            assert!(world.add("a", *producer, 0).is_err(), "{kept}: {producer:?}");
        }
        let next = world.init("a").unwrap();
        assert!(issued.iter().all(|it| it.producer_id != next.producer_id), "{kept}: {next:?}");
    }
}

#[test]
fn a_producer_counts_as_outdated_until_its_markers_are_written() {
    let mut world = World::new(TransactionConfig::default());
    let producer = world.init("a").unwrap();
    world.add("a", producer, 0).unwrap();
    world.end("a", producer, true).unwrap();
    world.lose_tail(3);
    let outdated: Vec<_> =
        world.coordinator.outdated_producers().map(|it| it.producer_id).collect();
    assert_eq!(outdated, [producer.producer_id]);
}
