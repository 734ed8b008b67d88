//! The memory of a data directory's segment indexes, and its limit.
//!
//! Half of the limit is for indexes that were loaded from their files. Beyond it the least recently used
//! ones are evicted. The other half is for the indexes of segments that are being written. Beyond it
//! they get sparser instead of larger, so that an append never waits for a disk. Large ones stop growing
//! when half of that is in use, which leaves room for the indexes of new segments.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use arc_swap::{ArcSwapOption, Guard};

use super::IndexEntry;

/// How often an unused index that had to be rebuilt from its segment is passed over for eviction.
const REBUILT_CHANCES: u8 = 8;
/// With fewer holders than this, dropped ones are not searched for.
const SWEEP_MIN: usize = 1024;

/// The holder of a loaded index.
pub(crate) trait Evictable: Send + Sync {
    fn loaded_index(&self) -> &LoadedIndex;

    /// Whether the index could be loaded again.
    fn is_reloadable(&self) -> bool;
}

/// See the module.
#[derive(Debug)]
pub(crate) struct IndexMemory {
    half_limit_bytes: AtomicUsize,
    growing_bytes: AtomicUsize,
    loaded_bytes: AtomicUsize,
    evictions: AtomicU64,
    clock: Mutex<Clock>,
}

/// The holders, in the order in which they are considered for eviction (the CLOCK algorithm).
#[derive(Debug, Default)]
struct Clock {
    holders: VecDeque<Weak<dyn Evictable>>,
    /// Dropped holders are removed when there are this many.
    sweep_at: usize,
}

impl Default for IndexMemory {
    fn default() -> Self {
        Self {
            half_limit_bytes: AtomicUsize::new(usize::MAX),
            growing_bytes: AtomicUsize::new(0),
            loaded_bytes: AtomicUsize::new(0),
            evictions: AtomicU64::new(0),
            clock: Mutex::default(),
        }
    }
}

impl IndexMemory {
    pub(crate) fn set_limit(&self, bytes: usize) {
        self.half_limit_bytes.store(bytes / 2, Relaxed);
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.growing_bytes.load(Relaxed) + self.loaded_bytes.load(Relaxed)
    }

    /// How often an index was evicted or made sparser.
    pub(crate) fn evictions(&self) -> u64 {
        self.evictions.load(Relaxed)
    }

    pub(super) fn may_grow_small(&self, bytes: usize) -> bool {
        self.growing_bytes.load(Relaxed) + bytes <= self.half_limit_bytes.load(Relaxed)
    }

    pub(super) fn may_grow_large(&self, bytes: usize) -> bool {
        self.growing_bytes.load(Relaxed) + bytes <= self.half_limit_bytes.load(Relaxed) / 2
    }

    pub(super) fn grown(&self, bytes: usize) {
        self.growing_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn released(&self, bytes: usize) {
        self.growing_bytes.fetch_sub(bytes, Relaxed);
    }

    pub(super) fn count_eviction(&self) {
        self.evictions.fetch_add(1, Relaxed);
    }

    /// Adds the holder of an index that was just loaded, and evicts others beyond the limit.
    pub(crate) fn watch(&self, holder: &Arc<dyn Evictable>) {
        let mut clock = self.clock.lock().unwrap_or_else(PoisonError::into_inner);
        let mut attempts = clock.holders.len() * (usize::from(REBUILT_CHANCES) + 1);
        while self.loaded_bytes.load(Relaxed) > self.half_limit_bytes.load(Relaxed) && attempts > 0
        {
            attempts -= 1;
            let Some(candidate) = clock.holders.pop_front() else { break };
            let Some(alive) = candidate.upgrade() else { continue };
            if alive.is_reloadable() && alive.loaded_index().evict_if_idle() {
                alive.loaded_index().is_watched.store(false, Relaxed);
            } else {
                clock.holders.push_back(candidate);
            }
        }
        if clock.holders.len() >= clock.sweep_at.max(SWEEP_MIN) {
            clock.holders.retain(|holder| holder.strong_count() > 0);
            clock.sweep_at = clock.holders.len() * 2;
        }
        if !holder.loaded_index().is_watched.swap(true, Relaxed) {
            clock.holders.push_back(Arc::downgrade(holder));
        }
    }
}

/// The place for a segment's loaded index, which counts against the limit while it is there.
#[derive(Debug)]
pub(crate) struct LoadedIndex {
    entries: ArcSwapOption<Vec<IndexEntry>>,
    /// How often it is passed over before it is evicted, and the value after each use.
    chances: AtomicU8,
    chances_max: AtomicU8,
    /// Whether its holder is in the clock. It changes only under the clock's lock.
    is_watched: AtomicBool,
    memory: Arc<IndexMemory>,
}

impl LoadedIndex {
    pub(crate) fn new(memory: Arc<IndexMemory>) -> Self {
        let (chances, chances_max) = (AtomicU8::new(1), AtomicU8::new(1));
        let is_watched = AtomicBool::new(false);
        Self { entries: ArcSwapOption::empty(), chances, chances_max, is_watched, memory }
    }

    /// The entries, if they are loaded. Counts as a use.
    pub(crate) fn load(&self) -> Guard<Option<Arc<Vec<IndexEntry>>>> {
        let chances = self.chances_max.load(Relaxed);
        if self.chances.load(Relaxed) != chances {
            self.chances.store(chances, Relaxed);
        }
        self.entries.load()
    }

    /// Like [`Self::load`]. The entries are not evicted while the result is held.
    pub(crate) fn pin(&self) -> Option<Arc<Vec<IndexEntry>>> {
        Guard::into_inner(self.load())
    }

    /// Notes that loading has to read the segment, because the index file is unusable.
    pub(crate) fn set_rebuilt(&self) {
        self.chances_max.store(REBUILT_CHANCES, Relaxed);
    }

    pub(crate) fn replace(&self, entries: Option<Arc<Vec<IndexEntry>>>) {
        let bytes = |entries: &Arc<Vec<IndexEntry>>| entries.capacity() * size_of::<IndexEntry>();
        self.memory.loaded_bytes.fetch_add(entries.as_ref().map_or(0, bytes), Relaxed);
        self.chances.store(self.chances_max.load(Relaxed), Relaxed);
        let before = self.entries.swap(entries);
        self.memory.loaded_bytes.fetch_sub(before.as_ref().map_or(0, bytes), Relaxed);
    }

    /// Returns whether nothing is loaded now.
    fn evict_if_idle(&self) -> bool {
        let Some(entries) = self.entries.load_full() else { return true };
        let is_pinned = Arc::strong_count(&entries) > 2;
        if is_pinned || self.chances.try_update(Relaxed, Relaxed, |it| it.checked_sub(1)).is_ok() {
            return false;
        }
        self.replace(None);
        self.memory.count_eviction();
        true
    }
}

impl Drop for LoadedIndex {
    fn drop(&mut self) {
        self.replace(None);
    }
}
