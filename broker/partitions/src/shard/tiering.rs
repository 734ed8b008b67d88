//! What a shard does for the bucket: drops offloaded records, and appends restored ones.

use bytes::Bytes;
use tidemark_protocol::{
    Failure, LeaderEpoch, Offset, TopicPartition,
    batch::Batch,
    messages::{Acks, Durability},
};
use tidemark_replication::{Event, Produced};
use tidemark_storage::{DiskError, StorageError, Summary};
use tidemark_tiering::boundary::Start;
use tokio::sync::oneshot;

use super::{
    Shard, ShardContext,
    partition::Partition,
    produce::{Awaiting, ProduceOutcome},
};
use crate::{producers::summary_from_leader, view::unknown_partition};

/// Batches of a restored partition that continue its log. They have their offsets and their epoch.
#[derive(Debug)]
pub struct Import {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    pub batches: Vec<Batch>,
    /// When the request expires, in monotonic milliseconds.
    pub deadline_ms: u64,
    /// Answered when the batches are committed.
    pub reply: oneshot::Sender<ProduceOutcome>,
}

/// What the bucket has for a log that starts at `start`.
#[derive(Debug)]
pub struct OffloadedProducers {
    pub start: Offset,
    pub snapshot: Option<Batch>,
}

impl Shard {
    /// Raises the local start of a partition that is led here to its floor. Followers do the same.
    pub(super) fn offload(&mut self, id: TopicPartition) -> Result<(), Failure> {
        let partition = self.partitions.get_mut(&id).ok_or_else(|| unknown_partition(id))?;
        let floor = partition.view.remote.tiering().floor;
        let start = Start { local: floor, ..partition.view.start() };
        let bytes = partition.raise_local_start(start, &mut self.context)?;
        self.context.metrics.bucket().offloaded(bytes);
        Ok(())
    }

    /// See [`crate::producers::Producers::batch_below`]. `None` unless the partition is led here,
    /// and empty if they are not all known.
    pub(super) fn producers_below(&self, id: TopicPartition, start: Offset) -> Option<Bytes> {
        let partition =
            self.partitions.get(&id).filter(|it| it.replica.leader_epoch().is_some())?;
        Some(if partition.keeps_producers() {
            partition.producers.batch_below(start)
        } else {
            Bytes::new()
        })
    }

    /// Does nothing if the log has changed since the bucket was asked, which is then asked again.
    pub(super) fn adopt_producers(&mut self, id: TopicPartition, found: &OffloadedProducers) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        if !partition.view.lacks_producers()
            || partition.log.log_start_offset() != found.start
            || partition.replica.has_ended()
        {
            return;
        }
        let summary = summary_from_leader(found.snapshot.as_slice(), found.start);
        let summary = summary.unwrap_or_else(|problem| {
            let name = partition.view.name();
            tracing::error!(partition = %name, problem, "cannot use the producers in the bucket");
            None
        });
        let adopted = partition.producers.adopt(&partition.log, summary);
        if partition.publish_producers("loading its producers", adopted, &self.context) {
            partition.keep_producers_below(found.start);
        } else {
            partition.step(Event::StorageFailed, &mut self.context);
        }
    }

    /// Rolls the segments of at least `bytes` that are being written, so that they can be offloaded.
    pub(super) fn roll_large(&mut self, bytes: u64) {
        self.partitions.values_mut().for_each(|partition| partition.log.roll_if_larger(bytes));
    }

    pub(super) fn import(&mut self, import: Import) {
        let (id, context) = (import.partition, &mut self.context);
        let Some(partition) = self.partitions.get_mut(&id) else {
            return drop(import.reply.send(Err(unknown_partition(id))));
        };
        let base_offset = partition.log.log_end_offset();
        if let Err(failure) = partition.append_imported(&import, context) {
            return drop(import.reply.send(Err(failure)));
        }
        let token = context.next_token;
        context.next_token += 1;
        context.awaiting.insert(token, Awaiting::new(import.reply, context.now));
        let produced = Produced {
            token,
            acks: Acks::All,
            durability: Durability::Topic,
            deadline_ms: import.deadline_ms,
            base_offset,
            end_offset: partition.log.log_end_offset(),
        };
        partition.step(Event::Produced(produced), context);
    }
}

impl Partition {
    fn append_imported(
        &mut self,
        import: &Import,
        context: &mut ShardContext,
    ) -> Result<(), Failure> {
        self.may_write(self.disk_state(context), Acks::All, Some(import.leader_epoch), context)?;
        let appended = self.log.append_as_follower(&import.batches, context.wall_ms);
        let appended = appended.map_err(|error| self.not_appended(&error, context))?;
        self.producers_wrote(|producers| producers.replay(|it| it.followed(&import.batches)));
        self.grew(appended.bytes, context);
        Ok(())
    }

    /// Whether the producers below the log start are stored. A state that was built across damage may
    /// refuse a producer's next batch, which is worth the risk only if records may be offloaded.
    fn keeps_producers(&self) -> bool {
        (self.producers.gaps().is_empty() || self.view.remote.has_bucket())
            && !self.view.may_lack_producers()
    }

    /// Stores the producers below a log start.
    pub(super) fn keep_producers_below(&mut self, start: Offset) {
        // An error must not prevent the trim, which may be what frees a full disk.
        if self.keeps_producers()
            && let Err(error) = self.producers.store_below(&self.log, start)
        {
            self.warn_of_unstored_producers(&error);
        }
    }

    /// Stores the producers below the log start, so that a crash in a truncation cannot lose them.
    pub(super) fn keep_producers_through_truncation(&mut self, offset: Offset) {
        if self.keeps_producers()
            && let Err(error) = self.producers.store_before_truncation(&self.log, offset)
        {
            self.warn_of_unstored_producers(&error);
        }
    }

    /// Restarts the log at the end of a summary from the leader.
    pub(super) fn restart_after(&mut self, summary: Summary) -> Result<(), StorageError> {
        match self.log.restart_after(summary.clone()) {
            // The old segments may have to make room for it first.
            Err(StorageError::Disk(error)) if error.is_full() && !self.log.is_fenced() => {
                self.log.restart_at(summary.end_offset)?;
                if let Err(error) = self.log.summary_job(summary).run() {
                    self.warn_of_unstored_producers(&error);
                }
                Ok(())
            }
            restarted => restarted,
        }
    }

    fn warn_of_unstored_producers(&self, error: &DiskError) {
        tracing::warn!(partition = %self.view.name(), %error, "cannot store a producer state snapshot");
    }

    /// Makes a log that is about to lead continue at the floor, if it lacks the record before it. That
    /// is so for a restored partition, and may be after a lost disk or an unclean election.
    pub(super) fn reach_floor(&mut self, context: &mut ShardContext) {
        let tiering = self.view.remote.tiering();
        let has_diverged = self.log.log_start_offset() < tiering.floor
            && self.replica.high_watermark() < tiering.floor
            && self.log.epochs().latest().is_some_and(|latest| latest < tiering.floor_epoch);
        if (self.log.log_end_offset() >= tiering.floor && !has_diverged) || self.replica.has_ended()
        {
            return;
        }
        let restarted = self.log.restart_at(tiering.floor);
        if !matches!(self.cut("starting at the floor", restarted, context), Event::Truncated { .. })
        {
            self.failed(
                &format!("starting {} after its offloaded records", self.view.name()),
                context,
            );
        }
        self.record_start(self.view.start());
    }
}
