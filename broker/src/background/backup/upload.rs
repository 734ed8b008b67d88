//! Copies decided records into data objects: those that are committed, and in no open transaction.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use tidemark_bucket::{Entry, Manifest, ObjectBuilder};
use tidemark_protocol::{ErrorCode, Failure, Offset, TimestampMs, batch::BatchError};
use tidemark_storage::{ReadError, ReadOutcome, Residency};

use super::copier::{Step, Stop};
use crate::{
    bucket::millis,
    metrics::Metrics,
    partitions::{
        reads::{aborted_in, read_failure},
        view::PartitionView,
    },
};

/// Most objects in one commit, so that a backlog is committed as it shrinks.
const OBJECTS_MAX: usize = 32;
const UPLOADS_IN_FLIGHT: usize = 4;
/// Bytes per read of the log.
const READ_BYTES: usize = 1 << 20;

impl From<BatchError> for Stop {
    fn from(error: BatchError) -> Self {
        Self::Other(Failure::new(
            ErrorCode::CorruptData,
            format!("the local log is corrupt: {error}"),
        ))
    }
}

impl Step<'_> {
    /// Uploads what is due, and returns the manifest with it.
    ///
    /// Compaction removes a record because of a later one. So the upload of a compacted log counts only
    /// if it reaches the decided end, and no compaction was installed meanwhile.
    pub(super) async fn upload(&mut self, before: &Manifest) -> Result<Option<Manifest>, Stop> {
        let view = Arc::clone(self.view());
        let mark = view.remote.compaction_mark().ok_or(Stop::Outdated)?;
        let (decided, local_start) = (view.last_stable_offset(), view.reader.log_start_offset());
        let pending_bytes = estimate(&view, before, decided);
        let is_due = decided > before.end && self.is_upload_due(pending_bytes);
        let is_compacted = self.topic.config.cleanup_policy.compact;
        let tiering = view.remote.tiering();
        let must_rewrite = tiering.is_importing
            // A tombstone that was never copied is gone, and the bucket has the value that it deleted.
            || (is_due && view.reader.removals_end() > before.end)
            || (self.is_housekeeping && is_compacted && view.reader.size_bytes() < before.size_bytes());
        let (mut next, now_ms) = (before.clone(), self.writer.now_ms());
        let since_ms = if must_rewrite && !view.is_offloaded(local_start) {
            next.start_over(local_start, now_ms);
            0
        } else if is_due {
            let from = local_start.max(tiering.floor).max(view.reader.removals_end());
            let reopened =
                next.reopen(pending_bytes, self.context.handle.bucket.object_bytes(), from);
            reopened.unwrap_or_else(|| self.uncopied_since_ms(now_ms))
        } else {
            return Ok(None);
        };
        let is_whole = is_compacted || must_rewrite;
        let objects_max = if is_whole { usize::MAX } else { OBJECTS_MAX };
        let entries = self.copy(next.end..decided, (since_ms, now_ms), objects_max).await?;
        for entry in entries {
            next.push(entry);
        }
        if view.remote.compaction_mark() != Some(mark) {
            return Err(Stop::Outdated);
        }
        self.copier.has_more |= next.end < decided;
        Ok(Some(next))
    }

    fn is_upload_due(&self, pending_bytes: u64) -> bool {
        let Self { context, copier, .. } = self;
        let progress = copier.lead(|it| (it.progress.is_settled(), it.progress.uncopied_since()));
        let (is_settled, since) = progress.unwrap_or_default();
        // A quarter of the lag is left for the wait for a step, and for the upload.
        let is_old = |since| context.node.clock.since(since) >= context.handle.timing.lag * 3 / 4;
        !is_settled
            || pending_bytes >= context.handle.bucket.object_bytes()
            || since.is_some_and(|it| is_old(it) || Some(it) <= context.handle.state().copy_asked)
            || self.is_short_of_space()
    }

    /// A time before the commit of the first record that is not copied, or 0.
    fn uncopied_since_ms(&self, now_ms: TimestampMs) -> TimestampMs {
        let since = self
            .copier
            .lead(|it| it.progress.uncopied_since().filter(|_| it.progress.is_settled()));
        since.flatten().map_or(0, |since| now_ms - millis(self.context.node.clock.since(since)))
    }

    /// Uploads the offsets in order, as far as `objects_max` objects reach.
    async fn copy(
        &self,
        Range { start, end }: Range<Offset>,
        times: (TimestampMs, TimestampMs),
        objects_max: usize,
    ) -> Result<Vec<Entry>, Stop> {
        let (bucket, dir) = (&self.context.handle.bucket, self.writer.dir());
        let next = move |from| self.next_object(from..end, times).boxed();
        let put = move |(entry, content)| bucket.put_object(dir, entry, content).err_into().boxed();
        let built = stream::try_unfold(start, next).take(objects_max).boxed();
        built.map_ok(put).try_buffered(UPLOADS_IN_FLIGHT).try_collect().boxed().await
    }

    /// The object that begins these offsets, and its end.
    async fn next_object(
        &self,
        offsets: Range<Offset>,
        times: (TimestampMs, TimestampMs),
    ) -> Result<Option<((Entry, Bytes), Offset)>, Stop> {
        if offsets.is_empty() {
            return Ok(None);
        }
        let (node, bucket) = (self.context.node, &self.context.handle.bucket);
        let object_bytes = usize::try_from(bucket.object_bytes()).expect("an object fits memory");
        let mut lease = node.memory.bucket_writes.claim(object_bytes).await;
        let (view, metrics) = (Arc::clone(self.view()), node.metrics.clone());
        let build = move || build(&view, offsets, object_bytes, times, &metrics);
        let built = node.tasks.blocking().run("copy to the bucket", build).await;
        let (entry, content) = built.ok_or(Stop::Outdated)??;
        lease.resize(content.len());
        let end = entry.end;
        Ok(Some(((entry, lease.attach(content)), end)))
    }
}

/// The size of the decided records that the manifest lacks, judging by those before them.
fn estimate(view: &PartitionView, manifest: &Manifest, decided: Offset) -> u64 {
    let Some(last) = manifest.entries.last() else { return view.bytes_from(manifest.end) };
    let bytes = u128::from(last.bytes) * u128::from(decided.saturating_sub(manifest.end));
    u64::try_from(bytes / u128::from(last.end - last.base)).unwrap_or(u64::MAX)
}

/// Reads one object's worth of the log. Blocks on the disk.
fn build(
    view: &PartitionView,
    Range { start, end }: Range<Offset>,
    object_bytes: usize,
    (since_ms, copied_ms): (TimestampMs, TimestampMs),
    metrics: &Metrics,
) -> Result<(Entry, Bytes), Stop> {
    let expected = usize::try_from(view.bytes_from(start)).unwrap_or(usize::MAX);
    let mut builder = ObjectBuilder::new(start, expected.min(object_bytes));
    while builder.end() < end && builder.room(object_bytes) > 0 {
        let (from, room) = (builder.end(), builder.room(object_bytes));
        let version = view.aborted_version();
        let read = view.reader.slice_records(from, end, room.min(READ_BYTES), Residency::Any);
        let (bytes, next_offset) = match read {
            Ok(ReadOutcome::Batches { bytes, next_offset }) if !bytes.is_empty() => {
                (bytes, next_offset)
            }
            Ok(_) | Err(ReadError::OutOfRange { .. }) => return Err(Stop::Outdated),
            Err(error) => return Err(read_failure(view, from, error, metrics).into()),
        };
        if bytes.len() > room && from > start {
            break;
        }
        let aborted = aborted_in(view, from..next_offset);
        if view.aborted_version() == version {
            let unreadable = |error| {
                Failure::new(ErrorCode::StorageFailed, format!("the log cannot be read: {error}"))
            };
            let copy =
                |to: &mut [u8]| bytes.copy_front(to).map_err(|it| Stop::from(unreadable(it)));
            builder.extend(bytes.len(), copy, &aborted)?;
        }
    }
    Ok(builder.finish(since_ms, copied_ms))
}
