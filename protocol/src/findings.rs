//! What the copy of a mirrored partition has found, as the metadata stores it.
//!
//! A report only raises offsets, and clears only the checks that end below what was checked. Reports of
//! one leader can therefore be repeated or reordered without hiding a finding.

use serde::{Deserialize, Serialize};

use crate::Offset;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The start and the end of the last offsets that the source deleted before they were copied.
    pub missed: Option<(Offset, Offset)>,
    /// The last offset at which the copy could not be compared with the source.
    pub unverified_at: Option<Offset>,
    /// Gaps below this offset may hide tombstones, so the keys have to be checked.
    pub unchecked_to: Option<Offset>,
    /// Likewise, but only if the source kept tombstones for less long during an interruption.
    pub suspect_to: Option<Offset>,
}

/// What a leader tells the controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub found: Findings,
    /// The leader has found no deleted key below this offset.
    pub checked_to: Offset,
}

impl Findings {
    #[must_use]
    pub fn after(self, Report { found, checked_to }: Report) -> Self {
        let is_pending = |to: &Offset| *to > checked_to;
        Self {
            missed: self.missed.max(found.missed),
            unverified_at: self.unverified_at.max(found.unverified_at),
            unchecked_to: self.unchecked_to.max(found.unchecked_to).filter(is_pending),
            suspect_to: self.suspect_to.max(found.suspect_to).filter(is_pending),
        }
    }

    /// What remains once an operator has accepted them. A check of keys ends by itself.
    #[must_use]
    pub fn accepted(self) -> Self {
        Self { missed: None, unverified_at: None, ..self }
    }

    pub fn has_unchecked_keys(&self) -> bool {
        self.unchecked_to.or(self.suspect_to).is_some()
    }
}
