//! When the feature level rises, and which brokers are admitted afterwards.

use tidemark_controller::{
    Command, ControllerEvent, FeatureLevel, Image, LevelPolicy, Quorum as _, RaiseLevel, Record,
    Submission, UnregisterBroker, UpgradeSchedule, quorum::testing::Mode,
};
use tidemark_protocol::{BrokerId, ErrorCode, Failure, messages::WantedState};

use super::rig::{Rig, TICK_MS, TIMEOUT_MS, create, registration};

const PREVIOUS: FeatureLevel = FeatureLevel::MINIMUM;
const NEXT: FeatureLevel = FeatureLevel::LATEST;
const MINUTE_MS: u64 = 60_000;
const DELAY_MS: u64 = 35 * MINUTE_MS;
const ALL: &[BrokerId] = &[1, 2, 3];

/// Three brokers of this release, in a cluster at the previous level.
fn upgraded() -> Rig {
    let mut rig = Rig::passive();
    let policy =
        LevelPolicy { initial: PREVIOUS, upgrade_delay_ms: DELAY_MS, ..LevelPolicy::default() };
    rig.machine = rig.machine.with_levels(policy);
    rig.tick();
    for id in ALL {
        rig.start(*id);
    }
    rig
}

fn submit(rig: &mut Rig, submission: &Submission) -> Result<(), Failure> {
    let outcome = rig.machine.submit(rig.now_ms, submission);
    rig.flush();
    outcome
}

fn raise(rig: &mut Rig) -> Result<(), Failure> {
    submit(rig, &Submission::RaiseFeatureLevel(RaiseLevel::to(NEXT)))
}

fn level(rig: &Rig) -> FeatureLevel {
    rig.machine.image().feature_level()
}

fn schedule(rig: &Rig) -> UpgradeSchedule {
    let image = rig.machine.image();
    assert_eq!(Image::from_snapshot(&image.to_snapshot()).unwrap(), **image);
    image.upgrade_schedule()
}

fn roll_back(rig: &mut Rig, id: BrokerId) {
    rig.sender = PREVIOUS;
    rig.start(id);
    rig.sender = NEXT;
}

/// Makes this node the active controller again, in a later term.
fn fail_over(rig: &mut Rig) {
    rig.control.set_other_leader(Some(2));
    rig.tick();
    rig.control.set_other_leader(None);
    rig.tick();
    rig.flush();
}

/// Checks that the level rises after `ms`, and no earlier.
#[track_caller]
fn assert_rises_after(rig: &mut Rig, ms: u64) {
    rig.pass(ms - TICK_MS, ALL);
    assert_eq!(level(rig), PREVIOUS);
    rig.pass(2 * TICK_MS, ALL);
    assert_eq!(level(rig), NEXT);
}

#[test]
fn the_level_rises_by_itself_after_the_delay() {
    let mut rig = upgraded();
    assert_eq!(schedule(&rig).countdown().unwrap().remaining_ms, DELAY_MS);
    assert_rises_after(&mut rig, DELAY_MS);
    assert_eq!(schedule(&rig), UpgradeSchedule::Idle);
}

#[test]
fn a_failover_loses_only_the_time_since_the_last_checkpoint() {
    let mut rig = upgraded();
    rig.pass(22 * MINUTE_MS, ALL);
    fail_over(&mut rig);
    fail_over(&mut rig);
    assert_rises_after(&mut rig, DELAY_MS - 20 * MINUTE_MS);
}

#[test]
fn the_delay_begins_again_after_a_broker_has_run_the_previous_release() {
    let mut rig = upgraded();
    rig.pass(22 * MINUTE_MS, ALL);
    roll_back(&mut rig, 3);
    assert_eq!(schedule(&rig), UpgradeSchedule::Idle);
    rig.start(3);
    assert_rises_after(&mut rig, DELAY_MS);
}

#[test]
fn the_automatic_raise_waits_for_a_broker_that_is_down() {
    let mut rig = upgraded();
    rig.pass(DELAY_MS + MINUTE_MS, &[1, 2]);
    assert_eq!(level(&rig), PREVIOUS);
    rig.start(3);
    assert_eq!(level(&rig), NEXT);
}

#[test]
fn a_pin_holds_the_level_until_it_is_removed() {
    let mut rig = upgraded();
    rig.pass(22 * MINUTE_MS, ALL);
    submit(&mut rig, &Submission::PinFeatureLevel(true)).unwrap();
    roll_back(&mut rig, 3);
    rig.start(3);
    fail_over(&mut rig);
    rig.pass(DELAY_MS + MINUTE_MS, ALL);
    assert_eq!((level(&rig), schedule(&rig)), (PREVIOUS, UpgradeSchedule::Pinned));
    submit(&mut rig, &Submission::PinFeatureLevel(false)).unwrap();
    assert_rises_after(&mut rig, DELAY_MS);
}

#[test]
fn a_requested_raise_waits_for_the_upgrade_of_every_broker() {
    let mut rig = upgraded();
    roll_back(&mut rig, 3);
    let refused = raise(&mut rig).unwrap_err();
    assert_eq!(refused.code, ErrorCode::InvalidRequest);
    assert!(refused.message.contains("broker 3 runs an earlier version"), "{refused}");
    rig.start(3);
    raise(&mut rig).unwrap();
    assert_eq!((level(&rig), schedule(&rig)), (NEXT, UpgradeSchedule::Idle));
    let index = rig.machine.image().metadata_index();
    raise(&mut rig).unwrap();
    assert_eq!(rig.machine.image().metadata_index(), index, "a repetition changes nothing");
}

#[test]
fn a_requested_raise_waits_for_a_broker_that_is_down_until_it_is_removed() {
    let mut rig = upgraded();
    rig.event(ControllerEvent::ConnectionClosed { connection: 3 });
    let refused = raise(&mut rig).unwrap_err();
    assert!(refused.message.contains("broker 3 is down"), "{refused}");
    rig.run(Command::UnregisterBroker(UnregisterBroker { broker_id: 3, is_repeated: false }))
        .unwrap();
    raise(&mut rig).unwrap();
}

#[test]
fn a_broker_below_the_level_is_refused() {
    let mut rig = upgraded();
    // Not even the commit is awaited: the registration would follow the raise in the log.
    rig.machine.submit(rig.now_ms, &Submission::RaiseFeatureLevel(RaiseLevel::to(NEXT))).unwrap();
    rig.sender = PREVIOUS;
    let refused = rig.register(2, registration(2, 250)).unwrap_err();
    let expected = "broker 2 supports feature level 5, but the cluster is at level 6";
    assert!(refused.message.starts_with(expected), "{refused}");
    rig.heartbeat(2, WantedState::Active).unwrap_err();
    rig.sender = NEXT;
    rig.heartbeat(2, WantedState::Active).unwrap();
}

/// A controller whose log is at level 1, and has a broker of 0.1.0 that is gone.
fn of_the_first_release() -> Rig {
    let (records, _) =
        Image::default().decide(&Command::RegisterBroker(registration(9, 1))).unwrap();
    let [mut registered]: [Record; 1] = records.try_into().unwrap();
    let Record::BrokerRegistered { supports_access, .. } = &mut registered else { panic!() };
    *supports_access = false;
    let rig = Rig::passive();
    rig.control.inherit(vec![registered]);
    rig.control.snapshot_every(1);
    rig
}

#[test]
fn an_old_cluster_is_raised_at_once_without_a_founding_level_and_gets_a_snapshot() {
    let mut rig = of_the_first_release();
    rig.event(ControllerEvent::Tick);
    assert!(rig.machine.is_active() && rig.machine.quorum().latest_snapshot().is_none());
    rig.control.snapshot_every(1_000);
    rig.flush();
    let snapshot = rig.machine.quorum().latest_snapshot().unwrap();
    let image = Image::from_snapshot(&snapshot.bytes).unwrap();
    assert_eq!((image.feature_level(), image.founding_level()), (PREVIOUS, None));
    assert!(image.broker(9).unwrap().supports_access, "0.5.0 would take it for a node of 0.1.0");
}

#[test]
fn nothing_is_decided_before_the_raise_to_the_minimum() {
    let mut rig = of_the_first_release();
    rig.control.set_mode(Mode::Full);
    rig.tick();
    rig.control.set_mode(Mode::Commits);
    assert_eq!(rig.register(1, registration(1, 1)).unwrap_err().code, ErrorCode::NotReady);
    assert_eq!(rig.run(create("orders", 1, 1)).unwrap_err().code, ErrorCode::NotReady);
    rig.pass(TIMEOUT_MS + TICK_MS, &[]);
    assert_eq!(level(&rig), PREVIOUS);
    rig.start(1);
}
