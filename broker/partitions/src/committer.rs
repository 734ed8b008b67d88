//! The commit loop: group commit across all partitions.
//!
//! Shards report their backlog. When the [`rule`] begins a commit, they hand over their logs: as entries
//! of a journal frame, which this thread writes, or as fsyncs of segments, which the
//! [flush threads](crate::flusher) run meanwhile. A shard that is busy hands over late, and holds up
//! nobody else.
//!
//! Each shard then runs once, however many of its partitions have become durable. A task, the *relay*,
//! does that while there is one. The results then reach the connections with one cross-thread wake-up,
//! and leave in one frame per peer.

mod rule;

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tidemark_runtime::{
    clock::Clock,
    disk::{CommitJob, Journal, waits::DiskWaits, watch::DiskWatch},
    metrics::Metrics,
    tasks::Shutdown,
};
use tokio::sync::Notify;

pub(crate) use self::rule::{Backlog, Scope};
use self::rule::{Due, Rule};
pub use self::rule::{Sizes, Terms};
use crate::flusher::{Completion, ShardSender};

/// Pause before a frame that found the file system full is tried again.
const FULL_RETRY: Duration = Duration::from_millis(500);

/// Makes the appends of all shards durable. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Committer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    journal: Journal,
    sizes: Sizes,
    disk_watch: DiskWatch,
    state: Mutex<State>,
    /// Wakes the thread.
    due: Condvar,
    /// Wakes the relay.
    decided: Notify,
    maintenance: Notify,
}

#[derive(Debug, Default)]
struct State {
    rule: Rule,
    /// The shards that have logs to hand over.
    backlogs: Vec<(ShardSender, Backlog)>,
    /// The shards that wait for a frame, with its sequence number.
    journaled: Vec<(ShardSender, u64)>,
    /// The journal has entries that the thread has not looked for yet.
    has_entries: bool,
    /// The shards whose fsyncs have ended, while others of the commit have not.
    synced: Vec<ShardSender>,
    /// The shards that the relay has to run.
    ready: Vec<ShardSender>,
    /// When the thread wakes by itself. Waking it costs a system call.
    alarm: Due,
    has_relay: bool,
    is_closed: bool,
}

impl State {
    fn backlog(&self) -> Backlog {
        self.backlogs.iter().map(|(_, backlog)| *backlog).sum()
    }

    fn due(&self) -> Due {
        if self.has_entries { Due::Now } else { self.rule.due(self.backlog()) }
    }
}

fn insert(shards: &mut Vec<ShardSender>, shard: ShardSender) {
    if !shards.contains(&shard) {
        shards.push(shard);
    }
}

impl Committer {
    pub fn new(journal: Journal, sizes: Sizes, disk_watch: DiskWatch) -> Self {
        let (state, due, decided, maintenance) = Default::default();
        let shared = Shared { journal, sizes, disk_watch, state, due, decided, maintenance };
        Self { shared: Arc::new(shared) }
    }

    pub fn journal(&self) -> &Journal {
        &self.shared.journal
    }

    pub(crate) fn sizes(&self) -> &Sizes {
        &self.shared.sizes
    }

    /// Replaces what is known of a shard's backlog. [`Self::wake_if_due`] must follow.
    pub(crate) fn report(&self, shard: &ShardSender, backlog: Backlog) {
        let mut state = self.lock();
        match state.backlogs.iter_mut().find(|(known, _)| known == shard) {
            Some((_, known)) => *known = backlog,
            None if backlog.logs > 0 => state.backlogs.push((shard.clone(), backlog)),
            None => {}
        }
    }

    /// Has the frames up to `sequence` written. `shard` then gets a [`Completion::Frame`], also if the
    /// journal fails. [`Self::wake_if_due`] must follow.
    pub(crate) fn await_frame(&self, shard: &ShardSender, sequence: u64) {
        let mut state = self.lock();
        state.journaled.push((shard.clone(), sequence));
        state.has_entries = true;
    }

    /// Wakes the thread if it has to act sooner than it has planned. A thread that has run shards
    /// calls this after unlocking them all, so that one commit takes their logs and finds none of
    /// them locked.
    pub(crate) fn wake_if_due(&self) {
        let mut state = self.lock();
        if state.due() < state.alarm {
            state.alarm = Due::Now;
            drop(state);
            self.shared.due.notify_one();
        }
    }

    /// Counts an fsync as part of the commit.
    pub(crate) fn fsync_began(&self, now: Instant) {
        self.lock().rule.fsync_began(now);
    }

    /// Ends an fsync that was counted as part of the commit. The fsync's outcome must already be in
    /// the shard's queue.
    pub(crate) fn fsync_ended(&self, shard: ShardSender, now: Instant) {
        let mut state = self.lock();
        insert(&mut state.synced, shard);
        let backlog = state.backlog();
        state.rule.fsync_ended(now, backlog);
        self.announce(state);
        self.wake_if_due();
    }

    /// Wakes [`Self::maintenance_due`] if the journal could free or add a file.
    pub fn check_space(&self) {
        if self.journal().needs_maintenance() {
            self.shared.maintenance.notify_one();
        }
    }

    pub async fn maintenance_due(&self) {
        self.shared.maintenance.notified().await;
    }

    /// Runs the shards after each commit, until `shutdown`. While no relay is running, the thread
    /// that ends a commit runs the shards itself.
    pub async fn relay(self, shutdown: Shutdown) {
        self.lock().has_relay = true;
        let relaying = async {
            loop {
                self.shared.decided.notified().await;
                self.run_ready_shards();
            }
        };
        shutdown.or_stop(relaying).await;
        self.lock().has_relay = false;
        self.run_ready_shards();
    }

    /// The thread's work, until [`Self::close`].
    pub(crate) fn serve(&self, clock: &Clock, metrics: &Metrics, waits: &DiskWaits) {
        while self.wait_until_due(clock) {
            let handing_over = waits.begin(clock.monotonic_ms());
            self.begin(clock.now());
            drop(handing_over);
            while let Some(job) = self.next_frame(clock.now()) {
                let wait = waits.begin(clock.monotonic_ms());
                let bytes = job.bytes();
                let is_decided = self.write(job, clock, metrics);
                waits.wrote(bytes, clock.monotonic_ms());
                wait.end(is_decided);
                if !is_decided {
                    self.wait_for_space();
                    break;
                }
            }
        }
    }

    /// Begins a commit if one is due, and has the shards hand over their logs. Returns whether it did.
    pub fn begin(&self, now: Instant) -> bool {
        let mut state = self.lock();
        let sizes = self.shared.sizes;
        let backlog = state.backlog();
        let Some(scope) = state.rule.begin(now, backlog, sizes) else { return false };
        // Each shard reports again what the commit leaves behind.
        let taken = state.backlogs.extract_if(.., |(_, backlog)| scope.takes(*backlog));
        let shards: Vec<_> = taken.map(|(shard, _)| shard).collect();
        drop(state);
        let terms = Terms::new(scope, sizes, shards.len());
        for shard in shards {
            shard.hand_over(terms);
        }
        true
    }

    /// The next frame to write. `None` ends the journal's part of the commit. No earlier job may exist.
    pub fn next_frame(&self, now: Instant) -> Option<CommitJob> {
        self.lock().has_entries = false;
        let job = self.journal().commit_job();
        if job.is_none() {
            self.frames_ended(now);
        }
        job
    }

    /// Writes and fsyncs a frame. Returns `false` if it must be tried again later.
    pub fn write(&self, job: CommitJob, clock: &Clock, metrics: &Metrics) -> bool {
        let began = clock.now();
        match job.run() {
            Ok(done) => metrics.disk().committed(clock.since(began), done.bytes, done.entries),
            Err(error) if self.journal().has_failed() => {
                self.shared.disk_watch.fail(&format!("journal commit failed: {error}"));
            }
            Err(error) => {
                tracing::debug!(%error, "no space for a journal commit");
                self.shared.disk_watch.fill();
                self.lock().has_entries = true;
                // Later commits can still fsync segments.
                self.frames_ended(clock.now());
                return false;
            }
        }
        self.announce(self.lock());
        self.check_space();
        true
    }

    /// The end of the pause after a large commit, if logs are waiting for it.
    #[cfg(feature = "simulation")]
    pub fn due_at(&self) -> Option<Instant> {
        if let Due::At(at) = self.lock().due() { Some(at) } else { None }
    }

    /// Lets the thread end.
    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.shared.due.notify_one();
    }

    fn frames_ended(&self, now: Instant) {
        let mut state = self.lock();
        let backlog = state.backlog();
        state.rule.frames_ended(now, backlog);
        self.announce(state);
    }

    /// Runs the shards whose frames are committed or have failed, and the shards of a large commit
    /// that has ended. The relay does this if there is one.
    fn announce(&self, mut state: MutexGuard<'_, State>) {
        let State { rule, journaled, synced, ready, has_relay, .. } = &mut *state;
        let was_ready = ready.len();
        let is_decided =
            |sequence| self.journal().is_committed(sequence) || self.journal().has_failed();
        for (shard, _) in journaled.extract_if(.., |(_, sequence)| is_decided(*sequence)) {
            shard.queue(Completion::Frame);
            insert(ready, shard);
        }
        if !rule.is_running() {
            synced.drain(..).for_each(|shard| insert(ready, shard));
        }
        let has_news = ready.len() > was_ready;
        let has_relay = *has_relay;
        drop(state);
        match (has_news, has_relay) {
            (true, true) => self.shared.decided.notify_one(),
            (true, false) => self.run_ready_shards(),
            (false, _) => {}
        }
    }

    fn run_ready_shards(&self) {
        let ready = std::mem::take(&mut self.lock().ready);
        ready.iter().for_each(ShardSender::run);
        self.wake_if_due();
    }

    /// Returns `false` when the committer is closed.
    fn wait_until_due(&self, clock: &Clock) -> bool {
        let mut state = self.lock();
        while !state.is_closed {
            let now = clock.now();
            state.alarm = state.due();
            state = match state.alarm {
                Due::At(at) if now < at => {
                    let waited = self.shared.due.wait_timeout(state, at - now);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                Due::Never => self.shared.due.wait(state).unwrap_or_else(PoisonError::into_inner),
                Due::Now | Due::At(_) => {
                    state.alarm = Due::Now;
                    return true;
                }
            };
        }
        false
    }

    fn wait_for_space(&self) {
        let is_open = |state: &mut State| !state.is_closed;
        drop(self.shared.due.wait_timeout_while(self.lock(), FULL_RETRY, is_open));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
