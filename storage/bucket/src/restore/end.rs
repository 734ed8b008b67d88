//! Finds where a partition ended at some time.

use tidemark_protocol::{Offset, TimestampMs};

use crate::{Bucket, BucketError, Entry, Manifest, old_data};

/// An end, and what is known of its time.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) offset: Offset,
    /// A time before the commit of the record at that offset, if there is one and that is known.
    pub(super) next_since_ms: Option<TimestampMs>,
    pub(super) is_approximate: bool,
    /// The backup began with a compacted log, so it has no state from before this time.
    pub(super) compacted_until_ms: Option<TimestampMs>,
    /// It lies in a mark without a lower bound, so the leader's clock does not confirm it.
    pub(super) is_guessed: bool,
}

impl Found {
    /// A time before the commit of the first record that is left out, or 0 if it may have any time. `None`:
    /// none is left out, or only their timestamps date them.
    pub(super) fn left_out_since_ms(&self) -> Option<TimestampMs> {
        self.next_since_ms.or(self.compacted_until_ms.map(|_| 0))
    }
}

/// The end of the records that were decided at `at_ms`, as far as the backup has their state.
pub(super) async fn find(
    bucket: &Bucket,
    dir: &str,
    state: &Manifest,
    at_ms: TimestampMs,
) -> Result<Found, BucketError> {
    let mut end = first_later(bucket, dir, state, at_ms).await?;
    // Without the later records, one that they have replaced in compaction would be missing.
    loop {
        let offset = end.offset;
        let is_incomplete =
            |it: &&Entry| it.end > state.start && it.base < offset && offset < it.compacted_to;
        let Some(span) = state.spans().find(is_incomplete) else { return Ok(end) };
        let entries = bucket.entries_from(state, span.base).await?;
        let Some(entry) = entries.iter().find(is_incomplete) else { return Ok(end) };
        end.offset = entry.base;
        let since_ms = entry.marks.first().map(|mark| mark.since_ms);
        end.next_since_ms = since_ms.filter(|since_ms| *since_ms > 0);
        if end.next_since_ms.is_none() {
            end.compacted_until_ms = Some(entry.marks.last().map_or(at_ms, |it| it.until_ms));
        }
    }
}

async fn first_later(
    bucket: &Bucket,
    dir: &str,
    state: &Manifest,
    at_ms: TimestampMs,
) -> Result<Found, BucketError> {
    let may_be_later = |span: &&Entry| {
        let is_earlier = if span.marks.is_empty() {
            old_data::store_time_max(span.copied_ms) <= at_ms
        } else {
            span.marks.iter().all(|mark| mark.until_ms <= at_ms)
        };
        span.end > state.start && !is_earlier
    };
    let mut end = Found { offset: state.end, ..Found::default() };
    let mut from = state.spans().find(may_be_later).map_or(state.end, |span| span.base);
    while from < state.end {
        let entries = bucket.entries_from(state, from).await?;
        for entry in entries.iter().filter(may_be_later) {
            let earlier = entry.marks.iter().take_while(|mark| mark.until_ms <= at_ms);
            let later = entry.marks.iter().find(|mark| mark.until_ms > at_ms);
            let base = earlier.last().map_or(entry.base, |mark| mark.end);
            let undated = match later {
                Some(mark) if mark.since_ms > 0 => {
                    return Ok(Found { offset: base, next_since_ms: Some(mark.since_ms), ..end });
                }
                None if entry.since_ms > at_ms => {
                    return Ok(Found { offset: base, is_approximate: true, ..end });
                }
                Some(mark) => base..mark.end,
                None => base..entry.end,
            };
            end.is_approximate = true;
            end.is_guessed |= later.is_some();
            if entry.max_timestamp > at_ms {
                let object = bucket.object(dir, entry).await?;
                let mut headers = object.batches(undated.start, undated.end).map(|it| it.header);
                if let Some(header) = headers.find(|header| header.max_timestamp > at_ms) {
                    return Ok(Found { offset: header.base_offset.max(base), ..end });
                }
            }
            if let Some(next) = entry.marks.iter().find(|mark| mark.end > undated.end) {
                return Ok(Found {
                    offset: undated.end,
                    next_since_ms: Some(next.since_ms),
                    ..end
                });
            }
        }
        from = entries.last().map_or(state.end, |last| last.end);
    }
    Ok(end)
}
