//! Receives records from the leaders of a queue's partitions.
//!
//! A request that locks records never waits at the broker. If it did, a caller that has got records from
//! one leader would abandon those that another one locks a moment later. Waiting is done by requests
//! that lock nothing, one per leader, which all callers share.
//!
//! Leaders are asked one after the other. One that is slow to respond holds up no other: the next is asked
//! as well, and records that arrive after the call has ended are returned to the queue.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{self, BoxFuture},
    stream::FuturesUnordered,
};
use tidemark_protocol::{
    BrokerId, TopicId, TopicPartition, api::Request as _, messages::QueueFetchRequest,
};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{
    Relayed, RelayedReport, Shared,
    fetch::{Fetch, Fetched, SLOW_FETCH},
};
use crate::{
    coordinator::ATTEMPT_TIMEOUT,
    error::{ConsumeError, RequestError},
    metadata::Topic,
    pool::Pool,
    tasks,
};

/// How long a broker holds a request that waits for records.
const WATCH_MS: u32 = 10_000;
/// How long a broker is left alone after it has failed, or has found the group without a start.
const PAUSE: Duration = Duration::from_millis(250);
/// After this long without a response, the next leader is asked as well.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// While calls wait, the leaders are looked up this often. A frozen leader does not report its successor.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// Longer waits are cut to this.
const WAIT_MAX: Duration = Duration::from_hours(24 * 365);

/// Ends when a broker has records or news, or has failed.
type Watch = future::Shared<BoxFuture<'static, ()>>;

/// What the concurrent calls of one queue share.
#[derive(Debug)]
pub(super) struct Receiver {
    /// For watches. Responses come in order, so other requests must not wait behind them.
    pool: Arc<Pool>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Decides which leader is asked first.
    turn: usize,
    watches: BTreeMap<BrokerId, Watch>,
    paused_until: BTreeMap<BrokerId, Instant>,
    /// Whether the leaders must be looked up again.
    is_stale: bool,
    /// When a wait last caused that.
    doubted_at: Option<Instant>,
    /// Brokers that are not asked, because an abandoned fetch still waits for their response.
    silent: BTreeSet<BrokerId>,
    /// Brokers whose last response came late, as under a quota. Calls wait for them, or they would never
    /// get a record.
    slow: BTreeSet<BrokerId>,
}

/// Where a queue's records are.
pub(super) struct Routes {
    pub(super) topics: BTreeMap<TopicId, Arc<Topic>>,
    /// In the order in which they are asked.
    leaders: Vec<(BrokerId, Arc<str>)>,
    /// Whether every partition has a leader.
    is_complete: bool,
    /// The oldest metadata that they come from.
    pub(super) metadata_index: u64,
}

/// What a call asks each leader for.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted {
    pub(super) max_records: u32,
    /// See [`QueueFetchRequest::relays_gaps`].
    pub(super) is_relayed: bool,
}

/// One call of `receive` or `relay`.
#[derive(Default)]
struct Call {
    wanted: Wanted,
    /// The relayed reports in the responses to this call. Each must stay with the records that came with it.
    deleted: BTreeMap<TopicPartition, RelayedReport>,
    has_new_report: bool,
    has_response: bool,
    last_error: Option<RequestError>,
    fetches: Vec<Fetch>,
}

impl Receiver {
    pub(super) fn new(pool: Pool) -> Self {
        let turn = usize::try_from(tasks::random_u64() >> 32).unwrap_or(0);
        Self { pool: Arc::new(pool), state: Mutex::new(State { turn, ..State::default() }) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn pause(&self, broker: BrokerId) {
        self.state().paused_until.insert(broker, Instant::now() + PAUSE);
    }

    pub(super) fn failed(&self, broker: BrokerId) {
        self.pause(broker);
        self.distrust_routes();
    }

    pub(super) fn responded(&self, broker: BrokerId, is_late: bool) {
        set(&mut self.state().slow, broker, is_late);
    }

    pub(super) fn set_silent(&self, broker: BrokerId, is_silent: bool) {
        set(&mut self.state().silent, broker, is_silent);
    }

    pub(super) fn distrust_routes(&self) {
        self.state().is_stale = true;
    }

    /// Has the leaders looked up again, unless a wait has done that recently.
    fn doubt_routes(&self, interval: Duration) {
        let mut state = self.state();
        if state.doubted_at.is_none_or(|at| at.elapsed() >= interval) {
            (state.is_stale, state.doubted_at) = (true, Some(Instant::now()));
        }
    }

    fn is_paused(&self, broker: BrokerId) -> bool {
        let state = self.state();
        state.silent.contains(&broker)
            || state.paused_until.get(&broker).is_some_and(|until| *until > Instant::now())
    }

    /// The watch of a broker, if one is still waiting.
    fn watch(&self, broker: BrokerId) -> Option<Watch> {
        self.state().watches.get(&broker).filter(|watch| watch.peek().is_none()).cloned()
    }
}

fn set(brokers: &mut BTreeSet<BrokerId>, broker: BrokerId, is_member: bool) {
    if is_member {
        brokers.insert(broker);
    } else {
        brokers.remove(&broker);
    }
}

fn no_response(address: &Arc<str>) -> RequestError {
    let (address, api) = (Arc::clone(address), QueueFetchRequest::API.name());
    RequestError::TimedOut { address, api, after: SLOW_FETCH, sent: true }
}

impl Call {
    fn is_asking(&self, broker: BrokerId) -> bool {
        self.fetches.iter().any(|fetch| fetch.broker == broker)
    }

    /// Waits until a fetch ends, and returns its records. Dropping the future loses nothing.
    async fn next(&mut self) -> Fetched {
        let (index, fetched) = poll_fn(|context| {
            for (index, fetch) in self.fetches.iter_mut().enumerate() {
                if let Poll::Ready(fetched) = fetch.result.poll_unpin(context) {
                    return Poll::Ready((index, fetched));
                }
            }
            Poll::Pending
        })
        .await;
        self.fetches.swap_remove(index);
        self.has_response |= fetched.is_ok();
        let Relayed { batches, deleted } =
            fetched.or_else(|error| self.failed(error).map(|()| Relayed::default()))?;
        for report in deleted {
            self.has_new_report |= report.is_new;
            self.deleted.insert(report.receipt.partition, report);
        }
        Ok(batches)
    }

    /// Returns the error if a retry cannot help.
    fn failed(&mut self, error: ConsumeError) -> Result<(), ConsumeError> {
        let ConsumeError::Request(error) = error else { return Err(error) };
        if !error.is_retriable() {
            return Err(error.into());
        }
        tracing::debug!(%error, "cannot receive records");
        self.last_error = Some(error);
        Ok(())
    }
}

impl Shared {
    pub(super) async fn receive(self: &Arc<Self>, max_records: u32, max_wait: Duration) -> Fetched {
        let wanted = Wanted { max_records, is_relayed: false };
        let mut batches = self.call(wanted, max_wait).await?.batches;
        if batches.is_empty() && self.gaps.has_news() && !self.config.confirms_gaps_in_next_call {
            // The partition delivers nothing until then, and this may be the queue's only call.
            self.gaps.allow_confirmation();
            batches = self.call(wanted, Duration::ZERO).await?.batches;
        }
        self.gaps.clear_news();
        Ok(batches)
    }

    pub(super) async fn call(
        self: &Arc<Self>,
        wanted: Wanted,
        max_wait: Duration,
    ) -> Result<Relayed, ConsumeError> {
        if self.config.topics.is_empty() {
            return Err(ConsumeError::NothingAssigned);
        }
        if wanted.max_records == 0 {
            return Ok(Relayed::default());
        }
        let mut call = Call { wanted, ..Call::default() };
        let fetched = self.collect(&mut call, Instant::now() + max_wait.min(WAIT_MAX)).await;
        call.fetches.into_iter().for_each(|fetch| self.abandon(fetch));
        Ok(Relayed { batches: fetched?, deleted: call.deleted.into_values().collect() })
    }

    async fn collect(self: &Arc<Self>, call: &mut Call, deadline: Instant) -> Fetched {
        loop {
            match self.routes().await {
                Ok(routes) => {
                    let routes = Arc::new(routes);
                    let renewal_at = self.renew_shared_member().await.unwrap_or(deadline);
                    let batches = self.ask_leaders(&routes, call).await?;
                    if !batches.is_empty() {
                        return Ok(batches);
                    }
                    // A broker has announced other leaders, which may have records.
                    let has_news = call.last_error.is_none() && self.receiver.state().is_stale;
                    if has_news && self.routes().await.is_ok_and(|it| it.leaders_differ(&routes)) {
                        continue;
                    }
                    let batches = self.wait(&routes, call, deadline.min(renewal_at)).await?;
                    if !batches.is_empty() {
                        return Ok(batches);
                    }
                }
                Err(error) => {
                    call.failed(error)?;
                    sleep_until(deadline.min(Instant::now() + PAUSE)).await;
                }
            }
            if self.gaps.has_news() || call.has_new_report || Instant::now() >= deadline {
                return self.conclude(call).await;
            }
        }
    }

    /// Waits for the fetches that are in flight at the deadline, unless their brokers are silent or there
    /// is a gap to report.
    async fn conclude(&self, call: &mut Call) -> Fetched {
        loop {
            if self.gaps.has_news() || call.has_new_report {
                return Ok(Vec::new());
            }
            let is_awaited = |fetch: &Fetch| {
                fetch.has_response()
                    || fetch.began.elapsed() < SLOW_FETCH
                    || self.receiver.state().slow.contains(&fetch.broker)
            };
            if !call.fetches.iter().any(is_awaited) {
                break;
            }
            if let Ok(fetched) = timeout_at(Instant::now() + PAUSE, call.next()).await {
                let batches = fetched?;
                if !batches.is_empty() {
                    return Ok(batches);
                }
            }
        }
        let silent = call.fetches.first().map(|fetch| no_response(&fetch.address));
        if silent.is_some() {
            self.receiver.distrust_routes();
        }
        let error = call.last_error.take().or(silent).filter(|_| !call.has_response);
        error.map_or(Ok(Vec::new()), |error| Err(error.into()))
    }

    async fn routes(&self) -> Result<Routes, ConsumeError> {
        let deadline = self.cluster.deadline();
        if std::mem::take(&mut self.receiver.state().is_stale) {
            let names: Vec<_> = self.config.topics.iter().map(|it| it.as_str().into()).collect();
            let refreshed = self.cluster.refresh(&names, deadline).await;
            refreshed.inspect_err(|_| self.receiver.state().is_stale = true)?;
        }
        let (mut topics, mut ids, mut is_complete) = (BTreeMap::new(), BTreeSet::new(), true);
        for name in &self.config.topics {
            let topic = self.cluster.topic(name, deadline).await?;
            let topic =
                topic.ok_or_else(|| ConsumeError::UnknownTopic { topic: name.as_str().into() })?;
            for leader in topic.leaders() {
                is_complete &= leader.is_some();
                ids.extend(leader);
            }
            topics.insert(topic.id, topic);
        }
        let metadata = self.cluster.metadata();
        let located = ids.into_iter().filter_map(|id| Some((id, metadata.broker(id)?.clone())));
        let (mut leaders, mut state) = (located.collect::<Vec<_>>(), self.receiver.state());
        state.turn = state.turn.wrapping_add(1);
        state.is_stale |= !is_complete;
        let first = state.turn.checked_rem(leaders.len()).unwrap_or(0);
        leaders.rotate_left(first);
        let metadata_index = topics.values().map(|topic| topic.index).min().unwrap_or(0);
        Ok(Routes { topics, leaders, is_complete, metadata_index })
    }

    /// Returns the records of the first leader that has any.
    async fn ask_leaders(self: &Arc<Self>, routes: &Arc<Routes>, call: &mut Call) -> Fetched {
        // The first round asks everyone, because the response to a watch may be on its way.
        let trusts_watches = call.has_response;
        for (broker, address) in &routes.leaders {
            if self.receiver.state().silent.contains(broker) {
                call.last_error.get_or_insert_with(|| no_response(address));
                self.receiver.doubt_routes(PAUSE);
            }
            let is_empty = trusts_watches && self.receiver.watch(*broker).is_some();
            if is_empty || self.receiver.is_paused(*broker) || call.is_asking(*broker) {
                continue;
            }
            call.fetches.push(self.begin_fetch(routes, *broker, address, call.wanted));
            let hedge_at = Instant::now() + HEDGE_AFTER;
            while call.is_asking(*broker)
                && let Ok(fetched) = timeout_at(hedge_at, call.next()).await
            {
                let batches = fetched?;
                if !batches.is_empty() {
                    return Ok(batches);
                }
            }
        }
        Ok(Vec::new())
    }

    pub(super) fn request(&self, routes: &Routes, max_records: u32) -> QueueFetchRequest {
        let topics = routes.topics.keys().copied().collect();
        let mut request = QueueFetchRequest::new(self.config.group.clone(), topics, max_records);
        request.member.clone_from(&self.id);
        request
    }

    /// Waits until some leader may have records, a fetch in flight brings some, or any fetch brings a gap.
    async fn wait(&self, routes: &Routes, call: &mut Call, deadline: Instant) -> Fetched {
        while Instant::now() < deadline && !call.has_new_report {
            let mut watches = FuturesUnordered::new();
            for (broker, address) in &routes.leaders {
                if !self.receiver.is_paused(*broker) && !call.is_asking(*broker) {
                    let running = self.receiver.watch(*broker);
                    watches.push(
                        running.unwrap_or_else(|| self.start_watch(routes, *broker, address)),
                    );
                }
            }
            let watches_all =
                routes.is_complete && !watches.is_empty() && watches.len() == routes.leaders.len();
            let pause = if watches_all { LOOKUP_INTERVAL } else { PAUSE };
            tokio::select! {
                biased;
                fetched = call.next() => {
                    let batches = fetched?;
                    if !batches.is_empty() {
                        return Ok(batches);
                    }
                }
                () = self.gaps.news() => break,
                Some(()) = watches.next() => break,
                () = sleep_until(deadline) => break,
                () = sleep_until(Instant::now() + pause) => {
                    self.receiver.doubt_routes(pause);
                    break;
                }
            }
        }
        Ok(Vec::new())
    }

    fn start_watch(&self, routes: &Routes, broker: BrokerId, address: &Arc<str>) -> Watch {
        let (pool, address) = (Arc::clone(&self.receiver.pool), Arc::clone(address));
        let mut request = self.request(routes, 0);
        request.max_wait_ms = WATCH_MS;
        let watch = async move {
            let held = Duration::from_millis(WATCH_MS.into());
            let deadline = Instant::now() + held + ATTEMPT_TIMEOUT;
            let asked = async {
                let connection = pool.get(&address, deadline).await?;
                connection.ask_held(&request, held, deadline).await
            };
            // The next fetch reports the failure. The pause is for one that only watches meet.
            if asked.await.is_err() {
                sleep_until(Instant::now() + PAUSE).await;
            }
        };
        let watch = watch.boxed().shared();
        self.receiver.state().watches.insert(broker, watch.clone());
        watch
    }
}

impl Routes {
    fn leaders_differ(&self, other: &Self) -> bool {
        self.leaders.iter().any(|leader| !other.leaders.contains(leader))
    }
}
