//! Fsyncs the segments of all partitions, off the shards' threads.
//!
//! It runs the fsyncs of large [commits](crate::committer), and those that would hold up a commit: very
//! large ones, those that must also sync a directory or the leader epochs, and the periodic ones that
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
    time::Instant,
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
use self::schedule::{Schedule, THREADS};
use crate::{
    committer::{Committer, Terms},
    shard::{Shard, ShardExecutor},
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
    Frame,
    /// A commit begins.
    HandOver(Terms),
}

/// The outcome of a flush, for the partition's shard.
#[derive(Debug)]
pub struct Flushed {
    pub partition: TopicPartition,
    pub log: LogToken,
    pub outcome: Result<FlushOutcome, FlushError>,
}

/// The channel for completions. It needs no bound of its own: each partition has at most one flush
/// in progress, the journal bounds its queue of frames, and a commit asks only a shard that has run since
/// the last one.
#[derive(Clone, Debug)]
pub struct ShardSender {
    completions: mpsc::UnboundedSender<Completion>,
    executor: Arc<ShardExecutor>,
}

impl ShardSender {
    pub(crate) fn new(executor: Arc<ShardExecutor>) -> (Self, mpsc::UnboundedReceiver<Completion>) {
        let (completions, receiver) = mpsc::unbounded_channel();
        (Self { completions, executor }, receiver)
    }

    /// Queues the completion for the shard's next pass.
    pub(crate) fn queue(&self, completion: Completion) {
        // The shard may have ended.
        drop(self.completions.send(completion));
    }

    /// Has the shard make a pass, if possible on this thread.
    pub(crate) fn run(&self) {
        self.executor.try_combine();
    }

    /// Has the shard hand over its logs, if possible on this thread, which may then block on files.
    pub(crate) fn hand_over(&self, terms: Terms) {
        self.queue(Completion::HandOver(terms));
        self.executor.try_combine_with(Shard::combine_for_commit);
    }
}

impl PartialEq for ShardSender {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.executor, &other.executor)
    }
}

/// A flush to run.
#[derive(Debug)]
pub struct Flush {
    pub partition: TopicPartition,
    pub log: LogToken,
    pub job: FlushJob,
    pub done: ShardSender,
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
}

/// The data that became durable since the last checkpoint.
#[derive(Debug, Default)]
struct Progress {
    /// Bytes synced in segments.
    bytes: AtomicU64,
    /// The journal's committed bytes at that checkpoint.
    journal_bytes: AtomicU64,
    /// Notified once [`CHECKPOINT_BYTES`] have become durable.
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
            let flusher = self.clone();
            let clock = clock.clone();
            let metrics = metrics.clone();
            let waits = waits.clone();
            tasks.spawn_thread(&format!("flush-{index}"), move || {
                flusher.serve(&clock, &metrics, &waits);
            })?;
        }
        if let Some(committer) = self.committer.clone() {
            let clock = clock.clone();
            let metrics = metrics.clone();
            let waits = waits.clone();
            tasks.spawn_thread("commit", move || committer.serve(&clock, &metrics, &waits))?;
        }
        Ok(())
    }

    /// Queues a flush, and returns its kind. A flush that would hold up a commit runs outside that
    /// commit. Never blocks.
    pub(crate) fn submit(&self, mut kind: FlushKind, flush: Flush, now: Instant) -> FlushKind {
        if kind == FlushKind::Commit {
            let committer = self.committer().expect("it has begun the commit");
            if flush.job.is_one_fsync() && flush.job.bytes() <= committer.sizes().log_max {
                committer.fsync_began(now);
            } else {
                kind = FlushKind::Urgent;
            }
        }
        self.queue.lock().schedule.submit(kind, flush);
        self.queue.arrived.notify_one();
        kind
    }

    /// Takes back the background flush of this log. Returns `false` if it has begun.
    pub(crate) fn withdraw(&self, log: &LogToken) -> bool {
        let withdrawn = self.queue.lock().schedule.withdraw(|flush| flush.log == *log);
        withdrawn.is_some()
    }

    /// See [`Committer::wake_if_due`].
    pub(crate) fn wake_committer(&self) {
        if let Some(committer) = self.committer() {
            committer.wake_if_due();
        }
    }

    /// Waits until enough was flushed for a checkpoint.
    pub async fn checkpoint_due(&self) {
        self.queue.progress.much.notified().await;
    }

    /// Makes the next regular checkpoint due, even if nothing becomes durable until then.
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
        while let Some(mut work) = self.queue.next() {
            let wait = waits.begin(clock.monotonic_ms());
            while let Some(bytes) = work.flush.job.write_back(waits.step_bytes()) {
                waits.wrote(bytes, clock.monotonic_ms());
            }
            let bytes = work.flush.job.unwritten_bytes();
            self.run(work, clock, metrics);
            waits.wrote(bytes, clock.monotonic_ms());
            wait.end(true);
        }
    }

    /// Runs a flush and reports its outcome.
    pub fn run(&self, work: Work<Flush>, clock: &Clock, metrics: &Metrics) {
        let Flush { partition, log, job, done } = work.flush;
        let began = clock.now();
        let bytes = job.bytes();
        let outcome = job.run();
        if outcome.is_ok() {
            metrics.disk().flushed(clock.since(began), bytes, 1);
            self.queue.progress.add(bytes);
        }
        self.queue.lock().schedule.end(work.kind);
        done.queue(Completion::Flush(Flushed { partition, log, outcome }));
        if work.kind == FlushKind::Commit {
            self.committer().expect("it has begun the commit").fsync_ended(done, clock.now());
        } else {
            done.run();
            self.wake_committer();
        }
    }
}

/// What a simulation does in place of the threads.
#[cfg(feature = "simulation")]
impl Flusher {
    /// Takes the flushes that threads would begin now.
    pub fn take_due(&self) -> Vec<Work<Flush>> {
        let mut state = self.queue.lock();
        std::iter::from_fn(|| state.schedule.begin()).collect()
    }

    /// Runs the flushes and frames that wait, or else begins the next commit without a pause. Returns
    /// whether there was anything to do.
    pub fn run_waiting(&self, clock: &Clock, metrics: &Metrics) -> bool {
        let mut has_worked = false;
        for work in self.take_due() {
            self.run(work, clock, metrics);
            has_worked = true;
        }
        let Some(committer) = self.committer() else { return has_worked };
        if let Some(job) = committer.next_frame(clock.now()) {
            return committer.write(job, clock, metrics);
        }
        has_worked || committer.begin(committer.due_at().unwrap_or_else(|| clock.now()))
    }
}

impl Queue {
    /// Waits for work. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<Work<Flush>> {
        let mut state = self.lock();
        loop {
            if let Some(work) = state.schedule.begin() {
                return Some(work);
            }
            if state.closed && state.schedule.is_empty() {
                // The other threads may have seen flushes waiting.
                self.arrived.notify_all();
                return None;
            }
            state = self.arrived.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
