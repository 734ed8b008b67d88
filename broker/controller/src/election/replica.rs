//! What the metadata and its own report say about one live replica.

use std::cmp::Reverse;

use tidemark_protocol::{BrokerId, LeaderEpoch, Offset, messages::ReplicaLog};

use super::LogReport;
use crate::image::{Broker, Partition};

#[derive(Clone, Copy, Debug)]
pub(super) struct Replica {
    pub broker: BrokerId,
    pub standing: Standing,
    pub condition: Condition,
    pub disk: DiskState,
    /// Empty unless it [is described](Self::is_described).
    pub log: ReplicaLog,
    /// Higher for an earlier place among the partition's replicas.
    pub preference: Reverse<usize>,
}

/// What is known of the committed records that a replica was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Records may have been committed without it.
    Outsider,
    /// It once had all of them, but may have lost some without knowing it.
    Candidate,
    /// A candidate in the ISR or the ELR that has had no unclean shutdown, so it knows of any loss.
    Trusted,
}

/// What a replica says about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Intact,
    /// Records before the end are corrupt, and another candidate's log reaches past them.
    Repairable,
    /// Records before the end are corrupt, and no other candidate that has reported reaches past them.
    Corrupt,
    /// The newest records are corrupt.
    CorruptEnd,
    /// Its records are intact, but newer ones may be missing.
    Shortened,
    /// The same, and an intact candidate's log is longer. The damage may have given it a wrong last
    /// epoch, so that is no reason to discard the other's records.
    Shorter,
    /// Its last epoch is above the partition's, so it is unknown which records it has.
    FutureEpoch,
    /// There is no current report.
    Silent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskState {
    Writable,
    /// Failed, and leading would displace no other replica: it is the last leader, or there is none.
    ReadOnlyLast,
    /// Failed. The last leader may return, and would then have to copy from this disk.
    ReadOnly,
}

/// Of two candidates, the one with the higher position has every committed record that the other has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub last_epoch: Option<LeaderEpoch>,
    pub end: Offset,
}

/// The order among replicas that are equally safe. The first field that differs decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    position: Option<Position>,
    is_writable: bool,
    is_intact: bool,
    log_start: Offset,
    preference: Reverse<usize>,
}

impl Replica {
    /// Ignores a report from another run of the broker, or from another leader epoch: in an older epoch
    /// the log may still have grown. Its condition is only what its own report
    /// shows; see [`Self::condition_among`].
    pub(super) fn new(partition: &Partition, broker: &Broker, reports: &[LogReport]) -> Self {
        let id = broker.id;
        let (condition, log) = match reports.iter().find(|(from, _)| *from == id) {
            Some((_, Ok(log)))
                if log.broker_epoch == broker.epoch
                    && log.leader_epoch == partition.leader_epoch =>
            {
                (Condition::of(log), *log)
            }
            _ => (Condition::Silent, ReplicaLog::default()),
        };
        let last_leader = partition.leader.or(partition.last_known_leader);
        let standing = if partition.isr.contains(&id) || partition.elr.contains(&id) {
            if log.is_clean { Standing::Trusted } else { Standing::Candidate }
        } else if last_leader != Some(id) {
            Standing::Outsider
        } else {
            Standing::Candidate
        };
        let disk = if broker.is_eligible() {
            DiskState::Writable
        } else if last_leader.is_none_or(|last| last == id) {
            DiskState::ReadOnlyLast
        } else {
            DiskState::ReadOnly
        };
        let place = partition.replicas.iter().position(|replica| *replica == id);
        let preference = Reverse(place.expect("the broker has a replica"));
        Self { broker: id, standing, condition, disk, log, preference }
    }

    pub(super) fn is_described(&self) -> bool {
        self.condition != Condition::Silent
    }

    /// Whether it is a candidate that has described its log.
    pub(super) fn is_compared(&self) -> bool {
        self.standing != Standing::Outsider && self.is_described()
    }

    pub(super) fn is_intact(&self) -> bool {
        self.condition == Condition::Intact
    }

    pub(super) fn is_writable(&self) -> bool {
        self.disk == DiskState::Writable
    }

    /// Whether it knows of no damage that may have shortened its log.
    pub(super) fn knows_its_end(&self) -> bool {
        matches!(self.condition, Condition::Intact | Condition::Repairable | Condition::Corrupt)
    }

    /// Whether its log may have the records below `offset`.
    pub(super) fn may_reach(&self, offset: Offset) -> bool {
        !self.is_described() || self.log.log_end_offset >= offset
    }

    /// `None`: it is unknown.
    pub(super) fn position(&self) -> Option<Position> {
        let position = Position { last_epoch: self.log.last_epoch, end: self.log.log_end_offset };
        (self.is_described() && self.condition != Condition::FutureEpoch).then_some(position)
    }

    /// Its condition, given the logs of all replicas.
    pub(super) fn condition_among(&self, all: &[Self]) -> Condition {
        let is_longer = |other: &Self| {
            other.is_compared()
                && other.is_intact()
                && other.log.log_end_offset > self.log.log_end_offset
        };
        match self.condition {
            Condition::Corrupt if all.iter().any(|other| other.covers(self)) => {
                Condition::Repairable
            }
            Condition::Shortened if all.iter().any(is_longer) => Condition::Shorter,
            other => other,
        }
    }

    /// Whether this candidate's log reaches past the corrupt records of another replica.
    fn covers(&self, other: &Self) -> bool {
        let (Some(own), Some((_, end))) = (self.position(), other.log.corrupt) else {
            return false;
        };
        self.is_compared() && self.broker != other.broker && own.end >= end
    }

    pub(super) fn rank(&self) -> Rank {
        Rank {
            position: self.position(),
            is_writable: self.is_writable(),
            is_intact: self.is_intact(),
            log_start: self.log.log_start_offset,
            preference: self.preference,
        }
    }
}

impl Condition {
    fn of(log: &ReplicaLog) -> Self {
        match log.corrupt {
            _ if log.last_epoch > Some(log.leader_epoch) => Self::FutureEpoch,
            None => Self::Intact,
            Some((_, end)) if end < log.log_end_offset => Self::Corrupt,
            Some((start, end)) if start < end => Self::CorruptEnd,
            Some(_) => Self::Shortened,
        }
    }
}
