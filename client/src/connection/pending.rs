//! Tracks a connection's in-flight requests and subscriptions. Only this module marks a connection
//! as lost.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tidemark_protocol::frame::Frame;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::error::RequestError;

/// The outcome of a request.
pub(super) type Answer = Result<Frame, RequestError>;

/// A request in flight. Its slot is free again when its answer has arrived, even if the caller no
/// longer waits.
#[derive(Debug)]
pub(super) struct PendingRequest {
    correlation: u32,
    timeout: Duration,
    answer: oneshot::Sender<Answer>,
    _slot: OwnedSemaphorePermit,
}

impl PendingRequest {
    pub(super) fn new(
        correlation: u32,
        timeout: Duration,
        answer: oneshot::Sender<Answer>,
        slot: OwnedSemaphorePermit,
    ) -> Self {
        Self { correlation, timeout, answer, _slot: slot }
    }
}

/// Shared by a connection's owner, its reader and its writer.
#[derive(Debug)]
pub(super) struct Pending {
    address: Arc<str>,
    lost: AtomicBool,
    abandoned: AtomicBool,
    /// Whether a request without an answer was written: the producer counts it as sent.
    unanswered: AtomicBool,
    /// Cancelled when the connection is lost, to end both tasks.
    stop: CancellationToken,
    /// Notified when a request is added and no other was in flight.
    request_added: Notify,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// In the order written, which is also the order of the answers.
    requests: VecDeque<PendingRequest>,
    /// Since when the front request has been the next one to be answered.
    front_since: Option<Instant>,
    subscribers: HashMap<u32, mpsc::Sender<Frame>>,
    /// Why the connection is lost. The first reason stays.
    loss: Option<Arc<str>>,
}

impl Pending {
    pub(super) fn new(address: Arc<str>) -> Self {
        Self {
            address,
            lost: AtomicBool::new(false),
            abandoned: AtomicBool::new(false),
            unanswered: AtomicBool::new(false),
            stop: CancellationToken::new(),
            request_added: Notify::new(),
            state: Mutex::default(),
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Acquire)
    }

    /// Records that a caller has stopped waiting for an answer, and may repeat the request on
    /// another connection. The request must not reach the broker after that.
    pub(super) fn abandon(&self) {
        self.abandoned.store(true, Ordering::Release);
    }

    /// Records that a request without an answer was written. It must arrive whatever happens to the
    /// connection.
    pub(super) fn wrote_unanswered(&self) {
        self.unanswered.store(true, Ordering::Release);
    }

    /// Whether to close the connection with a reset, so that the kernel drops what it has not sent
    /// yet.
    pub(super) fn must_reset(&self) -> bool {
        self.abandoned.load(Ordering::Acquire) && !self.unanswered.load(Ordering::Acquire)
    }

    /// Waits until the connection is lost.
    pub(super) async fn wait_lost(&self) {
        self.stop.cancelled().await;
    }

    /// The error for a request that was in flight (`sent`) or never left.
    pub(super) fn loss(&self, sent: bool) -> RequestError {
        let reason = self.state().loss.clone().unwrap_or_else(|| "closed".into());
        RequestError::ConnectionLost { address: self.address.clone(), reason, sent }
    }

    /// Registers a request. Call it in the order of writing, before writing. `false`: the
    /// connection is lost and the caller has been told that nothing was sent, so do not send it.
    #[must_use]
    pub(super) fn add(&self, request: PendingRequest) -> bool {
        let mut state = self.state();
        if state.loss.is_some() {
            return false;
        }
        if state.requests.is_empty() {
            state.front_since = Some(Instant::now());
            self.request_added.notify_one();
        }
        state.requests.push_back(request);
        true
    }

    /// Hands an answer to its request, which must be the oldest one.
    pub(super) fn answer(&self, frame: Frame) -> Result<(), String> {
        let mut state = self.state();
        let expected = state.requests.front().map(|request| request.correlation);
        if expected != Some(frame.correlation) {
            let answered = frame.correlation;
            return Err(match expected {
                Some(expected) => {
                    format!("it responded to request {answered} instead of {expected}")
                }
                None => format!("it responded to request {answered} while none was pending"),
            });
        }
        let request = state.requests.pop_front();
        state.front_since = (!state.requests.is_empty()).then(Instant::now);
        drop(state);
        if let Some(request) = request {
            // The caller may have stopped waiting; then the answer is dropped.
            drop(request.answer.send(Ok(frame)));
        }
        Ok(())
    }

    /// When the oldest request times out.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let state = self.state();
        Some(state.front_since? + state.requests.front()?.timeout)
    }

    /// Waits until a request is added and no other is in flight; returns at once if that happened
    /// since the last call.
    pub(super) async fn request_added(&self) {
        self.request_added.notified().await;
    }

    pub(super) fn add_subscriber(&self, correlation: u32, pushes: mpsc::Sender<Frame>) {
        let mut state = self.state();
        if state.loss.is_none() {
            state.subscribers.insert(correlation, pushes);
        }
    }

    pub(super) fn remove_subscriber(&self, correlation: u32) {
        self.state().subscribers.remove(&correlation);
    }

    /// The subscriber of a push; `None` if it has cancelled.
    pub(super) fn subscriber(&self, correlation: u32) -> Option<mpsc::Sender<Frame>> {
        self.state().subscribers.get(&correlation).cloned()
    }

    /// Declares the connection lost and fails all requests in flight. Only the first call has an
    /// effect.
    pub(super) fn fail(&self, reason: &str) {
        let mut state = self.state();
        if state.loss.is_some() {
            return;
        }
        let reason: Arc<str> = reason.into();
        state.loss = Some(reason.clone());
        let requests = std::mem::take(&mut state.requests);
        state.subscribers.clear();
        drop(state);
        self.lost.store(true, Ordering::Release);
        self.stop.cancel();
        tracing::debug!(address = %self.address, %reason, in_flight = requests.len(), "connection lost");
        for request in requests {
            let (address, reason) = (self.address.clone(), reason.clone());
            let error = RequestError::ConnectionLost { address, reason, sent: true };
            drop(request.answer.send(Err(error)));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code under this lock can panic, so the state is whole even if the lock is poisoned.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
