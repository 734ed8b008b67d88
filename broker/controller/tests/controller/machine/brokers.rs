//! Sessions of brokers: heartbeats, connections and controlled shutdowns.

use bytes::Bytes;
use tidemark_controller::{
    BrokerRun, Command, ControllerEvent, QuorumEvent, quorum::testing::Mode,
};
use tidemark_protocol::{
    DirectoryId, ErrorCode,
    messages::{HeartbeatResponse, VoterId, WantedState},
};

use super::rig::{Rig, TIMEOUT_MS, registration};

const FENCED: HeartbeatResponse = HeartbeatResponse { fenced: true, may_shut_down: false };
const NOTHING: HeartbeatResponse = HeartbeatResponse { fenced: false, may_shut_down: false };

#[test]
fn a_broker_is_unfenced_on_request_after_it_has_applied_its_registration() {
    let mut rig = Rig::new();
    let epoch = rig.register(1, registration(1, 1)).unwrap();
    assert_eq!(rig.heartbeat_at(1, WantedState::Active, epoch), Ok(FENCED), "an entry short");
    assert_eq!(rig.heartbeat(1, WantedState::Fenced), Ok(FENCED));
    assert_eq!(rig.heartbeat_at(1, WantedState::Active, epoch + 1), Ok(NOTHING));
    assert_eq!(rig.heartbeat(1, WantedState::Fenced), Ok(FENCED), "its disk has failed");
    assert!(rig.is_fenced(1));
}

#[test]
fn heartbeats_of_earlier_runs_and_unknown_brokers_are_refused() {
    let mut rig = Rig::with_brokers(1);
    rig.epochs.insert(1, 999);
    assert_eq!(
        rig.heartbeat(1, WantedState::Active).unwrap_err().code,
        ErrorCode::StaleBrokerEpoch
    );
    rig.epochs.insert(9, 0);
    assert_eq!(rig.heartbeat(9, WantedState::Active).unwrap_err().code, ErrorCode::UnknownBroker);
    rig.control.set_other_leader(Some(7));
    rig.tick();
    assert_eq!(rig.heartbeat(1, WantedState::Active).unwrap_err().code, ErrorCode::NotController);
}

/// Whatever makes its heartbeats late, no other broker could lead.
#[test]
fn the_only_broker_is_not_fenced_by_its_own_controller() {
    let mut rig = Rig::with_brokers(1);
    rig.create("orders", 3, 1);
    rig.pass(3 * TIMEOUT_MS, &[]);
    assert!(!rig.is_fenced(1));
    rig.start(2);
    rig.pass(2 * TIMEOUT_MS, &[2]);
    assert!(rig.is_fenced(1), "there is another one now");
}

#[test]
fn a_broker_without_heartbeats_is_fenced() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 3, 3);
    rig.pass(TIMEOUT_MS - 100, &[1, 3]);
    assert!(!rig.is_fenced(2));
    rig.pass(200, &[1, 3]);
    assert!(rig.is_fenced(2) && !rig.is_fenced(1) && !rig.is_fenced(3));
    for id in rig.ids("orders") {
        assert!(!rig.partition(id).isr.contains(&2) && rig.partition(id).leader.is_some());
    }
    assert_eq!(rig.heartbeat(2, WantedState::Active), Ok(NOTHING), "a heartbeat unfences it");
}

#[test]
fn brokers_that_time_out_together_are_fenced_by_one_decision() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 3, 3);
    let before = rig.machine.image().metadata_index();
    rig.now_ms += TIMEOUT_MS / 2 - 1;
    rig.heartbeat(1, WantedState::Active).unwrap();
    rig.pass(TIMEOUT_MS / 2 + 100, &[1]);
    assert!(rig.is_fenced(2) && rig.is_fenced(3));
    assert_eq!(rig.machine.image().metadata_index(), before + 1);
    for id in rig.ids("orders") {
        assert_eq!((rig.partition(id).leader, &*rig.partition(id).isr), (Some(1), &[1][..]));
    }
}

#[test]
fn closing_the_connection_of_the_last_heartbeat_fences_at_once() {
    let mut rig = Rig::with_brokers(2);
    rig.create("orders", 1, 2);
    let index = rig.machine.image().metadata_index();
    rig.send_heartbeat(1, WantedState::Active, index, 77);
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.flush();
    assert!(!rig.is_fenced(1), "its last heartbeat came over another connection");
    rig.event(ControllerEvent::ConnectionClosed { connection: 77 });
    assert!(rig.machine.wants_flush());
    rig.flush();
    assert!(rig.is_fenced(1) && !rig.is_fenced(2), "no time has passed");
    assert_eq!(rig.partition(rig.ids("orders")[0]).leader, Some(2));
    rig.event(ControllerEvent::ConnectionClosed { connection: 77 });
    assert!(!rig.machine.wants_flush());
}

#[test]
fn closing_the_connection_of_an_earlier_run_changes_nothing() {
    let mut rig = Rig::with_brokers(1);
    rig.register(1, registration(1, 99)).unwrap();
    let index = rig.machine.image().metadata_index();
    rig.send_heartbeat(1, WantedState::Active, index, 5);
    rig.flush();
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.flush();
    assert!(!rig.is_fenced(1));
}

#[test]
fn a_stalled_controller_extends_all_sessions() {
    let mut rig = Rig::with_brokers(2);
    rig.now_ms += 10 * TIMEOUT_MS;
    let index = rig.machine.image().metadata_index();
    rig.send_heartbeat(1, WantedState::Active, index, 1);
    rig.tick();
    assert!(!rig.is_fenced(1), "its heartbeat was waiting");
    assert!(!rig.is_fenced(2), "the controller could not receive heartbeats");
    rig.pass(TIMEOUT_MS + 100, &[1]);
    assert!(rig.is_fenced(2) && !rig.is_fenced(1));
}

#[test]
fn a_new_controller_starts_a_session_for_every_broker() {
    let mut rig = Rig::with_brokers(2);
    rig.control.set_other_leader(Some(7));
    rig.pass(10 * TIMEOUT_MS, &[]);
    assert!(!rig.is_fenced(1), "it is not active");
    rig.control.set_other_leader(None);
    rig.tick();
    rig.pass(TIMEOUT_MS - 100, &[]);
    assert!(!rig.is_fenced(1) && !rig.is_fenced(2));
    rig.pass(200, &[2]);
    assert!(rig.is_fenced(1));
}

#[test]
fn the_broker_of_a_lost_leader_is_fenced_by_its_successor_at_once() {
    for (leader_between, is_fenced) in [(None, true), (Some(3), false)] {
        let mut rig = Rig::with_brokers(3);
        rig.control.set_other_leader(Some(2));
        rig.tick();
        rig.event(ControllerEvent::Quorum(QuorumEvent::PeerLost { node: 2 }));
        for leader in [leader_between, None] {
            rig.control.set_other_leader(leader);
            rig.tick();
        }
        assert_eq!(rig.is_fenced(2), is_fenced, "under another leader it may have come back");
        assert!(!rig.is_fenced(3));
    }
}

#[test]
fn brokers_that_failed_with_the_last_controller_get_a_short_session() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 3, 3);
    rig.control.set_other_leader(Some(4));
    rig.tick();
    for node in [2, 3] {
        rig.event(ControllerEvent::Quorum(QuorumEvent::PeerLost { node }));
    }
    rig.control.set_other_leader(None);
    rig.tick();
    assert!(!rig.is_fenced(2), "a heartbeat may still come");
    let voter = VoterId { node: 3, directory: DirectoryId([3; 16]) };
    let message = Bytes::new();
    rig.event(ControllerEvent::Quorum(QuorumEvent::Received { from: voter, message }));
    rig.pass(150, &[1]);
    assert!(rig.is_fenced(2), "long before its session is over");
    assert!(!rig.is_fenced(3), "its node has sent a message");
    rig.pass(TIMEOUT_MS, &[1]);
    assert!(rig.is_fenced(3), "but the broker sends no heartbeats");
}

#[test]
fn losing_a_quorum_connection_does_not_end_a_session_with_heartbeats() {
    let mut rig = Rig::with_brokers(2);
    rig.event(ControllerEvent::Quorum(QuorumEvent::PeerLost { node: 2 }));
    rig.pass(200, &[1]);
    assert!(!rig.is_fenced(2), "its heartbeats come over another connection");
}

#[test]
fn fencing_is_retried_after_a_failure() {
    let mut rig = Rig::with_brokers(2);
    rig.control.set_mode(Mode::Full);
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.flush();
    assert!(!rig.is_fenced(1));
    rig.control.set_mode(Mode::Commits);
    rig.tick();
    assert!(rig.is_fenced(1));
}

#[test]
fn another_directory_must_wait_until_the_session_of_the_first_ends() {
    let mut rig = Rig::with_brokers(1);
    let mut other = registration(1, 99);
    other.directory = DirectoryId([99; 16]);
    let failure = rig.register(1, other.clone()).unwrap_err();
    assert_eq!(failure.code, ErrorCode::DuplicateBroker);
    let same = registration(1, 98);
    rig.register(1, same).expect("two processes cannot share a directory");
    rig.heartbeat(1, WantedState::Active).unwrap();
    assert!(rig.register(1, other.clone()).is_err());
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.register(1, other).unwrap();
}

#[test]
fn internal_commands_are_refused() {
    let mut rig = Rig::with_brokers(1);
    let run = BrokerRun { broker_id: 1, broker_epoch: rig.epochs[&1] };
    for command in [
        Command::FenceBroker(run),
        Command::UnfenceBroker(run),
        Command::BeginControlledShutdown(run),
    ] {
        assert_eq!(rig.run(command).unwrap_err().code, ErrorCode::InvalidRequest);
    }
}

#[test]
fn a_broker_may_stop_when_the_others_know_its_new_leaders() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 3, 3);
    let before = rig.machine.image().metadata_index();
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(NOTHING));
    for id in rig.ids("orders") {
        assert!(!rig.partition(id).isr.contains(&1) && rig.partition(id).leader.is_some());
    }
    let decided = rig.machine.image().metadata_index();
    assert_eq!(decided, before + 1);
    rig.heartbeat(2, WantedState::Active).unwrap();
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(NOTHING), "3 has not applied it");
    rig.heartbeat_at(3, WantedState::Active, before).unwrap();
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(NOTHING), "3 is an entry short");
    rig.heartbeat(3, WantedState::Active).unwrap();
    let may = HeartbeatResponse { fenced: false, may_shut_down: true };
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(may));
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.flush();
    assert!(rig.is_fenced(1));
}

#[test]
fn a_lone_or_fenced_broker_stops_at_once() {
    let mut rig = Rig::with_brokers(1);
    rig.create("orders", 1, 1);
    let may = HeartbeatResponse { fenced: false, may_shut_down: true };
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(may));
    let mut rig = Rig::with_brokers(1);
    rig.heartbeat(1, WantedState::Fenced).unwrap();
    let may = HeartbeatResponse { fenced: true, may_shut_down: true };
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(may));
}

#[test]
fn a_new_controller_continues_a_shutdown() {
    let mut rig = Rig::with_brokers(2);
    rig.create("orders", 2, 2);
    rig.heartbeat(1, WantedState::ShutDown).unwrap();
    rig.control.set_other_leader(Some(7));
    rig.tick();
    rig.control.set_other_leader(None);
    rig.tick();
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(NOTHING), "nothing is known of 2");
    rig.heartbeat(2, WantedState::Active).unwrap();
    let may = HeartbeatResponse { fenced: false, may_shut_down: true };
    assert_eq!(rig.heartbeat(1, WantedState::ShutDown), Ok(may));
}

#[test]
fn a_heartbeat_is_answered_when_its_change_is_committed() {
    let mut rig = Rig::new();
    rig.register(1, registration(1, 1)).unwrap();
    rig.control.set_mode(Mode::Holds);
    let index = rig.machine.image().metadata_index();
    let token = rig.send_heartbeat(1, WantedState::Active, index, 1);
    rig.flush();
    assert!(rig.heartbeat_answer(token).is_none());
    rig.control.set_mode(Mode::Commits);
    rig.flush();
    assert_eq!(rig.heartbeat_answer(token), Some(Ok(NOTHING)));
    rig.control.set_mode(Mode::Holds);
    let token = rig.send_heartbeat(1, WantedState::Fenced, index, 1);
    rig.control.set_other_leader(Some(7));
    rig.tick();
    let failure = rig.heartbeat_answer(token).unwrap().unwrap_err();
    assert_eq!(failure.code, ErrorCode::NotController);
}
