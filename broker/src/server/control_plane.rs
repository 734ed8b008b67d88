//! The control plane of a node: its controller, or the feed of metadata from another one; the
//! connections to the other nodes; and the client of the active controller.

use std::sync::Arc;

use tidemark_cluster::{
    addresses::Addresses,
    controller::{ControllerHandle, Outlets, Runner, RunnerConfig},
    controller_client::ControllerClient,
    copies::Copies,
    metadata_feed::MetadataFeed,
    peers::Peers,
};
use tidemark_controller::{FeatureLevel, Image, QuorumError};
use tidemark_protocol::{DirectoryId, NodeId, messages::VoterId};
use tidemark_runtime::{
    config::NodeConfig,
    disk::{Disk, watch::DiskWatch},
    sandbox::supported_level,
    tasks::Shutdown,
};
use tidemark_storage::DataDir;
use tokio::sync::watch;

use super::assembly::Environment;

pub(super) struct ControlPlane {
    pub(super) control: ControllerClient,
    pub(super) images: watch::Receiver<Arc<Image>>,
    /// This is `None` if the node has no controller role.
    pub(super) controller: Option<Runner>,
}

impl ControlPlane {
    /// Starts the tasks that the node's roles need. The caller runs the controller.
    pub(super) fn open(
        data_dir: &DataDir<Disk>,
        config: &NodeConfig,
        Environment { clock, metrics, tasks, tls, incarnation, health, .. }: &Environment,
        disk_watch: &DiskWatch,
    ) -> Result<Self, QuorumError> {
        let identity = data_dir.identity();
        let me = VoterId { node: identity.node_id, directory: DirectoryId(identity.directory_id) };
        let (images_in, images) = watch::channel(Arc::<Image>::default());
        let (leader_in, leader) = watch::channel(None);
        let addresses = Addresses::new(config.controllers.clone(), images.clone());
        let level = supported_level(tasks.sandbox.as_deref());
        let mut addresses =
            addresses.protected(tls.clone()).introducing(me.node, &identity.cluster_id, level);
        if tasks.sandbox.is_none() {
            let copies = Copies::new(config, *incarnation, health.clone());
            addresses = addresses.refusing_copies(copies, me.directory);
        }
        let (peers, losses) = Peers::new(tasks.clone(), addresses);
        let (following, shutdown) = (peers.clone().follow_fenced(), tasks.shutdown().clone());
        tasks.spawn("fenced", async move {
            shutdown.or_stop(following).await;
        });
        let outlets = Outlets { images: images_in, leader: leader_in, peers: peers.clone() };
        let initial_level = initial_level(config);
        let (controller, local) = if config.roles.is_controller() {
            let runner = RunnerConfig {
                me,
                has_peers: config.has_other_controllers(),
                cluster_id: identity.cluster_id.clone(),
                broker_session_timeout: config.broker_session_timeout,
                election_timeout: config.election_timeout,
                leader_balance_interval: config.leader_balance_interval,
                dead_broker_timeout: config.dead_broker_timeout,
                initial_level,
                sandbox: tasks.sandbox.clone(),
            };
            let (runner, handle) = Runner::open(
                data_dir,
                runner,
                clock.clone(),
                metrics.clone(),
                disk_watch.clone(),
                outlets.clone(),
            )?;
            tasks.spawn("pulse", runner.pulse(tasks.shutdown().clone()));
            tasks.spawn(
                "losses",
                report_lost_peers(losses, handle.clone(), tasks.shutdown().clone()),
            );
            (Some(runner), Some(handle))
        } else {
            (None, None)
        };
        let feed = MetadataFeed::new(
            me,
            identity.cluster_id.clone(),
            tasks.clone(),
            local.clone(),
            outlets,
        );
        tasks.spawn("metadata", feed.run(tasks.shutdown().clone()));
        let control = ControllerClient::new(me.node, local, peers, leader);
        let images = match &tasks.sandbox {
            Some(sandbox) => sandbox.hold_back(images),
            None => images,
        };
        Ok(Self { control, images, controller })
    }
}

fn initial_level(config: &NodeConfig) -> FeatureLevel {
    let level = config.initial_feature_level;
    if level >= FeatureLevel::MINIMUM {
        return level;
    }
    let minimum = FeatureLevel::MINIMUM;
    tracing::warn!("ignoring initial_feature_level={level}: the lowest feature level is {minimum}");
    FeatureLevel::LATEST
}

async fn report_lost_peers(
    mut losses: tokio::sync::mpsc::Receiver<NodeId>,
    controller: ControllerHandle,
    shutdown: Shutdown,
) {
    while let Some(Some(node)) = shutdown.or_stop(losses.recv()).await {
        controller.peer_lost(node);
    }
}
