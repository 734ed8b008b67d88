//! Where a share group of Kafka continues in a partition. Kafka tells a start offset, which trails the
//! acknowledgements, and since 4.2 the number of unfinished jobs. It does not tell which those are.
//!
//! Invariants:
//!
//! 1. No unfinished job is below the frontier.
//! 2. If a job from the frontier on may be finished, or may never have been the group's, there is a doubt.
//! 3. A response without a start offset never lowers the frontier that was copied.

use std::ops::Range;

use tidemark_protocol::Offset;

/// What Kafka tells of a share group in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareState {
    /// Kafka stores none before the first acknowledgement, and tells none while it cannot read its state.
    pub start: Option<Offset>,
    /// The number of unfinished jobs.
    pub lag: Option<u64>,
}

/// Jobs that run after a promotion, although Kafka might not deliver all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    pub jobs: Range<Offset>,
    /// How many of them are finished, if Kafka tells that.
    pub finished: Option<u64>,
}

impl ShareState {
    /// Takes the frontier that was copied earlier for the start offset, if Kafka has told none.
    #[must_use]
    pub fn or_copied(self, frontier: Option<Offset>) -> Self {
        match (self.start, frontier) {
            (None, Some(1..)) => Self { start: frontier, lag: None },
            _ => self,
        }
    }

    /// `earlier_end` is an end that the log had before Kafka was asked.
    pub fn frontier(self, earlier_end: Offset) -> Offset {
        match (self.start, self.lag) {
            (Some(start), Some(0)) => start.max(earlier_end),
            (start, _) => start.unwrap_or(0),
        }
    }

    /// `log` has the offsets of a log that has not changed since Kafka was asked.
    pub fn doubt(self, log: Range<Offset>) -> Option<Doubt> {
        let jobs = self.frontier(log.end).max(log.start)..log.end;
        let finished = self.start.zip(self.lag).map(|(start, lag)| {
            log.end
                .saturating_sub(start)
                .saturating_sub(lag)
                .min(jobs.end.saturating_sub(jobs.start))
        });
        (!jobs.is_empty() && finished != Some(0)).then_some(Doubt { jobs, finished })
    }
}
