//! When the records of a partition were committed that are not in the bucket yet. That gives its
//! recovery point, and the times that a restore goes by.
//!
//! It is measured by sampling the log's offsets, because producers can date records freely.

use std::time::Instant;

use tidemark_bucket::Mark;
use tidemark_protocol::{Offset, TimestampMs};

/// Beyond this many, the two closest marks are joined, which can only overstate the lag.
const MARKS_MAX: usize = 32;
/// Marks of decided records are kept up to this number if joining them would be too imprecise.
const DECIDED_MAX: usize = 256;

/// The offsets of a log, read between two readings of the clock.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub before: Instant,
    pub before_ms: TimestampMs,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub after_ms: TimestampMs,
}

/// The records below its end, and above that of the one before, were committed after its time.
#[derive(Clone, Copy, Debug)]
struct Committed {
    since: Instant,
    /// 0 for the records of earlier leaders.
    since_ms: TimestampMs,
    end: Offset,
}

#[derive(Debug, Default)]
pub struct Progress {
    /// Whether the log was empty when this leader began, and no scan has skipped it since.
    began_empty: bool,
    committed: Vec<Committed>,
    /// They begin at `decided_base`.
    decided: Vec<Mark>,
    decided_base: Offset,
    last: Option<Sample>,
    /// When the last stable offset last rose, or else the first sample.
    changed_ms: TimestampMs,
    /// The first high watermark of this leader. The age of the records below it is unknown.
    inherited_end: Offset,
    copied_end: Offset,
}

impl Progress {
    pub(super) fn new(began_empty: bool) -> Self {
        Self { began_empty, ..Self::default() }
    }

    /// This leader has committed nothing before `earlier_ms` if this is the first sample. No mark
    /// should be longer than `precision_ms`.
    pub fn observe(&mut self, sample: Sample, earlier_ms: TimestampMs, precision_ms: i64) {
        let (since, since_ms) = match self.last {
            // Another thread has taken a later one.
            Some(last) if last.high_watermark > sample.high_watermark => return,
            Some(last) => (last.before, last.before_ms),
            None => {
                (self.inherited_end, self.changed_ms) = (sample.high_watermark, sample.after_ms);
                (sample.before, if self.began_empty { earlier_ms } else { 0 })
            }
        };
        self.last = Some(sample);
        let marks = &mut self.committed;
        if sample.high_watermark > marks.last().map_or(self.copied_end, |last| last.end) {
            marks.push(Committed { since, since_ms, end: sample.high_watermark });
        }
        let gap = |at: &usize| marks[at + 1].since.duration_since(marks[at - 1].since);
        if marks.len() > MARKS_MAX
            && let Some(at) = (1..marks.len() - 1).min_by_key(gap)
        {
            marks[at - 1].end = marks.remove(at).end;
        }
        if sample.last_stable_offset > self.decided_end() {
            let since_ms = self.complete_ms(self.decided_end());
            self.decided.push(Mark::new(since_ms, sample.after_ms, sample.last_stable_offset));
            self.changed_ms = sample.after_ms;
            self.thin_out_decided(precision_ms);
        }
    }

    /// Notes a scan that takes no sample, so the first one may find records of any age.
    pub fn skip(&mut self) {
        self.began_empty = false;
    }

    fn thin_out_decided(&mut self, precision_ms: i64) {
        let marks = &mut self.decided;
        let length = |at: &usize| marks[*at].until_ms - marks[at - 1].since_ms;
        if marks.len() > MARKS_MAX
            && let Some(at) = (1..marks.len()).min_by_key(length)
            && (length(&at) <= precision_ms || marks.len() > DECIDED_MAX)
        {
            let earlier = marks.remove(at - 1);
            marks[at - 1].since_ms = earlier.since_ms;
        }
    }

    pub fn copied(&mut self, end: Offset) {
        self.copied_end = end;
        self.committed.retain(|mark| mark.end > end);
        self.decided_base = self.decided_base.max(end.min(self.decided_end()));
        self.decided.retain(|mark| mark.end > end);
    }

    pub fn copied_end(&self) -> Offset {
        self.copied_end
    }

    /// The last stable offset of the last sample.
    pub fn decided_end(&self) -> Offset {
        self.decided.last().map_or(self.decided_base, |last| last.end)
    }

    /// A time before the commit of the record at `offset`; 0 if none is known.
    pub fn complete_ms(&self, offset: Offset) -> TimestampMs {
        if offset < self.decided_base {
            return 0;
        }
        let mark = self.committed.iter().find(|mark| mark.end > offset);
        mark.map_or(self.last.map_or(0, |last| last.before_ms), |mark| mark.since_ms)
    }

    /// The marks of the decided records from `base` on.
    pub fn marks_from(&self, base: Offset) -> Vec<Mark> {
        let until_ms = self.decided.first().map_or(self.changed_ms, |first| first.until_ms);
        let all = [Mark::new(0, until_ms, self.decided_base)].into_iter();
        all.chain(self.decided.iter().copied()).filter(|mark| mark.end > base).collect()
    }

    /// `None`: the bucket has everything that was observed.
    pub fn uncopied_since(&self) -> Option<Instant> {
        self.committed.first().map(|mark| mark.since)
    }

    /// Whether the bucket may lack records of earlier leaders, whose age is unknown.
    pub fn lacks_inherited(&self) -> bool {
        !self.began_empty && !self.is_settled()
    }

    /// Whether [`Self::uncopied_since`] is the whole truth: the bucket has what earlier leaders committed.
    pub fn is_settled(&self) -> bool {
        self.last.is_some() && self.copied_end >= self.inherited_end
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sample(start: Instant, second: u64, (high_watermark, stable): (Offset, Offset)) -> Sample {
        let (before, ms) = (start + Duration::from_secs(second), 1_000 * second.cast_signed());
        Sample { before, before_ms: ms, high_watermark, last_stable_offset: stable, after_ms: ms }
    }

    #[test]
    fn the_lag_is_never_understated_and_stays_close() {
        let (start, mut progress) = (Instant::now(), Progress::default());
        let at = |second: u64| start + Duration::from_secs(second);
        progress.observe(sample(start, 0, (5, 5)), 0, 0);
        assert!(!progress.is_settled());
        // Offset 5 + n is committed between the seconds n and n + 1.
        (1..=300).for_each(|it| progress.observe(sample(start, it, (5 + it, 5 + it)), 0, 0));
        for second in [0, 100, 280] {
            progress.copied(5 + second);
            let since = progress.uncopied_since().unwrap();
            assert!(since <= at(second) && since + Duration::from_secs(20) >= at(second));
            assert!(progress.is_settled());
        }
        progress.copied(305);
        assert_eq!(progress.uncopied_since(), None);
    }

    #[test]
    fn marks_enclose_the_commits_and_keep_their_precision_in_an_outage() {
        let (start, mut progress) = (Instant::now(), Progress::new(true));
        (1..=1_000).for_each(|it| progress.observe(sample(start, it, (it, it)), 1, 10_000));
        let mut base = 0;
        for Mark { since_ms, until_ms, end, .. } in progress.marks_from(0) {
            assert!(since_ms <= (1_000 * base).max(1) && until_ms >= 1_000 * end.cast_signed());
            assert!(until_ms - since_ms <= 10_000);
            base = end.cast_signed();
        }
        assert_eq!(base, 1_000);
    }

    #[test]
    fn records_from_before_a_skipped_scan_have_no_known_age() {
        let mut progress = Progress::new(true);
        progress.skip();
        progress.observe(sample(Instant::now(), 30, (5, 5)), 29_000, 0);
        assert_eq!(progress.marks_from(0), [Mark::new(0, 30_000, 5)]);
        assert!(progress.lacks_inherited());
    }

    #[test]
    fn a_transaction_counts_from_its_first_record_until_its_marker() {
        let (start, mut progress) = (Instant::now(), Progress::new(true));
        for (second, offsets) in [(1, (0, 0)), (2, (3, 0)), (9, (3, 0)), (10, (4, 4))] {
            progress.observe(sample(start, second, offsets), 1, 0);
        }
        assert_eq!(progress.marks_from(0), [Mark::new(1_000, 10_000, 4)]);
    }
}
