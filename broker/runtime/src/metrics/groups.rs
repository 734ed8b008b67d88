//! Consumer groups: committed offsets, and members that left, by reason.

use std::fmt;

use metrics::Counter;
use tidemark_protocol::messages::RemovalReason;

use super::{registry::Registry, table};

/// The reasons, in the order of their counters.
const REASONS: [(RemovalReason, &str); 6] = [
    (RemovalReason::Left, "left"),
    (RemovalReason::MissedProcessingDeadline, "missed_processing_deadline"),
    (RemovalReason::SessionTimedOut, "session_timed_out"),
    (RemovalReason::MissedRebalanceDeadline, "missed_rebalance_deadline"),
    (RemovalReason::Kicked, "kicked"),
    (RemovalReason::Replaced, "replaced"),
];

/// Handles of the metrics on groups.
pub struct GroupMetrics {
    commits: Counter,
    removals: [Counter; REASONS.len()],
}

impl fmt::Debug for GroupMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("GroupMetrics").finish_non_exhaustive()
    }
}

impl GroupMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let removed = |(_, label)| registry.counter(&table::GROUP_REMOVALS, &[label]);
        Self {
            commits: registry.counter(&table::GROUP_COMMITS, &[]),
            removals: REASONS.map(removed),
        }
    }

    /// Counts offsets that were committed.
    pub fn committed(&self, offsets: u64) {
        self.commits.increment(offsets);
    }

    /// Counts a member that left or was removed.
    pub fn removed(&self, reason: RemovalReason) {
        let at = REASONS.iter().position(|(known, _)| *known == reason);
        self.removals[at.expect("the list has every reason")].increment(1);
    }
}
