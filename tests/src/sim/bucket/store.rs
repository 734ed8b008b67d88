//! A simulated object store: strongly consistent, but slow and unreliable.
//!
//! A write is queued when it is requested, and the world applies it when it is due. So it can outlive
//! its process, and the oracles see each change on its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, pending},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use tidemark_bucket::{BucketError, Listed, Store, layout};
use tidemark_protocol::{NodeId, TimestampMs};
use tidemark_storage::disk::SimDisk;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{random::Random, sim::figures::Figures};

/// The longest stall of a request, and the longest delay of a write whose request has failed.
const STALL_MS: u64 = 4_000;
pub(super) const LATE_MS: u64 = 25_000;

type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, BucketError>> + Send + 'a>>;

/// Contents and creation times, by name.
pub type Objects = BTreeMap<String, (Bytes, TimestampMs)>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Weather {
    #[default]
    Fair,
    /// So many of a thousand requests fail or stall.
    Flaky(u64),
    Down,
    /// Like an unmounted disk: it lists no manifests, and refuses writes.
    Blank,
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
    /// Gets whether the object was new.
    pub(super) done: oneshot::Sender<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Served,
    Stalled,
    Dropped,
    /// It takes effect, but its response is lost.
    Unanswered,
    /// It fails, and takes effect later.
    Late,
    /// A create reports "exists": a retry has met its first attempt.
    Repeated,
    /// A create reports "exists" and has no effect, like S3's status 409.
    Contended,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) objects: Objects,
    pub(super) weather: Weather,
    pub(super) figures: Figures,
    /// By the time at which each is due, and its place among all writes.
    pub(super) queued: BTreeMap<(Instant, u64), Write>,
    writes: u64,
    latency_ms: u64,
    random: Random,
    /// Its clock.
    began: (Instant, TimestampMs),
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct SimStore(Arc<Mutex<State>>);

impl SimStore {
    pub(super) fn new(random: Random, latency_ms: u64, now_ms: TimestampMs) -> Self {
        Self(Arc::new(Mutex::new(State {
            objects: Objects::new(),
            weather: Weather::Fair,
            figures: Figures::default(),
            queued: BTreeMap::new(),
            writes: 0,
            latency_ms,
            random,
            began: (Instant::now(), now_ms),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl State {
    pub(super) fn now_ms(&self) -> TimestampMs {
        self.began.1 + i64::try_from(self.began.0.elapsed().as_millis()).expect("a run is short")
    }

    pub(super) fn next_due(&mut self) -> Option<Write> {
        let first = self.queued.first_entry()?;
        (first.key().0 <= Instant::now()).then(|| first.remove())
    }

    /// A request's fate, and how long the request and its response are under way.
    fn draw(&mut self) -> (Fate, Duration, Duration) {
        let faults = [
            (Fate::Stalled, "store requests stalled"),
            (Fate::Dropped, "store requests dropped"),
            (Fate::Unanswered, "store responses lost"),
            (Fate::Late, "store requests applied late"),
            (Fate::Repeated, "store requests repeated"),
            (Fate::Contended, "store requests contended"),
        ];
        let fate = match self.weather {
            Weather::Flaky(per_mille) if self.random.between(0, 1_000) < per_mille => {
                let (fate, name) = *self.random.pick(&faults);
                self.figures.fault(name);
                fate
            }
            Weather::Down => Fate::Dropped,
            _ => Fate::Served,
        };
        let mut delay = || {
            let stalls = fate == Fate::Stalled && self.random.one_in(2);
            let most_ms = if stalls { STALL_MS } else { self.latency_ms };
            Duration::from_millis(self.random.between(1, most_ms + 1))
        };
        (fate, delay(), delay())
    }

    fn enqueue(
        &mut self,
        delay: Duration,
        node: NodeId,
        change: Change,
    ) -> oneshot::Receiver<bool> {
        let (done, outcome) = oneshot::channel();
        self.writes += 1;
        self.queued.insert((Instant::now() + delay, self.writes), Write { node, change, done });
        outcome
    }

    fn below(&self, dir: &str) -> impl Iterator<Item = (&str, &str, &(Bytes, TimestampMs))> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let from = self.objects.range(prefix.clone()..);
        from.map_while(move |(name, it)| Some((name.as_str(), name.strip_prefix(&prefix)?, it)))
    }
}

/// The store as one process reaches it.
#[derive(Debug)]
pub(super) struct Access {
    pub(super) store: SimStore,
    pub(super) node: NodeId,
    /// Nothing leaves a process that was killed in the middle of a disk operation.
    pub(super) disk: SimDisk,
    /// Each download in progress holds a clone.
    pub(super) downloads: Arc<()>,
}

fn failed<T>() -> Result<T, BucketError> {
    Err(BucketError::request("reach", "an object", "the simulated store has failed"))
}

impl Access {
    async fn read<T>(&self, look: impl FnOnce(&State) -> T) -> Result<T, BucketError> {
        let (fate, there, back) = self.store.lock().draw();
        sleep(there).await;
        let found = look(&self.store.lock());
        sleep(back).await;
        if matches!(fate, Fate::Dropped | Fate::Unanswered) { failed() } else { Ok(found) }
    }

    async fn write(&self, change: Change) -> Result<bool, BucketError> {
        if self.disk.is_stopped() {
            return pending().await;
        }
        let (answer, outcome, takes) = self.submit(change);
        sleep(takes).await;
        let applied = || outcome.and_then(|mut outcome| outcome.try_recv().ok());
        answer.unwrap_or_else(|| applied().map_or_else(failed, Ok))
    }

    /// Returns the response if it does not depend on the outcome, the outcome, and the latency.
    fn submit(&self, change: Change) -> (Answer, Option<oneshot::Receiver<bool>>, Duration) {
        let mut state = self.store.lock();
        let (fate, there, back) = state.draw();
        let is_create = matches!(change, Change::Create(..));
        let (answer, delay) = match fate {
            _ if state.weather == Weather::Blank => {
                if let Change::Create(name, _) = change {
                    state.enqueue(Duration::ZERO, self.node, Change::Refused(name));
                }
                return (Some(failed()), None, there);
            }
            Fate::Dropped => (Some(failed()), None),
            Fate::Contended if is_create => (Some(Ok(false)), None),
            Fate::Repeated if is_create => (Some(Ok(false)), Some(there)),
            Fate::Unanswered => (Some(failed()), Some(there)),
            Fate::Late => {
                let most_ms = *state.random.pick(&[100, 1_000, LATE_MS]);
                let late = Duration::from_millis(state.random.between(0, most_ms));
                (Some(failed()), Some(there + late))
            }
            _ => (None, Some(there)),
        };
        (answer, delay.map(|delay| state.enqueue(delay, self.node, change)), there + back)
    }
}

type Answer = Option<Result<bool, BucketError>>;

impl Store for Access {
    fn create(&self, name: String, content: Bytes) -> Reply<'_, bool> {
        // A copy, because the original counts against the memory of its process.
        Box::pin(self.write(Change::Create(name, Bytes::copy_from_slice(&content))))
    }

    fn get(&self, name: String, _bytes_max: u64) -> Reply<'_, Option<Bytes>> {
        Box::pin(async move {
            let _download = Arc::clone(&self.downloads);
            self.read(|state| state.objects.get(&name).map(|(content, _)| content.clone())).await
        })
    }

    fn list(&self, dir: String) -> Reply<'_, Vec<Listed>> {
        Box::pin(self.read(move |state| {
            let is_shown = |name| state.weather != Weather::Blank || !layout::is_manifest(name);
            let shown = state.below(&dir).filter(|(name, ..)| is_shown(name));
            shown
                .map(|(name, _, (it, ms))| Listed::new(name.into(), it.len() as u64, *ms))
                .collect()
        }))
    }

    fn list_dirs(&self, dir: String) -> Reply<'_, Vec<String>> {
        Box::pin(self.read(move |state| {
            let dirs = state.below(&dir).filter_map(|(_, rest, _)| Some(rest.split_once('/')?.0));
            dirs.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
        }))
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        Box::pin(async { self.write(Change::Delete(names)).await.map(drop) })
    }
}
