//! The open segment files of a data directory, and their limit.
//!
//! An open file costs a descriptor and a mapping, and the system limits both. All logs open their
//! files through one [`SegmentFiles`]. When more files are open than its limit allows, the least
//! recently used ones are closed, but never a file with unflushed data. The kernel keeps the error of a
//! failed write-back with the inode, which it may evict once no descriptor is open.
//!
//! Files with unflushed data may therefore exceed the limit, and so may files that a response is
//! still being sent from.

use std::{
    collections::VecDeque,
    fmt,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use crate::{
    directories::Directories, disk::Disk, index::memory::IndexMemory, log::WriteCacheMemory,
};

/// The holder of an open file, which can close it and open it again.
pub(crate) trait Closable: Send + Sync {
    /// Closes the file, unless it was used since the last call or must stay open. Returns whether
    /// it is closed now.
    fn close_if_idle(&self) -> bool;
}

/// A disk, and the limit of open segment files. Clones share the limit.
#[derive(Clone)]
pub struct SegmentFiles<D: Disk> {
    disk: D,
    open: Arc<OpenFiles>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) indexes: Arc<IndexMemory>,
    pub(crate) write_cache: Arc<WriteCacheMemory>,
    /// Above every incarnation that journal entries may name.
    incarnation_min: Arc<AtomicU64>,
}

impl<D: Disk> fmt::Debug for SegmentFiles<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SegmentFiles").field("open", &self.open_count()).finish_non_exhaustive()
    }
}

struct OpenFiles {
    limit: usize,
    count: AtomicUsize,
    clock: Mutex<Clock>,
    /// See [`SegmentFiles::set_time`].
    now_ms: AtomicU64,
    /// Each [`FailedRead`] holds a clone.
    failed_reads: Arc<()>,
}

/// Most holders that are asked to close their file each time a file is opened. It bounds the work
/// if the limit cannot be kept because too many files have unflushed data.
const CLOSE_ATTEMPTS_MAX: usize = 64;
/// With fewer holders than this, dropped ones are not searched for.
const SWEEP_MIN: usize = 1024;

/// The holders of open files, in the order in which they are asked to close them (the CLOCK
/// algorithm).
#[derive(Default)]
struct Clock {
    holders: VecDeque<Weak<dyn Closable>>,
    /// Dropped holders are removed when there are this many.
    sweep_at: usize,
}

impl<D: Disk> SegmentFiles<D> {
    /// `open_files_max` limits both the descriptors and the mappings of segments. It must leave
    /// room for sockets and other files below the limits of the process.
    pub fn new(disk: D, open_files_max: usize) -> Self {
        let open = OpenFiles {
            limit: open_files_max.max(1),
            count: AtomicUsize::new(0),
            clock: Mutex::default(),
            now_ms: AtomicU64::new(0),
            failed_reads: Arc::default(),
        };
        let (directories, incarnation_min) = (Arc::default(), Arc::default());
        let (indexes, write_cache) = (Arc::default(), Arc::default());
        Self { disk, open: Arc::new(open), directories, indexes, write_cache, incarnation_min }
    }

    /// Whether any open file has a [`FailedRead`], so that a healthy disk costs no search for one.
    pub(crate) fn has_failed_reads(&self) -> bool {
        Arc::strong_count(&self.open.failed_reads) > 1
    }

    /// The disk the files are on.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Tells the logs the time, in milliseconds of a clock that never goes back. Call it every few
    /// seconds: batches are served without verification for 30 seconds after they were written or
    /// verified. If it is never called, that lasts until a read finds them evicted.
    pub fn set_time(&self, now_ms: u64) {
        self.open.now_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Segment files open now.
    pub fn open_count(&self) -> usize {
        self.open.count.load(Ordering::Relaxed)
    }

    /// How many logs may keep a file open because the journal holds its unsynced bytes.
    pub(crate) fn pinned_max(&self) -> usize {
        self.open.limit - self.open.limit / 4
    }

    /// Keeps new logs from getting an incarnation that journal entries name. Otherwise a replay
    /// could write the entries of a deleted log into its successor.
    pub(crate) fn retire_incarnation(&self, incarnation: u64) {
        self.incarnation_min.fetch_max(incarnation.saturating_add(1), Ordering::Relaxed);
    }

    /// The incarnation for a new log: the time of its creation, unless the clock stands still or has
    /// gone back.
    pub(crate) fn fresh_incarnation(&self, now_ms: u64) -> u64 {
        now_ms.max(self.incarnation_min.load(Ordering::Relaxed))
    }

    /// Counts one more open file, held by `holder`.
    pub(crate) fn admit(&self, holder: Weak<dyn Closable>) -> OpenTicket {
        self.open.count.fetch_add(1, Ordering::Relaxed);
        self.watch(holder);
        OpenTicket { open: Arc::clone(&self.open) }
    }

    /// Adds the holder of an open file, and closes idle files beyond the limit.
    pub(crate) fn watch(&self, holder: Weak<dyn Closable>) {
        let mut clock = self.clock();
        // At most two attempts for each holder: the first may only clear its "used" flag.
        let mut attempts = (clock.holders.len() * 2).min(CLOSE_ATTEMPTS_MAX);
        while self.open_count() > self.open.limit && attempts > 0 {
            attempts -= 1;
            let Some(candidate) = clock.holders.pop_front() else { break };
            if candidate.upgrade().is_some_and(|holder| !holder.close_if_idle()) {
                clock.holders.push_back(candidate);
            }
        }
        if clock.holders.len() >= clock.sweep_at.max(SWEEP_MIN) {
            clock.holders.retain(|holder| holder.strong_count() > 0);
            clock.sweep_at = clock.holders.len() * 2;
        }
        clock.holders.push_back(holder);
    }

    fn clock(&self) -> MutexGuard<'_, Clock> {
        // After a panic a holder may be missing from the list. Its file then stays open longer.
        self.open.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets logs cache batches in `memory`. Without it, every append is written at once.
    #[must_use]
    pub fn with_write_cache(self, memory: Arc<WriteCacheMemory>) -> Self {
        Self { write_cache: memory, ..self }
    }

    /// Limits the memory of all segment indexes, apart from 12 KiB for each segment that is being
    /// written. There is no limit by default.
    pub fn limit_index_memory(&self, bytes: usize) {
        self.indexes.set_limit(bytes);
    }

    /// The memory that segment indexes take now.
    pub fn index_memory_bytes(&self) -> usize {
        self.indexes.used_bytes()
    }

    /// How often an index was evicted or made sparser to keep the limit.
    pub fn index_evictions(&self) -> u64 {
        self.indexes.evictions()
    }
}

/// Counts one open file until it is dropped with it.
pub(crate) struct OpenTicket {
    open: Arc<OpenFiles>,
}

/// Bytes of a file among which some were unreadable, and which have not been examined since.
#[derive(Debug)]
pub(crate) struct FailedRead {
    pub bytes: Range<u64>,
    _counted: Arc<()>,
}

impl OpenTicket {
    pub(crate) fn failed_read(&self, bytes: Range<u64>) -> FailedRead {
        FailedRead { bytes, _counted: Arc::clone(&self.open.failed_reads) }
    }

    /// The time that [`SegmentFiles::set_time`] was last given.
    pub(crate) fn now_ms(&self) -> u64 {
        self.open.now_ms.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for OpenTicket {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("OpenTicket")
    }
}

impl Drop for OpenTicket {
    fn drop(&mut self) {
        self.open.count.fetch_sub(1, Ordering::Relaxed);
    }
}
