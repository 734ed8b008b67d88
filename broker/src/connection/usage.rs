//! Counts a connection's requests in progress and unsent responses against the memory budget.
//!
//! Both exist before they can be counted, so the limit takes effect afterwards: while a pool is exhausted, a connection that
//! is beyond its reserve begins no further request. Its own progress ends that wait.

use std::time::Duration;

use tokio::time::Instant;

use super::{Closed, send_queue::SendQueue};
use crate::memory::{CONNECTION_RESERVE_BYTES, Lease, Memory};

/// Leases change in steps of this size, so that small requests do not touch the shared counters.
const STEP_BYTES: usize = 32 << 10;
/// While others wait for the memory that a connection's responses hold, it must take this much in each [`SEND_WINDOW`].
const SENT_BYTES_MIN: u64 = 128 << 10;
const SEND_WINDOW: Duration = Duration::from_secs(1);

pub(super) struct Usage {
    requests: Lease,
    responses: Lease,
    /// While the socket is full: when the current window ends, and how much was sent at its start.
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

    /// Call it after the socket has taken what it can.
    pub(super) fn set_responses(&mut self, queue: &SendQueue, is_blocked: bool) {
        self.responses.resize(beyond_reserve(queue.heap_bytes()));
        if !is_blocked || !self.holds_memory(queue) {
            self.window = None;
        } else if self.window.is_none() {
            self.window = Some((Instant::now() + SEND_WINDOW, queue.sent_bytes()));
        }
    }

    /// Whether the connection has to finish what it has before it begins more.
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
        // Responses that are finished but not queued yet count as requests, and may hold converted records.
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
