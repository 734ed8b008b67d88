//! Measures the traffic of one replica, for balancing. The data path only adds to a counter.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicU64, Ordering},
};

#[derive(Debug, Default)]
pub struct TrafficMeter {
    written: AtomicU64,
    read: AtomicU64,
    /// Where the previous window and the current one began.
    windows: Mutex<[Reading; 2]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    at_ms: u64,
    written: u64,
    read: u64,
}

impl TrafficMeter {
    /// Sets the time at which the replica was opened.
    pub fn start(&self, now_ms: u64) {
        let reading = Reading { at_ms: now_ms, ..Reading::default() };
        *self.windows.lock().unwrap_or_else(PoisonError::into_inner) = [reading; 2];
    }

    /// Counts bytes that were appended as the leader.
    pub fn written(&self, bytes: u64) {
        self.written.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that were sent to a consumer.
    pub fn read(&self, bytes: u64) {
        self.read.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Ends the current window. The balancer's reports do that while it is switched on.
    pub fn begin_window(&self, now_ms: u64) {
        self.rates(now_ms, true);
    }

    /// The bytes per second that were written and read. With `begins_window`, they are those of the
    /// window that ends now. Otherwise they include the previous one, since this one may have just begun.
    pub fn rates(&self, now_ms: u64, begins_window: bool) -> (u64, u64) {
        let mut windows = self.windows.lock().unwrap_or_else(PoisonError::into_inner);
        let (written, read) =
            (self.written.load(Ordering::Relaxed), self.read.load(Ordering::Relaxed));
        let since = windows[usize::from(begins_window)];
        if begins_window {
            *windows = [since, Reading { at_ms: now_ms, written, read }];
        }
        let rate =
            |bytes: u64| bytes.saturating_mul(1000) / now_ms.saturating_sub(since.at_ms).max(1);
        (rate(written - since.written), rate(read - since.read))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_at_the_rates_does_not_disturb_the_windows() {
        let meter = TrafficMeter::default();
        meter.start(5_000);
        meter.written(4_000);
        assert_eq!(meter.rates(6_000, false), (4_000, 0));
        assert_eq!(meter.rates(7_000, true), (2_000, 0));
        assert_eq!(meter.rates(7_000, false), (2_000, 0));
        meter.read(500);
        assert_eq!(meter.rates(8_000, true), (0, 500));
    }

    #[test]
    fn traffic_is_forgotten_after_two_windows() {
        let meter = TrafficMeter::default();
        meter.written(4_000);
        meter.begin_window(1_000);
        assert_eq!(meter.rates(2_000, false), (2_000, 0));
        meter.begin_window(2_000);
        assert_eq!(meter.rates(2_000, false), (0, 0));
    }
}
