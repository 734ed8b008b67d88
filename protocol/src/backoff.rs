//! Exponential backoff with jitter. A pause depends only on its arguments, so state machines and
//! simulated tasks can use it.

use std::time::Duration;

use crate::random::{Random, mix};

/// Bounds the work for a step that never grows, such as zero.
const GROWTHS_MAX: u32 = 200;

/// How the pauses between attempts grow, from the first to the longest.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    first: Duration,
    longest: Duration,
    /// Each failure lengthens the step by itself divided by this.
    growth_divisor: u32,
    /// The jitter is at most the step divided by this.
    jitter_divisor: u32,
}

impl Schedule {
    /// Steps that double, with a jitter of up to a fifth.
    pub const fn doubling(first: Duration, longest: Duration) -> Self {
        Self { first, longest, growth_divisor: 1, jitter_divisor: 5 }
    }

    /// Steps that grow by a quarter, with a jitter of up to a half. A pause is then at most about a
    /// quarter of the time since the first failure: a client finds a new leader soon after its
    /// election, however long that took.
    pub const fn gradual(first: Duration, longest: Duration) -> Self {
        Self { first, longest, growth_divisor: 4, jitter_divisor: 2 }
    }

    /// The pause after so many failures in a row, shortened by jitter. Callers that may fail
    /// together pass different seeds, such as their node ids, so that they do not retry together.
    pub fn pause(self, failures: u32, seed: u64) -> Duration {
        self.step(failures).saturating_sub(self.jitter(failures, seed))
    }

    /// The pause without jitter. Zero failures count as one.
    pub fn step(self, failures: u32) -> Duration {
        let mut step = self.first;
        for _ in 1..failures.min(GROWTHS_MAX) {
            if step >= self.longest {
                break;
            }
            step = step.saturating_add(step / self.growth_divisor);
        }
        step.min(self.longest)
    }

    /// The jitter alone, for a caller that adds it because its step is a promised minimum.
    pub fn jitter(self, failures: u32, seed: u64) -> Duration {
        let most = self.step(failures) / self.jitter_divisor;
        let most_us = u64::try_from(most.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(Random::new(mix(seed) ^ u64::from(failures)).below(most_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn steps_grow_from_the_first_to_the_longest() {
        let steps = |it: Schedule| [0, 1, 2, 3, 4, u32::MAX].map(|n| it.step(n).as_millis());
        assert_eq!(steps(Schedule::doubling(MS * 20, MS * 100)), [20, 20, 40, 80, 100, 100]);
        assert_eq!(steps(Schedule::gradual(MS * 80, MS * 130)), [80, 80, 100, 125, 130, 130]);
        assert_eq!(steps(Schedule::gradual(Duration::ZERO, MS)), [0; 6]);
        assert!(Schedule::doubling(MS, Duration::MAX).pause(u32::MAX, 1) > Duration::MAX / 2);
    }

    #[test]
    fn seeds_spread_the_pauses_below_the_step() {
        let (first, longest) = (MS * 50, MS * 100);
        for (schedule, least) in
            [(Schedule::doubling(first, longest), 80), (Schedule::gradual(first, longest), 50)]
        {
            let pauses = || (0..2000).map(|seed| schedule.pause(9, seed));
            assert!(pauses().all(|pause| pause <= longest));
            assert_eq!(pauses().min().unwrap().as_millis(), least);
            assert!(pauses().max().unwrap() > MS * 99);
        }
    }
}
