//! The gap: records that the log has deleted while they waited for a delivery.
//!
//! Invariant: they stay unfinished, or beyond the frontier, until an acquisition reports them. The gap is
//! thus derived from the stored state and the log start, and every later leader finds it again.

use std::ops::Range;

use tidemark_protocol::Offset;

use super::Queue;
use crate::unfinished::{Entry, Span};

impl Queue {
    /// Notes where the log begins. Deleted records that are parked or kept are finished, because no worker
    /// would have got them.
    pub fn set_log_start(&mut self, offset: Offset) {
        if offset <= self.log_start_offset {
            return;
        }
        self.log_start_offset = offset;
        if let Some(keys) = &mut self.keys {
            keys.take_unread(&(0..offset));
        }
        let set_aside = self.unfinished.within(0..offset).filter(|it| it.1.state.is_set_aside());
        for (offsets, _) in set_aside.collect::<Vec<_>>() {
            self.expire(offsets);
        }
    }

    pub(super) fn has_gap(&self) -> bool {
        self.frontier < self.log_start_offset || self.scanned_gap().next().is_some()
    }

    /// The part of the gap that is below the frontier.
    pub(super) fn scanned_gap(&self) -> impl Iterator<Item = Span> {
        let deleted = self.unfinished.within(0..self.log_start_offset);
        deleted.filter(|(_, entry)| entry.state.awaits_delivery())
    }

    /// Finishes the records of the gap, and returns their number.
    pub(super) fn close_gap(&mut self) -> u64 {
        let mut records = self.log_start_offset.saturating_sub(self.frontier);
        self.counters.expired += records;
        self.pass(self.log_start_offset);
        for (offsets, _) in self.scanned_gap().collect::<Vec<_>>() {
            records += offsets.end - offsets.start;
            self.expire(offsets);
        }
        records
    }

    /// The spans from an offset on, without the gap.
    pub(super) fn spans_outside_gap(&self, from: Offset) -> impl Iterator<Item = Span> {
        let log_start = self.log_start_offset;
        let cut = move |(Range { start, end }, entry): Span| {
            let start = if entry.state.awaits_delivery() { start.max(log_start) } else { start };
            (start < end).then_some((start..end, entry))
        };
        self.unfinished.within(from..Offset::MAX).filter_map(cut)
    }

    /// The entry of an unfinished record, unless that is in the gap.
    pub(super) fn entry_outside_gap(&self, offset: Offset) -> Option<Entry> {
        let entry = self.unfinished.get(offset)?;
        (offset >= self.log_start_offset || !entry.state.awaits_delivery()).then_some(entry)
    }
}
