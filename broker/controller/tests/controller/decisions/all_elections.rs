//! Enumerates the elections among three replicas. Each log is a list of records, so the properties
//! are stated without the positions and ranks that the election uses.

use tidemark_controller::election::{Choice, Comparison, LogReport};
use tidemark_protocol::{BrokerId, LeaderEpoch, Offset, messages::ReplicaLog};

use super::cluster::{Cluster, Restart};

/// The leader epochs of the committed records. Records with the same offset and epoch are identical.
const COMMITTED: &[LeaderEpoch] = &[0, 0, 1];
/// A candidate has them all, and perhaps more, from the same leader or a later one.
const OF_CANDIDATES: [&[LeaderEpoch]; 3] = [COMMITTED, &[0, 0, 1, 1, 1], &[0, 0, 1, 2]];
/// Another replica may be behind, up to date, or a deposed leader with a newer epoch.
const OF_OTHERS: [&[LeaderEpoch]; 3] = [&[0], &[0, 0, 1, 1], &[0, 2, 2, 2]];
const FUTURE_EPOCH: LeaderEpoch = 64;

/// What has become of a broker since all three failed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Down,
    /// It is back, but its report has not arrived.
    Silent,
    Clean,
    Killed,
    CleanReadOnly,
    KilledReadOnly,
    /// It has led without interruption, although its disk has failed.
    ReadOnlyLeader,
}

/// What has happened to a log.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Nothing,
    /// Retention has deleted the committed records. This is no fault.
    Deleted,
    /// It has lost its end without knowing it.
    Lost,
    LostKnowingly,
    /// The same, and an operator has accepted that.
    LostAndAccepted,
    /// Nothing is missing, but it has lost its checkpoint, and has an open transaction.
    Doubtful,
    /// It has also lost its epoch history, and has taken a wrong but possible epoch from a header.
    LostWithHistory,
    CorruptFirst,
    CorruptLastButOne,
    CorruptLast,
    /// It has lost its end, and the last record that is left has a flipped epoch.
    LostAndFlipped,
    Flipped,
}

const EVENTS: [Event; 12] = [
    Event::Nothing,
    Event::Deleted,
    Event::Lost,
    Event::LostKnowingly,
    Event::LostAndAccepted,
    Event::Doubtful,
    Event::LostWithHistory,
    Event::CorruptFirst,
    Event::CorruptLastButOne,
    Event::CorruptLast,
    Event::LostAndFlipped,
    Event::Flipped,
];

#[derive(Clone, Copy, Debug)]
struct Replica {
    id: BrokerId,
    fate: Fate,
    is_candidate: bool,
    written: &'static [LeaderEpoch],
    event: Event,
}

impl Fate {
    fn reports(self) -> bool {
        !matches!(self, Self::Down | Self::Silent)
    }

    fn was_killed(self) -> bool {
        matches!(self, Self::Killed | Self::KilledReadOnly)
    }

    fn is_writable(self) -> bool {
        matches!(self, Self::Silent | Self::Clean | Self::Killed)
    }
}

impl Replica {
    fn has_lost_end(&self) -> bool {
        matches!(
            self.event,
            Event::Lost
                | Event::LostKnowingly
                | Event::LostAndAccepted
                | Event::LostWithHistory
                | Event::LostAndFlipped
        )
    }

    fn is_flipped(&self) -> bool {
        matches!(self.event, Event::Flipped | Event::LostAndFlipped)
    }

    fn is_sound(&self) -> bool {
        matches!(self.event, Event::Nothing | Event::Deleted)
    }

    fn is_possible(&self) -> bool {
        // The checkpoint of a clean shutdown shows where the log ended.
        (self.fate.was_killed() || !(self.has_lost_end() || self.event == Event::Doubtful))
            && (self.is_candidate || self.event != Event::Deleted)
    }

    fn records(&self) -> &[LeaderEpoch] {
        if self.has_lost_end() { &self.written[..1] } else { self.written }
    }

    fn has_committed(&self) -> bool {
        self.records().starts_with(COMMITTED)
    }

    fn describe(&self, knows_committed: bool) -> ReplicaLog {
        let mut log = ReplicaLog::default();
        let end = self.records().len() as Offset;
        (log.log_end_offset, log.last_epoch) = (end, self.records().last().copied());
        log.is_clean = !self.fate.was_killed();
        if knows_committed && self.has_committed() {
            log.committed_offset = COMMITTED.len() as Offset;
        }
        match self.event {
            Event::Nothing | Event::Lost => {}
            Event::Deleted => {
                log.log_start_offset = COMMITTED.len() as Offset;
                log.last_epoch = log.last_epoch.filter(|_| log.log_start_offset < end);
            }
            Event::LostKnowingly | Event::LostWithHistory => log.corrupt = Some((end, end)),
            Event::LostAndAccepted => log.is_unconfirmed = true,
            Event::Doubtful => {
                (log.corrupt, log.is_unconfirmed, log.has_unconfirmed_transactions) =
                    (Some((end, end)), true, true);
            }
            Event::CorruptFirst => log.corrupt = Some((0, 1)),
            Event::CorruptLastButOne => log.corrupt = Some((end.max(2) - 2, end.max(2) - 1)),
            Event::CorruptLast => log.corrupt = Some((end - 1, end)),
            Event::LostAndFlipped | Event::Flipped => log.last_epoch = Some(FUTURE_EPOCH),
        }
        log
    }
}

/// One input of an election.
#[derive(Debug)]
struct Case {
    replicas: [Replica; 3],
    is_fsynced: bool,
    knows_committed: bool,
}

impl Case {
    /// Without fsync, a crash loses records although the disk works.
    fn faults(&self) -> usize {
        let is_faulty =
            |it: &&Replica| !it.is_sound() && (self.is_fsynced || it.event != Event::Lost);
        self.replicas.iter().filter(is_faulty).count()
    }

    fn check(&self, cluster: &Cluster, empty: &[LogReport]) {
        let reports: Vec<_> =
            self.replicas.iter().filter_map(|it| self.report(it, empty)).collect();
        let comparison = Comparison::new(&cluster.image, cluster.id(), &reports).unwrap();
        let (clean, unclean) = (comparison.clean(), comparison.unclean());
        for choice in clean.iter().chain(&unclean) {
            self.check_safe(choice);
        }
        if let Ok(choice) = &clean
            && self.replicas.iter().all(Replica::is_sound)
        {
            let leader = &self.replicas[choice.leader as usize - 1];
            assert!(leader.has_committed(), "{choice:?} loses records needlessly in {self:#?}");
        }
        assert!(clean.is_ok() || !self.must_elect(), "{clean:?} in {self:#?}");
        assert!(unclean.is_ok() || !self.must_elect_uncleanly(), "{unclean:?} in {self:#?}");
    }

    fn report(&self, replica: &Replica, empty: &[LogReport]) -> Option<LogReport> {
        let current = empty[replica.id as usize - 1].1.as_ref().unwrap();
        let mut log = replica.describe(self.knows_committed);
        (log.broker_epoch, log.leader_epoch) = (current.broker_epoch, current.leader_epoch);
        if replica.event == Event::LostWithHistory {
            log.last_epoch = Some(log.leader_epoch);
        }
        replica.fate.reports().then_some((replica.id, Ok(log)))
    }

    fn check_safe(&self, choice: &Choice) {
        let leader = &self.replicas[choice.leader as usize - 1];
        assert!(leader.fate != Fate::Down && !leader.is_flipped(), "{choice:?} in {self:#?}");
        if choice.is_unclean {
            return;
        }
        let has_other_copy = self.replicas.iter().any(|it| it.is_candidate && it.id != leader.id);
        let is_promised = self.faults() <= 1
            && (has_other_copy || !matches!(leader.event, Event::Lost | Event::LostAndAccepted));
        let reported = || self.replicas.iter().filter(|it| it.is_candidate && it.fate.reports());
        let needs_operator = leader.event == Event::Doubtful && self.faults() <= 1;
        assert!(!needs_operator || !reported().any(Replica::is_sound), "{choice:?} in {self:#?}");
        if leader.event == Event::LostAndAccepted
            && reported().any(|it| it.event == Event::Doubtful)
        {
            let claims_its_end = |it: &Replica| it.is_sound() || it.event == Event::Lost;
            assert!(reported().any(claims_its_end), "{choice:?} loses records in {self:#?}");
        }
        assert!(leader.is_candidate, "{choice:?} in {self:#?}");
        assert!(leader.has_committed() || !is_promised, "{choice:?} in {self:#?}");
    }

    /// Whether the reports prove that some replica has every committed record.
    fn must_elect(&self) -> bool {
        let candidates = || self.replicas.iter().filter(|it| it.is_candidate);
        let reported = || candidates().filter(|it| it.fate.reports());
        let is_certain = |it: &Replica| it.is_sound() && it.fate == Fate::Clean;
        let are_enough = self.is_fsynced
            && reported().count() >= candidates().count().min(2)
            && reported().any(Replica::is_sound);
        let has_leader = self.replicas.iter().any(|it| it.fate == Fate::ReadOnlyLeader);
        self.faults() <= 1 && (candidates().any(is_certain) || (are_enough && !has_leader))
    }

    fn must_elect_uncleanly(&self) -> bool {
        self.replicas.iter().filter(|it| it.is_flipped()).count() <= 1
            && self.replicas.iter().all(|it| it.fate != Fate::Silent)
            && self.replicas.iter().any(|it| it.fate.is_writable() && !it.is_flipped())
    }
}

/// The metadata after the brokers have failed in turn, so that the last `candidates` were in the ISR.
fn cluster(fates: [Fate; 3], candidates: u32, is_fsynced: bool) -> Cluster {
    let (min_isr, durability) =
        (candidates.to_string(), if is_fsynced { "disk" } else { "memory" });
    let settings = [("min_insync_replicas", min_isr.as_str()), ("durability", durability)];
    let mut cluster = Cluster::with_topic(3, &settings);
    cluster.elects = false;
    for (id, fate) in (1..).zip(fates) {
        if fate == Fate::ReadOnlyLeader { cluster.make_read_only(id) } else { cluster.fence(id) }
    }
    for (id, fate) in (1..).zip(fates) {
        if !matches!(fate, Fate::Down | Fate::ReadOnlyLeader) {
            cluster.restart(id, if fate.was_killed() { Restart::Killed } else { Restart::Clean });
            cluster.unfence(id);
        }
        if matches!(fate, Fate::CleanReadOnly | Fate::KilledReadOnly) {
            cluster.make_read_only(id);
        }
    }
    cluster
}

/// Every way to take one item from each list.
fn triples<T: Copy>([first, second, third]: &[Vec<T>; 3]) -> impl Iterator<Item = [T; 3]> {
    let pairs = first.iter().flat_map(move |a| second.iter().map(move |b| (*a, *b)));
    pairs.flat_map(move |(a, b)| third.iter().map(move |c| [a, b, *c]))
}

/// The logs that a broker can have. They matter only if it reports.
fn variants(id: BrokerId, fate: Fate, is_candidate: bool) -> Vec<Replica> {
    let histories = if is_candidate { OF_CANDIDATES } else { OF_OTHERS };
    let all = EVENTS.into_iter().flat_map(|event| {
        histories.map(|written| Replica { id, fate, is_candidate, written, event })
    });
    all.filter(Replica::is_possible).take(if fate.reports() { usize::MAX } else { 1 }).collect()
}

/// Checks all inputs in which the brokers have these fates, and something has happened to at most
/// `events_max` logs. Returns their number.
fn check_all(fates: &[Vec<Fate>; 3], events_max: usize, is_fsynced: bool) -> usize {
    let mut count = 0;
    for (fates, candidates) in triples(fates).flat_map(|fates| [1, 2, 3].map(|it| (fates, it))) {
        let cluster = cluster(fates, candidates, is_fsynced);
        let empty = cluster.reports();
        let logs = [1, 2, 3].map(|id| variants(id, fates[id as usize - 1], id + candidates > 3));
        for replicas in triples(&logs) {
            let [a, b, c] = replicas.map(|it| usize::from(it.event != Event::Nothing));
            if a + b + c > events_max {
                continue;
            }
            for knows_committed in [false, true] {
                Case { replicas, is_fsynced, knows_committed }.check(&cluster, &empty);
                count += 1;
            }
        }
    }
    count
}

fn every_fate() -> [Vec<Fate>; 3] {
    use Fate::{Clean, CleanReadOnly, Down, Killed, KilledReadOnly, Silent};
    let any = vec![Down, Silent, Clean, Killed, CleanReadOnly, KilledReadOnly];
    [any.clone(), any.clone(), [any, vec![Fate::ReadOnlyLeader]].concat()]
}

#[test]
fn every_state_of_the_brokers_with_one_damaged_log() {
    assert!(check_all(&every_fate(), 1, true) > 100_000);
}

#[test]
fn every_state_of_the_brokers_without_fsync() {
    assert!(check_all(&every_fate(), 1, false) > 100_000);
}

#[test]
fn every_combination_of_damaged_logs_after_a_crash() {
    let crashed = [(); 3].map(|()| vec![Fate::Down, Fate::Killed]);
    assert!(check_all(&crashed, 3, true) > 100_000);
}

#[test]
fn every_loss_in_a_crash_without_fsync_beside_a_clean_shutdown() {
    let fates = [vec![Fate::Killed], vec![Fate::Clean], vec![Fate::Killed]];
    assert!(check_all(&fates, 3, false) > 10_000);
}
