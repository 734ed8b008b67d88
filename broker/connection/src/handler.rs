//! The interface between a connection and its protocol, which decodes and starts requests. The
//! connection only sees bytes.

use std::{future::Future, ops::RangeInclusive, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use tidemark_runtime::{memory::Lease, metrics::Timing};
use tidemark_security::access::{AnonymousAccess, ConnectionSlot};
use tidemark_storage::disk::FileSlice;

use crate::Closed;

/// The protocol implementation for one connection.
pub trait ProtocolHandler: Send {
    type Request: Send;

    /// The valid frame lengths. [`Self::decode`] rejects any other from the length prefix alone.
    fn frame_lengths(&self) -> RangeInclusive<usize>;

    /// Inspects the start of a frame of `frame_bytes`, before memory is reserved for all of it.
    /// Called once per frame, and again after [`Inspection::Incomplete`].
    fn inspect(&mut self, _head: &[u8], _frame_bytes: usize) -> Inspection {
        Inspection::Plain
    }

    /// Takes exactly one frame from the front of `buffer`, or returns `None` if it is incomplete.
    /// An error closes the connection, because the frame boundaries are lost.
    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Self::Request>, FramingError>;

    /// Which earlier requests this one waits for before it begins.
    fn order(&self, request: &Self::Request) -> Order;

    /// Starts a request, and does everything that must happen before the next one may start. The
    /// connection is blocked while this waits, for example for room in a bounded queue. The future
    /// in the result completes the request.
    fn begin(&mut self, request: Self::Request) -> impl Future<Output = Started> + Send;

    fn is_produce(&self, request: &Self::Request) -> bool {
        self.order(request) == Order::Produce
    }

    /// Whether the last produce request had batches that must reach a file before their acknowledgement, and so
    /// cannot stay in the write cache.
    fn has_written_through(&self) -> bool {
        false
    }

    /// Says whether the requests that begin from now on may touch files on the current thread.
    fn set_may_block(&mut self, _may_block: bool) {}

    /// Called with the timings of responses that are about to be sent.
    fn sends(&self, _timings: &[Timing]) {}

    /// Whether the peer is authenticated, or exempt from authentication.
    fn knows_peer(&mut self) -> bool;

    /// Whether the peer is another node of the cluster. Nodes never wait for memory.
    fn is_node(&self) -> bool {
        false
    }

    /// The permissions of an unauthenticated peer.
    fn anonymous_access(&self) -> AnonymousAccess;

    /// Exempts the connection from eviction while its credentials remain valid.
    fn mark_authenticated(&self, slot: &ConnectionSlot);

    /// Called every few seconds, to expire state of the connection.
    fn tick(&mut self) {}

    /// Whether the peer awaits pushes, so that its silence is normal.
    fn has_subscriptions(&self) -> bool;

    /// Whether a push has yet to notify the peer of the shutdown.
    fn owes_last_pushes(&self) -> bool;

    /// Whether to reset the connection after closing it on shutdown, so that the peer's next write
    /// fails.
    fn resets_at_stop(&self) -> bool {
        false
    }
}

/// The result of inspecting the start of a frame.
pub enum Inspection {
    /// More bytes are needed.
    Incomplete,
    Plain,
    /// The response may be far larger than the request.
    LargeResponse,
    /// The client is throttled until this future completes.
    Throttled(BoxFuture<'static, ()>),
}

/// Which earlier requests on its connection a request waits for before it starts. It runs
/// concurrently with all others.
///
/// Responses are sent in request order anyway, so waiting costs the client little.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Waits only for requests that are [`Self::Alone`]; no request waits for it.
    Beside,
    /// Waits for group and `Alone` requests. Produce requests are pipelined, because partitions
    /// append them in the order in which they start.
    Produce,
    /// Waits for produce and `Alone` requests. Group requests are pipelined, because coordinators
    /// process them in the order in which they start.
    Group,
    /// Waits for all earlier requests except `Beside` ones, and all later requests wait for it.
    Alone,
}

/// The number of in-flight requests of each ordering class.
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

    pub(super) fn started(&mut self, order: Order) {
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
pub struct FramingError(pub String);

/// The result of starting a request.
pub enum Started {
    /// The request has no response.
    Silent,
    /// The request has a response. `held_bytes` is an upper bound on the memory that both use until
    /// it is ready.
    Reply { held_bytes: usize, pending: Pending },
}

/// A response that is ready or still to be awaited.
pub enum Pending {
    Ready(Reply),
    Waiting(BoxFuture<'static, Reply>),
}

/// One response frame: a head, followed by payload slices that are sent without copying. An empty
/// reply sends nothing, but keeps its position in the response order.
pub struct Reply {
    pub head: Bytes,
    pub payload: Vec<FileSlice>,
    pub placed: Option<Box<dyn FnOnce() + Send>>,
    /// For [`ProtocolHandler::sends`].
    pub(super) timing: Option<Timing>,
    /// If set, the connection closes after this reply, for this reason.
    pub(super) closes: Option<Closed>,
    /// How long the broker stops reading requests from this connection.
    pub(super) pause: Duration,
    /// The part of the frame that is neither in the page cache nor covered by `lease`.
    pub(super) heap_bytes: usize,
    /// Held until the frame is sent.
    pub(super) lease: Option<Lease>,
}

impl Reply {
    pub fn new(head: Bytes, payload: Vec<FileSlice>) -> Self {
        let (placed, timing, closes, pause, lease) = Default::default();
        Self { heap_bytes: head.len(), head, payload, placed, timing, closes, pause, lease }
    }

    /// For a payload that is not entirely in the page cache: `heap_bytes` of the frame are
    /// accounted as an unsent response, and `lease` covers the rest.
    #[must_use]
    pub fn holding(self, heap_bytes: usize, lease: Option<Lease>) -> Self {
        Self { heap_bytes, lease, ..self }
    }

    /// Closes the connection after the earlier responses, without responding to this or any later
    /// request.
    pub fn closing(reason: String) -> Self {
        Self { closes: Some(Closed::BadFrame(reason)), ..Self::nothing() }
    }

    /// Closes the connection because the node is still starting and cannot authorize the client
    /// yet.
    pub fn too_early() -> Self {
        Self { closes: Some(Closed::Starting), ..Self::nothing() }
    }

    /// Closes a relayed connection, because the one to the other broker has ended.
    pub fn relay_ended() -> Self {
        Self { closes: Some(Closed::ByPeer), ..Self::nothing() }
    }

    /// Marks the reply as an authentication failure. The connection closes after it, and later
    /// requests get no response.
    #[must_use]
    pub fn refusing_login(self) -> Self {
        Self { closes: Some(Closed::LoginRefused), ..self }
    }

    pub fn nothing() -> Self {
        Self::new(Bytes::new(), Vec::new())
    }

    /// Throttles the client, which has exceeded its quota, for `pause`.
    #[must_use]
    pub fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Includes the reply in the latency metrics.
    #[must_use]
    pub fn with_timing(self, timing: Timing) -> Self {
        Self { timing: Some(timing), ..self }
    }

    /// Calls `placed` when the frame enters the send queue.
    #[must_use]
    pub fn when_placed(self, placed: impl FnOnce() + Send + 'static) -> Self {
        assert!(self.placed.is_none(), "a reply tells only one that it is placed");
        Self { placed: Some(Box::new(placed)), ..self }
    }
}
