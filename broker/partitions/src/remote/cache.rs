//! Objects from the bucket, in memory: one download for all readers, within the memory budget.
//!
//! An object is evicted only when a reader has reached its end, or none has used it for a while. When
//! there are more readers than memory, they take turns instead of evicting each other's objects.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tidemark_bucket::{Bucket, BucketError, Entry, Object, layout};
use tidemark_protocol::{ErrorCode, Failure};
use tidemark_runtime::{
    memory::{Lease, Memory, Pool},
    metrics::Metrics,
    tasks::Tasks,
};
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, timeout},
};

use crate::view::PartitionView;

const DOWNLOADS_MAX: usize = 32;
/// Most objects that are cached or waited for.
const SLOTS_MAX: usize = 8192;
/// How long an object that has not been read to its end is kept after its last use, whoever waits.
const HOLD: Duration = Duration::from_secs(5);
/// How long any object is kept after its last use.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// How long a failed download is reported to readers before it is tried again.
const FAILURE_KEPT: Duration = Duration::from_secs(2);
/// The same for an object that is missing or corrupt.
const DAMAGE_KEPT: Duration = Duration::from_secs(15);
/// How often a download that waits for memory looks for objects whose hold has ended.
const EVICTION_INTERVAL: Duration = Duration::from_millis(50);
/// The longest that a search waits for one object, well below the timeouts of Kafka's clients.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Estimated memory for an entry of a manifest page, and for one of its aborted transactions.
const ENTRY_BYTES: usize = 256;
const ABORTED_BYTES: usize = 24;

/// An object's name, and whether a restore has inherited it, which changes its content.
type Key = (String, bool);

#[derive(Debug)]
pub struct Cache {
    bucket: Bucket,
    memory: Arc<Memory>,
    metrics: Metrics,
    tasks: Tasks,
    downloads: Semaphore,
    slots: Mutex<BTreeMap<Key, Slot>>,
    changed: Notify,
}

#[derive(Debug)]
enum Slot {
    /// With the partitions to wake afterwards.
    Loading(Vec<Weak<PartitionView>>),
    Ready {
        item: Item,
        bytes: usize,
        used: Instant,
        is_released: bool,
    },
    /// Until this instant.
    Failed(Failure, Instant),
}

#[derive(Clone, Debug)]
enum Item {
    Object(Arc<Object>),
    Page { entries: Arc<[Entry]>, _lease: Arc<Lease> },
}

/// What to download: a data object for the partition in a directory, or else a manifest page.
struct Wanted {
    entry: Entry,
    dir: Option<Arc<str>>,
    lease: Option<Lease>,
}

impl Cache {
    pub fn new(bucket: Bucket, memory: Arc<Memory>, metrics: Metrics, tasks: Tasks) -> Arc<Self> {
        let (downloads, changed) = (Semaphore::new(DOWNLOADS_MAX), Notify::new());
        Arc::new(Self {
            bucket,
            memory,
            metrics,
            tasks,
            downloads,
            slots: Mutex::default(),
            changed,
        })
    }

    /// The data object of an entry. `None`: `view` is woken when its download has ended.
    pub(super) fn object(
        self: &Arc<Self>,
        dir: &Arc<str>,
        entry: &Entry,
        view: &Arc<PartitionView>,
    ) -> Result<Option<Arc<Object>>, Failure> {
        Ok(match self.get(Some(dir), entry, view)? {
            Some(Item::Object(object)) => Some(object),
            _ => None,
        })
    }

    /// Like [`Self::object`], for a manifest page.
    pub(super) fn page(
        self: &Arc<Self>,
        page: &Entry,
        view: &Arc<PartitionView>,
    ) -> Result<Option<Arc<[Entry]>>, Failure> {
        Ok(match self.get(None, page, view)? {
            Some(Item::Page { entries, .. }) => Some(entries),
            _ => None,
        })
    }

    /// Waits until `get`, which calls one of the two before, has a result.
    pub(super) async fn loaded<T>(
        &self,
        get: impl Fn() -> Result<Option<T>, Failure>,
    ) -> Result<T, Failure> {
        let loading = async {
            loop {
                let changed = self.changed.notified();
                if let Some(found) = get()? {
                    return Ok(found);
                }
                changed.await;
            }
        };
        let late = |_| Err(Failure::new(ErrorCode::NotReady, "the bucket is slow; retry"));
        timeout(WAIT_MAX, loading).await.unwrap_or_else(late)
    }

    /// Starts a download if memory is free, or can be freed at no reader's expense.
    pub(super) fn prefetch(self: &Arc<Self>, dir: &Arc<str>, entry: &Entry) {
        let (key, pool) = (key(Some(dir), entry), &self.memory.bucket_reads);
        let mut slots = self.lock();
        if slots.contains_key(&key) || slots.len() >= SLOTS_MAX || pool.waiting() > 0 {
            return;
        }
        evict(&mut slots, pool, false, size_of_object(entry));
        if let Some(lease) = pool.try_lease(size_of_object(entry)) {
            slots.insert(key.clone(), Slot::Loading(Vec::new()));
            let (entry, dir) = (entry.clone(), Some(Arc::clone(dir)));
            self.start(key, Wanted { entry, dir, lease: Some(lease) });
        }
    }

    /// Allows the eviction of an object whose reader has finished with it.
    pub(super) fn release(&self, dir: &Arc<str>, entry: &Entry) {
        if let Some(Slot::Ready { is_released, .. }) = self.lock().get_mut(&key(Some(dir), entry)) {
            *is_released = true;
        }
    }

    /// Lets readers try again at once, after an object was found intact.
    pub fn forget_failures(&self) {
        self.lock().retain(|_, slot| !matches!(slot, Slot::Failed(..)));
    }

    /// Frees what has not been used for long.
    pub fn expire(&self) {
        self.lock().retain(|_, slot| match slot {
            Slot::Loading(_) => true,
            Slot::Ready { used, .. } => used.elapsed() < IDLE_MAX,
            Slot::Failed(_, until) => Instant::now() < *until,
        });
    }

    fn get(
        self: &Arc<Self>,
        dir: Option<&Arc<str>>,
        entry: &Entry,
        view: &Arc<PartitionView>,
    ) -> Result<Option<Item>, Failure> {
        let (key, view) = (key(dir, entry), Arc::downgrade(view));
        let mut slots = self.lock();
        match slots.get_mut(&key) {
            Some(Slot::Ready { item, used, is_released, .. }) => {
                (*used, *is_released) = (Instant::now(), dir.is_none());
                return Ok(Some(item.clone()));
            }
            Some(Slot::Loading(waiting)) => {
                if !waiting.iter().any(|known| known.ptr_eq(&view)) {
                    waiting.push(view);
                }
                return Ok(None);
            }
            Some(Slot::Failed(failure, until)) if Instant::now() < *until => {
                return Err(failure.clone());
            }
            Some(Slot::Failed(..)) | None => {}
        }
        if slots.len() >= SLOTS_MAX {
            slots.retain(|_, slot| !slot.is_evictable());
        }
        if slots.len() >= SLOTS_MAX {
            let message = format!("{SLOTS_MAX} objects are being read from the bucket; retry");
            return Err(Failure::new(ErrorCode::Overloaded, message));
        }
        slots.insert(key.clone(), Slot::Loading(vec![view]));
        self.start(key, Wanted { entry: entry.clone(), dir: dir.cloned(), lease: None });
        Ok(None)
    }

    fn start(self: &Arc<Self>, key: Key, wanted: Wanted) {
        let (cache, base) = (Arc::clone(self), wanted.entry.base);
        self.tasks.spawn("bucket-read", async move {
            let downloading = Box::pin(cache.download(wanted));
            let Some(outcome) = cache.tasks.shutdown().or_stop(downloading).await else { return };
            let problem = outcome.as_ref().err().map(|it| (it.is_damage(), it.to_string()));
            let slot = match outcome {
                Ok((item, bytes)) => {
                    Slot::Ready { item, bytes, used: Instant::now(), is_released: false }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot read from the bucket");
                    let kept = if error.is_damage() { DAMAGE_KEPT } else { FAILURE_KEPT };
                    Slot::Failed(error.into(), Instant::now() + kept)
                }
            };
            let before = cache.lock().insert(key, slot);
            let waiting =
                if let Some(Slot::Loading(waiting)) = before { waiting } else { Vec::new() };
            for view in waiting.iter().filter_map(Weak::upgrade) {
                view.remote.lead(None, |it| match &problem {
                    Some((true, damage)) => _ = it.note_damage(base, damage, &cache.metrics),
                    Some((false, _)) => it.refused = Some(base),
                    None => {}
                });
                view.wake_readers();
            }
            cache.changed.notify_waiters();
        });
    }

    async fn download(&self, wanted: Wanted) -> Result<(Item, usize), BucketError> {
        let Wanted { entry, dir, lease } = wanted;
        // A prefetch has its memory, and must not queue behind downloads that wait for theirs.
        let _turn = if lease.is_none() { Some(self.downloads.acquire().await) } else { None };
        let Some(dir) = dir else {
            let entries = self.bucket.chapter(&entry).await?;
            let bytes =
                entries.iter().map(|it| ENTRY_BYTES + it.aborted.len() * ABORTED_BYTES).sum();
            evict(&mut self.lock(), &self.memory.bucket_index, true, bytes);
            let lease = Arc::new(self.memory.bucket_index.charge(bytes));
            return Ok((Item::Page { entries: entries.into(), _lease: lease }, bytes));
        };
        let bytes = size_of_object(&entry);
        let lease = match lease {
            Some(lease) => lease,
            None => self.reserve(bytes).await,
        };
        let object = self.bucket.object(&dir, &entry).await?;
        Ok((Item::Object(Arc::new(object.owned_by(|content| lease.attach(content)))), bytes))
    }

    async fn reserve(&self, bytes: usize) -> Lease {
        let pool = &self.memory.bucket_reads;
        evict(&mut self.lock(), pool, false, bytes);
        let mut claim = pin!(pool.claim(bytes));
        loop {
            if let Ok(lease) = timeout(EVICTION_INTERVAL, &mut claim).await {
                return lease;
            }
            evict(&mut self.lock(), pool, false, bytes);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    fn is_evictable(&self) -> bool {
        matches!(self, Self::Ready { used, is_released, .. } if *is_released || used.elapsed() >= HOLD)
    }
}

fn key(dir: Option<&Arc<str>>, entry: &Entry) -> Key {
    (entry.object.clone(), dir.is_some_and(|dir| !layout::is_in(&entry.object, dir)))
}

fn size_of_object(entry: &Entry) -> usize {
    usize::try_from(entry.bytes).expect("manifests are checked for the sizes of objects")
}

/// Evicts data objects, or else manifest pages, least recently used first, until `bytes` more fit their pool.
fn evict(slots: &mut BTreeMap<Key, Slot>, pool: &Pool, pages: bool, bytes: usize) {
    let mut excess = (pool.used_bytes() + bytes).saturating_sub(pool.capacity_bytes());
    while excess > 0 {
        let candidates = slots.iter().filter_map(|(key, slot)| match slot {
            Slot::Ready { item, bytes, used, .. } if slot.is_evictable() => {
                (matches!(item, Item::Page { .. }) == pages).then_some((*used, key, *bytes))
            }
            _ => None,
        });
        let Some((_, key, freed)) = candidates.min() else { return };
        slots.remove(&key.clone());
        excess = excess.saturating_sub(freed);
    }
}
