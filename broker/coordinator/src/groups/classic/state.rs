//! The state of a classic group in memory, and its conversion to and from the record of a generation.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{TimestampMs, messages::GroupState};

use crate::{
    decision::Token,
    groups::record::{ClassicGeneration, ClassicMember},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Empty,
    Preparing {
        /// The group was empty. It waits for more members, even if all current ones have joined.
        is_initial: bool,
        /// Whether a member has joined since the timer was set.
        has_grown: bool,
        /// When members that have not rejoined are removed.
        deadline_ms: u64,
    },
    Completing,
    Stable,
}

/// The state of a classic group, including an unfinished generation.
#[derive(Clone, Debug)]
pub(in crate::groups) struct ClassicGroup {
    pub(super) phase: Phase,
    pub(super) generation: i32,
    pub(super) protocol_type: Option<String>,
    pub(super) protocol: Option<String>,
    pub(super) leader: Option<String>,
    pub(super) members: BTreeMap<String, ActiveMember>,
    /// Ids that were issued to members which have not joined with them yet.
    pub(super) pending_joins: BTreeSet<String>,
    /// Members that have not sent `SyncGroup` in this generation.
    pub(super) pending_syncs: BTreeSet<String>,
    /// As in [`ClassicGeneration`].
    pub(super) empty_since_ms: Option<TimestampMs>,
}

/// A member of a [`ClassicGroup`].
#[derive(Clone, Debug)]
pub(super) struct ActiveMember {
    pub(super) instance: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) session_timeout_ms: u32,
    pub(super) rebalance_timeout_ms: u32,
    /// The protocols that the member supports, in order of preference, each with its metadata.
    pub(super) protocols: Vec<(String, Vec<u8>)>,
    pub(super) assignment: Vec<u8>,
    /// Requests that wait for a response.
    pub(super) join: Option<Token>,
    pub(super) sync: Option<Token>,
}

impl ActiveMember {
    pub(super) fn metadata(&self, protocol: &str) -> Option<&[u8]> {
        let found = self.protocols.iter().find(|(name, _)| name == protocol);
        found.map(|(_, metadata)| metadata.as_slice())
    }
}

impl ClassicGroup {
    pub(super) fn new(generation: i32) -> Self {
        Self {
            phase: Phase::Empty,
            generation,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            pending_joins: BTreeSet::new(),
            pending_syncs: BTreeSet::new(),
            empty_since_ms: None,
        }
    }

    /// The group as of its last complete generation.
    pub(super) fn from_record(classic: &ClassicGeneration) -> Self {
        let active = |member: &ClassicMember| ActiveMember {
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            protocols: vec![(
                classic.protocol.clone().unwrap_or_default(),
                member.metadata.clone(),
            )],
            assignment: member.assignment.clone(),
            join: None,
            sync: None,
        };
        Self {
            phase: if classic.members.is_empty() { Phase::Empty } else { Phase::Stable },
            protocol_type: classic.protocol_type.clone(),
            protocol: classic.protocol.clone(),
            leader: classic.leader.clone(),
            members: classic.members.iter().map(|(id, one)| (id.clone(), active(one))).collect(),
            empty_since_ms: classic.empty_since_ms,
            ..Self::new(classic.generation)
        }
    }

    pub(super) fn to_record(&self) -> ClassicGeneration {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let member = |active: &ActiveMember| ClassicMember {
            instance: active.instance.clone(),
            client_id: active.client_id.clone(),
            host: active.host.clone(),
            session_timeout_ms: active.session_timeout_ms,
            rebalance_timeout_ms: active.rebalance_timeout_ms,
            metadata: active.metadata(protocol).unwrap_or_default().to_vec(),
            assignment: active.assignment.clone(),
        };
        ClassicGeneration {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: self.members.iter().map(|(id, active)| (id.clone(), member(active))).collect(),
            empty_since_ms: self.empty_since_ms,
        }
    }

    pub(super) fn member_of_instance(&self, instance: &str) -> Option<&str> {
        let found =
            self.members.iter().find(|(_, active)| active.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id.as_str())
    }

    /// The preferred protocol of most members, among those that all members support.
    pub(super) fn select_protocol(&self) -> Option<String> {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for active in self.members.values() {
            let shared = active.protocols.iter().find(|(name, _)| self.is_shared(name));
            if let Some((name, _)) = shared {
                *votes.entry(name).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        let winner = votes.into_iter().find(|(_, count)| *count == most);
        winner.map(|(name, _)| name.to_owned())
    }

    pub(super) fn is_shared(&self, protocol: &str) -> bool {
        self.members.values().all(|active| active.metadata(protocol).is_some())
    }

    pub(super) fn rebalance_timeout_ms(&self) -> u64 {
        self.members.values().map(|active| active.rebalance_timeout_ms).max().unwrap_or(0).into()
    }

    pub(in crate::groups) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Whether the group has members, or has issued ids for some.
    pub(in crate::groups) fn expects_members(&self) -> bool {
        !self.members.is_empty() || !self.pending_joins.is_empty()
    }

    /// Whether the members wait for the leader's assignment.
    pub(in crate::groups) fn is_completing(&self) -> bool {
        self.phase == Phase::Completing
    }

    pub(in crate::groups) fn state(&self) -> GroupState {
        match self.phase {
            Phase::Empty => GroupState::Empty,
            Phase::Preparing { .. } => GroupState::PreparingRebalance,
            Phase::Completing => GroupState::CompletingRebalance,
            Phase::Stable => GroupState::Stable,
        }
    }

    pub(in crate::groups) fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    pub(in crate::groups) fn session_timeout_ms(&self, member: &str) -> Option<u64> {
        self.members.get(member).map(|active| active.session_timeout_ms.into())
    }

    /// Whether the group is at rest and differs from `written`, its record in the log.
    pub(in crate::groups) fn is_unwritten(&self, written: Option<&ClassicGeneration>) -> bool {
        match self.phase {
            Phase::Stable => written != Some(&self.to_record()),
            Phase::Empty => written.is_some_and(|written| *written != self.to_record()),
            Phase::Preparing { .. } | Phase::Completing => false,
        }
    }
}
