//! Finds the broker that coordinates a group or a transactional id, and sends requests to it.
//!
//! The coordinator is rediscovered when a broker responds that it is not the coordinator, or does
//! not respond at all.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_protocol::{
    ErrorCode,
    api::Request,
    messages::{CoordinatorKind, FindCoordinatorRequest},
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{Cluster, Retry, Target},
    erased::{AnyRequest, AnyResponse, Asking},
    error::RequestError,
    pool::Pool,
};

/// How long one attempt waits for an answer, on top of any wait that the request asks for. Then the
/// coordinator is looked up again.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// A failover takes longer than this, so a coordinator that has responded since then was not replaced unnoticed.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(1);

/// Whether every attempt before the answered one has certainly ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PriorAttempts {
    Settled,
    /// An earlier attempt may still be carried out.
    InDoubt,
}

/// The coordinator of one group or transactional id, with a connection of its own.
#[derive(Debug)]
pub(crate) struct Coordinator {
    cluster: Arc<Cluster>,
    kind: CoordinatorKind,
    key: Arc<str>,
    location: Mutex<Location>,
}

/// The coordinator's last known address, and the connection to it.
#[derive(Debug)]
struct Location {
    address: Option<Arc<str>>,
    pool: Arc<Pool>,
    /// When the last request has ended.
    used_at: Instant,
}

impl Coordinator {
    pub(crate) fn new(cluster: Arc<Cluster>, kind: CoordinatorKind, key: Arc<str>) -> Self {
        let pool = Arc::new(Pool::new(cluster.config().clone()));
        let location = Location { address: None, pool, used_at: Instant::now() };
        Self { cluster, kind, key, location: Mutex::new(location) }
    }

    /// For a caller without heartbeats: after a pause, the next request looks up the coordinator again, and so
    /// does not wait for one that has hung and been replaced meanwhile. The connection is kept.
    pub(crate) fn forget_if_idle(&self) {
        let mut location = self.lock();
        if location.used_at.elapsed() > RESPONSE_AGE_MAX {
            location.address = None;
        }
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    /// Sends a request once. After a failure the next request looks up the coordinator again.
    pub(crate) async fn try_ask<R: Request>(
        &self,
        request: &R,
        broker_wait: Duration,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.send_once(request, broker_wait, deadline).await.map(AnyResponse::typed::<R>)
    }

    #[inline(never)]
    fn send_once<'a>(
        &'a self,
        request: &'a dyn AnyRequest,
        broker_wait: Duration,
        deadline: Instant,
    ) -> Asking<'a> {
        Box::pin(async move {
            let asked = async {
                let address = self.address(deadline).await?;
                let pool = self.lock().pool.clone();
                pool.get(&address, deadline).await?.ask_erased(request, broker_wait, deadline).await
            };
            let answer = asked.await;
            self.lock().used_at = Instant::now();
            if let Err(error) = &answer
                && may_have_moved(error)
            {
                self.forget(error);
            }
            answer
        })
    }

    /// Retries until the coordinator answers, a retry cannot help, or `deadline` has passed.
    pub(crate) async fn ask<R: Request>(
        &self,
        request: &R,
        retry: Retry,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.ask_and_settle(request, retry, deadline).await.map(|(answer, _)| answer)
    }

    /// Like [`Self::ask`], but also tells whether an earlier attempt without an answer may still be
    /// carried out.
    pub(crate) async fn ask_and_settle<R: Request>(
        &self,
        request: &R,
        retry: Retry,
        deadline: Instant,
    ) -> Result<(R::Response, PriorAttempts), RequestError> {
        let (answer, settled) = self.send_with_retries(request, retry, deadline).await?;
        Ok((answer.typed::<R>(), settled))
    }

    #[inline(never)]
    fn send_with_retries<'a>(
        &'a self,
        request: &'a dyn AnyRequest,
        retry: Retry,
        deadline: Instant,
    ) -> Asking<'a, (AnyResponse, PriorAttempts)> {
        Box::pin(async move {
            let mut backoff = self.cluster.backoff();
            let mut settled = PriorAttempts::Settled;
            let mut earlier = None;
            loop {
                let attempt = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
                let error = match self.send_once(request, Duration::ZERO, attempt).await {
                    Ok(answer) => return Ok((answer, settled)),
                    Err(error) => error,
                };
                if error.is_indeterminate() {
                    settled = PriorAttempts::InDoubt;
                }
                // The request has the epoch, so it would be refused again.
                let is_stale = error.code() == Some(ErrorCode::StaleMemberEpoch);
                let may_repeat =
                    !is_stale && (retry != Retry::UnlessDone || !error.is_indeterminate());
                let error = retry.failure(earlier, error);
                let pause = backoff.after_failure();
                if !error.is_retriable() || !may_repeat || Instant::now() + pause >= deadline {
                    return Err(error);
                }
                tracing::debug!(api = request.api().name(), key = %self.key, %error, ?pause, "retrying a request");
                sleep(pause).await;
                earlier = Some(error);
            }
        })
    }

    /// Like [`Self::ask`], for an idempotent request.
    pub(crate) async fn ask_idempotent<R: Request>(
        &self,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.send_idempotent(request, deadline).await.map(AnyResponse::typed::<R>)
    }

    #[inline(never)]
    fn send_idempotent<'a>(&'a self, request: &'a dyn AnyRequest, deadline: Instant) -> Asking<'a> {
        let attempt = move || {
            self.send_once(request, Duration::ZERO, deadline.min(Instant::now() + ATTEMPT_TIMEOUT))
        };
        Box::pin(self.cluster.retry(deadline, attempt))
    }

    async fn address(&self, deadline: Instant) -> Result<Arc<str>, RequestError> {
        if let Some(address) = self.lock().address.clone() {
            return Ok(address);
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let request = FindCoordinatorRequest {
            kind: self.kind,
            key: self.key.to_string(),
            timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
        };
        // A broker that is frozen does not hold this up: the next one is asked as well.
        let location = self.cluster.ask(&Target::Any, &request, Retry::Read, deadline).await?;
        let known = self.cluster.metadata().broker(location.broker).cloned();
        let address = if let Some(address) = known {
            address
        } else {
            let metadata = self.cluster.refresh(&[], deadline).await?;
            let unknown = crate::ConnectError::UnknownBroker { broker: location.broker };
            metadata.broker(location.broker).cloned().ok_or(unknown)?
        };
        self.lock().address = Some(address.clone());
        Ok(address)
    }

    /// Forgets the coordinator's address, so that the next request looks it up. After a timeout the
    /// connection is abandoned too: the next request would wait behind the unanswered one.
    fn forget(&self, error: &RequestError) {
        let mut location = self.lock();
        location.address = None;
        if let RequestError::TimedOut { .. } = error {
            location.pool = Arc::new(Pool::new(self.cluster.config().clone()));
        }
        drop(location);
        self.cluster.prefer_next_broker();
    }

    fn lock(&self) -> MutexGuard<'_, Location> {
        self.location.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether another broker may be the coordinator by now.
fn may_have_moved(error: &RequestError) -> bool {
    match error.code() {
        Some(code) => matches!(code, ErrorCode::NotCoordinator | ErrorCode::NotReady),
        None => true,
    }
}
