//! A client connection: reads requests, passes them to a [`ProtocolHandler`], and writes the
//! responses in request order.
//!
//! A single task reads, writes and polls the in-flight requests, so a produce request that waits
//! for its fsync blocks neither reading nor earlier responses. The connection knows no API: the
//! handler decodes and starts requests, and returns bytes. Every buffer is bounded, and a peer that
//! does not read its responses is disconnected.

#![expect(missing_debug_implementations, reason = "many types hold futures or sockets")]

pub mod accept;
mod backlog;
mod closed;
mod handler;
mod in_flight;
mod intake;
mod limits;
mod producer_thread;
mod read_buffer;
mod send_queue;
mod stream;
mod ticks;
mod usage;

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::BytesMut;
use tidemark_runtime::{
    memory::{Lease, Memory},
    metrics::Timing,
};
use tidemark_security::access::{AnonymousAccess, ConnectionSlot};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};

use self::{
    backlog::Backlog,
    handler::Unanswered,
    in_flight::{Answered, InFlight},
    intake::Intake,
    limits::{READER_FRAME_BYTES_MAX, UNAUTHENTICATED_FRAME_BYTES_MAX, Unauthenticated},
    producer_thread::Placement,
    read_buffer::ReadBuffer,
    send_queue::SendQueue,
    ticks::Ticks,
    usage::Usage,
};
pub use self::{
    closed::Closed,
    handler::{FramingError, Inspection, Order, Pending, ProtocolHandler, Reply, Started},
    limits::{LOGIN_STEP_TIMEOUT, Limits},
    producer_thread::ProducerThreads,
    read_buffer::BufferPool,
    stream::{Stream, TlsSession},
};

/// Send queue size at which no further response is queued. A single response may exceed it.
const SEND_QUEUE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of subscription pushes that wait for room in the send queue.
pub const PUSHES_QUEUED_MAX: usize = 4;
/// Bytes to read ahead while a request waits for earlier ones, in order to detect a disconnect.
const READ_AHEAD_BYTES_MAX: usize = 16 << 10;
/// How long a request may wait for memory, or hold it while others wait, in units of
/// `send_timeout`. The default equals the longest request timeout of any Kafka client, librdkafka's
/// one minute.
const MEMORY_WAIT_SEND_TIMEOUTS: u32 = 2;
/// Memory overhead of an in-flight request, in addition to its bytes.
const REQUEST_OVERHEAD_BYTES: usize = 512;
/// Ticks that a draining connection gets to send its last responses.
const DRAIN_TICKS_MAX: u32 = 2;
/// Size of the length prefix that precedes each frame, in both protocols.
const LENGTH_FIELD_BYTES: usize = 4;
/// How long a client has to read an authentication failure and disconnect. Some clients lose a
/// response that is immediately followed by a close: kafka-python would never report the reason.
const REFUSAL_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection after its handshake.
pub struct Connection<D: ProtocolHandler> {
    stream: Stream,
    handler: D,
    buffer: ReadBuffer,
    intake: Intake,
    memory: Arc<Memory>,
    usage: Usage,
    backlog: Backlog,
    /// Whether `buffer` may hold a complete request that was not started because of the limits.
    undecoded: bool,
    /// A request that waits for earlier ones.
    waiting: Option<D::Request>,
    in_flight: InFlight,
    unanswered: Unanswered,
    in_flight_bytes: usize,
    pushes: mpsc::Receiver<Reply>,
    send_queue: SendQueue,
    /// Timings of the responses queued in this turn.
    timings: Vec<Timing>,
    /// Set once no more requests are accepted: the reason for closing after the last response.
    draining: Option<Closed>,
    limits: Limits,
    unauthenticated: Option<Unauthenticated>,
    slot: Option<ConnectionSlot>,
    ticks: Ticks,
    /// No request starts before this time, because the client has exceeded its quota.
    paused_until: Option<Instant>,
    placement: Placement,
}

impl<D: ProtocolHandler> Connection<D> {
    /// `received` holds the bytes read past the handshake, `pushes` delivers frames from the
    /// handler's subscriptions, and `pool` supplies large buffers.
    pub fn new(
        stream: impl Into<Stream>,
        received: BytesMut,
        handler: D,
        pushes: mpsc::Receiver<Reply>,
        limits: Limits,
        pool: BufferPool,
    ) -> Self {
        Self {
            stream: stream.into(),
            handler,
            intake: Intake::default(),
            usage: Usage::new(&pool.memory),
            memory: Arc::clone(&pool.memory),
            buffer: ReadBuffer::new(received, pool),
            backlog: Backlog::default(),
            undecoded: true,
            waiting: None,
            in_flight: InFlight::default(),
            unanswered: Unanswered::default(),
            in_flight_bytes: 0,
            pushes,
            send_queue: SendQueue::default(),
            timings: Vec::new(),
            draining: None,
            limits,
            unauthenticated: None,
            slot: None,
            ticks: Ticks::start(limits),
            paused_until: None,
            placement: Placement::default(),
        }
    }

    /// Holds a connection slot until the connection ends. The peer starts out unauthenticated.
    #[must_use]
    pub fn with_slot(self, slot: ConnectionSlot) -> Self {
        let unauthenticated = Unauthenticated::new(self.handler.anonymous_access());
        Self { unauthenticated: Some(unauthenticated), slot: Some(slot), ..self }
    }

    /// Runs until the peer disconnects or a limit closes the connection, or until `stop` completes
    /// and the last response is sent.
    pub async fn run(mut self, stop: impl Future<Output = Closed>) -> Closed {
        tokio::pin!(stop);
        loop {
            if let Err(closed) = self.turn(stop.as_mut()).await {
                return self.close(closed).await;
            }
        }
    }

    async fn close(&mut self, closed: Closed) -> Closed {
        if let Closed::LoginRefused = closed {
            // The connection closes whether or not this times out.
            let _in_time = timeout(REFUSAL_READ_TIMEOUT, self.peer_closes()).await;
        }
        if let Closed::NeverReads | Closed::SlowResponse = closed {
            self.stream.discard_unsent();
        } else {
            self.stream.end();
        }
        if matches!(closed, Closed::Stopping) && self.handler.resets_at_stop() {
            self.stream.reset();
        }
        closed
    }

    /// Discards incoming bytes until the peer disconnects.
    async fn peer_closes(&mut self) {
        let (mut reader, _) = self.stream.split();
        while matches!(self.buffer.read(&mut reader, false).await, Ok(1..)) {
            self.buffer.received.clear();
        }
    }

    async fn turn(&mut self, stop: Pin<&mut impl Future<Output = Closed>>) -> Result<(), Closed> {
        self.look_at_peer();
        self.begin_requests().await?;
        self.collect_replies();
        // A completed request may have authenticated the peer, after which an idle client sends
        // nothing.
        self.look_at_peer();
        if !self.backlog.defers(self.in_flight.is_empty(), || self.stream.unread_bytes()) {
            self.send_queue.send(&mut self.stream, &self.memory.responses)?;
        }
        self.count_requests();
        self.usage.set_responses(&self.send_queue, self.owes_bytes());
        if self.takes_requests() {
            // Deferred to here, where earlier requests are appended and may have freed the buffer.
            let may_borrow = !self.has_to_log_in();
            self.undecoded |=
                self.intake.make_room(&mut self.buffer, may_borrow, &self.handler, &self.memory);
        }
        if self.can_begin() || self.placement.is_returning() && self.in_flight.is_empty() {
            // Collecting responses has unblocked a request that was already read: it made room, or
            // completed the requests ahead of it.
            return Ok(());
        }
        if !self.has_work()
            && let Some(reason) = self.draining.take()
        {
            return Err(reason);
        }
        self.wait(stop).await
    }

    /// Lifts the limits for unauthenticated peers once the peer has authenticated.
    fn look_at_peer(&mut self) {
        if self.draining.is_some() || self.unauthenticated.is_none() || !self.handler.knows_peer() {
            return;
        }
        self.unauthenticated = None;
        if let Some(slot) = &self.slot {
            self.handler.mark_authenticated(slot);
        }
    }

    /// Re-evaluates what the ACLs allow an unauthenticated peer.
    fn look_at_rules(&mut self) {
        self.look_at_peer();
        if self.draining.is_some() || self.handler.knows_peer() {
            return;
        }
        let access = self.handler.anonymous_access();
        if self.unauthenticated.as_ref().is_none_or(|known| known.access != access) {
            self.unauthenticated = Some(Unauthenticated::new(access));
        }
    }

    /// Whether the peer must authenticate before it can do anything else.
    fn has_to_log_in(&self) -> bool {
        self.unauthenticated.as_ref().is_some_and(|peer| peer.access == AnonymousAccess::None)
    }

    /// Rejects an oversized frame from an unauthenticated peer before memory is allocated for it.
    fn check_unauthenticated_frame(&self) -> Result<(), Closed> {
        let most = match self.unauthenticated.as_ref().map(|peer| peer.access) {
            Some(AnonymousAccess::None) => UNAUTHENTICATED_FRAME_BYTES_MAX,
            Some(AnonymousAccess::Read) => READER_FRAME_BYTES_MAX,
            Some(AnonymousAccess::Write) | None => return Ok(()),
        };
        let claimed = claimed_bytes(&self.buffer.received).unwrap_or(0);
        if claimed <= most {
            return Ok(());
        }
        let reason = format!(
            "an unauthenticated client sent a request of {claimed} bytes; the limit before \
             authentication is {most}"
        );
        Err(Closed::BadFrame(reason))
    }

    /// Whether a draining connection must stay open. Requests that the peer sent before it closed
    /// are still executed.
    fn has_work(&self) -> bool {
        !self.in_flight.is_empty()
            || self.owes_bytes()
            || self.owes_last_pushes()
            || (self.intake.is_waiting() && matches!(self.draining, Some(Closed::ByPeer)))
    }

    /// Whether there are bytes waiting to be sent.
    fn owes_bytes(&self) -> bool {
        !self.send_queue.is_empty() || self.stream.owes_bytes()
    }

    /// Whether subscriptions have yet to notify the peer of the shutdown.
    fn owes_last_pushes(&self) -> bool {
        matches!(self.draining, Some(Closed::Stopping)) && self.handler.owes_last_pushes()
    }

    /// Whether a request may begin now.
    fn can_begin(&self) -> bool {
        let is_next = match &self.waiting {
            Some(request) => self.unanswered.admits(self.handler.order(request)),
            None => self.undecoded,
        };
        is_next && self.takes_requests()
    }

    /// Whether the limits allow one more request. Requests that the peer sent before it closed are
    /// still executed.
    fn takes_requests(&self) -> bool {
        let limits =
            if self.has_to_log_in() { self.limits.before_authentication() } else { self.limits };
        matches!(self.draining, None | Some(Closed::ByPeer))
            && self.paused_until.is_none()
            && !self.placement.is_returning()
            && self.in_flight.len() < limits.requests_max
            && self.in_flight_bytes + self.send_queue.len_bytes() < limits.memory_bytes_max
            && self.send_queue.len_bytes() < SEND_QUEUE_BYTES_MAX
            && (!self.usage.is_over_budget(&self.memory) || self.handler.is_node())
    }

    fn count_requests(&mut self) {
        self.usage
            .set_requests(self.in_flight_bytes + self.in_flight.len() * REQUEST_OVERHEAD_BYTES);
    }

    /// Starts the received requests in order, as far as the limits allow.
    async fn begin_requests(&mut self) -> Result<(), Closed> {
        while self.can_begin() {
            self.check_unauthenticated_frame()?;
            let Some(request) =
                self.waiting.take().map_or_else(|| self.decode(), |it| Ok(Some(it)))?
            else {
                self.undecoded = false;
                return Ok(());
            };
            let order = self.handler.order(&request);
            let is_produce = self.handler.is_produce(&request);
            if !is_produce {
                self.placement.start_over();
            }
            if !self.unanswered.admits(order) || self.placement.is_returning() {
                self.waiting = Some(request);
                return Ok(());
            }
            if let Some(peer) =
                self.unauthenticated.as_mut().filter(|peer| peer.access == AnonymousAccess::None)
            {
                peer.step_at = Instant::now();
            }
            let started = self.handler.begin(request).await;
            if is_produce && self.handler.has_written_through() {
                self.placement.count_write();
            } else {
                self.placement.start_over();
            }
            let leases = self.intake.take_leases();
            if let Started::Reply { held_bytes, pending } = started {
                let (held_bytes, pending) = holding(held_bytes, pending, leases);
                self.in_flight_bytes += held_bytes;
                self.unanswered.started(order);
                self.in_flight.push(order, held_bytes, pending);
                self.count_requests();
            }
        }
        Ok(())
    }

    /// Decodes the next request, if it is admitted and complete.
    fn decode(&mut self) -> Result<Option<D::Request>, Closed> {
        if !self.intake.admits(&mut self.handler, &self.buffer.received, &self.memory) {
            return Ok(None);
        }
        let request = self.handler.decode(&mut self.buffer.received);
        let request = request.map_err(|FramingError(reason)| Closed::BadFrame(reason))?;
        if request.is_some() {
            self.intake.decoded(&mut self.buffer);
        }
        Ok(request)
    }

    /// Moves completed responses, in order, and then pushes to the send queue until it is full.
    fn collect_replies(&mut self) {
        while self.send_queue.len_bytes() < SEND_QUEUE_BYTES_MAX {
            let Some(outcome) = self.in_flight.try_next() else { break };
            self.accept(outcome);
        }
        while self.send_queue.len_bytes() < SEND_QUEUE_BYTES_MAX {
            match self.pushes.try_recv() {
                Ok(push) => self.accept_push(push),
                Err(_empty) => break,
            }
        }
        if !self.timings.is_empty() {
            self.handler.sends(&self.timings);
            self.timings.clear();
        }
    }

    fn accept_push(&mut self, reply: Reply) {
        if reply.closes.is_some() {
            self.accept(Answered { order: Order::Beside, held_bytes: 0, reply });
        } else {
            self.send_queue.push(reply);
        }
    }

    fn accept(&mut self, Answered { order, held_bytes, mut reply }: Answered) {
        self.in_flight_bytes -= held_bytes;
        self.unanswered.answered(order);
        if let Some(reason) = reply.closes.take() {
            (self.in_flight, self.in_flight_bytes, self.unanswered) = Default::default();
            self.draining = Some(reason);
        }
        if !reply.pause.is_zero() {
            let until = Instant::now() + reply.pause;
            self.paused_until = self.paused_until.max(Some(until));
        }
        self.timings.extend(reply.timing);
        self.send_queue.push(reply);
    }

    /// Waits for the next event.
    async fn wait(&mut self, stop: Pin<&mut impl Future<Output = Closed>>) -> Result<(), Closed> {
        let has_place = self.waiting.is_none() || self.buffer.received.len() < READ_AHEAD_BYTES_MAX;
        let reads = self.draining.is_none()
            && self.takes_requests()
            && has_place
            && !self.intake.is_waiting();
        let may_borrow = !self.has_to_log_in() && !self.intake.is_upload();
        let has_room = self.send_queue.len_bytes() < SEND_QUEUE_BYTES_MAX;
        // Rare events come first, then reads. Every turn collects and sends ready responses anyway,
        // and a subscription that always has a push ready could otherwise starve the read of its
        // own cancel frame.
        let deadlines = [self.paused_until, self.intake.check_at(), self.usage.check_at()];
        let deadline = deadlines.into_iter().flatten().min();
        let deadline_passes = async { sleep_until(deadline.unwrap_or_else(Instant::now)).await };
        let owes_bytes = self.owes_bytes();
        let (mut reader, writer) = self.stream.split();
        tokio::select! {
            biased;
            reason = stop, if self.draining.is_none() => {
                let is_evicted = matches!(reason, Closed::Evicted);
                let has_lapsed = is_evicted && self.unauthenticated.is_none();
                self.draining = Some(if has_lapsed { Closed::Lapsed } else { reason });
            }
            _ = self.ticks.interval.tick() => self.tick()?,
            granted = self.intake.granted(), if self.intake.is_waiting() => {
                self.intake.resume(granted, &mut self.buffer);
                self.undecoded = true;
            }
            () = deadline_passes, if deadline.is_some() => self.pass_deadline()?,
            read = self.buffer.read(&mut reader, may_borrow), if reads => self.has_read(read?),
            outcome = self.in_flight.next(), if has_room => self.accept(outcome),
            Some(push) = self.pushes.recv(), if has_room => self.accept_push(push),
            writable = writer.writable(), if owes_bytes => writable?,
        }
        Ok(())
    }

    /// Ends a quota pause, and checks the peer's throughput if others wait for its memory.
    fn pass_deadline(&mut self) -> Result<(), Closed> {
        let now = Instant::now();
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.paused_until) {
            self.paused_until = None;
        }
        if is_due(self.intake.check_at()) {
            let arrived_bytes = self.buffer.received.len() + self.stream.unread_bytes();
            self.intake.check_speed(arrived_bytes, &self.memory)?;
        }
        if is_due(self.usage.check_at()) {
            // If the broker is busy, the socket may have been writable for a while.
            self.send_queue.send(&mut self.stream, &self.memory.responses)?;
            let checked = self.usage.check_speed(&self.send_queue, &self.memory);
            return if self.handler.is_node() { Ok(()) } else { checked };
        }
        Ok(())
    }

    fn has_read(&mut self, bytes: usize) {
        if bytes == 0 {
            // This may be a half-close, so in-flight requests still get their responses.
            self.draining = Some(Closed::ByPeer);
            return;
        }
        self.backlog.has_read(self.buffer.received.len());
        self.undecoded = true;
        self.ticks.received = true;
    }

    /// Enforces the send, idle and authentication timeouts, and frees the buffer of a quiet connection.
    fn tick(&mut self) -> Result<(), Closed> {
        self.look_at_rules();
        self.handler.tick();
        self.placement.tick();
        if self.has_to_log_in()
            && self.unauthenticated.as_ref().is_some_and(Unauthenticated::is_overdue)
        {
            return Err(Closed::Unauthenticated);
        }
        if self.memory.uploads.waiting() > 0 && !self.handler.is_node() {
            let is_stalled = !self.ticks.received && self.stream.unread_bytes() == 0;
            let wait_max = self.limits.send_timeout * MEMORY_WAIT_SEND_TIMEOUTS;
            self.intake.check_memory_wait(wait_max, &self.buffer, is_stalled)?;
        }
        let owes_bytes = self.owes_bytes();
        // Some clients read only while their application calls them. A node always reads.
        let may_pause = !self.handler.is_node() && !self.usage.is_over_budget(&self.memory);
        let ticks = &mut self.ticks;
        let stalled = owes_bytes && !self.send_queue.take_progress();
        ticks.stalled = if stalled { ticks.stalled + 1 } else { 0 };
        if ticks.stalled >= ticks.stalled_max && (!may_pause || ticks.stalled >= ticks.idle_max) {
            return Err(Closed::NeverReads);
        }
        if let Some(reason) = &self.draining {
            ticks.draining += 1;
            if ticks.draining > DRAIN_TICKS_MAX {
                tracing::debug!(%reason, in_flight = self.in_flight.len(), "closed with requests in flight");
                return Err(self.draining.take().unwrap_or(Closed::ByPeer));
            }
        }
        let received = std::mem::take(&mut ticks.received);
        let idle = !received
            && self.paused_until.is_none()
            && !self.intake.is_waiting()
            && self.in_flight.is_empty()
            && !self.handler.has_subscriptions();
        ticks.idle = if idle { ticks.idle + 1 } else { 0 };
        if !received {
            self.buffer.release();
        }
        if ticks.idle > ticks.idle_max { Err(Closed::Idle) } else { Ok(()) }
    }
}

/// The value of the first frame's length prefix, which excludes the prefix itself.
fn claimed_bytes(received: &[u8]) -> Option<usize> {
    received.first_chunk::<LENGTH_FIELD_BYTES>().map(|length| u32::from_be_bytes(*length) as usize)
}

/// Makes a request hold its `leases` until its response is ready. Also returns the bytes that they
/// do not cover.
fn holding(held_bytes: usize, pending: Pending, leases: Vec<Lease>) -> (usize, Pending) {
    match pending {
        Pending::Ready(reply) => (held_bytes + reply.heap_bytes, Pending::Ready(reply)),
        waiting if leases.is_empty() => (held_bytes, waiting),
        Pending::Waiting(reply) => {
            let held_bytes = held_bytes.saturating_sub(leases.iter().map(Lease::bytes).sum());
            let reply = async move {
                let _leases = leases;
                reply.await
            };
            (held_bytes, Pending::Waiting(Box::pin(reply)))
        }
    }
}
