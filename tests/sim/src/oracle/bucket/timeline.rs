//! When the records of a partition were committed, decided, copied and deleted, in simulated time.

use tidemark_protocol::{LeaderEpoch, Offset, TimestampMs};

use crate::sim::{
    core::{MS, Micros, SECOND},
    world::EPOCH_MS,
};

/// During a longer outage of the store, a leader may record commit times less precisely.
const OUTAGE_US: Micros = 10 * SECOND;

/// The range of the brokers' clock skews, relative to simulated time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clocks {
    least_ms: i64,
    most_ms: i64,
}

impl Clocks {
    pub fn new(skews_ms: &[i64]) -> Self {
        let skews = || skews_ms.iter().copied();
        Self { least_ms: skews().min().unwrap_or(0), most_ms: skews().max().unwrap_or(0) }
    }

    /// The simulated time at which the clock that is furthest ahead shows `wall_ms`.
    pub(super) fn first_us(self, wall_ms: TimestampMs) -> Micros {
        simulated_us(wall_ms - self.most_ms)
    }

    /// The simulated time at which the clock that is furthest behind has passed `wall_ms`.
    pub(super) fn last_us(self, wall_ms: TimestampMs) -> Micros {
        simulated_us(wall_ms + 1 - self.least_ms)
    }
}

fn simulated_us(wall_ms: TimestampMs) -> Micros {
    (wall_ms - EPOCH_MS.cast_signed()).max(0).cast_unsigned() * MS
}

/// An offset that a leader had reached at some time.
#[derive(Clone, Copy, Debug)]
struct Point {
    end: Offset,
    epoch: LeaderEpoch,
    at_us: Micros,
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    commits: Vec<(Offset, Micros)>,
    deletions: Vec<(Offset, Micros)>,
    /// The leader's last stable offset after each of its steps.
    decisions: Vec<Point>,
    manifests: Vec<Point>,
}

impl Timeline {
    pub(super) fn committed(&mut self, end: Offset, at_us: Micros) {
        if end > self.commits.last().map_or(0, |last| last.0) {
            self.commits.push((end, at_us));
        }
    }

    pub(super) fn deleted(&mut self, start: Offset, at_us: Micros) {
        if start > self.deletions.last().map_or(0, |last| last.0) {
            self.deletions.push((start, at_us));
        }
    }

    pub(super) fn decided(&mut self, (end, epoch): (Offset, LeaderEpoch), at_us: Micros) {
        self.decisions.push(Point { end, epoch, at_us });
    }

    pub(super) fn copied(&mut self, (end, epoch): (Offset, LeaderEpoch), at_us: Micros) {
        self.manifests.push(Point { end, epoch, at_us });
    }

    /// When the record at this offset was committed, if it was.
    pub(super) fn committed_us(&self, offset: Offset) -> Option<Micros> {
        self.commits.get(self.commits.partition_point(|it| it.0 <= offset)).map(|it| it.1)
    }

    pub(super) fn last_commit_us(&self) -> Micros {
        self.commits.last().map_or(0, |last| last.1)
    }

    /// The highest log start that the partition may have had at a time.
    pub(super) fn start_at(&self, at_us: Micros) -> Offset {
        self.deletions.iter().rfind(|it| it.1 <= at_us).map_or(0, |it| it.0)
    }

    /// Whether the first manifest was written before the first record, by a leader that had not been
    /// replaced meanwhile. A replaced one cannot say that the log was still empty.
    pub(super) fn was_always_copied(&self) -> bool {
        let first_us = self.committed_us(0).unwrap_or(Micros::MAX);
        self.manifests.first().is_some_and(|first| {
            let mut earlier = self.decisions.iter().take_while(|it| it.at_us <= first.at_us);
            first.at_us < first_us && earlier.all(|it| it.epoch <= first.epoch)
        })
    }

    /// The end of the records that were decided at least `lag_us` before `at_us`. Records count
    /// only if their leader was able to record their time: it kept running, and uploaded them
    /// itself before `copied_us`.
    pub(super) fn dated_end(&self, (at_us, copied_us): (Micros, Micros), lag_us: Micros) -> Offset {
        let manifests =
            &self.manifests[..self.manifests.partition_point(|it| it.at_us < copied_us)];
        let is_dated = |(at, point): &(usize, &Point)| {
            let mut later =
                self.decisions[*at..].iter().take_while(|it| it.at_us <= point.at_us + lag_us / 2);
            let before = manifests.partition_point(|it| it.at_us <= point.at_us).checked_sub(1);
            let copy = before.and_then(|before| {
                let own = manifests[before..].iter().take_while(|it| it.epoch == point.epoch);
                own.into_iter().find(|it| it.end >= point.end)
            });
            later.any(|it| it.epoch == point.epoch && it.at_us > point.at_us + lag_us / 4)
                && copy.is_some_and(|copy| copy.at_us <= point.at_us + OUTAGE_US)
        };
        let count = self.decisions.partition_point(|it| it.at_us + lag_us <= at_us);
        self.decisions[..count].iter().enumerate().rfind(is_dated).map_or(0, |(_, it)| it.end)
    }
}
