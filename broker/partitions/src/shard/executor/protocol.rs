//! The flat-combining protocol between a shard's own thread and the threads that submit commands.
//!
//! This file is compiled twice: with the primitives of `std` for the broker, and with those of
//! loom for `model.rs`. It therefore imports everything that synchronizes from `super::sync`.

use std::{
    fmt,
    sync::{Arc, OnceLock, TryLockError, atomic::Ordering},
    time::Instant,
};

use super::sync::{AtomicBool, Mutex, MutexGuard, Thread, current, fence, park_timeout};

/// The most passes that a combiner makes over the queue before it hands over to the shard's thread.
const PASSES_MAX: usize = 3;

/// The operations that the protocol performs on a shard, always under the shard's lock.
pub(crate) trait Work {
    /// Handles queued work up to the first item that may block. Any thread may call it.
    fn combine(&mut self);

    /// Handles queued work and expired timers, on the shard's thread. Returns `false` once the
    /// shard has closed.
    fn wake(&mut self) -> bool;

    /// Whether work is still queued.
    fn has_more(&self) -> bool;

    /// When the next timer expires.
    fn wake_at(&self) -> Instant;
}

pub(crate) struct Executor<W> {
    /// The combiner lock. It holds `None` before the thread starts, after the shard closes, and in a simulation.
    shard: Mutex<Option<Attached<W>>>,
    /// Set after a command is queued, and cleared before each pass over the queue.
    has_work: Flag,
    /// Set to make the shard's thread run this shard, and cleared by that thread before it does.
    wake_requested: Flag,
    thread: OnceLock<Thread>,
}

/// A shard that is attached to its thread, and the scheduling state that the lock protects.
pub(super) struct Attached<W> {
    shard: W,
    /// When the shard's thread next runs the shard, unless it is woken earlier.
    thread_wakes_at: Instant,
}

/// A flag that any thread may set. The thread that clears it sees everything that the others did
/// before they set it. That needs a swap on both sides: after a plain store the clearing thread may
/// still read a stale, empty queue, and the wake-up is lost.
#[derive(Default)]
struct Flag(AtomicBool);

impl Flag {
    fn set(&self) {
        self.0.swap(true, Ordering::SeqCst);
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

impl<W> Default for Executor<W> {
    fn default() -> Self {
        let has_work = Flag::default();
        let wake_requested = Flag::default();
        Self { shard: Mutex::new(None), has_work, wake_requested, thread: OnceLock::new() }
    }
}

impl<W> fmt::Debug for Executor<W> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Executor").finish_non_exhaustive()
    }
}

/// A guard for a queued command. Dropping it runs the shard, unless another thread has picked the command up.
pub(crate) struct PendingWork<W: Work>(Arc<Executor<W>>);

impl<W: Work> fmt::Debug for PendingWork<W> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("PendingWork")
    }
}

impl<W: Work> PendingWork<W> {
    /// Runs the shard now with `pass`, but leaves waking its thread to the drop. A thread that has several shards is
    /// then woken once.
    pub(crate) fn combine(&self, pass: fn(&mut W)) {
        if self.0.is_work_published() {
            self.0.combine(pass);
        }
    }
}

impl<W: Work> Drop for PendingWork<W> {
    fn drop(&mut self) {
        self.combine(W::combine);
        self.0.unpark_if_requested();
    }
}

impl<W: Work> Executor<W> {
    pub(crate) fn combine_later(self: &Arc<Self>) -> PendingWork<W> {
        self.publish();
        PendingWork(Arc::clone(self))
    }

    /// Executes the queued commands as the combiner. If another thread holds the lock, this returns at once, because that
    /// thread checks for new work after it unlocks. Work that may block goes to the shard's thread.
    pub(crate) fn try_combine(&self) {
        self.try_combine_with(W::combine);
    }

    /// Like [`Self::try_combine`], for a thread whose `pass` can do more than [`Work::combine`].
    pub(crate) fn try_combine_with(&self, pass: fn(&mut W)) {
        self.combine(pass);
        self.unpark_if_requested();
    }

    /// [`Self::unpark_if_requested`] must follow.
    fn combine(&self, pass: fn(&mut W)) {
        self.publish();
        for _ in 0..PASSES_MAX {
            let mut guard = match self.shard.try_lock() {
                Ok(guard) => guard,
                Err(TryLockError::WouldBlock) => return,
                // The shard's thread will find the poisoned lock too, and panic.
                Err(TryLockError::Poisoned(_)) => break,
            };
            let Some(attached) = &mut *guard else { return };
            self.has_work.take();
            pass(&mut attached.shard);
            let has_earlier_timer = attached.shard.wake_at() < attached.thread_wakes_at;
            let has_more = attached.shard.has_more();
            drop(guard);
            if has_earlier_timer || has_more {
                break;
            }
            if !self.is_work_published() {
                return;
            }
        }
        self.wake_requested.set();
    }

    /// Hands the queued commands to the shard's own thread.
    pub(crate) fn wake_thread(&self) {
        self.publish();
        self.wake_requested.set();
        self.unpark_if_requested();
    }

    fn unpark_if_requested(&self) {
        if self.wake_requested.is_set()
            && let Some(thread) = self.thread.get()
        {
            thread.unpark();
        }
    }

    /// Makes the current thread the shard's own thread.
    fn attach(&self, shard: W, now: Instant) {
        assert!(self.thread.set(current()).is_ok(), "a shard has one thread");
        *self.lock() = Some(Attached { shard, thread_wakes_at: now });
    }

    /// Makes one pass, with blocking work and timers. Returns when the next is due, or `None` if the shard has closed.
    fn run_on_own_thread(&self) -> Option<Instant> {
        let mut guard = self.lock();
        let attached = guard.as_mut()?;
        self.has_work.take();
        if !attached.shard.wake() {
            // Unlock before dropping the shard, because its partitions hold handles to this executor.
            let ended = guard.take();
            drop(guard);
            drop(ended);
            return None;
        }
        let wakes_at = attached.shard.wake_at();
        let has_more = attached.shard.has_more();
        attached.thread_wakes_at = wakes_at;
        drop(guard);
        if has_more || self.is_work_published() {
            self.wake_thread();
        }
        Some(wakes_at)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<Attached<W>>> {
        self.shard.lock().expect("work on a shard does not panic")
    }

    /// Announces a queued command to the thread that runs the shard, or will.
    pub(crate) fn publish(&self) {
        self.has_work.set();
        // Pairs with the fence in `is_work_published`: either `try_lock` succeeds, or the lock's holder sees the flag.
        fence(Ordering::SeqCst);
    }

    /// Whether a command was queued since the last pass began. The caller must not hold the lock.
    fn is_work_published(&self) -> bool {
        fence(Ordering::SeqCst);
        self.has_work.is_set()
    }
}

/// Runs `shards` on the current thread until all are closed. It locks a shard only for a wake-up or a timer,
/// and holds a guard from `plug` during each round over the shards.
pub(crate) fn serve<W: Work, G>(
    shards: Vec<(Arc<Executor<W>>, W)>,
    now: impl Fn() -> Instant,
    plug: impl Fn() -> G,
) {
    let mut executors = Vec::with_capacity(shards.len());
    for (executor, shard) in shards {
        executor.attach(shard, now());
        executors.push((executor, now()));
    }
    while let Some(next) = executors.iter().map(|(_, wakes_at)| *wakes_at).min() {
        if !executors.iter().any(|(executor, _)| executor.wake_requested.is_set()) {
            park_timeout(next.saturating_duration_since(now()));
        }
        let _plug = plug();
        executors.retain_mut(|(executor, wakes_at)| {
            if !executor.wake_requested.take() && now() < *wakes_at {
                return true;
            }
            executor.run_on_own_thread().map(|next| *wakes_at = next).is_some()
        });
    }
}
