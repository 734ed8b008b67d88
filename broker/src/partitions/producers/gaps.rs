//! What a producer state does not know, because batches were corrupt when it was built.
//!
//! Invariants:
//! - A transaction that was open before a gap has no known outcome. Its marker may be in the gap, and
//!   a later marker may be that of the producer's next transaction. So it stays undecided.
//! - The state stays marked until it is rebuilt. Deleting the gap does not undo what it has missed.
//! - A marked state is never stored as a summary.

use std::ops::Range;

use tidemark_coordinator::ProducerStates;
use tidemark_protocol::Offset;

use crate::disk::Log;

/// The corrupt ranges that were skipped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gaps {
    first_end: Offset,
    pub(super) last_end: Offset,
    /// The first offset of the oldest transaction that was open before one of them.
    pub(super) undecided_from: Option<Offset>,
}

impl Gaps {
    /// Adds a gap to the `earlier` ones. `states` has seen the batches before it.
    pub(super) fn after(
        earlier: Option<Self>,
        gap: &Range<Offset>,
        states: &ProducerStates,
    ) -> Self {
        let open = states.open_transactions().next().and_then(|(_, it)| it.transaction_start);
        Self {
            first_end: earlier.map_or(gap.end, |earlier| earlier.first_end),
            last_end: gap.end,
            undecided_from: earlier.and_then(|earlier| earlier.undecided_from).or(open),
        }
    }

    /// Whether a rebuild would know more, because the first gap is deleted or all are repaired.
    pub(super) fn have_changed(&self, log: &Log) -> bool {
        self.first_end <= log.log_start_offset() || log.reader().ranges_to_repair().is_empty()
    }
}
