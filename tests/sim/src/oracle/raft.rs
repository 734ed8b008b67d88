//! S15, Raft safety: each term has one leader, whose log holds all committed entries. The term
//! stored on a disk never decreases. Its commit index decreases only when unsynced pages are lost,
//! and never to before a voter change.
//!
//! (S14 checks that all nodes deliver the same entries.)

use std::collections::BTreeMap;

use tidemark_controller::QuorumStatus;
use tidemark_protocol::{NodeId, messages::VoterId};

use super::{Model, Verdict, require};

/// The observed state of the quorum.
#[derive(Debug, Default)]
pub struct Raft {
    leaders: BTreeMap<u64, NodeId>,
    seen: BTreeMap<VoterId, Seen>,
}

/// The last observed status of one voter, which is identified by its disk.
#[derive(Debug)]
struct Seen {
    term: u64,
    commit: u64,
    /// A lower bound on the commit index that holds even after a power loss.
    durable_commit: u64,
    voters: Vec<VoterId>,
}

impl Raft {
    /// Whether a controller that was seen before has entered a higher term since.
    pub fn is_new_term(&self, status: &QuorumStatus) -> bool {
        self.seen.get(&status.me).is_some_and(|seen| seen.term < status.term)
    }

    /// Allows a node's commit index to fall back after a power loss. The index is synced only when
    /// the voters change.
    pub fn loses_unsynced(&mut self, node: NodeId) {
        for (_, seen) in self.seen.iter_mut().filter(|(voter, _)| voter.node == node) {
            seen.commit = seen.durable_commit;
        }
    }

    /// Forgets a node's status, because its metadata was damaged or rolled back and it may have
    /// lost its term as well.
    pub fn loses_all(&mut self, node: NodeId) {
        self.seen.retain(|voter, _| voter.node != node);
    }

    /// Records a status, and returns the term and commit index that it must not be behind.
    fn see(&mut self, status: &QuorumStatus) -> (u64, u64) {
        let (term, commit) = (status.term, status.committed_index);
        let voters = status.voters.iter().map(|voter| voter.id).collect();
        let mut now = Seen { term, commit, durable_commit: 0, voters };
        let mut least = (0, 0);
        if let Some(before) = self.seen.get(&status.me) {
            least = (before.term, before.commit);
            // The first voters come from the configuration. Later ones come from an entry that was not committed before.
            let has_changed = !before.voters.is_empty() && before.voters != now.voters;
            now.durable_commit =
                if has_changed { before.commit + 1 } else { before.durable_commit };
        }
        self.seen.insert(status.me, now);
        least
    }
}

impl Model {
    /// Records that a node leads this term, and checks that no other node does.
    fn quorum_led(&mut self, node: NodeId, term: u64) -> Verdict {
        let leader = *self.raft.leaders.entry(term).or_insert(node);
        require(leader == node, "S15", || {
            format!("nodes {leader} and {node} both lead term {term}")
        })
    }

    /// Checks the status of a node's quorum after a step.
    pub fn quorum_seen(&mut self, node: NodeId, status: &QuorumStatus) -> Verdict {
        if status.has_failed {
            // The node could not persist its last step, and has not sent its effects to any other
            // node.
            return Ok(());
        }
        let now = (status.term, status.committed_index);
        let before = self.raft.see(status);
        require(before.0 <= now.0 && before.1 <= now.1, "S15", || {
            format!("term and commit index of node {node} go from {before:?} to {now:?}")
        })?;
        if status.is_leader {
            self.quorum_led(node, status.term)?;
        }
        let newest = self.raft.leaders.last_key_value().map(|(term, _)| *term);
        if status.is_leader && Some(status.term) == newest {
            let end = self.metadata.end();
            require(status.log_end_index >= end, "S15", || {
                format!(
                    "node {node} leads term {} with a log that ends at {}; {end} are committed",
                    status.term, status.log_end_index
                )
            })?;
        }
        Ok(())
    }
}
