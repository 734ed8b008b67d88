//! What a producer state does not know, because batches were corrupt when it was built.
//!
//! Invariants:
//! - A transaction that was open before a gap has no known outcome. Its marker may be in the gap, and
//!   a later marker may be that of the producer's next transaction. So it stays undecided.
//! - The state stays marked until it is rebuilt. Deleting the gap does not undo what it has missed.
//! - The batches of a gap may be aborted. So a repair alone neither serves them as committed, nor lets
//!   compaction take them for the newest values of their keys.
//! - A marked state is never stored as a complete summary.

use std::ops::Range;

use tidemark_coordinator::ProducerStates;
use tidemark_protocol::Offset;
use tidemark_runtime::disk::Log;

/// The corrupt ranges that were skipped.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    pub(super) ranges: Vec<Range<Offset>>,
    /// The first offset of the oldest transaction that was open before one of them.
    pub(super) undecided_from: Option<Offset>,
}

impl Gaps {
    /// Adds the next gap. `states` has seen the batches before it.
    pub(super) fn add(&mut self, gap: Range<Offset>, states: &ProducerStates) {
        let open = states.open_transactions().next().and_then(|(_, it)| it.transaction_start);
        self.undecided_from = self.undecided_from.or(open);
        self.ranges.push(gap);
    }

    /// Whether the first gap is deleted or all are repaired. A rebuild may read the whole log, so it
    /// does not follow each segment of a repair.
    pub(super) fn have_changed(&self, log: &Log) -> bool {
        let Some(first) = self.ranges.first() else { return false };
        first.end <= log.log_start_offset() || log.reader().ranges_to_repair().is_empty()
    }

    /// Whether any batch of a gap can be read by now.
    pub(super) fn have_shrunk(&self, log: &Log) -> bool {
        let (quarantined, log_start) = (log.reader().quarantined(), log.log_start_offset());
        self.ranges.iter().any(|gap| {
            !quarantined.iter().any(|it| it.start <= gap.start.max(log_start) && gap.end <= it.end)
        })
    }
}
