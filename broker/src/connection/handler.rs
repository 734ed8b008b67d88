//! The protocol behind a connection: decodes requests and begins them. A connection sees bytes,
//! never an API.

use std::{future::Future, ops::RangeInclusive, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use tidemark_storage::disk::FileSlice;

use super::Closed;
use crate::{
    access::{Allowance, Place},
    memory::Lease,
    metrics::Timing,
};

/// One protocol, on one connection.
pub(crate) trait ProtocolHandler: Send {
    type Request: Send;

    /// The lengths that a frame may claim. [`Self::decode`] rejects any other from the length field alone.
    fn frame_lengths(&self) -> RangeInclusive<usize>;

    /// Looks at the beginning of a frame of `frame_bytes`, before there is memory for all of it. It
    /// is called once for each frame, and again after [`Inspection::Incomplete`].
    fn inspect(&mut self, _head: &[u8], _frame_bytes: usize) -> Inspection {
        Inspection::Plain
    }

    /// Takes exactly one frame off the front of `buffer`. `None`: more bytes are needed. After an
    /// error the connection closes, because the frame boundaries are lost.
    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Self::Request>, FramingError>;

    /// Which earlier requests this one waits for before it begins.
    fn order(&self, request: &Self::Request) -> Order;

    /// Begins a request: does everything that must happen before the next request may begin. Waits
    /// only for room in a bounded queue. The returned future finishes the request.
    fn begin(&mut self, request: Self::Request) -> impl Future<Output = Begun> + Send;

    /// Learns of timed replies that are about to be sent.
    fn sends(&self, _timings: &[Timing]) {}

    /// Whether the peer has logged in, or is one that need not.
    fn knows_peer(&mut self) -> bool;

    /// Whether the peer is another node of the cluster. Those never wait for memory.
    fn is_node(&self) -> bool {
        false
    }

    /// What a peer may do that has not logged in.
    fn allowance(&self) -> Allowance;

    /// Exempts the connection from eviction while its credentials remain valid.
    fn seat(&self, place: &Place);

    /// Called every few seconds, to expire state of the connection.
    fn tick(&mut self) {}

    /// Whether the peer awaits pushes, so that its silence is normal.
    fn has_subscriptions(&self) -> bool;

    /// Whether a push must still tell the peer that the broker stops.
    fn owes_last_pushes(&self) -> bool;

    /// Whether a reset should follow the end of the connection when the broker stops. The peer's next write fails then.
    fn resets_at_stop(&self) -> bool {
        false
    }
}

/// What the beginning of a frame says.
pub(crate) enum Inspection {
    /// More bytes are needed.
    Incomplete,
    Plain,
    /// The response may be far larger than the request.
    LargeResponse,
    /// The client is over its quota until this completes.
    Throttled(BoxFuture<'static, ()>),
}

/// Which earlier requests of its connection a request waits for before it begins. All others run
/// side by side with it.
///
/// Replies leave in the order of the requests in any case, so waiting costs a client little.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Waits only for requests that are [`Self::Alone`]; no request waits for it.
    Beside,
    /// Waits for all but produce requests: partitions append those in the order in which they
    /// begin.
    Produce,
    /// Waits for all but requests to group coordinators, which process those in the order in which
    /// they begin.
    Group,
    /// Waits for all earlier requests, and all later ones wait for it.
    Alone,
}

/// Requests that have begun and are not answered, counted by their order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unanswered {
    produce: usize,
    group: usize,
    alone: usize,
}

impl Unanswered {
    /// Whether the next request may begin.
    pub(super) fn admits(self, order: Order) -> bool {
        let Self { produce, group, alone } = self;
        let others = match order {
            Order::Beside => 0,
            Order::Produce => group,
            Order::Group => produce,
            Order::Alone => produce + group,
        };
        alone + others == 0
    }

    pub(super) fn begun(&mut self, order: Order) {
        if let Some(count) = self.count(order) {
            *count += 1;
        }
    }

    pub(super) fn answered(&mut self, order: Order) {
        if let Some(count) = self.count(order) {
            *count -= 1;
        }
    }

    fn count(&mut self, order: Order) -> Option<&mut usize> {
        match order {
            Order::Beside => None,
            Order::Produce => Some(&mut self.produce),
            Order::Group => Some(&mut self.group),
            Order::Alone => Some(&mut self.alone),
        }
    }
}

/// Why the rest of a byte stream cannot be decoded.
#[derive(Debug)]
pub(crate) struct FramingError(pub(crate) String);

/// How a request began.
pub(crate) enum Begun {
    /// It gets no reply.
    Silent,
    /// It gets a reply. `held_bytes`: an upper bound on the memory that request and reply use until
    /// then.
    Reply { held_bytes: usize, pending: Pending },
}

/// A reply, finished or to be awaited.
pub(crate) enum Pending {
    Ready(Reply),
    Waiting(BoxFuture<'static, Reply>),
}

/// The bytes of one frame: a head, then payload slices that are sent without a copy. An empty reply
/// sends nothing, but keeps its place in the order.
pub(crate) struct Reply {
    pub(crate) head: Bytes,
    pub(crate) payload: Vec<FileSlice>,
    pub(crate) placed: Option<Box<dyn FnOnce() + Send>>,
    /// For [`ProtocolHandler::sends`].
    pub(super) timing: Option<Timing>,
    /// Set when the connection closes after this reply: the reason.
    pub(super) closes: Option<Closed>,
    /// How long the broker reads no further request of this connection.
    pub(super) pause: Duration,
    /// The part of the frame that is neither in the page cache nor covered by `lease`.
    pub(super) heap_bytes: usize,
    /// Held until the frame is sent.
    pub(super) lease: Option<Lease>,
}

impl Reply {
    pub(crate) fn new(head: Bytes, payload: Vec<FileSlice>) -> Self {
        let (placed, timing, closes, pause, lease) = Default::default();
        Self { heap_bytes: head.len(), head, payload, placed, timing, closes, pause, lease }
    }

    /// For a payload that is not all in the page cache: `heap_bytes` of the frame count as an unsent
    /// response, and `lease` covers the rest.
    pub(crate) fn holding(self, heap_bytes: usize, lease: Option<Lease>) -> Self {
        Self { heap_bytes, lease, ..self }
    }

    /// Closes the connection after the earlier replies, without an answer to this request or any
    /// later one.
    pub(crate) fn closing(reason: String) -> Self {
        Self { closes: Some(Closed::BadFrame(reason)), ..Self::nothing() }
    }

    /// Closes the connection of a client that the node cannot decide on yet.
    pub(crate) fn too_early() -> Self {
        Self { closes: Some(Closed::Starting), ..Self::nothing() }
    }

    /// Also closes the connection, without an answer to any later request: it refuses a login.
    pub(crate) fn refusing_login(self) -> Self {
        Self { closes: Some(Closed::LoginRefused), ..self }
    }

    pub(crate) fn nothing() -> Self {
        Self::new(Bytes::new(), Vec::new())
    }

    /// Also has the client wait, because it is over its quota.
    pub(crate) fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Also counts in the metrics of latency.
    pub(crate) fn with_timing(self, timing: Timing) -> Self {
        Self { timing: Some(timing), ..self }
    }

    /// Also calls `placed` when the frame takes its place in the send queue.
    pub(crate) fn when_placed(self, placed: impl FnOnce() + Send + 'static) -> Self {
        assert!(self.placed.is_none(), "a reply tells only one that it is placed");
        Self { placed: Some(Box::new(placed)), ..self }
    }
}
