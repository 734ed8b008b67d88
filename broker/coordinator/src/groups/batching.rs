//! Batches the changes of members, for consumer groups and Streams groups alike, because an assignor's work
//! grows with the whole group.
//!
//! # Invariants
//!
//! - After an assignment, changes of the members wait for an interval that grows with the group. The
//!   assignor therefore takes a bounded share of the coordinator's time.
//! - While a change waits, the group epoch is ahead of the assignment epoch, which tells a new coordinator.
//! - A member loses a part of its target only together with a new assignment epoch, so that its late
//!   commits do not count.

use super::{
    context::{Context, Timer},
    record::{Change, Epochs},
};
use crate::decision::Now;

/// The interval has a millisecond for this many partitions or tasks. The assignor needs a fraction of that.
const SIZE_PER_INTERVAL_MS: usize = 50;

fn timer(group: &str) -> Timer {
    Timer::NextAssignment { group: group.to_owned() }
}

impl Context {
    /// Whether the group's last assignment was so recent that changes wait.
    pub(super) fn is_in_interval(&self, group: &str) -> bool {
        self.deadlines.get(&timer(group)).is_some()
    }

    /// Starts the interval after an assignment of `size` partitions or tasks.
    pub(super) fn start_interval(&mut self, now: Now, group: &str, size: usize, least_ms: u64) {
        let interval_ms = least_ms.max((size / SIZE_PER_INTERVAL_MS) as u64);
        if interval_ms > 0 && self.member_count(group) > 0 {
            self.deadlines.set(timer(group), now.mono_ms + interval_ms);
        }
    }

    pub(super) fn end_interval(&mut self, group: &str) {
        self.deadlines.cancel(&timer(group));
    }

    /// Forgets all that is scheduled for the targets of a group that changes its protocol.
    pub(super) fn forget_targets(&mut self, group: &str) {
        self.stale_targets.remove(group);
        self.end_interval(group);
        if let Some(soft) = self.soft_state.get_mut(group) {
            soft.matches = super::subscription::Matches::default();
        }
    }

    /// Notes a change that the end of the interval will assign.
    pub(super) fn defer_assignment(&mut self, group: &str) {
        if !self.is_assignment_pending(group) {
            let assignment = self.assignment_epoch(group);
            self.write_epochs(group, assignment + 1, assignment);
        }
    }

    /// Like [`Self::defer_assignment`], if a target has shrunk or is gone.
    pub(super) fn note_removal(&mut self, group: &str) {
        let assignment = self.assignment_epoch(group) + 1;
        self.write_epochs(group, assignment + 1, assignment);
    }

    /// Gives the targets that were just written their epoch.
    pub(super) fn complete_assignment(&mut self, group: &str) {
        let epoch = self.group_epoch(group).max(self.assignment_epoch(group) + 1);
        self.write_epochs(group, epoch, epoch);
    }

    /// Whether the group has changed since its targets were computed.
    pub(super) fn is_assignment_pending(&self, group: &str) -> bool {
        self.group_epoch(group) > self.assignment_epoch(group)
    }

    pub(super) fn group_epoch(&self, group: &str) -> i32 {
        self.state.group(group).and_then(|group| group.epochs).map_or(0, |epochs| epochs.epoch)
    }

    /// The epoch of the targets.
    pub(super) fn assignment_epoch(&self, group: &str) -> i32 {
        self.state.group(group).and_then(|group| group.epochs).map_or(0, |epochs| epochs.assignment)
    }

    fn write_epochs(&mut self, group: &str, epoch: i32, assignment: i32) {
        let epochs = Epochs { epoch, assignment, empty_since_ms: None };
        self.write(Change::Epochs(group.to_owned(), Some(epochs)));
    }
}
