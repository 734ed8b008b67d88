//! Leads one member from its current assignment to its target, one heartbeat at a time (KIP-848). A
//! pure function.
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

use tidemark_protocol::TopicPartition;

use crate::groups::record::{Current, MemberState};

/// The target of one member, and its epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberTarget<'a> {
    pub(super) epoch: i32,
    pub(super) partitions: &'a BTreeSet<TopicPartition>,
}

/// The next assignment of a member that reports to consume only `owned` (`None`: unchanged).
/// `is_free` returns whether no other member may be consuming a partition.
pub(super) fn reconcile(
    current: &Current,
    target: MemberTarget<'_>,
    owned: Option<&BTreeSet<TopicPartition>>,
    is_free: impl Fn(&TopicPartition) -> bool,
) -> Current {
    let owns_any = |partitions: &BTreeSet<TopicPartition>| match owned {
        Some(owned) => !owned.is_disjoint(partitions),
        None => !partitions.is_empty(),
    };
    match current.state {
        MemberState::Stable if current.epoch == target.epoch => current.clone(),
        MemberState::Unrevoked if owns_any(&current.revoking) => current.clone(),
        // The member leaves the epoch in which it held the revoked partitions. A late commit from
        // that epoch must not count for a partition that another member has by then.
        MemberState::Unrevoked => next(current, current.epoch + 1, target, &owns_any, &is_free),
        MemberState::Stable | MemberState::Unreleased => {
            next(current, current.epoch, target, &owns_any, &is_free)
        }
    }
}

fn next(
    current: &Current,
    epoch: i32,
    target: MemberTarget<'_>,
    owns_any: &impl Fn(&BTreeSet<TopicPartition>) -> bool,
    is_free: &impl Fn(&TopicPartition) -> bool,
) -> Current {
    let revoking: BTreeSet<_> = current.assigned.difference(target.partitions).copied().collect();
    let mut assigned: BTreeSet<_> =
        current.assigned.intersection(target.partitions).copied().collect();
    let at = |epoch: i32, state, assigned, revoking| Current {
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
    for partition in target.partitions.difference(&current.assigned) {
        if is_free(partition) {
            assigned.insert(*partition);
        } else {
            state = MemberState::Unreleased;
        }
    }
    at(target.epoch, state, assigned, BTreeSet::new())
}
