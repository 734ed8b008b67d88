//! When a leader's records became durable on its own disk. It divides the wait of a produce request
//! into the local fsync and the replication, for the metrics.

use std::time::Instant;

use smallvec::SmallVec;
use tidemark_protocol::Offset;

/// While followers stall, further flushes count as part of the last one.
const FLUSHES_MAX: usize = 32;

/// The flushed offsets above the high watermark, in ascending order, and when they were reached.
#[derive(Debug, Default)]
pub(super) struct FlushTimes(SmallVec<(Offset, Instant), 1>);

impl FlushTimes {
    pub(super) fn flushed(&mut self, end: Offset, high_watermark: Offset, now: Instant) {
        // Offsets above `end` have been truncated.
        self.0.retain(|(offset, _)| high_watermark < *offset && *offset <= end);
        if self.0.last().is_none_or(|(offset, _)| *offset < end) {
            self.0.truncate(FLUSHES_MAX - 1);
            self.0.push((end, now));
        }
    }

    /// When the records below `end` became durable. `None`: they are not.
    pub(super) fn of(&self, end: Offset) -> Option<Instant> {
        self.0.iter().find(|(offset, _)| *offset >= end).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn records_get_the_time_of_the_first_flush_that_covers_them() {
        let (mut times, start) = (FlushTimes::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        for (end, ms) in [(10, 1), (20, 2), (20, 3)] {
            times.flushed(end, 0, at(ms));
        }
        assert_eq!([10, 11, 21].map(|end| times.of(end)), [Some(at(1)), Some(at(2)), None]);
        for end in 21..100 {
            times.flushed(end, 20, at(end));
        }
        assert_eq!((times.0.len(), times.of(22), times.of(90)), (32, Some(at(22)), Some(at(99))));
    }
}
