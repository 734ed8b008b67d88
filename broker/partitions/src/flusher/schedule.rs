//! Decides which waiting flushes begin, and when.
//!
//! The flushes of busy logs run in *groups*, one after another, like the journal's frames: whatever
//! arrives during one group forms the next. Flushes that each began as soon as they could would be
//! smaller, and a request for several logs would still wait for the slowest.
//!
//! # Invariants
//!
//! - Every flush that is not withdrawn is handed out once.
//! - A flush that a request waits for is held for at most the running group and [`PAUSE_MAX`].
//! - Background flushes never occupy all threads.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::bypass::Sample;

pub(super) const THREADS: usize = 16;
/// How many threads run background flushes. Commits queue behind those in the device, so only a backlog,
/// which shows that each single fsync is slow, adds threads.
const BACKGROUND_THREADS_MIN: usize = 2;
const BACKGROUND_THREADS_MAX: usize = 8;
const BACKLOG_PER_THREAD: usize = 8;
/// How many threads share a group. Linux merges the cache flushes of concurrent fsyncs.
const GROUP_THREADS_MAX: usize = 12;
/// Flushes of this size gain nothing by waiting for a group.
const LARGE_FLUSH_BYTES: u64 = 128 << 10;
/// A group of so many flushes does not wait for its turn.
const GROUP_FLUSHES_MAX: usize = 64;
/// The longest pause between two groups, in which a producer nearby can send its next requests.
const PAUSE_MAX: Duration = Duration::from_micros(1_200);

/// Who waits for a flush, which decides when it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushKind {
    /// No request does.
    Background,
    /// A request does.
    Urgent,
    /// A request does, and the log is [busy](crate::bypass).
    Grouped,
}

/// What the schedule needs to know of a flush.
pub(super) trait Scheduled {
    fn bytes(&self) -> u64;

    fn appends(&self) -> u64;

    /// Whether its duration says what further flushes of its log will take.
    fn is_typical(&self) -> bool;
}

/// Flushes for one thread, which must call [`Schedule::end`] afterwards.
#[derive(Debug)]
pub struct Work<T> {
    pub kind: FlushKind,
    pub flushes: Vec<T>,
}

/// The waiting flushes.
#[derive(Debug)]
pub(super) struct Schedule<T> {
    awaited: VecDeque<Work<T>>,
    background: VecDeque<T>,
    background_running: usize,
    next_group: Vec<T>,
    turn: Turn,
}

#[derive(Clone, Copy, Debug)]
enum Turn {
    Idle,
    Running {
        began: Instant,
        appends: u64,
        threads: usize,
        /// `None` unless all its flushes are typical.
        bytes: Option<u64>,
    },
    /// A producer with a limited number of requests in flight replaces those that were just
    /// acknowledged. Without this pause they would miss the next group, and each fsync would cover only
    /// half of its requests.
    Paused {
        until: Instant,
        expected_appends: u64,
    },
}

impl<T> Default for Schedule<T> {
    fn default() -> Self {
        let (awaited, background, next_group) = Default::default();
        Self { awaited, background, background_running: 0, next_group, turn: Turn::Idle }
    }
}

impl<T: Scheduled> Schedule<T> {
    /// Returns whether a thread has to call [`Self::begin`].
    pub(super) fn submit(&mut self, kind: FlushKind, flush: T) -> bool {
        match kind {
            FlushKind::Background => self.background.push_back(flush),
            FlushKind::Grouped if flush.bytes() < LARGE_FLUSH_BYTES => {
                self.next_group.push(flush);
                if self.next_group.len() < GROUP_FLUSHES_MAX {
                    return self.is_group_due();
                }
                self.share_group(FlushKind::Urgent);
            }
            FlushKind::Grouped | FlushKind::Urgent => {
                self.awaited.push_back(Work { kind: FlushKind::Urgent, flushes: vec![flush] });
            }
        }
        true
    }

    /// Takes back a waiting flush that a newer one is to replace. An urgent one keeps its place.
    pub(super) fn withdraw(&mut self, kind: FlushKind, is_it: impl Fn(&T) -> bool) -> Option<T> {
        match kind {
            FlushKind::Background => {
                self.background.remove(self.background.iter().position(is_it)?)
            }
            FlushKind::Urgent => None,
            FlushKind::Grouped => {
                Some(self.next_group.swap_remove(self.next_group.iter().position(is_it)?))
            }
        }
    }

    pub(super) fn begin(&mut self, now: Instant) -> Option<Work<T>> {
        if self.paused_until().is_some_and(|until| now >= until) {
            self.turn = Turn::Idle;
        }
        if self.is_group_due() {
            let appends = self.sum(T::appends);
            let bytes = self.next_group.iter().all(T::is_typical).then(|| self.sum(T::bytes));
            let threads = self.share_group(FlushKind::Grouped);
            self.turn = Turn::Running { began: now, appends, threads, bytes };
        }
        self.awaited.pop_front().or_else(|| {
            let flush = self.may_begin_background().then(|| self.background.pop_front())??;
            self.background_running += 1;
            Some(Work { kind: FlushKind::Background, flushes: vec![flush] })
        })
    }

    /// If this ends a typical group, it returns its size and duration.
    pub(super) fn end(&mut self, kind: FlushKind, now: Instant) -> Option<Sample> {
        match (kind, &mut self.turn) {
            (FlushKind::Background, _) => self.background_running -= 1,
            (FlushKind::Urgent, _) => {}
            (FlushKind::Grouped, Turn::Running { threads: threads @ 2.., .. }) => *threads -= 1,
            (FlushKind::Grouped, &mut Turn::Running { began, appends, bytes, .. }) => {
                // On a quick device, a longer pause would cost more than the fsyncs that it saves.
                let took = now.duration_since(began);
                let until = now + (took * 2).min(PAUSE_MAX);
                self.turn =
                    Turn::Paused { until, expected_appends: appends + self.sum(T::appends) };
                return bytes.map(|bytes| Sample { took, bytes });
            }
            (FlushKind::Grouped, turn) => panic!("no group runs: {turn:?}"),
        }
        None
    }

    /// When [`Self::begin`] has to be called, although nothing was submitted.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        if let Turn::Paused { until, .. } = self.turn { Some(until) } else { None }
    }

    /// Whether a thread that has begun its work must wake another, for more work or for the end of the pause.
    pub(super) fn needs_thread(&self) -> bool {
        !self.awaited.is_empty() || self.may_begin_background() || self.paused_until().is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.awaited.is_empty() && self.background.is_empty() && self.next_group.is_empty()
    }

    fn may_begin_background(&self) -> bool {
        let threads = BACKGROUND_THREADS_MIN + self.background.len() / BACKLOG_PER_THREAD;
        !self.background.is_empty() && self.background_running < threads.min(BACKGROUND_THREADS_MAX)
    }

    fn is_group_due(&self) -> bool {
        !self.next_group.is_empty()
            && match self.turn {
                Turn::Idle => true,
                Turn::Running { .. } => false,
                Turn::Paused { expected_appends, .. } => self.sum(T::appends) >= expected_appends,
            }
    }

    fn sum(&self, amount: fn(&T) -> u64) -> u64 {
        self.next_group.iter().map(amount).sum()
    }

    /// Divides the next group among threads, and returns their number.
    fn share_group(&mut self, kind: FlushKind) -> usize {
        let threads = self.next_group.len().min(GROUP_THREADS_MAX);
        for left in (1..=threads).rev() {
            let rest = self.next_group.len() - self.next_group.len() / left;
            self.awaited.push_back(Work { kind, flushes: self.next_group.split_off(rest) });
        }
        threads
    }
}

#[cfg(test)]
mod tests {
    use super::{FlushKind::*, *};

    const BATCH: u64 = 1;
    const LARGE: u64 = LARGE_FLUSH_BYTES >> 10;

    /// A flush is its number of appends of 1 KiB, and an empty one is not typical.
    impl Scheduled for u64 {
        fn bytes(&self) -> u64 {
            *self << 10
        }

        fn appends(&self) -> u64 {
            *self
        }

        fn is_typical(&self) -> bool {
            *self > 0
        }
    }

    /// The flushes of each thread that can begin.
    fn begun(schedule: &mut Schedule<u64>, now: Instant) -> Vec<Vec<u64>> {
        std::iter::from_fn(|| schedule.begin(now)).map(|work| work.flushes).collect()
    }

    #[test]
    fn what_arrives_during_a_group_and_the_pause_after_it_forms_the_next() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        assert!(schedule.submit(Grouped, 1) && schedule.submit(Grouped, 2));
        assert_eq!(begun(&mut schedule, now), [[2], [1]]);
        assert!(!schedule.submit(Grouped, 4));
        assert_eq!(schedule.withdraw(Grouped, |flush| *flush == 1), None);
        let later = now + PAUSE_MAX;
        assert_eq!(schedule.end(Grouped, later), None);
        assert!(begun(&mut schedule, later).is_empty());
        assert_eq!(schedule.end(Grouped, later), Some(Sample { took: PAUSE_MAX, bytes: 3 << 10 }));
        assert!(begun(&mut schedule, later).is_empty() && schedule.needs_thread());
        assert_eq!(schedule.withdraw(Grouped, |flush| *flush == 4), Some(4));
        assert!(!schedule.submit(Grouped, 6) && schedule.submit(Grouped, 1));
        assert_eq!(begun(&mut schedule, later), [[1], [6]]);
    }

    #[test]
    fn a_pause_ends_in_time() {
        let (mut schedule, mut now) = (Schedule::default(), Instant::now());
        schedule.submit(Grouped, 9 * BATCH);
        assert_eq!(begun(&mut schedule, now).len(), 1);
        for (took, flush, pause) in [
            (PAUSE_MAX, 9 * BATCH, Duration::ZERO),
            (PAUSE_MAX * 9, 2 * BATCH, PAUSE_MAX),
            (PAUSE_MAX / 4, 0, PAUSE_MAX / 2),
        ] {
            now += took;
            assert_eq!(schedule.end(Grouped, now).map(|group| group.took), Some(took));
            schedule.submit(Grouped, flush);
            if let Some(earlier) = pause.checked_sub(Duration::from_micros(1)) {
                assert!(begun(&mut schedule, now + earlier).is_empty());
            }
            now += pause;
            assert_eq!(begun(&mut schedule, now), [[flush]]);
        }
        assert_eq!(schedule.end(Grouped, now), None);
    }

    #[test]
    fn a_large_flush_or_a_full_group_does_not_wait_for_the_running_one() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        schedule.submit(Grouped, BATCH);
        assert_eq!(begun(&mut schedule, now), [[BATCH]]);
        assert!(schedule.submit(Grouped, LARGE));
        assert_eq!(begun(&mut schedule, now), [[LARGE]]);
        let flushes: Vec<_> = (1..=GROUP_FLUSHES_MAX as u64).collect();
        let due = flushes.iter().position(|flush| schedule.submit(Grouped, *flush));
        assert_eq!(due, Some(GROUP_FLUSHES_MAX - 1));
        let mut threads = begun(&mut schedule, now);
        threads.reverse();
        assert_eq!((threads.len(), threads.concat()), (GROUP_THREADS_MAX, flushes));
    }

    #[test]
    fn a_backlog_gets_more_threads_but_not_all() {
        for (backlog, threads) in [(1, 1), (9, 2), (40, 6), (1_000, THREADS / 2)] {
            let (mut schedule, now) = (Schedule::default(), Instant::now());
            (0..backlog).for_each(|_| _ = schedule.submit(Background, BATCH));
            assert_eq!(begun(&mut schedule, now).len(), threads);
            schedule.submit(Urgent, 1);
            assert_eq!(begun(&mut schedule, now), [[1]]);
        }
    }
}
