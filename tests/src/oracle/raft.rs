//! S15, the quorum: one leader per term, whose log holds everything committed; the term of a disk
//! never decreases, and its commit index only when unsynced pages are lost.
//!
//! (S14 checks that all nodes deliver the same entries.)

use std::collections::BTreeMap;

use tidemark_controller::QuorumStatus;
use tidemark_protocol::{NodeId, messages::VoterId};

use super::{Ghost, Verdict, require};

/// The observed state of the quorum.
#[derive(Debug, Default)]
pub struct Raft {
    leaders: BTreeMap<u64, NodeId>,
    /// Term and commit index of each disk.
    seen: BTreeMap<VoterId, (u64, u64)>,
}

impl Raft {
    /// Whether a controller that was seen before has entered a higher term since.
    pub fn is_new_term(&self, status: &QuorumStatus) -> bool {
        self.seen.get(&status.me).is_some_and(|(term, _)| *term < status.term)
    }

    /// A node may lose its commit index, which it does not sync.
    pub fn loses_unsynced(&mut self, node: NodeId) {
        for (_, (_, commit)) in self.seen.iter_mut().filter(|(voter, _)| voter.node == node) {
            *commit = 0;
        }
    }
}

impl Ghost {
    /// A node considers itself the leader in this term.
    fn quorum_led(&mut self, node: NodeId, term: u64) -> Verdict {
        let leader = *self.raft.leaders.entry(term).or_insert(node);
        require(leader == node, "S15", || {
            format!("nodes {leader} and {node} both lead term {term}")
        })
    }

    /// Checks the status of a node's quorum after a step.
    pub fn quorum_seen(&mut self, node: NodeId, status: &QuorumStatus) -> Verdict {
        if status.has_failed {
            // It could not store its last step, and has told no other node of it.
            return Ok(());
        }
        let now = (status.term, status.committed_index);
        if let Some(before) = self.raft.seen.insert(status.me, now) {
            require(before.0 <= now.0 && before.1 <= now.1, "S15", || {
                format!("term and commit index of node {node} go from {before:?} to {now:?}")
            })?;
        }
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
