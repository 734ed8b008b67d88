//! A simulated object store: strongly consistent, but slow and unreliable.
//!
//! A write is queued when it is requested, and applied when it is due. It can therefore outlive its
//! process, and the oracles see each change separately. Damage is stored apart from the objects, so
//! the oracles still know what was written.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, pending},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use tidemark_bucket::{BucketError, Listed, Store, layout};
use tidemark_protocol::{NodeId, TimestampMs, TopicId};
use tidemark_storage::disk::SimDisk;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{random::Random, sim::figures::Figures};

/// The longest stall of a request, and the longest delay of a write whose request has failed.
const STALL_MS: u64 = 4_000;
pub(super) const LATE_MS: u64 = 25_000;
/// An upload that would take longer fails.
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, BucketError>> + Send + 'a>>;

/// Contents and creation times, by name.
pub type Objects = BTreeMap<String, (Bytes, TimestampMs)>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum StoreCondition {
    #[default]
    Healthy,
    /// This many of a thousand requests fail or stall.
    Flaky(u64),
    Down,
    /// Like an unmounted disk, the store lists no manifests and refuses writes.
    Blank,
    /// As with an exceeded quota, the store serves reads, and refuses writes and deletions.
    ReadOnly,
    /// As after a move to an archive, the store lists data objects, and refuses to download them.
    Archived,
}

#[derive(Debug)]
pub(super) enum Change {
    Create(String, Bytes),
    Delete(Vec<String>),
    /// An attempt to create this object while the store was blank.
    Refused(String),
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) node: NodeId,
    pub(super) change: Change,
    pub(super) sent_ms: TimestampMs,
    /// The node's count of failures when it sent the write.
    pub(super) failures: u64,
    /// Receives whether the object was new.
    pub(super) done: oneshot::Sender<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestOutcome {
    Served,
    Stalled,
    Dropped,
    /// The request takes effect, but its response is lost.
    Unanswered,
    /// The request fails, but takes effect later.
    Late,
    /// A create takes effect but reports "exists", as when a retry finds the object of its first
    /// attempt.
    Repeated,
    /// A create reports "exists" and has no effect, like S3's status 409.
    Contended,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) objects: Objects,
    /// The content that brokers get for each damaged object, or `None` if it is lost.
    pub(super) damaged: BTreeMap<String, Option<Bytes>>,
    /// The data objects that a broker has read while they were intact.
    pub(super) confirmed: BTreeSet<String>,
    pub(super) condition: StoreCondition,
    /// Whether listings succeed without the claims.
    pub(super) hides_claims: bool,
    /// Each node's upload bandwidth for data objects in bytes per second, and the time at which its
    /// link becomes free.
    pub(super) bandwidth: Option<u64>,
    busy_until: BTreeMap<NodeId, Instant>,
    /// Requests for this topic's objects stall at times, as when S3 throttles one prefix.
    pub(super) throttled: Option<TopicId>,
    /// Rises for a node when one of its requests is about to fail, and again when it learns of that.
    failures: BTreeMap<NodeId, u64>,
    pub(super) figures: Figures,
    /// The pending writes, ordered by their due time and then by their sequence number.
    pub(super) queued: BTreeMap<(Instant, u64), Write>,
    writes: u64,
    latency_ms: u64,
    random: Random,
    /// The instant at which the store was created, and its wall clock at that instant.
    began: (Instant, TimestampMs),
}

/// A handle to the store. Clones share the same state.
#[derive(Clone, Debug)]
pub struct SimStore(Arc<Mutex<State>>);

impl SimStore {
    pub(super) fn new(random: Random, latency_ms: u64, now_ms: TimestampMs) -> Self {
        Self(Arc::new(Mutex::new(State {
            objects: Objects::new(),
            damaged: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            condition: StoreCondition::Healthy,
            hides_claims: false,
            bandwidth: None,
            busy_until: BTreeMap::new(),
            throttled: None,
            failures: BTreeMap::new(),
            figures: Figures::default(),
            queued: BTreeMap::new(),
            writes: 0,
            latency_ms,
            random,
            began: (Instant::now(), now_ms),
        })))
    }

    /// Applies the writes that are due, in a run whose oracles do not watch them.
    pub(in crate::sim) fn apply_due_writes(&self) {
        let mut state = self.lock();
        while let Some(Write { change, done, .. }) = state.next_due() {
            let (now_ms, mut is_new) = (state.now_ms(), true);
            match change {
                Change::Create(name, _) if state.objects.contains_key(&name) => is_new = false,
                Change::Create(name, content) => {
                    drop(state.objects.insert(name, (content, now_ms)));
                }
                Change::Delete(names) => state.objects.retain(|name, _| !names.contains(name)),
                Change::Refused(_) => {}
            }
            // An error means that the writer's process has ended.
            done.send(is_new).ok();
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl State {
    /// The names of the directories in a directory.
    pub(super) fn dirs(&self, dir: &str) -> Vec<String> {
        let dirs = self.below(dir).filter_map(|(_, rest, _)| Some(rest.split_once('/')?.0));
        dirs.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }

    pub(super) fn now_ms(&self) -> TimestampMs {
        self.began.1 + i64::try_from(self.began.0.elapsed().as_millis()).expect("a run is short")
    }

    pub(super) fn next_due(&mut self) -> Option<Write> {
        let first = self.queued.first_entry()?;
        (first.key().0 <= Instant::now()).then(|| first.remove())
    }

    /// Draws the outcome of a request, and the latencies of the request and of its response.
    fn draw(&mut self, node: NodeId) -> (RequestOutcome, Duration, Duration) {
        let faults = [
            (RequestOutcome::Stalled, "store requests stalled"),
            (RequestOutcome::Dropped, "store requests dropped"),
            (RequestOutcome::Unanswered, "store responses lost"),
            (RequestOutcome::Late, "store requests applied late"),
            (RequestOutcome::Repeated, "store requests repeated"),
            (RequestOutcome::Contended, "store requests contended"),
        ];
        let request_outcome = match self.condition {
            StoreCondition::Flaky(per_mille) if self.random.between(0, 1_000) < per_mille => {
                let (request_outcome, name) = *self.random.pick(&faults);
                self.figures.fault(name);
                request_outcome
            }
            StoreCondition::Down => RequestOutcome::Dropped,
            _ => RequestOutcome::Served,
        };
        if !matches!(request_outcome, RequestOutcome::Served | RequestOutcome::Stalled) {
            self.count_failure(node);
        }
        let mut delay = || {
            let stalls = request_outcome == RequestOutcome::Stalled && self.random.one_in(2);
            let most_ms = if stalls { STALL_MS } else { self.latency_ms };
            Duration::from_millis(self.random.between(1, most_ms + 1))
        };
        (request_outcome, delay(), delay())
    }

    fn count_failure(&mut self, node: NodeId) {
        *self.failures.entry(node).or_default() += 1;
    }

    /// How long a write waits for the node's link and then occupies it. Returns `None` if the write
    /// times out.
    fn transmit(&mut self, node: NodeId, change: &Change) -> Option<Duration> {
        let (Some(bandwidth), Change::Create(name, content)) = (self.bandwidth, change) else {
            return Some(Duration::ZERO);
        };
        if !layout::is_data(name) {
            return Some(Duration::ZERO);
        }
        let now = Instant::now();
        let free_at = self.busy_until.entry(node).or_insert(now);
        let sending = Duration::from_millis(content.len() as u64 * 1_000 / bandwidth);
        let takes = free_at.saturating_duration_since(now) + sending;
        *free_at = now + takes.min(UPLOAD_TIMEOUT);
        self.figures.fault("uploads over a slow link");
        (takes <= UPLOAD_TIMEOUT).then_some(takes)
    }

    /// How long a request for this object or directory waits before it is sent, if at all.
    fn throttle(&mut self, name: &str) -> Option<Duration> {
        let is_throttled = name.contains(&self.throttled?.to_string()) && self.random.one_in(25);
        is_throttled.then(|| {
            self.figures.fault("store requests throttled");
            Duration::from_millis(self.random.between(STALL_MS / 4, STALL_MS))
        })
    }

    /// The object as brokers see it, including any damage.
    fn found(&self, name: &str) -> Option<&Bytes> {
        let written = || self.objects.get(name).map(|(content, _)| content);
        self.damaged.get(name).map_or_else(written, Option::as_ref)
    }

    /// Whether an object was damaged before any broker had read it.
    pub(super) fn is_lost_unread(&self, name: &str) -> bool {
        self.damaged.contains_key(name) && !self.confirmed.contains(name)
    }

    fn enqueue(
        &mut self,
        delay: Duration,
        node: NodeId,
        change: Change,
    ) -> oneshot::Receiver<bool> {
        let (done, outcome) = oneshot::channel();
        self.writes += 1;
        let failures = self.failures.get(&node).copied().unwrap_or(0);
        let write = Write { node, change, sent_ms: self.now_ms(), failures, done };
        self.queued.insert((Instant::now() + delay, self.writes), write);
        outcome
    }

    pub(super) fn below(
        &self,
        dir: &str,
    ) -> impl Iterator<Item = (&str, &str, &(Bytes, TimestampMs))> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let from = self.objects.range(prefix.clone()..);
        from.map_while(move |(name, it)| Some((name.as_str(), name.strip_prefix(&prefix)?, it)))
    }
}

/// One process's connection to the store.
#[derive(Debug)]
pub(super) struct Access {
    pub(super) store: SimStore,
    pub(super) node: NodeId,
    /// The node's disk. A process that was killed during a disk operation must send no more writes.
    pub(super) disk: SimDisk,
    /// Each download in progress holds a clone.
    pub(super) downloads: Arc<()>,
}

fn failed<T>() -> Result<T, BucketError> {
    Err(BucketError::request("reach", "an object", "the simulated store has failed"))
}

impl Access {
    async fn await_turn(&self, name: &str) {
        let delay = self.store.lock().throttle(name);
        if let Some(delay) = delay {
            sleep(delay).await;
        }
    }

    async fn read<T>(&self, query: impl FnOnce(&mut State) -> T) -> Result<T, BucketError> {
        let (request_outcome, there, back) = self.store.lock().draw(self.node);
        sleep(there).await;
        let found = query(&mut self.store.lock());
        sleep(back).await;
        if matches!(request_outcome, RequestOutcome::Dropped | RequestOutcome::Unanswered) {
            self.store.lock().count_failure(self.node);
            failed()
        } else {
            Ok(found)
        }
    }

    async fn write(&self, change: Change) -> Result<bool, BucketError> {
        let outcome = self.try_write(change).await;
        if !matches!(outcome, Ok(true)) {
            self.store.lock().count_failure(self.node);
        }
        outcome
    }

    async fn try_write(&self, change: Change) -> Result<bool, BucketError> {
        if self.disk.is_stopped() {
            return pending().await;
        }
        let (response, outcome, takes) = self.submit(change);
        sleep(takes).await;
        let applied = || outcome.and_then(|mut outcome| outcome.try_recv().ok());
        response.unwrap_or_else(|| applied().map_or_else(failed, Ok))
    }

    /// Queues a write. Returns the response if it is already determined, a receiver for the write's
    /// outcome, and the latency.
    fn submit(&self, change: Change) -> (KnownResponse, Option<oneshot::Receiver<bool>>, Duration) {
        let mut state = self.store.lock();
        let (request_outcome, there, back) = state.draw(self.node);
        if matches!(state.condition, StoreCondition::Blank | StoreCondition::ReadOnly) {
            state.count_failure(self.node);
            if let (StoreCondition::Blank, Change::Create(name, _)) = (state.condition, change) {
                state.enqueue(Duration::ZERO, self.node, Change::Refused(name));
            }
            return (Some(failed()), None, there);
        }
        let Some(there) = state.transmit(self.node, &change).map(|takes| there + takes) else {
            state.count_failure(self.node);
            return (Some(failed()), None, UPLOAD_TIMEOUT);
        };
        let is_create = matches!(change, Change::Create(..));
        let (response, delay) = match request_outcome {
            RequestOutcome::Dropped => (Some(failed()), None),
            RequestOutcome::Contended if is_create => (Some(Ok(false)), None),
            RequestOutcome::Repeated if is_create => (Some(Ok(false)), Some(there)),
            RequestOutcome::Unanswered => (Some(failed()), Some(there)),
            RequestOutcome::Late => {
                let most_ms = *state.random.pick(&[100, 1_000, LATE_MS]);
                let late = Duration::from_millis(state.random.between(0, most_ms));
                (Some(failed()), Some(there + late))
            }
            _ => (None, Some(there)),
        };
        (response, delay.map(|delay| state.enqueue(delay, self.node, change)), there + back)
    }
}

type KnownResponse = Option<Result<bool, BucketError>>;

impl Store for Access {
    fn create(&self, name: String, content: Bytes) -> Reply<'_, bool> {
        // The content is copied, because the original counts against the memory of its process.
        let content = Bytes::copy_from_slice(&content);
        Box::pin(async move {
            self.await_turn(&name).await;
            self.write(Change::Create(name, content)).await
        })
    }

    fn get(&self, name: String, bytes_max: u64) -> Reply<'_, Option<Bytes>> {
        Box::pin(async move {
            let _download = Arc::clone(&self.downloads);
            self.await_turn(&name).await;
            self.read(|state| {
                let (is_data, found) = (layout::is_data(&name), state.found(&name).cloned());
                if is_data && state.condition == StoreCondition::Archived {
                    state.count_failure(self.node);
                    return failed();
                }
                if found.as_ref().is_some_and(|content| content.len() as u64 > bytes_max) {
                    let (name, problem) = (name.clone(), "it is too large".to_owned());
                    return Err(BucketError::Corrupt { name, problem });
                }
                if is_data && !state.damaged.contains_key(&name) {
                    state.confirmed.insert(name.clone());
                }
                Ok(found)
            })
            .await?
        })
    }

    fn size(&self, name: String) -> Reply<'_, Option<u64>> {
        Box::pin(self.read(move |state| state.found(&name).map(|content| content.len() as u64)))
    }

    fn list(&self, dir: String) -> Reply<'_, Vec<Listed>> {
        Box::pin(async move {
            self.await_turn(&dir).await;
            self.read(|state| {
                let is_shown = |name: &str| {
                    let is_blanked =
                        state.condition == StoreCondition::Blank && layout::is_manifest(name);
                    !(is_blanked || state.hides_claims && name.contains("/claims/"))
                };
                let shown = state.below(&dir).filter(|(name, ..)| is_shown(name));
                let listed = shown.filter_map(|(name, _, (_, ms))| {
                    Some(Listed::new(name.into(), state.found(name)?.len() as u64, *ms))
                });
                listed.collect()
            })
            .await
        })
    }

    fn list_dirs(&self, dir: String) -> Reply<'_, Vec<String>> {
        Box::pin(self.read(move |state| state.dirs(&dir)))
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        Box::pin(async { self.write(Change::Delete(names)).await.map(drop) })
    }
}
