//! A connection to one broker: pipelined requests, in-order responses, and interleaved pushes.
//!
//! It handles frames and correlation ids, but no specific API. It never reconnects or retries. When
//! the connection is lost, all in-flight requests fail immediately, each reporting whether it was
//! sent, and the owner decides how to proceed.
//!
//! Two tasks drive it. The writer takes requests from a bounded queue and writes all available ones
//! with a single system call. The reader decodes frames and dispatches them to the callers. Both
//! exit when the last [`Connection`] is dropped.

mod buffers;
mod dial;
mod pending;
mod reader;
#[cfg(feature = "tls")]
mod socket;
mod stream;
mod writer;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    Failure,
    api::{Api, Request},
    frame::{Frame, FrameError, FrameKind, encode_head},
    messages::CreditHeader,
};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{Instant, timeout_at},
};
use tokio_util::sync::{CancellationToken, DropGuard};

#[cfg(feature = "tls")]
pub(crate) use self::socket::Socket;
use crate::{
    config::Settings,
    erased::{AnyRequest, AnyResponse, Asking},
    error::{ConnectError, RequestError},
    tasks,
};
use pending::{Answer, Pending, PendingRequest};
use writer::Outgoing;

/// Credit and cancel frames that may wait for the writer, in addition to the requests in flight.
const CONTROL_FRAMES_QUEUED_MAX: usize = 64;
/// Pushes that may wait for a subscriber before the reader stops reading.
const PUSHES_QUEUED_MAX: usize = 64;

/// An established connection, until it is lost.
pub(crate) struct Connection {
    address: Arc<str>,
    outgoing: mpsc::Sender<Outgoing>,
    in_flight: Arc<Semaphore>,
    pending: Arc<Pending>,
    next_correlation: AtomicU32,
    request_timeout: Duration,
    /// When its login is about to expire.
    pub(crate) renew_at: Option<Instant>,
    _tasks_end: DropGuard,
}

impl Connection {
    /// Resolves `address`, connects and agrees on a protocol version, within `connect_timeout`.
    pub(crate) async fn open(address: &str, config: &Settings) -> Result<Self, ConnectError> {
        let address: Arc<str> = address.into();
        let stream = dial::dial(&address, &config.security, config.connect_timeout).await?;
        let (read_half, write_half) = stream.split();
        let queue = config.max_in_flight + CONTROL_FRAMES_QUEUED_MAX;
        let (outgoing, to_write) = mpsc::channel(queue);
        let pending = Arc::new(Pending::new(address.clone()));
        let stop = CancellationToken::new();
        let writing = writer::run(write_half, to_write, pending.clone(), stop.clone());
        tasks::spawn("connection-writer", &address, writing);
        let reading = reader::run(read_half, pending.clone(), stop.clone());
        tasks::spawn("connection-reader", &address, reading);
        Ok(Self {
            address,
            outgoing,
            in_flight: Arc::new(Semaphore::new(config.max_in_flight)),
            pending,
            next_correlation: AtomicU32::new(1),
            request_timeout: config.request_timeout,
            renew_at: None,
            _tasks_end: stop.drop_guard(),
        })
    }

    /// Whether the connection is known to be lost.
    pub(crate) fn is_lost(&self) -> bool {
        self.pending.is_lost()
    }

    /// Whether further requests should use it.
    pub(crate) fn is_usable(&self) -> bool {
        !self.is_lost() && self.renew_at.is_none_or(|at| Instant::now() < at)
    }

    /// Sends a request and waits for its answer until `deadline`.
    ///
    /// `broker_wait` is how long the request itself asks the broker to wait. If the broker is
    /// silent for longer than that and the request timeout, the connection is closed. Dropping the
    /// future abandons the answer, not the request.
    pub(crate) async fn request<R: Request>(
        &self,
        request: &R,
        payload: Vec<Bytes>,
        broker_wait: Duration,
        deadline: Instant,
    ) -> Result<(R::Response, Bytes), RequestError> {
        let correlation = self.correlation();
        let frame = Self::request_frame(R::API, correlation, request, payload)?;
        let response = self.exchange(R::API, frame, correlation, broker_wait, deadline).await?;
        self.decode(R::API, response)
    }

    /// Like [`Self::request`], without payloads, for a request that the broker does not hold.
    pub(crate) async fn ask<R: Request>(
        &self,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.ask_held(request, Duration::ZERO, deadline).await
    }

    /// Like [`Self::ask`], for a request that the broker may hold for `broker_wait`.
    pub(crate) async fn ask_held<R: Request>(
        &self,
        request: &R,
        broker_wait: Duration,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.ask_erased(request, broker_wait, deadline).await.map(AnyResponse::typed::<R>)
    }

    /// [`Self::ask_held`] for a request of any type.
    #[inline(never)]
    pub(crate) fn ask_erased<'a>(
        &'a self,
        request: &'a dyn AnyRequest,
        broker_wait: Duration,
        deadline: Instant,
    ) -> Asking<'a> {
        Box::pin(async move {
            let api = request.api();
            let correlation = self.correlation();
            let head = request.encode(correlation).map_err(|error| unsendable(&error))?;
            let frame = Outgoing { head, ..Outgoing::default() };
            let response = self.exchange(api, frame, correlation, broker_wait, deadline).await?;
            self.outcome(api, &response, |frame| request.decode_response(frame))
        })
    }

    /// Sends the frame of a request, and returns that of its response.
    async fn exchange(
        &self,
        api: Api,
        frame: Outgoing,
        correlation: u32,
        broker_wait: Duration,
        deadline: Instant,
    ) -> Result<Frame, RequestError> {
        let begun = Instant::now();
        let timed_out = |sent| self.timed_out(api, begun, sent);
        let submitted = timeout_at(deadline, self.enqueue(frame, correlation, broker_wait)).await;
        let answer = submitted.map_err(|_| timed_out(false))??;
        timeout_at(deadline, self.receive(answer)).await.map_err(|_| {
            self.pending.abandon();
            timed_out(true)
        })?
    }

    /// Sends a request that has no answer. Returns when the kernel has all of it: from then on it
    /// is sent even if this connection or the process ends. Dropping the future withdraws the
    /// request unless it is being written already.
    pub(crate) async fn send_unanswered<R: Request>(
        &self,
        request: &R,
        payload: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let api = R::API;
        let correlation = self.correlation();
        let mut frame = Self::request_frame(api, correlation, request, payload)?;
        let (written, is_written) = oneshot::channel();
        frame.written = Some(written);
        let begun = Instant::now();
        let timed_out = |sent| self.timed_out(api, begun, sent);
        let queued = timeout_at(deadline, self.outgoing.send(frame)).await;
        queued.map_err(|_| timed_out(false))?.map_err(|_closed| self.pending.loss(false))?;
        let written = timeout_at(deadline, is_written).await;
        if written.map_err(|_| timed_out(true))?.is_err() {
            // The writer records why it ends before it has ended.
            self.pending.wait_lost().await;
            return Err(self.pending.loss(true));
        }
        Ok(())
    }

    /// Opens a subscription. Registers for its pushes before it sends the request.
    pub(crate) async fn subscribe<R: Request>(
        self: &Arc<Self>,
        request: &R,
        deadline: Instant,
    ) -> Result<(R::Response, Subscription), RequestError> {
        let correlation = self.correlation();
        let (to_subscriber, pushes) = mpsc::channel(PUSHES_QUEUED_MAX);
        self.pending.add_subscriber(correlation, to_subscriber);
        let subscription =
            Subscription { connection: self.clone(), correlation, api: R::API, pushes };
        let asking = async {
            let frame = Self::request_frame(R::API, correlation, request, Vec::new())?;
            let answer = self.enqueue(frame, correlation, Duration::ZERO).await?;
            self.decode(R::API, self.receive(answer).await?)
        };
        match timeout_at(deadline, asking).await {
            Ok(answered) => answered.map(|(response, _)| (response, subscription)),
            Err(_) => Err(RequestError::TimedOut {
                address: self.address.clone(),
                api: R::API.name(),
                after: self.request_timeout,
                sent: true,
            }),
        }
    }

    async fn enqueue(
        &self,
        mut frame: Outgoing,
        correlation: u32,
        broker_wait: Duration,
    ) -> Result<oneshot::Receiver<Answer>, RequestError> {
        let slot = self.in_flight.clone().acquire_owned().await;
        let slot = slot.expect("the semaphore of a connection is never closed");
        let (answer, receiver) = oneshot::channel();
        let timeout = broker_wait + self.request_timeout;
        frame.request = Some(PendingRequest::new(correlation, timeout, answer, slot));
        self.outgoing.send(frame).await.map_err(|_closed| self.pending.loss(false))?;
        Ok(receiver)
    }

    async fn receive(&self, answer: oneshot::Receiver<Answer>) -> Result<Frame, RequestError> {
        match answer.await {
            Ok(answer) => answer,
            // The writer dropped the request without writing it.
            Err(_) => Err(self.pending.loss(false)),
        }
    }

    fn decode<T: DeserializeOwned>(
        &self,
        api: Api,
        frame: Frame,
    ) -> Result<(T, Bytes), RequestError> {
        Ok((self.outcome(api, &frame, Frame::message)?, frame.payload))
    }

    fn outcome<T>(
        &self,
        api: Api,
        frame: &Frame,
        decode: impl FnOnce(&Frame) -> Result<Result<T, Failure>, FrameError>,
    ) -> Result<T, RequestError> {
        if frame.api != api.number() {
            let detail = format!("responded to {} with api {}", api.name(), frame.api);
            return Err(self.protocol_error(&detail));
        }
        let outcome = decode(frame).map_err(|error| self.protocol_error(&error.to_string()))?;
        outcome.map_err(RequestError::Refused)
    }

    fn request_frame(
        api: Api,
        correlation: u32,
        request: &impl Serialize,
        payload: Vec<Bytes>,
    ) -> Result<Outgoing, RequestError> {
        let payload_bytes = payload.iter().map(Bytes::len).sum();
        let kind = FrameKind::Request;
        let head = encode_head(kind, api.number(), correlation, request, payload_bytes)
            .map_err(|error| unsendable(&error))?;
        Ok(Outgoing { head, payload, ..Outgoing::default() })
    }

    fn timed_out(&self, api: Api, begun: Instant, sent: bool) -> RequestError {
        let address = self.address.clone();
        let after = begun.elapsed();
        RequestError::TimedOut { address, api: api.name(), after, sent }
    }

    fn correlation(&self) -> u32 {
        self.next_correlation.fetch_add(1, Ordering::Relaxed)
    }

    fn protocol_error(&self, detail: &str) -> RequestError {
        RequestError::Protocol { address: self.address.clone(), detail: detail.into() }
    }
}

fn unsendable(error: &FrameError) -> RequestError {
    RequestError::Unsendable { detail: error.to_string().into() }
}

impl fmt::Debug for Connection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Connection").field("address", &self.address).finish_non_exhaustive()
    }
}

/// An open subscription. Dropping it cancels it; pushes that still arrive are discarded.
#[derive(Debug)]
pub(crate) struct Subscription {
    connection: Arc<Connection>,
    correlation: u32,
    api: Api,
    pushes: mpsc::Receiver<Frame>,
}

impl Subscription {
    /// The next push. An error means that the connection is lost. Dropping the future loses no
    /// push.
    pub(crate) async fn push(&mut self) -> Result<Frame, RequestError> {
        self.pushes.recv().await.ok_or_else(|| self.connection.pending.loss(true))
    }

    /// Grants the broker `bytes` more of pushes.
    pub(crate) async fn grant(&self, bytes: u32) -> Result<(), RequestError> {
        let header = CreditHeader { bytes };
        let head = encode_head(FrameKind::Credit, self.api.number(), self.correlation, &header, 0)
            .map_err(|error| unsendable(&error))?;
        let frame = Outgoing { head, ..Outgoing::default() };
        let queued = self.connection.outgoing.send(frame).await;
        queued.map_err(|_closed| self.connection.pending.loss(true))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.connection.pending.remove_subscriber(self.correlation);
        let cancel = encode_head(FrameKind::Cancel, self.api.number(), self.correlation, &(), 0);
        let queued = cancel.is_ok_and(|head| {
            let frame = Outgoing { head, ..Outgoing::default() };
            self.connection.outgoing.try_send(frame).is_ok()
        });
        if !queued && !self.connection.is_lost() {
            // Otherwise the broker would push for ever, and the reader would discard it all.
            self.connection
                .pending
                .fail("a subscription could not be cancelled: the send queue is full");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{future::join_all, poll};
    use tidemark_protocol::messages::{Acks, Durability, MetadataRequest, ProduceRequest};

    use super::*;
    use tidemark_fake::FakeBroker;

    /// More than the kernel buffers for a broker that does not read.
    const REQUESTS: usize = 24;

    #[tokio::test]
    async fn an_abandoned_request_makes_the_connection_end_with_a_reset() {
        let broker = FakeBroker::start().await.unwrap();
        let config = Settings::default();
        let connection = Connection::open(&broker.address(), &config).await.unwrap();
        broker.pause(true);
        let request = MetadataRequest::named(None);
        let soon = Instant::now() + Duration::from_millis(50);
        let ask = connection.request(&request, Vec::new(), Duration::ZERO, soon);
        assert!(matches!(ask.await, Err(RequestError::TimedOut { sent: true, .. })));
        assert!(connection.pending.must_reset());
    }

    #[tokio::test]
    async fn a_request_without_an_answer_counts_as_sent_once_the_kernel_has_it() {
        let broker = FakeBroker::start().await.unwrap();
        let config = Settings::default();
        let connection = Connection::open(&broker.address(), &config).await.unwrap();
        broker.pause(true);
        let request = ProduceRequest {
            acks: Acks::None,
            durability: Durability::Topic,
            timeout_ms: 1,
            partitions: Vec::new(),
            transactional_id: None,
        };
        let payload = vec![Bytes::from(vec![0; 1 << 20])];
        let deadline = Instant::now() + Duration::from_mins(1);
        let send = |_| connection.send_unanswered(&request, payload.clone(), deadline);
        let mut sending = join_all((0..REQUESTS).map(send));
        assert!(poll!(&mut sending).is_pending(), "nothing is written yet");
        broker.pause(false);
        for sent in sending.await {
            sent.unwrap();
        }
        drop(connection);
        broker.all_closed().await;
        assert_eq!(broker.requests(Api::Produce), REQUESTS);
    }
}
