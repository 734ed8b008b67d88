//! Delays the vote of a controller whose log had an invalid or missing end.
//!
//! That end was a torn write, or else entries that this node had acknowledged. In the second
//! case its vote could elect a leader that lacks them. So until a leader has confirmed its log, it
//! supports a candidate, itself included, only if every other voter is known to have no newer log. The
//! wait for an absent voter is bounded, because a power loss can tear the last write of every controller.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use tidemark_storage::Disk;

use super::RaftQuorum;
use crate::quorum::{config::QuorumConfig, store::Store};

/// The longest delay of a vote.
const DELAY_MS: u64 = 10_000;

#[derive(Debug)]
pub(super) struct Doubt {
    ticks_left: u64,
    /// The term and the commit index of the newest leader that has sent entries.
    leader: Option<LogEnd>,
    /// The logs of the other voters, from their requests for votes.
    voters: BTreeMap<u64, LogEnd>,
}

/// Orders logs as Raft's elections do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LogEnd {
    term: u64,
    index: u64,
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Confirmed,
    Expired,
}

impl LogEnd {
    /// Of the durable entries.
    fn of(store: &Store) -> Self {
        Self { term: store.term_at(store.last()).unwrap_or(0), index: store.last() }
    }
}

impl Doubt {
    fn new(config: &QuorumConfig) -> Self {
        let ticks_left = DELAY_MS / config.tick_ms.max(1);
        Self { ticks_left, leader: None, voters: BTreeMap::new() }
    }

    /// Without the grants of its pre-vote, this node notices a lost leader but never becomes a
    /// candidate.
    fn admit(&mut self, message: &Message, own: LogEnd, other_voters: &[u64]) -> bool {
        let candidate = match message.get_msg_type() {
            MessageType::MsgAppend => {
                let leader = LogEnd { term: message.term, index: message.commit };
                self.leader = self.leader.max(Some(leader));
                return true;
            }
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                let end = LogEnd { term: message.log_term, index: message.index };
                if other_voters.contains(&message.from) {
                    self.voters.insert(message.from, end);
                }
                end
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject => own,
            MessageType::MsgTimeoutNow => own,
            _ => return true,
        };
        other_voters.iter().all(|id| self.voters.get(id).is_some_and(|end| *end <= candidate))
    }

    /// A log that ends in the leader's term is a prefix of the leader's, and includes all that earlier
    /// leaders have committed.
    fn tick(&mut self, own: LogEnd) -> Option<Outcome> {
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.leader.is_some_and(|leader| own.term == leader.term && own.index >= leader.index) {
            return Some(Outcome::Confirmed);
        }
        (self.ticks_left == 0).then_some(Outcome::Expired)
    }
}

impl<D: Disk> RaftQuorum<D> {
    /// Reports a doubtful log at startup, and begins the delay.
    pub(super) fn begin_doubt(&mut self) {
        if !self.disk.wal.is_doubtful() {
            return;
        }
        let log_end_index = self.node.store().last();
        if self.is_only_voter() {
            tracing::warn!(
                log_end_index,
                "the end of the metadata log was torn or lost; no other controller has a copy"
            );
            return self.disk.wal.clear_doubt();
        }
        tracing::warn!(
            log_end_index,
            delay_ms = DELAY_MS,
            "the end of the metadata log was torn or lost; this controller delays its vote \
             until it has heard from a leader or from all voters"
        );
        self.doubt = Some(Doubt::new(&self.config));
    }

    /// Whether the library may see a valid message. One of an earlier term wins no vote, and proves
    /// nothing.
    pub(super) fn admit_despite_doubt(&mut self, message: &Message) -> bool {
        let is_current = message.term >= self.node.raft.term;
        let Some(doubt) = self.doubt.as_mut().filter(|_| is_current) else { return true };
        let voters = self.membership.voters().map(|(id, _)| id);
        let others: Vec<_> = voters.filter(|id| *id != self.my_id).collect();
        doubt.admit(message, LogEnd::of(self.node.store()), &others)
    }

    pub(super) fn tick_doubt(&mut self) {
        let Some(doubt) = &mut self.doubt else { return };
        let own = LogEnd::of(self.node.store());
        let log_end_index = own.index;
        match doubt.tick(own) {
            None => return,
            Some(Outcome::Confirmed) => {
                tracing::info!(log_end_index, "a leader has confirmed the metadata log");
            }
            Some(Outcome::Expired) => tracing::warn!(
                log_end_index,
                "no leader has confirmed the metadata log, and this controller votes again; if its \
                 log has lost entries that it had acknowledged, the last metadata changes may be lost"
            ),
        }
        self.doubt = None;
        self.disk.wal.clear_doubt();
    }
}
