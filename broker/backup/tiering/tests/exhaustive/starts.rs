//! The local starts of three replicas, a manifest and a floor, under deletions, uploads, offloads,
//! elections, crashes, failed writes, lost files, leaders that explain nothing, and a forced recovery.

use tidemark_protocol::Offset;
use tidemark_tiering::boundary::{Below, Boundary, Floor, Settlement, Start};

use crate::{Violation, visit_all};

const LOG_END: Offset = 2;

/// How a leader judges the records below its local start.
type Rule = fn(&World) -> Below;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Replica {
    local_start: Offset,
    in_memory: Boundary,
    on_disk: Boundary,
}

/// How a change of the local start goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Whole,
    RecordFails,
    CrashAfterRecord,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    /// The first leads. All are in sync.
    replicas: [Replica; 3],
    floor: Floor,
    /// The floor of a controller that has missed the last change.
    earlier_floor: Floor,
    manifest_start: Offset,
    manifest_end: Offset,
    /// Records from here on are live.
    requested: Offset,
    /// Records below it must never be served again.
    acknowledged: Offset,
    faults_left: u8,
}

impl World {
    fn leader(&self) -> Replica {
        self.replicas[0]
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn faulty(self) -> Option<Self> {
        Some(Self { faults_left: self.faults_left.checked_sub(1)?, ..self })
    }

    /// The worlds in which a replica has been given a start.
    fn moves(self, at: usize, start: Start) -> impl Iterator<Item = Self> {
        let outcomes = [Outcome::Whole, Outcome::RecordFails, Outcome::CrashAfterRecord];
        outcomes.into_iter().filter_map(move |outcome| {
            let mut next = if outcome == Outcome::Whole { self } else { self.faulty()? };
            let replica = &mut next.replicas[at];
            replica.in_memory = replica.in_memory.before(start, replica.local_start);
            if outcome != Outcome::RecordFails {
                replica.on_disk = replica.in_memory;
            }
            if outcome != Outcome::CrashAfterRecord {
                replica.local_start = replica.local_start.max(start.local);
            }
            Some(next)
        })
    }

    fn raise_floor(&mut self, offset: Offset) {
        self.earlier_floor = self.floor;
        (self.floor.offset, self.floor.is_remote) = (offset, true);
    }

    /// What the leader's backup does next.
    fn copier_steps(self, below: Below) -> Vec<Self> {
        let (local_start, listed) =
            (self.leader().local_start, self.manifest_start..self.manifest_end);
        match below.settlement(local_start, self.floor.offset, listed) {
            Some(Settlement::RaiseFloor) => {
                return vec![self.with(|it| it.raise_floor(local_start))];
            }
            Some(Settlement::RecordDeletion) => {
                return self.moves(0, Start::deleted(local_start)).collect();
            }
            Some(Settlement::AskOperator { .. }) => {
                let truth = Start { local: local_start, deleted_below: Some(self.requested) };
                return self.moves(0, truth).collect();
            }
            None => {}
        }
        let deleted = below.log_start(local_start, 0);
        let mut next = vec![
            self.with(|it| it.manifest_end = LOG_END.min(it.manifest_end + 1)),
            self.with(|it| it.manifest_start = it.manifest_start.max(deleted.min(it.manifest_end))),
        ];
        if self.manifest_start >= deleted && self.manifest_end > self.floor.offset.max(local_start)
        {
            next.push(self.with(|it| it.raise_floor(it.manifest_end)));
        }
        if self.floor.is_remote && local_start < self.floor.offset {
            next.extend(
                self.moves(0, Start { local: self.floor.offset, ..below.start(local_start) }),
            );
        } else if self.floor.is_remote && self.manifest_start >= self.floor.offset {
            next.push(self.with(|it| (it.earlier_floor, it.floor.is_remote) = (it.floor, false)));
        }
        next
    }

    /// A deletion counts once all replicas have applied it. One that may concern offloaded records must
    /// be in the manifest too.
    fn acknowledge(&mut self) {
        let applied =
            self.replicas.iter().map(|it| it.local_start).fold(self.requested, Offset::min);
        let needs_manifest = self.floor.is_remote || self.floor.may_be_lost;
        let is_own = self.leader().in_memory.offloaded().start >= applied;
        if is_own && (!needs_manifest || self.manifest_start >= applied) {
            self.acknowledged = self.acknowledged.max(applied);
        }
    }

    fn successors(self, rule: Rule) -> Vec<Self> {
        let below = rule(&self);
        let mut next = self.copier_steps(below);
        for offset in self.requested.max(1)..=LOG_END {
            next.extend(self.with(|it| it.requested = offset).moves(0, Start::deleted(offset)));
        }
        next.push(self.with(Self::acknowledge));
        let told = below.start(self.leader().local_start);
        for at in 1..3 {
            next.extend(self.moves(at, told));
            let unexplained = Start { deleted_below: None, ..told };
            next.extend(self.faulty().into_iter().flat_map(|it| it.moves(at, unexplained)));
            next.push(self.with(|it| it.replicas.swap(0, at)));
        }
        for at in 0..3 {
            let restart = |it: &mut Self| it.replicas[at].in_memory = it.replicas[at].on_disk;
            next.push(self.with(restart));
            let lose_file = |it: &mut Self| it.replicas[at].on_disk = Boundary::default();
            next.extend(self.faulty().map(|it| it.with(lose_file)));
        }
        for floor in [self.floor, self.earlier_floor].map(|it| Floor { may_be_lost: true, ..it }) {
            next.push(Self { floor, earlier_floor: floor, ..self });
        }
        // The followers are interchangeable.
        for world in &mut next {
            world.replicas[1..].sort_unstable();
        }
        next
    }

    fn check(&self, below: Below, may_ask: bool) -> Result<(), Violation> {
        let local_start = self.leader().local_start;
        let start = below.log_start(local_start, self.manifest_start);
        let is_unclear = matches!(below, Below::Unclear { .. });
        let is_listed = local_start <= self.requested.max(self.manifest_end);
        if start.max(self.manifest_start) > self.requested || !is_listed {
            Err(Violation::LiveRecordLost)
        } else if self.acknowledged > if is_unclear { local_start } else { start } {
            Err(Violation::DeletedRecordReturns)
        } else if is_unclear && !may_ask {
            Err(Violation::OperatorNeeded)
        } else {
            Ok(())
        }
    }
}

fn explore(rule: Rule, faults: u8) -> Result<usize, (Violation, Box<World>)> {
    let check = |it: &World| it.check(rule(it), it.faults_left < faults);
    visit_all(World { faults_left: faults, ..World::default() }, |it| it.successors(rule), check)
}

#[test]
fn no_live_record_is_lost_and_no_deleted_one_returns() {
    let recorded: Rule = |it| it.leader().in_memory.below(it.leader().local_start, it.floor);
    let states = explore(recorded, 1).unwrap();
    assert!(states > 10_000, "only {states} states");
}

/// The rule of 0.4.0 and earlier, while the floor is believed.
fn by_floor(world: &World) -> Below {
    let floor = Floor { may_be_lost: false, ..world.floor };
    Boundary::default().below(world.leader().local_start, floor)
}

#[test]
fn judging_by_the_floor_loses_live_records() {
    assert_eq!(explore(by_floor, 0).unwrap_err().0, Violation::LiveRecordLost);
}

#[test]
fn judging_by_the_manifest_after_a_recovery_brings_deleted_records_back() {
    let guess: Rule = |it| {
        let local_start = it.leader().local_start;
        let is_listed = it.manifest_start < local_start && local_start <= it.manifest_end;
        if it.floor.may_be_lost && is_listed { Below::Offloaded { from: 0 } } else { by_floor(it) }
    };
    assert_eq!(explore(guess, 0).unwrap_err().0, Violation::DeletedRecordReturns);
}
