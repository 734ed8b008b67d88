//! How far a member of a consumer group or a Streams group is on the way to its target. Records store
//! these values, and `reconcile` advances them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// How far a member is on the way to its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// It has all partitions of its target at its epoch.
    Stable,
    /// It was asked to revoke partitions and has not confirmed it.
    Unrevoked,
    /// It waits for partitions that other members still hold.
    Unreleased,
}

/// What a member has now. The fields are those of [`Current`](super::record::Current), which has
/// only partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress<T: Ord> {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: BTreeSet<T>,
    pub(super) revoking: BTreeSet<T>,
}

impl<T: Ord> Progress<T> {
    /// A member that has nothing.
    pub(super) fn at(epoch: i32) -> Self {
        let (assigned, revoking) = Default::default();
        Self { epoch, previous_epoch: 0, state: MemberState::Stable, assigned, revoking }
    }

    /// Everything that the member may be using.
    pub(super) fn held(&self) -> impl Iterator<Item = &T> {
        self.assigned.iter().chain(&self.revoking)
    }
}
