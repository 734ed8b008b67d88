//! Receives records from the leaders of a queue's partitions.
//!
//! A request that locks records never waits at the broker. If it did, a caller that has got records from
//! one leader would abandon those that another one locks a moment later. Waiting is done by requests
//! that lock nothing, one per leader, which all callers share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{self, BoxFuture},
    stream::FuturesUnordered,
};
use tidemark_protocol::{
    BrokerId, TopicId,
    batch::batches,
    messages::{AcquiredPartition, QueueFetchRequest, QueueFetchResponse},
};
use tokio::time::{Instant, sleep_until};

use super::{
    QueueBatch, QueueReceipt, Shared,
    batch::{corrupt, ranges_in},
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
}

/// Where a queue's records are.
struct Routes {
    topics: BTreeMap<TopicId, Arc<Topic>>,
    /// In the order in which they are asked.
    leaders: Vec<(BrokerId, Arc<str>)>,
    /// Whether every partition has a leader.
    is_complete: bool,
    /// The oldest metadata that they come from.
    metadata_index: u64,
}

/// One call of `receive`.
struct Call {
    max_records: u32,
    has_response: bool,
    last_error: Option<RequestError>,
}

impl Receiver {
    pub(super) fn new(pool: Pool) -> Self {
        let turn = usize::try_from(tasks::random_u64() >> 32).unwrap_or(0);
        Self { pool: Arc::new(pool), state: Mutex::new(State { turn, ..State::default() }) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pause(&self, broker: BrokerId) {
        self.state().paused_until.insert(broker, Instant::now() + PAUSE);
    }

    fn is_paused(&self, broker: BrokerId) -> bool {
        self.state().paused_until.get(&broker).is_some_and(|until| *until > Instant::now())
    }

    /// The watch of a broker, if one is still waiting.
    fn watch(&self, broker: BrokerId) -> Option<Watch> {
        self.state().watches.get(&broker).filter(|watch| watch.peek().is_none()).cloned()
    }
}

impl Call {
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
    pub(super) async fn receive(
        &self,
        max_records: u32,
        max_wait: Duration,
    ) -> Result<Vec<QueueBatch>, ConsumeError> {
        if self.config.topics.is_empty() {
            return Err(ConsumeError::NothingAssigned);
        }
        if max_records == 0 {
            return Ok(Vec::new());
        }
        let deadline = Instant::now() + max_wait.min(WAIT_MAX);
        let mut call = Call { max_records, has_response: false, last_error: None };
        loop {
            match self.routes().await {
                Ok(routes) => {
                    let batches = self.ask_leaders(&routes, &mut call).await?;
                    if !batches.is_empty() {
                        return Ok(batches);
                    }
                    // A broker has announced other leaders, which may have records.
                    let has_news = call.last_error.is_none() && self.receiver.state().is_stale;
                    if has_news && self.routes().await.is_ok_and(|it| it.leaders_differ(&routes)) {
                        continue;
                    }
                    self.wait(&routes, deadline).await;
                }
                Err(error) => {
                    call.failed(error)?;
                    sleep_until(deadline.min(Instant::now() + PAUSE)).await;
                }
            }
            if Instant::now() >= deadline {
                let error = call.last_error.filter(|_| !call.has_response);
                return error.map_or(Ok(Vec::new()), |error| Err(error.into()));
            }
        }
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
    async fn ask_leaders(
        &self,
        routes: &Routes,
        call: &mut Call,
    ) -> Result<Vec<QueueBatch>, ConsumeError> {
        // The first round asks everyone, because the response to a watch may be on its way.
        let trusts_watches = call.has_response;
        for (broker, address) in &routes.leaders {
            let is_empty = trusts_watches && self.receiver.watch(*broker).is_some();
            if is_empty || self.receiver.is_paused(*broker) {
                continue;
            }
            let mut request = self.request(routes, call.max_records);
            (request.max_bytes, request.lock_ms) = (self.config.max_bytes, self.config.lock_ms());
            let (response, payload) = match self.fetch((*broker, address), &request).await {
                Ok(fetched) => fetched,
                Err(error) => {
                    self.receiver.pause(*broker);
                    self.receiver.state().is_stale = true;
                    call.failed(error.into())?;
                    continue;
                }
            };
            call.has_response = true;
            self.receiver.state().is_stale |= response.metadata_index > routes.metadata_index;
            if !response.partitions.is_empty() {
                return split(routes, (*broker, address), &response, payload);
            }
        }
        Ok(Vec::new())
    }

    fn request(&self, routes: &Routes, max_records: u32) -> QueueFetchRequest {
        let topics = routes.topics.keys().copied().collect();
        let mut request = QueueFetchRequest::new(self.config.group.clone(), topics, max_records);
        request.member.clone_from(&self.id);
        request
    }

    /// Fetches from one leader, and starts the group in partitions that are new to it.
    async fn fetch(
        &self,
        (broker, address): (BrokerId, &Arc<str>),
        request: &QueueFetchRequest,
    ) -> Result<(QueueFetchResponse, Bytes), RequestError> {
        let ask = || async {
            let pool = self.cluster.receive_pool();
            let connection = pool.get(address, Instant::now() + ATTEMPT_TIMEOUT).await?;
            // Giving up on a slow response would leave its records locked.
            connection.added_request_with_payload(request, self.cluster.deadline()).await
        };
        let fetched = ask().await?;
        if !fetched.0.needs_heartbeat {
            return Ok(fetched);
        }
        let heartbeat = self.heartbeat(None);
        let started = self.coordinator.ask_added(&heartbeat, self.cluster.deadline()).await;
        if !fetched.0.partitions.is_empty() {
            return Ok(fetched);
        }
        started?;
        let fetched = ask().await?;
        if fetched.0.needs_heartbeat {
            self.receiver.pause(broker);
        }
        Ok(fetched)
    }

    /// Waits until some leader may have records.
    async fn wait(&self, routes: &Routes, mut deadline: Instant) {
        if Instant::now() >= deadline {
            return;
        }
        let mut watches = FuturesUnordered::new();
        for (broker, address) in &routes.leaders {
            if !self.receiver.is_paused(*broker) {
                let running = self.receiver.watch(*broker);
                watches.push(running.unwrap_or_else(|| self.start_watch(routes, *broker, address)));
            }
        }
        if !routes.is_complete || watches.is_empty() || watches.len() < routes.leaders.len() {
            deadline = deadline.min(Instant::now() + PAUSE);
        }
        tokio::select! {
            biased;
            Some(()) = watches.next() => {}
            () = sleep_until(deadline) => {}
        }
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
                connection.added_request_held(&request, held, deadline).await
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

/// The batches in a response.
fn split(
    routes: &Routes,
    (broker, address): (BrokerId, &Arc<str>),
    response: &QueueFetchResponse,
    mut payload: Bytes,
) -> Result<Vec<QueueBatch>, ConsumeError> {
    let mut received = Vec::new();
    let lock_duration = Duration::from_millis(response.lock_ms.into());
    for AcquiredPartition { partition, ranges, batch_bytes, .. } in &response.partitions {
        let (partition, length) = (*partition, *batch_bytes as usize);
        let topic = routes.topics.get(&partition.topic_id).filter(|_| length <= payload.len());
        let topic = topic.ok_or_else(|| RequestError::Protocol {
            address: Arc::clone(address),
            detail: "a response has an unknown topic, or lacks batches".into(),
        })?;
        let mut offset = ranges.first().map_or(0, |range| range.start);
        for batch in batches(payload.split_to(length)) {
            let batch = batch.and_then(|batch| batch.verify_crc().map(|()| batch));
            let batch = batch
                .map_err(|error| corrupt((&topic.name, partition.partition), offset, &error))?;
            offset = batch.header.next_offset();
            received.push(QueueBatch {
                topic: Arc::clone(&topic.name),
                partition: partition.partition,
                lock_duration,
                ranges: ranges_in(&batch, ranges),
                receipt: QueueReceipt { broker, partition, offset, lease: response.lease },
                batch,
            });
        }
    }
    Ok(received)
}
