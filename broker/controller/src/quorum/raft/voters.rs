//! Membership changes on the leader: one controller at a time, and new controllers join as
//! learners.

use tidemark_protocol::{NodeId, messages::VoterId};
use tidemark_storage::Disk;

use super::{Payload, RaftQuorum};
use crate::quorum::{
    ProposeError, VoterChange,
    membership::{CONTROLLERS_MAX, MembershipChange, raft_id},
};

/// A learner that lacks at most this many entries has caught up.
const CAUGHT_UP_ENTRIES: u64 = 100;

impl<D: Disk> RaftQuorum<D> {
    pub(super) fn change_voters(&mut self, change: VoterChange) {
        if let Err(reason) = self.try_change_voters(change) {
            // The operator's client repeats the request.
            tracing::debug!(?change, reason, "cannot change the voters now");
        }
    }

    fn try_change_voters(&mut self, change: VoterChange) -> Result<(), String> {
        let change = match change {
            VoterChange::Add(voter) => self.addition(voter)?,
            VoterChange::Remove(voter) => self.removal(voter)?,
        };
        self.propose_change(&change)
    }

    fn addition(&self, voter: VoterId) -> Result<MembershipChange, String> {
        match self.membership.get(raft_id(&voter)) {
            Some(known) if known == voter => Err("the controller is already a member".to_owned()),
            Some(_) => Err("another controller has the same Raft id".to_owned()),
            None if self.membership.len() == CONTROLLERS_MAX => {
                Err(format!("there are {CONTROLLERS_MAX} controllers, which is the limit"))
            }
            None => Ok(MembershipChange::AddLearner(voter)),
        }
    }

    fn removal(&mut self, voter: VoterId) -> Result<MembershipChange, String> {
        let id = raft_id(&voter);
        if self.membership.get(id).is_none() {
            return Err("the controller is not a member".to_owned());
        }
        if self.membership.is_voter(id) && self.membership.voters().len() == 1 {
            return Err("the controller is the only voter; add another first".to_owned());
        }
        if id == self.my_id {
            // The next leader can remove this one without an interruption.
            self.transfer_leadership(None);
            return Err(
                "the leader is transferring its leadership first; send the removal to the new \
                 leader"
                    .to_owned(),
            );
        }
        Ok(MembershipChange::Remove(voter))
    }

    fn propose_change(&mut self, change: &MembershipChange) -> Result<(), String> {
        let to_text = |error: ProposeError| error.to_string();
        self.check_can_propose().map_err(to_text)?;
        // A change needs a committed entry of the leader's own term, and only one may be pending.
        if !self.node.raft.apply_to_current_term() {
            return Err("the leader has not committed an entry of its term yet; retry".to_owned());
        }
        if self.node.raft.has_pending_conf() {
            return Err("another change is pending; retry".to_owned());
        }
        let payload = change.encode();
        let id = self.write_ahead(Payload::Change(&payload), true).map_err(to_text)?;
        let mut steps = change.steps();
        let step = steps.pop().filter(|_| steps.is_empty()).expect("one controller at a time");
        let proposed = self.node.propose_conf_change(payload, step);
        proposed.expect("a leader that transfers nothing takes every proposal");
        let pending = self.node.raft.pending_conf_index;
        assert!(pending == id.index + 1, "the library has taken the change for one");
        Ok(())
    }

    /// Promotes a learner that has caught up, or almost, to a voter. A node never gets a second vote: the
    /// loss of its new disk too would then cost two votes of four.
    pub(super) fn promote_learner(&mut self) {
        if self.node.raft.has_pending_conf() {
            return;
        }
        let end = self.node.raft.raft_log.committed;
        let has_vote = |node| self.membership.voters().any(|(_, voter)| voter.node == node);
        let caught_up = self.membership.learners().find(|(id, learner)| {
            !has_vote(learner.node)
                && self.node.raft.prs().get(*id).is_some_and(|progress| {
                    progress.recent_active && progress.matched + CAUGHT_UP_ENTRIES >= end
                })
        });
        let Some((_, voter)) = caught_up else { return };
        if let Err(reason) = self.propose_change(&MembershipChange::Promote(voter)) {
            tracing::debug!(?voter, reason, "cannot promote a learner yet");
        }
    }

    /// Transfers leadership from this node to a voter that is reachable.
    pub(super) fn transfer_leadership(&mut self, to: Option<NodeId>) {
        if !self.is_leader() {
            return;
        }
        let raft = &self.node.raft;
        let candidates = self
            .membership
            .voters()
            .filter(|(id, voter)| *id != self.my_id && to.is_none_or(|to| to == voter.node));
        // Not `recent_active`: the library clears it once in an election timeout.
        let reachable = candidates.filter(|(id, _)| self.elections.is_alive(*id));
        let reachable = reachable
            .filter_map(|(id, voter)| raft.prs().get(id).map(|one| (one.matched, id, voter)));
        let best = reachable.max_by_key(|(matched, id, _)| (*matched, *id));
        let Some((_, id, voter)) = best else {
            tracing::info!(to, "no controller can take over the leadership of the quorum");
            return;
        };
        tracing::info!(to = voter.node, "transferring the leadership of the quorum");
        self.node.transfer_leader(id);
    }
}
