//! The recovery point of a partition: since when it has committed records that are not in the bucket.
//!
//! It is measured by sampling the high watermark, because producers can date records freely.

use std::time::Instant;

use tidemark_protocol::Offset;

/// Beyond this many, the two closest marks are joined, which can only overstate the lag.
const MARKS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The records below each offset, and above the one before, were committed after its instant.
    marks: Vec<(Instant, Offset)>,
    observed_at: Option<Instant>,
    /// The first high watermark of this leader. The age of the records below it is unknown.
    inherited_end: Offset,
    copied_end: Offset,
}

impl Progress {
    /// `now` must have been read before `high_watermark`.
    pub(crate) fn observe(&mut self, now: Instant, high_watermark: Offset) {
        if self.observed_at.is_none() {
            self.inherited_end = high_watermark;
        }
        let since = self.observed_at.replace(now).unwrap_or(now);
        if high_watermark > self.marks.last().map_or(self.copied_end, |(_, end)| *end) {
            self.marks.push((since, high_watermark));
        }
        let gap = |at: &usize| self.marks[at + 1].0.duration_since(self.marks[at - 1].0);
        if self.marks.len() > MARKS_MAX
            && let Some(at) = (1..self.marks.len() - 1).min_by_key(gap)
        {
            self.marks[at - 1].1 = self.marks.remove(at).1;
        }
    }

    pub(crate) fn copied(&mut self, end: Offset) {
        self.copied_end = end;
        self.marks.retain(|(_, mark)| *mark > end);
    }

    /// `None`: the bucket has everything that was observed.
    pub(crate) fn uncopied_since(&self) -> Option<Instant> {
        self.marks.first().map(|(since, _)| *since)
    }

    /// Whether [`Self::uncopied_since`] is the whole truth: the bucket has what earlier leaders committed.
    pub(crate) fn is_settled(&self) -> bool {
        self.observed_at.is_some() && self.copied_end >= self.inherited_end
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_lag_is_never_understated_and_stays_close() {
        let (start, mut progress) = (Instant::now(), Progress::default());
        let at = |second: u64| start + Duration::from_secs(second);
        progress.observe(at(0), 5);
        assert!(!progress.is_settled());
        // Offset 5 + n is committed between the seconds n and n + 1.
        (1..=300).for_each(|second| progress.observe(at(second), 5 + second));
        for second in [0, 100, 280] {
            progress.copied(5 + second);
            let since = progress.uncopied_since().unwrap();
            assert!(since <= at(second) && since + Duration::from_secs(20) >= at(second));
            assert!(progress.is_settled());
        }
        progress.copied(305);
        assert_eq!(progress.uncopied_since(), None);
    }
}
