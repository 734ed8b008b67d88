//! The memory that a connection reads into.
//!
//! A door makes room for one request, which is enough for a peer that sends little. For one that sends much, the connection
//! borrows a large buffer: several requests then share one read, one write to the log, one flush and one packet of answers. It
//! gives the buffer back whenever it waits between requests. So a thousand producers take turns with a few buffers, which stay in
//! the processor's cache and cost no page faults.

use std::{
    future::poll_fn,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
};

use bytes::BytesMut;
use tidemark_protocol::frame::reserve_next;

use super::stream::Reader;

/// Most bytes of one read. More would have left the processor's cache before they are checked and written.
pub(super) const READ_BYTES_MAX: usize = 256 << 10;
/// Size of a borrowed buffer. Twice what is read, so that the door finds room for the rest of the last request.
const BORROWED_BYTES: usize = 2 * READ_BYTES_MAX;
/// A buffer that requests still refer to is used on while it has this much left: a read, and the rest of most requests.
const LEFT_BYTES_MIN: usize = READ_BYTES_MAX + READ_BYTES_MAX / 2;
/// A peer that sends this much at a time is worth a borrowed buffer.
const BURST_BYTES_MIN: usize = 16 << 10;
/// Most buffers that a pool keeps. Connections may borrow any number.
const POOLED_MAX: usize = 16;

/// Most bytes that a read adds to `received_bytes`. The beginning of a request counts: producers fill batches up to a power of
/// two, so the read then ends shortly behind a request, and little has to move to the front of the buffer.
pub(super) fn read_bytes_max(received_bytes: usize) -> usize {
    if received_bytes < READ_BYTES_MAX / 2 {
        READ_BYTES_MAX - received_bytes
    } else {
        READ_BYTES_MAX
    }
}

/// The large buffers that no connection uses. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct BufferPool(Arc<Mutex<Vec<BytesMut>>>);

impl BufferPool {
    /// The buffer that was used last, or a new one.
    fn take(&self) -> BytesMut {
        let pooled = self.buffers().pop();
        pooled.unwrap_or_else(|| BytesMut::with_capacity(BORROWED_BYTES))
    }

    /// Takes `buffer` away and says so, unless it has bytes, a request still refers to it, or it has another size.
    fn put(&self, buffer: &mut BytesMut) -> bool {
        let is_free = buffer.is_empty() && buffer.try_reclaim(BORROWED_BYTES);
        if !is_free || buffer.try_reclaim(BORROWED_BYTES + 1) {
            return false;
        }
        let (free, mut buffers) = (std::mem::take(buffer), self.buffers());
        if buffers.len() < POOLED_MAX {
            buffers.push(free);
        }
        true
    }

    fn buffers(&self) -> MutexGuard<'_, Vec<BytesMut>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
pub(super) struct ReadBuffer {
    /// What was read and is not decoded yet.
    pub(super) received: BytesMut,
    /// The buffer before, until the requests in it have been appended.
    earlier: BytesMut,
    pool: BufferPool,
    /// Bytes since the connection last waited between requests.
    burst_bytes: usize,
    /// Set by a long read, and cleared by a short burst.
    sends_much: bool,
}

impl ReadBuffer {
    pub(super) fn new(received: BytesMut) -> Self {
        Self { received, ..Self::default() }
    }

    /// Without this, the connection shares its buffers with no other.
    pub(super) fn borrow_from(&mut self, pool: BufferPool) {
        self.pool = pool;
    }

    /// Adds what the peer has sent to `received`. 0: it has closed its side. Dropping the future loses nothing.
    pub(super) async fn read(
        &mut self,
        reader: &mut Reader<'_>,
        may_borrow: bool,
    ) -> io::Result<usize> {
        poll_fn(|context| {
            if self.sends_much && may_borrow {
                self.make_room();
            }
            let read = reader.poll_read(context, &mut self.received);
            match read {
                Poll::Ready(Ok(bytes)) => {
                    self.burst_bytes = self.burst_bytes.saturating_add(bytes);
                    self.sends_much |= bytes >= BURST_BYTES_MIN;
                }
                Poll::Pending if self.sends_much && self.received.is_empty() => self.give_back(),
                Poll::Pending | Poll::Ready(Err(_)) => {}
            }
            read
        })
        .await
    }

    /// Frees the memory of an idle connection, unless it has a part of a request.
    pub(super) fn release(&mut self) {
        if self.received.is_empty() {
            *self = Self { pool: self.pool.clone(), ..Self::default() };
        }
    }

    fn make_room(&mut self) {
        self.pool.put(&mut self.earlier);
        let received = &mut self.received;
        // The door makes room for a request that is longer than a read.
        let has_room = received.len() >= READ_BYTES_MAX
            || received.try_reclaim(BORROWED_BYTES - received.len())
            || received.capacity() >= LEFT_BYTES_MIN;
        if has_room {
            return;
        }
        // One that a door has enlarged is of no use to the pool, and this peer will need it again.
        if !self.earlier.try_reclaim(BORROWED_BYTES) {
            self.earlier = self.pool.take();
        }
        self.earlier.extend_from_slice(received);
        std::mem::swap(received, &mut self.earlier);
        self.earlier.clear();
    }

    fn give_back(&mut self) {
        if self.pool.put(&mut self.received) {
            self.earlier = BytesMut::new();
        }
        let burst_bytes = std::mem::take(&mut self.burst_bytes);
        if (1..BURST_BYTES_MIN).contains(&burst_bytes) {
            self.release();
            reserve_next(&mut self.received, burst_bytes);
        }
    }
}

#[cfg(test)]
mod tests;
