//! Charges a connection's in-flight requests and unsent responses to the memory budget.
//!
//! Both are allocated before they can be counted, so the limit applies after the fact: while a pool
//! is exhausted, a connection that exceeds its reserve starts no further request. Its own progress
//! ends that wait.

use std::time::Duration;

use tidemark_runtime::memory::{CONNECTION_RESERVE_BYTES, Lease, Memory};
use tokio::time::Instant;

use crate::{Closed, send_queue::SendQueue};

/// Leases change in steps of this size, so that small requests do not touch the shared counters.
const STEP_BYTES: usize = 32 << 10;
/// While others wait for the memory of a connection's responses, its peer must read this much in
/// each [`SEND_WINDOW`].
const SENT_BYTES_MIN: u64 = 128 << 10;
const SEND_WINDOW: Duration = Duration::from_secs(1);

pub(super) struct Usage {
    requests: Lease,
    responses: Lease,
    /// While the socket is full: the end of the current window, and the bytes sent at its start.
    window: Option<(Instant, u64)>,
}

impl Usage {
    pub(super) fn new(memory: &Memory) -> Self {
        let (requests, responses) = (memory.requests.charge(0), memory.responses.charge(0));
        Self { requests, responses, window: None }
    }

    pub(super) fn set_requests(&mut self, bytes: usize) {
        self.requests.resize(beyond_reserve(bytes));
    }

    /// Call after writing as much as the socket accepts.
    pub(super) fn set_responses(&mut self, queue: &SendQueue, is_blocked: bool) {
        self.responses.resize(beyond_reserve(queue.heap_bytes()));
        if !is_blocked || !self.holds_memory(queue) {
            self.window = None;
        } else if self.window.is_none() {
            self.window = Some((Instant::now() + SEND_WINDOW, queue.sent_bytes()));
        }
    }

    /// Whether the connection must finish its current work before it starts more.
    pub(super) fn is_over_budget(&self, memory: &Memory) -> bool {
        (self.requests.bytes() > 0 && memory.requests.is_exhausted())
            || (self.responses.bytes() > 0 && memory.responses.is_exhausted())
    }

    /// When [`Self::check_speed`] is due.
    pub(super) fn check_at(&self) -> Option<Instant> {
        self.window.map(|(ends_at, _)| ends_at)
    }

    /// Evicts a connection that reads too slowly while others wait for its memory.
    pub(super) fn check_speed(&mut self, queue: &SendQueue, memory: &Memory) -> Result<(), Closed> {
        let Some((_, before)) = self.window.take() else { return Ok(()) };
        // Completed responses that are not queued yet count as requests, and may hold converted
        // records.
        let may_hold_converted = queue.has_leases() || self.requests.bytes() > 0;
        let blocks_others = (self.responses.bytes() > 0 && memory.responses.waiting() > 0)
            || (may_hold_converted && memory.conversion.waiting() > 0);
        let is_slow = queue.sent_bytes() - before < SENT_BYTES_MIN;
        if is_slow && blocks_others { Err(Closed::SlowResponse) } else { Ok(()) }
    }

    fn holds_memory(&self, queue: &SendQueue) -> bool {
        self.requests.bytes() > 0 || self.responses.bytes() > 0 || queue.has_leases()
    }
}

fn beyond_reserve(bytes: usize) -> usize {
    bytes.saturating_sub(CONNECTION_RESERVE_BYTES).next_multiple_of(STEP_BYTES)
}
