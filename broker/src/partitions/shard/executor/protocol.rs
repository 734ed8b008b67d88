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
const LOOKS_MAX: usize = 3;
/// Work that takes longer means that the disk is slow.
pub(super) const SLOW: Duration = Duration::from_millis(20);
/// How long the shard's thread then works alone.
const ALONE: Duration = Duration::from_secs(1);

/// What the protocol needs of a shard.
pub(crate) trait Work {
    fn now(&self) -> Instant;

    /// Handles queued work up to the first item that may block. Any thread may call it.
    fn visit(&mut self);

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
    shard: Mutex<Option<Manned<W>>>,
    /// Whether something was sent since a thread has last begun to look for it.
    has_news: Flag,
    /// Whether the shard's thread was called since it has last begun to look.
    is_called: Flag,
    thread: OnceLock<Thread>,
}

/// A shard that has a thread.
pub(super) struct Manned<W> {
    shard: W,
    /// When the thread looks again, if it is not called before.
    thread_looks_at: Instant,
    /// Until when no other thread works here.
    alone_until: Option<Instant>,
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
        let (has_news, is_called) = (Flag::default(), Flag::default());
        Self { shard: Mutex::new(None), has_news, is_called, thread: OnceLock::new() }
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
        if self.0.is_announced() {
            self.0.work();
        }
    }
}

impl<W: Work> Executor<W> {
    pub(crate) fn work_later(self: &Arc<Self>) -> PendingWork<W> {
        self.announce();
        PendingWork(Arc::clone(self))
    }

    /// Does what was just sent to the shard, unless another thread is there: that one looks again
    /// before it leaves. Work that may block goes to the shard's thread.
    pub(crate) fn work(&self) {
        self.announce();
        for _ in 0..LOOKS_MAX {
            let mut place = match self.shard.try_lock() {
                Ok(place) => place,
                Err(TryLockError::WouldBlock) => return,
                // The shard's thread meets the same, and ends with it.
                Err(TryLockError::Poisoned(_)) => return self.call_thread(),
            };
            let Some(manned) = &mut *place else { return };
            let began = manned.shard.now();
            if manned.alone_until.is_some_and(|until| began < until) {
                drop(place);
                return self.call_thread();
            }
            manned.alone_until = None;
            self.has_news.take();
            manned.shard.visit();
            let ended = manned.shard.now();
            if ended.duration_since(began) > SLOW {
                manned.alone_until = Some(ended + ALONE);
            }
            let is_thread_late = manned.shard.wake_at() < manned.thread_looks_at;
            let is_left = manned.shard.has_more();
            drop(place);
            if is_thread_late || is_left {
                return self.call_thread();
            }
            if !self.is_announced() {
                return;
            }
        }
        self.call_thread();
    }

    /// Leaves what was just sent to the shard's thread.
    pub(crate) fn call_thread(&self) {
        self.announce();
        self.is_called.set();
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Gives the shard this thread.
    fn man(&self, shard: W) {
        assert!(self.thread.set(current()).is_ok(), "a shard has one thread");
        let thread_looks_at = shard.now();
        *self.enter() = Some(Manned { shard, thread_looks_at, alone_until: None });
    }

    /// Lets the shard's thread do what there is. Returns when it has to look again, or `None` if the shard has ended.
    fn attend(&self) -> Option<Instant> {
        let mut place = self.enter();
        let manned = place.as_mut()?;
        self.has_news.take();
        if !manned.shard.wake() {
            // The shard is dropped after the lock: its partitions have handles of it.
            let ended = place.take();
            drop(place);
            drop(ended);
            return None;
        }
        let (looks_at, is_left) = (manned.shard.wake_at(), manned.shard.has_more());
        manned.thread_looks_at = looks_at;
        drop(place);
        if is_left || self.is_announced() {
            self.call_thread();
        }
        Some(looks_at)
    }

    pub(super) fn enter(&self) -> MutexGuard<'_, Option<Manned<W>>> {
        self.shard.lock().expect("work on a shard does not panic")
    }

    fn announce(&self) {
        self.has_news.set();
        // Before the look at the lock: either this thread gets it, or the one that has it sees the news.
        fence(Ordering::SeqCst);
    }

    /// Called after the lock was given back.
    fn is_announced(&self) -> bool {
        fence(Ordering::SeqCst);
        self.has_news.is_set()
    }
}

/// Makes this the thread of `shards` until all are told to close. It leaves those alone that have neither called it nor a deadline.
pub(super) fn serve<W: Work>(shards: Vec<(Arc<Executor<W>>, W)>, now: impl Fn() -> Instant) {
    let mut executors = Vec::with_capacity(shards.len());
    for (executor, shard) in shards {
        executor.man(shard);
        executors.push((executor, now()));
    }
    while let Some(next) = executors.iter().map(|(_, looks_at)| *looks_at).min() {
        if !executors.iter().any(|(executor, _)| executor.is_called.is_set()) {
            park_timeout(next.saturating_duration_since(now()));
        }
        executors.retain_mut(|(executor, looks_at)| {
            if !executor.is_called.take() && now() < *looks_at {
                return true;
            }
            executor.attend().map(|next| *looks_at = next).is_some()
        });
    }
}
