//! Selects the adjacent segments that a compaction pass merges.
//!
//! A low-traffic topic rolls small segments, and compaction shrinks old ones. Each segment costs
//! two files and a separate read, however small it is. Adjacent segments are therefore merged as
//! long as they fit into one.

use std::sync::Arc;

use tidemark_protocol::{Offset, TimestampMs};

use crate::{
    compaction::{Preview, Rewriter},
    config::LogConfig,
    disk::Disk,
    segment::Segment,
};

/// A segment counts as at least this large where sizes are compared, so that little ones are always
/// merged.
const SMALL_BYTES: u64 = 1 << 20;
/// Retention deletes whole segments. So a merged one has records of at most this part of the time
/// that they are kept, or of the time in which a segment takes records if that is longer.
const RETENTION_PARTS: u64 = 16;

/// What a merged segment may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    bytes: u64,
    /// Between its oldest and its newest record. `None`: records are not deleted by age.
    span_ms: Option<TimestampMs>,
}

impl Limits {
    pub(super) fn new(config: &LogConfig, segment_ms: u64) -> Self {
        let retention_ms = config.retention_ms.filter(|_| config.cleanup.delete);
        let span_ms = retention_ms.map(|retention_ms| {
            let span_ms = segment_ms.max(retention_ms / RETENTION_PARTS);
            TimestampMs::try_from(span_ms).unwrap_or(TimestampMs::MAX)
        });
        Self { bytes: config.segment_limit(), span_ms }
    }
}

/// Neighbouring segments that become one, or a single one.
pub(super) struct Group<D: Disk> {
    pub segments: Vec<Arc<Segment<D>>>,
    pub bytes: u64,
    /// Whether the pass changes anything in them.
    pub changes: bool,
    /// As it was at the start of the first segment.
    pub rewriter: Rewriter,
    end: Offset,
    oldest_ms: Option<TimestampMs>,
    newest_ms: TimestampMs,
}

impl<D: Disk> Group<D> {
    /// A group of one. `end` is where the segment ends.
    pub(super) fn new(segment: &Arc<Segment<D>>, end: Offset, preview: Preview) -> Self {
        Self {
            segments: vec![Arc::clone(segment)],
            bytes: preview.bytes,
            changes: preview.changes,
            rewriter: preview.rewriter,
            end,
            oldest_ms: preview.oldest_ms,
            newest_ms: segment.max_timestamp(),
        }
    }

    /// Adds the group behind this one, or returns it if the two are not to be merged.
    pub(super) fn merge(&mut self, next: Self, limits: Limits) -> Option<Self> {
        // Old records are not written again for a much smaller neighbour: it waits for others.
        let is_worth_while = self.bytes <= 2 * next.bytes.max(SMALL_BYTES);
        let fits = self.bytes + next.bytes <= limits.bytes;
        // There is a gap where records are missing because of damage.
        let follows = self.end == next.segments[0].base;
        if !(is_worth_while && fits && follows && self.expires_with(&next, limits)) {
            return Some(next);
        }
        self.segments.extend(next.segments);
        self.bytes += next.bytes;
        self.changes = true;
        self.end = next.end;
        self.oldest_ms = self.oldest_ms.into_iter().chain(next.oldest_ms).min();
        self.newest_ms = self.newest_ms.max(next.newest_ms);
        None
    }

    /// Whether retention may delete the records of both at the time of the newest.
    fn expires_with(&self, next: &Self, limits: Limits) -> bool {
        let (Some(span_ms), Some(oldest_ms)) = (limits.span_ms, self.oldest_ms) else {
            return true;
        };
        let oldest_ms = next.oldest_ms.map_or(oldest_ms, |next| next.min(oldest_ms));
        // Without a time the age is that of the file, which is new after each merge.
        oldest_ms >= 0 && self.newest_ms.max(next.newest_ms).saturating_sub(oldest_ms) <= span_ms
    }
}
