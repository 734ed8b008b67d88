//! Reads a partition as it was at some time, and starts a new partition from it without moving data.

use std::time::Duration;

use bytes::Bytes;
use tidemark_protocol::{Offset, TimestampMs, batch::Batch};
use tokio::time::Instant;

use crate::{Bucket, BucketError, Entry, Manifest, layout};

/// How far a manifest's times may be behind: stores report whole seconds.
const CLOCK_SLACK_MS: TimestampMs = 2_000;

/// The records of a partition as of a time, or else all that were copied. The result has no history.
///
/// It ends before the first batch that is dated later. Producers can date records freely, so the
/// times at which objects were copied bound the search.
pub async fn state_at(
    bucket: &Bucket,
    dir: &str,
    at_ms: Option<TimestampMs>,
) -> Result<Manifest, BucketError> {
    let mut state = bucket.manifest(dir).await?.unwrap_or_default();
    if let Some(at_ms) = at_ms {
        let is_later = |ms: TimestampMs| ms.saturating_add(CLOCK_SLACK_MS) > at_ms;
        if let Some(superseded) = state.superseded.iter().find(|it| is_later(it.at_ms)) {
            state = bucket.manifest_numbered(dir, superseded.number).await?;
        }
        let first = state.spans().next().map_or(state.end, |first| first.base);
        if let Some(past) = state.starts.iter().find(|past| is_later(past.until_ms)) {
            state.start = past.start.clamp(first, state.start);
        }
        let end = end_at(bucket, dir, &state, at_ms).await?;
        state.truncate(bucket, end).await?;
    }
    state.forget_below(state.start);
    (state.starts, state.superseded) = (Vec::new(), Vec::new());
    Ok(state)
}

async fn end_at(
    bucket: &Bucket,
    dir: &str,
    state: &Manifest,
    at_ms: TimestampMs,
) -> Result<Offset, BucketError> {
    let may_be_later = |span: &&Entry| {
        let was_copied = span.copied_ms.saturating_add(CLOCK_SLACK_MS) <= at_ms;
        span.end > state.start && !was_copied
    };
    let mut from = state.spans().find(may_be_later).map_or(state.end, |span| span.base);
    while from < state.end {
        let entries = bucket.entries_from(state, from).await?;
        for entry in entries.iter().filter(may_be_later) {
            if entry.since_ms > at_ms {
                return Ok(entry.base);
            }
            if entry.max_timestamp > at_ms {
                let object = bucket.object(dir, entry).await?;
                let mut batches = object.batches(entry.base, entry.end);
                if let Some(later) = batches.find(|batch| batch.header.max_timestamp > at_ms) {
                    return Ok(later.header.base_offset.max(entry.base));
                }
            }
        }
        from = entries.last().map_or(state.end, |last| last.end);
    }
    Ok(state.end)
}

/// Writes the first manifest of the partition in `to`, which refers to the objects of the one in
/// `from` as of a time. Returns that manifest.
pub async fn borrow(
    bucket: &Bucket,
    from: &str,
    to: &str,
    at_ms: Option<TimestampMs>,
) -> Result<Manifest, BucketError> {
    let began = Instant::now();
    let mut first = state_at(bucket, from, at_ms).await?;
    if first.end == 0 {
        return Ok(first);
    }
    if first.entries.is_empty() {
        first.borrowed.clear();
    } else {
        first.borrowed.insert(from.to_owned());
    }
    for dir in &first.borrowed {
        bucket.create(&layout::claim(dir, to), Bytes::from(to.to_owned())).await?;
    }
    (first.number, first.epoch, first.writer) = (1, 0, bucket.unique());
    bucket.create(&layout::numbered(&layout::manifests(to), 1), first.encode()).await?;
    // A sweep sees a claim that is written within the grace period.
    if began.elapsed() >= Duration::from_millis(first.grace_ms) {
        return Err(BucketError::TooSlow { dir: from.to_owned() });
    }
    Ok(first)
}

/// Whether a `read_committed` consumer gets the records of a batch of this entry.
pub fn is_visible(entry: &Entry, batch: &Batch) -> bool {
    let header = &batch.header;
    let is_aborted = || {
        let open = entry.aborted.partition_point(|one| one.last_offset < header.base_offset);
        let mut aborted = entry.aborted[open..].iter();
        aborted
            .any(|it| it.producer_id == header.producer_id && it.first_offset <= header.base_offset)
    };
    !(header.is_control() || header.is_transactional() && is_aborted())
}
