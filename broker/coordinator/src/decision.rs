//! The result of every coordinator call, and the time that is passed to it.

use tidemark_protocol::{Failure, Offset, TimestampMs};

use crate::record::Record;

/// Identifies a request until it is answered. The caller chooses it.
pub type Token = u64;

/// The time of a call, on both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// A clock that never runs backwards. Deadlines use it.
    pub mono_ms: u64,
    /// The time in records: for people, and for limits that outlive a process.
    pub wall_ms: TimestampMs,
}

/// The result of a call. The caller appends the records, sends the replies and runs the effects
/// once everything below `end_offset` is committed, and calls again at `wake_at_ms`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the records must be appended, or the coordinator's state diverges from its log"]
pub struct Decision<Response, Effect> {
    /// Where the first record must be appended: the log end offset at the time of the call.
    pub base_offset: Offset,
    /// Must be appended as one batch, so that all of them are in the log or none. Often empty.
    pub records: Vec<Record>,
    /// Responses to this request and to requests that waited. The caller holds them until
    /// everything below [`Decision::end_offset`] is committed, even if this decision has no
    /// records: a response may repeat what an earlier decision wrote.
    pub replies: Vec<Reply<Response>>,
    /// Held until the same commit as the replies.
    pub effects: Vec<Effect>,
    /// When to call `on_timer` at the latest, on the monotonic clock.
    pub wake_at_ms: Option<u64>,
}

impl<Response, Effect> Decision<Response, Effect> {
    /// The log end offset once the records are appended.
    pub fn end_offset(&self) -> Offset {
        self.base_offset + self.records.len() as u64
    }
}

/// A response and the request that it answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<Response> {
    pub token: Token,
    pub outcome: Result<Response, Failure>,
}
