//! The broker's time. No other file reads a clock.
//!
//! A [`Clock`] is a value that is passed down, so that a signature shows what depends on time. Wall
//! time goes into records and decides retention; everything that measures or waits uses monotonic
//! time. The pure crates receive numbers as arguments.
//!
//! Wall time is that of the system clock, unless that is far from the time on which the cluster's nodes
//! have agreed. So one wrong clock neither misdates records nor makes them expire.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use tidemark_protocol::TimestampMs;

/// A system clock that is further from the agreed time is wrong.
pub const OFFSET_MS_MAX: u64 = 30_000;
/// Longest step back that [`Clock::event_ms`] hides. After a longer one, the earlier times were the wrong ones.
const STEP_BACK_MS_MAX: i64 = 60_000;
const NOT_AGREED: TimestampMs = TimestampMs::MIN;

fn is_just_ahead(past_ms: TimestampMs, now_ms: TimestampMs) -> bool {
    (1..=STEP_BACK_MS_MAX).contains(&past_ms.saturating_sub(now_ms))
}

/// A clock that counts from its start. Clones share that moment.
#[derive(Clone, Debug)]
pub struct Clock {
    started: Instant,
    started_wall_ms: TimestampMs,
    /// The agreed time at the start, or [`NOT_AGREED`].
    agreed_start_ms: Arc<AtomicI64>,
    /// The same for the latest clock of any peer.
    latest_start_ms: Arc<AtomicI64>,
    /// The last result of [`Self::event_ms`].
    last_event_ms: Arc<AtomicI64>,
    /// `None`: the system's clocks.
    hands: Option<Arc<ManualClock>>,
}

/// The time of a clock that stands still until it is set, for simulators and tests.
#[derive(Debug, Default)]
pub struct ManualClock {
    monotonic_ms: AtomicU64,
    wall_ms: AtomicI64,
}

impl ManualClock {
    /// Sets both times. Monotonic time never goes back.
    pub fn set(&self, monotonic_ms: u64, wall_ms: TimestampMs) {
        let before = self.monotonic_ms.swap(monotonic_ms, Ordering::Relaxed);
        assert!(before <= monotonic_ms, "time went back from {before} to {monotonic_ms}");
        self.wall_ms.store(wall_ms, Ordering::Relaxed);
    }
}

impl Clock {
    /// Starts counting now.
    pub fn start() -> Self {
        let [agreed_start_ms, latest_start_ms] = [NOT_AGREED; 2].map(|ms| Arc::new(ms.into()));
        Self {
            started: Instant::now(),
            started_wall_ms: wall_ms(),
            agreed_start_ms,
            latest_start_ms,
            last_event_ms: Arc::default(),
            hands: None,
        }
    }

    /// A clock that shows the time of `hands`.
    pub fn with_hands(hands: Arc<ManualClock>) -> Self {
        let started_wall_ms = hands.wall_ms.load(Ordering::Relaxed);
        // The instant itself does not matter: only differences between instants are used.
        Self { started_wall_ms, hands: Some(hands), ..Self::start() }
    }

    /// Milliseconds since the Unix epoch. May jump in both directions: never subtract two of these to measure.
    pub fn wall_ms(&self) -> TimestampMs {
        let system_ms = self.system_ms();
        self.agreed_ms().filter(|ms| ms.abs_diff(system_ms) > OFFSET_MS_MAX).unwrap_or(system_ms)
    }

    /// The wall time for commits and deletions, which a restore to a time goes by. It waits out a short step
    /// back, so that they stay in order.
    pub fn event_ms(&self) -> TimestampMs {
        let now_ms = self.wall_ms();
        let next = |last_ms| if is_just_ahead(last_ms, now_ms) { last_ms } else { now_ms };
        let order = Ordering::Relaxed;
        let (Ok(last_ms) | Err(last_ms)) =
            self.last_event_ms.try_update(order, order, |it| Some(next(it)));
        next(last_ms)
    }

    /// Dates events at this time or later, unless it is far ahead.
    pub fn date_events_from(&self, at_ms: TimestampMs) {
        if is_just_ahead(at_ms, self.wall_ms()) {
            self.last_event_ms.fetch_max(at_ms, Ordering::Relaxed);
        }
    }

    /// The last time on which the nodes have agreed, plus the monotonic time since.
    pub fn agreed_ms(&self) -> Option<TimestampMs> {
        let start_ms = self.agreed_start_ms.load(Ordering::Relaxed);
        (start_ms != NOT_AGREED).then(|| start_ms.saturating_add_unsigned(self.monotonic_ms()))
    }

    pub fn set_agreed(&self, now_ms: Option<TimestampMs>) {
        let start_ms = now_ms.map(|ms| ms.saturating_sub_unsigned(self.monotonic_ms()));
        self.agreed_start_ms.store(start_ms.unwrap_or(NOT_AGREED), Ordering::Relaxed);
        self.latest_start_ms.store(NOT_AGREED, Ordering::Relaxed);
    }

    pub fn set_latest(&self, now_ms: TimestampMs) {
        let start_ms = now_ms.saturating_sub_unsigned(self.monotonic_ms());
        self.latest_start_ms.store(start_ms, Ordering::Relaxed);
    }

    /// The time for new records. Until the nodes agree, it is that of the latest clock, because a date
    /// that is too early would make them expire.
    pub fn append_ms(&self) -> TimestampMs {
        let start_ms = self.latest_start_ms.load(Ordering::Relaxed);
        if start_ms == NOT_AGREED || self.agreed_start_ms.load(Ordering::Relaxed) != NOT_AGREED {
            return self.wall_ms();
        }
        self.system_ms().max(start_ms.saturating_add_unsigned(self.monotonic_ms()))
    }

    /// How far the system clock is ahead of the agreed time.
    pub fn offset_ms(&self) -> Option<i64> {
        self.agreed_ms().map(|ms| self.system_ms().saturating_sub(ms))
    }

    /// The time on the system clock, even if it is wrong.
    pub fn system_ms(&self) -> TimestampMs {
        self.hands.as_ref().map_or_else(wall_ms, |hands| hands.wall_ms.load(Ordering::Relaxed))
    }

    /// The wall time at which this clock was started.
    pub fn started_wall_ms(&self) -> TimestampMs {
        let agreed_ms = self.agreed_start_ms.load(Ordering::Relaxed);
        let was_wrong =
            agreed_ms != NOT_AGREED && agreed_ms.abs_diff(self.started_wall_ms) > OFFSET_MS_MAX;
        if was_wrong {
            self.wall_ms().saturating_sub_unsigned(self.monotonic_ms())
        } else {
            self.started_wall_ms
        }
    }

    /// An instant to measure from or to wait for.
    pub fn now(&self) -> Instant {
        match &self.hands {
            None => Instant::now(),
            Some(_) => self.started + self.uptime(),
        }
    }

    /// Milliseconds since the clock was started. Never goes back. State machines receive this time.
    pub fn monotonic_ms(&self) -> u64 {
        self.monotonic_ms_at(self.now())
    }

    /// What [`Self::monotonic_ms`] was at `instant`, which came from [`Self::now`].
    pub fn monotonic_ms_at(&self, instant: Instant) -> u64 {
        let uptime = instant.duration_since(self.started);
        u64::try_from(uptime.as_millis()).expect("584 million years of uptime")
    }

    /// Time since the clock was started.
    pub fn uptime(&self) -> Duration {
        match &self.hands {
            None => self.started.elapsed(),
            Some(hands) => Duration::from_millis(hands.monotonic_ms.load(Ordering::Relaxed)),
        }
    }

    /// Time since `instant`, which came from [`Self::now`].
    pub fn since(&self, instant: Instant) -> Duration {
        self.now().duration_since(instant)
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the file through which wall time enters")]
fn wall_ms() -> TimestampMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimestampMs::try_from(since_epoch.as_millis()).unwrap_or(TimestampMs::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_get_the_latest_time_until_one_is_agreed() {
        let hands = Arc::new(ManualClock::default());
        let clock = Clock::with_hands(Arc::clone(&hands));
        clock.set_latest(900_000);
        hands.set(5, 5);
        assert_eq!((clock.wall_ms(), clock.append_ms()), (5, 900_005));
        clock.set_agreed(Some(7));
        clock.set_latest(900_000);
        assert_eq!(clock.append_ms(), 5);
    }

    #[test]
    fn monotonic_time_starts_near_zero_and_wall_time_does_not() {
        let clock = Clock::start();
        assert!(clock.monotonic_ms() < 60_000);
        assert!(clock.wall_ms() > 1_600_000_000_000, "this machine's clock is before 2020");
        assert!(clock.wall_ms() >= clock.started_wall_ms());
    }

    #[test]
    fn a_clock_with_hands_stands_still_until_it_is_set() {
        let hands = Arc::new(ManualClock::default());
        hands.set(5, 1_000);
        let clock = Clock::with_hands(Arc::clone(&hands));
        let before = clock.now();
        assert_eq!((clock.monotonic_ms(), clock.wall_ms(), clock.now()), (5, 1_000, before));
        hands.set(25, 900);
        let passed = Duration::from_millis(20);
        assert_eq!((clock.monotonic_ms(), clock.wall_ms(), clock.since(before)), (25, 900, passed));
    }

    #[test]
    fn events_do_not_follow_a_short_step_back() {
        let hands = Arc::new(ManualClock::default());
        hands.set(0, 1_000_000);
        let clock = Clock::with_hands(Arc::clone(&hands));
        clock.date_events_from(1_005_000);
        clock.date_events_from(5_000_000);
        let dates =
            [1_000_000, 1_010_000, 990_000, 1_011_000, 9_000_000, 1_012_000].map(|now_ms| {
                hands.set(0, now_ms);
                clock.event_ms()
            });
        assert_eq!(dates, [1_005_000, 1_010_000, 1_010_000, 1_011_000, 9_000_000, 1_012_000]);
    }
}
