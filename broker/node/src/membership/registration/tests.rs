//! Tests of when registrations and heartbeats are sent.

use tidemark_controller::IncarnationId;
use tidemark_protocol::DirectoryId;

use super::*;

const SESSION_MS: u64 = 1_000;

fn registration() -> Registration {
    let register = RegisterBroker {
        broker_id: 1,
        incarnation: IncarnationId([1; 16]),
        directory: DirectoryId([1; 16]),
        host: "here".to_owned(),
        port: 9092,
        rack: None,
        previous_broker_epoch: None,
        supports_access: true,
    };
    Registration::new(register, SESSION_MS, 0)
}

fn next(registration: &mut Registration, now_ms: u64) -> Option<ControllerRequest> {
    registration.next_request(now_ms, 7, WantedState::Active)
}

/// The epoch in the heartbeat that is due.
fn heartbeat(registration: &mut Registration, now_ms: u64) -> Option<BrokerEpoch> {
    match next(registration, now_ms)? {
        ControllerRequest::Heartbeat { request, .. } => Some(request.broker_epoch),
        register @ ControllerRequest::Register(_) => panic!("{register:?}"),
    }
}

fn answer(registration: &mut Registration, now_ms: u64, fenced: bool) {
    registration.answered(now_ms, &Ok(HeartbeatResponse { fenced, may_shut_down: false }));
}

fn refuse(registration: &mut Registration, now_ms: u64, code: ErrorCode) {
    registration.answered(now_ms, &Err(Failure::new(code, "no")));
}

#[test]
fn a_broker_registers_and_then_sends_heartbeats() {
    let mut registration = registration();
    assert!(matches!(next(&mut registration, 0), Some(ControllerRequest::Register(_))));
    assert!(next(&mut registration, 10).is_none(), "the answer is awaited");
    registration.registered(20, &Ok(5));
    assert_eq!(heartbeat(&mut registration, 20), Some(5));
    assert!(!registration.state().active);
    answer(&mut registration, 30, false);
    assert!(registration.state().active);
    assert_eq!(registration.wake_at_ms(30), Some(280));
    assert_eq!(heartbeat(&mut registration, 279), None);
    assert_eq!(heartbeat(&mut registration, 280), Some(5));
}

#[test]
fn only_a_fenced_broker_hurries_to_say_that_it_has_followed_the_metadata() {
    let mut registration = registration();
    drop(next(&mut registration, 0));
    registration.registered(0, &Ok(5));
    for fenced in [true, false] {
        assert_eq!(heartbeat(&mut registration, 1_000), Some(5));
        answer(&mut registration, 1_000, fenced);
        registration.followed();
        assert_eq!(registration.wake_at_ms(1_000) == Some(1_000), fenced);
    }
}

#[test]
fn news_that_come_while_an_answer_is_awaited_are_not_forgotten() {
    let mut registration = registration();
    drop(next(&mut registration, 0));
    registration.registered(0, &Ok(5));
    assert_eq!(heartbeat(&mut registration, 0), Some(5));
    registration.hurry();
    answer(&mut registration, 10, false);
    assert_eq!(heartbeat(&mut registration, 10), Some(5));
}

#[test]
fn a_broker_that_was_forgotten_registers_again() {
    let mut registration = registration();
    drop(next(&mut registration, 0));
    registration.registered(0, &Ok(5));
    assert_eq!(heartbeat(&mut registration, 0), Some(5));
    refuse(&mut registration, 10, ErrorCode::StaleBrokerEpoch);
    assert_eq!((registration.state().epoch, registration.state().active), (None, false));
    let again_ms = registration.wake_at_ms(10).unwrap();
    assert!(again_ms > 10, "after a pause");
    assert!(matches!(next(&mut registration, again_ms), Some(ControllerRequest::Register(_))));
}

#[test]
fn a_connection_that_swallows_everything_is_given_up() {
    let mut registration = registration();
    drop(next(&mut registration, 0));
    registration.registered(0, &Ok(5));
    let mut now_ms = 0;
    for failures in 0..=HEARTBEATS_PER_SESSION {
        let Some(ControllerRequest::Heartbeat { over_new_connection, .. }) =
            next(&mut registration, now_ms)
        else {
            panic!("a heartbeat is due")
        };
        assert_eq!(over_new_connection, failures == HEARTBEATS_PER_SESSION);
        now_ms += SESSION_MS / 2;
        refuse(&mut registration, now_ms, ErrorCode::Timeout);
        now_ms = registration.wake_at_ms(now_ms).unwrap();
    }
    assert!(registration.is_cut_off(now_ms));
}
