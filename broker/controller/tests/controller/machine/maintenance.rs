//! Periodic work of the active controller.

use tidemark_controller::{
    Command, ControllerEffect, ControllerEvent, CreateTopic, ElectLeaders, Election,
    RegisterBroker, SetDraining, Submission, UncleanElection,
    election::{Comparison, ElectCompared},
};
use tidemark_protocol::{
    messages::ReplicaLog,
    messages::{TopicSettings, WantedState},
};

use super::rig::{BALANCE_MS, Rig, create, registration};

#[test]
fn leadership_returns_to_preferred_leaders() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 6, 3);
    let ids = rig.ids("orders");
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.flush();
    assert!(ids.iter().all(|id| rig.partition(*id).leader != Some(1)));
    rig.heartbeat(1, WantedState::Active).unwrap();
    rig.pass(BALANCE_MS + 100, &[1, 2, 3]);
    assert!(ids.iter().all(|id| rig.partition(*id).leader != Some(1)), "not in sync yet");
    for id in &ids {
        rig.catch_up(*id);
    }
    for _ in 0..=BALANCE_MS / 500 {
        rig.heartbeat(1, WantedState::Full).unwrap();
        rig.pass(500, &[2, 3]);
    }
    assert!(ids.iter().all(|id| rig.partition(*id).leader != Some(1)), "its disk is full");
    rig.pass(BALANCE_MS + 100, &[1, 2, 3]);
    for id in &ids {
        let partition = rig.partition(*id);
        assert_eq!(partition.leader, Some(partition.replicas[0]));
    }
}

#[test]
fn a_broker_that_has_just_returned_gets_no_leadership_back() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 3, 3);
    let ids = rig.ids("orders");
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.flush();
    rig.pass(BALANCE_MS - 2_000, &[2, 3]);
    rig.heartbeat(1, WantedState::Active).unwrap();
    for id in &ids {
        rig.catch_up(*id);
    }
    let leads = |rig: &Rig| ids.iter().any(|id| rig.partition(*id).leader == Some(1));
    rig.pass(4_000, &[1, 2, 3]);
    assert!(!leads(&rig));
    rig.pass(BALANCE_MS, &[1, 2, 3]);
    assert!(leads(&rig));
}

#[test]
fn leadership_that_is_handed_back_is_not_returned_at_once() {
    let mut rig = Rig::with_brokers(3);
    rig.create("orders", 1, 3);
    let id = rig.ids("orders")[0];
    let preferred = rig.partition(id).leader;
    for (intervals, returns) in [(1, true), (1, false), (3, true)] {
        if rig.partition(id).leader == preferred {
            let election = Election::Transfer { to: rig.partition(id).replicas[1] };
            rig.run(Command::ElectLeaders(ElectLeaders { election, partitions: Some(vec![id]) }))
                .unwrap();
        }
        rig.pass(intervals * BALANCE_MS + 100, &[1, 2, 3]);
        assert_eq!(rig.partition(id).leader == preferred, returns);
    }
}

#[test]
fn draining_continues_after_a_failover_and_stops_on_command() {
    let mut rig = Rig::with_brokers(4);
    rig.create("orders", 160, 3);
    let holds = |rig: &Rig| {
        rig.ids("orders").iter().filter(|id| rig.partition(**id).replicas.contains(&1)).count()
    };
    let moving = |rig: &Rig| -> Vec<_> {
        let ids = rig.ids("orders").into_iter();
        ids.filter(|id| rig.partition(*id).is_reassigning()).collect()
    };
    assert_eq!(holds(&rig), 120);
    let set = |draining| Command::SetDraining(SetDraining { broker_id: 1, draining });
    rig.run(set(true)).unwrap();
    rig.pass(200, &[1, 2, 3, 4]);
    assert_eq!(moving(&rig).len(), 50, "the limit of concurrent moves");
    for id in moving(&rig).into_iter().take(20) {
        rig.catch_up(id);
    }
    rig.pass(200, &[1, 2, 3, 4]);
    assert_eq!((moving(&rig).len(), holds(&rig)), (50, 100));

    rig.control.set_other_leader(Some(7));
    rig.tick();
    rig.control.set_other_leader(None);
    rig.tick();
    for _ in 0..2 {
        for id in moving(&rig) {
            rig.catch_up(id);
        }
        rig.pass(200, &[1, 2, 3, 4]);
    }
    assert_eq!((moving(&rig).len(), holds(&rig)), (0, 0));

    rig.run(set(false)).unwrap();
    rig.run(Command::SetDraining(SetDraining { broker_id: 2, draining: true })).unwrap();
    rig.pass(100, &[1, 2, 3, 4]);
    rig.run(Command::SetDraining(SetDraining { broker_id: 2, draining: false })).unwrap();
    for id in moving(&rig) {
        rig.catch_up(id);
    }
    rig.pass(200, &[1, 2, 3, 4]);
    assert_eq!((moving(&rig).len(), holds(&rig)), (0, 50), "the moves that had begun are complete");
}

#[test]
fn a_drain_without_a_destination_waits_and_writes_nothing() {
    let mut rig = Rig::with_brokers(2);
    rig.create("orders", 3, 2);
    rig.run(Command::SetDraining(SetDraining { broker_id: 1, draining: true })).unwrap();
    let index = rig.machine.image().metadata_index();
    rig.pass(500, &[1, 2]);
    assert_eq!(rig.machine.image().metadata_index(), index);
    rig.start(3);
    rig.pass(100, &[1, 2, 3]);
    assert!(rig.ids("orders").iter().all(|id| rig.partition(*id).is_reassigning()));
}

#[test]
fn an_unclean_election_is_reported() {
    let mut rig = Rig::with_brokers(2);
    rig.create("orders", 1, 2);
    let id = rig.ids("orders")[0];
    rig.event(ControllerEvent::ConnectionClosed { connection: 2 });
    rig.flush();
    rig.event(ControllerEvent::ConnectionClosed { connection: 1 });
    rig.flush();
    rig.heartbeat(2, WantedState::Active).unwrap();
    assert_eq!(rig.partition(id).leader, None, "only 1 has every record");
    assert_eq!(audits(&rig), []);
    let mut log = ReplicaLog::default();
    log.broker_epoch = rig.epochs[&2];
    log.leader_epoch = rig.partition(id).leader_epoch;
    let reports = [(2, Ok(log))];
    let choice = Comparison::new(rig.machine.image(), id, &reports).unwrap().unclean().unwrap();
    rig.machine
        .submit(rig.now_ms, &Submission::ElectCompared(ElectCompared::new(vec![choice])))
        .unwrap();
    rig.flush();
    let leader_epoch = rig.partition(id).leader_epoch;
    let expected = UncleanElection {
        topic: "orders".into(),
        id,
        leader: 2,
        leader_epoch,
        is_last_leader: false,
        passed_over: vec![1],
    };
    assert_eq!(audits(&rig), [expected]);
}

#[test]
fn a_last_leader_that_may_have_lost_records_in_memory_is_reported() {
    let mut rig = Rig::with_brokers(1);
    let memory = TopicSettings::from([("durability".to_owned(), "memory".to_owned())]);
    let Command::CreateTopic(topic) = create("fast", 1, 1) else { panic!() };
    rig.run(Command::CreateTopic(CreateTopic { settings: memory, ..topic })).unwrap();
    rig.create("safe", 1, 1);
    let stopped =
        RegisterBroker { previous_broker_epoch: Some(rig.epochs[&1]), ..registration(1, 100) };
    rig.register(1, stopped).unwrap();
    rig.heartbeat(1, WantedState::Active).unwrap();
    assert_eq!(audits(&rig), [], "it stopped cleanly");

    rig.register(1, registration(1, 101)).unwrap();
    rig.heartbeat(1, WantedState::Active).unwrap();
    let id = rig.ids("fast")[0];
    let expected = UncleanElection {
        topic: "fast".into(),
        id,
        leader: 1,
        leader_epoch: rig.partition(id).leader_epoch,
        is_last_leader: true,
        passed_over: Vec::new(),
    };
    assert_eq!(audits(&rig), [expected]);
}

fn audits(rig: &Rig) -> Vec<UncleanElection> {
    let audit = |effect: &ControllerEffect| match effect {
        ControllerEffect::Audit(election) => Some(election.clone()),
        _ => None,
    };
    rig.effects.iter().filter_map(audit).collect()
}
