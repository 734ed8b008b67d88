//! The timer that detects an idle or stalled peer.

use std::time::Duration;

use tokio::time::{Interval, MissedTickBehavior};

use crate::Limits;

/// Ticks per `send_timeout`: the precision with which a stalled peer is detected.
const TICKS_PER_SEND_TIMEOUT: u32 = 4;
/// Longest time between two ticks.
const TICK_MAX: Duration = Duration::from_secs(5);

/// A connection's timer and its tick counters.
pub(super) struct Ticks {
    pub(super) interval: Interval,
    pub(super) received: bool,
    pub(super) stalled: u32,
    pub(super) idle: u32,
    pub(super) idle_max: u32,
    pub(super) stalled_max: u32,
    pub(super) draining: u32,
}

impl Ticks {
    pub(super) fn start(limits: Limits) -> Self {
        let shortest = limits.send_timeout.min(limits.idle_timeout) / TICKS_PER_SEND_TIMEOUT;
        let period = shortest.clamp(Duration::from_millis(1), TICK_MAX);
        let mut interval = tokio::time::interval(period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let in_ticks = |timeout: Duration| {
            u32::try_from(timeout.as_millis() / period.as_millis()).unwrap_or(u32::MAX)
        };
        let (idle_max, stalled_max) =
            (in_ticks(limits.idle_timeout), in_ticks(limits.send_timeout));
        Self { interval, received: true, stalled: 0, idle: 0, idle_max, stalled_max, draining: 0 }
    }
}
