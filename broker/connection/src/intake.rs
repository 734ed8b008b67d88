//! Admission control for a connection's next request: first the client's quota, then the memory for
//! its bytes.
//!
//! While a request waits here the socket is not read, so TCP applies backpressure to the client. A
//! request acquires all its memory at once, so partial requests cannot deadlock while each waits
//! for more.

use std::{
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use futures_util::{FutureExt, future::BoxFuture};
use tidemark_runtime::memory::{Claim, Lease, Memory};
use tokio::time::Instant;

use crate::{
    Closed, Inspection, LENGTH_FIELD_BYTES, ProtocolHandler, claimed_bytes, read_buffer::ReadBuffer,
};

/// A client that delivers this much of its request within [`PROBE_TIME`] may use the fast-upload
/// pool. It fits into a socket's receive buffer, so the probe uses no broker memory.
const PROBE_BYTES: usize = 32 << 10;
const PROBE_TIME: Duration = Duration::from_millis(50);
/// While others wait for that pool, an upload in it must deliver this much in each [`FAST_WINDOW`].
const FAST_BYTES_MIN: usize = 128 << 10;
const FAST_WINDOW: Duration = Duration::from_millis(500);
/// While memory for responses is short, this many requests with potentially large responses run at a time.
const LARGE_RESPONSES_MAX: usize = 8;

/// The state of the frame at the front of the read buffer.
#[derive(Default)]
pub(super) struct Intake {
    step: Step,
    /// The frame's length including its prefix. Valid after [`Step::Head`].
    frame_bytes: usize,
    /// Memory that the request holds until its response is ready.
    leases: Vec<Lease>,
}

#[derive(Default)]
enum Step {
    /// Too few bytes have arrived to classify the frame.
    #[default]
    Head,
    AwaitsQuota(BoxFuture<'static, ()>),
    AwaitsResponseMemory(Claim),
    /// The frame is being read into the connection's buffer.
    Body,
    /// The buffer is too small, and no larger one is available.
    AwaitsMemory(Box<Waiting>),
    /// The frame is being read into a dedicated buffer.
    Upload(Upload),
}

struct Waiting {
    since: Instant,
    upload: Claim,
    fast_upload: Option<Claim>,
    probe_at: Option<Instant>,
}

struct Upload {
    since: Instant,
    /// In the fast-upload pool: the end of the current window, and the bytes received at its start.
    window: Option<(Instant, usize)>,
}

impl Intake {
    /// Whether the handler may decode now. If so, it will not need to grow the buffer.
    pub(super) fn admits(
        &mut self,
        handler: &mut impl ProtocolHandler,
        received: &BytesMut,
        memory: &Memory,
    ) -> bool {
        if let Step::Head = self.step {
            let Some(claimed) = claimed_bytes(received) else { return false };
            if !handler.frame_lengths().contains(&claimed) {
                // The handler reports the framing error.
                return true;
            }
            self.frame_bytes = LENGTH_FIELD_BYTES + claimed;
            let head = &received[..self.frame_bytes.min(received.len())];
            self.step = match handler.inspect(head, self.frame_bytes) {
                Inspection::Incomplete if head.len() < self.frame_bytes => return false,
                Inspection::Throttled(turn) => Step::AwaitsQuota(turn),
                Inspection::LargeResponse
                    if memory.responses.is_exhausted() && !handler.is_node() =>
                {
                    let bytes = memory.responses.capacity_bytes() / LARGE_RESPONSES_MAX;
                    Step::AwaitsResponseMemory(memory.responses.claim(bytes))
                }
                _ => Step::Body,
            };
        }
        !self.is_waiting() && received.capacity() >= self.frame_bytes
    }

    /// Call after the handler has decoded the frame.
    pub(super) fn decoded(&mut self, buffer: &mut ReadBuffer) {
        let was_upload = matches!(std::mem::take(&mut self.step), Step::Upload(_));
        buffer.finish_frame(self.frame_bytes, was_upload);
    }

    /// Takes the leases of the most recently decoded request.
    pub(super) fn take_leases(&mut self) -> Vec<Lease> {
        std::mem::take(&mut self.leases)
    }

    /// Makes room for the rest of the frame, or starts waiting for memory. Returns whether this
    /// call made room.
    pub(super) fn make_room(
        &mut self,
        buffer: &mut ReadBuffer,
        may_borrow: bool,
        handler: &impl ProtocolHandler,
        memory: &Memory,
    ) -> bool {
        if !matches!(self.step, Step::Body) || buffer.received.capacity() >= self.frame_bytes {
            return false;
        }
        if buffer.fit(self.frame_bytes, may_borrow) {
            return true;
        }
        if handler.is_node() {
            self.begin_upload(memory.replication.charge(self.frame_bytes), false, buffer);
            return true;
        }
        let (since, upload) = (Instant::now(), memory.uploads.claim(self.frame_bytes));
        let waiting = Waiting { since, upload, fast_upload: None, probe_at: Some(since) };
        self.step = Step::AwaitsMemory(Box::new(waiting));
        false
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(
            self.step,
            Step::AwaitsQuota(_) | Step::AwaitsResponseMemory(_) | Step::AwaitsMemory(_)
        )
    }

    /// Whether the frame is being read into a dedicated buffer.
    pub(super) fn is_upload(&self) -> bool {
        matches!(self.step, Step::Upload(_))
    }

    /// Completes when the wait is over. Pass the result to [`Self::resume`]. Cancel safe.
    pub(super) async fn granted(&mut self) -> Granted {
        poll_fn(|context| self.poll_granted(context)).await
    }

    fn poll_granted(&mut self, context: &mut Context<'_>) -> Poll<Granted> {
        match &mut self.step {
            Step::AwaitsQuota(turn) => turn.poll_unpin(context).map(|()| Granted::Turn),
            Step::AwaitsResponseMemory(claim) => claim.poll_unpin(context).map(Granted::Response),
            Step::AwaitsMemory(waiting) => {
                match (waiting.upload.poll_unpin(context), &mut waiting.fast_upload) {
                    (Poll::Pending, Some(claim)) => {
                        claim.poll_unpin(context).map(Granted::FastUpload)
                    }
                    (outcome, _) => outcome.map(Granted::Upload),
                }
            }
            Step::Head | Step::Body | Step::Upload(_) => Poll::Pending,
        }
    }

    pub(super) fn resume(&mut self, granted: Granted, buffer: &mut ReadBuffer) {
        self.step = Step::Body;
        match granted {
            Granted::Turn => {}
            Granted::Response(lease) => self.leases.push(lease),
            Granted::Upload(lease) => self.begin_upload(lease, false, buffer),
            Granted::FastUpload(lease) => self.begin_upload(lease, true, buffer),
        }
    }

    fn begin_upload(&mut self, lease: Lease, is_fast: bool, buffer: &mut ReadBuffer) {
        self.leases.push(lease);
        buffer.dedicate(self.frame_bytes);
        let since = Instant::now();
        let window = is_fast.then(|| (since + FAST_WINDOW, buffer.received.len()));
        self.step = Step::Upload(Upload { since, window });
    }

    /// When [`Self::check_speed`] is due.
    pub(super) fn check_at(&self) -> Option<Instant> {
        match &self.step {
            Step::AwaitsMemory(waiting) => waiting.probe_at,
            Step::Upload(upload) => upload.window.map(|(ends_at, _)| ends_at),
            _ => None,
        }
    }

    /// Admits a fast client to the fast-upload pool, and evicts one that has slowed down there.
    /// `arrived_bytes` includes unread bytes in the socket, so that a client is not penalized for a
    /// busy broker.
    pub(super) fn check_speed(
        &mut self,
        arrived_bytes: usize,
        memory: &Memory,
    ) -> Result<(), Closed> {
        let (now, pool) = (Instant::now(), &memory.fast_uploads);
        match &mut self.step {
            Step::AwaitsMemory(waiting) => {
                let is_fast = arrived_bytes >= PROBE_BYTES.min(self.frame_bytes / 2);
                if is_fast && self.frame_bytes <= pool.capacity_bytes() {
                    waiting.fast_upload = Some(pool.claim(self.frame_bytes));
                }
                let last_probe_at = waiting.since + PROBE_TIME;
                waiting.probe_at = (!is_fast && now < last_probe_at).then_some(last_probe_at);
            }
            Step::Upload(Upload { window: Some((ends_at, before)), .. }) => {
                let due_bytes = (*before + FAST_BYTES_MIN).min(self.frame_bytes);
                if arrived_bytes < due_bytes && pool.waiting() > 0 {
                    return Err(Closed::SlowRequest);
                }
                (*ends_at, *before) = (now + FAST_WINDOW, arrived_bytes);
            }
            _ => {}
        }
        Ok(())
    }

    /// Called while requests wait for memory. Fails a wait that has lasted for `wait_max`, and
    /// evicts a partial request that is `stalled` or has held its memory for that long.
    pub(super) fn check_memory_wait(
        &self,
        wait_max: Duration,
        buffer: &ReadBuffer,
        stalled: bool,
    ) -> Result<(), Closed> {
        match &self.step {
            Step::AwaitsMemory(waiting) if waiting.since.elapsed() >= wait_max => {
                Err(Closed::NoMemory)
            }
            Step::Upload(upload) if stalled || upload.since.elapsed() >= wait_max => {
                Err(Closed::SlowRequest)
            }
            Step::Body if stalled && buffer.is_leased() => Err(Closed::SlowRequest),
            _ => Ok(()),
        }
    }
}

/// The result of a wait.
pub(super) enum Granted {
    Turn,
    Response(Lease),
    Upload(Lease),
    FastUpload(Lease),
}
