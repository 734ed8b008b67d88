//! Decides which logs are *busy*: they bypass the journal, so that their records are written once.
//!
//! The journal saves I/O operations and costs bandwidth, and fsyncs of segments do the opposite. No
//! interface says which of the two a device is short of, so the broker compares how long both take.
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

/// A log that is written this fast is busy, however quick the device is.
pub(crate) const BUSY_BYTES_PER_SECOND: u64 = 4 << 20;
/// A slower log is busy if it receives this much during one flush, which is more than a default batch
/// of Kafka's. Requests then queue for the device.
const BUSY_BYTES_PER_FLUSH: u64 = 24 << 10;
/// Below this, one batch in a window of [`WriteRate`] would make a log busy.
const BUSY_BYTES_PER_SECOND_MIN: u64 = 512 << 10;
/// If a group of fsyncs takes no longer, the device has operations to spare.
const QUICK: Duration = Duration::from_millis(5);
/// The time over which durations are averaged. Throttled devices alternate between bursts and pauses.
const WINDOW_MS: u64 = 250;
/// After this time the other path is measured again, for one window. It doubles while the choice stays.
const MEASUREMENT_MS_MIN: u64 = 4_000;
const MEASUREMENT_MS_MAX: u64 = 60_000;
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

    /// Notes how long a commit of the journal took, or a group of fsyncs of busy logs.
    pub(crate) fn record(&self, path: Path, took: Duration, now_ms: u64) {
        let mut policy = self.policy.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(busy_rate) = policy.record(path, took, now_ms) {
            self.busy_rate.store(busy_rate, Ordering::Relaxed);
        }
    }
}

#[derive(Debug, Default)]
struct Policy {
    path: Path,
    window_start_ms: u64,
    segments: Durations,
    journal: Durations,
}

/// How long the flushes of one path take.
#[derive(Debug, Default)]
struct Durations {
    /// Of the current window.
    sum: Duration,
    count: u32,
    measured: Option<Measurement>,
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    mean: Duration,
    at_ms: u64,
    lasts_ms: u64,
}

impl Durations {
    fn end_window(&mut self) -> Option<Duration> {
        std::mem::take(&mut self.sum).checked_div(std::mem::take(&mut self.count))
    }

    fn measure(&mut self, mean: Duration, now_ms: u64) {
        let (mean, lasts_ms) = match self.measured {
            Some(last) if now_ms.saturating_sub(last.at_ms) >= last.lasts_ms => {
                (mean, (last.lasts_ms * 2).min(MEASUREMENT_MS_MAX))
            }
            // The path is in use. One slow window, as after a stall of the machine, changes little.
            Some(last) => ((last.mean * 3 + mean.min(last.mean * 4)) / 4, MEASUREMENT_MS_MIN),
            None => (mean, MEASUREMENT_MS_MIN),
        };
        self.measured = Some(Measurement { mean, at_ms: now_ms, lasts_ms });
    }

    fn mean(&self, now_ms: u64) -> Option<Duration> {
        let is_recent = |it: &Measurement| now_ms.saturating_sub(it.at_ms) < it.lasts_ms;
        self.measured.filter(is_recent).map(|it| it.mean)
    }
}

impl Policy {
    /// At the end of a window, returns the rate from which a log is busy in the next.
    fn record(&mut self, path: Path, took: Duration, now_ms: u64) -> Option<u64> {
        if self.segments.count + self.journal.count == 0 {
            self.window_start_ms = now_ms;
        }
        let durations = self.durations(path);
        durations.sum += took;
        durations.count += 1;
        if now_ms.saturating_sub(self.window_start_ms) < WINDOW_MS {
            return None;
        }
        // The journal's commits say what it would do for busy logs only while it has all logs.
        let (path, mean) = match (self.segments.end_window(), self.journal.end_window()) {
            (Some(mean), _) if self.path == Path::Segments => (Path::Segments, mean),
            (_, mean) => (Path::Journal, mean?),
        };
        self.durations(path).measure(mean, now_ms);
        self.path = choose(self.segments.mean(now_ms), self.journal.mean(now_ms));
        Some(match self.path {
            Path::Segments => busy_rate(mean),
            Path::Journal => u64::MAX,
        })
    }

    fn durations(&mut self, path: Path) -> &mut Durations {
        match path {
            Path::Segments => &mut self.segments,
            Path::Journal => &mut self.journal,
        }
    }
}

/// A path without a measurement is tried. The journal must be much quicker, because its commits leave
/// the second write of each byte for later, and cover fewer requests than a group does.
fn choose(segments: Option<Duration>, journal: Option<Duration>) -> Path {
    match segments {
        Some(segments) if segments > QUICK && journal.is_none_or(|it| it * 3 < segments) => {
            Path::Journal
        }
        _ => Path::Segments,
    }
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

    /// The milliseconds that a flush takes on each path.
    #[derive(Clone, Copy)]
    struct Device {
        segments_ms: u64,
        journal_ms: u64,
    }

    const FAST: Device = Device { segments_ms: 3, journal_ms: 1 };
    const FEW_OPERATIONS: Device = Device { segments_ms: 12, journal_ms: 1 };
    const LITTLE_BANDWIDTH: Device = Device { segments_ms: 25, journal_ms: 20 };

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
                let (path, took_ms) = if is_busy {
                    (Path::Segments, device.segments_ms)
                } else {
                    (Path::Journal, device.journal_ms)
                };
                self.now_ms += took_ms;
                bypassed_ms += took_ms * u64::from(is_busy);
                self.bypass.record(path, Duration::from_millis(took_ms), self.now_ms);
                let bytes = (kib_per_second << 10) * took_ms / 1000;
                self.rate.add(bytes, self.bypass.busy_rate(), self.now_ms);
            }
            bypassed_ms / (seconds * 10)
        }
    }

    #[test]
    fn a_log_bypasses_the_journal_unless_it_is_slow_or_the_device_is_short_of_operations() {
        for (device, kib_per_second, percent) in [
            (FAST, 6_000, 99..=100),
            (FAST, 3_000, 0..=0),
            (FEW_OPERATIONS, 60_000, 0..=1),
            (LITTLE_BANDWIDTH, 1_600, 98..=100),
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
            load.run(device, 6_000, MEASUREMENT_MS_MAX / 1000 + 2);
            assert!(load.run(device, 6_000, 120).abs_diff(percent) <= 2, "at {}", load.now_ms);
        }
    }

    #[test]
    fn a_short_stall_does_not_change_the_path() {
        let mut load = Load::default();
        load.run(FAST, 6_000, 5);
        load.now_ms += 100;
        load.bypass.record(Path::Segments, Duration::from_millis(100), load.now_ms);
        load.rate.add(600 << 10, load.bypass.busy_rate(), load.now_ms);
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
