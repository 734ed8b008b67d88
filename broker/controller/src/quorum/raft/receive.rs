//! Validates messages from other controllers before the Raft library sees them.
//!
//! The library trusts its peers and panics on messages that it considers impossible. Such messages
//! are rejected here and logged as warnings.

use raft::{
    INVALID_ID, StateRole,
    eraftpb::{Entry, Message, MessageType},
};
use tidemark_protocol::messages::VoterId;
use tidemark_storage::Disk;

use super::{DiskState, Diverged, RaftQuorum};
use crate::quorum::{
    QuorumAction,
    generation::{Superseded, generation},
    membership::raft_id,
    snapshots::Snapshot,
    vote_file::Vote,
    wire::{self, Ack, Inbound, Part},
};

/// Most controllers outside the configuration that are remembered for answers.
const OUTSIDERS_MAX: usize = 64;
/// Far more than a log will ever reach, and far from overflowing.
const INDEX_MAX: u64 = u64::MAX / 4;
/// Reason on a follower that has lost entries it had acknowledged.
const LOST_ENTRIES: &str = "this controller has lost entries that it had acknowledged";
/// Reason on a follower whose leader contradicts entries that the follower knows to be committed.
const DIVERGED: &str = "the leader lacks committed entries";
/// Terms must fit into the log's leader epochs, with room for further elections.
const TERM_MAX: u64 = (u32::MAX - 1_000_000) as u64;

impl<D: Disk> RaftQuorum<D> {
    pub(super) fn receive(
        &mut self,
        from: VoterId,
        message: &[u8],
        actions: &mut Vec<QuorumAction>,
    ) {
        let id = raft_id(&from);
        if id == self.my_id {
            return;
        }
        let inbound = match wire::decode(message, id, self.my_id) {
            Ok(inbound) => inbound,
            Err(error) => {
                tracing::warn!(from = from.node, %error, "rejected a message from a controller");
                return;
            }
        };
        if !self.admit_generation(from, inbound.term(), actions) {
            return;
        }
        self.note_sender(id, from);
        match inbound {
            Inbound::Raft(mut message) => match self.check_message(&mut message) {
                Ok(()) if !self.admit_despite_doubt(&message) => {}
                // Fails only for responses from controllers that have been removed.
                Ok(()) => drop(self.node.step(message)),
                Err(LOST_ENTRIES) => self.disk_state = DiskState::Outdated,
                Err(DIVERGED) => {
                    self.has_diverged = true;
                    self.fail("use the metadata", Diverged.into());
                }
                Err(reason) => self.log_refusal(from, reason),
            },
            Inbound::Part { term, part } => self.receive_part(id, term, &part, actions),
            Inbound::Ack { term, ack } => {
                if self.is_leader()
                    && term == self.node.raft.term
                    && let Some(progress) = self.outgoing.acknowledged(id, ack)
                {
                    self.continue_transfer(id, progress, actions);
                }
            }
        }
    }

    /// Whether a message belongs to this node's generation. If not, the older side has to stop.
    fn admit_generation(
        &mut self,
        from: VoterId,
        term: u64,
        actions: &mut Vec<QuorumAction>,
    ) -> bool {
        let Some(own) = self.generation().filter(|own| *own != generation(term)) else {
            return true;
        };
        if generation(term) < own {
            self.log_refusal(from, "it belongs to the quorum from before a forced recovery");
            // Releases that know no generations ignore this message, instead of adopting its term.
            let ack = Ack { end: 0, bytes: 0 };
            let message = wire::encode_ack(raft_id(&from), self.node.raft.term, ack);
            actions.push(QuorumAction::Send { to: from, message, is_sign_of_life: false });
        } else if term <= TERM_MAX && self.membership.get(raft_id(&from)).is_some() {
            // A stored term of a later generation than the log also refuses the next start.
            let cause = match self.disk.votes.store(Vote { term, for_id: 0 }) {
                Ok(()) => Superseded.into(),
                Err(error) => error.into(),
            };
            self.fail("use the metadata", cause);
        } else {
            self.log_refusal(from, "its term is out of range");
        }
        false
    }

    /// Logs a repeated reason once, since heartbeats arrive many times a second.
    fn log_refusal(&mut self, from: VoterId, reason: &'static str) {
        if self.last_refusal.replace((from, reason)) != Some((from, reason)) {
            tracing::warn!(from = from.node, reason, "ignoring messages from a controller");
        }
    }

    fn note_sender(&mut self, id: u64, voter: VoterId) {
        if self.membership.get(id).is_some() {
            self.elections.note_heard(id);
            return;
        }
        if self.outsiders.contains_key(&id) {
            return;
        }
        if self.outsiders.len() >= OUTSIDERS_MAX {
            self.outsiders.pop_first();
        }
        self.outsiders.insert(id, voter);
    }

    /// Checks whether the library may see a message, and corrects outdated rejections.
    fn check_message(&self, message: &mut Message) -> Result<(), &'static str> {
        let raft = &self.node.raft;
        if message.term == 0 || message.term > TERM_MAX || message.log_term > message.term {
            return Err("its term is out of range");
        }
        if message.index.max(message.commit).max(message.reject_hint) > INDEX_MAX {
            return Err("its index is out of range");
        }
        if message.term < raft.term {
            return Ok(());
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                self.check_leader(message)?;
                Self::check_entries(message)?;
                self.check_committed(message)
            }
            MessageType::MsgHeartbeat => {
                self.check_leader(message)?;
                // A heartbeat commits only what this voter has acknowledged in the leader's term.
                let has_lost_term = message.commit > 0 && message.term > raft.term;
                if has_lost_term || message.commit > raft.raft_log.last_index() {
                    return Err(LOST_ENTRIES);
                }
                Ok(())
            }
            MessageType::MsgAppendResponse if message.term == raft.term && self.is_leader() => {
                self.check_response(message)
            }
            MessageType::MsgTimeoutNow if message.from != raft.leader_id => {
                Err("only the leader can transfer its leadership")
            }
            _ => Ok(()),
        }
    }

    fn check_leader(&self, message: &Message) -> Result<(), &'static str> {
        let raft = &self.node.raft;
        let is_other = raft.leader_id != INVALID_ID && raft.leader_id != message.from;
        if message.term == raft.term && (is_other || raft.state == StateRole::Leader) {
            return Err("its term has another leader");
        }
        Ok(())
    }

    /// Checks the terms of entries: they never decrease along a log or exceed the leader's term.
    /// Term 0 belongs only to the position before the first entry; the library would also take it
    /// for the term of any missing entry.
    fn check_entries(message: &Message) -> Result<(), &'static str> {
        if (message.log_term == 0) != (message.index == 0) {
            return Err("the entry before its entries is invalid");
        }
        let mut last_term = message.log_term;
        for entry in message.get_entries() {
            if entry.term == 0 || entry.term < last_term || entry.term > message.term {
                return Err("the terms of its entries are out of order");
            }
            last_term = entry.term;
        }
        Ok(())
    }

    /// Checks that a leader has the entries that are committed here. It can lack them only if a voter
    /// has lost state without knowing it. The library would acknowledge them without a comparison.
    fn check_committed(&self, message: &Message) -> Result<(), &'static str> {
        let (store, committed) = (self.node.store(), self.node.raft.raft_log.committed);
        let has_other_term = |index: u64, term: u64| {
            index <= committed && store.term_at(index).is_some_and(|own| own != term)
        };
        // A voter that has lost its vote can elect a second leader in the same term.
        let differs = |theirs: &Entry| {
            let own = store.get(theirs.index).filter(|_| theirs.index <= committed);
            has_other_term(theirs.index, theirs.term)
                || own.is_some_and(|own| own.data != theirs.data)
        };
        let has_diverged = has_other_term(message.index, message.log_term)
            || message.get_entries().iter().any(differs);
        if has_diverged { Err(DIVERGED) } else { Ok(()) }
    }

    /// Makes a rejection ask for the last committed entry too, so that its records are compared.
    pub(super) fn ask_for_overlap(&self, message: &mut Message) {
        let committed = self.node.raft.raft_log.committed;
        let is_rejection =
            message.get_msg_type() == MessageType::MsgAppendResponse && message.reject;
        if is_rejection && committed > 1 && self.node.store().get(committed).is_some() {
            message.reject_hint = message.reject_hint.min(committed - 1);
        }
    }

    /// Checks a follower's acknowledgement or rejection of entries.
    ///
    /// An outdated rejection must not move the library back to or before the entries that the
    /// follower is known to have. `raft` 0.7.0 checks that while it replicates, but not while it
    /// probes (its issue 555, fixed in its repository but not released). It would offer entries
    /// that a snapshot may have replaced, and wait for an answer that changes nothing.
    fn check_response(&self, message: &mut Message) -> Result<(), &'static str> {
        let raft = &self.node.raft;
        let Some(progress) = raft.prs().get(message.from) else { return Ok(()) };
        if !message.reject {
            if message.index > raft.raft_log.last_index() {
                return Err("it acknowledges entries that were never sent");
            }
            return Ok(());
        }
        if message.index <= progress.matched {
            return Err("its rejection is outdated");
        }
        message.reject_hint = message.reject_hint.max(progress.matched);
        let matched_term = raft.raft_log.term(progress.matched).unwrap_or(0);
        message.log_term = message.log_term.max(matched_term);
        Ok(())
    }

    fn receive_part(&mut self, from: u64, term: u64, part: &Part, actions: &mut Vec<QuorumAction>) {
        let raft = &self.node.raft;
        let is_leaders = term == raft.term && from == raft.leader_id;
        if !is_leaders || raft.state != StateRole::Follower {
            return;
        }
        let (ack, whole) = self.incoming.take(from, term, part);
        match whole.map(Snapshot::parse) {
            None => {}
            Some(Ok(snapshot)) if snapshot.end == part.end && snapshot.term <= term => {
                self.offer_snapshot(from, term, snapshot);
            }
            Some(Ok(_)) => {
                tracing::error!(
                    "rejected a leader's snapshot: its index or term differs from the announced \
                     one"
                );
                return;
            }
            Some(Err(error)) => {
                tracing::error!(%error, index = part.end, "rejected a leader's snapshot");
                return;
            }
        }
        if let Some(to) = self.voter_id(from) {
            let message = wire::encode_ack(from, term, ack);
            actions.push(QuorumAction::Send { to, message, is_sign_of_life: false });
        }
    }

    /// Passes a snapshot to the library, which installs it unless this node has all its entries.
    fn offer_snapshot(&mut self, from: u64, term: u64, snapshot: Snapshot) {
        let mut conf = snapshot.membership.conf_state();
        if snapshot.membership.get(self.my_id).is_none() {
            // The snapshot is older than this node's membership, but the library requires this node
            // in it. Adding it as a learner is harmless: a learner has no vote, and the entry that
            // adds it follows.
            conf.mut_learners().push(self.my_id);
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        (message.from, message.to, message.term) = (from, self.my_id, term);
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (snapshot.end, snapshot.term);
        metadata.set_conf_state(conf);
        tracing::info!(index = snapshot.end, "received a leader's snapshot");
        let end = snapshot.end;
        self.received_snapshot = Some(snapshot);
        drop(self.node.step(message));
        let taken = self.node.snap().map(|snapshot| snapshot.get_metadata().index);
        if taken != Some(end) {
            self.received_snapshot = None;
        }
    }
}
