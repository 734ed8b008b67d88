//! The write cache: a log's newest batches, before they are written to its last segment.
//!
//! A small batch that the journal is about to make durable does not have to be in the segment yet.
//! It is kept in memory, from where the journal and the readers take it, and many such batches are
//! written with one system call. See `docs/design/journal.md`.
//!
//! The cached batches continue the last segment, which has space allocated for them. A segment and
//! its index describe only written bytes, so code that reads files never sees a cached batch. Every
//! operation that syncs, rolls or shortens the last segment calls [`Log::write_cached`] first.

mod memory;

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchHeader, batches},
};

pub use self::memory::WriteCacheMemory;
use super::{DirtyRange, Log, append::PlacedBatch};
use crate::{
    disk::{Disk, DiskError, DiskFile, FileSlice},
    error::AppendError,
};

/// A larger append is written at once: copying it costs more than the system call.
const CACHED_APPEND_BYTES_MAX: u64 = 32 << 10;
/// The most that one log caches. Larger writes are hardly cheaper per byte.
const CACHED_BYTES_MAX: u64 = 64 << 10;
/// The value of `WriteCache::first_offset` for an empty cache.
const EMPTY: Offset = Offset::MAX;

/// When an append reaches the segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritePolicy {
    /// Before the append returns, so it survives the end of the process. So does all before it.
    Through,
    /// Possibly later. The batches survive the end of the process only once they are flushed.
    Behind,
}

/// The cached batches of one log. Only the log's owner changes them.
#[derive(Debug)]
pub(super) struct WriteCache {
    /// Consecutive, with their final offsets and leader epochs.
    batches: Mutex<Vec<Batch>>,
    /// The base offset of the first batch, so that reads of older records take no lock.
    first_offset: AtomicU64,
    bytes: AtomicU64,
}

impl Default for WriteCache {
    fn default() -> Self {
        Self { batches: Mutex::default(), first_offset: EMPTY.into(), bytes: 0.into() }
    }
}

impl WriteCache {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether `offset` may be cached. If not, and it is below a log end that the caller loaded
    /// earlier, a segment has it.
    pub(super) fn may_have(&self, offset: Offset) -> bool {
        offset >= self.first_offset.load(Ordering::Acquire)
    }

    pub(super) fn batches(&self) -> Vec<Batch> {
        self.lock().clone()
    }

    pub(super) fn max_timestamp(&self) -> Option<TimestampMs> {
        self.lock().iter().map(|batch| batch.header.max_timestamp).max()
    }

    /// Returns `front`, followed by the cached batches from the one that contains `offset`, and the
    /// offset after them. They end at or below `upper_bound`, and only a single batch may exceed
    /// `max_bytes`. `None`: `offset` is not cached, or `front` cannot be copied.
    pub(super) fn read(
        &self,
        front: &FileSlice,
        offset: Offset,
        upper_bound: Offset,
        max_bytes: u64,
        memory: &Arc<WriteCacheMemory>,
    ) -> Option<(FileSlice, Offset)> {
        let cached = self.lock();
        // Most readers want the newest batch.
        let first = cached.iter().rposition(|batch| batch.header.base_offset <= offset)?;
        if offset >= cached[first].header.next_offset() {
            return None;
        }
        let (mut count, mut bytes) = (0, front.len());
        for Batch { header, .. } in &cached[first..] {
            let is_too_long = bytes > 0 && (bytes + header.batch_bytes) as u64 > max_bytes;
            if is_too_long || header.next_offset() > upper_bound {
                break;
            }
            (count, bytes) = (count + 1, bytes + header.batch_bytes);
        }
        let served = &cached[first..first + count];
        let Some(last) = served.last() else { return Some((front.clone(), offset)) };
        let is_one_piece = front.is_empty() && count == 1;
        let Some(mut joined) = (!is_one_piece).then(|| memory.buffer_for_read(bytes)).flatten()
        else {
            let only = &served[0];
            let only = (only.bytes().clone().into(), only.header.next_offset());
            return front.is_empty().then_some(only);
        };
        joined.resize(front.len(), 0);
        for batch in served {
            joined.extend_from_slice(batch.bytes());
        }
        let next_offset = last.header.next_offset();
        drop(cached);
        front.copy_front(&mut joined[..front.len()]).ok()?;
        Some((Bytes::from_owner(joined).into(), next_offset))
    }

    /// Appends the last `bytes` of the cache, which are whole batches, to `out`.
    pub(super) fn copy_last(&self, mut bytes: u64, out: &mut Vec<u8>) {
        let cached = self.lock();
        let mut first = cached.len();
        while bytes > 0 {
            first -= 1;
            let batch_bytes = cached[first].bytes().len() as u64;
            bytes = bytes.checked_sub(batch_bytes).expect("entries end between batches");
        }
        for batch in &cached[first..] {
            out.extend_from_slice(batch.bytes());
        }
    }

    fn push(&self, bytes: Bytes) {
        let mut cached = self.lock();
        self.bytes.store(self.bytes() + bytes.len() as u64, Ordering::Relaxed);
        let was_empty = cached.is_empty();
        cached.extend(batches(bytes).map(|batch| batch.expect("they were parsed before")));
        if was_empty {
            self.first_offset.store(cached[0].header.base_offset, Ordering::Release);
        }
    }

    /// Unless the log is deleted, the segment must have published the batches, so that a reader who
    /// misses them here finds them there.
    pub(super) fn clear(&self) {
        let mut cached = self.lock();
        self.first_offset.store(EMPTY, Ordering::Release);
        self.bytes.store(0, Ordering::Relaxed);
        let written = std::mem::take(&mut *cached);
        drop(cached);
        drop(written);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Batch>> {
        // Nothing between its changes can panic but a broken invariant.
        self.batches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Disk> Log<D> {
    /// Bytes of batches that are in the write cache, and not in a segment yet.
    pub fn cached_bytes(&self) -> u64 {
        self.shared.cache.bytes()
    }

    /// Whether the write caches of all logs together are short of memory.
    pub fn is_write_cache_short(&self) -> bool {
        self.shared.files.write_cache.is_short()
    }

    /// Writes the cached batches to the last segment, without a sync. After an error they stay
    /// cached. Any part of them may have been written, which is harmless: they belong to the log.
    pub fn write_cached(&mut self) -> Result<(), DiskError> {
        if self.cached_bytes() == 0 {
            return Ok(());
        }
        let cached = self.shared.cache.batches();
        let placed: Vec<_> = cached.iter().map(PlacedBatch::as_it_is).collect();
        let dirty = self.dirty.last().expect("cached batches follow unsynced bytes");
        let (file, start) = (Arc::clone(&dirty.file), dirty.segment.end());
        file.check_page_before(start);
        let parts: Vec<_> = cached.iter().map(|batch| &batch.bytes()[..]).collect();
        file.file.append_at(start, &parts)?;
        self.written(&file, &placed);
        self.shared.cache.clear();
        Ok(())
    }

    /// Like [`Self::write_cached`]. Any error but a full disk fences the log.
    pub(super) fn write_cached_or_fence(&mut self) -> Result<(), DiskError> {
        self.write_cached().inspect_err(|error| {
            self.shared.fenced.fetch_or(!error.is_full(), Ordering::Release);
        })
    }

    /// Whether these batches can be appended with [`WritePolicy::Behind`] without touching a file.
    pub fn has_cache_room<'a>(&self, batches: impl IntoIterator<Item = &'a Batch>) -> bool {
        let (mut count, mut bytes, mut next_offset) = (0, 0, self.log_end_offset());
        for batch in batches {
            count += 1;
            bytes += batch.bytes().len() as u64;
            next_offset += u64::from(batch.header.last_offset_delta) + 1;
        }
        let cached_bytes = self.cached_bytes() + bytes;
        let is_allocated =
            |dirty: &DirtyRange<D>| dirty.segment.end() + cached_bytes <= dirty.file.file.len();
        self.may_cache(bytes, next_offset)
            && cached_bytes <= CACHED_BYTES_MAX
            && self.dirty.last().is_some_and(is_allocated)
            && self.shared.files.write_cache.has_ample_room(bytes, count)
    }

    /// Adds batches of `bytes` in total to the cache. Returns `false` if they have to be written now.
    pub(super) fn cache(
        &mut self,
        placed: &[PlacedBatch<'_>],
        bytes: u64,
        next_offset: Offset,
    ) -> Result<bool, AppendError> {
        if !self.may_cache(bytes, next_offset) {
            return Ok(false);
        }
        if self.cached_bytes() + bytes > CACHED_BYTES_MAX {
            // The new batches stay in memory, because their readers are about to come.
            self.write_cached()?;
        }
        let memory = &self.shared.files.write_cache;
        let Some(mut buffer) = memory.buffer_for_append(bytes, placed.len()) else {
            return Ok(false);
        };
        let dirty = self.dirty.last().expect("`may_cache` has checked it");
        let end = dirty.segment.end() + self.cached_bytes() + bytes;
        dirty.segment.allocate(&dirty.file, end)?;
        for placed in placed {
            buffer.extend_from_slice(&placed.header());
            buffer.extend_from_slice(&placed.batch.bytes()[BatchHeader::BYTES..]);
        }
        self.shared.cache.push(Bytes::from_owner(buffer));
        Ok(true)
    }

    /// Batches are cached only after unsynced bytes of a segment that has room for them, and not
    /// during a sync. The file then stays open, and the page in which the write will begin is in
    /// memory, unless the kernel has written it back and evicted it since. A write into an evicted page
    /// fails if the disk cannot read that page.
    fn may_cache(&self, bytes: u64, next_offset: Offset) -> bool {
        let (Some(dirty), Some(tail)) = (self.dirty.last(), &self.tail) else { return false };
        let has_unsynced_bytes =
            Arc::ptr_eq(&dirty.segment, &tail.segment) && dirty.from < tail.at.position;
        has_unsynced_bytes
            && bytes <= CACHED_APPEND_BYTES_MAX
            && self.flushing.strong_count() == 0
            && !tail.rolled
            && self.fits(tail, self.cached_bytes() + bytes, next_offset)
    }
}
