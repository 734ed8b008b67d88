//! Decides up to which moment a cut covers the commits and trims of a cluster.
//!
//! The cut's own time does not tell: a restore compares it with the dates of those events, and a leader
//! whose clock is or was ahead has dated them too late. So each round of the controller notes the latest
//! date in the cluster, and is covered once the cut has reached that date.
//!
//! Invariants:
//! - A round is reported as covered only if the cut is not earlier than the date of any event before it.
//! - Rounds are covered in order, and at most `UNCOVERED_MAX` of them are kept.

use std::{collections::VecDeque, time::Instant};

use tidemark_protocol::TimestampMs;

/// Beyond this many, a round replaces the last one, which is then reported later than it could be.
const UNCOVERED_MAX: usize = 256;

/// A round in which the leaders of all partitions have responded.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    pub began: Instant,
    /// The latest date of any event that still matters to a restore.
    pub changed_ms: TimestampMs,
}

#[derive(Debug, Default)]
pub struct Rounds {
    uncovered: VecDeque<Round>,
}

impl Rounds {
    /// Notes a round and the cut after it. Returns when the latest round began that this cut newly covers.
    pub fn note(&mut self, round: Round, cut_ms: TimestampMs) -> Option<Instant> {
        let is_in_order = self.uncovered.back().is_none_or(|last| last.began <= round.began);
        assert!(is_in_order, "rounds are out of order: {round:?}");
        self.uncovered.truncate(UNCOVERED_MAX - 1);
        self.uncovered.push_back(round);
        // A date that is no longer reported was that of a deleted topic.
        let is_covered = |it: &&Round| it.changed_ms.min(round.changed_ms) <= cut_ms;
        let count = self.uncovered.iter().take_while(is_covered).count();
        self.uncovered.drain(..count).next_back().map(|it| it.began)
    }

    /// The cut lacks an event from before this moment.
    pub fn first_uncovered(&self) -> Option<Instant> {
        self.uncovered.front().map(|it| it.began)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The second of the covered round after each of these, which are a second apart.
    #[expect(clippy::disallowed_methods, reason = "only differences between instants are used")]
    fn covered(dates_and_cuts: impl IntoIterator<Item = (i64, i64)>) -> Vec<Option<u64>> {
        let (start, mut rounds) = (Instant::now(), Rounds::default());
        let note = |((changed_ms, cut_ms), second)| {
            let began = start + Duration::from_secs(second);
            let at = rounds.note(Round { began, changed_ms }, cut_ms);
            assert!(rounds.uncovered.len() <= UNCOVERED_MAX);
            at.map(|at| at.duration_since(start).as_secs())
        };
        dates_and_cuts.into_iter().zip(0..).map(note).collect()
    }

    #[test]
    fn a_round_waits_for_its_own_date_and_not_for_later_ones() {
        let found = covered([(0, 0), (30, 10), (30, 29), (40, 30), (50, 45), (50, 50)]);
        assert_eq!(found, [Some(0), None, None, Some(2), Some(3), Some(5)]);
    }

    #[test]
    fn a_date_that_has_gone_holds_nothing_back() {
        assert_eq!(covered([(9_000, 10), (5, 20)]), [None, Some(1)]);
    }

    #[test]
    fn a_long_wait_covers_no_round_too_early() {
        for (at, second) in covered((0..2_000).map(|it| (it + 500, it))).into_iter().zip(0..) {
            assert!(at.is_none_or(|at| at + 500 <= second), "{at:?} at {second}");
            assert!(second != 500 || at == Some(0));
        }
    }
}
