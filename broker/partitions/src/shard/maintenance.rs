//! Periodic maintenance of logs: rolling by age, retention, and the start and end of a compaction.

use tidemark_protocol::{Offset, TopicPartition};
use tidemark_replication::Event;
use tidemark_runtime::{
    disk::{CompactionJob, CompactionOutcome, Log, watch::DiskState},
    metrics::disk::Deletion,
};
use tidemark_storage::{AbortedRange, CompactionBounds, LogConfig, RetentionStats};
use tidemark_tiering::{boundary::Start, deletions};

use super::{Shard, ShardContext, partition::Partition};
use crate::{flusher::FlushKind, producers::Producers};

/// A partition to maintain.
#[derive(Clone, Copy, Debug)]
pub struct Maintained {
    pub id: TopicPartition,
    /// The latest time from which retention may count the ages of records. `None`: it deletes none.
    pub retention_time_ms: Option<u64>,
}

impl Shard {
    pub(super) fn maintain(&mut self, partitions: &[Maintained]) {
        if self.context.disk_watch.state() == DiskState::Failed {
            return;
        }
        for Maintained { id, retention_time_ms } in partitions {
            if let Some(partition) = self.partitions.get_mut(id) {
                partition.maintain(*retention_time_ms, &mut self.context);
            }
        }
    }
}

impl Shard {
    pub(super) fn begin_compaction(&mut self, id: TopicPartition) -> Option<CompactionJob> {
        let partition = self.partitions.get_mut(&id)?;
        // The pass may remove markers below an end that a checkpoint has brought.
        partition.forget_aborted(Producers::compacted);
        let known_end = partition.producers.gaps().first().map_or(Offset::MAX, |gap| gap.start);
        let cut_end = partition.view.remote.lead(None, |it| it.compaction_end(self.context.now));
        let known_end = known_end.min(cut_end.flatten().unwrap_or(Offset::MAX));
        let bounds = CompactionBounds {
            decided: partition.view.last_stable_offset().min(known_end),
            removals_max: partition.replica.removals_max(),
        };
        let job = partition.log.compaction_job(bounds, self.context.wall_ms)?;
        let aborted = partition.producers.aborted().iter().map(|one| AbortedRange {
            producer_id: one.producer_id,
            offsets: one.first_offset..one.last_offset + 1,
        });
        Some(job.without(aborted.collect()).keeping_producers(partition.producers.ids()))
    }

    pub(super) fn install_compaction(&mut self, id: TopicPartition, done: CompactionOutcome) {
        // If the partition is gone, it was deleted meanwhile.
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.install_compaction(done, &mut self.context);
        }
    }
}

impl Partition {
    /// Precedes a rewrite of segments, which may leave empty batches.
    pub(super) fn expect_artefacts(&mut self) {
        self.producers.expect_artefacts();
        self.view.set_artefacts_end(self.producers.artefacts_end());
    }

    fn install_compaction(&mut self, done: CompactionOutcome, context: &mut ShardContext) {
        let size_before = self.log.size_bytes();
        self.expect_artefacts();
        self.view.remote.count_compaction();
        let installed = self.log.install_compaction(done);
        self.view.remote.count_compaction();
        match installed {
            Ok(compacted) if compacted.segments > 0 => {
                tracing::info!(
                    topic = %self.view.topic, partition = self.view.id.partition,
                    segments = compacted.segments, bytes = compacted.bytes, "compacted"
                );
                context.metrics.disk().compacted(size_before, self.log.size_bytes());
            }
            Ok(_nothing) => {}
            Err(error) => drop(self.storage_failure("compaction", &error, context)),
        }
        self.forget_aborted(Producers::compacted);
        context.flusher.want_checkpoint();
    }

    /// Tells readers if `forget` removes aborted transactions.
    fn forget_aborted(&mut self, forget: impl FnOnce(&mut Producers, &Log)) {
        let before = self.producers.aborted().len();
        forget(&mut self.producers, &self.log);
        if self.producers.aborted().len() != before {
            self.view.set_aborted(self.producers.aborted());
        }
    }

    fn maintain(&mut self, retention_time_ms: Option<u64>, context: &mut ShardContext) {
        self.log.roll_if_due(context.wall_ms);
        match self.log.free_for_compaction(context.wall_ms) {
            Ok(true) => self.begin_sync(FlushKind::Background, context),
            Ok(false) => {}
            Err(error) => drop(self.storage_failure("beginning a segment", &error, context)),
        }
        // A trim that the disk has failed to record is in effect without an event.
        self.complete_producers(context);
        // This repeats a record that the disk has refused.
        self.record_start(Start::default());
        let (now_ms, wall_ms) = (context.now_ms, context.wall_ms);
        let committed = self.replica.high_watermark();
        self.forget_aborted(|producers, log| producers.maintain(now_ms, wall_ms, log, committed));
        if self.replica.leader_epoch().is_none() {
            // A follower deletes only what its leader has deleted, which the disk may have failed to record.
            let start = self.log.log_start_offset();
            if self.log.durable_log_start_offset() < start
                && let Err(error) = self.log.trim(start)
            {
                drop(self.storage_failure("deleting records", &error, context));
            }
            return;
        }
        let Some(time_ms) = retention_time_ms.map(|ms| ms.min(context.wall_ms)) else { return };
        // Only below the last stable offset: consumers of committed transactions have not read the
        // rest (S24).
        let config = self.log.config().clone();
        if self.view.remote_end().is_some() {
            // A deletion here deletes all older records too, and those in the bucket may be dated later.
            self.log.set_config(LogConfig { retention_ms: None, ..config.clone() });
        }
        let start_before = self.log.log_start_offset();
        let last_stable = self.view.last_stable_offset();
        let start = self.log.retained_start(last_stable, time_ms);
        if start > start_before {
            self.record_start(Start::deleted(start));
            self.keep_producers_below(start);
        }
        let retained = self.log.apply_retention(last_stable, time_ms);
        self.log.set_config(config);
        let start = self.log.log_start_offset();
        // Otherwise it has at most completed an earlier rise that the disk had failed to record.
        let has_deleted = start > start_before;
        if has_deleted {
            let at_ms = context.clock.event_ms();
            self.view.remote.note_deletion(deletions::Deletion { start, at_ms, is_trim: false });
        }
        match retained {
            // The replica has not heard of a rise that ended in an error.
            Ok(freed) if freed.segments > 0 || start > self.replica.log_start_offset() => {
                self.count_freed(freed, context);
                self.view.wake_readers();
                self.step(Event::LogStartMoved { offset: start }, context);
            }
            Ok(_nothing) => {}
            Err(error) => drop(self.storage_failure("retention", &error, context)),
        }
    }

    fn count_freed(&self, freed: RetentionStats, context: &ShardContext) {
        let RetentionStats { segments, bytes, oversize_bytes, log_start } = freed;
        if self.view.start() != Start::deleted(log_start) {
            context.metrics.bucket().offloaded(bytes);
        } else if segments > 0 {
            tracing::info!(
                topic = %self.view.topic, partition = self.view.id.partition, segments, bytes, log_start,
                "retention deleted segments"
            );
            context.metrics.disk().deleted(Deletion::Size, oversize_bytes);
            context.metrics.disk().deleted(Deletion::Time, bytes - oversize_bytes);
        }
    }
}
