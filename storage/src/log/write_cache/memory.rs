//! The memory limit that the write caches of all logs share.
//!
//! A buffer counts until its last slice is dropped, so a response that waits for a slow consumer
//! counts too. Nothing waits for this memory: without it, appends are written at once, and a read
//! returns one batch instead of several.

use std::{
    ops::{Deref, DerefMut},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

/// What a cached batch takes besides its bytes: two allocations, and its parsed header in a list
/// that may be half empty.
const BATCH_OVERHEAD_BYTES: usize = 320;

/// The memory of all write caches. The default has a limit of 0, which disables them.
#[derive(Debug, Default)]
pub struct WriteCacheMemory {
    limit_bytes: usize,
    used_bytes: AtomicUsize,
}

impl WriteCacheMemory {
    pub fn new(limit_bytes: usize) -> Arc<Self> {
        Arc::new(Self { limit_bytes, used_bytes: AtomicUsize::new(0) })
    }

    pub fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Whether the logs' owners should write their oldest caches, so that appends keep finding room.
    pub(super) fn is_short(&self) -> bool {
        self.used_bytes() > self.limit_bytes / 2
    }

    /// Whether [`Self::buffer_for_append`] will succeed, even if other threads append first.
    pub(super) fn has_ample_room(&self, bytes: u64, batches: usize) -> bool {
        let used_bytes = self.used_bytes() + batches * BATCH_OVERHEAD_BYTES;
        used_bytes as u64 + bytes <= self.limit_bytes as u64 / 2
    }

    /// Appends leave a quarter of the limit to reads.
    pub(super) fn buffer_for_append(
        self: &Arc<Self>,
        bytes: u64,
        batches: usize,
    ) -> Option<Buffer> {
        let bytes = usize::try_from(bytes).ok()?;
        self.buffer(bytes, batches * BATCH_OVERHEAD_BYTES, self.limit_bytes / 4 * 3)
    }

    pub(super) fn buffer_for_read(self: &Arc<Self>, bytes: usize) -> Option<Buffer> {
        self.buffer(bytes, BATCH_OVERHEAD_BYTES, self.limit_bytes)
    }

    fn buffer(self: &Arc<Self>, bytes: usize, overhead: usize, used_max: usize) -> Option<Buffer> {
        let counted_bytes = bytes + overhead;
        let add = |used: usize| Some(used + counted_bytes).filter(|used| *used <= used_max);
        self.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Buffer { bytes: Vec::with_capacity(bytes), counted_bytes, memory: Arc::clone(self) })
    }
}

/// Bytes that count against the limit until they are dropped. They must not outgrow their capacity.
#[derive(Debug)]
pub(super) struct Buffer {
    bytes: Vec<u8>,
    counted_bytes: usize,
    memory: Arc<WriteCacheMemory>,
}

impl Deref for Buffer {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.memory.used_bytes.fetch_sub(self.counted_bytes, Ordering::Relaxed);
    }
}
