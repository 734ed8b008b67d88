//! Runs the repair of one segment: copies its intact batches, and fetches the others.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use tidemark_partitions::{
    producers::KnownTransactions, shard::RepairCommand, view::PartitionView,
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, Offset,
    messages::{ReadReplicaRequest, ReadReplicaResponse},
};
use tidemark_runtime::{
    disk::{RepairJob, watch::DiskState},
    sandbox::Report,
};
use tidemark_storage::{CompactionState, ReadError, RepairError, RepairStep, StorageError};
use tidemark_tiering::boundary::Start;
use tokio::time::sleep;

use super::{
    OtherReplicas,
    aborted::{Source, without_forgotten},
    backup::Backup,
    pace,
};
use crate::Node;

/// How often, and how many times, a job is requested while the log is being flushed for it.
const FLUSH_PAUSE: Duration = Duration::from_millis(10);
const FLUSH_PAUSES_MAX: usize = 100;

/// Why a segment was not repaired.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// No other replica has supplied these offsets, each for its reason.
    NoCopy { offsets: Range<Offset>, reasons: Vec<String> },
    /// This broker has an intact copy, and has been asked to compact it as far as this replica has.
    AwaitsCompaction(BrokerId),
    /// This broker has an intact copy, but cannot tell yet whether its transaction was aborted.
    AwaitsOutcome(BrokerId),
    /// The leader has deleted the offsets. The follower does too when it fetches.
    Superseded,
    /// The leader has other records at the offsets, or none.
    Diverged,
    /// This broker cannot write the new segment.
    Local(Failure),
    /// The log has changed, or is being flushed.
    Transient,
}

impl From<Failure> for Obstacle {
    fn from(failure: Failure) -> Self {
        if failure.code == ErrorCode::OffsetOutOfRange {
            Self::Transient
        } else {
            Self::Local(failure)
        }
    }
}

/// Why a job has stopped early.
enum Stop {
    Obstacle(Obstacle),
    /// See [`RepairError::CompactedFurther`].
    CompactedFurther,
    /// The leader has other records from the job's position on.
    Diverged,
    /// This replica leads, and another one has a higher log start.
    Deleted(Start),
}

impl<T: Into<Obstacle>> From<T> for Stop {
    fn from(obstacle: T) -> Self {
        Self::Obstacle(obstacle.into())
    }
}

/// One attempt to repair a segment.
pub(super) struct SegmentRepair<'a, 'n> {
    node: &'n Node,
    view: &'a Arc<PartitionView>,
    others: &'a mut OtherReplicas<'n>,
    /// The leader, unless it is this replica.
    leader: Option<(BrokerId, LeaderEpoch)>,
    /// The other replicas in the order in which they are asked, and whether each is electable.
    sources: Vec<(BrokerId, bool)>,
    tried_end: Offset,
    /// See [`RepairJob::damaged_end`].
    damaged_end: Offset,
}

impl<'a, 'n> SegmentRepair<'a, 'n> {
    /// `None` if the metadata does not have the partition.
    pub(super) fn new(
        node: &'n Node,
        view: &'a Arc<PartitionView>,
        others: &'a mut OtherReplicas<'n>,
    ) -> Option<Self> {
        let image = node.image();
        let state = image.partition(view.id)?;
        let leader = state.leader.filter(|leader| *leader != node.id);
        let mut ids: Vec<_> = state.replicas.iter().copied().filter(|id| *id != node.id).collect();
        ids.sort_by_key(|id| {
            (leader != Some(*id), !state.isr.contains(id), !state.elr.contains(id))
        });
        let is_electable = |id| state.isr.contains(&id) || state.elr.contains(&id);
        let sources = ids.into_iter().map(|id| (id, is_electable(id))).collect();
        let leader = leader.map(|leader| (leader, state.leader_epoch));
        Some(Self { node, view, others, leader, sources, tried_end: 0, damaged_end: 0 })
    }

    /// The end of the segment that was tried, or 0.
    pub(super) fn tried_end(&self) -> Offset {
        self.tried_end
    }

    /// Repairs the segment with the first offset of a corrupt range.
    pub(super) async fn run(&mut self, range: Range<Offset>) -> Result<(), Obstacle> {
        let mut outcome = self.rewrite(range.start, None).await.map(drop);
        if let Err(Stop::CompactedFurther) = outcome {
            outcome = self.replace_below(range.end.max(self.damaged_end)).await;
        }
        let view = Arc::clone(self.view);
        self.node.cold_reads.run(move || view.reader.discard_repair()).await?;
        match outcome {
            Ok(()) => Ok(()),
            Err(Stop::Obstacle(obstacle)) => Err(obstacle),
            Err(Stop::Diverged) => Err(Obstacle::Diverged),
            Err(Stop::CompactedFurther) => {
                let reason = "the other replicas have compacted the log differently".to_owned();
                Err(Obstacle::NoCopy { offsets: range, reasons: vec![reason] })
            }
            Err(Stop::Deleted(start)) => {
                RepairCommand::ask(self.view, |it| RepairCommand::AdoptLogStart(start, it))
                    .await??;
                let is_deleted = self.view.reader.log_start_offset() > range.start;
                if is_deleted { Ok(()) } else { Err(Obstacle::Transient) }
            }
        }
    }

    /// Takes all records below `end` from other replicas, oldest first.
    async fn replace_below(&mut self, end: Offset) -> Result<(), Stop> {
        let (mut offset, mut cleaned_end) = (0, Offset::MAX);
        loop {
            offset = offset.max(self.view.reader.log_start_offset());
            if offset >= end {
                return Ok(());
            }
            (offset, cleaned_end) = self.rewrite(offset, Some((end, cleaned_end))).await?;
        }
    }

    /// Replaces the segment with `offset`. Returns its end and [`RepairJob::cleaned_end`].
    async fn rewrite(
        &mut self,
        offset: Offset,
        replacing: Option<(Offset, Offset)>,
    ) -> Result<(Offset, Offset), Stop> {
        let mut job = self.begin(offset).await?;
        if let Some((end, cleaned_end)) = replacing {
            job = job.replacing_below(end, cleaned_end);
        } else {
            (self.tried_end, self.damaged_end) = (job.remaining().end, job.damaged_end());
            self.probe(&job).await?;
        }
        loop {
            let step;
            (job, step) = self.blocking(job, RepairJob::step).await?;
            let wanted = match step.map_err(|error| self.stop_for(error))? {
                RepairStep::Needs(wanted) => wanted,
                RepairStep::Copied(bytes) => {
                    pace(bytes).await;
                    continue;
                }
                RepairStep::Complete => break,
            };
            let fetched;
            (job, fetched) = self.fetch(job, wanted).await?;
            match fetched {
                Ok(()) => {}
                Err(stop) if self.may_end_early(&job, &stop).await => break,
                Err(stop) => return Err(stop),
            }
        }
        let (end, cleaned_end) = (job.remaining().start, job.cleaned_end());
        let done = self.node.cold_reads.run(move || job.finish()).await?;
        let done = done.map_err(|error| self.stop_for(error))?;
        if !RepairCommand::ask(self.view, |reply| RepairCommand::Install(done, reply)).await?? {
            return Err(Obstacle::Transient.into());
        }
        tracing::warn!(partition = %self.view.name(), offset, end, "repaired a segment");
        self.node.tasks.report(Report::Happened("a segment was repaired"));
        Ok((end, cleaned_end))
    }

    async fn begin(&self, offset: Offset) -> Result<RepairJob, Obstacle> {
        if self.node.disk_watch.state() != DiskState::Ok {
            return Err(Failure::new(ErrorCode::DiskFull, "no space for a new segment").into());
        }
        for _ in 0..FLUSH_PAUSES_MAX {
            let begin = |reply| RepairCommand::Begin(offset, reply);
            if let Some(job) = RepairCommand::ask(self.view, begin).await?? {
                return Ok(job);
            }
            sleep(FLUSH_PAUSE).await;
        }
        Err(Obstacle::Transient)
    }

    /// Fails before a segment is copied if no replica has the start of one of its corrupt ranges.
    async fn probe(&mut self, job: &RepairJob) -> Result<(), Stop> {
        let (remaining, quarantined) = (job.remaining(), self.view.reader.quarantined());
        'ranges: for range in quarantined.iter() {
            let wanted = range.start.max(remaining.start)..range.end.min(remaining.end);
            if wanted.is_empty() || job.is_in_gap() {
                continue;
            }
            let mut reasons = Vec::new();
            for (broker, is_electable) in self.sources.clone() {
                match self.read(broker, is_electable, wanted.start..wanted.start + 1).await {
                    Ok(Ok(_)) => continue 'ranges,
                    Ok(Err(reason)) => reasons.push(reason),
                    // The ranges before it may hide where the log diverges.
                    Err(Stop::Diverged) if self.view.reader.damaged_from() < Some(wanted.start) => {
                        return Ok(());
                    }
                    Err(stop) => return Err(stop),
                }
            }
            if let Some(backup) = Backup::of(self.node, self.view) {
                let Err(why) = backup.find(wanted.start).await else { continue };
                reasons.push(format!("the backup: {why}"));
            }
            return Err(Obstacle::NoCopy { offsets: wanted, reasons }.into());
        }
        Ok(())
    }

    /// Adds the first batches of `wanted` from the first replica that has usable ones.
    async fn fetch(
        &mut self,
        mut job: RepairJob,
        wanted: Range<Offset>,
    ) -> Result<(RepairJob, Result<(), Stop>), Failure> {
        let (mut reasons, mut is_compacted_further, mut compacting) = (Vec::new(), false, None);
        let mut undecided = None;
        for (broker, is_electable) in self.sources.clone() {
            let (response, bytes) = match self.read(broker, is_electable, wanted.clone()).await {
                Ok(Ok(read)) => read,
                Ok(Err(reason)) => {
                    reasons.push(reason);
                    continue;
                }
                Err(stop) => return Ok((job, Err(stop))),
            };
            let _memory = self.node.memory.replication.charge(bytes.len());
            pace(bytes.len()).await;
            let known = self.known_transactions(&wanted).await?;
            let source = Source { response: &response, is_electable };
            let Some(bytes) = without_forgotten(&bytes, source, &known, self.node.clock.wall_ms())
            else {
                undecided = Some(Obstacle::AwaitsOutcome(broker));
                continue;
            };
            let theirs = CompactionState::new(response.cleaned_end, response.removals_end);
            let until = wanted.end;
            let added;
            (job, added) = self.blocking(job, move |job| job.add(bytes, until, theirs)).await?;
            match added {
                Ok(()) => return Ok((job, Ok(()))),
                Err(RepairError::Diverged { .. }) if self.is_leader(broker, &response) => {
                    return Ok((job, Err(Stop::Diverged)));
                }
                Err(RepairError::CompactedFurther) => is_compacted_further = true,
                Err(RepairError::CompactedLess)
                    if self
                        .request_compaction(broker, &response, job.cleaned_end_needed())
                        .await =>
                {
                    compacting = Some(Obstacle::AwaitsCompaction(broker));
                }
                Err(error @ RepairError::Storage(_)) => {
                    return Ok((job, Err(self.stop_for(error))));
                }
                Err(error) => reasons.push(format!("broker {broker}: {error}")),
            }
        }
        // What a replica has is newer, and is taken as a whole if that is needed.
        if compacting.is_none() && !is_compacted_further {
            let added;
            (job, added) = self.fetch_from_backup(job, wanted.clone()).await?;
            match added {
                Some(Ok(())) => return Ok((job, Ok(()))),
                Some(Err(why)) => reasons.push(format!("the backup: {why}")),
                None => {}
            }
        }
        let obstacle =
            compacting.or(undecided).unwrap_or(Obstacle::NoCopy { offsets: wanted, reasons });
        Ok((job, Err(if is_compacted_further { Stop::CompactedFurther } else { obstacle.into() })))
    }

    /// `None`: there is no backup to ask. The inner error says why it has added nothing.
    async fn fetch_from_backup(
        &self,
        job: RepairJob,
        wanted: Range<Offset>,
    ) -> Result<(RepairJob, Option<Result<(), String>>), Failure> {
        let Some(backup) = Backup::of(self.node, self.view) else { return Ok((job, None)) };
        let until = wanted.end;
        let known = self.known_transactions(&wanted).await?;
        let (bytes, theirs) = match backup.read(wanted, job.cleaned_end_needed(), &known).await {
            Ok(read) => read,
            Err(why) => return Ok((job, Some(Err(why)))),
        };
        pace(bytes.len()).await;
        let (job, added) = self.blocking(job, move |job| job.add(bytes, until, theirs)).await?;
        Ok((job, Some(added.map_err(|error| error.to_string()))))
    }

    async fn known_transactions(
        &self,
        offsets: &Range<Offset>,
    ) -> Result<KnownTransactions, Failure> {
        RepairCommand::ask(self.view, |reply| RepairCommand::Transactions(offsets.clone(), reply))
            .await
    }

    /// Asks a replica to compact its log below `end`. Returns whether it can.
    async fn request_compaction(
        &mut self,
        broker: BrokerId,
        state: &ReadReplicaResponse,
        end: Offset,
    ) -> bool {
        let image = self.node.image();
        let topic = image.topic_by_id(self.view.id.topic_id);
        let mut request = ReadReplicaRequest::new(self.view.id, Offset::MAX..Offset::MAX, true);
        request.compact_below = end;
        // Compaction stops at the first corrupt offset.
        topic.is_some_and(|topic| topic.config.cleanup_policy.compact)
            && state.cleaned_end < end
            && state.damaged_from.is_none_or(|offset| offset >= end)
            && self.others.read(broker, request).await.is_ok()
    }

    /// Reads from one replica. The inner error says why it has nothing.
    async fn read(
        &mut self,
        broker: BrokerId,
        is_electable: bool,
        wanted: Range<Offset>,
    ) -> Result<Result<(ReadReplicaResponse, Bytes), String>, Stop> {
        let offset = wanted.start;
        let request = ReadReplicaRequest::new(self.view.id, wanted, false);
        let (response, bytes) = match self.others.read(broker, request).await {
            Ok(read) => read,
            Err(failure) => return Ok(Err(format!("broker {broker} cannot be asked: {failure}"))),
        };
        let lack = if offset < response.log_start_offset {
            // A stale replica may still have the records, and must not bring them back.
            if is_electable && self.view.leader_epoch(None).is_ok() {
                let (local, deleted_below) = (response.log_start_offset, response.deleted_below);
                return Err(Stop::Deleted(Start { local, deleted_below }));
            } else if is_electable {
                return Err(Obstacle::Superseded.into());
            }
            "its log starts after them"
        } else if offset >= response.log_end_offset {
            if self.is_leader(broker, &response) && response.damaged_from.is_none() {
                return Err(Stop::Diverged);
            }
            "its log ends before them"
        } else if bytes.is_empty() {
            "its copy is corrupt too"
        } else {
            return Ok(Ok((response, bytes)));
        };
        Ok(Err(format!("broker {broker}: {lack}")))
    }

    fn is_leader(&self, broker: BrokerId, response: &ReadReplicaResponse) -> bool {
        response.leader_epoch.is_some_and(|epoch| self.leader == Some((broker, epoch)))
    }

    /// Whether to install what a job has written before `stop`. That costs nothing in a gap. In a
    /// segment it gives up the rest, which lets a follower truncate where its log diverges even if
    /// corruption hid that place.
    async fn may_end_early(&mut self, job: &RepairJob, stop: &Stop) -> bool {
        let is_local = matches!(stop, Stop::Obstacle(Obstacle::Local(_) | Obstacle::Transient));
        if !job.has_foreign_batches() || is_local {
            return false;
        }
        match (stop, self.leader) {
            _ if job.is_in_gap() => true,
            (Stop::Diverged, Some((leader, epoch))) => {
                let offset = job.remaining().start;
                let is_protected = |reply| RepairCommand::IsProtected(offset, reply);
                RepairCommand::ask(self.view, is_protected).await == Ok(false)
                    && self.others.verify_leader(leader, epoch, self.view, job.remaining()).await
                        == Ok(true)
            }
            _ => false,
        }
    }

    /// Runs a step of the job where it may block.
    async fn blocking<T: Send + 'static>(
        &self,
        mut job: RepairJob,
        work: impl FnOnce(&mut RepairJob) -> T + Send + 'static,
    ) -> Result<(RepairJob, T), Failure> {
        let working = move || {
            let done = work(&mut job);
            (job, done)
        };
        self.node.cold_reads.run(working).await
    }

    fn stop_for(&self, error: RepairError) -> Stop {
        match error {
            RepairError::CompactedFurther => Stop::CompactedFurther,
            RepairError::Storage(StorageError::Read(ReadError::OutOfRange { .. })) => {
                Obstacle::Transient.into()
            }
            error => {
                let message = format!("writing a segment of {}: {error}", self.view.name());
                Failure::new(ErrorCode::StorageFailed, message).into()
            }
        }
    }
}
