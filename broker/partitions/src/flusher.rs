//! Fsyncs the segments of all partitions, off the shards' threads.
//!
//! Small flushes go through the [`Committer`] instead. This module handles large flushes, those of
//! busy logs, those that must also sync a directory or the leader epochs, and the periodic syncs that
//! free the journal. [`schedule`] decides their order.
//!
//! A partition has at most one flush in progress; the next one covers whatever is appended
//! meanwhile. Nothing is retried here: the shard handles a failed flush.

mod schedule;

use std::{
    io,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use tidemark_protocol::TopicPartition;
use tidemark_runtime::{
    clock::Clock,
    disk::{FlushJob, waits::DiskWaits},
    metrics::Metrics,
    tasks::Tasks,
};
use tidemark_storage::{FlushError, FlushOutcome};
use tokio::sync::{Notify, mpsc};

pub use self::schedule::{FlushKind, Work};
use self::schedule::{Schedule, Scheduled, THREADS};
use crate::{
    bypass::{BUSY_BYTES_PER_SECOND, Path},
    committer::Committer,
    shard::ShardExecutor,
};

/// A checkpoint is due after this many flushed bytes, which bounds the recovery scan.
const CHECKPOINT_BYTES: u64 = 64 << 20;

/// Distinguishes two logs of one partition: a partition may leave and return while a flush is in
/// progress.
#[derive(Clone, Debug, Default)]
pub struct LogToken(Arc<()>);

impl PartialEq for LogToken {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A notification of disk progress for a shard.
#[derive(Debug)]
pub enum Completion {
    Flush(Flushed),
    /// The journal has committed a frame, or has failed.
    Commit,
}

/// The outcome of a flush, for the partition's shard.
#[derive(Debug)]
pub struct Flushed {
    pub partition: TopicPartition,
    pub log: LogToken,
    pub outcome: Result<FlushOutcome, FlushError>,
}

/// The channel for completions. It needs no bound of its own: each partition has at most one flush
/// in progress, and the journal bounds its queue of frames.
#[derive(Clone, Debug)]
pub struct FlushedSender {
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
pub struct Flush {
    pub partition: TopicPartition,
    pub log: LogToken,
    pub job: FlushJob,
    /// How many appends of a busy log it covers.
    pub appends: u64,
    /// Whether it also writes records that the journal has made durable, which takes longer.
    pub(crate) frees_journal: bool,
    pub done: FlushedSender,
}

impl Scheduled for Flush {
    fn bytes(&self) -> u64 {
        self.job.bytes()
    }

    fn appends(&self) -> u64 {
        self.appends
    }

    fn is_typical(&self) -> bool {
        !self.frees_journal
    }
}

/// The flush threads' queue. It holds at most one flush per partition, because a shard submits the
/// next only after the previous one completes.
#[derive(Clone, Debug, Default)]
pub struct Flusher {
    queue: Arc<Queue>,
    /// `None` if there is no journal.
    committer: Option<Committer>,
}

#[derive(Debug, Default)]
struct Queue {
    state: Mutex<State>,
    arrived: Condvar,
    progress: Progress,
    /// Replaces [`Flusher::busy_rate`] unless it is 0, because a simulation writes little.
    #[cfg(feature = "simulation")]
    busy_rate: AtomicU64,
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
    schedule: Schedule<Flush>,
    closed: bool,
}

impl Flusher {
    pub fn new(committer: Option<Committer>) -> Self {
        Self { queue: Arc::default(), committer }
    }

    pub fn committer(&self) -> Option<&Committer> {
        self.committer.as_ref()
    }

    /// From how many bytes per second a log is [busy](crate::bypass).
    pub(crate) fn busy_rate(&self) -> u64 {
        #[cfg(feature = "simulation")]
        if let rate @ 1.. = self.queue.busy_rate.load(Ordering::Relaxed) {
            return rate;
        }
        self.committer().map_or(BUSY_BYTES_PER_SECOND, |it| it.bypass().busy_rate())
    }

    /// Starts the flush threads and the committer thread. The simulator has no threads: it dequeues
    /// the flushes and runs them itself.
    pub fn start_threads(
        &self,
        tasks: &Tasks,
        clock: &Clock,
        metrics: &Metrics,
        waits: &DiskWaits,
    ) -> io::Result<()> {
        for index in 0..THREADS {
            let (flusher, clock) = (self.clone(), clock.clone());
            let (metrics, waits) = (metrics.clone(), waits.clone());
            tasks.spawn_thread(&format!("flush-{index}"), move || {
                flusher.serve(&clock, &metrics, &waits);
            })?;
        }
        if let Some(committer) = self.committer.clone() {
            let (clock, metrics) = (clock.clone(), metrics.clone());
            let waits = waits.clone();
            tasks.spawn_thread("journal", move || committer.serve(&clock, &metrics, &waits))?;
        }
        Ok(())
    }

    /// Queues a flush. Never blocks.
    pub fn submit(&self, kind: FlushKind, flush: Flush) {
        let needs_thread = self.queue.lock().schedule.submit(kind, flush);
        if needs_thread {
            self.queue.arrived.notify_one();
        }
    }

    /// Takes back the flush of this log, if it has not begun.
    pub(crate) fn withdraw(&self, kind: FlushKind, log: &LogToken) -> Option<Flush> {
        self.queue.lock().schedule.withdraw(kind, |flush| flush.log == *log)
    }

    /// Waits until enough was flushed for a checkpoint.
    pub async fn checkpoint_due(&self) {
        self.queue.progress.much.notified().await;
    }

    /// Has the next regular checkpoint written, even if nothing becomes durable until then.
    pub(crate) fn want_checkpoint(&self) {
        self.queue.progress.add(1);
    }

    /// Whether anything became durable since the last call.
    pub fn take_progress(&self) -> bool {
        let Progress { bytes, journal_bytes, .. } = &self.queue.progress;
        let committed = self.committer().map_or(0, |it| it.journal().committed_bytes());
        let has_committed = journal_bytes.swap(committed, Ordering::Relaxed) < committed;
        bytes.swap(0, Ordering::Relaxed) > 0 || has_committed
    }

    /// Lets the threads exit once the queue is empty.
    pub fn close(&self) {
        self.queue.lock().closed = true;
        self.queue.arrived.notify_all();
        if let Some(committer) = &self.committer {
            committer.close();
        }
    }

    fn serve(&self, clock: &Clock, metrics: &Metrics, waits: &DiskWaits) {
        while let Some(work) = self.queue.next(clock) {
            // A background flush may be large enough to take long on a working disk.
            let is_awaited = work.kind != FlushKind::Background;
            let wait = is_awaited.then(|| waits.begin(clock.monotonic_ms()));
            self.run(work, clock, metrics);
            if let Some(wait) = wait {
                wait.end(true);
            }
        }
    }

    /// Runs flushes and reports their outcomes. The device gets the writes of all before the first
    /// fsync, so that it works on them in parallel.
    pub fn run(&self, work: Work<Flush>, clock: &Clock, metrics: &Metrics) {
        work.flushes.iter().skip(1).for_each(|flush| flush.job.begin_write_back());
        for Flush { partition, log, job, done, .. } in work.flushes {
            let (began, bytes) = (clock.now(), job.bytes());
            let outcome = job.run();
            if outcome.is_ok() {
                metrics.disk().flushed(clock.since(began), bytes, 1);
                self.queue.progress.add(bytes);
            }
            done.send(Completion::Flush(Flushed { partition, log, outcome }));
        }
        let group = self.queue.lock().schedule.end(work.kind, clock.now());
        if let (Some(group), Some(committer)) = (group, self.committer()) {
            committer.bypass().record(Path::Segments, group, clock.monotonic_ms());
        }
    }
}

/// What a simulation does in place of the threads.
#[cfg(feature = "simulation")]
impl Flusher {
    pub fn set_busy_rate(&self, bytes_per_second: u64) {
        self.queue.busy_rate.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Takes the work that threads would begin now.
    pub fn take_due(&self, now: std::time::Instant) -> Vec<Work<Flush>> {
        let mut state = self.queue.lock();
        std::iter::from_fn(|| state.schedule.begin(now)).collect()
    }

    /// When more may be due, although nothing has happened.
    pub fn due_at(&self) -> Option<std::time::Instant> {
        self.queue.lock().schedule.paused_until()
    }

    /// Runs what is due, or will be after the pause. Returns whether there was anything.
    #[cfg(feature = "simulation")]
    pub fn run_waiting(&self, clock: &Clock, metrics: &Metrics) -> bool {
        let due = self.take_due(self.due_at().unwrap_or_else(|| clock.now()));
        let has_work = !due.is_empty();
        for work in due {
            self.run(work, clock, metrics);
        }
        has_work
    }
}

impl Queue {
    /// Waits for work. Returns `None` once the queue is closed and empty.
    fn next(&self, clock: &Clock) -> Option<Work<Flush>> {
        let mut state = self.lock();
        loop {
            let now = clock.now();
            let work = state.schedule.begin(now);
            if work.is_some() || state.closed && state.schedule.is_empty() {
                // A thread that ends wakes the next, which may have seen flushes waiting.
                let wakes_another = work.is_none() || state.schedule.needs_thread();
                drop(state);
                if wakes_another {
                    self.arrived.notify_one();
                }
                return work;
            }
            state = match state.schedule.paused_until() {
                Some(until) => {
                    let waited = self.arrived.wait_timeout(state, until - now);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.arrived.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
