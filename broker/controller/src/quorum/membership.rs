//! Voters and learners of the quorum, and their Raft ids.
//!
//! Entries of the log change this configuration by one controller at a time. `raft/voters.rs`
//! decides when a change may be proposed.

use std::collections::BTreeMap;

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    messagepack::{self, MessageError},
    messages::VoterId,
    random::mix,
};

/// Most voters and learners together.
pub const CONTROLLERS_MAX: usize = 16;

/// Version byte at the start of every change.
const CHANGE_VERSION: u8 = 1;

/// A change of the configuration, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MembershipChange {
    /// The first entry of a cluster, with its voters.
    Begin(Vec<VoterId>),
    AddLearner(VoterId),
    /// Makes a learner a voter.
    Promote(VoterId),
    Remove(VoterId),
}

impl std::fmt::Display for MembershipChange {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Begin(voters) => {
                let nodes: Vec<_> = voters.iter().map(|voter| voter.node.to_string()).collect();
                write!(out, "the first voters are {}", nodes.join(", "))
            }
            Self::AddLearner(voter) => write!(out, "node {} is a learner", voter.node),
            Self::Promote(voter) => write!(out, "node {} is a voter", voter.node),
            Self::Remove(voter) => write!(out, "node {} is removed", voter.node),
        }
    }
}

/// Why an entry is not a valid change of voters.
#[derive(Debug, thiserror::Error)]
pub(super) enum ChangeError {
    #[error(
        "the change of voters has version {found}, but this build reads version \
             {CHANGE_VERSION}; start a newer build"
    )]
    Version { found: u8 },
    #[error("the change of voters is empty")]
    Empty,
    #[error("the change of voters cannot be decoded: {0}")]
    Decode(#[from] MessageError),
}

impl MembershipChange {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![CHANGE_VERSION];
        messagepack::encode(self, &mut bytes).expect("plain data encodes into a vector");
        bytes
    }

    /// Decodes what [`MembershipChange::encode`] wrote; refuses any other bytes.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ChangeError> {
        match bytes.split_first() {
            None => Err(ChangeError::Empty),
            Some((&CHANGE_VERSION, body)) => Ok(messagepack::decode(body, CONTROLLERS_MAX)?),
            Some((&found, _)) => Err(ChangeError::Version { found }),
        }
    }

    /// The changes that the library applies. Each concerns one controller, so that old and new
    /// majorities overlap. The first entry of a cluster is exempt, because there is no majority
    /// before it.
    pub(super) fn steps(&self) -> Vec<ConfChangeV2> {
        let single = |kind: ConfChangeType, voter: &VoterId| {
            let mut single = ConfChangeSingle::default();
            single.set_change_type(kind);
            single.node_id = raft_id(voter);
            let mut change = ConfChangeV2::default();
            change.set_changes(vec![single].into());
            change
        };
        match self {
            Self::Begin(voters) => {
                voters.iter().map(|voter| single(ConfChangeType::AddNode, voter)).collect()
            }
            Self::AddLearner(voter) => vec![single(ConfChangeType::AddLearnerNode, voter)],
            Self::Promote(voter) => vec![single(ConfChangeType::AddNode, voter)],
            Self::Remove(voter) => vec![single(ConfChangeType::RemoveNode, voter)],
        }
    }
}

/// A controller's id in the Raft library; never 0. Derived from node id and directory id: a node
/// that has lost its disk gets another id, so that it cannot vote again in a term whose vote it has
/// lost.
pub(super) fn raft_id(voter: &VoterId) -> u64 {
    let node = mix(u64::from(voter.node) + 1);
    let (high, low) = voter.directory.0.split_at(8);
    let word = |half: &[u8]| u64::from_be_bytes(half.try_into().expect("halves of 16 bytes"));
    mix(node ^ mix(word(high) ^ mix(word(low)))).max(1)
}

/// The leading bytes that all voter ids of one data directory have in common with its id.
const DIRECTORY_PREFIX_BYTES: usize = 8;

/// A new voter id for the same data directory.
pub(super) fn successor(mut voter: VoterId, random: u64) -> VoterId {
    voter.directory.0[DIRECTORY_PREFIX_BYTES..].copy_from_slice(&random.to_be_bytes());
    voter
}

/// Whether the voters are equal, or one is a [`successor`] of the other.
pub(super) fn is_same_directory(one: VoterId, other: VoterId) -> bool {
    successor(one, 0) == successor(other, 0)
}

/// The configuration after one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Membership {
    voters: BTreeMap<u64, VoterId>,
    learners: BTreeMap<u64, VoterId>,
}

impl Membership {
    /// The configuration of a snapshot; `None` if it is invalid.
    pub(super) fn new(voters: &[VoterId], learners: &[VoterId]) -> Option<Self> {
        let table = |list: &[VoterId]| -> BTreeMap<u64, VoterId> {
            list.iter().map(|voter| (raft_id(voter), *voter)).collect()
        };
        let (count, membership) = (
            voters.len() + learners.len(),
            Self { voters: table(voters), learners: table(learners) },
        );
        let is_sound = count <= CONTROLLERS_MAX
            && membership.len() == count
            && !membership.voters.keys().any(|id| membership.learners.contains_key(id));
        is_sound.then_some(membership)
    }

    pub(super) fn apply(&mut self, change: &MembershipChange) {
        match change {
            MembershipChange::Begin(voters) => {
                *self = Self::default();
                self.voters.extend(voters.iter().map(|voter| (raft_id(voter), *voter)));
            }
            MembershipChange::AddLearner(voter) => {
                self.learners.insert(raft_id(voter), *voter);
            }
            MembershipChange::Promote(voter) => {
                self.learners.remove(&raft_id(voter));
                self.voters.insert(raft_id(voter), *voter);
            }
            MembershipChange::Remove(voter) => {
                self.voters.remove(&raft_id(voter));
                self.learners.remove(&raft_id(voter));
            }
        }
    }

    pub(super) fn conf_state(&self) -> ConfState {
        let mut state = ConfState::default();
        state.set_voters(self.voters.keys().copied().collect());
        state.set_learners(self.learners.keys().copied().collect());
        state
    }

    pub(super) fn len(&self) -> usize {
        self.voters.len() + self.learners.len()
    }

    pub(super) fn get(&self, id: u64) -> Option<VoterId> {
        self.voters.get(&id).or_else(|| self.learners.get(&id)).copied()
    }

    pub(super) fn is_voter(&self, id: u64) -> bool {
        self.voters.contains_key(&id)
    }

    pub(super) fn voters(&self) -> impl ExactSizeIterator<Item = (u64, VoterId)> {
        self.voters.iter().map(|(id, voter)| (*id, *voter))
    }

    pub(super) fn learners(&self) -> impl ExactSizeIterator<Item = (u64, VoterId)> {
        self.learners.iter().map(|(id, voter)| (*id, *voter))
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::DirectoryId;

    use super::*;

    fn voter(node: u32, directory: u8) -> VoterId {
        VoterId { node, directory: DirectoryId([directory; 16]) }
    }

    #[test]
    fn raft_ids_are_stable_and_unique() {
        // Files and messages contain them.
        assert_eq!(raft_id(&voter(1, 1)), 2_299_724_148_097_366_219);
        assert_eq!(raft_id(&voter(2, 255)), 1_842_100_404_729_238_541);
        let numbers = (0..50).flat_map(|node| (0..=255).map(move |dir| raft_id(&voter(node, dir))));
        let count = numbers.collect::<std::collections::BTreeSet<_>>().len();
        assert_eq!(count, 50 * 256);
    }

    #[test]
    fn a_change_survives_encoding_and_invalid_bytes_are_refused() {
        let all = MembershipChange::Begin(vec![voter(1, 1), voter(2, 2)]);
        for change in
            [all, MembershipChange::AddLearner(voter(3, 3)), MembershipChange::Remove(voter(1, 1))]
        {
            let bytes = change.encode();
            assert_eq!(MembershipChange::decode(&bytes).unwrap(), change);
            for end in 0..bytes.len() {
                assert!(MembershipChange::decode(&bytes[..end]).is_err());
            }
        }
        let too_many = MembershipChange::Begin((0..17).map(|node| voter(node, 1)).collect());
        assert!(MembershipChange::decode(&too_many.encode()).is_err());
    }

    #[test]
    fn a_controller_cannot_be_a_member_twice() {
        assert!(Membership::new(&[voter(1, 1), voter(1, 1)], &[]).is_none());
        assert!(Membership::new(&[voter(1, 1)], &[voter(1, 1)]).is_none());
        assert!(Membership::new(&[voter(1, 1)], &[voter(1, 2)]).is_some(), "another disk");
    }
}
