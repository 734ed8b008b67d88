//! Graceful shutdown: hands over leadership, stops the tasks, flushes and closes the logs, and
//! marks the directory as cleanly closed.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_node::{elections::replica::are_candidates_clean, handover};
use tidemark_partitions::shard;
use tidemark_protocol::{BrokerEpoch, messages::WantedState};
use tidemark_runtime::disk::{Disk, watch::DiskState};
use tidemark_service::audit::writer;
use tidemark_storage::{Checkpoints, DataDir, DiskError};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Server, ServerError};

/// How long threads may take to end once they have nothing left to do.
const THREADS_TIMEOUT: Duration = Duration::from_secs(5);

/// The content of the clean-shutdown marker, which every start removes.
pub(super) struct CleanShutdown {
    broker_epoch: Option<BrokerEpoch>,
    metadata_index: u64,
}

impl CleanShutdown {
    pub(super) fn of(checkpoints: &Checkpoints) -> Option<Self> {
        let is_clean = checkpoints.is_clean() && checkpoints.replayed().frames == 0;
        is_clean.then(|| Self {
            broker_epoch: checkpoints.clean_epoch(),
            metadata_index: checkpoints.metadata_index(),
        })
    }
}

impl Server {
    /// Transfers the leadership of partitions and of the quorum to other nodes, if any, within
    /// `shutdown_timeout`. Copying the last records can take a quarter more.
    pub(super) async fn hand_over_leadership(&self) {
        let broker = &self.broker;
        let is_alone = broker.image().eligible_brokers().all(|other| other.id == broker.id);
        let deadline = Instant::now() + broker.config.shutdown_timeout;
        // The rest of the time is for the controller to move what is left.
        handover::leave(broker, broker.config.shutdown_timeout / 2).await;
        if !is_alone {
            let is_confirmed = timeout_at(deadline, self.leave_isrs()).await.is_ok();
            self.finish_copying().await;
            if !is_confirmed || timeout_at(deadline, self.hand_over_quorum()).await.is_err() {
                tracing::warn!(
                    "stopping before the cluster has confirmed that other nodes lead everything"
                );
            }
        }
        // Audit events that cannot be stored now are saved for the next start.
        drop(writer::flush(broker).await);
        broker.tasks.shutdown().start();
    }

    async fn leave_isrs(&self) {
        if self.broker.config.roles.is_broker() {
            self.broker.wanted.send_replace(WantedState::ShutDown);
            drop(self.broker.registration.clone().wait_for(|state| state.may_shut_down).await);
        }
    }

    async fn finish_copying(&self) {
        let broker = &self.broker;
        let limit = self.broker.config.shutdown_timeout / 4;
        // A disk that is full or has failed copies nothing.
        if broker.disk_watch.state() == DiskState::Ok
            && timeout(limit, handover::finish_copying(broker)).await.is_err()
        {
            tracing::warn!(
                "stopping without the newest records of partitions that this broker may be elected to lead; \
                 start their leaders first, or those acknowledged with acks=1 are lost"
            );
        }
    }

    /// Transfers the quorum's leadership, and retries until it has moved, because Raft messages may
    /// be lost.
    async fn hand_over_quorum(&self) {
        let broker = &self.broker;
        let Some(local) = broker.control.local() else { return };
        let mut leader = broker.control.leader_changes();
        while *leader.borrow_and_update() == Some(broker.id) {
            if local.transfer_leadership(None).await.is_err() {
                return;
            }
            let another = leader.wait_for(|leader| *leader != Some(broker.id));
            drop(timeout(broker.config.election_timeout, another).await);
        }
    }

    /// Stops the remaining components. The connections must have been signalled to close.
    pub(crate) async fn stop(self) -> Result<(), ServerError> {
        let broker = Arc::clone(&self.broker);
        let broker_epoch = broker.registration.borrow().epoch;
        let committer = self.flusher.committer().cloned();
        let (closed, data_dir) = self.stop_components().await;
        if closed.unclean > 0 {
            return Err(ServerError::Unclean(closed.unclean));
        }
        if let Some(failure) = broker.disk_watch.failure() {
            tracing::warn!(failure, "a directory that failed is not marked as cleanly closed");
            return Ok(());
        }
        if let Some(committer) = committer {
            committer.journal().close(&data_dir).map_err(ServerError::Close)?;
        }
        if let Err(error) = writer::save_pending(&broker, &data_dir).await {
            // Without the clean-shutdown marker, the next start records a gap in the audit log.
            tracing::warn!(%error, "cannot save pending audit events; the next start scans the logs");
            return Ok(());
        }
        let Some(data_dir) = Arc::into_inner(data_dir) else {
            tracing::warn!("the data directory is still in use; the next start scans the logs");
            return Ok(());
        };
        let logs = broker.partitions.not_open();
        if logs == 0 {
            let open = &closed.checkpoints;
            let index = broker.image().metadata_index();
            let broker_epoch = broker_epoch.filter(|_| are_candidates_clean(&broker));
            return data_dir.close(open, broker_epoch, index).map_err(ServerError::Close);
        }
        // These logs may need recovery, so the shutdown is not clean.
        tracing::warn!(logs, "some logs were never opened; the next start scans the logs");
        let mut checkpoints = broker.partitions.not_open_checkpoints();
        checkpoints.extend(closed.checkpoints);
        let checkpoints: Vec<_> = checkpoints.into_iter().collect();
        data_dir.write_checkpoints(&checkpoints).map_err(ServerError::Close)
    }

    /// Stops a node that has refused to start, and has opened no log. The next start finds the directory as
    /// clean as this one did.
    pub(super) async fn withdraw(self, last: Option<CleanShutdown>) -> Result<(), DiskError> {
        let broker = Arc::clone(&self.broker);
        broker.tasks.shutdown().start();
        let (_, data_dir) = self.stop_components().await;
        let Some(CleanShutdown { broker_epoch, metadata_index }) = last else { return Ok(()) };
        writer::save_pending(&broker, &data_dir).await?;
        let Some(data_dir) = Arc::into_inner(data_dir) else {
            tracing::warn!("the data directory is still in use; the next start scans the logs");
            return Ok(());
        };
        let logs: Vec<_> = broker.partitions.not_open_checkpoints().into_iter().collect();
        data_dir.close(&logs, broker_epoch, metadata_index)
    }

    /// Stops a broker that never served, or must not continue. It writes no clean-shutdown marker,
    /// so the logs recover as after a crash.
    pub(super) async fn abandon(self) {
        self.broker.tasks.shutdown().start();
        self.stop_components().await;
    }

    /// Stops all parts, and flushes what is not durable.
    async fn stop_components(self) -> (shard::Closed, Arc<DataDir<Disk>>) {
        let Self { broker, threads, flusher, data_dir, .. } = self;
        let shards = broker.shards.clone();
        let timeout = broker.config.shutdown_timeout;
        if let Err(error) = broker.tasks.finished(timeout).await {
            tracing::warn!(%error, "some tasks did not stop in time; stopping anyway");
        }
        let mut closed = shard::Closed::default();
        data_dir.begin_checkpoints();
        // The shards close concurrently, so that their last flushes overlap.
        let closing = shards.iter().map(|it| it.ask(|reply| shard::Command::Close { reply }));
        for (shard, response) in shards.iter().zip(join_all(closing).await) {
            let Ok(mut one) = response else {
                tracing::error!(shard = shard.index, "a shard ended early");
                closed.unclean += 1;
                continue;
            };
            closed.checkpoints.append(&mut one.checkpoints);
            closed.unclean += one.unclean;
        }
        flusher.close();
        if let Some(controller) = broker.control.local().cloned() {
            // Closing may block on the fsync of a commit in progress.
            broker.tasks.blocking().run("controller-close", move || controller.close()).await;
        }
        drop((shards, broker));
        if let Err(error) = threads.finished(THREADS_TIMEOUT).await {
            tracing::warn!(%error, "some tasks did not stop in time; stopping anyway");
        }
        (closed, data_dir)
    }
}
