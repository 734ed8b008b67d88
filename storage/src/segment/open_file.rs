//! A segment's open file, and what is known of its pages in the page cache.
//!
//! Everything that may read the file from disk goes through here, so that no page that came from
//! the disk counts as verified.

use std::{
    io,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;

use crate::{
    checked::Checked,
    disk::{BatchStart, Disk, DiskError, DiskFile, Verifier, pages},
    segment_files::{FailedRead, OpenTicket},
    walk::{Walk, WalkError},
};

/// How far from a range the kernel may read along with it. It stays up to twice `read_ahead_kb`
/// ahead, which is 128 KiB by default and several MiB on RAID.
const READAHEAD_BYTES_MAX: u64 = 32 << 20;
/// Appends within such a period, and with no sync between them, find their first page in memory.
const APPEND_PERIOD_MS: u64 = 100;
const NO_PERIOD: u64 = u64::MAX;

/// See the module. Dropping the last handle closes the file.
#[derive(Debug)]
pub(crate) struct OpenFile<D: Disk> {
    pub file: D::File,
    checked: Checked,
    /// The period of the last append, unless the file was synced since.
    append_period: AtomicU64,
    ticket: OpenTicket,
    /// The first error that showed bytes of the file to be unreadable.
    read_error: OnceLock<String>,
    failed_read: Mutex<Option<FailedRead>>,
}

impl<D: Disk> OpenFile<D> {
    pub(crate) fn new(file: D::File, ticket: OpenTicket) -> Self {
        let append_period = AtomicU64::new(NO_PERIOD);
        Self {
            file,
            checked: Checked::default(),
            append_period,
            ticket,
            read_error: OnceLock::new(),
            failed_read: Mutex::default(),
        }
    }

    /// Notes that a range was just written or verified.
    pub(crate) fn mark_verified(&self, range: Range<u64>) {
        self.checked.add(range, self.ticket.now_ms());
    }

    /// Makes the next read of a range verify it.
    pub(crate) fn forget(&self, range: Range<u64>) {
        self.checked.forget(range);
    }

    /// The first run of verified bytes at or after `position`. They may have been evicted.
    pub(crate) fn verified_from(&self, position: u64) -> Option<Range<u64>> {
        self.checked.first_from(position, self.ticket.now_ms())
    }

    /// Whether all of `range` is in memory, and its bytes from `verified_from` on are verified.
    pub(crate) fn is_hot(&self, range: Range<u64>, verified_from: u64) -> bool {
        let verified = verified_from..range.end;
        // In this order: another thread forgets a range before it reads it from disk.
        self.is_resident(range) && self.checked.covers(&verified, self.ticket.now_ms())
    }

    /// Asks the kernel, and forgets the range if a page of it is missing.
    fn is_resident(&self, range: Range<u64>) -> bool {
        let is_resident = self.file.is_resident(range.clone());
        if !is_resident {
            self.forget(range);
        }
        is_resident
    }

    /// Reads bytes into memory, so that a read error is an error and not a signal.
    pub(crate) fn load(&self, range: Range<u64>) -> Result<(), DiskError> {
        self.before_read(&range);
        let loaded = self.file.populate_read(range.clone()).inspect_err(|error| self.note(error));
        if loaded.as_ref().is_err_and(DiskError::is_unreadable) {
            let mut failed = self.failed_read();
            let bytes =
                &mut failed.get_or_insert_with(|| self.ticket.failed_read(range.clone())).bytes;
            *bytes = bytes.start.min(range.start)..bytes.end.max(range.end);
        }
        loaded
    }

    /// Every reader records its failures here, also one that has not needed the unreadable bytes.
    pub(crate) fn failed_read(&self) -> MutexGuard<'_, Option<FailedRead>> {
        self.failed_read.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// See [`DiskFile::read_stored`], which uses the page cache on some file systems. The result
    /// ends early at the end of the file, or at the first page that is unreadable.
    pub(crate) fn read_stored(&self, range: Range<u64>) -> Result<Bytes, DiskError> {
        let range = range.start..range.end.min(self.file.len());
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        self.before_read(&range);
        match self.file.read_stored(range.clone()) {
            Err(error) if error.is_unreadable() => self.note(&error),
            read => return read,
        }
        let mut readable = Vec::new();
        for page in pages(range) {
            match self.file.read_stored(page) {
                Ok(bytes) => readable.extend_from_slice(&bytes),
                Err(error) if error.is_unreadable() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(readable.into())
    }

    fn note(&self, error: &DiskError) {
        if error.is_unreadable() {
            self.read_error.get_or_init(|| error.to_string());
        }
    }

    /// Why bytes of the file were unreadable, if any were.
    pub(crate) fn read_error(&self) -> Option<&str> {
        self.read_error.get().map(String::as_str)
    }

    /// The kernel reads whole pages, and a page fault reads around its page.
    fn forget_unless_resident(&self, range: &Range<u64>) {
        if !self.file.is_resident(range.clone()) {
            self.forget(range.start.saturating_sub(READAHEAD_BYTES_MAX)..range.end);
        }
    }

    /// Forgets what a read of `range` may bring back from the disk.
    fn before_read(&self, range: &Range<u64>) {
        self.forget_unless_resident(range);
        // Readahead also starts when a sequential reader finds its pages in memory.
        let end = self.file.len().min(range.end + READAHEAD_BYTES_MAX);
        let mut position = range.end;
        while let Some(run) = self.verified_from(position).filter(|run| run.start < end) {
            self.is_resident(run.start..run.end.min(end));
            position = run.end;
        }
    }

    /// Whether an append at this time is the first after a pause or a sync.
    pub(crate) fn begins_append_period(&self, now_ms: u64) -> bool {
        let period = now_ms / APPEND_PERIOD_MS;
        self.append_period.swap(period, Ordering::Relaxed) != period
    }

    /// Precedes a write at `position`. If its first page was evicted, the write reads the older
    /// batches in that page from disk.
    pub(crate) fn check_page_before(&self, position: u64) {
        if position > 0 {
            self.forget_unless_resident(&(position - 1..position));
        }
    }

    /// See [`DiskFile::sync`]. The pages can be evicted afterwards.
    pub(crate) fn sync(&self, range: Range<u64>) -> Result<(), DiskError> {
        let synced = self.file.sync(range);
        self.append_period.store(NO_PERIOD, Ordering::Relaxed);
        if synced.is_err() {
            // Some file systems, such as Btrfs, revert the pages and keep them resident.
            self.forget(0..u64::MAX);
        }
        synced
    }
}

impl<D: Disk> Verifier for OpenFile<D> {
    fn verify(self: Arc<Self>, from: BatchStart, range: Range<u64>) -> io::Result<BatchStart> {
        if self.is_hot(range.clone(), range.start) {
            return Ok(from);
        }
        let corrupt = |at: BatchStart| {
            let message =
                format!("the batch at offset {} has changed or become unreadable", at.offset);
            tracing::error!("dropped a queued response: {message}");
            io::Error::new(io::ErrorKind::InvalidData, message)
        };
        let (mut at, mut first) = (from, from);
        let mut walk = Walk::new(Arc::clone(&self), from.position, u64::MAX, true);
        while at.position < range.end {
            let failed = |error| match error {
                WalkError::Disk(error) => io::Error::other(error),
                WalkError::NoBatch => corrupt(at),
            };
            let header = walk.peek().map_err(failed)?.filter(|it| it.base_offset == at.offset);
            let header = header.ok_or_else(|| corrupt(at))?;
            let position = at.position + header.batch_bytes as u64;
            let next = BatchStart { position, offset: header.next_offset() };
            if next.position <= range.start {
                first = next;
            } else if walk.batch(&header).map_err(failed)?.verify_crc().is_err() {
                self.forget(at.position..next.position);
                return Err(corrupt(at));
            }
            walk.skip(&header);
            at = next;
        }
        Ok(first)
    }
}
