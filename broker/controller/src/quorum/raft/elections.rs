//! Decides when this node campaigns. The Raft library decides how it votes.
//!
//! The library draws election timeouts from the thread's random generator. They are overridden from
//! a seeded generator before they take effect, so that runs are deterministic.

use std::collections::BTreeMap;

use raft::{INVALID_ID, ProgressState, RawNode, SnapshotStatus, StateRole};
use tidemark_protocol::{NodeId, random::Random};
use tidemark_storage::Disk;

use super::{RaftQuorum, backoff::Backoff};
use crate::quorum::{
    QuorumAction,
    config::{QuorumConfig, Ticks},
    store::Store,
    transfer::Progress,
    wire,
};

/// Ticks between attempts to create the reserve for a full disk.
const RESERVE_TICKS: usize = 50;

#[derive(Debug)]
pub(super) struct Elections {
    ticks: Ticks,
    random: Random,
    timeout_ticks: usize,
    backoff: Backoff,
    /// Term, role and leader for which the timeout was drawn.
    drawn_for: Option<(u64, StateRole, u64)>,
    /// Ticks until this node stands for election, after the connection to its leader closed.
    stands_in_ticks: Option<usize>,
    now_ticks: usize,
    /// The last tick at which each member sent a message.
    heard_at_ticks: BTreeMap<u64, usize>,
}

impl Elections {
    pub(super) fn new(config: &QuorumConfig) -> Self {
        let ticks = config.ticks();
        Self {
            ticks,
            random: Random::new(config.seed),
            timeout_ticks: ticks.election_min,
            backoff: Backoff::default(),
            drawn_for: None,
            stands_in_ticks: None,
            now_ticks: 0,
            heard_at_ticks: BTreeMap::new(),
        }
    }

    pub(super) fn note_heard(&mut self, member: u64) {
        self.heard_at_ticks.insert(member, self.now_ticks);
    }

    /// Whether a member has sent a message within an election timeout.
    pub(super) fn is_alive(&self, member: u64) -> bool {
        let heard_at_ticks = self.heard_at_ticks.get(&member);
        heard_at_ticks.is_some_and(|then| self.now_ticks - then <= self.ticks.election_min)
    }

    /// Overrides the library's election timeout. Draws a new one when term, role or leader change.
    pub(super) fn override_timeout(&mut self, node: &mut RawNode<Store>) {
        let now = (node.raft.term, node.raft.state, node.raft.leader_id);
        if self.drawn_for != Some(now) {
            self.drawn_for = Some(now);
            self.draw();
        }
        node.raft.set_randomized_election_timeout(self.timeout_ticks);
    }

    /// Applies the backoff before a tick of the library, whose timeouts are fixed, by taking back
    /// ticks from its election timer. A leader then waits longer for a majority too, but sends its
    /// heartbeats as often as before.
    fn back_off(&mut self, node: &mut RawNode<Store>) {
        let raft = &mut node.raft;
        self.backoff.tick(raft.term, raft.leader_id != INVALID_ID, self.ticks.election_min);
        if !self.now_ticks.is_multiple_of(self.backoff.factor()) {
            raft.election_elapsed = raft.election_elapsed.saturating_sub(1);
        }
    }

    fn draw(&mut self) {
        let spread = self.ticks.election_max - self.ticks.election_min;
        self.timeout_ticks = self.ticks.election_min + self.random.index(spread);
    }

    /// Stands for election at the next tick.
    pub(super) fn stand_at_once(&mut self) {
        self.stands_in_ticks = Some(1);
    }

    /// Stands for election after `others` controllers have had the time to do so.
    pub(super) fn stand_in_turn(&mut self, others: usize) {
        self.stands_in_ticks = Some(1 + others * self.ticks.lost_leader_pause);
    }
}

impl<D: Disk> RaftQuorum<D> {
    pub(super) fn tick(&mut self, actions: &mut Vec<QuorumAction>) {
        self.elections.now_ticks += 1;
        if self.elections.now_ticks.is_multiple_of(RESERVE_TICKS) {
            self.disk.reserve.create();
        }
        self.elections.back_off(&mut self.node);
        let (role, elapsed) = (self.node.raft.state, self.node.raft.election_elapsed);
        self.node.tick();
        if role != StateRole::Leader && self.node.raft.election_elapsed <= elapsed {
            // This node stood for election. If it does not win, it must wait another time before it
            // tries again.
            self.elections.draw();
        }
        self.stand_if_due();
        self.tick_transfers(actions);
        if self.is_leader() {
            self.promote_learner();
        }
    }

    fn stand_if_due(&mut self) {
        let Some(ticks) = self.elections.stands_in_ticks.take() else { return };
        let raft = &self.node.raft;
        if raft.leader_id != INVALID_ID || raft.state != StateRole::Follower || !raft.promotable() {
            return;
        }
        if ticks > 1 {
            self.elections.stands_in_ticks = Some(ticks - 1);
            return;
        }
        self.node.campaign().expect("standing for election is never refused");
    }

    /// Handles a closed connection. If it was the leader's, this node may vote for another one, and
    /// an election is due. All followers that noticed it stand one after the other, ordered by
    /// their Raft ids, because two candidates at a time would split the votes.
    pub(super) fn peer_lost(&mut self, node: NodeId) {
        let membership = self.membership.voters().chain(self.membership.learners());
        let lost: Vec<u64> =
            membership.filter(|(_, voter)| voter.node == node).map(|(id, _)| id).collect();
        for id in lost {
            self.elections.heard_at_ticks.remove(&id);
            if self.is_leader() {
                if self.outgoing.stop(id) {
                    self.node.report_snapshot(id, SnapshotStatus::Failure);
                }
                self.node.report_unreachable(id);
            } else if self.node.raft.leader_id == id {
                self.node.raft.leader_id = INVALID_ID;
                self.incoming.clear();
                let before = self.membership.voters().map(|(other, _)| other);
                let before = before.filter(|other| *other != id && *other < self.my_id);
                self.elections.stand_in_turn(before.count());
            }
        }
    }

    fn tick_transfers(&mut self, actions: &mut Vec<QuorumAction>) {
        if !self.is_leader() {
            self.outgoing.clear();
            return;
        }
        let receivers: Vec<u64> = self.outgoing.receivers().collect();
        for to in receivers {
            let progress = self.node.raft.prs().get(to);
            if progress.is_none_or(|progress| progress.state != ProgressState::Snapshot) {
                self.outgoing.stop(to);
            }
        }
        for (to, progress) in self.outgoing.tick() {
            self.continue_transfer(to, progress, actions);
        }
    }

    /// Carries out the next step of sending a snapshot.
    pub(super) fn continue_transfer(
        &mut self,
        to: u64,
        progress: Progress,
        actions: &mut Vec<QuorumAction>,
    ) {
        match progress {
            Progress::Done => self.node.report_snapshot(to, SnapshotStatus::Finish),
            Progress::GivenUp => self.node.report_snapshot(to, SnapshotStatus::Failure),
            Progress::Send(part) => {
                let Some(voter) = self.voter_id(to) else { return };
                let message = wire::encode_part(to, self.node.raft.term, part);
                actions.push(QuorumAction::Send { to: voter, message, is_sign_of_life: false });
            }
        }
    }
}
