//! When to attempt a consistent cut, which pauses all writes for a round trip between the brokers.
//!
//! Invariants:
//!
//! 1. A pause has a limit of at most [`PAUSE_MAX`].
//! 2. Unless an operator waits for a cut, pauses take at most a hundredth of the time.
//! 3. An operator who waits causes at most three attempts ahead of the schedule.

use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(100);
pub const PAUSE_MAX: Duration = Duration::from_secs(1);
const TIME_PER_PAUSE: u32 = 100;
const AWAITED_ATTEMPTS: u32 = 3;

/// The limit of a pause among brokers that have just responded within `round_trip`. `None`: they are too slow.
pub fn pause_limit(round_trip: Duration) -> Option<Duration> {
    (round_trip * 2 <= PAUSE_MAX).then(|| (round_trip * 4).clamp(PAUSE_MIN, PAUSE_MAX))
}

/// An attempt that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    pub began: Instant,
    pub paused: Duration,
    pub has_succeeded: bool,
    /// Whether an operator was waiting for it.
    pub is_awaited: bool,
}

#[derive(Debug)]
pub struct Schedule {
    interval: Duration,
    /// The first wait after a pause that was in vain. It doubles up to the interval.
    first_wait: Duration,
    wait: Duration,
    due_at: Option<Instant>,
    awaited_failures: u32,
}

impl Schedule {
    pub fn new(interval: Duration, first_wait: Duration) -> Self {
        Self { interval, first_wait, wait: first_wait, due_at: None, awaited_failures: 0 }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.due_at.is_none_or(|due_at| now >= due_at)
    }

    /// Returns whether an operator's request needs no further attempt ahead of the schedule.
    pub fn end(&mut self, Attempt { began, paused, has_succeeded, is_awaited }: Attempt) -> bool {
        assert!(paused <= PAUSE_MAX, "writes were paused for {paused:?}");
        let wait = if has_succeeded {
            self.wait = self.first_wait;
            self.interval
        } else if paused.is_zero() {
            Duration::ZERO
        } else {
            let next = (self.wait * 2).min(self.interval);
            std::mem::replace(&mut self.wait, next)
        };
        self.due_at = Some(began + wait.max(paused * TIME_PER_PAUSE));
        self.awaited_failures = if is_awaited { self.awaited_failures + 1 } else { 0 };
        let is_over = has_succeeded || self.awaited_failures == AWAITED_ATTEMPTS;
        if is_over {
            self.awaited_failures = 0;
        }
        is_over
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need some instant to count from")]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The seconds at which attempts begin, if each one pauses and ends like this.
    fn starts(paused: Duration, has_succeeded: bool) -> Vec<u32> {
        let (mut schedule, start) = (Schedule::new(SECOND * 60, SECOND * 10), Instant::now());
        let attempts = (0..200).filter(|second| {
            let began = start + SECOND * *second;
            let is_due = schedule.is_due(began);
            if is_due {
                schedule.end(Attempt { began, paused, has_succeeded, is_awaited: false });
            }
            is_due
        });
        attempts.collect()
    }

    #[test]
    fn pauses_are_rare_also_if_they_are_long_or_in_vain() {
        assert_eq!(starts(SECOND / 1000, true), [0, 60, 120, 180]);
        assert_eq!(starts(SECOND / 1000, false), [0, 10, 30, 70, 130, 190]);
        assert_eq!(starts(SECOND, true), [0, 100]);
        assert_eq!(starts(SECOND, false), [0, 100]);
        assert_eq!(starts(Duration::ZERO, false).len(), 200);
        assert_eq!([0, 1].map(|it| pause_limit(SECOND * it)), [Some(PAUSE_MIN), None]);
    }

    #[test]
    fn an_operator_causes_attempts_until_a_success_or_three_failures() {
        let (mut schedule, began) = (Schedule::new(SECOND, SECOND), Instant::now());
        let ends = [false, false, false, false, true, false].map(|has_succeeded| {
            schedule.end(Attempt { began, paused: SECOND, has_succeeded, is_awaited: true })
        });
        assert_eq!(ends, [false, false, true, false, true, false]);
    }
}
