//! Decides which waiting fsyncs of segments begin.
//!
//! # Invariants
//!
//! - Every flush that is not withdrawn is handed out once.
//! - Flushes outside the commit never occupy all threads, and background flushes never occupy all
//!   the threads that are allowed outside the commit.

use std::collections::VecDeque;

/// Linux merges the cache flushes of concurrent fsyncs.
pub(super) const THREADS: usize = 16;
/// How many threads run flushes that are no part of a commit.
const OUTSIDE_THREADS_MAX: usize = 12;
/// How many threads run background flushes. Commits queue behind these flushes in the device, so
/// only a backlog, which shows that each single fsync is slow, adds threads.
const BACKGROUND_THREADS_MIN: usize = 2;
const BACKGROUND_THREADS_MAX: usize = 8;
const BACKLOG_PER_THREAD: usize = 8;

/// Who waits for a flush, which decides when it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushKind {
    /// No request waits for the flush.
    Background,
    /// Only the requests of the flushed log wait for the flush.
    Urgent,
    /// All requests of a [large commit](crate::committer) wait for the flush.
    Commit,
}

/// A flush for a thread, which must call [`Schedule::end`] afterwards.
#[derive(Debug)]
pub struct Work<T> {
    pub kind: FlushKind,
    pub flush: T,
}

/// The waiting flushes.
#[derive(Debug)]
pub(super) struct Schedule<T> {
    commit: VecDeque<T>,
    urgent: VecDeque<T>,
    background: VecDeque<T>,
    urgent_running: usize,
    background_running: usize,
}

impl<T> Default for Schedule<T> {
    fn default() -> Self {
        let (commit, urgent, background) = Default::default();
        Self { commit, urgent, background, urgent_running: 0, background_running: 0 }
    }
}

impl<T> Schedule<T> {
    pub(super) fn submit(&mut self, kind: FlushKind, flush: T) {
        match kind {
            FlushKind::Background => self.background.push_back(flush),
            FlushKind::Urgent => self.urgent.push_back(flush),
            FlushKind::Commit => self.commit.push_back(flush),
        }
    }

    /// Takes back a waiting background flush.
    pub(super) fn withdraw(&mut self, is_it: impl Fn(&T) -> bool) -> Option<T> {
        self.background.remove(self.background.iter().position(is_it)?)
    }

    pub(super) fn begin(&mut self) -> Option<Work<T>> {
        if let Some(flush) = self.commit.pop_front() {
            return Some(Work { kind: FlushKind::Commit, flush });
        }
        if self.urgent_running + self.background_running == OUTSIDE_THREADS_MAX {
            return None;
        }
        if let Some(flush) = self.urgent.pop_front() {
            self.urgent_running += 1;
            return Some(Work { kind: FlushKind::Urgent, flush });
        }
        let threads = BACKGROUND_THREADS_MIN + self.background.len() / BACKLOG_PER_THREAD;
        if self.background_running >= threads.min(BACKGROUND_THREADS_MAX) {
            return None;
        }
        let flush = self.background.pop_front()?;
        self.background_running += 1;
        Some(Work { kind: FlushKind::Background, flush })
    }

    pub(super) fn end(&mut self, kind: FlushKind) {
        match kind {
            FlushKind::Background => self.background_running -= 1,
            FlushKind::Urgent => self.urgent_running -= 1,
            FlushKind::Commit => {}
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commit.is_empty() && self.urgent.is_empty() && self.background.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::{FlushKind::*, *};

    /// The flushes that can begin.
    fn begun(schedule: &mut Schedule<usize>) -> Vec<usize> {
        std::iter::from_fn(|| schedule.begin()).map(|work| work.flush).collect()
    }

    #[test]
    fn a_backlog_gets_more_threads_but_not_all() {
        for (backlog, threads) in [(1, 1), (9, 2), (40, 6), (1_000, THREADS / 2)] {
            let mut schedule = Schedule::default();
            (0..backlog).for_each(|_| schedule.submit(Background, 0));
            assert_eq!(begun(&mut schedule).len(), threads);
            schedule.submit(Urgent, 1);
            assert_eq!(begun(&mut schedule), [1]);
        }
    }

    #[test]
    fn the_first_flushes_of_many_logs_leave_threads_to_the_commit() {
        let mut schedule = Schedule::default();
        (0..1_000).for_each(|log| schedule.submit(Urgent, log));
        let running = begun(&mut schedule).len();
        assert!(running < THREADS, "{running}");
        schedule.submit(Commit, 1_000);
        assert_eq!(begun(&mut schedule), [1_000]);
        schedule.end(Urgent);
        assert_eq!(begun(&mut schedule), [running]);
    }
}
