//! Decides which logs are *busy*: they bypass the journal, so that their records are written once.
//!
//! The journal saves I/O operations and costs bandwidth, and fsyncs of segments do the opposite. No
//! interface says which of the two a device is short of, so the broker measures both paths.
//! See `docs/design/journal.md`.
//!
//! # Invariants
//!
//! - Both paths are equally durable, so no decision here affects what is acknowledged.
//! - Busy logs use the journal only if their own fsyncs were slow, and at most [`MEASUREMENT_MS_MAX`] ago.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tidemark_protocol::quantity::millis;

/// A log that is written this fast is busy, however quick the device is.
pub(crate) const BUSY_BYTES_PER_SECOND: u64 = 4 << 20;
/// A slower log is busy if it receives this much during one flush, which is more than a default batch
/// of Kafka's. Requests then queue for the device.
const BUSY_BYTES_PER_FLUSH: u64 = 24 << 10;
/// Below this, one batch in a window of [`WriteRate`] would make a log busy.
const BUSY_BYTES_PER_SECOND_MIN: u64 = 512 << 10;
/// If a group of fsyncs takes no longer, the device has operations to spare.
const QUICK_GROUP: Duration = Duration::from_millis(5);
/// If a commit takes no longer, the device has bandwidth to spare.
const QUICK_COMMIT: Duration = Duration::from_millis(1);
/// The time over which flushes are averaged. Throttled devices alternate between bursts and pauses.
const WINDOW_MS: u64 = 250;
/// After this time the other path is tried again. It doubles with each trial.
const MEASUREMENT_MS_MIN: u64 = 15_000;
const MEASUREMENT_MS_MAX: u64 = 120_000;
const RATE_WINDOW_MS: u64 = 100;

/// How the records of busy logs become durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Path {
    #[default]
    Segments,
    Journal,
}

/// The shared form of [`Policy`].
#[derive(Debug)]
pub(crate) struct Bypass {
    policy: Mutex<Policy>,
    busy_rate: AtomicU64,
}

impl Default for Bypass {
    fn default() -> Self {
        Self { policy: Mutex::default(), busy_rate: AtomicU64::new(BUSY_BYTES_PER_SECOND) }
    }
}

impl Bypass {
    /// From how many bytes per second a log is busy.
    pub(crate) fn busy_rate(&self) -> u64 {
        self.busy_rate.load(Ordering::Relaxed)
    }

    /// Notes a commit of the journal, or a group of fsyncs of busy logs.
    pub(crate) fn record(&self, path: Path, sample: Sample, now_ms: u64) {
        let mut policy = self.policy.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(busy_rate) = policy.record(path, sample, now_ms) {
            self.busy_rate.store(busy_rate, Ordering::Relaxed);
        }
    }
}

/// One commit or group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub took: Duration,
    pub bytes: u64,
}

#[derive(Debug, Default)]
struct Policy {
    path: Path,
    /// The start of the current window, and the bytes that both paths have flushed in it.
    window_start_ms: u64,
    window_bytes: u64,
    segments: History,
    journal: History,
}

/// What is known of one path.
#[derive(Debug, Default)]
struct History {
    /// Of the current window.
    sum: Duration,
    count: u32,
    performance: Option<Performance>,
    measured_ms: u64,
    /// How long `performance` counts.
    lasts_ms: u64,
}

/// How the broker did while busy logs used a path.
#[derive(Clone, Copy, Debug)]
struct Performance {
    flush: Duration,
    bytes_per_ms: u64,
}

impl History {
    fn end_window(&mut self) -> Option<Duration> {
        std::mem::take(&mut self.sum).checked_div(std::mem::take(&mut self.count))
    }

    fn measure(&mut self, new: Performance, now_ms: u64) {
        let (performance, lasts_ms) = match self.recent(now_ms) {
            // One slow window, as after a stall of the machine, changes little.
            Some(last) => {
                let flush = (last.flush * 3 + new.flush.min(last.flush * 3)) / 4;
                let bytes_per_ms = last.bytes_per_ms.midpoint(new.bytes_per_ms);
                (Performance { flush, bytes_per_ms }, self.lasts_ms.saturating_sub(WINDOW_MS))
            }
            None => (new, self.lasts_ms * 2),
        };
        (self.performance, self.measured_ms) = (Some(performance), now_ms);
        self.lasts_ms = lasts_ms.clamp(MEASUREMENT_MS_MIN, MEASUREMENT_MS_MAX);
    }

    fn recent(&self, now_ms: u64) -> Option<Performance> {
        self.performance.filter(|_| now_ms.saturating_sub(self.measured_ms) < self.lasts_ms)
    }
}

impl Policy {
    /// At the end of a window, returns the rate from which a log is busy in the next.
    fn record(&mut self, path: Path, sample: Sample, now_ms: u64) -> Option<u64> {
        if self.segments.count + self.journal.count == 0 {
            self.window_start_ms = now_ms.saturating_sub(millis(sample.took));
        }
        self.window_bytes += sample.bytes;
        let history = self.history(path);
        history.sum += sample.took;
        history.count += 1;
        let elapsed_ms = now_ms.saturating_sub(self.window_start_ms);
        if elapsed_ms < WINDOW_MS {
            return None;
        }
        let bytes_per_ms = std::mem::take(&mut self.window_bytes) / elapsed_ms;
        // The journal's commits say what it would do for busy logs only while it has all logs.
        let (path, flush) = match (self.segments.end_window(), self.journal.end_window()) {
            (Some(flush), _) if self.path == Path::Segments => (Path::Segments, flush),
            (_, flush) => (Path::Journal, flush?),
        };
        self.history(path).measure(Performance { flush, bytes_per_ms }, now_ms);
        self.path = choose(self.segments.recent(now_ms), self.journal.recent(now_ms));
        Some(match self.path {
            Path::Segments => busy_rate(flush),
            Path::Journal => u64::MAX,
        })
    }

    fn history(&mut self, path: Path) -> &mut History {
        match path {
            Path::Segments => &mut self.segments,
            Path::Journal => &mut self.journal,
        }
    }
}

/// A path without a measurement is tried. Commits are nearly always quicker than groups, which cover more
/// requests. So the journal must also keep up, within the noise of the load.
fn choose(segments: Option<Performance>, journal: Option<Performance>) -> Path {
    let Some(segments) = segments.filter(|it| it.flush > QUICK_GROUP) else {
        return Path::Segments;
    };
    let is_better = |journal: Performance| {
        let keeps_up = journal.bytes_per_ms * 10 >= segments.bytes_per_ms * 9;
        journal.flush <= QUICK_COMMIT || journal.flush < segments.flush && keeps_up
    };
    if journal.is_none_or(is_better) { Path::Journal } else { Path::Segments }
}

fn busy_rate(flush: Duration) -> u64 {
    let micros = u64::try_from(flush.as_micros()).unwrap_or(u64::MAX).max(1);
    (BUSY_BYTES_PER_FLUSH * 1_000_000 / micros)
        .clamp(BUSY_BYTES_PER_SECOND_MIN, BUSY_BYTES_PER_SECOND)
}

/// Tells whether one log is busy. It stays so until its rate has halved.
#[derive(Debug, Default)]
pub(crate) struct WriteRate {
    window_start_ms: u64,
    window_bytes: u64,
    is_busy: bool,
}

impl WriteRate {
    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Notes an append. `busy_rate` is [`Bypass::busy_rate`].
    pub(crate) fn add(&mut self, bytes: u64, busy_rate: u64, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.window_start_ms);
        if elapsed_ms >= RATE_WINDOW_MS {
            self.is_busy &= self.window_bytes * 1000 / elapsed_ms >= busy_rate / 2;
            (self.window_start_ms, self.window_bytes) = (now_ms, 0);
        }
        self.window_bytes += bytes;
        self.is_busy |= self.window_bytes * 1000 / RATE_WINDOW_MS >= busy_rate;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What one path of a device can do.
    #[derive(Clone, Copy)]
    struct Limits {
        flush_ms: u64,
        kib_per_second: u64,
    }

    /// The limits of the segments and of the journal.
    type Device = [Limits; 2];

    const fn limits(flush_ms: u64, kib_per_second: u64) -> Limits {
        Limits { flush_ms, kib_per_second }
    }

    const FAST: Device = [limits(3, 90_000), limits(1, 90_000)];
    const FEW_OPERATIONS: Device = [limits(12, 40_000), limits(3, 70_000)];
    const LITTLE_BANDWIDTH: Device = [limits(25, 2_500), limits(15, 1_700)];

    /// One log, whose flushes follow each other without a gap.
    #[derive(Default)]
    struct Load {
        bypass: Bypass,
        rate: WriteRate,
        now_ms: u64,
    }

    impl Load {
        /// Returns the percentage of the time in which the log bypassed the journal.
        fn run(&mut self, device: Device, kib_per_second: u64, seconds: u64) -> u64 {
            let (end_ms, mut bypassed_ms) = (self.now_ms + seconds * 1000, 0);
            while self.now_ms < end_ms {
                let is_busy = self.rate.is_busy();
                let limits = device[usize::from(!is_busy)];
                self.flush(limits.flush_ms, kib_per_second.min(limits.kib_per_second));
                bypassed_ms += limits.flush_ms * u64::from(is_busy);
            }
            bypassed_ms / (seconds * 10)
        }

        fn flush(&mut self, took_ms: u64, kib_per_second: u64) {
            let path = if self.rate.is_busy() { Path::Segments } else { Path::Journal };
            let (took, bytes) =
                (Duration::from_millis(took_ms), (kib_per_second << 10) * took_ms / 1000);
            self.now_ms += took_ms;
            self.bypass.record(path, Sample { took, bytes }, self.now_ms);
            self.rate.add(bytes, self.bypass.busy_rate(), self.now_ms);
        }
    }

    #[test]
    fn a_log_bypasses_the_journal_unless_it_is_slow_or_the_device_is_short_of_operations() {
        for (device, kib_per_second, percent) in [
            (FAST, 6_000, 99..=100),
            (FAST, 3_000, 0..=0),
            (FEW_OPERATIONS, 6_000, 0..=0),
            (FEW_OPERATIONS, 90_000, 0..=0),
            (LITTLE_BANDWIDTH, 90_000, 98..=100),
            (LITTLE_BANDWIDTH, 400, 0..=0),
        ] {
            let bypassed = Load::default().run(device, kib_per_second, 600);
            assert!(percent.contains(&bypassed), "{bypassed}% at {kib_per_second} KiB/s");
        }
    }

    #[test]
    fn the_path_follows_a_device_that_changes() {
        let mut load = Load::default();
        for (device, percent) in [(FEW_OPERATIONS, 0), (LITTLE_BANDWIDTH, 100)]
            .repeat(2)
            .into_iter()
            .chain([(FEW_OPERATIONS, 0), (FAST, 100)])
        {
            load.run(device, 90_000, MEASUREMENT_MS_MAX / 1000 + 5);
            assert!(load.run(device, 90_000, 120).abs_diff(percent) <= 2, "at {}", load.now_ms);
        }
    }

    #[test]
    fn a_short_stall_does_not_change_the_path() {
        let mut load = Load::default();
        load.run(FAST, 6_000, 5);
        load.flush(WINDOW_MS, 6_000);
        assert_eq!(load.run(FAST, 6_000, 5), 100);
    }

    #[test]
    fn a_log_stays_busy_until_its_rate_has_halved() {
        let mut load = Load::default();
        let is_busy = [3_500, 4_500, 2_500, 1_500, 2_500].map(|kib_per_second| {
            load.run(FAST, kib_per_second, 1);
            load.rate.is_busy()
        });
        assert_eq!(is_busy, [false, true, true, false, false]);
    }
}
