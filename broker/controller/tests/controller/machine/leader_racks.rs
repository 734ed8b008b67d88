//! The setting `leader_racks` in placement, elections, leader balancing and drains.

use tidemark_controller::{
    AddPartitions, AlterTopic, ChangeTopicDefaults, Command, Image, RegisterBroker, SetDraining,
    Submission, plan,
};
use tidemark_protocol::{BrokerId, ErrorCode, Failure, messages::WantedState};

use super::rig::{BALANCE_MS, Rig, TIMEOUT_MS, registration};

const ALL: [BrokerId; 6] = [1, 2, 3, 4, 5, 6];

fn start_in(rig: &mut Rig, id: BrokerId, rack: &str, run: u8) {
    let command = RegisterBroker { rack: Some(rack.to_owned()), ..registration(id, run) };
    rig.register(id, command).unwrap();
    rig.heartbeat(id, WantedState::Active).unwrap();
}

/// Brokers 1 and 2 are in rack `a`, 3 and 4 in `b`, 5 and 6 in `c`.
fn cluster() -> Rig {
    let mut rig = Rig::new();
    for (id, rack) in ALL.into_iter().zip(["a", "a", "b", "b", "c", "c"]) {
        start_in(&mut rig, id, rack, 1);
    }
    rig.flush();
    rig
}

fn prefer(rig: &mut Rig, racks: &str) -> Result<(), Failure> {
    let (name, set) = ("t".to_owned(), [("leader_racks".to_owned(), racks.to_owned())].into());
    let command = AlterTopic { name, set, unset: Vec::new(), validate_only: false, given: None };
    rig.run(Command::AlterTopic(command)).map(drop)
}

fn prefer_by_default(rig: &mut Rig, racks: &str) {
    let changes = [("leader_racks".to_owned(), Some(racks.to_owned()))].into();
    let change = ChangeTopicDefaults::Alter { changes, may_delete: false };
    rig.machine.submit(rig.now_ms, &Submission::ChangeTopicDefaults(change)).unwrap();
    rig.flush();
}

/// The rack of each partition's leader.
fn leading(rig: &Rig) -> String {
    let rack = |id| rig.machine.image().rack_of(rig.partition(id).leader.unwrap()).unwrap();
    rig.ids("t").into_iter().map(rack).collect()
}

/// Lets the replicas catch up and the leaders be balanced.
fn settle(rig: &mut Rig, alive: &[BrokerId]) {
    for _ in 0..3 {
        rig.pass(100, alive);
        for id in rig.ids("t") {
            rig.catch_up(id);
        }
        rig.pass(BALANCE_MS, alive);
    }
}

#[test]
fn new_partitions_are_led_from_the_default_rack_and_still_span_all_racks() {
    let mut rig = cluster();
    prefer_by_default(&mut rig, "b");
    rig.create("t", 4, 3);
    let (name, replicas) = ("t".to_owned(), Vec::new());
    let more = AddPartitions { name, partitions: 8, seed: 3, validate_only: false, replicas };
    rig.run(Command::AddPartitions(more)).unwrap();
    assert_eq!(leading(&rig), "bbbbbbbb");
    let states: Vec<_> = rig.ids("t").into_iter().map(|id| rig.partition(id)).collect();
    assert_eq!(states.iter().filter(|it| it.leader == Some(3)).count(), 4);
    for state in states {
        let mut racks: Vec<_> = state.replicas.iter().map(|id| id.div_ceil(2)).collect();
        racks.sort_unstable();
        assert_eq!(racks, [1, 2, 3]);
    }
}

#[test]
fn leaders_go_down_the_list_as_racks_fail_and_return_with_them() {
    let mut rig = cluster();
    rig.create("t", 6, 3);
    prefer(&mut rig, "c,b").unwrap();
    settle(&mut rig, &ALL);
    assert_eq!(leading(&rig), "cccccc");
    rig.pass(2 * TIMEOUT_MS, &[1, 2, 3, 4]);
    assert_eq!(leading(&rig), "bbbbbb");
    rig.pass(2 * TIMEOUT_MS, &[1, 2]);
    assert_eq!(leading(&rig), "aaaaaa");
    settle(&mut rig, &[1, 2, 3, 4]);
    assert_eq!(leading(&rig), "bbbbbb");
    rig.pass(2 * BALANCE_MS, &ALL);
    assert_eq!(leading(&rig), "bbbbbb", "a replica that is not in sync never leads");
    settle(&mut rig, &ALL);
    assert_eq!(leading(&rig), "cccccc");
}

#[test]
fn a_stopping_broker_hands_over_to_the_next_rack() {
    let mut rig = cluster();
    prefer_by_default(&mut rig, "a,c");
    rig.create("t", 6, 3);
    for id in [1, 2] {
        rig.heartbeat(id, WantedState::ShutDown).unwrap();
    }
    assert_eq!(leading(&rig), "cccccc");
}

#[test]
fn a_topics_own_value_overrides_the_default() {
    let mut rig = cluster();
    rig.create("t", 6, 3);
    prefer_by_default(&mut rig, "a");
    settle(&mut rig, &ALL);
    assert_eq!(leading(&rig), "aaaaaa");
    prefer(&mut rig, "b").unwrap();
    prefer_by_default(&mut rig, "c");
    settle(&mut rig, &ALL);
    assert_eq!(leading(&rig), "bbbbbb");
    for change in plan::balance(rig.machine.image(), &rig.ids("t"), 100).changes {
        assert_eq!(rig.machine.image().rack_of(change.replicas.unwrap()[0]), Some("b"));
    }
}

#[test]
fn a_drain_keeps_the_leaders_in_their_rack() {
    let mut rig = cluster();
    prefer_by_default(&mut rig, "b");
    rig.create("t", 6, 2);
    rig.run(Command::SetDraining(SetDraining { broker_id: 3, draining: true })).unwrap();
    settle(&mut rig, &ALL);
    assert!(rig.ids("t").into_iter().all(|id| rig.partition(id).leader == Some(4)));
}

#[test]
fn a_plan_moves_a_replica_into_the_rack_that_should_lead() {
    let mut rig = cluster();
    rig.create("t", 6, 1);
    prefer(&mut rig, "c").unwrap();
    let warnings = rig.machine.image().topic_rack_warnings(|_| true);
    assert!(warnings[0].starts_with("4 of the partitions have no replica"), "{warnings:?}");
    let moves = plan::balance(rig.machine.image(), &rig.ids("t"), 100).changes;
    assert_eq!(moves.len(), 4);
    assert!(moves.iter().all(|it| it.replicas.as_ref().unwrap()[0] >= 5), "{moves:?}");
}

#[test]
fn a_broker_that_changes_its_rack_changes_its_rank() {
    let mut rig = cluster();
    prefer_by_default(&mut rig, "d,a");
    rig.create("t", 6, 6);
    let warnings = Image::default_rack_warnings(rig.machine.image());
    assert!(warnings[0].contains("but no broker has that `rack`"), "{warnings:?}");
    rig.pass(2 * TIMEOUT_MS, &ALL[..5]);
    start_in(&mut rig, 6, "d", 2);
    settle(&mut rig, &ALL);
    assert_eq!(leading(&rig), "dddddd");
    assert!(rig.machine.image().default_rack_warnings().is_empty());
}

#[test]
fn a_bad_list_is_refused() {
    let mut rig = cluster();
    rig.create("t", 1, 3);
    for bad in ["a,,b", "a,none"] {
        assert_eq!(prefer(&mut rig, bad).unwrap_err().code, ErrorCode::InvalidConfig, "{bad}");
    }
}
