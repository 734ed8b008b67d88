//! The control plane of a node: its controller, or the feed of metadata from another one; the
//! connections to the other nodes; and the client of the active controller.

use std::sync::Arc;

use tidemark_controller::{Image, QuorumError};
use tidemark_protocol::{DirectoryId, NodeId, messages::VoterId};
use tidemark_storage::DataDir;
use tokio::sync::watch;

use super::ServerError;
use crate::{
    cluster::{
        controller::{ControllerHandle, Runner, RunnerConfig},
        controller_client::ControllerClient,
        metadata_feed::MetadataFeed,
        peers::{Addresses, Peers},
    },
    config::Config,
    disk::{Disk, watch::DiskWatch},
    metrics::Metrics,
    process::{
        clock::Clock,
        tasks::{Shutdown, Tasks},
    },
    tls::Tls,
};

pub(crate) struct ControlPlane {
    pub(crate) control: ControllerClient,
    pub(crate) images: watch::Receiver<Arc<Image>>,
}

impl ControlPlane {
    /// Starts the threads and tasks that the node's roles need.
    pub(super) fn start(
        data_dir: &DataDir<Disk>,
        config: &Config,
        clock: &Clock,
        (metrics, disk_watch): (&Metrics, &DiskWatch),
        tls: Option<Arc<Tls>>,
        (threads, tasks): (&Tasks, &Tasks),
    ) -> Result<Self, ServerError> {
        let (plane, runner) =
            Self::open(data_dir, config, clock, (metrics, disk_watch), tls, tasks)?;
        if let Some(runner) = runner {
            // The thread cannot report an error, but then every request through its handle fails.
            drop(threads.spawn_thread("controller", move || runner.run())?);
        }
        Ok(plane)
    }

    /// Starts the tasks only. The caller runs the controller, if the node has one.
    pub(crate) fn open(
        data_dir: &DataDir<Disk>,
        config: &Config,
        clock: &Clock,
        (metrics, disk_watch): (&Metrics, &DiskWatch),
        tls: Option<Arc<Tls>>,
        tasks: &Tasks,
    ) -> Result<(Self, Option<Runner>), QuorumError> {
        let identity = data_dir.identity();
        let me = VoterId { node: identity.node_id, directory: DirectoryId(identity.directory_id) };
        let (images_in, images) = watch::channel(Arc::<Image>::default());
        let (leader_in, leader) = watch::channel(None);
        let addresses = Addresses::new(config.controllers.clone(), images.clone());
        let addresses = addresses.protected(tls).introducing(me.node, &identity.cluster_id);
        let (peers, losses) = Peers::new(tasks.clone(), addresses.clone());
        let (following, shutdown) = (peers.clone().follow_fenced(), tasks.shutdown().clone());
        tasks.spawn("fenced", async move {
            shutdown.or_stop(following).await;
        });
        let (runner, local) = if config.roles.is_controller() {
            let runner = RunnerConfig {
                me,
                cluster_id: identity.cluster_id.clone(),
                broker_session_timeout: config.broker_session_timeout,
                election_timeout: config.election_timeout,
                leader_balance_interval: config.leader_balance_interval,
                sandbox: tasks.sandbox.clone(),
            };
            let outlets = (images_in.clone(), leader_in.clone(), peers.clone());
            let (runner, handle) = Runner::open(
                data_dir.disk().clone(),
                &data_dir.metadata_dir(),
                runner,
                (clock.clone(), metrics.clone(), disk_watch.clone()),
                outlets,
            )?;
            tasks.spawn("pulse", runner.pulse(tasks.shutdown().clone()));
            tasks.spawn("losses", tell_losses(losses, handle.clone(), tasks.shutdown().clone()));
            (Some(runner), Some(handle))
        } else {
            (None, None)
        };
        let feed = MetadataFeed::new(
            me,
            identity.cluster_id.clone(),
            (tasks.clone(), addresses),
            local.clone(),
            (images_in, leader_in),
        );
        tasks.spawn("metadata", feed.run(tasks.shutdown().clone()));
        let control = ControllerClient::new(me.node, local, peers, leader);
        Ok((Self { control, images }, runner))
    }
}

async fn tell_losses(
    mut losses: tokio::sync::mpsc::Receiver<NodeId>,
    controller: ControllerHandle,
    shutdown: Shutdown,
) {
    while let Some(Some(node)) = shutdown.or_stop(losses.recv()).await {
        controller.peer_lost(node);
    }
}
