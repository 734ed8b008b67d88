//! Tracks which bytes of an open segment may be served from the page cache without verification.
//!
//! These are the bytes that this process recently wrote or verified. The kernel reports whether a
//! page is resident now, but not whether it was evicted and read back from disk in the meantime. A
//! range is therefore dropped before this process may cause such a read. It also expires, because
//! other processes cause such reads too. See `docs/design/corruption.md`.

use std::{
    ops::Range,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// How long a range counts as verified.
const LIFETIME_MS: u64 = 30_000;
/// Most separate ranges that are remembered. The writer and each consumer work in order, so each of
/// them adds one range for each step of the clock.
const RANGES_MAX: usize = 32;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    /// The most recently extended one is last. They may overlap.
    ranges: Mutex<Vec<Dated>>,
}

#[derive(Debug)]
struct Dated {
    range: Range<u64>,
    expires_ms: u64,
}

impl Checked {
    /// The first run of verified bytes at or after `position`.
    pub(crate) fn first_from(&self, position: u64, now_ms: u64) -> Option<Range<u64>> {
        let ranges = self.lock();
        let valid = || ranges.iter().filter(|it| now_ms < it.expires_ms).map(|it| &it.range);
        let ahead = valid().filter(|range| range.end > position);
        let start = ahead.map(|range| range.start.max(position)).min()?;
        let mut end = start;
        // The ranges of one writer or reader are in order, so one pass joins them all.
        loop {
            let extend =
                |end, range: &Range<u64>| if range.contains(&end) { range.end } else { end };
            let further = valid().fold(end, extend);
            if further == end {
                return Some(start..end);
            }
            end = further;
        }
    }

    /// Whether all bytes of the range are verified.
    pub(crate) fn covers(&self, range: &Range<u64>, now_ms: u64) -> bool {
        let run = self.first_from(range.start, now_ms);
        run.is_some_and(|run| run.start == range.start && run.end >= range.end)
    }

    /// Remembers a range that was just written or verified.
    pub(crate) fn add(&self, mut new: Range<u64>, now_ms: u64) {
        let expires_ms = now_ms.saturating_add(LIFETIME_MS);
        let mut ranges = self.lock();
        ranges.retain(|Dated { range, expires_ms: other_ms }| {
            let joins = *other_ms == expires_ms && range.start <= new.end && new.start <= range.end;
            if joins {
                new = range.start.min(new.start)..range.end.max(new.end);
            }
            !joins && now_ms < *other_ms
        });
        if ranges.len() == RANGES_MAX {
            ranges.remove(0);
        }
        ranges.push(Dated { range: new, expires_ms });
    }

    /// Forgets a range, and the beginning of each remembered range that overlaps it: older pages
    /// are evicted first.
    pub(crate) fn forget(&self, gone: Range<u64>) {
        self.lock().retain_mut(|Dated { range, .. }| {
            if range.start < gone.end && gone.start < range.end {
                range.start = gone.end;
            }
            !range.is_empty()
        });
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Dated>> {
        // Each change is complete before anything can panic.
        self.ranges.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_are_one_run_until_they_expire() {
        let checked = Checked::default();
        checked.add(20..30, 0);
        checked.add(0..10, 5);
        assert_eq!(checked.first_from(5, 5), Some(5..10));
        assert_eq!(checked.first_from(10, 5), Some(20..30));
        assert!(!checked.covers(&(5..25), 5) && !checked.covers(&(15..25), 5));
        checked.add(10..20, 5);
        assert_eq!(checked.first_from(0, 5), Some(0..30));
        assert!(checked.covers(&(5..30), 5));
        assert_eq!(checked.first_from(0, LIFETIME_MS), Some(0..20));
        assert_eq!(checked.first_from(0, LIFETIME_MS + 5), None);
    }

    #[test]
    fn what_follows_a_forgotten_range_is_kept() {
        let checked = Checked::default();
        checked.add(0..10, 0);
        checked.add(20..50, 0);
        checked.forget(30..40);
        assert_eq!(checked.first_from(0, 0), Some(0..10));
        assert_eq!(checked.first_from(10, 0), Some(40..50));
        checked.forget(0..u64::MAX);
        assert_eq!(checked.first_from(0, 0), None);
    }

    #[test]
    fn the_oldest_range_makes_room() {
        let checked = Checked::default();
        for start in 0..=RANGES_MAX as u64 {
            checked.add(start * 10..start * 10 + 1, 0);
        }
        assert_eq!(checked.first_from(0, 0), Some(10..11));
    }
}
