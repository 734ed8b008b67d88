//! The native protocol: decodes frames into requests for `service`, and encodes the responses.
//!
//! [`dispatch`] has one arm for each API, and [`admission`] decides who may send it and when.
//! Requests that need more than a call of `service` have their own files. This crate makes no
//! decisions about topics or logs.

#![expect(missing_debug_implementations, reason = "many types hold futures or sockets")]

mod act_for;
mod admission;
mod audit;
mod cluster;
mod dispatch;
mod fetch;
mod handshake;
mod head;
mod login;
mod members;
mod metadata;
mod produce;
mod relay;
mod replicate;
mod reply;
mod subscribe;

use std::{collections::HashMap, ops::RangeInclusive, sync::Arc};

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use tidemark_cluster::copies::Process;
use tidemark_connection::{
    Closed, Connection, FramingError, Inspection, Order, Pending, ProducerThreads, ProtocolHandler,
    Reply, Started,
};
use tidemark_controller::FeatureLevel;
use tidemark_mirror::Mirrors;
use tidemark_protocol::{
    api::Api,
    frame::{FRAME_BYTES_MIN, Frame, FrameDecoder, FrameKind},
    messages::CreditHeader,
};
use tidemark_runtime::metrics::{Protocol, Timing};
use tidemark_security::{
    access::{AnonymousAccess, Caller, ConnectionSlot, Identity},
    login::Session,
    quotas::Admitted,
};
use tidemark_service::{Guarded, broker::Broker, produce::ProduceSession, throttle::Reservation};
use tokio::sync::{mpsc, oneshot};

pub use self::handshake::{HandshakeError, exchange_prefaces};
use self::subscribe::Subscriptions;

/// When this many fetches are registered for cancellation, the completed ones are removed.
const CANCELLABLE_KEPT_MAX: usize = 64;
const TOKEN_EXPIRED: &str = "its token has expired";

/// One client connection in the native protocol.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts about the peer")]
pub struct NativeHandler {
    pub broker: Guarded,
    mirrors: Arc<Mirrors>,
    session: Session,
    decoder: FrameDecoder,
    subscriptions: Subscriptions,
    /// The fetches that may still be waiting, by correlation id. The connection's limit on requests
    /// in flight bounds this map.
    cancellable: HashMap<u32, oneshot::Sender<()>>,
    pushes: mpsc::Sender<Reply>,
    produce_session: ProduceSession,
    /// The replication stream, if the peer is a follower of this broker.
    stream: Option<replicate::Stream>,
    /// The connection to another broker, if all frames are forwarded there.
    relay: Option<relay::Relay>,
    /// The number that identifies this connection within the process.
    connection: u64,
    /// Whether the client has introduced itself as a node of this cluster.
    is_introduced: bool,
    /// The process that the node named in its introduction, which tells it from copies of the node.
    process: Option<Arc<Process>>,
    /// Whether the introduction was accepted at a time when nodes needed no certificate.
    introduced_without_certificate: bool,
    /// The highest feature level that the client supports, if it is a node.
    peer_level: FeatureLevel,
    /// Whether a broker sends its heartbeats over this connection.
    has_heartbeats: bool,
    /// The quota that is reserved for the next request.
    reservation: Option<Reservation>,
    pub admitted: Admitted,
    pub is_encrypted: bool,
}

impl Drop for NativeHandler {
    fn drop(&mut self) {
        // A node that shuts down closes its connections itself, which says nothing about the brokers.
        if self.has_heartbeats
            && !self.broker.tasks.shutdown().has_started()
            && let Some(local) = self.broker.control.local()
        {
            local.connection_closed(self.connection);
        }
    }
}

/// Serves a connection until it ends or `stop` completes. The future is boxed, so that this crate
/// compiles the request path, and not the caller's.
pub fn serve(
    connection: Connection<NativeHandler>,
    threads: ProducerThreads,
    stop: BoxFuture<'static, Closed>,
) -> BoxFuture<'static, Closed> {
    Box::pin(connection.run_with(threads, stop))
}

impl NativeHandler {
    /// Creates the handler of a new connection. Subscriptions send their frames to `pushes`.
    pub fn new(
        broker: Arc<Broker>,
        mirrors: Arc<Mirrors>,
        caller: Caller,
        pushes: mpsc::Sender<Reply>,
    ) -> Self {
        let max_frame_bytes = usize::try_from(broker.config.max_frame_bytes).unwrap_or(usize::MAX);
        Self {
            subscriptions: Subscriptions::new(&broker, pushes.clone()),
            connection: broker.next_connection(),
            broker: Guarded::new(broker, caller),
            mirrors,
            session: Session::default(),
            decoder: FrameDecoder::new(max_frame_bytes),
            cancellable: HashMap::new(),
            pushes,
            produce_session: ProduceSession::new(Protocol::Native),
            stream: None,
            relay: None,
            is_introduced: false,
            process: None,
            introduced_without_certificate: false,
            peer_level: FeatureLevel::default(),
            has_heartbeats: false,
            reservation: None,
            admitted: Admitted::Anyone,
            is_encrypted: false,
        }
    }

    /// If a SASL exchange has succeeded since the last call, runs the connection's further requests
    /// as the authenticated user.
    fn apply_authentication(&mut self) {
        if let Some(identity) = self.session.take_identity() {
            self.broker.log_in(identity);
        }
    }

    fn credit(&mut self, frame: &Frame) -> Started {
        match frame.message::<CreditHeader>() {
            Ok(credit) => self.subscriptions.add_credit(frame.correlation, credit.bytes),
            Err(error) => return closing(error.to_string()),
        }
        Started::Silent
    }

    /// Cancels a waiting fetch or a subscription. Other requests complete soon without it.
    fn cancel(&mut self, correlation: u32) {
        if let Some(cancel) = self.cancellable.remove(&correlation) {
            // Sending fails if the fetch has completed already.
            cancel.send(()).ok();
        }
        self.subscriptions.cancel(correlation);
    }

    /// Registers a request that a cancel frame may end.
    fn make_cancellable(&mut self, correlation: u32) -> oneshot::Receiver<()> {
        if self.cancellable.len() >= CANCELLABLE_KEPT_MAX {
            self.cancellable.retain(|_, cancel| !cancel.is_closed());
        }
        let (cancel, cancelled) = oneshot::channel();
        self.cancellable.insert(correlation, cancel);
        cancelled
    }
}

impl ProtocolHandler for NativeHandler {
    type Request = Frame;

    fn frame_lengths(&self) -> RangeInclusive<usize> {
        FRAME_BYTES_MIN..=usize::try_from(self.broker.config.max_frame_bytes).unwrap_or(usize::MAX)
    }

    fn inspect(&mut self, head: &[u8], frame_bytes: usize) -> Inspection {
        // On a relayed connection, the target broker applies the quotas.
        if self.relay.is_some() {
            Inspection::Plain
        } else {
            head::inspect(self, head, frame_bytes)
        }
    }

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FramingError> {
        match self.decoder.decode(buffer).map_err(|error| FramingError(error.to_string()))? {
            Some(Frame { kind: kind @ (FrameKind::Response | FrameKind::Push), .. }) => {
                Err(FramingError(format!("a client sent a {kind:?} frame")))
            }
            frame => Ok(frame),
        }
    }

    /// Requests run concurrently, apart from the work that `begin` does before it returns. They must
    /// not wait for each other, because one native connection serves all producers, group members
    /// and admin clients of a process.
    fn order(&self, _request: &Frame) -> Order {
        Order::Beside
    }

    /// Credit and cancel frames are not requests, and get no reply.
    async fn begin(&mut self, frame: Frame) -> Started {
        if let Admitted::NodesOnly(excess) = self.admitted
            && !self.is_node()
            // A node without data cannot introduce itself yet.
            && ![Api::Introduce, Api::QuorumHello].map(Api::number).contains(&frame.api)
        {
            self.broker.connection_refused(excess);
            return closing(excess.to_string());
        }
        if self.session.has_expired(&self.broker.clock) {
            return closing(TOKEN_EXPIRED.to_owned());
        }
        if let Some(relay) = &self.relay {
            return relay.forward(frame);
        }
        match frame.kind {
            FrameKind::Credit => self.credit(&frame),
            FrameKind::Cancel => {
                self.cancel(frame.correlation);
                Started::Silent
            }
            _ => {
                self.apply_authentication();
                dispatch::dispatch(self, frame).await
            }
        }
    }

    fn sends(&self, timings: &[Timing]) {
        self.broker.metrics.requests().sent(timings, self.broker.clock.now());
    }

    fn is_produce(&self, frame: &Frame) -> bool {
        frame.api == Api::Produce.number() && self.relay.is_none()
    }

    fn has_written_through(&self) -> bool {
        self.produce_session.has_written_through()
    }

    fn set_may_block(&mut self, may_block: bool) {
        self.produce_session.set_may_block(may_block);
    }

    fn knows_peer(&mut self) -> bool {
        self.apply_authentication();
        self.is_node() || self.broker.caller().identity != Identity::Anonymous
    }

    fn is_node(&self) -> bool {
        matches!(self.broker.caller().identity, Identity::Node(_))
            || (self.is_introduced && !self.broker.demands_certificates())
    }

    fn anonymous_access(&self) -> AnonymousAccess {
        self.broker.anonymous_access()
    }

    fn mark_authenticated(&self, slot: &ConnectionSlot) {
        self.broker.mark_authenticated(self.broker.caller(), slot);
    }

    /// A subscriber receives records without sending a frame.
    fn tick(&mut self) {
        if self.session.has_expired(&self.broker.clock) {
            // If the queue is full, the next tick tries again.
            drop(self.pushes.try_send(Reply::closing(TOKEN_EXPIRED.to_owned())));
        }
    }

    fn has_subscriptions(&self) -> bool {
        !self.subscriptions.is_empty() || self.stream.is_some() || self.relay.is_some()
    }

    /// Only subscriptions end with a final push. A follower learns from the closed connection that
    /// its stream has ended.
    fn owes_last_pushes(&self) -> bool {
        !self.subscriptions.is_empty()
    }
}

/// Closes the connection once the responses to all earlier requests are sent.
fn closing(reason: String) -> Started {
    Started::Reply { held_bytes: 0, pending: Pending::Ready(Reply::closing(reason)) }
}
