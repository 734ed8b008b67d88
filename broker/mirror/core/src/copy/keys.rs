//! The pending checks of a compacted copy's keys, and how the findings of a copy reach the metadata.
//!
//! A check is due up to an end that the source had, and not only to the end of the gap. Later gaps
//! below that end then need no further change of the metadata.

use std::ops::Range;

use tidemark_protocol::{
    Offset,
    findings::{Findings, Report},
};

use super::{Audit, PartitionCopy};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyChecks {
    /// See [`Findings`].
    pub(super) unchecked_to: Option<Offset>,
    pub(super) suspect_to: Option<Offset>,
    /// Whether an end of the source has been committed here since the last gap that is unchecked.
    pub(super) has_caught_up: bool,
    /// The source's end after the last interruption.
    unseen_to: Offset,
    /// The end of the last audit.
    checked_to: Offset,
}

impl KeyChecks {
    pub(super) fn interrupted(&mut self, source_end: Offset) {
        self.unseen_to = self.unseen_to.max(source_end);
    }

    /// The source has compacted these offsets.
    pub(super) fn passed_gap(&mut self, offsets: Range<Offset>) {
        if offsets.start < self.unseen_to {
            self.suspect_to = self.suspect_to.max(Some(offsets.end.max(self.unseen_to)));
        }
    }

    /// It may have removed a tombstone below `end`.
    pub(super) fn passed_stale_gap(&mut self, end: Offset, source_end: Offset) {
        self.has_caught_up = false;
        if self.unchecked_to < Some(end) {
            self.unchecked_to = Some(end.max(source_end));
        }
    }

    pub(super) fn audit(&self, high_watermark: Offset) -> Option<Audit> {
        match self.unchecked_to {
            Some(to) => (self.has_caught_up && to <= high_watermark).then_some(Audit::DeletedKeys),
            None => (self.suspect_to?.max(self.unseen_to) <= high_watermark)
                .then_some(Audit::PurgedKeys),
        }
    }
}

impl PartitionCopy {
    /// An audit of the keys has found no deleted one below this offset.
    pub fn keys_checked(&mut self, end: Offset) {
        let keys = &mut self.keys;
        keys.checked_to = keys.checked_to.max(end);
        keys.unchecked_to = keys.unchecked_to.filter(|to| *to > end);
        keys.suspect_to = keys.suspect_to.filter(|to| *to > end);
    }

    pub fn findings(&self) -> Findings {
        let KeyChecks { unchecked_to, suspect_to, .. } = self.keys;
        Findings {
            missed: self.missed,
            unverified_at: self.unverified_at,
            unchecked_to,
            suspect_to,
        }
    }

    /// Takes over the checks that are pending in the metadata. Returns a report if the metadata lacks
    /// something. The caller appends nothing before that is stored, or a crash could hide a finding.
    pub fn reconcile(&mut self, stored: Findings) -> Option<Report> {
        // The metadata has one range, so a new gap extends the one that is not accepted yet.
        if let Some(((from, _), (earlier, _))) = self.missed.as_mut().zip(stored.missed) {
            *from = earlier.min(*from);
        }
        let report = Report { found: self.findings(), checked_to: self.keys.checked_to };
        let after = stored.after(report);
        self.keys.unchecked_to = self.keys.unchecked_to.max(after.unchecked_to);
        self.keys.suspect_to = self.keys.suspect_to.max(after.suspect_to);
        let is_cleared = stored.has_unchecked_keys() && !after.has_unchecked_keys();
        assert!(
            !is_cleared || stored.unchecked_to.max(stored.suspect_to) <= Some(report.checked_to),
            "invariant 4"
        );
        // What the metadata has is forgotten here, so that it stays accepted once an operator says so.
        self.missed = self.missed.filter(|_| after.missed != stored.missed);
        self.unverified_at =
            self.unverified_at.filter(|_| after.unverified_at != stored.unverified_at);
        (after != stored).then_some(report)
    }
}
