//! Replication in a shard: roles from the metadata, positions of followers, answers of leaders. The
//! replica decides; this module reads, appends to and truncates the log.

use tidemark_controller::TopicConfig;
use tidemark_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition,
    batch::Batch,
    messages::{Position, ReplicaPush, ReplicaRefusal},
};
use tidemark_replication::{
    Answer, Assignment, EpochEnd, Event, FetchId, Fetched, FollowerFetch, LogState, Replica,
    ReplicaId, Settings, StorageDurability,
};
use tidemark_runtime::disk::watch::DiskState;
use tidemark_storage::{AppendError, DiskError, ReadError, StorageError};
use tidemark_tiering::boundary::Start;

use super::{
    Shard, ShardContext, Urgency,
    leader_answer::{LeaderAnswer, cut_batch},
    partition::{Partition, log_config, replica_settings},
};
use crate::producers::summary_from_leader;

/// After a smaller append the leader is unlikely to have more for the same partition.
const SMALL_APPEND_BYTES: u64 = 32 << 10;

/// A replica's assignment and settings, from one metadata image.
#[derive(Debug)]
pub struct Assigned {
    pub config: TopicConfig,
    pub assignment: Assignment,
}

/// A follower's position in one partition, with the identity that it gave on its stream.
#[derive(Clone, Copy, Debug)]
pub struct FollowerPosition {
    pub partition: TopicPartition,
    pub follower: ReplicaId,
    pub position: Position,
    /// See [`crate::unconfirmed`].
    pub unconfirmed_end: Offset,
}

/// The batches of an answer, until they are appended.
pub(super) type Incoming = Option<Result<Vec<Batch>, String>>;

impl Shard {
    pub(super) fn assign(&mut self, id: TopicPartition, assigned: Assigned) {
        let Assigned { config, assignment } = assigned;
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.log.set_config(log_config(&config));
            partition.assign(assignment, replica_settings(&config), &mut self.context);
        }
    }

    pub(super) fn follower_position(&mut self, said: FollowerPosition) {
        let FollowerPosition { partition: id, follower, position, unconfirmed_end } = said;
        let Some(partition) = self.partitions.get_mut(&id) else {
            // The partition is deleted, or not open yet. The follower asks again, or learns it from
            // the controller.
            let refusal = ReplicaRefusal::Error { code: ErrorCode::UnknownTopicOrPartition };
            self.context.port.refuse(id, FetchId::new(follower, &position), refusal);
            return;
        };
        // No record is newer than the leader. A follower that claims one diverges before it.
        let last = position.last_fetched_epoch.map(|epoch| epoch.min(position.leader_epoch));
        let epoch_end = last.and_then(|epoch| partition.epoch_end(epoch));
        let fetch = FollowerFetch { follower, position, epoch_end };
        if let Some(end) = partition.due_end(&fetch, unconfirmed_end) {
            return self.context.port.share_unconfirmed_end(
                id,
                FetchId::new(follower, &position),
                end,
            );
        }
        partition.step(Event::FollowerFetched(fetch), &mut self.context);
        partition.publish_followers();
    }

    pub(super) fn leader_answer(&mut self, answer: LeaderAnswer) {
        if let Some(partition) = self.partitions.get_mut(&answer.partition()) {
            partition.leader_answer(answer, &mut self.context);
        }
    }

    /// Notifies every partition that follows this leader that its stream has ended or is new.
    pub(super) fn leader_connected(&mut self, leader: BrokerId) {
        for partition in self.partitions.values_mut() {
            if partition.replica.following().is_some_and(|(followed, _)| followed == leader) {
                partition.keeps_up_in = None;
            }
            partition.step(Event::LeaderConnected { leader }, &mut self.context);
        }
    }

    pub(super) fn step_one(&mut self, id: TopicPartition, event: Event) {
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.step(event, &mut self.context);
            partition.publish_followers();
        }
    }
}

impl Partition {
    pub(super) fn assign(
        &mut self,
        assignment: Assignment,
        settings: Settings,
        context: &mut ShardContext,
    ) {
        self.set_durability(settings.durability, context);
        let epoch = assignment.leader_epoch;
        let is_to_lead = assignment.leader == Some(self.replica.config().broker_id);
        if !is_to_lead {
            // Cleared before anything changes that only a leader may publish.
            self.view.set_leader_epoch(None);
        }
        self.is_in_isr = assignment.isr.contains(&self.replica.config().broker_id);
        self.keeps_up_in = self.keeps_up_in.filter(|known| *known == epoch);
        self.note_assignment(&assignment);
        // Before the step, which may truncate.
        self.publish_follower_epoch();
        if is_to_lead && self.replica.leader_epoch().is_none() {
            self.reach_floor(context);
        }
        if is_to_lead && !self.replica.has_ended() && self.replica.leader_epoch() != Some(epoch) {
            self.doubt_as_leader(epoch, settings.durability);
        } else if is_to_lead && self.view.unconfirmed.is_mirrored() {
            self.view.unconfirmed.set_end(0);
        }
        // If the other replicas only copy this one, its report has gone to `loss_reports`.
        if self.is_compared_by(&assignment)
            && let Err(error) = self.log.mark_complete()
        {
            drop(self.storage_failure("marking a log as complete", &error.into(), context));
        }
        // Only the assignment that makes it the leader can be a handover.
        self.kept_up_in = self.kept_up_in.filter(|_| !is_to_lead);
        let log = self.log_state();
        let role = |replica: &Replica| (replica.leader_epoch(), replica.following());
        let (before, led_before) = (role(&self.replica), self.replica.in_sync().is_some());
        let isr_size_before = std::mem::replace(&mut self.isr_size, assignment.isr.len());
        self.step(Event::Assigned { assignment, settings, log }, context);
        if role(&self.replica) != before
            && let Err(error) = self.log.forget_removals_ahead()
        {
            // Done before the assignment takes effect. What stays on disk is compared with the
            // log's end at the next start.
            drop(self.storage_failure("forgetting removals ahead of the log", &error, context));
        }
        let in_sync = self.replica.in_sync();
        if in_sync.is_some() {
            let metrics = context.metrics.cluster();
            if isr_size_before > 0 {
                // Also when the leader left it.
                metrics.isr_changed(isr_size_before, self.isr_size);
            }
            if !led_before {
                metrics.leader_changed();
            }
        }
        self.view.set_in_sync(in_sync);
        // A failed log can still be read until another replica leads.
        let can_only_be_read = is_to_lead && self.replica.has_ended();
        let leads_in = if can_only_be_read { Some(epoch) } else { self.replica.leader_epoch() };
        if let Some(epoch) = leads_in {
            self.view.begin_leading(epoch, context.now_ms);
        }
        self.view.set_leader_epoch(leads_in);
        if !is_to_lead {
            self.refuse_unverified(ErrorCode::NotLeader, context);
        }
        self.publish_followers();
        self.publish_refusal();
    }

    pub(super) fn publish_followers(&self) {
        self.view.set_followers(self.replica.followers_with_lag());
        self.publish_replicated_log_start();
    }

    fn log_state(&self) -> LogState {
        LogState {
            log_start_offset: self.log.log_start_offset(),
            log_end_offset: self.log.log_end_offset(),
            flushed_offset: self.log.flushed_offset(),
            last_epoch: self.log.epochs().latest(),
            damaged_from: self.first_to_repair(),
        }
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let end = self.log.end_offset_for_epoch(epoch)?;
        Some(EpochEnd { epoch: end.epoch, end_offset: end.end_offset })
    }

    fn leader_answer(&mut self, answer: LeaderAnswer, context: &mut ShardContext) {
        let leaders_start = answer.start();
        let LeaderAnswer { leader, push, batches, unconfirmed_end, deleted_markers, .. } = answer;
        let followed = self.replica.following().filter(|(followed, _)| *followed == leader);
        let Some((_, epoch)) = followed else { return };
        let answer = match push.refusal {
            _ if !is_possible(&push) => {
                tracing::warn!(topic = %self.view.topic, partition = self.view.id.partition, leader, ?push, "the leader speaks of offsets that no log has");
                Answer::Error { code: ErrorCode::InvalidRequest }
            }
            Some(ReplicaRefusal::Diverging { epoch, end_offset }) => Answer::Diverging {
                leader: EpochEnd { epoch, end_offset },
                own: self.epoch_end(epoch),
            },
            Some(ReplicaRefusal::OutOfRange { log_start_offset, log_end_offset }) => {
                Answer::OutOfRange { log_start_offset, log_end_offset }
            }
            Some(ReplicaRefusal::Error { code }) => {
                tracing::debug!(topic = %self.view.topic, partition = self.view.id.partition, leader, code = code.name(), "the leader has nothing for this replica");
                Answer::Error { code }
            }
            None if push.batch_bytes > 0 => Answer::Batches,
            None => Answer::Watermark,
        };
        let fetched = Fetched {
            leader_epoch: push.leader_epoch,
            round: push.round,
            high_watermark: push.high_watermark,
            log_start_offset: push.log_start_offset,
            removals_end: push.removals_end,
            answer,
        };
        let is_of_epoch = push.leader_epoch == epoch;
        let is_refusal = !matches!(answer, Answer::Batches | Answer::Watermark);
        if let Some(end) = unconfirmed_end.filter(|_| is_of_epoch) {
            self.view.unconfirmed.set_end(end);
        }
        if is_of_epoch && is_refusal {
            // Before the step, which may truncate.
            self.keeps_up_in = None;
            self.publish_follower_epoch();
        }
        match answer {
            Answer::OutOfRange { .. } => context.earlier_producers = Some(batches),
            _ => context.incoming = Some(batches),
        }
        context.leaders_start = leaders_start;
        self.step(Event::Fetched(fetched), context);
        (context.incoming, context.earlier_producers) = (None, None);
        context.leaders_start = Start::default();
        if is_of_epoch {
            self.learn_of_deletions(leaders_start, deleted_markers);
        }
        self.publish_refusal();
        if is_of_epoch && !is_refusal {
            // The high watermark waits for the ISR, so a log that ends below it has left the ISR.
            self.keeps_up_in = (push.high_watermark <= self.log.log_end_offset()).then_some(epoch);
            self.kept_up_in = self.keeps_up_in.or(self.kept_up_in);
            self.publish_follower_epoch();
        }
    }

    /// Appends the batches of the leader's answer, and returns the outcome.
    pub(super) fn append_incoming(
        &mut self,
        leader_epoch: LeaderEpoch,
        removals_end: Offset,
        context: &mut ShardContext,
    ) -> Event {
        match self.disk_state(context) {
            DiskState::Ok => {}
            DiskState::Full => return Event::EffectRefused,
            DiskState::Failed => return Event::StorageFailed,
        }
        let incoming = context.incoming.take().expect("batches are appended when they come");
        let batches = match incoming.and_then(|batches| check_epochs(batches, leader_epoch)) {
            Ok(batches) => batches,
            Err(problem) => {
                // Once may be the network, or a leader that was replaced. The metric is about what is stored.
                self.damaged_answers += 1;
                if self.damaged_answers > 1 {
                    context.metrics.disk().checksum_failed();
                }
                return self.refuse_batches(&problem);
            }
        };
        self.damaged_answers = 0;
        match cut_batch(&self.log, &batches) {
            Some(base_offset) => self.append_cut(base_offset, &batches, removals_end, context),
            None => self.append_followed(&batches, removals_end, context),
        }
    }

    /// A trim has left the log start inside the first batch, which is stored whole. The empty log
    /// goes back to that batch's first offset, and ends up with the start that it had.
    fn append_cut(
        &mut self,
        base_offset: Offset,
        batches: &[Batch],
        removals_end: Offset,
        context: &mut ShardContext,
    ) -> Event {
        let start = self.log.log_start_offset();
        let restarted = self.log.restart_at(base_offset);
        if let refused @ (Event::EffectRefused | Event::StorageFailed) =
            self.cut("starting over", restarted, context)
        {
            return refused;
        }
        let outcome = self.append_followed(batches, removals_end, context);
        if self.log.log_end_offset() > start {
            self.follow_log_start(start, context.leaders_start, context);
        } else {
            let restarted = self.log.restart_at(start);
            self.cut("starting over", restarted, context);
        }
        if self.log.is_fenced() || self.log.log_start_offset() != start {
            context.disk_watch.fail(&format!("cannot move the log start of {}", self.view.name()));
            return Event::StorageFailed;
        }
        self.view.set_high_watermark(start, self.producers.last_stable_offset(start));
        outcome
    }

    fn append_followed(
        &mut self,
        batches: &[Batch],
        removals_end: Offset,
        context: &mut ShardContext,
    ) -> Event {
        if let Err(error) = self.log.note_removals(removals_end) {
            let attempt = "taking note of what compaction has dropped";
            return self.cannot(attempt, &error, context).unwrap_or(Event::EffectRefused);
        }
        let policy = self.replicated_write_policy(context);
        match self.log.append_as_follower_with(policy, batches, context.wall_ms) {
            Ok(appended) => {
                self.producers_wrote(|producers| producers.followed(batches));
                self.grew(appended.bytes, context);
                Event::Appended {
                    end_offset: appended.next_offset,
                    last_epoch: appended.leader_epoch,
                }
            }
            Err(AppendError::Full(_)) => {
                context.disk_watch.fill();
                Event::EffectRefused
            }
            Err(error @ (AppendError::Fenced | AppendError::Disk(_))) => {
                context.disk_watch.fail(&format!("append to {}: {error}", self.view.topic));
                Event::StorageFailed
            }
            Err(error) => self.refuse_batches(&error.to_string()),
        }
    }

    /// A follower reports its position after an append, and again after the flush. With
    /// `durability=disk` only the second report can commit records. The first lets the leader send
    /// more during the flush, which is worth a frame only where much data arrives.
    pub(super) fn urgency_after_append(&self) -> Urgency {
        let is_flushed_next = self.replica.config().durability == StorageDurability::Disk;
        let is_small = self.log.uncovered_bytes() < SMALL_APPEND_BYTES;
        if is_flushed_next && is_small { Urgency::Deferred } else { Urgency::Now }
    }

    /// Appends nothing. The replica asks the leader again.
    fn refuse_batches(&self, problem: &str) -> Event {
        tracing::warn!(
            topic = %self.view.topic, partition = self.view.id.partition, problem,
            "what the leader sent is not appended"
        );
        Event::EffectRefused
    }

    /// Truncates the log at `offset`. Readers were stopped before.
    pub(super) fn truncate(&mut self, offset: Offset, context: &mut ShardContext) -> Event {
        let end = self.log.log_end_offset();
        // Otherwise only an epoch without records is removed.
        if offset < end {
            tracing::info!(
                topic = %self.view.topic, partition = self.view.id.partition, from = end, to = offset,
                "truncating: the leader's log differs"
            );
        }
        if self.log.damaged_from().is_some_and(|damaged| offset <= damaged) {
            self.view.candidacy.set_clean(false);
        }
        self.keep_producers_through_truncation(offset);
        let start = self.log.log_start_offset();
        let cut = if offset < self.exposed_end {
            // After an unclean election, or to repair corruption.
            self.log.truncate_committed(offset)
        } else {
            self.log.truncate(offset)
        };
        // A checkpoint may have stored another summary since, and the state is about to be rebuilt.
        if cut.is_ok() && self.log.log_start_offset() == start {
            self.keep_producers_below(start);
        }
        self.cut("truncation", cut, context)
    }

    /// Deletes all records and continues at `offset`, with the producers that the leader has sent.
    pub(super) fn restart_at(&mut self, offset: Offset, context: &mut ShardContext) -> Event {
        let sent = context.earlier_producers.take().unwrap_or(Ok(Vec::new()));
        let summary = match sent.and_then(|batches| summary_from_leader(&batches, offset)) {
            Ok(summary) => summary,
            Err(problem) => return self.refuse_batches(&problem),
        };
        let end = self.log.log_end_offset();
        // An empty replica of a restored or offloaded partition loses nothing.
        if end > 0 {
            tracing::warn!(
                topic = %self.view.topic, partition = self.view.id.partition, end, offset,
                "resetting the log: the leader no longer has the records that this replica needs next"
            );
        }
        self.view.candidacy.set_clean(false);
        let cut = match summary {
            Some(summary) => self.restart_after(summary),
            None => self.log.restart_at(offset),
        };
        self.cut("starting over", cut, context)
    }

    pub(super) fn cut(
        &mut self,
        attempt: &str,
        cut: Result<(), StorageError>,
        context: &mut ShardContext,
    ) -> Event {
        match cut {
            Ok(()) => {
                self.record_start(context.leaders_start.up_to(self.log.log_start_offset()));
                self.exposed_end = self.exposed_end.min(self.log.log_end_offset());
                if !self.reload_producers(attempt, context) {
                    return Event::StorageFailed;
                }
                self.flush_wanted = self.flush_wanted.min(self.log.log_end_offset());
                Event::Truncated { log: self.log_state() }
            }
            Err(error) => self.cannot(attempt, &error, context).unwrap_or_else(|| match error {
                // Nothing was removed, but the replica has to learn of the corruption.
                StorageError::Read(ReadError::Corrupt { .. }) => {
                    Event::Truncated { log: self.log_state() }
                }
                _ => Event::EffectRefused,
            }),
        }
    }

    /// Rebuilds the producers' state after the log has changed. `false`: the disk has failed.
    pub(super) fn reload_producers(&mut self, attempt: &str, context: &ShardContext) -> bool {
        let reloaded = self.producers.reload(&self.log);
        self.publish_producers(attempt, reloaded, context)
    }

    /// Shows readers a state that has been rebuilt. `false`: the disk has failed.
    pub(super) fn publish_producers(
        &mut self,
        attempt: &str,
        rebuilt: Result<(), DiskError>,
        context: &ShardContext,
    ) -> bool {
        if let Err(error) = rebuilt {
            let topic = &self.view.topic;
            context.disk_watch.fail(&format!("reading {topic} after {attempt}: {error}"));
            return false;
        }
        self.view.set_aborted(self.producers.aborted());
        self.view.set_gaps(self.producers.gaps());
        self.view.remote.set_unknown_producers_end(self.producers.unknown_end());
        // A transaction whose marker was cut off is open again.
        let high_watermark = self.view.high_watermark().min(self.log.log_end_offset());
        let last_stable = self.producers.last_stable_offset(high_watermark);
        self.view.set_artefacts_end(self.producers.artefacts_end());
        self.view.set_high_watermark(high_watermark, last_stable);
        true
    }

    /// Logs why an operation failed. Returns an event if the log has failed for good.
    pub(super) fn cannot(
        &self,
        attempt: &str,
        error: &StorageError,
        context: &ShardContext,
    ) -> Option<Event> {
        let id = self.view.id.partition;
        if matches!(error, StorageError::Disk(error) if error.is_full()) {
            context.disk_watch.fill();
            return None;
        }
        tracing::error!(topic = %self.view.topic, partition = id, %error, "{attempt} failed");
        self.log.is_fenced().then(|| {
            context.disk_watch.fail(&format!("{attempt} of {}: {error}", self.view.topic));
            Event::StorageFailed
        })
    }
}

/// Whether a log can have these offsets: batches store them as signed numbers.
fn is_possible(push: &ReplicaPush) -> bool {
    let refused = match push.refusal {
        Some(ReplicaRefusal::Diverging { end_offset, .. }) => end_offset,
        Some(ReplicaRefusal::OutOfRange { log_start_offset, log_end_offset }) => {
            log_start_offset.max(log_end_offset)
        }
        Some(ReplicaRefusal::Error { .. }) | None => 0,
    };
    let said = [push.high_watermark, push.log_start_offset, push.removals_end, refused];
    said.iter().all(|offset| *offset <= i64::MAX.cast_unsigned())
}

/// Checks that a leader in `leader_epoch` can have sent these batches.
fn check_epochs(batches: Vec<Batch>, leader_epoch: LeaderEpoch) -> Result<Vec<Batch>, String> {
    let newer = batches.iter().find(|batch| batch.header.leader_epoch > leader_epoch);
    match newer {
        Some(batch) => Err(format!(
            "the batch at {} is of leader epoch {}, after epoch {leader_epoch} of the leader",
            batch.header.base_offset, batch.header.leader_epoch
        )),
        None => Ok(batches),
    }
}
