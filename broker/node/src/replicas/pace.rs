//! Decides how fast replicas catch up: at full speed while there are no produce requests, and
//! otherwise no faster than leaves their latency about as it is without copying.
//!
//! That latency is measured again and again: once per cycle copying slows down to its minimum for a
//! moment. In between it speeds up while produce requests take about as long, and slows down when
//! they take clearly longer. Older measurements are forgotten, so that changes of the load mislead
//! it only briefly. The minimum rate grows where it is too low to make progress. This is a pure
//! state machine: it receives the figures of one window and returns the limit for the next.

use std::time::Duration;

/// Length of a window.
pub(super) const WINDOW: Duration = Duration::from_millis(250);
const WINDOWS_PER_SECOND: u64 = 4;
/// Windows in a cycle.
const CYCLE: u32 = 40;
/// Slow windows at the start of a cycle. Copies in progress still disturb the first one.
const SLOW: u32 = 3;
/// Least rate, in bytes per second.
const LEAST: u64 = 4 << 20;
const MOST: u64 = 1 << 40;
/// Smaller differences, in microseconds, are noise.
const NOISE_MICROS: u64 = 500;

/// The figures of one window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Window {
    /// Answered produce requests, and how long they waited for the commit in total.
    pub(super) produces: u64,
    pub(super) waited_micros: u64,
    /// Bytes sent to replicas that catch up.
    pub(super) copied_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Pace {
    /// Bytes per second; `None`: unlimited, because there are no produce requests.
    rate: Option<u64>,
    least: u64,
    /// Latency of a produce request while hardly anything is copied, in microseconds.
    undisturbed_micros: Option<u64>,
    /// Finished windows of this cycle, and their figures.
    passed: u32,
    so_far: Window,
    /// From the previous cycle.
    lacking_bytes: Option<u64>,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            rate: None,
            least: LEAST,
            undisturbed_micros: None,
            passed: 0,
            so_far: Window::default(),
            lacking_bytes: None,
        }
    }
}

impl Pace {
    /// Processes a window. Returns the limit for the next in bytes per second, if there is one.
    /// From time to time it asks how many bytes the replicas still lack.
    pub(super) fn next(
        &mut self,
        window: Window,
        lacking_bytes: impl FnOnce() -> u64,
    ) -> Option<u64> {
        let copied = window.copied_bytes.saturating_mul(WINDOWS_PER_SECOND);
        let Some(rate) = self.rate else {
            // First, measure the latency without copying.
            self.rate = (window.produces > 0).then_some(self.least);
            return self.rate;
        };
        self.passed += 1;
        match self.passed {
            1 => self.so_far = Window { produces: 0, waited_micros: 0, ..window },
            _ => self.so_far.add(window),
        }
        match self.passed {
            ..SLOW => {}
            SLOW => self.undisturbed_micros = self.so_far.waited().or(self.undisturbed_micros),
            _ => self.rate = Some(self.adjusted(rate, copied, window)),
        }
        if self.passed == CYCLE {
            self.end_cycle(lacking_bytes());
        }
        let is_slow = self.passed < SLOW;
        self.rate.map(|rate| if is_slow { self.least } else { rate.max(self.least) })
    }

    fn adjusted(&self, rate: u64, copied: u64, window: Window) -> u64 {
        let (Some(waited), Some(undisturbed)) = (window.waited(), self.undisturbed_micros) else {
            return rate;
        };
        if waited > undisturbed + undisturbed / 2 + NOISE_MICROS {
            (rate / 2).max(LEAST)
        } else if copied >= rate / 2 {
            (rate + rate / 8).min(MOST)
        } else {
            // The limit was not reached anyway.
            rate
        }
    }

    fn end_cycle(&mut self, lacking_bytes: u64) {
        let Window { produces, copied_bytes, .. } = self.so_far;
        let seconds = u64::from(CYCLE) / WINDOWS_PER_SECOND;
        let before = self.lacking_bytes.replace(lacking_bytes).unwrap_or(u64::MAX);
        let progress = before.saturating_sub(lacking_bytes);
        // New records may arrive as fast as they are copied, and then copying would never end.
        if copied_bytes >= self.least * seconds / 2 && progress < LEAST * seconds / 4 {
            self.least = (self.least * 2).min(MOST);
        } else if progress > copied_bytes / 2 || copied_bytes == 0 {
            self.least = (self.least / 2).max(LEAST);
        }
        self.passed = 0;
        if produces == 0 {
            *self = Self::default();
        }
    }
}

impl Window {
    fn add(&mut self, next: Self) {
        self.produces += next.produces;
        self.waited_micros += next.waited_micros;
        self.copied_bytes += next.copied_bytes;
    }

    /// Average wait of a produce request, in microseconds.
    fn waited(&self) -> Option<u64> {
        self.waited_micros.checked_div(self.produces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A broker that can copy 400 MiB/s, with one produce request per millisecond, whose latency
    /// depends on the copy rate.
    struct Model {
        pace: Pace,
        produces: u64,
        waited_micros: fn(u64) -> u64,
        incoming: u64,
        lacking_bytes: u64,
    }

    impl Model {
        fn new(waited_micros: fn(u64) -> u64) -> Self {
            let pace = Pace::default();
            Self { pace, produces: 250, waited_micros, incoming: 0, lacking_bytes: 1 << 40 }
        }

        /// The average copy rate in bytes per second, and the average latency of produce requests.
        fn run(&mut self, seconds: u64) -> (u64, u64) {
            let (mut copied, mut waited) = (0, 0);
            let mut rate = 400 * MIB;
            for _ in 0..seconds * WINDOWS_PER_SECOND {
                let copied_bytes = (rate / WINDOWS_PER_SECOND).min(self.lacking_bytes);
                self.lacking_bytes += self.incoming / WINDOWS_PER_SECOND;
                self.lacking_bytes -= copied_bytes;
                let waited_micros = self.produces * (self.waited_micros)(rate);
                let window = Window { produces: self.produces, waited_micros, copied_bytes };
                let allowed = self.pace.next(window, || self.lacking_bytes);
                rate = allowed.unwrap_or(u64::MAX).min(400 * MIB);
                (copied, waited) = (copied + copied_bytes, waited + waited_micros);
            }
            let produces = (self.produces * seconds * WINDOWS_PER_SECOND).max(1);
            (copied / seconds, waited / produces)
        }
    }

    /// Copying disturbs from 100 MiB/s on.
    fn disturbed(rate: u64) -> u64 {
        1_000 + 20_000 * rate.saturating_sub(100 * MIB) / (300 * MIB)
    }

    #[test]
    fn copying_takes_everything_where_nobody_produces() {
        let mut model = Model::new(disturbed);
        model.produces = 0;
        assert_eq!(model.run(60).0, 400 * MIB);
    }

    #[test]
    fn copying_yields_to_those_whom_it_disturbs_and_takes_what_is_left() {
        let mut model = Model::new(disturbed);
        model.run(30);
        let (copied, waited) = model.run(60);
        assert!((60 * MIB..130 * MIB).contains(&copied), "{} MiB/s", copied / MIB);
        assert!(waited < 2_000, "{waited} us");
        model.produces = 0;
        model.run(20);
        assert_eq!(model.run(10).0, 400 * MIB, "they have gone");
    }

    #[test]
    fn produces_that_are_slow_by_themselves_hold_up_nothing() {
        let mut model = Model::new(|_| 50_000);
        model.run(30);
        let (copied, _) = model.run(60);
        assert!(copied > 350 * MIB, "{} MiB/s", copied / MIB);
        // Now there are more requests, and all are slower.
        model.waited_micros = |_| 100_000;
        model.run(30);
        let (copied, _) = model.run(60);
        assert!(copied > 350 * MIB, "{} MiB/s", copied / MIB);
    }

    #[test]
    fn copying_gets_somewhere_however_much_it_disturbs_and_comes_in() {
        let mut model = Model::new(|rate| rate / 1_000);
        (model.lacking_bytes, model.incoming) = (1 << 30, 50 * MIB);
        let (copied, _) = model.run(10);
        assert!(copied < 20 * MIB, "{} MiB/s", copied / MIB);
        model.run(300);
        assert!(model.lacking_bytes < 100 * MIB, "{} MiB", model.lacking_bytes / MIB);
    }
}
