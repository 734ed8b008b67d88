//! Delivery of one partition's records to one share group (KIP-932), as a pure state machine. It runs
//! at the partition's leader. `docs/design/queues.md` gives the rationale.
//!
//! A [`Queue`] knows only offsets. Its host reads the log when [`Queue::wanted_scan`] says so, stores what
//! [`Queue::take_write`] returns at the group's coordinator, and answers an acknowledgement once its
//! [`Ticket`] is committed. When a write is refused, the host drops the queue. There is no rollback.
//!
//! The crate reads no clock, file, socket or random source.
//!
//! Reading order: [`settings`], [`scan`], `unfinished`, `pages`, `keys`, `queue`.

mod keys;
mod pages;
mod queue;
pub mod scan;
pub mod settings;
mod unfinished;

pub use queue::{
    Acquisition, Counters, Demand, Failed, GapConfirmation, KEPT_SPANS_MAX, Queue, Ticket, Write,
};
pub use settings::Settings;
use tidemark_protocol::TimestampMs;

/// Who holds a lock. The host chooses it.
pub type Holder = u64;

/// The time of a call, on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// A clock that never runs backwards. Locks use it.
    pub mono_ms: u64,
    /// Due times use it, because they outlive the process.
    pub wall_ms: TimestampMs,
}

impl Now {
    pub fn new(mono_ms: u64, wall_ms: TimestampMs) -> Self {
        Self { mono_ms, wall_ms }
    }

    /// What the monotonic clock shows when the wall clock shows `wall_ms`, or now if that has passed.
    fn mono_ms_at(self, wall_ms: TimestampMs) -> u64 {
        let left_ms = wall_ms.saturating_sub(self.wall_ms).max(0);
        self.mono_ms.saturating_add(left_ms.cast_unsigned())
    }
}
