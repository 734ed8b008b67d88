//! Continuous balancing, in a seeded simulation. `BALANCING_SEEDS=N` runs the large one with N seeds.

mod disks;
mod world;

use tidemark_controller::{
    AlterTopic, Command, Reassign, ReassignPartition, SetDraining,
    balancing::{Cancellation, ChangeBalancing, Move, Pause, State},
    plan::{self, Goal, Kind, Load},
};
use tidemark_protocol::{BrokerId, TopicPartition, ids::AUDIT_TOPIC, messages::BalancerRequest};

use self::world::{DAY_MS, GIB, World};
use super::rig::Rig;

/// 90 brokers with disks of two sizes and skewed partitions, and 10 empty brokers.
fn large(seed: u64) -> World {
    let mut world = World::new(seed);
    for id in 0..90 {
        world.add_broker(if id % 5 == 0 { 2_000 * GIB } else { 1_000 * GIB });
    }
    for topic in 0..12 {
        world.add_topic(&format!("topic-{topic}"), 50, (0, 0));
    }
    for id in world.loads.keys().copied().collect::<Vec<_>>() {
        // A few partitions are almost twenty times as large or as busy as most.
        let mut skewed = || 10_000 / (60 + world.below(1_000));
        let load = (skewed() * GIB / 8, skewed() << 15);
        world.loads.insert(id, load);
    }
    for _ in 0..10 {
        world.add_broker(1_000 * GIB);
    }
    world.switch(true, 100);
    world
}

/// Three brokers with 60 partitions, and three empty ones.
fn small() -> World {
    let mut world = World::new(1);
    (0..3).for_each(|_| world.add_broker(1_000 * GIB));
    world.add_topic("t", 60, (5 * GIB, 0));
    (0..3).for_each(|_| world.add_broker(1_000 * GIB));
    world.switch(true, 4);
    world
}

/// The largest disk use in percent of the mean.
fn worst(world: &World) -> u64 {
    let fill = world.fill();
    let used: u64 = fill.iter().map(|(id, fill)| fill * (world.capacities[id] / GIB)).sum();
    let capacity: u64 = world.capacities.values().map(|it| it / GIB).sum();
    fill.values().max().unwrap() * 100 * capacity / used
}

fn reassign(rig: &mut Rig, partition: TopicPartition, replicas: &[BrokerId]) {
    let changes = vec![ReassignPartition { partition, replicas: Some(replicas.to_vec()) }];
    let command = Reassign { changes, throttle_bytes_per_second: None, keeps_replica_count: false };
    rig.run(Command::Reassign(command)).unwrap();
}

#[test]
fn a_hundred_brokers_converge_despite_failures_and_then_stay_still() {
    // In seed 28, recent moves postpone a step for traffic.
    for seed in std::env::var("BALANCING_SEEDS").map_or(28..29, |it| 0..it.parse().unwrap()) {
        let mut world = large(seed);
        let before = worst(&world);
        for _ in 0..2 {
            world.until(40, |state| *state == State::Moving);
            let destination = world.image().running_moves().next().map(|it| it.step.to);
            // One with replicas, because an empty broker that is down causes no pause.
            let other = u32::try_from(world.below(90)).unwrap() + 1;
            world.down.extend(destination.into_iter().chain([other]));
            world.round();
            world.fail_over();
            world.stays_still(16);
            // A move waits for the dead only if its partition needs the new replica for its minimum ISR.
            for Move { step, .. } in world.image().running_moves() {
                let isr = &world.rig.partition(step.partition).isr;
                assert!(isr.contains(&step.to) && isr.len() <= 2, "seed {seed}: {step:?}, {isr:?}");
            }
            world.down.clear();
        }
        let state = world.converge();
        let (after, moves) = (worst(&world), world.begun.len());
        let rounds = world.rounds;
        println!("seed {seed}: {before}% to {after}% in {moves} moves, {rounds} rounds; {state}");
        assert!(before > 150 && after <= 110, "seed {seed}: from {before}% to {after}%");
        world.stays_still(20);
        world.down.insert(5);
        world.stays_still(5);
        world.down.clear();
        world.fail_over();
        world.stays_still(30);
    }
}

#[test]
fn replicas_that_share_a_rack_are_spread_although_the_brokers_are_even() {
    let mut world = World::new(1);
    (0..6).for_each(|_| world.add_broker(1_000 * GIB));
    world.add_topic("t", 12, (GIB, 0));
    let ids = world.rig.ids("t");
    for (id, first) in ids.iter().zip(0..) {
        reassign(&mut world.rig, *id, &[0, 3, 1].map(|distance| (first + distance) % 6 + 1));
        world.rig.catch_up(*id);
    }
    let spans_all = |replicas: &[BrokerId]| (0..3).all(|it| replicas.iter().any(|id| id % 3 == it));
    let planned = plan::balance(world.image(), &ids, 100).changes;
    assert_eq!(planned.iter().filter(|it| spans_all(it.replicas.as_ref().unwrap())).count(), 12);

    world.switch(true, 4);
    assert_eq!(world.converge(), State::Balanced);
    assert!(ids.iter().all(|id| spans_all(&world.rig.partition(*id).replicas)));
    assert!(world.begun[0].step.to_string().contains("has 2 replicas"));
    world.stays_still(20);
}

#[test]
fn the_audit_topic_moves_only_to_span_the_racks() {
    let mut world = World::new(1);
    (0..6).for_each(|_| world.add_broker(1_000 * GIB));
    world.add_topic(AUDIT_TOPIC, 1, (GIB, 4 << 20));
    let id = world.rig.ids(AUDIT_TOPIC)[0];
    reassign(&mut world.rig, id, &[1, 4, 2]);
    world.rig.catch_up(id);
    world.switch(true, 4);
    world.converge();
    let replicas = world.rig.partition(id).replicas.clone();
    assert!((0..3).all(|rack| replicas.iter().any(|id| id % 3 == rack)), "{replicas:?}");
    assert_eq!(world.begun.len(), 1);
}

#[test]
fn new_brokers_fill_and_nothing_moves_once_the_moves_are_forgotten() {
    let mut world = small();
    world.loads.values_mut().for_each(|load| load.1 = 4 << 20);
    assert_eq!(world.converge(), State::Balanced);
    assert!(worst(&world) <= 105, "{:?}", world.fill());
    assert_eq!(world.begun[0].to_string().split(" has ").count(), 3, "{}", world.begun[0]);
    world.clock_ms += 2 * DAY_MS;
    world.stays_still(200);
}

#[test]
fn a_new_controller_ignores_a_burst_of_traffic_but_not_a_lasting_rise() {
    const RATE: u64 = 4 << 20;
    fn set_rates_led_by_broker_1(world: &mut World, rate: u64) {
        for (id, load) in &mut world.loads {
            load.1 = if world.rig.partition(*id).leader == Some(1) { rate } else { RATE };
        }
    }
    let mut world = small();
    set_rates_led_by_broker_1(&mut world, RATE);
    world.converge();
    world.clock_ms += 2 * DAY_MS;
    world.fail_over();
    set_rates_led_by_broker_1(&mut world, 10 * RATE);
    world.round();
    set_rates_led_by_broker_1(&mut world, RATE);
    world.stays_still(40);
    set_rates_led_by_broker_1(&mut world, 2 * RATE);
    world.until(40, |state| *state == State::Moving);
}

#[test]
fn a_nearly_full_disk_is_relieved_first_and_a_small_one_is_not_filled() {
    let mut world = small();
    world.capacities.extend([(1, 310 * GIB), (5, 20 * GIB)]);
    world.converge();
    assert_eq!((world.begun[0].step.goal, world.begun[0].step.from), (Goal::FullDisk, 1));
    assert!(world.fill().values().all(|fill| *fill < 800), "{:?}", world.fill());
}

#[test]
fn it_is_off_by_default_and_begins_nothing_once_it_is_switched_off() {
    assert!(!Rig::new().machine.image().balancing().settings().is_enabled);
    let mut world = small();
    world.until(20, |state| *state == State::Moving);
    world.switch(false, 4);
    world.stays_still(30);
    assert_eq!((world.round(), world.image().running_moves().count()), (State::Off, 0));
}

#[test]
fn it_pauses_without_current_reports_and_during_a_drain() {
    let mut world = small();
    assert!(matches!(world.round(), State::Paused(Pause::Settling { .. })));
    world.silent.insert(2);
    world.stays_still(20);
    assert_eq!(world.round(), State::Paused(Pause::NoReport(2)));
    (world.silent, world.report_age_ms) = ([].into(), 20_000);
    world.stays_still(20);
    assert_eq!(world.round(), State::Paused(Pause::StaleReports));
    (world.report_age_ms, world.copy_percent) = (0, 0);
    world.rig.run(Command::SetDraining(SetDraining { broker_id: 1, draining: true })).unwrap();
    world.stays_still(20);
    assert_eq!(world.round(), State::Paused(Pause::Draining(1)));
    world.copy_percent = 100;
    world.converge();
    assert_eq!(world.fill()[&1], 0);
}

#[test]
fn an_operators_reassignment_is_awaited_and_kept() {
    let mut world = small();
    world.copy_percent = 0;
    let ids = world.rig.ids("t");
    for id in &ids[..50] {
        reassign(&mut world.rig, *id, &[4, 2, 3]);
    }
    world.stays_still(20);
    assert_eq!(world.round(), State::Paused(Pause::Reassigning(50)));
    world.copy_percent = 100;
    assert!(matches!(world.converge(), State::Limited(_)));
    assert!(ids[..50].iter().all(|id| world.rig.partition(*id).replicas == [4, 2, 3]));
    world.clock_ms += DAY_MS;
    world.until(5, |state| *state == State::Moving);
    assert_eq!(world.converge(), State::Balanced);
}

#[test]
fn a_full_disk_overrides_an_operators_reassignment() {
    let mut world = small();
    for id in world.rig.ids("t") {
        reassign(&mut world.rig, id, &[3, 2, 1]);
    }
    world.capacities.insert(1, 310 * GIB);
    world.converge();
    assert!(world.fill()[&1] <= 850, "{:?}", world.fill());
    // That move ends the hold, so other goals may follow in the same partition.
    for id in world.rig.ids("t") {
        let first = world.begun.iter().find(|it| it.step.partition == id);
        assert!(first.is_none_or(|it| it.step.goal == Goal::FullDisk), "{first:?}");
    }
}

#[test]
fn a_full_disk_overrides_leader_racks() {
    let mut world = World::new(1);
    (0..3).for_each(|_| world.add_broker(1_000 * GIB));
    world.switch(true, 4);
    world.rig.create("t", 20, 1);
    world.loads.extend(world.rig.ids("t").into_iter().map(|id| (id, (5 * GIB, 0))));
    let (name, set) = ("t".to_owned(), [("leader_racks".to_owned(), "r1".to_owned())].into());
    let prefer = AlterTopic { name, set, unset: Vec::new(), validate_only: false, given: None };
    world.rig.run(Command::AlterTopic(prefer)).unwrap();
    world.converge();
    assert_eq!(world.fill()[&1], 100);
    world.clock_ms += 2 * DAY_MS;
    world.capacities.insert(1, 105 * GIB);
    let State::Limited(why) = world.converge() else { panic!("{:?}", world.fill()) };
    assert!(why.contains("the rack that should lead"), "{why}");
    assert!(world.fill()[&1] <= 850, "{:?}", world.fill());
    world.clock_ms += 2 * DAY_MS;
    world.stays_still(30);
}

#[test]
fn a_broker_that_stays_empty_is_not_called_balanced() {
    let mut world = World::new(1);
    (0..15).for_each(|_| world.add_broker(1_000 * GIB));
    world.add_topic("t", 15, (5 * GIB, 0));
    for (first, id) in (0..).zip(world.rig.ids("t")) {
        reassign(&mut world.rig, id, &[0, 1, 2].map(|next| (first + next) % 15 + 1));
    }
    world.add_broker(1_000 * GIB);
    world.switch(true, 4);
    let mut request = BalancerRequest::default();
    request.exclude = Some(vec!["t".to_owned()]);
    world.submit(&ChangeBalancing::Configure(request));
    let expected = State::Limited("broker 16 has 0% of the mean disk use".to_owned());
    assert_eq!(world.converge(), expected);
}

#[test]
fn an_excluded_topic_stays() {
    let mut world = small();
    let mut request = BalancerRequest::default();
    request.exclude = Some(vec!["t*".to_owned()]);
    world.submit(&ChangeBalancing::Configure(request));
    world.stays_still(30);
}

#[test]
fn a_copy_that_does_not_advance_is_cancelled() {
    let mut world = small();
    world.copy_percent = 0;
    world.until(20, |state| *state == State::Moving);
    let first = world.begun.iter().find(|it| it.step.kind == Kind::Replica).unwrap().step;
    for _ in 0..62 {
        world.round();
    }
    let cancelled =
        world.image().balancing().moves().find(|it| it.step == first).unwrap().cancelled;
    assert_eq!(cancelled.unwrap().1, Cancellation::Stalled);
    assert!(!world.rig.partition(first.partition).replicas.contains(&first.to));
}

#[test]
fn a_cancelled_move_restores_the_order_of_the_replicas() {
    for is_by_operator in [false, true] {
        let mut world = small();
        world.copy_percent = 0;
        world.switch(true, 100);
        let before = world.image().clone();
        world.until(20, |state| *state == State::Moving);
        let steps: Vec<_> = world.image().running_moves().map(|it| it.step).collect();
        let replicas = |id| &before.partition(id).unwrap().replicas;
        assert!(steps.iter().any(|it| replicas(it.partition)[0] == it.from), "a leader moves");
        world.switch(false, 100);
        if is_by_operator {
            let cancel = steps
                .iter()
                .map(|it| ReassignPartition { partition: it.partition, replicas: None });
            let (changes, throttle_bytes_per_second) = (cancel.collect(), None);
            let command =
                Reassign { changes, throttle_bytes_per_second, keeps_replica_count: false };
            world.rig.run(Command::Reassign(command)).unwrap();
        } else {
            world.stays_still(62);
        }
        for step in steps {
            assert_eq!(&world.rig.partition(step.partition).replicas, replicas(step.partition));
        }
    }
}

#[test]
fn a_second_balance_of_an_idle_cluster_moves_nothing() {
    let mut world = small();
    world.switch(false, 4);
    world.add_topic("empty", 12, (0, 0));
    world.copy_percent = 100;
    let all: Vec<_> = world.loads.keys().copied().collect();
    for is_first in [true, false] {
        let reports = world.reports();
        let load = Load::of(world.image(), &reports);
        assert!(!load.has_traffic());
        let changes = plan::balance_by_load(world.image(), &load, &all, 1_000).moves.changes;
        assert_eq!(changes.is_empty(), !is_first, "{changes:?}");
        for change in changes {
            reassign(&mut world.rig, change.partition, &change.replicas.unwrap());
        }
        world.stays_still(3);
    }
    world.loads.insert(all[0], (0, 1 << 20));
    let reports = world.reports();
    assert!(Load::of(world.image(), &reports).has_traffic());
}
