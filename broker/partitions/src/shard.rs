//! A shard owns some of the partitions. Only it changes them, and only one thread runs it at a time.
//!
//! Commands arrive through a bounded mailbox, the outcomes of flushes through a second channel.
//! Each pass handles everything that has arrived, and then queues the logs for the next commit. It
//! never waits for a socket. Network threads leave whatever touches a file to the shard's own thread; see [`executor`].

mod candidacy;
mod closing;
mod command;
mod commit;
mod effects;
mod executor;
mod flush_times;
mod full_brokers;
mod group_append;
mod handle;
mod handover;
mod journaling;
mod leader_answer;
mod maintenance;
mod markers;
mod mirror;
mod partition;
mod pass;
mod pause;
mod port;
mod produce;
mod repair;
mod replicate;
mod reply;
#[cfg(feature = "simulation")]
mod snapshot;
mod start;
mod tiering;
mod unconfirmed;
mod verification;
mod write_behind;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use foldhash::fast::FixedState;
use tidemark_protocol::{ErrorCode, Failure, Offset, TopicPartition};
use tidemark_replication::{Assignment, Committed, Event, Token};
use tidemark_storage::Checkpoint;
use tidemark_tiering::boundary::Start;
use tokio::sync::mpsc;

use tidemark_runtime::{
    clock::Clock,
    disk::{Log, SummaryJob, watch::DiskWatch},
    metrics::Metrics,
};

use self::executor::PendingWork;
pub(crate) use self::executor::ShardExecutor;
#[cfg(feature = "simulation")]
pub use self::snapshot::{ReplicaFingerprint, ReplicaSnapshot};
pub use self::{
    closing::Closed,
    command::Command,
    executor::{SHARDS_PER_THREAD, Thread, serve},
    full_brokers::FullBrokers,
    handle::{ShardBatch, ShardHandle, owner},
    handover::HandoverTerms,
    leader_answer::LeaderAnswer,
    maintenance::Maintained,
    markers::{WriteMarker, batch as marker_batch},
    mirror::MirrorWrite,
    partition::{log_config, storage_durability},
    pause::Pause,
    port::{Moved, OwnPosition, ReplicaPort, Urgency},
    produce::{AppendRequest, Batches, ProduceOutcome},
    repair::RepairCommand,
    replicate::{Assigned, FollowerPosition},
    reply::{Outcomes, Replies, Reply},
    start::Trim,
    tiering::{Import, OffloadedProducers},
    verification::{Verification, Verified},
};
use self::{
    closing::Closing, commit::CommitQueue, handover::Handovers, journaling::Journaling,
    partition::Partition, pause::Paused, produce::Awaiting, replicate::Incoming,
    write_behind::CachedPartitions,
};
use crate::{
    flusher::{Completion, Flushed, Flusher, ShardSender},
    producers::Producers,
    view::{PartitionView, unknown_partition},
};

/// The most commands, and the most flush results, that one pass handles.
const COMMANDS_PER_WAKE_MAX: usize = 256;
/// The delay before a flush that failed on a full disk is retried.
const FLUSH_RETRY: Duration = Duration::from_millis(500);
/// Precision of deadlines, in milliseconds.
const EXPIRY_STEP_MS: u64 = 10;

/// A partition's checkpoint.
pub(crate) type LogCheckpoint = (TopicPartition, Checkpoint);

/// Checkpoints and summaries of a few logs.
#[derive(Debug, Default)]
pub struct CheckpointBatch {
    pub checkpoints: Vec<LogCheckpoint>,
    /// The caller must run these on a thread that may block.
    pub summaries: Vec<SummaryJob>,
}

/// Makes summaries of logs durable. Blocks on the disk.
pub fn store_summaries(summaries: Vec<SummaryJob>) {
    for summary in summaries {
        if let Err(error) = summary.run() {
            // As after a failed checkpoint, the only cost is that the next start reads more of the
            // log.
            tracing::warn!(%error, "a summary was not written");
        }
    }
}

/// A log that a shard takes over.
#[derive(Debug)]
pub struct Adoption {
    pub log: Log,
    pub producers: Producers,
    pub view: Arc<PartitionView>,
    pub replica: tidemark_replication::Config,
    /// The first assignment. `None`: there is none yet.
    pub assignment: Option<Assignment>,
    /// From the log's checkpoint.
    pub committed: Option<Committed>,
}

/// The settings of a shard.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub index: usize,
    /// Most commands in the mailbox.
    pub queue_max: usize,
    /// How often logs of topics with `durability=memory` are flushed.
    pub flush_interval: Duration,
}

/// What the partitions of a shard share: clock, metrics, flusher, port, queues.
#[derive(Debug)]
struct ShardContext {
    clock: Clock,
    /// The thread that is running the shard.
    thread: Thread,
    /// When this pass began, or last wrote a producer's batches. The requests of a group share this
    /// reading of the clock.
    now: Instant,
    /// The time of this pass, on the monotonic clock and on the wall clock.
    now_ms: u64,
    wall_ms: u64,
    metrics: Metrics,
    disk_watch: DiskWatch,
    flusher: Flusher,
    sender: ShardSender,
    journaling: Journaling,
    cached: CachedPartitions,
    port: Arc<dyn ReplicaPort>,
    /// The batches of the leader's answer that is being processed.
    incoming: Incoming,
    /// The producers below the leader's log start. An `OutOfRange` answer has these instead of
    /// `incoming`.
    earlier_producers: Incoming,
    /// The log start of the leader whose answer is being handled.
    leaders_start: Start,
    /// Produce requests that wait for their acknowledgements.
    awaiting: HashMap<Token, Awaiting, FixedState>,
    next_token: Token,
    effects: Vec<tidemark_replication::Effect>,
    /// Partitions to queue for a commit at the end of this pass. May contain duplicates.
    flush_soon: Vec<TopicPartition>,
    /// Partitions with unflushed records that no request waits for.
    flush_later: Vec<TopicPartition>,
    /// Partitions whose flush met a full disk.
    flush_again: Vec<TopicPartition>,
    /// When to check for expired requests. It may be earlier than the first deadline.
    next_expiry_ms: u64,
}

/// Partitions by id. Their order depends only on earlier events, so that a simulation can be
/// repeated from its seed.
type OwnedPartitions = HashMap<TopicPartition, Partition, FixedState>;

/// The owner of some partitions.
pub struct Shard {
    config: ShardConfig,
    mailbox: mpsc::Receiver<Command>,
    /// Commands that have left the mailbox, mostly for the shard's own thread. They precede the others.
    deferred: VecDeque<Command>,
    completions: mpsc::UnboundedReceiver<Completion>,
    /// Outcomes that a combiner has left to the shard's own thread.
    deferred_flushes: Vec<Flushed>,
    commit: CommitQueue,
    executor: Arc<ShardExecutor>,
    partitions: OwnedPartitions,
    context: ShardContext,
    next_background_flush: Instant,
    next_flush_retry: Option<Instant>,
    /// Set while the shard flushes everything before it ends.
    closing: Option<Closing>,
    paused: Option<Paused>,
    handovers: Handovers,
    /// Commands that wait for a pause or a handover, in their order. Connections bound their number.
    held: Vec<Command>,
    /// The broker is about to stop.
    is_leaving: bool,
    full_brokers: FullBrokers,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Shard").field("index", &self.config.index).finish_non_exhaustive()
    }
}

impl Shard {
    pub fn new(
        config: ShardConfig,
        clock: Clock,
        metrics: Metrics,
        disk_watch: DiskWatch,
        flusher: Flusher,
        port: Arc<dyn ReplicaPort>,
    ) -> (Self, ShardHandle) {
        let (commands, mailbox) = mpsc::channel(config.queue_max);
        let executor = Arc::<ShardExecutor>::default();
        let (sender, completions) = ShardSender::new(Arc::clone(&executor));
        let now = clock.now();
        let next_background_flush = now + config.flush_interval;
        let context = ShardContext {
            clock,
            thread: Thread::Network,
            now,
            now_ms: 0,
            wall_ms: 0,
            metrics,
            disk_watch,
            flusher,
            sender,
            journaling: Journaling::default(),
            cached: CachedPartitions::default(),
            port,
            incoming: None,
            earlier_producers: None,
            leaders_start: Start::default(),
            awaiting: HashMap::default(),
            next_token: 0,
            effects: Vec::new(),
            flush_soon: Vec::new(),
            flush_later: Vec::new(),
            flush_again: Vec::new(),
            next_expiry_ms: u64::MAX,
        };
        let handle = ShardHandle {
            index: config.index,
            mailbox: commands,
            executor: Arc::clone(&executor),
            outputs: Arc::new(context.outputs()),
        };
        let shard = Self {
            config,
            mailbox,
            deferred: VecDeque::new(),
            completions,
            deferred_flushes: Vec::new(),
            commit: CommitQueue::default(),
            executor,
            partitions: OwnedPartitions::default(),
            context,
            next_background_flush,
            next_flush_retry: None,
            closing: None,
            paused: None,
            handovers: Handovers::default(),
            held: Vec::new(),
            is_leaving: false,
            full_brokers: FullBrokers::default(),
        };
        (shard, handle)
    }

    /// How long the shard can sleep if nothing arrives.
    #[cfg(feature = "simulation")]
    pub fn wake_in(&self) -> Duration {
        self.wake_at().saturating_duration_since(self.context.clock.now())
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    fn handle(&mut self, command: Command) {
        match command {
            Command::Produce(produce) => self.produce(produce),
            Command::Verified(verified) => {
                if let Some(partition) = self.partitions.get_mut(&verified.partition) {
                    partition.verified(verified, &mut self.context);
                }
            }
            Command::WriteMarker(write) => self.write_marker(write),
            Command::Adopt { adoption, reply } => {
                self.adopt(*adoption);
                // The caller may have given up.
                reply.send(()).ok();
            }
            Command::Assign { partition, assigned } => self.assign(partition, *assigned),
            Command::FollowerPosition(position) => self.follower_position(position),
            Command::FollowerLost { partition, follower } => {
                self.step_one(partition, Event::FollowerLost { follower });
            }
            Command::LeaderAnswer(answer) => self.leader_answer(*answer),
            Command::LeaderConnected { leader } => self.leader_connected(leader),
            Command::IsrAnswered { partition, partition_epoch, answer } => {
                self.step_one(partition, Event::IsrAnswered { partition_epoch, answer });
            }
            Command::HandOver { successions, terms } => self.hand_over_to(&successions, &terms),
            Command::Leave { terms, unresponsive } => self.leave(&terms, &unresponsive),
            Command::Resign => self.resign(),
            Command::FullBrokers(full) => self.set_full_brokers(full),
            Command::Barrier { reply } => {
                reply.send(()).ok();
            }
            Command::Release { partition, reason, reply } => {
                drop(reply.send(self.release(partition, reason)));
            }
            Command::Trim { partition, trim, reply } => {
                drop(reply.send(self.trim(partition, trim)));
            }
            Command::DescribeLogs { partitions, stopping, reply } => {
                if let Some(follower) = stopping {
                    self.follower_stops(follower, &partitions);
                }
                drop(reply.send(self.describe_logs(&partitions)));
            }
            Command::RaiseLogStart { partition, epoch, start, reply } => {
                self.raise_log_start(partition, epoch, start);
                reply.send(()).ok();
            }
            Command::RefreshUnconfirmed { partition, reply } => {
                self.refresh_unconfirmed(partition);
                reply.send(()).ok();
            }
            Command::Offload { partition, reply } => drop(reply.send(self.offload(partition))),
            Command::AdoptProducers { partition, producers, reply } => {
                self.adopt_producers(partition, &producers);
                reply.send(()).ok();
            }
            Command::ProducersBelow { partition, start, reply } => {
                drop(reply.send(self.producers_below(partition, start)));
            }
            Command::RollLarge { bytes } => self.roll_large(bytes),
            Command::Import(import) => self.import(import),
            Command::Mirror(write) => self.write_mirrored(write),
            Command::EpochEnd { partition, epoch, reply } => {
                let found = self.partitions.get(&partition);
                let end = found.and_then(|found| found.log.end_offset_for_epoch(epoch));
                reply.send(end).ok();
            }
            Command::OpenTransactions { reply } => {
                let led = self.partitions.values().filter(|it| it.replica.leader_epoch().is_some());
                drop(reply.send(led.flat_map(Partition::open_transactions).collect()));
            }
            Command::ActiveProducers { partition, reply } => {
                let found = self.partitions.get(&partition);
                drop(reply.send(found.map(Partition::active_producers)));
            }
            Command::Maintain { partitions, reply } => {
                self.maintain(&partitions);
                reply.send(()).ok();
            }
            Command::BeginCompaction { partition, reply } => {
                drop(reply.send(self.begin_compaction(partition)));
            }
            Command::InstallCompaction { partition, done } => {
                self.install_compaction(partition, done);
            }
            Command::Repair { partition, command } => self.repair(partition, *command),
            Command::Checkpoints { partitions, reply } => {
                drop(reply.send(self.checkpoints(&partitions)));
            }
            Command::Pause { pause, reply } => drop(reply.send(self.pause(pause))),
            Command::Resume { id, reply } => {
                reply.send(self.resume(id)).ok();
            }
            Command::Close { reply } => self.close(reply),
        }
    }

    fn adopt(&mut self, adoption: Adoption) {
        let Adoption { log, producers, view, replica, assignment, committed } = adoption;
        let id = view.id;
        let mut partition = Partition::new(log, producers, view, replica);
        if let Some(committed) = committed {
            partition.replica.restore_committed(committed);
        }
        partition.set_full_brokers(&self.full_brokers, &mut self.context);
        if self.is_leaving {
            partition.step(Event::Leave { deadline_ms: 0 }, &mut self.context);
        }
        let before = self.partitions.insert(id, partition);
        assert!(before.is_none(), "partition {id} has two logs");
        if let Some(assignment) = assignment
            && let Some(partition) = self.partitions.get_mut(&id)
        {
            let settings = partition.replica.config().settings();
            partition.assign(assignment, settings, &mut self.context);
        }
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.flush_recovered(&mut self.context);
        }
    }

    fn release(&mut self, id: TopicPartition, reason: ErrorCode) -> Option<Log> {
        let mut partition = self.partitions.remove(&id)?;
        partition.step(Event::Stop { reason }, &mut self.context);
        partition.refuse_unverified(reason, &self.context);
        Some(partition.log)
    }

    fn trim(&mut self, id: TopicPartition, trim: Trim) -> Result<Offset, Failure> {
        let partition = self.partitions.get_mut(&id).ok_or_else(|| unknown_partition(id))?;
        partition.trim(trim, &mut self.context)
    }

    fn flushed(&mut self, flushed: Flushed) {
        let Some(partition) = self.partitions.get_mut(&flushed.partition) else { return };
        if flushed.log != partition.token {
            // A flush of an earlier log of this partition says nothing about this one.
            return;
        }
        if !self.context.thread.may_block() && partition.log.has_obsolete_marker() {
            return self.deferred_flushes.push(flushed);
        }
        let succeeded = flushed.outcome.is_ok();
        partition.flushed(flushed.outcome, &mut self.context);
        if let Some(closing) = &mut self.closing {
            closing.flushed(partition, succeeded, &mut self.context);
        } else if !self.context.flush_again.is_empty() {
            self.next_flush_retry.get_or_insert(self.context.clock.now() + FLUSH_RETRY);
        }
    }

    /// When to wake if nothing arrives.
    fn wake_at(&self) -> Instant {
        if self.closing.is_some() {
            // Only flushes are outstanding, and their end wakes the shard.
            return self.context.clock.now() + self.config.flush_interval;
        }
        let mut wake_at = self.next_background_flush;
        if let Some(retry) = self.next_flush_retry {
            wake_at = wake_at.min(retry);
        }
        if let Some(paused) = &self.paused {
            wake_at = wake_at.min(paused.ends_at);
        }
        let cached = self.context.cached.wake_in(self.context.now_ms);
        if let Some(wake_in) = self.context.journaling.wake_in().into_iter().chain(cached).min() {
            wake_at = wake_at.min(self.context.now + wake_in);
        }
        if self.context.next_expiry_ms < u64::MAX {
            let in_ms = self.context.next_expiry_ms.saturating_sub(self.context.now_ms);
            wake_at = wake_at.min(self.context.now + Duration::from_millis(in_ms));
        }
        wake_at
    }

    /// Handles expired timers.
    fn fire_timers(&mut self) {
        self.end_pause_if_due();
        let now = self.context.now;
        if now >= self.next_background_flush {
            self.next_background_flush = now + self.config.flush_interval;
            for id in std::mem::take(&mut self.context.flush_later) {
                if let Some(partition) = self.partitions.get_mut(&id) {
                    partition.flush_in_background(&mut self.context);
                }
            }
        }
        if self.next_flush_retry.is_some_and(|retry| now >= retry) {
            self.next_flush_retry = None;
            let again = std::mem::take(&mut self.context.flush_again);
            self.context.flush_soon.extend(again);
        }
        if self.context.now_ms >= self.context.next_expiry_ms {
            self.expire();
            self.settle_handovers();
        }
    }

    fn expire(&mut self) {
        let mut next_ms = u64::MAX;
        for partition in self.partitions.values_mut() {
            let due = |partition: &Partition| partition.next_deadline_ms().unwrap_or(u64::MAX);
            if due(partition) <= self.context.now_ms {
                partition.step(Event::Tick, &mut self.context);
            }
            next_ms = next_ms.min(due(partition));
        }
        self.context.next_expiry_ms = next_ms.max(self.context.now_ms + EXPIRY_STEP_MS);
        if next_ms == u64::MAX {
            self.context.next_expiry_ms = u64::MAX;
        }
    }

    fn checkpoints(&mut self, ids: &[TopicPartition]) -> CheckpointBatch {
        let mut batch = CheckpointBatch::default();
        for id in ids {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            batch.checkpoints.push((*id, partition.checkpoint(false)));
            // With many partitions, early summaries cost more than they save, so a batch has at
            // most one of them.
            batch.summaries.extend(partition.summary_job(batch.summaries.is_empty()));
        }
        batch
    }
}

impl ShardContext {
    fn outputs(&self) -> handle::Outputs {
        handle::Outputs { flusher: self.flusher.clone(), port: Arc::clone(&self.port) }
    }

    fn read_clock(&mut self) {
        self.now = self.clock.now();
        self.now_ms = self.clock.monotonic_ms_at(self.now);
        self.wall_ms = u64::try_from(self.clock.wall_ms()).unwrap_or(0);
    }
}

#[cfg(test)]
mod tests;
