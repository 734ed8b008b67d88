//! The shard's part in the repair of a corrupt log: it begins and installs the jobs that
//! `tidemark_node::repair` runs, and tells the replica the outcome.

use std::ops::Range;

use tidemark_protocol::{Failure, LeaderEpoch, Offset, TopicPartition};
use tidemark_replication::{Event, Fallback};
use tidemark_runtime::disk::{RepairJob, RepairOutcome};
use tidemark_storage::CompactionState;
use tidemark_tiering::boundary::Start;
use tokio::sync::oneshot;

use super::{Command, Shard, ShardContext, Urgency, effects, partition::Partition};
use crate::{
    flusher::FlushKind, producers::KnownTransactions, remote::Leadership, view::PartitionView,
};

/// A step of a repair.
#[derive(Debug)]
pub enum RepairCommand {
    Inspect(oneshot::Sender<RepairState>),
    /// Say whether the log has records from this offset on that are known to be committed.
    IsProtected(Offset, oneshot::Sender<bool>),
    Transactions(Range<Offset>, oneshot::Sender<KnownTransactions>),
    /// Return a job for the segment or gap with this offset. `None`: a flush has to complete first.
    Begin(Offset, oneshot::Sender<Result<Option<RepairJob>, Failure>>),
    /// Compact the log below this offset soon, for the repair of another replica.
    RequestCompaction(Offset, oneshot::Sender<Result<(), Failure>>),
    /// Install a new segment. `false`: the log has changed since the job began.
    Install(RepairOutcome, oneshot::Sender<Result<bool, Failure>>),
    /// Raise the leader's log start to that of another replica.
    AdoptLogStart(Start, oneshot::Sender<Result<(), Failure>>),
    /// Nothing more can be repaired for now, so serve what has been.
    Pause(oneshot::Sender<()>),
    /// Tell the replica that nothing is left to repair, or what to do about the rest.
    Conclude(Option<(LeaderEpoch, Fallback)>, oneshot::Sender<()>),
}

/// What a repair needs to know of a replica.
#[derive(Clone, Copy, Debug)]
pub struct RepairState {
    pub compaction: CompactionState,
    /// See [`tidemark_replication::Replica::awaits_repair`].
    pub awaits_repair: bool,
    /// See [`tidemark_replication::Replica::is_diverging`].
    pub is_diverging: bool,
}

impl RepairCommand {
    /// Sends a command to the partition's shard, and waits for the reply.
    pub async fn ask<T>(
        view: &PartitionView,
        command: impl FnOnce(oneshot::Sender<T>) -> Self,
    ) -> Result<T, Failure> {
        let partition = view.id;
        view.shard.ask(|reply| Command::Repair { partition, command: command(reply).into() }).await
    }
}

impl Shard {
    pub(super) fn repair(&mut self, id: TopicPartition, command: RepairCommand) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let context = &mut self.context;
        // The caller may have given up.
        match command {
            RepairCommand::Inspect(reply) => {
                let compaction = partition.log.compaction_state();
                let awaits_repair = partition.replica.awaits_repair();
                let is_diverging = partition.replica.is_diverging();
                reply.send(RepairState { compaction, awaits_repair, is_diverging }).ok();
            }
            RepairCommand::IsProtected(offset, reply) => {
                reply.send(partition.replica.is_protected(offset)).ok();
            }
            RepairCommand::Transactions(offsets, reply) => {
                drop(reply.send(partition.producers.known_transactions(&offsets)));
            }
            RepairCommand::Begin(offset, reply) => {
                drop(reply.send(partition.begin_repair(offset, context)));
            }
            RepairCommand::RequestCompaction(end, reply) => {
                drop(reply.send(partition.request_compaction(end, context)));
            }
            RepairCommand::Install(done, reply) => {
                drop(reply.send(partition.install_repair(&done, context)));
            }
            RepairCommand::AdoptLogStart(start, reply) => {
                let start = start.up_to(partition.replica.high_watermark());
                drop(reply.send(partition.raise_local_start(start, context).map(drop)));
            }
            RepairCommand::Pause(reply) => {
                if partition.producers.lacks_repaired(&partition.log) {
                    partition.rebuild_producers(context);
                }
                reply.send(()).ok();
            }
            RepairCommand::Conclude(fallback, reply) => {
                partition.repair_tried(fallback, context);
                reply.send(()).ok();
            }
        }
    }
}

impl Partition {
    /// The first offset that is corrupt or missing on disk.
    pub(super) fn first_to_repair(&self) -> Option<Offset> {
        self.view.reader.ranges_to_repair().first().map(|range| range.start)
    }

    fn begin_repair(
        &mut self,
        offset: Offset,
        context: &mut ShardContext,
    ) -> Result<Option<RepairJob>, Failure> {
        let job = self.log.repair_job(offset, context.wall_ms);
        let job = job.map_err(|error| self.storage_failure("the repair", &error, context))?;
        if job.is_none() {
            self.begin_sync(FlushKind::Urgent, context);
        }
        Ok(job)
    }

    fn request_compaction(
        &mut self,
        end: Offset,
        context: &mut ShardContext,
    ) -> Result<(), Failure> {
        let requested = self.log.request_compaction(end, context.wall_ms);
        if requested.map_err(|error| self.storage_failure("a new segment", &error, context))? {
            self.begin_sync(FlushKind::Urgent, context);
        }
        Ok(())
    }

    fn install_repair(
        &mut self,
        done: &RepairOutcome,
        context: &mut ShardContext,
    ) -> Result<bool, Failure> {
        // An upload that reads the log meanwhile must notice, as it does for a compaction.
        self.view.remote.lead(None, Leadership::abandon_pending_cut);
        self.expect_artefacts();
        self.view.remote.count_compaction();
        let installed = self.log.install_repair(done);
        self.view.remote.count_compaction();
        if !installed.map_err(|error| self.storage_failure("the repair", &error, context))? {
            return Ok(false);
        }
        context.metrics.disk().segment_repaired();
        self.repair_tried(None, context);
        self.view.count_repair();
        Ok(true)
    }

    /// Rebuilds a producer state that lacks batches which have been repaired or deleted since.
    pub(super) fn complete_producers(&mut self, context: &mut ShardContext) {
        if self.producers.needs_reload(&self.log) {
            self.rebuild_producers(context);
        }
    }

    fn rebuild_producers(&mut self, context: &mut ShardContext) {
        if !self.replica.has_ended() && !self.reload_producers("the end of a corruption", context) {
            self.step(Event::StorageFailed, context);
        }
    }

    /// Tells the replica what is still damaged.
    pub(super) fn repair_tried(
        &mut self,
        fallback: Option<(LeaderEpoch, Fallback)>,
        context: &mut ShardContext,
    ) {
        self.complete_producers(context);
        let damaged_from = self.first_to_repair();
        self.replica.repair_tried(context.now_ms, damaged_from, fallback, &mut context.effects);
        if let Some(outcome) = effects::run(self, Urgency::Now, context) {
            self.step(outcome, context);
        }
    }
}
