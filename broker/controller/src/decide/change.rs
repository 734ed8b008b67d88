//! Computes the next state of a partition. Every decision goes through this function: the caller
//! describes the intended change, and [`Change::build`] derives the consequences: completed
//! reassignments, eligible replicas, the election and the epochs. Broker states are read from the
//! image.

use tidemark_protocol::BrokerId;

use crate::{
    image::{Broker, Image, Partition},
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
}

/// A broker that restarts, and the condition of its data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    pub(super) broker_id: BrokerId,
    /// It had flushed all its data.
    pub(super) is_clean: bool,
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
            election: if config.unclean_leader_election {
                ElectionMode::Unclean
            } else {
                ElectionMode::Any
            },
            is_forced: false,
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

    /// Reassigns the partition to `target`, starting from its replicas before any present
    /// reassignment.
    pub(super) fn reassign_to(mut self, target: &[BrokerId]) -> Self {
        let is_origin = |id: &BrokerId| !self.before.adding.contains(id);
        let origin = || self.before.replicas.iter().copied().filter(is_origin);
        self.removing = origin().filter(|id| !target.contains(id)).collect();
        self.adding = target.iter().copied().filter(|id| !origin().any(|old| old == *id)).collect();
        self.replicas = target.iter().copied().chain(self.removing.iter().copied()).collect();
        self
    }

    /// Cancels the present reassignment.
    pub(super) fn cancel_reassignment(mut self) -> Self {
        self.replicas.retain(|id| !self.before.adding.contains(id));
        self.adding.clear();
        self.removing.clear();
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
        if after == *before && !self.is_forced {
            return None;
        }
        // A removed replica may still fetch, and others may fetch from it: the new epoch ends that.
        let has_lost_replica = before.replicas.iter().any(|id| !after.replicas.contains(id));
        if after.leader != before.leader || has_lost_replica {
            after.leader_epoch = before.leader_epoch.checked_add(1).expect("elections are rare");
        }
        after.partition_epoch = before.partition_epoch.checked_add(1).expect("changes are rare");
        Some(ChangedPartition { state: after, is_unclean })
    }

    /// Completes a reassignment when all remaining replicas are in sync. It is not enough that the
    /// added ones are (KAFKA-15665).
    fn complete_reassignment(&mut self) {
        if self.adding.is_empty() && self.removing.is_empty() {
            return;
        }
        let stays = |id: &BrokerId| !self.removing.contains(id);
        let is_complete =
            self.replicas.iter().filter(|id| stays(id)).all(|id| self.isr.contains(id));
        if is_complete {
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

    /// Replicas that are complete although they are not in sync. They were in sync when the set
    /// fell below its minimum, and nothing has been committed since.
    fn eligible_replicas(&self, isr: &[BrokerId]) -> Vec<BrokerId> {
        let before = self.before;
        let had = |id: &BrokerId| before.isr.contains(id) || before.elr.contains(id);
        let unclean = self.restart.filter(|restart| !restart.is_clean);
        let is_out = |id: BrokerId| unclean.is_some_and(|restart| restart.broker_id == id);
        let replicas = self.replicas.iter().copied();
        replicas.filter(|id| had(id) && !isr.contains(id) && !is_out(*id)).collect()
    }

    fn elect(&self, mut isr: Vec<BrokerId>, mut elr: Vec<BrokerId>) -> Elected {
        let clean = self.clean_choice(&isr, &elr, |id| self.may_lead(id));
        // A read-only broker can still serve fetches. It replaces a last leader that may come back
        // only in an unclean election, because that one may have more records.
        let last = self.last_known_leader().filter(|_| self.election != ElectionMode::Unclean);
        let readable = self.clean_choice(&isr, &elr, |id| {
            last.is_none_or(|last| last == id) && self.may_be_read(id)
        });
        let unclean = self.unclean_choice(readable.is_some());
        let leader = clean.or(unclean).or(readable);
        let is_unclean = clean.is_none() && unclean.is_some();
        if is_unclean {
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

    /// A replica with every committed record; if none is known, the last leader.
    fn clean_choice(
        &self,
        isr: &[BrokerId],
        elr: &[BrokerId],
        may: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        let has_all = |id: &BrokerId| isr.contains(id) || (isr.is_empty() && elr.contains(id));
        let preferred = match self.election {
            ElectionMode::Preferred => self.replicas.first().copied(),
            ElectionMode::Named(leader) => Some(leader),
            ElectionMode::Any | ElectionMode::Unclean => None,
        };
        let present = self.before.leader;
        let others = self.replicas.iter().copied();
        let last = self.last_known_leader().filter(|_| isr.is_empty() && elr.is_empty());
        let in_order = preferred.into_iter().chain(present).chain(others).filter(has_all);
        in_order.chain(last).find(|id| may(*id))
    }

    /// For unclean elections: the last leader if it is alive, then the other old replicas, then
    /// those being added. The latter are excluded while there is a replica from which they can
    /// copy.
    fn unclean_choice(&self, can_be_copied: bool) -> Option<BrokerId> {
        if self.election != ElectionMode::Unclean {
            return None;
        }
        let is_new = |id: &BrokerId| self.adding.contains(id);
        let replicas = || self.replicas.iter().copied();
        let old = replicas().filter(|id| !is_new(id));
        let new = replicas().filter(|id| is_new(id) && !can_be_copied);
        let last = self.last_known_leader().into_iter();
        last.chain(old).chain(new).find(|id| self.may_lead(*id))
    }

    fn may_lead(&self, id: BrokerId) -> bool {
        self.image.is_eligible(id) && self.replicas.contains(&id)
    }

    fn may_be_read(&self, id: BrokerId) -> bool {
        self.image.broker(id).is_some_and(Broker::is_readable)
    }

    /// The last leader, if it is still a replica and has its data.
    fn last_known_leader(&self) -> Option<BrokerId> {
        let wiped = self.restart.filter(|restart| restart.is_wiped);
        let last = self.before.leader.or(self.before.last_known_leader);
        last.filter(|id| self.replicas.contains(id))
            .filter(|id| wiped.is_none_or(|restart| restart.broker_id != *id))
    }
}
