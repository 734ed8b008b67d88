//! Tests of when a connection borrows and returns buffers.

use bytes::Bytes;
use futures_util::FutureExt;
use tidemark_runtime::config::NodeConfig;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

use super::*;

const BATCH_BYTES: usize = 64 << 10;

fn pool(memory_bytes: &str) -> BufferPool {
    BufferPool::new(Memory::of(&NodeConfig::with(&[("memory_bytes", memory_bytes)]).unwrap()))
}

/// The reading side of a connection, and its peer.
struct Line {
    buffer: ReadBuffer,
    ours: DuplexStream,
    peer: DuplexStream,
}

impl Line {
    fn new(pool: &BufferPool) -> Self {
        let (ours, peer) = duplex(4 << 20);
        let buffer = ReadBuffer::new(BytesMut::new(), pool.clone());
        Self { buffer, ours, peer }
    }

    /// A connection that has completed one large request.
    fn busy(pool: &BufferPool) -> Self {
        let mut line = Self::new(pool);
        line.request(&vec![0; BATCH_BYTES]);
        line.wait();
        line
    }

    fn send(&mut self, bytes: &[u8]) {
        self.peer.write_all(bytes).now_or_never().unwrap().unwrap();
    }

    /// Returns `None` if the read would block.
    fn read(&mut self, may_borrow: bool) -> Option<usize> {
        let mut reader = Reader::Simulated(&mut self.ours);
        self.buffer.read(&mut reader, may_borrow).now_or_never().map(Result::unwrap)
    }

    fn wait(&mut self) {
        assert_eq!(self.read(true), None);
    }

    /// Reads a request, and makes room for it as a connection does.
    fn request(&mut self, sent: &[u8]) -> Bytes {
        self.send(sent);
        while self.buffer.received.len() < sent.len() {
            self.read(true).unwrap();
            if self.buffer.received.len() < sent.len() {
                assert!(self.buffer.fit(sent.len(), true));
            }
        }
        let request = self.buffer.received.split().freeze();
        assert!(request == sent);
        request
    }
}

#[test]
fn connections_that_wait_between_requests_share_one_buffer() {
    let pool = pool("1GiB");
    let mut lines: Vec<_> = (0..20).map(|_| Line::busy(&pool)).collect();
    let place = pool.buffers()[0].bytes.as_ptr();
    for (number, line) in (0..).zip(&mut lines) {
        assert_eq!(line.request(&vec![number; BATCH_BYTES]).as_ptr(), place);
        line.wait();
        assert!(!line.buffer.received.try_reclaim(1) && !line.buffer.earlier.bytes.try_reclaim(1));
    }
    assert_eq!(pool.buffers().len(), 1);
}

#[test]
fn a_connection_keeps_the_buffer_for_a_request_that_is_incomplete_or_not_done() {
    let pool = pool("1GiB");
    let mut line = Line::busy(&pool);
    line.send(&vec![7; BATCH_BYTES]);
    assert_eq!(line.read(true), Some(BATCH_BYTES));
    line.wait();
    assert!(pool.buffers().is_empty());

    let request = line.buffer.received.split();
    line.wait();
    assert!(pool.buffers().is_empty());
    drop(request);
    line.wait();
    assert_eq!(pool.buffers().len(), 1);
}

#[test]
fn two_buffers_take_turns_while_requests_hold_one() {
    let pool = pool("1GiB");
    let mut line = Line::busy(&pool);
    let (mut places, mut held) = (Vec::new(), BytesMut::new());
    for round in 0..6 {
        let begun = line.buffer.received.to_vec();
        line.send(&vec![round; READ_BYTES_MAX + 10]);
        line.read(true).unwrap();
        assert_eq!(line.buffer.received[..begun.len()], begun);
        places.push(line.buffer.received.as_ptr());
        held = line.buffer.received.split_to(READ_BYTES_MAX + 5);
    }
    assert_eq!(places[..4], places[2..]);
    assert_eq!(held[READ_BYTES_MAX], 5);
}

#[test]
fn buffers_are_reused_after_requests_have_held_several() {
    let pool = pool("1GiB");
    let mut line = Line::busy(&pool);
    let held: Vec<_> = (1..=4).map(|byte| line.request(&vec![byte; READ_BYTES_MAX])).collect();
    assert!(held.iter().zip(1..).all(|(request, byte)| request[0] == byte));
    drop(held);
    line.wait();
    assert_eq!(pool.buffers().len(), 4);
}

#[test]
fn a_peer_that_sends_little_borrows_nothing() {
    let pool = pool("1GiB");
    let mut line = Line::busy(&pool);
    for _ in 0..2 {
        line.request(&[1; 100]);
        line.wait();
    }
    let _waiting = line.request(&[2; 100]);
    assert_eq!(pool.buffers().len(), 1);
    assert!(line.buffer.received.capacity() < BURST_BYTES_MIN);
}

#[test]
fn a_peer_that_has_to_log_in_borrows_nothing() {
    let mut line = Line::busy(&pool("1GiB"));
    line.send(&vec![0; BATCH_BYTES]);
    line.read(false).unwrap();
    assert!(line.buffer.received.capacity() < BATCH_BYTES);
}

#[test]
fn the_pool_keeps_few_buffers_and_no_large_one() {
    let pool = pool("1GiB");
    let mut line = Line::busy(&pool);
    line.request(&vec![0; 1 << 20]);
    line.wait();
    assert!(pool.buffers().iter().all(|free| free.bytes.capacity() == BORROWED_BYTES));

    let mut lines: Vec<_> = (0..2 * POOLED_MAX).map(|_| Line::busy(&pool)).collect();
    let requests: Vec<_> = lines.iter_mut().map(|it| it.request(&vec![0; BATCH_BYTES])).collect();
    drop(requests);
    lines.iter_mut().for_each(Line::wait);
    assert_eq!(pool.buffers().len(), POOLED_MAX);
}

#[test]
fn large_buffers_end_with_their_share_of_the_budget_and_return_to_it() {
    let pool = pool("32MiB");
    let share = &pool.memory.read_buffers;
    let mut lines: Vec<_> = (0..20).map(|_| Line::new(&pool)).collect();
    let fitted = lines.iter_mut().map(|line| line.buffer.fit(1 << 20, true)).filter(|fits| *fits);
    assert_eq!(fitted.count(), share.capacity_bytes() / (5 << 18));
    assert!(lines[19].buffer.fit(CONNECTION_RESERVE_BYTES, true), "small requests need no lease");
    for line in &mut lines {
        line.buffer.release();
    }
    assert_eq!(share.used_bytes(), 0);
}
