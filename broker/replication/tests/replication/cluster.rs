//! A small cluster with random faults: three replicas of one partition, a correct controller and an
//! unreliable network. After every step, committed records must still be there, logs must match,
//! and every electable replica must hold all committed records.
//!
//! To run more cases: `PROPTEST_CASES=100000 cargo test -p tidemark-replication cluster::`.

mod controller;
mod divergence;
mod ghost;
mod log;
mod scenarios;
mod world;

use proptest::prelude::*;
use tidemark_protocol::{BrokerId, messages::Acks};
use tidemark_replication::StorageDurability;

use self::world::World;

const IDS: [BrokerId; 3] = [1, 2, 3];

/// One step of a run. A `usize` is an index into [`IDS`], or into the messages in the network.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// This many records.
    Produce(usize, u64, Acks),
    BeginFlush(usize),
    EndFlush(usize),
    Deliver(usize),
    Lose(usize),
    WaitMs(u64),
    /// A broker receives the metadata, this many versions further.
    Follow(usize, usize),
    /// The stream from a follower to a leader.
    Break(usize, usize),
    /// This many unflushed records survive.
    Crash(usize, u64),
    ShutDown(usize),
    /// The process and its disk are lost, and the disk is replaced.
    Wipe(usize),
    Restart(usize),
    Fence(usize),
    Unfence(usize),
    Elect(usize),
    Remove(usize),
    Add(usize),
    /// Deletes this per mille of the committed records.
    Trim(usize, u64),
}

fn step() -> impl Strategy<Value = Step> {
    let broker = || 0..IDS.len();
    let acks = prop_oneof![Just(Acks::All), Just(Acks::Leader), Just(Acks::None)];
    // Mostly the oldest message.
    let which = prop_oneof![2 => Just(0_usize), 1 => 0..64_usize];
    let ms = prop_oneof![1..150_u64, Just(600), Just(2_500)];
    prop_oneof![
        6 => (broker(), 1..4_u64, acks).prop_map(|(id, count, acks)| Step::Produce(id, count, acks)),
        4 => broker().prop_map(Step::BeginFlush),
        6 => broker().prop_map(Step::EndFlush),
        24 => which.prop_map(Step::Deliver),
        1 => (0..64_usize).prop_map(Step::Lose),
        2 => ms.prop_map(Step::WaitMs),
        6 => (broker(), 0..4_usize).prop_map(|(id, versions)| Step::Follow(id, versions)),
        2 => (broker(), broker()).prop_map(|(follower, leader)| Step::Break(follower, leader)),
        1 => (broker(), 0..4_u64).prop_map(|(broker, kept)| Step::Crash(broker, kept)),
        1 => broker().prop_map(Step::ShutDown),
        1 => broker().prop_map(Step::Wipe),
        3 => broker().prop_map(Step::Restart),
        1 => broker().prop_map(Step::Fence),
        2 => broker().prop_map(Step::Unfence),
        2 => broker().prop_map(Step::Elect),
        1 => broker().prop_map(Step::Remove),
        1 => broker().prop_map(Step::Add),
        1 => (broker(), 0..=1000_u64).prop_map(|(id, per_mille)| Step::Trim(id, per_mille)),
    ]
}

impl World {
    fn apply(&mut self, step: Step) {
        let newest = self.controller.versions.len() - 1;
        let waiting = self.network.len();
        match step {
            Step::Produce(broker, records, acks) => self.produce(IDS[broker], records, acks),
            Step::BeginFlush(broker) => self.begin_flush(IDS[broker]),
            Step::EndFlush(broker) => self.end_flush(IDS[broker]),
            Step::Deliver(which) if waiting > 0 => self.deliver(which % waiting),
            Step::Lose(which) if waiting > 0 => drop(self.network.remove(which % waiting)),
            Step::WaitMs(ms) => {
                self.now_ms += ms;
                for id in IDS {
                    self.tick(id);
                }
            }
            Step::Follow(broker, versions) => {
                let known = self.brokers[&IDS[broker]].metadata_version;
                self.follow(IDS[broker], (known + versions).min(newest));
            }
            Step::Break(follower, leader) if follower != leader => {
                self.break_stream(IDS[follower], IDS[leader]);
            }
            Step::Crash(broker, kept) => self.crash(IDS[broker], kept),
            Step::ShutDown(broker) => self.shut_down(IDS[broker]),
            Step::Wipe(broker) => self.wipe(IDS[broker]),
            Step::Restart(broker) => self.restart(IDS[broker]),
            Step::Fence(broker) => self.controller.fence(IDS[broker]),
            Step::Unfence(broker) if self.brokers[&IDS[broker]].is_up => {
                self.controller.unfence(IDS[broker]);
            }
            Step::Deliver(_) | Step::Lose(_) | Step::Break(..) | Step::Unfence(_) => {}
            Step::Elect(broker) => self.controller.elect(IDS[broker]),
            Step::Remove(broker) => self.controller.remove_replica(IDS[broker]),
            Step::Add(broker) => self.controller.add_replica(IDS[broker]),
            Step::Trim(broker, per_mille) => self.trim(IDS[broker], per_mille),
        }
        // A decision of the controller can make other replicas electable, so check after it, too.
        self.check(IDS[0]);
    }

    /// Starts all brokers, reconnects all streams and drops old messages. Then lets time pass until
    /// all replicas are in sync and no request waits.
    fn heal(&mut self) {
        self.refuses_every = u64::MAX;
        self.network.clear();
        for id in IDS {
            self.restart(id);
            self.controller.unfence(id);
            self.controller.add_replica(id);
        }
        for _ in 0..60 {
            self.now_ms += 500;
            for id in IDS {
                self.follow(id, self.controller.versions.len() - 1);
                self.tick(id);
            }
            let leader = self.controller.latest().leader.expect("a replica is electable");
            for id in IDS.into_iter().filter(|id| *id != leader) {
                self.break_stream(id, leader);
            }
            for _ in 0..400 {
                for id in IDS {
                    self.begin_flush(id);
                    self.end_flush(id);
                }
                if self.network.is_empty() {
                    break;
                }
                self.deliver(0);
            }
            if self.is_quiet() {
                return;
            }
        }
        panic!("the cluster does not recover: {}", self.describe());
    }
}

fn run(durability: StorageDurability, min_insync: u16, refuses_every: u64, steps: &[Step]) {
    let mut world = World::new(&IDS, durability, min_insync);
    world.refuses_every = refuses_every;
    for step in steps {
        world.apply(*step);
    }
    world.heal();
}

proptest! {
    #[test]
    fn records_committed_on_disk_survive_every_fault(
        min_insync in 1..=3_u16,
        refuses_every in prop_oneof![Just(u64::MAX), 2..20_u64],
        steps in prop::collection::vec(step(), 1..500),
    ) {
        run(StorageDurability::Disk, min_insync, refuses_every, &steps);
    }

    #[test]
    fn records_committed_in_memory_survive_every_fault_but_power_loss(
        min_insync in 1..=3_u16,
        refuses_every in prop_oneof![Just(u64::MAX), 2..20_u64],
        steps in prop::collection::vec(step(), 1..500),
    ) {
        run(StorageDurability::Memory, min_insync, refuses_every, &steps);
    }
}
