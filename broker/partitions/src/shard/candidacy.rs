//! What a shard does for elections: describes its logs, and publishes what its replicas know.

use tidemark_protocol::{LeaderEpoch, TopicPartition, messages::ReplicaLog};
use tidemark_replication::Assignment;
use tidemark_tiering::boundary::Start;

use super::{Shard, partition::Partition};
use crate::problems::ProblemKind;

impl Shard {
    /// The logs without their broker epoch. `None`: the partition is not here, or has no role yet.
    pub(super) fn describe_logs(&self, ids: &[TopicPartition]) -> Vec<Option<ReplicaLog>> {
        ids.iter().map(|id| self.partitions.get(id)?.describe()).collect()
    }

    /// Applies another replica's deletion, while the partition has no leader in `epoch`.
    pub(super) fn raise_log_start(&mut self, id: TopicPartition, epoch: LeaderEpoch, start: Start) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let replica = &partition.replica;
        let is_idle = replica.leader_epoch().is_none() && replica.following().is_none();
        if partition.assigned_epoch != Some(epoch) || !is_idle || replica.has_ended() {
            return;
        }
        tracing::info!(
            topic = %partition.view.topic, partition = id.partition, start = start.local,
            "applying a deletion that another replica has applied"
        );
        if let Some(event) = partition.follow_log_start(start.local, start, &mut self.context) {
            partition.step(event, &mut self.context);
        }
    }
}

impl Partition {
    fn describe(&self) -> Option<ReplicaLog> {
        let mut log = ReplicaLog::default();
        log.leader_epoch = self.assigned_epoch?;
        log.log_start_offset = self.log.durable_log_start_offset();
        log.deleted_below = self.boundary().explain(log.log_start_offset).deleted_below;
        log.log_end_offset = self.log.log_end_offset();
        log.last_epoch = self.log.epochs().latest();
        log.committed_offset = self.replica.committed().map_or(0, |committed| committed.offset);
        let (quarantined, end) = (self.view.reader.quarantined(), log.log_end_offset);
        let first = quarantined.iter().map(|range| range.start).min();
        log.corrupt = if self.view.reader.is_incomplete() {
            Some((first.unwrap_or(end), end))
        } else {
            first.zip(quarantined.iter().map(|range| range.end).max())
        };
        let unconfirmed_end = self.view.unconfirmed.end();
        log.is_unconfirmed = unconfirmed_end > 0;
        log.has_unconfirmed_transactions = self.may_be_open_below(unconfirmed_end);
        log.is_clean = self.view.candidacy.is_clean();
        log.refuses_truncation = self.replica.refused_truncation().is_some();
        Some(log)
    }

    /// Prepares the replica for an assignment.
    pub(super) fn note_assignment(&mut self, assignment: &Assignment) {
        self.assigned_epoch = Some(assignment.leader_epoch);
        if assignment.isr.contains(&self.replica.config().broker_id) {
            self.view.candidacy.set_clean(true);
        }
        if let Some(loss_epoch) = self.view.candidacy.loss_epoch() {
            self.replica.accept_loss(loss_epoch);
        }
    }

    /// Whether the log is in the ISR because the leader or the controller has compared it with another. The
    /// assignment that ends a move may have no other replica left.
    pub(super) fn is_compared_by(&self, assignment: &Assignment) -> bool {
        self.is_in_isr && (assignment.replicas.len() > 1 || self.kept_up_in.is_some())
    }

    /// Raises or clears the alarm of a follower that has committed records which its leader lacks.
    pub(super) fn publish_refusal(&self) {
        let refused = self.replica.refused_truncation();
        if refused == self.view.candidacy.refused_truncation() {
            return;
        }
        self.view.candidacy.set_refused_truncation(refused);
        let Some(offset) = refused else {
            return self.view.problems.clear(ProblemKind::LeaderLacksCommitted);
        };
        let name = self.view.name();
        let message = format!(
            "the leader lacks committed records from offset {offset} on, so this replica keeps them \
             and does not replicate; `tidemark partition elect {name} --unclean --dry-run` compares \
             the logs"
        );
        tracing::error!(topic = %self.view.topic, partition = self.view.id.partition, "{message}");
        self.view.problems.raise(ProblemKind::LeaderLacksCommitted, message);
    }

    /// Wakes the requests that wait for a deletion to be replicated.
    pub(super) fn publish_replicated_log_start(&self) {
        let start = self.replica.replicated_log_start().unwrap_or(0);
        if start != self.view.candidacy.replicated_log_start() {
            self.view.candidacy.set_replicated_log_start(start);
            self.view.wake_readers();
        }
    }
}
