//! Reads of records that are only in the bucket.
//!
//! A fetch never waits for the store. It starts a download, finds no records for now, and is woken
//! like one at the end of the log. So one slow object delays no other partition, and a client that
//! gives up and asks again loses no progress.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use tidemark_bucket::Entry;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs, batch::BatchHeader, ids::NO_TIMESTAMP,
    messages::AbortedRecords,
};
use tidemark_runtime::{memory::Memory, tasks::Tasks};

use super::Source;
use crate::view::PartitionView;

/// Objects that are downloaded ahead of a reader, if memory is free.
const READ_AHEAD: usize = 4;

/// Whole batches from one object.
#[derive(Debug)]
pub(crate) struct RemoteBatches {
    pub bytes: Bytes,
    pub next_offset: Offset,
    pub aborted: Vec<AbortedRecords>,
}

impl PartitionView {
    /// About `max_bytes` of batches in a range of offsets. `None`: they are being downloaded, and the
    /// partition's waiters are woken afterwards.
    pub(crate) fn read_remote(
        self: &Arc<Self>,
        Range { start, end }: Range<Offset>,
        max_bytes: usize,
    ) -> Result<Option<RemoteBatches>, Failure> {
        let Source { dir, manifest, cache } = self.source()?;
        let junction = self.junction(&manifest)?;
        let pages = Entry::from_offset(&manifest.chapters, start);
        let page;
        let entries = if let Some(span) = pages.first() {
            let Some(loaded) = cache.page(span, self)? else { return Ok(None) };
            page = loaded;
            Entry::from_offset(&page, start)
        } else {
            Entry::from_offset(&manifest.entries, start)
        };
        let Some(entry) = entries.first().filter(|_| start >= manifest.start) else {
            let message = format!("offset {start} of {} has just been moved; retry", self.name());
            return Err(Failure::new(ErrorCode::NotReady, message));
        };
        let object = cache.object(&dir, entry, self)?;
        // A reader that has come this far is likely to go on. One that only samples is not.
        if object.is_some() {
            let ahead = entries[1..].iter().take(READ_AHEAD);
            ahead.filter(|it| it.base < junction).for_each(|it| cache.prefetch(&dir, it));
        }
        let Some(object) = object else { return Ok(None) };
        let (bytes, next_offset) = object.slice(start, end.min(entry.end), max_bytes);
        if next_offset >= entry.end.min(end) {
            cache.release(&dir, entry);
        }
        let first = BatchHeader::parse(&bytes).map_or(start, |it| it.base_offset.min(start));
        let is_here =
            |it: &&AbortedRecords| it.last_offset >= first && it.first_offset < next_offset;
        let aborted = entry.aborted.iter().filter(is_here).copied().collect();
        Ok(Some(RemoteBatches { bytes, next_offset, aborted }))
    }

    /// The greatest timestamp in the log or in the bucket.
    pub fn max_timestamp_ms(&self) -> Result<TimestampMs, Failure> {
        let local = self.reader.max_timestamp_ms();
        if !self.is_remote(self.log_start_offset()) {
            return Ok(local);
        }
        Ok(self.source()?.manifest.max_timestamp().max(local))
    }

    /// When the offloaded record at `offset` was written at the latest, and the bytes from its object
    /// to the local start. It costs no download.
    pub fn estimate_remote(&self, offset: Offset) -> Result<(TimestampMs, u64), Failure> {
        let (source, local_start) = (self.source()?, self.reader.log_start_offset());
        let spans = source.manifest.spans().filter(|it| it.end > offset && it.base < local_start);
        let mut spans = spans.peekable();
        let written_ms = spans.peek().map_or(NO_TIMESTAMP, |span| span.written_ms());
        Ok((written_ms, spans.map(|span| span.bytes).sum()))
    }

    /// The first offloaded record below `end` with this timestamp or a later one, and its timestamp.
    pub async fn remote_offset_for_timestamp(
        self: &Arc<Self>,
        timestamp_ms: TimestampMs,
        end: Offset,
        memory: &Memory,
        tasks: &Tasks,
    ) -> Result<Option<(Offset, TimestampMs)>, Failure> {
        let (start, end) = (self.log_start_offset(), end.min(self.reader.log_start_offset()));
        if start >= end {
            return Ok(None);
        }
        let Source { dir, manifest, cache } = self.source()?;
        let start = start.max(manifest.start);
        let may_have =
            |it: &&Entry| it.end > start && it.base < end && it.max_timestamp >= timestamp_ms;
        for (at, span) in manifest.spans().enumerate().filter(|(_, span)| may_have(span)) {
            let entries: Arc<[Entry]> = if at < manifest.chapters.len() {
                cache.loaded(|| cache.page(span, self)).await?
            } else {
                Arc::new([span.clone()])
            };
            for entry in entries.iter().filter(may_have) {
                let object = cache.loaded(|| cache.object(&dir, entry, self)).await?;
                cache.release(&dir, entry);
                let offsets = start..end.min(entry.end);
                let search = move || object.offset_for_timestamp(offsets, timestamp_ms);
                let found = memory.decompress(tasks, search).await?.map_err(|error| {
                    Failure::new(ErrorCode::CorruptData, format!("{}: {error}", entry.object))
                })?;
                if found.is_some() {
                    return Ok(found);
                }
            }
        }
        Ok(None)
    }
}
