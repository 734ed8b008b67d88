//! Cluster metadata, and the routing of requests to a broker that can serve them.
//!
//! Shared by everything created from one [`crate::Client`]. It is independent of producers and
//! consumers.

mod ask;
mod connect;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tidemark_protocol::{
    BrokerId, ErrorCode,
    messages::{DescribeTopicRequest, MetadataRequest, MetadataResponse},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

use self::connect::Connected;
use crate::{
    config::Settings,
    erased::{AnyRequest, AnyResponse, Asking},
    error::{ConnectError, RequestError},
    metadata::{Metadata, Topic},
    pages,
    pool::Pool,
    status::Outage,
    tasks::{self, Backoff},
};

/// With less time left than this a request is not retried: its answer would come too late.
pub(crate) const ATTEMPT_MIN: Duration = Duration::from_millis(50);
/// A retried request gets a quarter of its timeout, up to this. If the deadline cut it short, its
/// timeout would hide why the broker has refused the earlier attempts.
const LAST_ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// How long to wait for the controller's answer about a topic that other brokers do not know.
const CONTROLLER_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an advertised address may take to accept a connection before it counts as wrong.
const ADVERTISED_TIMEOUT: Duration = Duration::from_secs(3);
/// After this much silence a read request also goes to the next broker (a hedged request).
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// While a chosen broker is silent, the others are asked this often whether it was replaced.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Which broker a request goes to.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Any broker that answers.
    Any,
    /// The active controller, or any broker while none is known.
    Controller,
    Broker(BrokerId),
    Address(Arc<str>),
}

/// When a request may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// A read. It may go to several brokers at once, and no broker holds it for long.
    Read,
    /// An idempotent change: it may be sent again even if it may have taken effect.
    Idempotent,
    /// Any other change: it is sent again only if it certainly had no effect.
    UnlessDone,
}

impl Retry {
    /// Whether to report the failure of an `earlier` attempt in place of the `last` one. A passing failure must not hide
    /// that a change may have been made.
    pub(crate) fn reports_earlier(self, earlier: &RequestError, last_is_retriable: bool) -> bool {
        self == Self::Idempotent && earlier.is_indeterminate() && last_is_retriable
    }

    /// The failure to report after one more attempt.
    pub(crate) fn failure(self, earlier: Option<RequestError>, last: RequestError) -> RequestError {
        // An attempt that has run out of time before it was sent says less than a broker's refusal.
        let was_unsent = matches!(
            last,
            RequestError::Connect(ConnectError::TimedOut { .. })
                | RequestError::TimedOut { sent: false, .. }
        );
        let says_more = |earlier: &RequestError| {
            self.reports_earlier(earlier, last.is_retriable())
                || was_unsent && earlier.code().is_some()
        };
        earlier.filter(says_more).unwrap_or(last)
    }
}

#[derive(Debug)]
pub(crate) struct Cluster {
    config: Settings,
    /// For metadata and administration.
    control: Pool,
    /// For produce requests: a slow administrative request must not delay them.
    produce: Pool,
    /// For queues. An acknowledgement waits for a commit, which must not delay receiving or renewals.
    receive: Pool,
    acknowledge: Pool,
    renew: Pool,
    metadata: watch::Sender<Arc<Metadata>>,
    /// Decides which broker is asked first. Starts at random, so that clients spread over the
    /// brokers, and advances when that broker did not help.
    spread: AtomicU64,
    pub(crate) outage: Outage,
}

// Programs use a `Client` inside of `catch_unwind`. Only the TLS configuration lacks this trait,
// and it never changes.
impl std::panic::RefUnwindSafe for Cluster {}

impl Cluster {
    /// Fetches the metadata from the first bootstrap broker that answers.
    pub(crate) async fn connect(config: Settings) -> Result<Self, ConnectError> {
        if config.bootstrap.is_empty() {
            return Err(ConnectError::NoBootstrap);
        }
        let cluster = Self {
            control: Pool::new(config.clone()),
            produce: Pool::new(config.clone()),
            receive: Pool::new(config.clone()),
            acknowledge: Pool::new(config.clone()),
            renew: Pool::new(config.clone()),
            metadata: watch::Sender::default(),
            spread: AtomicU64::new(tasks::random_u64()),
            outage: Outage::default(),
            config,
        };
        let deadline = cluster.deadline();
        match cluster.refresh(&[], deadline).await {
            Ok(_) => Ok(cluster),
            Err(RequestError::Connect(error)) => Err(error),
            Err(RequestError::Refused(failure)) if failure.code == ErrorCode::NotReady => {
                Err(ConnectError::NotReady { reason: failure.message.into() })
            }
            Err(error) => Err(ConnectError::Metadata {
                address: cluster.config.bootstrap.join(",").into(),
                reason: error.to_string().into(),
            }),
        }
    }

    pub(crate) fn config(&self) -> &Settings {
        &self.config
    }

    pub(crate) fn produce_pool(&self) -> &Pool {
        &self.produce
    }

    pub(crate) fn receive_pool(&self) -> &Pool {
        &self.receive
    }

    pub(crate) fn acknowledge_pool(&self) -> &Pool {
        &self.acknowledge
    }

    pub(crate) fn renew_pool(&self) -> &Pool {
        &self.renew
    }

    /// The deadline of a request that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.config.request_timeout
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.config.retry_schedule())
    }

    pub(crate) fn metadata(&self) -> Arc<Metadata> {
        self.metadata.borrow().clone()
    }

    /// Notifies of every metadata change.
    pub(crate) fn watch_metadata(&self) -> watch::Receiver<Arc<Metadata>> {
        self.metadata.subscribe()
    }

    /// Asks another broker first from now on.
    pub(crate) fn prefer_next_broker(&self) {
        self.spread.fetch_add(1, Ordering::Relaxed);
    }

    /// The topic, refreshed if it is unknown or its metadata is too old. `None`: it does not exist.
    pub(crate) async fn topic(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Option<Arc<Topic>>, RequestError> {
        if let Some(topic) = self.metadata().topic(name)
            && topic.learned.elapsed() < self.config.metadata_max_age
        {
            return Ok(Some(topic.clone()));
        }
        let metadata = self.refresh(&[name.into()], deadline).await?;
        if let Some(topic) = metadata.topic(name) {
            return Ok(Some(topic.clone()));
        }
        // The controller is the first to know a topic that was just created.
        let attempt = deadline.min(Instant::now() + CONTROLLER_CHECK_TIMEOUT);
        let known = match self.refresh_from(&Target::Controller, &[name.into()], attempt).await {
            Ok(metadata) => metadata.topic(name).cloned(),
            Err(error) => {
                tracing::debug!(name, %error, "the controller did not say whether the topic exists");
                return Ok(None);
            }
        };
        match known {
            None => self.refusal(name).await.map_or(Ok(None), Err),
            known => Ok(known),
        }
    }

    /// Why a topic is missing in the metadata, if that is because the user may not see it: metadata leave out such a topic,
    /// as if it did not exist.
    pub(crate) async fn refusal(&self, topic: &str) -> Option<RequestError> {
        let request = DescribeTopicRequest { name: topic.to_owned(), from_partition: None };
        let error =
            self.ask_any(&request, Instant::now() + CONTROLLER_CHECK_TIMEOUT).await.err()?;
        let codes = [ErrorCode::TopicNotAuthorized, ErrorCode::NotAuthenticated];
        error.code().is_some_and(|code| codes.contains(&code)).then_some(error)
    }

    /// Refreshes the metadata of these topics and of the brokers, once.
    pub(crate) async fn refresh(
        &self,
        topics: &[Arc<str>],
        deadline: Instant,
    ) -> Result<Arc<Metadata>, RequestError> {
        self.refresh_from(&Target::Any, topics, deadline).await
    }

    #[inline(never)]
    fn refresh_from<'a>(
        &'a self,
        target: &'a Target,
        topics: &'a [Arc<str>],
        deadline: Instant,
    ) -> Asking<'a, Arc<Metadata>> {
        Box::pin(async move {
            let request =
                MetadataRequest::named(Some(topics.iter().map(ToString::to_string).collect()));
            let ask = |page: MetadataRequest| async move {
                let answer = self.send_to_one(target, &page, Retry::Read, deadline).await?;
                Ok::<_, RequestError>(answer.typed::<MetadataRequest>())
            };
            let answer = pages::metadata(request, ask).await?;
            if answer.metadata_index <= self.metadata().index {
                // A broker without newer metadata may be cut off from the cluster: ask another one next time.
                self.prefer_next_broker();
            }
            Ok(self.update_metadata(answer, topics))
        })
    }

    /// Fails if an address to connect to first answers, but none that the brokers advertise does.
    /// Connects to nothing if one address is both.
    pub(crate) async fn check_advertised(&self) -> Result<(), ConnectError> {
        let metadata = self.metadata();
        let advertised: Vec<Arc<str>> = metadata.addresses().cloned().collect();
        let first: Vec<Arc<str>> =
            self.config.bootstrap.iter().map(|address| address.as_str().into()).collect();
        if advertised.is_empty() || first.iter().any(|address| advertised.contains(address)) {
            return Ok(());
        }
        if self.reachable(&advertised).await.is_some() {
            return Ok(());
        }
        // The cluster itself may just have stopped.
        match self.reachable(&first).await {
            Some(bootstrap) => Err(ConnectError::Unadvertised {
                bootstrap,
                advertised: advertised.join(", ").into(),
            }),
            None => Ok(()),
        }
    }

    /// The first of these addresses that accepts a connection.
    async fn reachable(&self, addresses: &[Arc<str>]) -> Option<Arc<str>> {
        let deadline = Instant::now() + ADVERTISED_TIMEOUT;
        let dialed = addresses.iter().map(|address| async move {
            self.control.get(address, deadline).await.is_ok().then(|| address.clone())
        });
        let mut dialed: FuturesUnordered<_> = dialed.collect();
        while let Some(answered) = dialed.next().await {
            if answered.is_some() {
                return answered;
            }
        }
        None
    }

    /// Merges an answer into the metadata. `asked` are the topics it answers for.
    pub(crate) fn update_metadata(
        &self,
        answer: MetadataResponse,
        asked: &[Arc<str>],
    ) -> Arc<Metadata> {
        self.metadata.send_modify(|metadata| {
            *metadata = Arc::new(metadata.updated(answer, asked, Instant::now()));
            self.config.routes.learn(metadata);
        });
        self.metadata()
    }

    /// Retries until a broker answers, a retry cannot help, or `deadline` has passed.
    async fn send_with_retries(
        &self,
        target: &Target,
        request: &dyn AnyRequest,
        retry: Retry,
        deadline: Instant,
    ) -> Result<AnyResponse, RequestError> {
        if matches!(target, Target::Broker(id) if self.metadata().broker(*id).is_none()) {
            self.refresh(&[], deadline).await?;
        }
        let timeout = deadline.saturating_duration_since(Instant::now());
        let attempt_time = (timeout / 4).clamp(ATTEMPT_MIN, LAST_ATTEMPT_MAX);
        let mut backoff = self.backoff();
        let mut earlier = None;
        loop {
            let error = match self.send_to_one(target, request, retry, deadline).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if matches!(error, RequestError::Connect(_)) && !matches!(target, Target::Any) {
                // Without time for this diagnosis, the error itself is reported.
                timeout_at(deadline, self.check_advertised()).await.unwrap_or(Ok(()))?;
            }
            let pause = backoff.after_failure();
            let goes_on = may_retry(target, &error, retry) && Instant::now() + pause < deadline;
            let error = retry.failure(earlier, error);
            if !goes_on {
                return Err(error);
            }
            tracing::debug!(api = request.api().name(), %error, ?pause, "retrying a request");
            sleep(pause).await;
            self.prefer_next_broker();
            if matches!(target, Target::Controller) {
                let found = self.refresh(&[], deadline).await;
                // A broker that does not know the controller yet may know it after the next
                // attempt. But if no broker is reachable, a person at a terminal should not wait.
                if let Err(last @ RequestError::Connect(_)) = found {
                    return Err(retry.failure(Some(error), last));
                }
            }
            if Instant::now() + attempt_time >= deadline {
                return Err(error);
            }
            earlier = Some(error);
        }
    }

    /// Asks the first broker that accepts a connection. A read that any broker can serve does not wait
    /// for the response of one that hangs.
    async fn send_to_one(
        &self,
        target: &Target,
        request: &dyn AnyRequest,
        retry: Retry,
        deadline: Instant,
    ) -> Result<AnyResponse, RequestError> {
        if retry == Retry::Read && self.is_any_broker(target) {
            return self.send_to_any(request, deadline).await;
        }
        let began = Instant::now();
        let Connected { address, connection, replaced } =
            self.connect_to_first(target, deadline).await?;
        let broker_wait = match retry {
            Retry::Read => Duration::ZERO,
            Retry::Idempotent | Retry::UnlessDone => {
                deadline.saturating_duration_since(Instant::now())
            }
        };
        // Only the broker that has got a change can tell its outcome.
        tokio::select! {
            biased;
            answer = connection.ask_erased(request, broker_wait, deadline) => answer,
            () = replaced, if retry == Retry::Read => Err(RequestError::TimedOut {
                address,
                api: request.api().name(),
                after: began.elapsed(),
                sent: true,
            }),
        }
    }

    /// Whether every broker is as good for `target` as any other. Brokers stand in for a controller that
    /// is no broker.
    fn is_any_broker(&self, target: &Target) -> bool {
        let metadata = self.metadata();
        match target {
            Target::Any => true,
            Target::Controller => metadata.controller.and_then(|id| metadata.broker(id)).is_none(),
            Target::Broker(_) | Target::Address(_) => false,
        }
    }

    /// Returns when the broker at `address` has been fenced, or has stopped being the controller that
    /// `target` asks for. A hung broker cannot say so itself, and would use up the whole deadline.
    fn replaced(&self, target: &Target, address: Arc<str>) -> impl Future<Output = ()> {
        let is_chosen = move || {
            let metadata = self.metadata();
            match metadata.controller.and_then(|id| metadata.broker(id)) {
                Some(controller) if matches!(target, Target::Controller) => *controller == address,
                _ => metadata.addresses().any(|known| *known == address),
            }
        };
        let was_chosen = is_chosen();
        async move {
            if !was_chosen {
                return std::future::pending().await;
            }
            while is_chosen() {
                sleep(SILENCE_CHECK_INTERVAL).await;
                let deadline = Instant::now() + CONTROLLER_CHECK_TIMEOUT;
                if let Ok(answer) = self.ask_any(&MetadataRequest::NO_TOPICS, deadline).await {
                    self.update_metadata(answer, &[]);
                }
            }
        }
    }

    /// Asks one broker after the other until one answers. A silent broker does not hold this up:
    /// the next one is asked as well. Failures count only if every broker fails.
    async fn send_to_any(
        &self,
        request: &dyn AnyRequest,
        deadline: Instant,
    ) -> Result<AnyResponse, RequestError> {
        let mut candidates = self.candidates(&Target::Any)?.into_iter();
        let mut asking = FuturesUnordered::new();
        let mut last: Option<RequestError> = None;
        let outcome = loop {
            if let Some(address) =
                candidates.next().filter(|_| last.is_none() || Instant::now() < deadline)
            {
                asking.push(async move { self.send_to_address(&address, request, deadline).await });
            }
            let hedge = sleep(HEDGE_AFTER);
            tokio::select! {
                biased;
                answered = asking.next() => match answered {
                    Some(Ok(answer)) => break Ok(answer),
                    Some(Err(error)) if !error.is_retriable() => break Err(error),
                    Some(Err(error)) => last = Some(more_specific(last, error)),
                    None => break Err(last.unwrap_or(ConnectError::NoBootstrap.into())),
                },
                () = hedge, if candidates.len() > 0 => self.prefer_next_broker(),
            }
        };
        self.outage.note(outcome.as_ref().err());
        outcome
    }

    /// Sends a request to one address, once.
    async fn send_to_address(
        &self,
        address: &Arc<str>,
        request: &dyn AnyRequest,
        deadline: Instant,
    ) -> Result<AnyResponse, RequestError> {
        self.control
            .get(address, deadline)
            .await?
            .ask_erased(request, Duration::ZERO, deadline)
            .await
    }

    /// Repeats an idempotent attempt until it succeeds, a retry cannot help, or `deadline` is near.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        deadline: Instant,
        attempt: impl Fn() -> F,
    ) -> Result<T, RequestError> {
        let mut backoff = self.backoff();
        let mut earlier = None;
        loop {
            let error = match attempt().await {
                Ok(answer) => return Ok(answer),
                Err(error) => Retry::Idempotent.failure(earlier, error),
            };
            let pause = backoff.after_failure();
            if !error.is_retriable() || Instant::now() + pause + ATTEMPT_MIN >= deadline {
                return Err(error);
            }
            tracing::debug!(%error, ?pause, "retrying a request");
            sleep(pause).await;
            earlier = Some(error);
        }
    }

    /// The addresses to try, in order. There is at least one.
    pub(crate) fn candidates(&self, target: &Target) -> Result<Vec<Arc<str>>, ConnectError> {
        let metadata = self.metadata();
        match target {
            Target::Address(address) => return Ok(vec![address.clone()]),
            Target::Broker(broker) => {
                let unknown = ConnectError::UnknownBroker { broker: *broker };
                return Ok(vec![metadata.broker(*broker).ok_or(unknown)?.clone()]);
            }
            Target::Controller => {
                if let Some(address) = metadata.controller.and_then(|id| metadata.broker(id)) {
                    return Ok(vec![address.clone()]);
                }
            }
            Target::Any => {}
        }
        let mut known: Vec<Arc<str>> = metadata.addresses().cloned().collect();
        if !known.is_empty() {
            let brokers = u64::try_from(known.len()).unwrap_or(u64::MAX);
            let spread = self.spread.load(Ordering::Relaxed);
            known.rotate_left(usize::try_from(spread % brokers).unwrap_or(0));
        }
        for address in &self.config.bootstrap {
            if !known.iter().any(|known| **known == **address) {
                known.push(address.as_str().into());
            }
        }
        known.sort_by_key(|address| self.control.failures(address));
        Ok(known)
    }
}

/// Whether sending the request again is safe and may help.
fn may_retry(target: &Target, error: &RequestError, retry: Retry) -> bool {
    let safe = retry != Retry::UnlessDone || !error.is_indeterminate();
    // Retriable, since a broker may yet learn of the topic; but a person at a terminal wants the
    // answer now.
    let unknown = error.code() == Some(ErrorCode::UnknownTopicOrPartition);
    let helps = match target {
        // There may be another controller by then.
        Target::Controller => true,
        // Every candidate was tried.
        Target::Any | Target::Broker(_) => !matches!(error, RequestError::Connect(_)),
        // The caller looks up the leader again before it retries.
        Target::Address(_) => false,
    };
    error.is_retriable() && safe && !unknown && helps
}

/// Prefers a broker's refusal to a failed connection or to silence: it says more.
fn more_specific(before: Option<RequestError>, error: RequestError) -> RequestError {
    match before {
        Some(before) if matches!(error, RequestError::Connect(_)) => before,
        Some(before @ RequestError::Refused(_))
            if matches!(error, RequestError::TimedOut { .. }) =>
        {
            before
        }
        _ => error,
    }
}
