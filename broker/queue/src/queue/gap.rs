//! The gap: records that the log has deleted while they waited for a delivery.
//!
//! Invariant: these records stay unfinished, or beyond the frontier, until a worker confirms the
//! gap, or one that cannot confirm is told of it. The gap is thus derived from the stored state and
//! the log start, and every later leader finds it again.
//!
//! A relayed report must hold up no records, because its workers may know only records. The gap is then
//! finished at once, except for its first offset, which stores the number of records until the confirmation.

use std::{collections::BTreeSet, ops::Range};

use tidemark_protocol::{Offset, queue::report_lease};

use super::{Acquisition, Queue};
use crate::{
    Holder,
    unfinished::{Entry, Span, State},
};

/// What a fetch says about the gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapConfirmation {
    /// The worker's protocol has no confirmation, so the report finishes the gap.
    Unsupported,
    /// The worker will confirm a report in a later fetch.
    Pending,
    /// The worker has been told of this many records below this offset.
    Given { records: u64, log_start_offset: Offset },
    /// A gateway passes the response on. Only an acknowledgement shows that a worker has got it.
    Relayed,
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
        let scanned = self.scanned_gap().next().map_or(self.frontier, |(offsets, _)| offsets.start);
        let start = self.report_offset().map_or(scanned, |offset| offset.min(scanned));
        match confirmation {
            GapConfirmation::Relayed if self.has_gap() => {
                let records = self.close_gap();
                // Pages are written lowest first, so the number is stored before its records are finished.
                self.store(start..start + 1, State::Reported { records }, 0);
                records
            }
            GapConfirmation::Relayed => self.reported_records(),
            GapConfirmation::Unsupported => self.close_gap(),
            GapConfirmation::Given { records, log_start_offset } if start < log_start_offset => {
                self.close_gap().saturating_sub(records)
            }
            // The confirmation is of an earlier gap, which another worker has confirmed already.
            GapConfirmation::Given { .. } | GapConfirmation::Pending => {
                let scanned = self.scanned_gap().map(|(offsets, _)| offsets.end - offsets.start);
                let unscanned = self.log_start_offset.saturating_sub(self.frontier);
                self.reported_records() + scanned.sum::<u64>() + unscanned
            }
        }
    }

    /// For a fetch that can get no records: repeats a relayed report that is not confirmed yet.
    pub fn repeat_report(&mut self, confirmation: GapConfirmation) -> Acquisition {
        let deleted_records = self.report_offset().map_or(0, |_| self.report_gap(confirmation));
        Acquisition { deleted_records, ..Acquisition::default() }
    }

    fn report_offset(&self) -> Option<Offset> {
        self.unfinished.reported().next().map(|(offsets, _)| offsets.start)
    }

    /// A failover between two writes can leave more than one offset with a number.
    fn reported_records(&self) -> u64 {
        let reported = self.unfinished.reported();
        reported.map(|(offsets, records)| records * (offsets.end - offsets.start)).sum()
    }

    /// Notes that a holder has got the report, and forgets those that hold nothing any more.
    pub(super) fn note_informed(&mut self, holder: Holder) {
        let holders = self.unfinished.acquired().filter_map(|(_, entry)| match entry.state {
            State::Acquired { holder, .. } => Some(holder),
            _ => None,
        });
        let holders: BTreeSet<_> = holders.collect();
        self.informed.retain(|informed| holders.contains(informed));
        self.informed.insert(holder);
    }

    /// Whether an acknowledgement names the present report. That of an earlier report has another number
    /// of records, or a lower offset.
    pub(super) fn is_receipt_of_report(&self, lease: Holder, offset: Offset) -> bool {
        self.report_offset().is_some_and(|first| first <= offset)
            && lease == report_lease(self.reported_records())
    }

    pub(super) fn finish_report(&mut self) {
        self.informed.clear();
        for (offsets, _) in self.unfinished.reported().collect::<Vec<_>>() {
            self.finish(offsets);
        }
    }

    /// Finishes the records of the gap, and returns their number.
    fn close_gap(&mut self) -> u64 {
        let mut records = self.log_start_offset.saturating_sub(self.frontier);
        self.counters.expired += records;
        records += self.reported_records();
        self.finish_report();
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
            (start < end && !entry.state.is_reported()).then_some((start..end, entry))
        };
        self.unfinished.within(from..Offset::MAX).filter_map(cut)
    }

    /// The entry of an unfinished record, unless that is in the gap.
    pub(super) fn entry_outside_gap(&self, offset: Offset) -> Option<Entry> {
        let entry = self.unfinished.get(offset).filter(|entry| !entry.state.is_reported())?;
        (offset >= self.log_start_offset || !entry.state.awaits_delivery()).then_some(entry)
    }
}
