//! Leads one member from its current assignment to its target, one heartbeat at a time (KIP-848).
//! Pure functions, for the partitions of consumers and for the tasks of Streams members.
//!
//! ```text
//!             nothing to revoke, all free   ┌──────────┐
//!             ┌───────────────────────────► │  stable  │ ◄─────────────┐
//!             │                             └────┬─────┘               │ all free
//!      ┌──────┴──────┐   has revoked             │ new target   ┌──────┴───────┐
//!      │  unrevoked  │ ◄─────────────────────────┼────────────► │  unreleased  │
//!      └─────────────┘   must revoke             │   must wait  └──────────────┘
//! ```
//!
//! A member reaches the target's epoch only when it holds nothing outside of its target. It gets a
//! partition only when no other member may be consuming it.

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, TopicPartition};

use super::{
    member_progress::{MemberState, Progress},
    record::Current,
};

impl From<Current> for Progress<TopicPartition> {
    fn from(Current { epoch, previous_epoch, state, assigned, revoking }: Current) -> Self {
        Self { epoch, previous_epoch, state, assigned, revoking }
    }
}

impl Progress<TopicPartition> {
    pub(super) fn into_current(self) -> Current {
        let Self { epoch, previous_epoch, state, assigned, revoking } = self;
        Current { epoch, previous_epoch, state, assigned, revoking }
    }
}

/// The target of one member, and its epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberTarget<'a, T> {
    pub(super) epoch: i32,
    pub(super) assigned: &'a BTreeSet<T>,
}

/// The next assignment of a member that reports to use only `owned` (`None`: unchanged).
/// `is_free` returns whether no other member stands in the way of a partition or task.
pub(super) fn reconcile<T: Copy + Ord>(
    current: Progress<T>,
    target: MemberTarget<'_, T>,
    owned: Option<&BTreeSet<T>>,
    is_free: impl Fn(&T) -> bool,
) -> Progress<T> {
    let owns_any = |some: &BTreeSet<T>| match owned {
        Some(owned) => !owned.is_disjoint(some),
        None => !some.is_empty(),
    };
    match current.state {
        MemberState::Stable if current.epoch == target.epoch => current,
        MemberState::Unrevoked if owns_any(&current.revoking) => current,
        // The member leaves the epoch in which it held the revoked partitions. A late commit from
        // that epoch must not count for a partition that another member has by then.
        MemberState::Unrevoked => next(&current, current.epoch + 1, target, &owns_any, &is_free),
        MemberState::Stable | MemberState::Unreleased => {
            next(&current, current.epoch, target, &owns_any, &is_free)
        }
    }
}

fn next<T: Copy + Ord>(
    current: &Progress<T>,
    epoch: i32,
    target: MemberTarget<'_, T>,
    owns_any: &impl Fn(&BTreeSet<T>) -> bool,
    is_free: &impl Fn(&T) -> bool,
) -> Progress<T> {
    let revoking: BTreeSet<_> = current.assigned.difference(target.assigned).copied().collect();
    let mut assigned: BTreeSet<_> =
        current.assigned.intersection(target.assigned).copied().collect();
    let at = |epoch: i32, state, assigned, revoking| Progress {
        epoch,
        previous_epoch: if epoch == current.epoch { current.previous_epoch } else { current.epoch },
        state,
        assigned,
        revoking,
    };
    if owns_any(&revoking) {
        return at(epoch, MemberState::Unrevoked, assigned, revoking);
    }
    let mut state = MemberState::Stable;
    for one in target.assigned.difference(&current.assigned) {
        if is_free(one) {
            assigned.insert(*one);
        } else {
            state = MemberState::Unreleased;
        }
    }
    at(target.epoch, state, assigned, BTreeSet::new())
}

/// Accepts a heartbeat with the member's current epoch. Also accepts the previous one from a member
/// that has missed the response with the current epoch, if it reports to own nothing that it has lost.
pub(super) fn check_epoch(
    member: &str,
    epoch: i32,
    current: i32,
    previous: i32,
    owns_nothing_lost: impl FnOnce() -> bool,
) -> Result<(), Failure> {
    if epoch == current || (epoch < current && epoch == previous && owns_nothing_lost()) {
        return Ok(());
    }
    let message = format!(
        "member {member:?} is at epoch {current}, not {epoch}: drop all partitions and join again"
    );
    Err(Failure::new(ErrorCode::FencedMemberEpoch, message))
}
