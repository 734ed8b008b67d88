//! The only place where this crate starts tasks, reads the wall clock and draws random numbers.
//!
//! The code that starts a task keeps its handle, or ends it through a channel or token that it
//! owns: no task outlives its owner for long.

use std::{
    collections::hash_map::RandomState,
    hash::{BuildHasher, Hasher},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tidemark_protocol::{TimestampMs, backoff::Schedule};
use tokio::task::JoinHandle;
use tracing::{Instrument, debug_span};

/// Starts a task whose log events carry `name` and `about`.
#[expect(clippy::disallowed_methods, reason = "this is the function that names tasks")]
pub(crate) fn spawn<F>(name: &'static str, about: &str, task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(task.instrument(debug_span!("task", name, about)))
}

/// Milliseconds since the Unix epoch; 0 if the clock is set to before it.
#[expect(clippy::disallowed_methods, reason = "a producer stamps records with wall time")]
pub(crate) fn now_ms() -> TimestampMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimestampMs::try_from(since_epoch.as_millis()).unwrap_or(TimestampMs::MAX)
}

/// A random number, good for spreading load, not for secrets.
pub(crate) fn random_u64() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Counts failures in a row, and draws a random pause after each.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    schedule: Schedule,
    failures: u32,
}

impl Backoff {
    pub(crate) fn new(schedule: Schedule) -> Self {
        Self { schedule, failures: 0 }
    }

    /// Counts a failure and returns the pause after it.
    pub(crate) fn after_failure(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.schedule.pause(self.failures, random_u64())
    }

    /// Starts again at the first pause.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_until_they_are_reset() {
        let first = Duration::from_millis(80);
        let mut backoff = Backoff::new(Schedule::doubling(first, first * 2));
        assert!(backoff.after_failure() <= first);
        assert!(backoff.after_failure() > first);
        backoff.reset();
        assert!(backoff.after_failure() <= first);
    }

    #[test]
    fn with_the_defaults_a_pause_is_a_small_part_of_the_time_that_has_passed() {
        let config = crate::ClientConfig::default();
        let mut passed = Duration::ZERO;
        let mut attempts = 0;
        while passed < Duration::from_secs(1) {
            attempts += 1;
            // The longest pause that may be drawn.
            let next = config.retry_schedule().step(attempts);
            let bound = passed / 4 + config.retry_backoff + Duration::from_millis(1);
            assert!(next <= bound, "{next:?} after {passed:?}");
            passed += next;
        }
        assert!((10..30).contains(&attempts), "{attempts} in the first second");
    }
}
