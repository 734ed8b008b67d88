//! A connection's read buffer.
//!
//! A small buffer suffices for a low-volume peer. For a high-volume peer the connection borrows a
//! large one, so that several requests share one read, one log write, one fsync and one response
//! packet. It returns the buffer whenever it waits between requests. A thousand producers therefore
//! share a few buffers, which stay in the CPU cache and cause no page faults. Every buffer beyond
//! the connection's reserve holds a lease from the memory budget.

use std::{
    future::poll_fn,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
};

use bytes::BytesMut;
use tidemark_runtime::memory::{CONNECTION_RESERVE_BYTES, Lease, Memory};

use crate::stream::Reader;

/// Maximum size of one read. Larger reads would leave the CPU cache before they are validated and
/// written.
pub(super) const READ_BYTES_MAX: usize = 256 << 10;
/// Size of a borrowed buffer: twice the read size, to leave room for the rest of the last request.
const BORROWED_BYTES: usize = 2 * READ_BYTES_MAX;
/// A buffer that requests still reference stays in use while it has this much room: enough for one
/// read and the rest of most requests.
const LEFT_BYTES_MIN: usize = READ_BYTES_MAX + READ_BYTES_MAX / 2;
/// A peer that sends this much in one burst gets a borrowed buffer.
const BURST_BYTES_MIN: usize = 16 << 10;
/// Maximum number of buffers in a pool.
const POOLED_MAX: usize = 16;
/// Spare room in a small buffer, beyond the expected request.
const SPARE_BYTES: usize = 8 << 10;

/// Maximum bytes that a read adds to `received_bytes`. A partial request counts toward the limit:
/// producers fill batches up to a power of two, so the read then ends just after a request, and
/// little has to be moved to the front of the buffer.
pub(super) fn read_bytes_max(received_bytes: usize) -> usize {
    if received_bytes < READ_BYTES_MAX / 2 {
        READ_BYTES_MAX - received_bytes
    } else {
        READ_BYTES_MAX
    }
}

/// The large buffers that no connection has borrowed, and the memory budget that all buffers come from. Clones share both.
#[derive(Clone, Debug)]
pub struct BufferPool {
    free: Arc<Mutex<Vec<Buffer>>>,
    pub(super) memory: Arc<Memory>,
}

#[derive(Debug, Default)]
struct Buffer {
    bytes: BytesMut,
    /// `None` for a small buffer.
    lease: Option<Lease>,
}

impl BufferPool {
    pub fn new(memory: Arc<Memory>) -> Self {
        Self { free: Arc::default(), memory }
    }

    /// Returns a buffer for `frame_bytes`, if the budget allows. Standard-size buffers are reused
    /// in LIFO order, once no request references them.
    fn take(&self, frame_bytes: usize) -> Option<Buffer> {
        let size = if frame_bytes > BORROWED_BYTES {
            // Leave room for a slightly longer request later.
            (frame_bytes + READ_BYTES_MAX).next_multiple_of(READ_BYTES_MAX)
        } else if let Some(pooled) = self.take_pooled() {
            return Some(pooled);
        } else {
            BORROWED_BYTES
        };
        let lease = self.memory.read_buffers.try_lease(size)?;
        Some(Buffer { bytes: BytesMut::with_capacity(size), lease: Some(lease) })
    }

    fn take_pooled(&self) -> Option<Buffer> {
        let mut buffers = self.buffers();
        let index = buffers.iter_mut().rposition(|it| it.bytes.try_reclaim(BORROWED_BYTES))?;
        Some(buffers.remove(index))
    }

    /// Takes a buffer back, unless it holds data or has a nonstandard size. Returns whether it did.
    /// Requests that wait for a shard's thread may still reference it.
    fn put(&self, bytes: &mut BytesMut, lease: &mut Option<Lease>) -> bool {
        let has_size = lease.as_ref().is_some_and(|lease| lease.bytes() == BORROWED_BYTES);
        if !(has_size && bytes.is_empty()) {
            return false;
        }
        let free = Buffer { bytes: std::mem::take(bytes), lease: lease.take() };
        let mut buffers = self.buffers();
        if buffers.len() < POOLED_MAX {
            buffers.push(free);
        }
        true
    }

    fn buffers(&self) -> MutexGuard<'_, Vec<Buffer>> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct ReadBuffer {
    /// Bytes that were read but not yet decoded.
    pub(super) received: BytesMut,
    /// The lease of `received`.
    lease: Option<Lease>,
    /// The previous oversized buffer, kept until the requests in it have been appended.
    earlier: Buffer,
    pool: BufferPool,
    /// The size of the next small buffer. 0 while the connection is idle.
    small_bytes: usize,
    /// Bytes read since the connection last waited between requests.
    burst_bytes: usize,
    /// Set by a long read, and cleared by a short burst.
    sends_much: bool,
}

impl ReadBuffer {
    pub(super) fn new(received: BytesMut, pool: BufferPool) -> Self {
        let (lease, earlier, small_bytes, burst_bytes, sends_much) = Default::default();
        Self { received, lease, earlier, pool, small_bytes, burst_bytes, sends_much }
    }

    /// Reads from the peer into `received`. Returns 0 at end of stream. Cancel safe.
    pub(super) async fn read(
        &mut self,
        reader: &mut Reader<'_>,
        may_borrow: bool,
    ) -> io::Result<usize> {
        poll_fn(|context| {
            if self.sends_much && may_borrow {
                self.borrow();
            }
            if self.received.is_empty() || self.received.len() == self.received.capacity() {
                self.fit_small(self.received.len() + self.small_bytes);
            }
            let read = reader.poll_read(context, &mut self.received);
            match read {
                Poll::Ready(Ok(bytes)) => {
                    self.small_bytes = self.small_bytes.max(SPARE_BYTES);
                    self.burst_bytes = self.burst_bytes.saturating_add(bytes);
                    self.sends_much |= self.burst_bytes >= BURST_BYTES_MIN;
                }
                Poll::Pending if self.received.is_empty() => self.end_burst(),
                Poll::Pending | Poll::Ready(Err(_)) => {}
            }
            read
        })
        .await
    }

    /// Makes room for the frame that starts in `received`. Returns `false` if the budget is
    /// exhausted.
    pub(super) fn fit(&mut self, frame_bytes: usize, may_borrow: bool) -> bool {
        if frame_bytes <= CONNECTION_RESERVE_BYTES || !may_borrow {
            self.fit_small(frame_bytes);
            return true;
        }
        self.received.try_reclaim(frame_bytes - self.received.len()) || self.switch(frame_bytes)
    }

    /// Moves a partial frame into a buffer of exactly its size, for which the caller holds a lease.
    pub(super) fn dedicate(&mut self, frame_bytes: usize) {
        let mut dedicated = BytesMut::with_capacity(frame_bytes);
        dedicated.extend_from_slice(&self.received);
        (self.received, self.lease, self.earlier) = (dedicated, None, Buffer::default());
    }

    /// Called after a frame is consumed. A peer's requests tend to be similar, so the next small
    /// buffer is sized for another one.
    pub(super) fn finish_frame(&mut self, frame_bytes: usize, was_dedicated: bool) {
        self.small_bytes = (frame_bytes + SPARE_BYTES).min(CONNECTION_RESERVE_BYTES);
        if was_dedicated {
            self.received = BytesMut::from(&self.received[..]);
        }
    }

    /// Whether `received` counts against the budget.
    pub(super) fn is_leased(&self) -> bool {
        self.lease.is_some()
    }

    /// Frees an idle connection's buffers, except one that holds a partial request.
    pub(super) fn release(&mut self) {
        self.earlier = Buffer::default();
        if self.received.is_empty() {
            *self = Self::new(BytesMut::new(), self.pool.clone());
        }
    }

    fn fit_small(&mut self, capacity_bytes: usize) {
        if self.received.try_reclaim(capacity_bytes.saturating_sub(self.received.len())) {
            return;
        }
        let mut small = BytesMut::with_capacity(capacity_bytes);
        small.extend_from_slice(&self.received);
        self.replace(Buffer { bytes: small, lease: None });
    }

    /// Makes room for a full read, if the budget allows.
    fn borrow(&mut self) {
        let received = &mut self.received;
        // `fit` makes room for a request that is longer than a read.
        let has_room = received.len() >= READ_BYTES_MAX
            || received.try_reclaim(BORROWED_BYTES - received.len())
            || received.capacity() >= LEFT_BYTES_MIN;
        if !has_room {
            self.switch(BORROWED_BYTES);
        }
    }

    /// Switches to a large buffer with room for `frame_bytes`, if one is available.
    fn switch(&mut self, frame_bytes: usize) -> bool {
        // An oversized buffer cannot be pooled, and this peer will need it again.
        let is_reusable = self.earlier.bytes.try_reclaim(frame_bytes.max(BORROWED_BYTES));
        let next = if is_reusable {
            Some(std::mem::take(&mut self.earlier))
        } else {
            self.pool.take(frame_bytes)
        };
        let Some(mut next) = next else { return false };
        next.bytes.extend_from_slice(&self.received);
        self.replace(next);
        true
    }

    fn replace(&mut self, next: Buffer) {
        let mut bytes = std::mem::replace(&mut self.received, next.bytes);
        let mut lease = std::mem::replace(&mut self.lease, next.lease);
        if lease.is_some() {
            bytes.clear();
            if !self.pool.put(&mut bytes, &mut lease) {
                self.earlier = Buffer { bytes, lease };
            }
        }
    }

    fn end_burst(&mut self) {
        let burst_bytes = std::mem::take(&mut self.burst_bytes);
        if !self.sends_much {
            return;
        }
        // A buffer that requests still reference keeps its place for the next ones.
        let is_unused = self.received.try_reclaim(BORROWED_BYTES);
        if is_unused && self.pool.put(&mut self.received, &mut self.lease) {
            self.earlier = Buffer::default();
        }
        if (1..BURST_BYTES_MIN).contains(&burst_bytes) {
            let small_bytes = self.small_bytes;
            self.release();
            self.small_bytes = small_bytes;
        }
    }
}

#[cfg(test)]
mod tests;
