//! The wake-up protocol between a shard's own thread and the threads that send it commands.
//!
//! This file is compiled twice: with the primitives of `std` for the broker, and with those of
//! loom for `model.rs`. It therefore imports everything that synchronizes from `super::sync`.

use std::{
    fmt,
    sync::{Arc, OnceLock, TryLockError, atomic::Ordering},
    time::{Duration, Instant},
};

use super::sync::{AtomicBool, Mutex, MutexGuard, Thread, current, fence, park_timeout};

/// Times that a thread which has brought work looks for more. After that the shard's thread goes on.
const PASSES_MAX: usize = 3;
/// Work that takes longer means that the disk is slow.
pub(super) const SLOW_PASS: Duration = Duration::from_millis(20);
/// How long the shard's thread then works alone.
const COMBINING_PAUSE: Duration = Duration::from_secs(1);

/// What the protocol needs of a shard.
pub(crate) trait Work {
    fn now(&self) -> Instant;

    /// Handles queued work up to the first item that may block. Any thread may call it.
    fn combine(&mut self);

    /// Handles queued work and expired timers, on the shard's thread. Returns whether the shard
    /// continues.
    fn wake(&mut self) -> bool;

    /// Whether the last call has left queued work.
    fn has_more(&self) -> bool;

    /// When the next timer expires.
    fn wake_at(&self) -> Instant;
}

pub(crate) struct Executor<W> {
    /// Empty before the shard has its thread, once it has ended, and in a simulation.
    shard: Mutex<Option<Attached<W>>>,
    /// Whether something was sent since a thread has last begun to look for it.
    has_work: Flag,
    /// Whether the shard's thread was called since it has last begun to look.
    wake_requested: Flag,
    thread: OnceLock<Thread>,
}

/// A shard that has a thread.
pub(super) struct Attached<W> {
    shard: W,
    /// When the thread looks again, if it is not called before.
    thread_wakes_at: Instant,
    /// Until when no other thread works here.
    combining_paused_until: Option<Instant>,
}

/// A flag that many threads set and one clears. The thread that clears it sees everything that the
/// others did before they set it. That needs a swap on both sides: after a plain store the clearing
/// thread may still read a stale, empty queue, and the wake-up is lost.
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
        let (has_work, wake_requested) = (Flag::default(), Flag::default());
        Self { shard: Mutex::new(None), has_work, wake_requested, thread: OnceLock::new() }
    }
}

impl<W> fmt::Debug for Executor<W> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Executor").finish_non_exhaustive()
    }
}

/// Something was sent to a shard, and is done when this is dropped, unless a thread has come by before.
pub(crate) struct PendingWork<W: Work>(Arc<Executor<W>>);

impl<W: Work> fmt::Debug for PendingWork<W> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("PendingWork")
    }
}

impl<W: Work> Drop for PendingWork<W> {
    fn drop(&mut self) {
        if self.0.is_work_published() {
            self.0.try_combine();
        }
    }
}

impl<W: Work> Executor<W> {
    pub(crate) fn combine_later(self: &Arc<Self>) -> PendingWork<W> {
        self.publish();
        PendingWork(Arc::clone(self))
    }

    /// Does what was just sent to the shard, unless another thread is there: that one looks again
    /// before it leaves. Work that may block goes to the shard's thread.
    pub(crate) fn try_combine(&self) {
        self.publish();
        for _ in 0..PASSES_MAX {
            let mut guard = match self.shard.try_lock() {
                Ok(guard) => guard,
                Err(TryLockError::WouldBlock) => return,
                // The shard's thread meets the same, and ends with it.
                Err(TryLockError::Poisoned(_)) => return self.wake_thread(),
            };
            let Some(attached) = &mut *guard else { return };
            let began = attached.shard.now();
            if attached.combining_paused_until.is_some_and(|until| began < until) {
                drop(guard);
                return self.wake_thread();
            }
            attached.combining_paused_until = None;
            self.has_work.take();
            attached.shard.combine();
            let ended = attached.shard.now();
            if ended.duration_since(began) > SLOW_PASS {
                attached.combining_paused_until = Some(ended + COMBINING_PAUSE);
            }
            let has_earlier_timer = attached.shard.wake_at() < attached.thread_wakes_at;
            let has_more = attached.shard.has_more();
            drop(guard);
            if has_earlier_timer || has_more {
                return self.wake_thread();
            }
            if !self.is_work_published() {
                return;
            }
        }
        self.wake_thread();
    }

    /// Leaves what was just sent to the shard's thread.
    pub(crate) fn wake_thread(&self) {
        self.publish();
        self.wake_requested.set();
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Gives the shard this thread.
    fn attach(&self, shard: W) {
        assert!(self.thread.set(current()).is_ok(), "a shard has one thread");
        let thread_wakes_at = shard.now();
        *self.lock() = Some(Attached { shard, thread_wakes_at, combining_paused_until: None });
    }

    /// Lets the shard's thread do what there is. Returns when it has to look again, or `None` if the shard has ended.
    fn run_on_own_thread(&self) -> Option<Instant> {
        let mut guard = self.lock();
        let attached = guard.as_mut()?;
        self.has_work.take();
        if !attached.shard.wake() {
            // The shard is dropped after the lock: its partitions have handles of it.
            let ended = guard.take();
            drop(guard);
            drop(ended);
            return None;
        }
        let (wakes_at, has_more) = (attached.shard.wake_at(), attached.shard.has_more());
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

    fn publish(&self) {
        self.has_work.set();
        // Before the look at the lock: either this thread gets it, or the one that has it sees the news.
        fence(Ordering::SeqCst);
    }

    /// Called after the lock was given back.
    fn is_work_published(&self) -> bool {
        fence(Ordering::SeqCst);
        self.has_work.is_set()
    }
}

/// Makes this the thread of `shards` until all are told to close. It leaves those alone that have neither called it nor a deadline.
pub(super) fn serve<W: Work>(shards: Vec<(Arc<Executor<W>>, W)>, now: impl Fn() -> Instant) {
    let mut executors = Vec::with_capacity(shards.len());
    for (executor, shard) in shards {
        executor.attach(shard);
        executors.push((executor, now()));
    }
    while let Some(next) = executors.iter().map(|(_, wakes_at)| *wakes_at).min() {
        if !executors.iter().any(|(executor, _)| executor.wake_requested.is_set()) {
            park_timeout(next.saturating_duration_since(now()));
        }
        executors.retain_mut(|(executor, wakes_at)| {
            if !executor.wake_requested.take() && now() < *wakes_at {
                return true;
            }
            executor.run_on_own_thread().map(|next| *wakes_at = next).is_some()
        });
    }
}
