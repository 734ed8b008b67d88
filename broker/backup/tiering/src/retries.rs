//! Decides when each kind of a partition's backup work is tried again, and which problem is reported.
//!
//! A store may refuse only some requests, such as large uploads, deletions, or reads of archived objects.
//! Invariants:
//! - Only the success of a kind of work ends its problem and its backoff.
//! - No kind of work is attempted before its pause has passed, and its pause delays no other kind. The
//!   exception is [`Work::Manifest`], which all others depend on.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tidemark_protocol::backoff::Schedule;

/// The pause after the first failure in a row.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// A kind of work, in the order in which problems are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Loading and committing the manifest, and importing a restored partition.
    Manifest,
    Upload,
    Repair,
    Offload,
    /// Downloading an object that a consumer could not get.
    Read,
    Sweep,
    ReadBack,
}

#[derive(Debug)]
pub struct Retries {
    schedule: Schedule,
    /// Keeps partitions that fail together from retrying together.
    seed: u64,
    failing: BTreeMap<Work, Failing>,
}

#[derive(Debug)]
struct Failing {
    count: u32,
    retry_at: Instant,
    problem: String,
}

impl Retries {
    /// Pauses double up to `pause_max`, or to a second if that is longer.
    pub fn new(pause_max: Duration, seed: u64) -> Self {
        let schedule = Schedule::doubling(PAUSE_MIN, pause_max.max(PAUSE_MIN * 10));
        Self { schedule, seed, failing: BTreeMap::new() }
    }

    pub fn succeeded(&mut self, work: Work) {
        self.failing.remove(&work);
    }

    pub fn failed(&mut self, work: Work, problem: String, now: Instant) {
        let count = self.failing.get(&work).map_or(1, |it| it.count.saturating_add(1));
        let retry_at = now + self.schedule.pause(count, self.seed);
        self.failing.insert(work, Failing { count, retry_at, problem });
    }

    /// Forgets the failures of work that a partition without a backup no longer has.
    pub fn stop_copying(&mut self) {
        self.failing.retain(|work, _| matches!(work, Work::Manifest | Work::Sweep));
    }

    pub fn is_failing(&self, work: Work) -> bool {
        self.failing.contains_key(&work)
    }

    /// Whether to attempt the work. After a failure, only the pause decides, so that no problem outlasts
    /// its cause.
    pub fn is_due(&self, work: Work, is_wanted: bool, now: Instant) -> bool {
        self.failing.get(&work).map_or(is_wanted, |it| now >= it.retry_at)
    }

    /// Whether to begin a step.
    pub fn is_step_due(&self, is_wanted: bool, now: Instant) -> bool {
        let has_retry = self.failing.values().any(|it| now >= it.retry_at);
        self.is_due(Work::Manifest, is_wanted || has_retry, now)
    }

    pub fn problem(&self) -> Option<&str> {
        self.failing.values().next().map(|it| it.problem.as_str())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need some instant to count from")]
mod tests {
    use super::*;

    const PAUSE_MAX: Duration = Duration::from_secs(10);
    const OTHERS: [Work; 6] =
        [Work::Upload, Work::Repair, Work::Offload, Work::Read, Work::Sweep, Work::ReadBack];

    #[test]
    fn work_that_keeps_failing_backs_off_and_stays_reported_while_all_other_work_succeeds() {
        for broken in OTHERS {
            let (mut retries, began, mut attempts) =
                (Retries::new(PAUSE_MAX, 1), Instant::now(), 0);
            for tick in 0..6_000 {
                let now = began + Duration::from_millis(10 * tick);
                assert!(retries.is_step_due(true, now));
                retries.succeeded(Work::Manifest);
                for work in OTHERS {
                    if work != broken {
                        assert!(retries.is_due(work, true, now));
                        retries.succeeded(work);
                    } else if retries.is_due(work, true, now) {
                        attempts += 1;
                        retries.failed(work, "refused".to_owned(), now);
                    }
                }
                assert_eq!(retries.problem(), Some("refused"));
            }
            assert!((12..=15).contains(&attempts), "{attempts} attempts in a minute");
            retries.succeeded(broken);
            assert_eq!(retries.problem(), None);
        }
    }

    #[test]
    fn failed_work_is_retried_even_if_nothing_else_asks_for_it() {
        let (mut retries, now) = (Retries::new(PAUSE_MAX, 1), Instant::now());
        retries.failed(Work::Offload, "refused".to_owned(), now);
        assert!(!retries.is_step_due(false, now));
        let later = now + PAUSE_MIN;
        assert!(retries.is_step_due(false, later) && retries.is_due(Work::Offload, false, later));

        retries.failed(Work::Manifest, "down".to_owned(), later);
        assert!(!retries.is_step_due(true, later));
        assert_eq!(retries.problem(), Some("down"));
    }
}
