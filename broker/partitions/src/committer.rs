//! Group commit across partitions: the thread that writes the journal.
//!
//! Shards queue entries in the journal and ask for a commit. The thread commits one frame at a time,
//! without a timer: whatever arrives during one fsync forms the next frame. It then wakes each
//! waiting shard once, however many of its partitions the frame covers.
//!
//! It leaves that to a task, the *relay*, while there is one. The shards' results then reach the
//! connections with one cross-thread wake-up, and leave in one frame per peer.

use std::{
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, ThreadId},
    time::Duration,
};

use tidemark_runtime::{
    clock::Clock,
    disk::{CommitJob, Journal, waits::DiskWaits, watch::DiskWatch},
    metrics::Metrics,
    tasks::Shutdown,
};
use tokio::sync::Notify;

use crate::{
    bypass::{Bypass, Path, Sample},
    flusher::{Completion, FlushedSender},
};

/// Pause before a commit that found the file system full is tried again.
const FULL_RETRY: Duration = Duration::from_millis(500);
/// A commit that takes longer than this indicates a slow disk.
const SLOW_COMMIT_MS: u64 = 20;

/// Commits the journal for the shards. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Committer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    journal: Journal,
    bypass: Bypass,
    disk_watch: DiskWatch,
    state: Mutex<State>,
    requested: Condvar,
    maintenance: Notify,
    /// Wakes the relay.
    decided: Notify,
    has_relay: AtomicBool,
    /// From when the running commit counts as slow, or `u64::MAX`.
    slow_from_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// At most one for each shard.
    waiters: Vec<Waiter>,
    has_request: bool,
    /// The thread sleeps. Waking it costs a system call.
    is_idle: bool,
    is_closed: bool,
    /// The threads that hold a [`Plug`].
    plugged: Vec<ThreadId>,
}

/// While a thread holds it, that thread's requests do not wake the committer. So one frame takes the
/// entries of all the shards that it runs meanwhile. The name is that of Linux's `blk_plug`.
#[derive(Debug)]
pub struct Plug<'a> {
    committer: &'a Committer,
    thread: ThreadId,
}

impl Drop for Plug<'_> {
    fn drop(&mut self) {
        let mut state = self.committer.lock();
        state.plugged.retain(|thread| *thread != self.thread);
        self.committer.wake_thread(state);
    }
}

/// A shard with entries in the frames `first..=last`.
#[derive(Debug)]
struct Waiter {
    shard: FlushedSender,
    first: u64,
    last: u64,
}

impl Committer {
    pub fn new(journal: Journal, disk_watch: DiskWatch) -> Self {
        let (state, requested, maintenance, decided, has_relay) = Default::default();
        let slow_from_ms = AtomicU64::new(u64::MAX);
        let shared = Shared {
            journal,
            bypass: Bypass::default(),
            disk_watch,
            state,
            requested,
            maintenance,
            decided,
            has_relay,
            slow_from_ms,
        };
        Self { shared: Arc::new(shared) }
    }

    pub fn journal(&self) -> &Journal {
        &self.shared.journal
    }

    pub(crate) fn bypass(&self) -> &Bypass {
        &self.shared.bypass
    }

    /// Whether a commit is waiting for the disk, so that any other write may block too.
    pub(crate) fn is_slow(&self, now_ms: u64) -> bool {
        now_ms > self.shared.slow_from_ms.load(Ordering::Relaxed)
    }

    /// Has the frames `first..=last` committed. `shard` gets a [`Completion::Commit`] for each, or
    /// when the journal fails. Never blocks.
    pub fn request(&self, shard: &FlushedSender, first: u64, last: u64) {
        let mut state = self.lock();
        match state.waiters.iter_mut().find(|waiter| waiter.shard.is_same(shard)) {
            Some(waiter) => waiter.last = last,
            None => state.waiters.push(Waiter { shard: shard.clone(), first, last }),
        }
        state.has_request = true;
        if !state.plugged.contains(&thread::current().id()) {
            self.wake_thread(state);
        }
    }

    pub fn plug(&self) -> Plug<'_> {
        let thread = thread::current().id();
        self.lock().plugged.push(thread);
        Plug { committer: self, thread }
    }

    fn wake_thread(&self, mut state: MutexGuard<'_, State>) {
        if state.has_request && std::mem::take(&mut state.is_idle) {
            drop(state);
            self.shared.requested.notify_one();
        }
    }

    /// Ends [`Self::maintenance_due`] if the journal could free or add a file.
    pub fn check_space(&self) {
        if self.journal().needs_maintenance() {
            self.shared.maintenance.notify_one();
        }
    }

    pub async fn maintenance_due(&self) {
        self.shared.maintenance.notified().await;
    }

    /// Wakes the shards after each commit, until `shutdown`. The thread does it before and after.
    pub async fn relay(self, shutdown: Shutdown) {
        self.shared.has_relay.store(true, Ordering::SeqCst);
        let relaying = async {
            loop {
                self.shared.decided.notified().await;
                self.wake_shards();
            }
        };
        shutdown.or_stop(relaying).await;
        self.shared.has_relay.store(false, Ordering::SeqCst);
        self.wake_shards();
    }

    /// The thread's work, until [`Self::close`].
    pub fn serve(&self, clock: &Clock, metrics: &Metrics, waits: &DiskWaits) {
        while self.wait_for_request() {
            // A shard may have asked for a frame that was committed just before.
            self.announce();
            while let Some(job) = self.journal().commit_job() {
                let wait = waits.begin(clock.monotonic_ms());
                let is_done = self.run(job, clock, metrics);
                wait.end(is_done);
                if !is_done && !self.pause() {
                    return;
                }
            }
        }
    }

    /// Commits a frame and wakes the shards. Returns `false` if it must be tried again later.
    pub fn run(&self, job: CommitJob, clock: &Clock, metrics: &Metrics) -> bool {
        let began = clock.now();
        self.shared.slow_from_ms.store(clock.monotonic_ms() + SLOW_COMMIT_MS, Ordering::Relaxed);
        let outcome = job.run();
        self.shared.slow_from_ms.store(u64::MAX, Ordering::Relaxed);
        match outcome {
            Ok(done) => {
                let took = clock.since(began);
                metrics.disk().committed(took, done.bytes, done.entries);
                self.bypass().record(
                    Path::Journal,
                    Sample { took, bytes: done.bytes },
                    clock.monotonic_ms(),
                );
            }
            Err(error) if self.journal().has_failed() => {
                self.shared.disk_watch.fail(&format!("journal commit failed: {error}"));
            }
            Err(error) => {
                tracing::debug!(%error, "no space for a journal commit");
                self.shared.disk_watch.fill();
                return false;
            }
        }
        self.announce();
        self.check_space();
        true
    }

    /// Lets the thread end.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.shared.requested.notify_one();
    }

    /// Has the shards woken whose frames are committed or have failed.
    fn announce(&self) {
        let state = self.lock();
        let is_due = state.waiters.iter().any(|waiter| self.is_decided(waiter.first));
        // Under the lock: a relay that ends takes it afterwards, and so sees this commit.
        let has_relay = self.shared.has_relay.load(Ordering::SeqCst);
        drop(state);
        match (is_due, has_relay) {
            (true, true) => self.shared.decided.notify_one(),
            (true, false) => self.wake_shards(),
            (false, _) => {}
        }
    }

    fn is_decided(&self, sequence: u64) -> bool {
        self.journal().is_committed(sequence) || self.journal().has_failed()
    }

    fn wake_shards(&self) {
        let mut woken = Vec::new();
        self.lock().waiters.retain(|waiter| {
            // The last first: a commit between the two looks must not remove a waiter unwoken.
            let is_done = self.is_decided(waiter.last);
            woken.extend(self.is_decided(waiter.first).then(|| waiter.shard.clone()));
            !is_done
        });
        for shard in woken {
            shard.send(Completion::Commit);
        }
    }

    /// Returns `false` when the committer is closed.
    fn wait_for_request(&self) -> bool {
        let mut state = self.lock();
        while !state.has_request && !state.is_closed {
            state.is_idle = true;
            state = self.shared.requested.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.has_request = false;
        !state.is_closed
    }

    /// Returns `false` when the committer is closed.
    fn pause(&self) -> bool {
        let is_open = |state: &mut State| !state.is_closed;
        let waited = self.shared.requested.wait_timeout_while(self.lock(), FULL_RETRY, is_open);
        !waited.unwrap_or_else(PoisonError::into_inner).0.is_closed
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
