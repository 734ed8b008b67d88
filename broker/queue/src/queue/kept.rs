//! Keeps failed records that get no dead letter, for a redrive.
//!
//! Invariants:
//!
//! 1. A kept record stays kept until an operator changes it or the log deletes it.
//! 2. Kept records hold no key, and count towards no limit that stops delivery.
//! 3. Failures add no span beyond a limit, plus one for each span in another state. The closest spans are
//!    merged instead, with the finished records between them. A redrive then repeats those, and misses none.

use std::ops::Range;

use tidemark_protocol::Offset;

use super::Queue;
use crate::unfinished::State;

/// The limit on spans of kept records in one queue. While memory is short, their number stops growing sooner.
pub const KEPT_SPANS_MAX: usize = 65_536;
/// A merge frees this part of the limit, so that few failures pay for one.
const MERGED_SHARE: usize = 8;
/// Marks a merged span. Every record that has failed was delivered at least once.
const MERGED_DELIVERIES: u16 = 0;

impl Queue {
    pub(super) fn keep(&mut self, offsets: Range<Offset>, deliveries: u16) {
        let first_present = self.log_start_offset.clamp(offsets.start, offsets.end);
        self.counters.expired += first_present - offsets.start;
        // Finishing the records lets the next record of each key be delivered.
        self.finish(offsets.clone());
        if first_present < offsets.end {
            self.store(first_present..offsets.end, State::Kept, deliveries);
        }
        let limit = self.kept_spans_max + self.unfinished.outstanding_span_count();
        if let Some(excess @ 1..) = self.unfinished.kept_span_count().checked_sub(limit) {
            self.merge_kept(excess + self.kept_spans_max / MERGED_SHARE);
            assert!(
                self.unfinished.kept_span_count() <= limit,
                "few spans have others between them"
            );
        }
    }

    /// Merges the `count` closest pairs of kept spans that have only finished records between them.
    fn merge_kept(&mut self, count: usize) {
        let spans = || self.unfinished.kept().map(|(offsets, _)| offsets);
        let mut pairs: Vec<_> = spans().zip(spans().skip(1)).collect();
        pairs
            .retain(|(left, right)| self.unfinished.within(left.end..right.start).next().is_none());
        pairs.sort_by_key(|(left, right)| right.start - left.end);
        for (left, right) in pairs.into_iter().take(count) {
            self.store(left.start..right.end, State::Kept, MERGED_DELIVERIES);
        }
    }
}
