//! When records were committed, by their leader's clock. Producers can date records freely, so a
//! restore by time relies on these marks instead.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, TimestampMs};

use crate::Entry;

/// Covers the offsets from the end of the mark before it, or from the base of its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Mark {
    /// None of its records was committed before this time. 0 if that is unknown.
    pub since_ms: TimestampMs,
    /// All of them were committed, and in no open transaction, at this time.
    pub until_ms: TimestampMs,
    pub end: Offset,
}

type Stored = (TimestampMs, TimestampMs, Offset);

impl Mark {
    pub fn new(since_ms: TimestampMs, until_ms: TimestampMs, end: Offset) -> Self {
        Self { since_ms, until_ms, end }
    }
}

impl From<Stored> for Mark {
    fn from((since_ms, until_ms, end): Stored) -> Self {
        Self { since_ms, until_ms, end }
    }
}

impl From<Mark> for Stored {
    fn from(mark: Mark) -> Self {
        (mark.since_ms, mark.until_ms, mark.end)
    }
}

impl Entry {
    /// Keeps those of these ascending marks that cover its offsets, or none if they end too early.
    pub fn set_marks(&mut self, marks: &[Mark]) {
        let from = marks.partition_point(|mark| mark.end <= self.base);
        let last = marks.partition_point(|mark| mark.end < self.end);
        self.marks = marks.get(from..=last).unwrap_or_default().to_vec();
        if let Some(last) = self.marks.last_mut() {
            last.end = self.end;
        }
    }

    /// Joins neighbouring marks from before `before_ms` into ones that span at most `span_ms`.
    pub fn join_marks(&mut self, before_ms: TimestampMs, span_ms: i64) {
        self.marks.dedup_by(|later, earlier| {
            let joins = 0 < earlier.since_ms
                && (earlier.since_ms..=earlier.since_ms.saturating_add(span_ms))
                    .contains(&later.since_ms)
                && later.until_ms <= before_ms.min(earlier.since_ms.saturating_add(span_ms));
            if joins {
                (earlier.until_ms, earlier.end) = (earlier.until_ms.max(later.until_ms), later.end);
            }
            joins
        });
    }

    /// Whether its marks ascend from its base to its end, if it has any.
    pub(crate) fn has_valid_marks(&self) -> bool {
        let ends = self.marks.iter().map(|mark| mark.end);
        [self.base].into_iter().chain(ends).is_sorted_by(|one, next| one < next)
            && self.marks.last().is_none_or(|last| last.end == self.end)
    }
}

/// One mark for all of these consecutive entries, unless one of them has none.
pub(crate) fn spanning(entries: &[Entry]) -> Option<Mark> {
    if entries.iter().any(|entry| entry.marks.is_empty()) {
        return None;
    }
    let marks = || entries.iter().flat_map(|entry| &entry.marks);
    let since_ms = marks().map(|mark| mark.since_ms).min()?;
    Some(Mark::new(since_ms, marks().map(|mark| mark.until_ms).max()?, entries.last()?.end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_marks_with_known_times_are_joined() {
        let marks = [(0, 10, 1), (10, 20, 2), (20, 30, 3), (30, 40, 4), (40, 50, 5), (50, 60, 6)];
        let mut entry = Entry { marks: marks.map(Mark::from).to_vec(), ..Entry::default() };
        entry.join_marks(55, 25);
        let joined = [(0, 10, 1), (10, 30, 3), (30, 50, 5), (50, 60, 6)];
        assert_eq!(entry.marks, joined.map(Mark::from));
    }
}
