//! Opens logs and hands them to their shards, notifies shards of role changes, and deletes the logs
//! of removed partitions.
//!
//! Disk work runs on blocking threads, several logs at a time; in the simulator it runs inline. A
//! log that fails to open is reported and retried without delaying the others.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tidemark_controller::plan::LocalPartition;
use tidemark_partitions::{
    log_dirs::{LogDirs, Stray},
    loss_reports::is_only_source,
    producers::Producers,
    registry::PartitionRegistry,
    shard::{Adoption, Command, ShardHandle, owner},
    unconfirmed::Unconfirmed,
    view::PartitionView,
};
use tidemark_protocol::{BrokerId, ErrorCode, TopicPartition, is_internal_topic};
use tidemark_replication::Committed;
use tidemark_runtime::{
    clock::Clock,
    disk::{Disk, Log},
    metrics::Metrics,
    tasks::{BlockingWork, Shutdown},
};
use tidemark_storage::{DataDir, OpenError, StorageError};
use tokio::sync::oneshot;

use super::{Changes, Opening};
use crate::assignments::roles;

/// Logs opened or deleted at the same time.
const DISK_JOBS_MAX: usize = 16;

/// The logs of this broker, and what they are opened with.
#[derive(Clone, Copy)]
pub(crate) struct Logs<'a> {
    pub broker_id: BrokerId,
    /// How long a follower may not have caught up before it leaves the in-sync replicas.
    pub(crate) replica_lag_ms: u64,
    pub has_bucket: bool,
    pub data_dir: &'a Arc<DataDir<Disk>>,
    pub dirs: &'a LogDirs,
    pub partitions: &'a PartitionRegistry,
    pub shards: &'a [ShardHandle],
    pub clock: &'a Clock,
    pub metrics: &'a Metrics,
    pub blocking: BlockingWork,
    pub shutdown: &'a Shutdown,
}

type Opened = (Opening, Result<(Log, Producers), OpenError>);

impl Logs<'_> {
    /// Does what new metadata asks for. `false`: the broker was told to stop before it was done.
    pub(crate) async fn change(self, changes: Changes) -> bool {
        for topic in &changes.deleted_topics {
            self.metrics.forget_topic(&topic.name);
        }
        self.delete(changes.delete, ErrorCode::UnknownTopicOrPartition).await;
        self.delete(changes.release, ErrorCode::NotLeader).await;
        for id in changes.report_loss {
            self.report_loss(id).await;
        }
        for (view, assigned) in changes.assign {
            self.tell(&view.shard, Command::Assign { partition: view.id, assigned }).await;
        }
        self.open(changes.open, |_| ()).await;
        if self.shutdown.has_started() {
            return false;
        }
        // The new roles and settings were only sent so far. They have to be in force before the
        // metadata counts as followed.
        for shard in self.shards {
            shard.ask(|reply| Command::Barrier { reply }).await.ok();
        }
        // The metadata is of this run, and every log of which it speaks has been looked for.
        self.partitions.end_expecting();
        true
    }

    /// Opens logs and hands them over, until the broker is told to stop. `progress` gets the number
    /// of logs that are open.
    pub(crate) async fn open(self, openings: Vec<Opening>, progress: impl Fn(usize)) {
        let jobs = openings.into_iter().map(|opening| self.open_one(opening));
        let mut opened = stream::iter(jobs).buffer_unordered(DISK_JOBS_MAX);
        let mut adopting = Vec::new();
        while let Some(Some(job)) = self.shutdown.or_stop(opened.next()).await {
            match job {
                Some((opening, Ok((log, producers)))) => {
                    adopting.push(self.adopt(opening, log, producers).await);
                }
                Some((opening, Err(error))) => {
                    let LocalPartition { id, topic, .. } = &opening.placed;
                    let (topic, partition) = (&topic.name, id.partition);
                    // Logged once, and tried again and again.
                    if self.partitions.add_unopened(*id, error.to_string()) {
                        if error.is_damage() {
                            self.metrics.disk().checksum_failed();
                        }
                        tracing::error!(%topic, partition, %error, "cannot open a log");
                    }
                }
                None => {}
            }
            progress(adopting.len());
        }
        drop(opened);
        for (view, adopted) in adopting {
            // Only now: a request that finds the view may send to the shard, and finds it leading.
            if adopted.await.is_ok() {
                let id = view.id;
                self.partitions.insert(view);
                self.partitions.remove_unopened(id);
            }
        }
    }

    async fn open_one(self, opening: Opening) -> Option<Opened> {
        let (dirs, id) = (self.dirs.clone(), opening.placed.id);
        let checkpoint = self.partitions.checkpoint_of(id);
        let now_ms = u64::try_from(self.clock.wall_ms()).unwrap_or(0);
        // Metadata that gives a role is that of this run: newer than everything before it.
        let stray = if opening.assignment.is_some() { Stray::MoveAside } else { Stray::Keep };
        let reports = self.partitions.transaction_reports.clone();
        let data_dir = Arc::clone(self.data_dir);
        let open = move || {
            let topic = &opening.placed.topic;
            let forgotten = data_dir.finish_forgetting(id).map_err(OpenError::from);
            let log =
                forgotten.and_then(|()| dirs.open(topic, id, checkpoint.as_ref(), stray, now_ms));
            if log.as_ref().is_ok_and(|(log, _)| log.reader().is_incomplete()) {
                reports.add(id);
            }
            (opening, log)
        };
        self.blocking.run("open a log", open).await
    }

    /// Must precede the assignment that marks the log as complete.
    async fn report_loss(self, id: TopicPartition) {
        let reports = self.partitions.loss_reports.clone();
        self.blocking.run("report an incomplete log", move || reports.add(id)).await;
    }

    /// Hands a log to its shard; the receiver completes when the shard serves it.
    async fn adopt(
        self,
        opening: Opening,
        log: Log,
        producers: Producers,
    ) -> (Arc<PartitionView>, oneshot::Receiver<()>) {
        if log.damaged_from().is_some() || log.reader().damage_cause().is_some() {
            self.metrics.disk().checksum_failed();
        }
        let Opening {
            placed: LocalPartition { id, topic, partition },
            assignment,
            tiering,
            loss_epoch,
            is_mirrored,
            skipped_epochs,
        } = opening;
        let shard = owner(self.shards, id);
        let metrics = self.metrics.topic(&topic.name);
        let mut view =
            PartitionView::new(id, Arc::clone(&topic.name), metrics, log.reader(), shard.clone());
        let is_only_source = is_only_source(&partition, self.broker_id);
        if assignment.is_some() && log.reader().is_incomplete() && is_only_source {
            self.report_loss(id).await;
        }
        let reports = self.partitions.transaction_reports.clone();
        view.unconfirmed = Unconfirmed::new(id, reports);
        view.unconfirmed.set_mirrored(is_mirrored);
        view.remote.set_tiering(tiering.0, tiering.1);
        view.remote.set_skipped_epochs(skipped_epochs);
        if self.has_bucket && !is_internal_topic(&topic.name) {
            view.remote.set_has_bucket();
        }
        view.candidacy.set_loss_epoch(loss_epoch);
        view.traffic.start(self.clock.monotonic_ms());
        let view = Arc::new(view);
        let replica = roles::config(self.broker_id, &topic, self.replica_lag_ms);
        let view_of_shard = Arc::clone(&view);
        let committed =
            self.partitions.checkpoint_of(id).and_then(|checkpoint| checkpoint.committed);
        let committed = committed.map(|(offset, epoch)| Committed::new(offset, epoch));
        let adoption =
            Adoption { log, producers, view: view_of_shard, replica, assignment, committed };
        let (reply, adopted) = oneshot::channel();
        self.tell(shard, Command::Adopt { adoption: Box::new(adoption), reply }).await;
        (view, adopted)
    }

    /// Takes partitions away from their shards and deletes their files; requests that wait there
    /// get `reason`.
    async fn delete(self, gone: Vec<LocalPartition>, reason: ErrorCode) {
        let mut logs = Vec::with_capacity(gone.len());
        let mut unopened = Vec::new();
        for placed in &gone {
            let partition = placed.id;
            if self.partitions.remove_unopened(partition) {
                unopened.push(placed);
            }
            let Some(view) = self.partitions.remove(partition) else { continue };
            view.set_deleted();
            let released =
                view.shard.ask(|reply| Command::Release { partition, reason, reply }).await;
            logs.extend(released.ok().flatten());
        }
        // From here on no shard gives out a checkpoint of them.
        let ids: Vec<_> = gone.iter().map(|placed| placed.id).collect();
        let are_forgotten = self.forget(ids.clone()).await;
        for placed in unopened {
            let (dirs, topic, id) = (self.dirs.clone(), Arc::clone(&placed.topic), placed.id);
            let delete = move || dirs.delete_unopened(&topic, id);
            report(self.blocking.run("delete a log", delete).await);
        }
        let jobs = logs.into_iter().map(|log| {
            let dirs = self.dirs.clone();
            self.blocking.run("delete a log", move || dirs.delete(log))
        });
        let mut deleted = stream::iter(jobs).buffer_unordered(DISK_JOBS_MAX);
        while let Some(outcome) = deleted.next().await {
            report(outcome);
        }
        for &id in ids.iter().filter(|id| self.partitions.transaction_reports.contains(**id)) {
            let reports = self.partitions.transaction_reports.clone();
            self.blocking.run("delete a report", move || reports.set(id, 0)).await;
        }
        if !are_forgotten {
            // The disk was full, and needs the space of the deleted files now.
            let disk = self.data_dir.disk().clone();
            self.blocking.run("close deleted files", move || drop(disk.take_deleted())).await;
            self.forget(ids).await;
        }
    }

    /// See [`LogDirs::forget`].
    async fn forget(self, logs: Vec<TopicPartition>) -> bool {
        let data_dir = Arc::clone(self.data_dir);
        let forget = move || LogDirs::forget(&data_dir, &logs);
        self.blocking.run("forget checkpoints", forget).await.unwrap_or(false)
    }

    async fn tell(self, shard: &ShardHandle, command: Command) {
        if let Err(failure) = shard.send(command).await {
            tracing::debug!(%failure, "a shard is gone");
        }
    }
}

fn report(deleted: Option<Result<(), StorageError>>) {
    if let Some(Err(error)) = deleted {
        tracing::error!(%error, "cannot remove the files of a deleted partition");
    }
}
