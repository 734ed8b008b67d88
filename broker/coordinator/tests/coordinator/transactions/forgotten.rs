//! A coordinator with too many transactional ids expires the idle ones, and still fences their old
//! producers.

use tidemark_coordinator::{TransactionConfig, transactions::TransactionState};
use tidemark_protocol::ErrorCode;

use super::coordinator::World;

const ENDED_KEPT_MS: u64 = 60_000;

fn world(ids_max: usize) -> World {
    World::new(TransactionConfig { ids_max, ..TransactionConfig::default() })
}

fn ids(world: &World) -> Vec<&str> {
    world.coordinator.state().keys().map(String::as_str).collect()
}

/// Begins a transaction and ends it everywhere.
fn transact(world: &mut World, id: &str) {
    let producer = world.init(id).unwrap();
    world.add(id, producer, 0).unwrap();
    world.end(id, producer, true).unwrap();
    let markers = world.markers().remove(0);
    world.written(&markers);
}

#[test]
fn ids_that_come_and_go_are_served_for_ever() {
    let mut world = world(30);
    for at in 0..100 {
        world.init(&format!("sink-{at}")).unwrap();
        world.wait(1);
        assert!(ids(&world).len() <= 30);
    }
    assert_eq!(ids(&world).len(), 30, "no more are forgotten than must be");
    assert!(!ids(&world).contains(&"sink-69") && ids(&world).contains(&"sink-70"));
}

#[test]
fn a_new_id_can_be_kept_until_it_is_idle() {
    let mut world = world(1);
    world.coordinator.keep_new_ids();
    world.init("a").unwrap();
    assert_eq!(world.init("b"), Err(ErrorCode::Overloaded));
    world.wait(ENDED_KEPT_MS);
    world.init("b").unwrap();
    let used = world.coordinator.take_memory_use();
    assert_eq!((used.refusals, used.evictions), (1, 1));
}

#[test]
fn an_id_with_a_transaction_is_kept() {
    let mut world = world(3);
    let open = world.init("open").unwrap();
    world.add("open", open, 0).unwrap();
    let ending = world.init("ending").unwrap();
    world.add("ending", ending, 0).unwrap();
    world.end("ending", ending, true).unwrap();
    for id in ["a", "b", "c"] {
        world.init(id).unwrap();
        assert_eq!(ids(&world), [id, "ending", "open"]);
    }
    let c = world.init("c").unwrap();
    world.add("c", c, 0).unwrap();
    assert_eq!(world.init("d"), Err(ErrorCode::Overloaded), "all are in use");
    world.end("open", open, true).unwrap();
}

/// A producer that has missed the answer asks again, and a commit must not look like a failure.
#[test]
fn an_id_whose_transaction_has_just_ended_is_kept() {
    let mut world = world(1);
    transact(&mut world, "a");
    assert_eq!(world.transaction("a").state, TransactionState::CompleteCommit);
    assert_eq!(world.init("b"), Err(ErrorCode::Overloaded));
    world.wait(ENDED_KEPT_MS);
    world.init("b").unwrap();
    assert_eq!(ids(&world), ["b"]);
}

#[test]
fn a_fenced_producer_stays_fenced_after_its_id_was_forgotten() {
    for has_open_transaction in [false, true] {
        let mut world = world(1);
        let zombie = world.init("t").unwrap();
        if has_open_transaction {
            world.add("t", zombie, 0).unwrap();
            assert_eq!(world.init("t"), Err(ErrorCode::ConcurrentTransactions));
            let markers = world.markers().remove(0);
            world.written(&markers);
            world.wait(ENDED_KEPT_MS);
        } else {
            world.init("t").unwrap();
        }
        // The next ones, too, are forgotten, and coordinators fail: the zombie sleeps for long.
        for id in ["u", "v", "w"] {
            world.init(id).unwrap();
            assert_eq!(ids(&world), [id]);
            world.fail_over();
        }
        assert_eq!(world.add("t", zombie, 0), Err(ErrorCode::InvalidProducerId));
        assert_eq!(world.init_again("t", Some(zombie)), Err(ErrorCode::ProducerFenced));
        world.init("t").unwrap();
        assert_eq!(world.init_again("t", Some(zombie)), Err(ErrorCode::ProducerFenced));
    }
}

/// The process that replaces another may begin when the id is forgotten already.
#[test]
fn a_producer_that_was_replaced_while_its_id_was_forgotten_does_not_continue() {
    let mut world = world(1);
    let zombie = world.init("t").unwrap();
    for id in ["u", "t", "u"] {
        world.init(id).unwrap();
    }
    assert_eq!(world.init_again("t", Some(zombie)), Err(ErrorCode::ProducerFenced));
}

/// Without too many ids, one only expires, and its producer continues.
#[test]
fn a_producer_whose_id_has_expired_continues() {
    let mut world = world(100);
    let idle = world.init("idle").unwrap();
    world.wait(8 * 24 * 60 * 60 * 1_000);
    assert!(ids(&world).is_empty());
    let again = world.init_again("idle", Some(idle)).unwrap();
    assert_ne!(again.producer_id, idle.producer_id);
}
