//! The gap: records that the log has deleted while they waited for a delivery.
//!
//! Invariant: these records stay unfinished, or beyond the frontier, until a worker confirms the
//! gap, or one that cannot confirm is told of it. The gap is thus derived from the stored state and
//! the log start, and every later leader finds it again.

use std::ops::Range;

use tidemark_protocol::Offset;

use super::Queue;
use crate::unfinished::{Entry, Span};

/// What a fetch says about the gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapConfirmation {
    /// The worker's protocol has no confirmation, so the report finishes the gap.
    Unsupported,
    /// The worker will confirm a report in a later fetch.
    Pending,
    /// The worker has been told of this many records below this offset.
    Given { records: u64, log_start_offset: Offset },
}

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

    /// Returns the number of deleted records of which the worker has to be told.
    ///
    /// A confirmation also finishes what the gap has gained since its report. Otherwise a worker that asks
    /// less often than retention deletes would never get a record.
    pub(super) fn report_gap(&mut self, confirmation: GapConfirmation) -> u64 {
        let start = self.scanned_gap().next().map_or(self.frontier, |(offsets, _)| offsets.start);
        match confirmation {
            GapConfirmation::Unsupported => self.close_gap(),
            GapConfirmation::Given { records, log_start_offset } if start < log_start_offset => {
                self.close_gap().saturating_sub(records)
            }
            // The confirmation is of an earlier gap, which another worker has confirmed already.
            GapConfirmation::Given { .. } | GapConfirmation::Pending => {
                let scanned = self.scanned_gap().map(|(offsets, _)| offsets.end - offsets.start);
                scanned.sum::<u64>() + self.log_start_offset.saturating_sub(self.frontier)
            }
        }
    }

    /// Finishes the records of the gap, and returns their number.
    fn close_gap(&mut self) -> u64 {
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
