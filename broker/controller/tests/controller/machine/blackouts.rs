//! Brokers that fail together all stay candidates for elections.

use tidemark_protocol::{BrokerId, ErrorCode, messages::WantedState};

use super::rig::{Rig, TIMEOUT_MS, registration};

/// Three brokers in sync, under a new controller that has heard from none of them.
fn after_blackout() -> Rig {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 1, 3);
    rig.control.set_other_leader(Some(7));
    rig.tick();
    rig.control.set_other_leader(None);
    rig.tick();
    rig
}

fn elr(rig: &Rig) -> Vec<BrokerId> {
    let mut elr = rig.partition(rig.ids("orders")[0]).elr.clone();
    elr.sort_unstable();
    elr
}

#[test]
fn restarted_brokers_are_registered_once_the_absent_one_has_timed_out() {
    let mut rig = after_blackout();
    for id in [1, 2] {
        assert_eq!(rig.register(id, registration(id, 99)).unwrap_err().code, ErrorCode::NotReady);
    }
    rig.pass(TIMEOUT_MS, &[]);
    for id in [1, 2] {
        rig.register(id, registration(id, 99)).unwrap();
    }
    assert_eq!(elr(&rig), [1, 2, 3]);
}

#[test]
fn brokers_that_have_all_restarted_wait_for_no_timeout() {
    let mut rig = after_blackout();
    for id in [1, 2] {
        rig.register(id, registration(id, 99)).unwrap_err();
    }
    for id in [3, 1, 2] {
        rig.register(id, registration(id, 99)).unwrap();
    }
    assert_eq!(elr(&rig), [1, 2, 3]);
}

#[test]
fn a_broker_that_has_restarted_alone_leaves_the_isr() {
    let mut rig = after_blackout();
    for id in [2, 3] {
        rig.heartbeat(id, WantedState::Active).unwrap();
    }
    rig.register(1, registration(1, 99)).unwrap();
    assert_eq!((rig.partition(rig.ids("orders")[0]).isr.len(), elr(&rig)), (2, vec![]));
}

#[test]
fn brokers_that_go_silent_together_are_fenced_together() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 1, 3);
    rig.pass(TIMEOUT_MS / 10, &[2, 3]);
    rig.pass(TIMEOUT_MS / 10, &[3]);
    rig.pass(2 * TIMEOUT_MS, &[]);
    assert_eq!(elr(&rig), [1, 2, 3]);
}
