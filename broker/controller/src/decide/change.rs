//! Computes the next state of a partition. Every decision goes through this function: the caller
//! describes the intended change, and [`Change::build`] derives the consequences: completed
//! reassignments, eligible replicas, the election and the epochs. Broker states are read from the
//! image.
//!
//! It elects members of the ISR by itself. Any other replica must be chosen by a
//! [comparison of logs](crate::election), unless it is the only one.
//!
//! Invariant: a leader that may still lead is replaced only by an election that the caller has asked for.
//! A reassignment that removes the leader therefore waits for its handover.

use tidemark_protocol::BrokerId;

use crate::{
    image::{Image, Partition},
    leader_racks::LeaderRacks,
    settings::TopicConfig,
};

/// A requested change of one partition.
pub(super) struct Change<'a> {
    /// With the states of brokers after the decision.
    image: &'a Image,
    config: &'a TopicConfig,
    before: &'a Partition,
    replicas: Vec<BrokerId>,
    adding: Vec<BrokerId>,
    removing: Vec<BrokerId>,
    isr: Vec<BrokerId>,
    restart: Option<Restart>,
    election: ElectionMode,
    is_forced: bool,
    /// A reassignment that only removes replicas may complete.
    may_reduce: bool,
}

/// A broker that restarts, and the condition of its data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    pub(super) broker_id: BrokerId,
    /// It stays a candidate for elections.
    pub(super) stays_eligible: bool,
    /// It has lost all its data.
    pub(super) is_wiped: bool,
}

/// A partition after a change.
pub(super) struct ChangedPartition {
    pub(super) state: Partition,
    /// The new leader may lack committed records.
    pub(super) is_unclean: bool,
}

/// Which replica an election chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionMode {
    /// The present leader if it may still lead, otherwise the first replica that may.
    Any,
    /// The first replica if it may lead, otherwise as `Any`.
    Preferred,
    /// The given replica if it may lead, otherwise as `Any`.
    Named(BrokerId),
    /// As `Any`, otherwise a replica that may lack records, see [`Change::unclean_choice`].
    Unclean,
    /// The replica that a comparison of logs has chosen.
    Compared { leader: BrokerId, is_unclean: bool },
}

/// The outcome of an election.
struct Elected {
    leader: Option<BrokerId>,
    isr: Vec<BrokerId>,
    elr: Vec<BrokerId>,
    is_unclean: bool,
}

impl<'a> Change<'a> {
    /// Requests only changes that are due anyway. `config` is the topic's after the decision.
    pub(super) fn of(image: &'a Image, config: &'a TopicConfig, before: &'a Partition) -> Self {
        Self {
            image,
            config,
            before,
            replicas: before.replicas.clone(),
            adding: before.adding.clone(),
            removing: before.removing.clone(),
            isr: before.isr.clone(),
            restart: None,
            election: if config.unclean_leader_election && before.replicas.len() == 1 {
                ElectionMode::Unclean
            } else {
                ElectionMode::Any
            },
            is_forced: false,
            may_reduce: false,
        }
    }

    pub(super) fn with_isr(mut self, isr: Vec<BrokerId>) -> Self {
        self.isr = isr;
        self
    }

    /// Removes a restart broker from all sets for which its data is no longer good enough.
    pub(super) fn with_restart(mut self, restart: Restart) -> Self {
        self.restart = Some(restart);
        self
    }

    pub(super) fn elect_preferred(mut self) -> Self {
        self.election = ElectionMode::Preferred;
        self
    }

    pub(super) fn elect_broker(mut self, leader: BrokerId) -> Self {
        self.election = ElectionMode::Named(leader);
        self
    }

    pub(super) fn elect_unclean(mut self) -> Self {
        self.election = ElectionMode::Unclean;
        self
    }

    pub(super) fn elect_compared(mut self, leader: BrokerId, is_unclean: bool) -> Self {
        self.election = ElectionMode::Compared { leader, is_unclean };
        self
    }

    /// Reassigns the partition to `target`, starting from its replicas before any present
    /// reassignment.
    pub(super) fn reassign_to(mut self, target: &[BrokerId]) -> Self {
        let before = self.before;
        let is_origin = |id: &BrokerId| !before.adding.contains(id);
        let origin = || before.replicas.iter().copied().filter(is_origin);
        let leader = before.leader.filter(|id| self.image.is_eligible(*id));
        let present = before.replicas.iter().filter(|id| is_origin(id) || leader == Some(**id));
        self.removing = present.copied().filter(|id| !target.contains(id)).collect();
        self.adding = target.iter().copied().filter(|id| !origin().any(|old| old == *id)).collect();
        self.replicas = target.iter().copied().chain(self.removing.iter().copied()).collect();
        self
    }

    /// The replicas that the present reassignment keeps have been read back and are intact.
    pub(super) fn verified(mut self) -> Self {
        self.may_reduce = true;
        self
    }

    /// Cancels the present reassignment.
    pub(super) fn cancel_reassignment(self) -> Self {
        let mut origin = self.before.replicas.clone();
        origin.retain(|id| !self.before.adding.contains(id));
        self.reassign_to(&origin)
    }

    /// Sorts the replicas by the rank of their racks. Call it after anything else that changes them.
    pub(super) fn with_leader_racks(mut self, racks: LeaderRacks<'_>) -> Self {
        if !racks.is_empty() {
            let Self { image, replicas, removing, .. } = &mut self;
            replicas.sort_by_key(|id| (removing.contains(id), racks.rank_of(image, *id)));
        }
        self
    }

    /// Increases the partition epoch even if nothing else changes, which invalidates earlier
    /// states.
    pub(super) fn force(mut self) -> Self {
        self.is_forced = true;
        self
    }

    /// The partition after the change; `None` if nothing changes.
    pub(super) fn build(mut self) -> Option<ChangedPartition> {
        // Regardless of the request, only eligible brokers stay in sync.
        self.isr.retain(|id| self.image.is_eligible(*id));
        self.complete_reassignment();
        let isr = self.in_order(&self.isr);
        let elr = self.eligible_replicas(&isr);
        let Elected { leader, isr, elr, is_unclean } = self.elect(isr, elr);
        // The election may have reduced the ISR to the one replica that a reassignment keeps.
        self.isr = isr;
        self.complete_reassignment();
        let (isr, elr) = (self.in_order(&self.isr), self.in_order(&elr));
        let before = self.before;
        let mut after = Partition {
            elr: if self.has_enough(&isr) { Vec::new() } else { elr },
            last_known_leader: if leader.is_some() { None } else { self.last_known_leader() },
            leader,
            leader_epoch: before.leader_epoch,
            partition_epoch: before.partition_epoch,
            isr,
            replicas: self.replicas,
            adding: self.adding,
            removing: self.removing,
        };
        if after == *before && !self.is_forced && !is_unclean {
            return None;
        }
        // A removed replica may still fetch, and others may fetch from it: the new epoch ends that.
        let has_lost_replica = before.replicas.iter().any(|id| !after.replicas.contains(id));
        // An accepted loss applies to what was committed in earlier epochs.
        if after.leader != before.leader || has_lost_replica || is_unclean {
            after.leader_epoch = before.leader_epoch.checked_add(1).expect("elections are rare");
        }
        after.partition_epoch = before.partition_epoch.checked_add(1).expect("changes are rare");
        Some(ChangedPartition { state: after, is_unclean })
    }

    /// Completes a reassignment when all remaining replicas are in sync. It is not enough that the
    /// added ones are (KAFKA-15665). One that adds none also waits for their [verification](crate::moves).
    fn complete_reassignment(&mut self) {
        if self.adding.is_empty() && (self.removing.is_empty() || !self.may_reduce) {
            return;
        }
        let stays = |id: &BrokerId| !self.removing.contains(id);
        let is_complete =
            self.replicas.iter().filter(|id| stays(id)).all(|id| self.isr.contains(id));
        let leader = self.wanted_leaders().find(|id| self.isr.contains(id));
        if is_complete && leader.is_none_or(|id| stays(&id)) {
            self.replicas.retain(|id| !self.removing.contains(id));
            self.adding.clear();
            self.removing.clear();
        }
    }

    /// The replicas in `set`, in order of preference.
    fn in_order(&self, set: &[BrokerId]) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|id| set.contains(id)).collect()
    }

    /// Whether records can be committed with this in-sync set.
    fn has_enough(&self, isr: &[BrokerId]) -> bool {
        isr.len() >= usize::from(self.config.min_insync_replicas).min(self.replicas.len())
    }

    /// Replicas that had every committed record although they are not in sync. They were in sync when the set
    /// fell below its minimum, and nothing has been committed since.
    fn eligible_replicas(&self, isr: &[BrokerId]) -> Vec<BrokerId> {
        let before = self.before;
        let had = |id: &BrokerId| before.isr.contains(id) || before.elr.contains(id);
        let removed = self.restart.filter(|restart| !restart.stays_eligible);
        let is_out = |id: BrokerId| removed.is_some_and(|restart| restart.broker_id == id);
        let replicas = self.replicas.iter().copied();
        replicas.filter(|id| had(id) && !isr.contains(id) && !is_out(*id)).collect()
    }

    fn elect(&self, mut isr: Vec<BrokerId>, mut elr: Vec<BrokerId>) -> Elected {
        let (leader, is_unclean) = self.choose(&isr, &elr);
        if is_unclean && leader != self.before.leader {
            // Records of other replicas beyond this leader's log are no longer part of the
            // partition.
            (isr, elr) = (Vec::new(), Vec::new());
        }
        if let Some(leader) = leader.filter(|_| isr.is_empty()) {
            isr.push(leader);
            elr.retain(|id| *id != leader);
        }
        Elected { leader, isr, elr, is_unclean }
    }

    /// The replica that the election asks for, and then the present leader.
    fn wanted_leaders(&self) -> impl Iterator<Item = BrokerId> + use<> {
        let asked = match self.election {
            ElectionMode::Preferred => self.replicas.first().copied(),
            ElectionMode::Named(leader) => Some(leader),
            ElectionMode::Any | ElectionMode::Unclean | ElectionMode::Compared { .. } => None,
        };
        asked.into_iter().chain(self.before.leader)
    }

    /// The leader, and whether it may lack committed records.
    fn choose(&self, isr: &[BrokerId], elr: &[BrokerId]) -> (Option<BrokerId>, bool) {
        if let ElectionMode::Compared { leader, is_unclean } = self.election {
            return (Some(leader), is_unclean);
        }
        let present = self.before.leader;
        let mut in_order = self.wanted_leaders().chain(self.replicas.iter().copied());
        if let Some(leader) = in_order.find(|id| isr.contains(id)) {
            return (Some(leader), false);
        }
        // A leader that has become read-only can still serve fetches. The log of the only replica
        // can be compared with no other.
        let is_candidate =
            |id: &BrokerId| elr.contains(id) || self.last_known_leader() == Some(*id);
        let only =
            self.before.replicas.first().copied().filter(|_| self.before.replicas.len() == 1);
        let remaining =
            present.or(only).filter(|id| is_candidate(id) && self.image.is_readable(*id));
        if remaining.is_some_and(|id| self.may_lead(id)) {
            return (remaining, false);
        }
        let unclean = self.unclean_choice(elr, remaining.is_some());
        (unclean.or(remaining), unclean.is_some())
    }

    /// For an unclean election that compares no logs: the
    /// last leader if it is alive, then the ELR, the other old replicas, and those being added. The
    /// latter are excluded while there is a replica from which they can copy.
    fn unclean_choice(&self, elr: &[BrokerId], can_be_copied: bool) -> Option<BrokerId> {
        if self.election != ElectionMode::Unclean {
            return None;
        }
        let is_new = |id: &BrokerId| self.adding.contains(id);
        let replicas = || self.replicas.iter().copied();
        let old = replicas().filter(|id| !is_new(id));
        let new = replicas().filter(|id| is_new(id) && !can_be_copied);
        let last = self.last_known_leader().into_iter();
        last.chain(elr.iter().copied()).chain(old).chain(new).find(|id| self.may_lead(*id))
    }

    fn may_lead(&self, id: BrokerId) -> bool {
        self.image.is_eligible(id) && self.replicas.contains(&id)
    }

    /// The last leader, if it is still a replica and has its data.
    fn last_known_leader(&self) -> Option<BrokerId> {
        let wiped = self.restart.filter(|restart| restart.is_wiped);
        let last = self.before.leader.or(self.before.last_known_leader);
        last.filter(|id| self.replicas.contains(id))
            .filter(|id| wiped.is_none_or(|restart| restart.broker_id != *id))
    }
}
