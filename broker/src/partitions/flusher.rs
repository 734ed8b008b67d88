//! Fsyncs the segments of all partitions, off the shards' threads.
//!
//! Small flushes go through the [`Committer`] instead. This module handles large flushes, flushes
//! that must also sync a directory or the leader epochs, and the periodic syncs that free the
//! journal.
//!
//! A partition has at most one flush in progress; the next one covers whatever is appended
//! meanwhile. Nothing is retried here: the shard handles a failed flush.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use tidemark_protocol::TopicPartition;
use tidemark_storage::{FlushError, FlushOutcome};
use tokio::sync::{Notify, mpsc};

use crate::{
    disk::{FlushJob, waits::DiskWaits},
    metrics::Metrics,
    partitions::{committer::Committer, shard::ShardExecutor},
    process::{clock::Clock, tasks::Tasks},
};

/// Maximum number of concurrent flushes.
const FLUSH_THREADS: usize = 8;
/// How many of these may be flushes that no request waits for.
const BACKGROUND_THREADS_MAX: usize = 2;
/// A checkpoint is due after this many flushed bytes, which bounds the recovery scan.
const CHECKPOINT_BYTES: u64 = 64 << 20;

/// Distinguishes two logs of one partition: a partition may leave and return while a flush is in
/// progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogToken(Arc<()>);

impl PartialEq for LogToken {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A notification of disk progress for a shard.
#[derive(Debug)]
pub(crate) enum Completion {
    Flush(Flushed),
    /// The journal has committed a frame, or has failed.
    Commit,
}

/// The outcome of a flush, for the partition's shard.
#[derive(Debug)]
pub(crate) struct Flushed {
    pub(crate) partition: TopicPartition,
    pub(crate) log: LogToken,
    pub(crate) outcome: Result<FlushOutcome, FlushError>,
}

/// The channel for completions. It needs no bound of its own: each partition has at most one flush
/// in progress, and the journal bounds its queue of frames.
#[derive(Clone, Debug)]
pub(crate) struct FlushedSender {
    completions: mpsc::UnboundedSender<Completion>,
    executor: Arc<ShardExecutor>,
}

impl FlushedSender {
    pub(crate) fn new(executor: Arc<ShardExecutor>) -> (Self, mpsc::UnboundedReceiver<Completion>) {
        let (completions, receiver) = mpsc::unbounded_channel();
        (Self { completions, executor }, receiver)
    }

    /// Whether both send to the same shard.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.executor, &other.executor)
    }

    /// Delivers the completion and runs the shard, if it still exists.
    pub(super) fn send(&self, completion: Completion) {
        if self.completions.send(completion).is_ok() {
            self.executor.try_combine();
        }
    }
}

/// A flush to run.
#[derive(Debug)]
pub(crate) struct Flush {
    pub(crate) partition: TopicPartition,
    pub(crate) log: LogToken,
    pub(crate) job: FlushJob,
    /// Whether a request waits for it.
    pub(crate) urgent: bool,
    pub(crate) done: FlushedSender,
}

/// The flush threads' queue. It holds at most one flush per partition, because a shard submits the
/// next only after the previous one completes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flusher {
    queue: Arc<Queue>,
    /// `None` if there is no journal.
    committer: Option<Committer>,
}

#[derive(Debug, Default)]
struct Queue {
    state: Mutex<State>,
    arrived: Condvar,
    progress: Progress,
}

/// The data that became durable since the last checkpoint.
#[derive(Debug, Default)]
struct Progress {
    /// Bytes synced in segments.
    bytes: AtomicU64,
    /// The journal's committed bytes at that checkpoint.
    journal_bytes: AtomicU64,
    /// Notified after [`CHECKPOINT_BYTES`].
    much: Notify,
}

impl Progress {
    fn add(&self, bytes: u64) {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before < CHECKPOINT_BYTES && before + bytes >= CHECKPOINT_BYTES {
            self.much.notify_one();
        }
    }
}

#[derive(Debug, Default)]
struct State {
    urgent: VecDeque<Flush>,
    background: VecDeque<Flush>,
    background_running: usize,
    closed: bool,
}

impl Flusher {
    pub(crate) fn new(committer: Option<Committer>) -> Self {
        Self { queue: Arc::default(), committer }
    }

    pub(crate) fn committer(&self) -> Option<&Committer> {
        self.committer.as_ref()
    }

    /// Starts the flush threads and the committer thread. The simulator has no threads: it dequeues
    /// the flushes and runs them itself.
    pub(crate) fn start_threads(
        &self,
        tasks: &Tasks,
        clock: &Clock,
        metrics: &Metrics,
        waits: &DiskWaits,
    ) -> io::Result<()> {
        for index in 0..FLUSH_THREADS {
            let (queue, clock, metrics) = (Arc::clone(&self.queue), clock.clone(), metrics.clone());
            let waits = waits.clone();
            tasks.spawn_thread(&format!("flush-{index}"), move || {
                queue.serve(&clock, &metrics, &waits);
            })?;
        }
        if let Some(committer) = self.committer.clone() {
            let (clock, metrics) = (clock.clone(), metrics.clone());
            let waits = waits.clone();
            tasks.spawn_thread("journal", move || committer.serve(&clock, &metrics, &waits))?;
        }
        Ok(())
    }

    /// Takes all waiting flushes, in the order in which the threads would begin them.
    #[cfg(feature = "simulation")]
    pub(crate) fn take_waiting(&self) -> Vec<Flush> {
        let mut state = self.queue.lock();
        let State { urgent, background, .. } = &mut *state;
        urgent.drain(..).chain(background.drain(..)).collect()
    }

    /// Runs a flush and reports its outcome.
    #[cfg(feature = "simulation")]
    pub(crate) fn run(&self, flush: Flush, clock: &Clock, metrics: &Metrics) {
        self.queue.run(flush, clock, metrics);
    }

    /// Queues a flush. Never blocks.
    pub(crate) fn submit(&self, flush: Flush) {
        let mut state = self.queue.lock();
        if flush.urgent {
            state.urgent.push_back(flush);
        } else {
            state.background.push_back(flush);
        }
        drop(state);
        self.queue.arrived.notify_one();
    }

    /// Moves this partition's flush ahead of the background flushes, unless it is already running.
    pub(crate) fn hurry(&self, partition: TopicPartition) {
        let mut state = self.queue.lock();
        let queued = state.background.iter().position(|flush| flush.partition == partition);
        if let Some(mut flush) = queued.and_then(|index| state.background.remove(index)) {
            flush.urgent = true;
            state.urgent.push_back(flush);
            drop(state);
            self.queue.arrived.notify_one();
        }
    }

    /// Waits until enough was flushed for a checkpoint.
    pub(crate) async fn checkpoint_due(&self) {
        self.queue.progress.much.notified().await;
    }

    /// Whether anything became durable since the last call.
    pub(crate) fn take_progress(&self) -> bool {
        let Progress { bytes, journal_bytes, .. } = &self.queue.progress;
        let committed = self.committer().map_or(0, |it| it.journal().committed_bytes());
        let has_committed = journal_bytes.swap(committed, Ordering::Relaxed) < committed;
        bytes.swap(0, Ordering::Relaxed) > 0 || has_committed
    }

    /// Lets the threads exit once the queue is empty.
    pub(crate) fn close(&self) {
        self.queue.lock().closed = true;
        self.queue.arrived.notify_all();
        if let Some(committer) = &self.committer {
            committer.close();
        }
    }
}

impl Queue {
    fn serve(&self, clock: &Clock, metrics: &Metrics, waits: &DiskWaits) {
        while let Some(flush) = self.next() {
            // A background flush may be large enough to take long on a working disk.
            let wait = flush.urgent.then(|| waits.begin(clock.monotonic_ms()));
            self.run(flush, clock, metrics);
            if let Some(wait) = wait {
                wait.end(true);
            } else {
                self.lock().background_running -= 1;
                self.arrived.notify_one();
            }
        }
    }

    fn run(&self, flush: Flush, clock: &Clock, metrics: &Metrics) {
        let Flush { partition, log, job, urgent: _, done } = flush;
        let (began, bytes) = (clock.now(), job.bytes());
        let outcome = job.run();
        if outcome.is_ok() {
            metrics.disk().flushed(clock.since(began), bytes, 1);
            self.progress.add(bytes);
        }
        done.send(Completion::Flush(Flushed { partition, log, outcome }));
    }

    /// Waits for the next flush. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<Flush> {
        let mut state = self.lock();
        loop {
            if let Some(flush) = state.urgent.pop_front() {
                return Some(flush);
            }
            if state.background_running < BACKGROUND_THREADS_MAX
                && let Some(flush) = state.background.pop_front()
            {
                state.background_running += 1;
                return Some(flush);
            }
            if state.closed && state.background.is_empty() {
                // Wakes the next thread that waited for the last background flush to be taken.
                self.arrived.notify_one();
                return None;
            }
            state = self.arrived.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
