//! One partition as its shard owns it: the log, the replica that decides, and the view for readers.

use std::sync::Arc;

use tidemark_controller::{TopicConfig, TopicDurability};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, ids::AUDIT_TOPIC, is_internal_topic,
};
use tidemark_replication::{Event, Replica, Settings, StorageDurability};
use tidemark_runtime::disk::{Log, SummaryJob, watch::DiskState};
use tidemark_storage::{Checkpoint, Cleanup, FlushError, FlushOutcome, LogConfig, StorageError};
use tidemark_tiering::boundary::Boundary;

use super::{
    ShardContext, commit::Appended, effects, flush_times::FlushTimes, port::Urgency,
    verification::Unverified,
};
use crate::{
    committer::Backlog,
    flusher::{Flush, FlushKind, LogToken},
    producers::Producers,
    view::PartitionView,
};

/// Bytes of batches per index entry.
const INDEX_INTERVAL_BYTES: u64 = 4096;

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) log: Log,
    pub(super) producers: Producers,
    pub(super) unverified: Unverified,
    pub(super) replica: Replica,
    pub(super) view: Arc<PartitionView>,
    /// Identifies this log. Its flushes carry the token.
    pub(super) token: LogToken,
    /// The fsync of the segments that is in progress.
    pub(super) sync: Option<FlushKind>,
    /// A request waits until everything below this offset is flushed.
    pub(super) flush_wanted: Offset,
    /// Whether the partition is in the shard's `flush_later`.
    flush_later: bool,
    pub(super) flush_times: FlushTimes,
    pub(super) appended: Appended,
    /// What the log adds to its shard's backlog, while it waits for a commit.
    pub(super) backlog: Option<Backlog>,
    /// The bytes that went to the journal since the last sync began.
    pub(super) journaled_bytes: u64,
    /// Whether a sync that frees the log's journal entries is scheduled.
    pub(super) is_sync_scheduled: bool,
    /// When the write cache is due, if the partition is among the shard's `cached` ones.
    pub(super) write_due_ms: Option<u64>,
    /// Number of in-sync replicas in the last assignment; 0 before the first.
    pub(super) isr_size: usize,
    /// The leader epoch of the last assignment.
    pub(super) assigned_epoch: Option<LeaderEpoch>,
    /// Whether the last assignment has this replica in the ISR.
    pub(super) is_in_isr: bool,
    /// The epoch of the leader's last answer on the current stream, if that was no refusal and this
    /// log reaches its high watermark.
    pub(super) keeps_up_in: Option<LeaderEpoch>,
    /// The last value of `keeps_up_in`, until this replica leads.
    pub(super) kept_up_in: Option<LeaderEpoch>,
    /// Answers of a leader with damaged batches, since the last with sound ones.
    pub(super) damaged_answers: u64,
    /// Exclusive end of the records in the log that consumers may have been given. It is above the
    /// high watermark when that has gone back for a truncation.
    pub(super) exposed_end: Offset,
}

impl Partition {
    pub(super) fn new(
        log: Log,
        producers: Producers,
        view: Arc<PartitionView>,
        replica: tidemark_replication::Config,
    ) -> Self {
        let replica = Replica::new(replica);
        view.set_aborted(producers.aborted());
        view.set_gaps(producers.gaps());
        view.remote.set_unknown_producers_end(producers.unknown_end());
        view.remote.set_boundary(Boundary::new(log.offloaded()));
        view.set_deleted_markers(log.deleted_markers());
        Self {
            log,
            producers,
            unverified: Unverified::default(),
            replica,
            view,
            token: LogToken::default(),
            sync: None,
            flush_wanted: 0,
            flush_later: false,
            flush_times: FlushTimes::default(),
            appended: Appended::default(),
            backlog: None,
            journaled_bytes: 0,
            is_sync_scheduled: false,
            write_due_ms: None,
            isr_size: 0,
            assigned_epoch: None,
            is_in_isr: false,
            keeps_up_in: None,
            kept_up_in: None,
            damaged_answers: 0,
            exposed_end: 0,
        }
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.replica.next_deadline_ms()
    }

    /// Passes an event to the replica, and carries out its effects.
    pub(super) fn step(&mut self, event: Event, context: &mut ShardContext) {
        let has_appended = matches!(event, Event::Produced(_));
        let (mut next, mut has_deleted) = (Some(event), false);
        while let Some(event) = next {
            has_deleted |= matches!(event, Event::LogStartMoved { .. });
            let urgency = match event {
                Event::Appended { .. } => self.urgency_after_append(),
                _ => Urgency::Now,
            };
            self.replica.step(context.now_ms, event, &mut context.effects);
            next = effects::run(self, urgency, context);
        }
        if has_deleted && self.replica.awaits_repair() && self.first_to_repair().is_none() {
            self.repair_tried(None, context);
        } else if has_deleted {
            self.complete_producers(context);
        }
        // The lag of a follower that was caught up begins now, not at its last report.
        if has_appended && self.replica.followers().next().is_some() {
            self.publish_followers();
        }
        // Set after the high watermark, so that a reader who sees that it is known can rely on it.
        // A failed log can still be read up to its last known high watermark.
        if !self.replica.has_ended() {
            self.view.set_watermark_known(self.replica.is_watermark_known());
        }
        self.publish_follower_epoch();
        if let Some(deadline_ms) = self.replica.next_deadline_ms() {
            context.next_expiry_ms = context.next_expiry_ms.min(deadline_ms);
        }
    }

    /// Tells readers whether this replica serves consumers as a follower. Its metadata may be
    /// stale, so being in the ISR is not enough.
    pub(super) fn publish_follower_epoch(&self) {
        let followed = self.replica.following().map(|(_, epoch)| epoch);
        let serves = self.is_in_isr && followed == self.keeps_up_in;
        self.view.set_follower_epoch(followed.filter(|_| serves));
    }

    /// Updates the producers' state after an append, before any of it is committed.
    pub(super) fn producers_wrote(&mut self, note: impl FnOnce(&mut Producers)) {
        let before = self.producers.aborted().len();
        if self.is_in_isr {
            note(&mut self.producers);
        } else {
            self.producers.replay(note);
        }
        for one in self.producers.aborted().iter().skip(before) {
            self.view.add_aborted(*one);
        }
    }

    /// The log's checkpoint. `is_last`: the log is about to be closed.
    pub(super) fn checkpoint(&self, is_last: bool) -> Checkpoint {
        let mut checkpoint = self.log.checkpoint();
        let summary = self.producers.checkpoint_summary(&self.log, is_last);
        checkpoint.summary = summary.filter(|_| !self.view.may_lack_producers());
        checkpoint.committed = self.replica.committed().map(|it| (it.offset, it.epoch));
        checkpoint
    }

    /// See [`Producers::summary_job`].
    pub(super) fn summary_job(&mut self, may_be_early: bool) -> Option<SummaryJob> {
        if self.view.may_lack_producers() {
            return None;
        }
        let committed = self.replica.high_watermark().min(self.log.flushed_offset());
        self.producers.summary_job(&self.log, committed, may_be_early)
    }

    /// Notes an append, which no flush covers yet.
    pub(super) fn grew(&mut self, bytes: u64, context: &mut ShardContext) {
        self.appended.appends += 1;
        self.appended.bytes += bytes;
        self.dirtied(context);
    }

    fn dirtied(&mut self, context: &mut ShardContext) {
        self.schedule_write(context);
        if !self.flush_later {
            self.flush_later = true;
            context.flush_later.push(self.view.id);
        }
    }

    pub(super) fn flush_in_background(&mut self, context: &mut ShardContext) {
        self.flush_later = false;
        if self.sync.is_some() || self.backlog.is_some() {
            // That flush may have begun before the last append, or may begin before the next.
            self.dirtied(context);
        } else {
            self.begin_flush(FlushKind::Background, context);
        }
    }

    /// Makes everything durable that is not: through the journal if possible, else with a sync.
    pub(super) fn begin_flush(&mut self, kind: FlushKind, context: &mut ShardContext) {
        // An entry now would repeat the bytes that bypass the journal in that sync.
        let is_bypassing = self.sync.is_some_and(|current| current != FlushKind::Background);
        if is_bypassing || !self.write_to_journal(context) {
            self.begin_sync(kind, context);
        }
    }

    /// Submits a sync of the segments. If a request waits, it replaces a background sync that has not
    /// begun, which covers less. Otherwise the end of the one in progress begins the next flush.
    pub(super) fn begin_sync(&mut self, kind: FlushKind, context: &mut ShardContext) {
        if let Some(current) = self.sync {
            if kind == FlushKind::Background {
                return;
            }
            if current != FlushKind::Background || !context.flusher.withdraw(&self.token) {
                self.sync = Some(FlushKind::Urgent);
                return;
            }
        }
        self.sync = self.log.flush_job().map(|job| {
            self.journaled_bytes = 0;
            self.appended = Appended::default();
            let (partition, log, done) = (self.view.id, self.token.clone(), context.sender.clone());
            context.flusher.submit(kind, Flush { partition, log, job, done }, context.now)
        });
    }

    /// Begins a sync if any record is unsynced and none is in progress. Returns whether one is in
    /// progress.
    pub(super) fn flush_rest(&mut self, context: &mut ShardContext) -> bool {
        if !self.log.is_synced() {
            self.begin_sync(FlushKind::Urgent, context);
        }
        self.sync.is_some()
    }

    /// Flushes recovered records that could not be flushed when the log was opened. The next append
    /// may be long in coming.
    pub(super) fn flush_recovered(&mut self, context: &mut ShardContext) {
        if self.log.is_fenced() {
            self.failed(&format!("flush of {} when it was opened", self.view.topic), context);
        } else {
            self.flush_rest(context);
        }
    }

    pub(super) fn flushed(
        &mut self,
        outcome: Result<FlushOutcome, FlushError>,
        context: &mut ShardContext,
    ) {
        self.sync = None;
        match outcome {
            Ok(done) => {
                self.log.finish_flush(done);
                self.report_flushed(context);
            }
            Err(FlushError::Full(error)) => {
                // `fill` logs it once for the whole directory.
                tracing::debug!(partition = %self.view.id, topic = %self.view.topic, %error, "no space to flush");
                context.disk_watch.fill();
                context.flush_again.push(self.view.id);
            }
            Err(error @ (FlushError::Failed(_) | FlushError::Fenced)) => {
                self.failed(&format!("flush of {}: {error}", self.view.topic), context);
            }
            // The log is being deleted.
            Err(FlushError::Deleted) => {}
        }
        self.schedule_sync(context);
    }

    /// Tells the replica the flushed offset, and flushes again if a request waits for more.
    pub(super) fn report_flushed(&mut self, context: &mut ShardContext) {
        let end_offset = self.log.flushed_offset();
        if self.replica.leader_epoch().is_some() {
            self.flush_times.flushed(end_offset, self.replica.high_watermark(), context.now);
        }
        self.step(Event::Flushed { end_offset }, context);
        if self.flush_wanted > end_offset {
            context.flush_soon.push(self.view.id);
        }
    }

    /// Whether the disk has room for records of this partition.
    pub(super) fn disk_state(&self, context: &ShardContext) -> DiskState {
        if self.uses_reserve() {
            context.disk_watch.state_for_coordinators()
        } else {
            context.disk_watch.state()
        }
    }

    /// Rejected clients can fill the audit topic, so it gets none of the coordinators' reserve.
    pub(super) fn uses_reserve(&self) -> bool {
        is_internal_topic(&self.view.topic) && &*self.view.topic != AUDIT_TOPIC
    }

    /// The log failed: pending requests get an error, and the directory accepts no more writes.
    /// Reads continue.
    pub(super) fn failed(&mut self, cause: &str, context: &mut ShardContext) {
        context.disk_watch.fail(cause);
        self.step(Event::StorageFailed, context);
    }

    /// Converts a failure of the log into an error, and fences the directory if needed.
    pub(super) fn storage_failure(
        &mut self,
        attempt: &str,
        error: &StorageError,
        context: &mut ShardContext,
    ) -> Failure {
        let attempt = format!("{attempt} of {}", self.view.name());
        let is_full = match error {
            StorageError::Disk(error) => error.is_full(),
            StorageError::Flush(error) => matches!(error, FlushError::Full(_)),
            _ => false,
        };
        if is_full {
            context.disk_watch.fill();
            return Failure::new(ErrorCode::DiskFull, format!("{attempt}: {error}"));
        }
        if let StorageError::OutOfRange { .. } = error {
            return Failure::new(ErrorCode::OffsetOutOfRange, format!("{attempt}: {error}"));
        }
        tracing::error!(%error, "{attempt} failed");
        if self.log.is_fenced() {
            self.failed(&format!("{attempt}: {error}"), context);
        }
        Failure::new(ErrorCode::StorageFailed, format!("{attempt}: {error}"))
    }
}

/// A topic's settings for its logs.
pub fn log_config(config: &TopicConfig) -> LogConfig {
    LogConfig {
        segment_bytes: config.segment_bytes,
        segment_ms: config.segment_ms,
        retention_bytes: config.retention_bytes,
        retention_ms: config.retention_ms,
        cleanup: Cleanup {
            delete: config.cleanup_policy.delete,
            compact: config.cleanup_policy.compact,
        },
        delete_retention_ms: config.delete_retention_ms,
        min_compaction_lag_ms: config.min_compaction_lag_ms,
        max_compaction_lag_ms: config.max_compaction_lag_ms,
        min_dirty_ppm: config.min_dirty_ppm,
        index_interval_bytes: INDEX_INTERVAL_BYTES,
        max_batch_bytes: config.max_batch_bytes.into(),
    }
}

/// A topic's settings for its replicas.
pub(super) fn replica_settings(config: &TopicConfig) -> Settings {
    Settings {
        durability: storage_durability(config.durability),
        min_insync_replicas: config.min_insync_replicas,
    }
}

/// A topic's durability for its replicas.
pub fn storage_durability(durability: TopicDurability) -> StorageDurability {
    match durability {
        TopicDurability::Disk => StorageDurability::Disk,
        TopicDurability::Memory => StorageDurability::Memory,
    }
}
