//! The offline commands `tidemarkd --recover-quorum` and `--rejoin`. See
//! `docs/operations/problems/controllers-lost.md`.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use futures_util::future::join_all;
use tidemark_cluster::addresses::Addresses;
use tidemark_controller::{RaftQuorum, RecoveryPlan, Survival};
use tidemark_protocol::{
    DirectoryId, NodeId,
    messages::{MetadataRequest, MetadataResponse, VoterId},
};
use tidemark_runtime::{
    clock::Clock,
    config::NodeConfig,
    disk::Disk,
    tasks::{Shutdown, Tasks},
};
use tidemark_security::tls::Tls;
use tidemark_storage::{DataDirIdentity, LockedDataDir};
use tokio::sync::watch;

use super::{ServerError, identity, new_cluster};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most partitions that one line of the report lists.
const NAMED_MAX: usize = 20;

/// The locked data directory of a stopped controller.
pub(crate) struct StoppedController {
    dir: LockedDataDir<Disk>,
    me: VoterId,
    cluster_id: String,
}

/// Locks the existing data directory of a stopped node.
pub(super) fn lock_stopped(config: &NodeConfig) -> anyhow::Result<LockedDataDir<Disk>> {
    let root = &config.data_dir;
    if !["format", "topics"].iter().any(|name| root.join(name).exists()) {
        bail!("{} is not a data directory; pass this node's settings", root.display());
    }
    identity::take_lock(Disk::default(), root)
        .context("cannot lock the data directory; stop the node first")
}

/// The identity of a directory from [`lock_stopped`], which must be that of the configured node.
pub(super) fn identity_of(
    dir: &LockedDataDir<Disk>,
    config: &NodeConfig,
) -> anyhow::Result<DataDirIdentity> {
    let unused = DataDirIdentity {
        cluster_id: String::new(),
        node_id: config.node_id,
        directory_id: [0; 16],
    };
    Ok(dir.claim(unused).map_err(ServerError::DataDir)?)
}

/// The responses of the other nodes in `controllers` that are running and belong to a cluster.
pub(super) async fn running_controllers(
    config: &NodeConfig,
) -> anyhow::Result<Vec<MetadataResponse>> {
    let (tasks, (_images, images)) = (Tasks::new(Shutdown::new()), watch::channel(Arc::default()));
    let tls = Tls::open(config, &Clock::start()).await?;
    let addresses = Addresses::new(config.controllers.clone(), images).protected(tls);
    let ask = async |node| {
        let (peer, _pushes) = addresses.connect(&tasks, node).await.ok()?;
        Some(peer.ask(&MetadataRequest::NO_TOPICS, RESPONSE_TIMEOUT).await.ok()?.0)
    };
    let others = addresses.controllers().filter(|node| *node != config.node_id);
    Ok(join_all(others.map(ask)).await.into_iter().flatten().collect())
}

impl StoppedController {
    pub(crate) fn lock(config: &NodeConfig) -> anyhow::Result<Self> {
        let dir = lock_stopped(config)?;
        new_cluster::refuse_unfinished(&dir)?;
        let DataDirIdentity { cluster_id, node_id, directory_id } = identity_of(&dir, config)?;
        if !dir.was_controller()? && RaftQuorum::is_empty(dir.disk(), &dir.metadata_dir())? {
            bail!("node {node_id} is not a controller, so it stores no metadata");
        }
        let me = VoterId { node: node_id, directory: DirectoryId(directory_id) };
        Ok(Self { dir, me, cluster_id })
    }

    /// Plans the recovery, and describes it. Fails if another controller still has a quorum.
    pub(crate) async fn plan(&self, config: &NodeConfig) -> anyhow::Result<(RecoveryPlan, String)> {
        let (disk, dir) = (self.dir.disk().clone(), self.dir.metadata_dir());
        let plan = RaftQuorum::plan_recovery(disk, &dir, self.me)?;
        let mut others = running_controllers(config).await?;
        others.retain(|other| other.cluster_id == self.cluster_id);
        if let Some(other) = others.iter().find(|other| other.controller_id.is_some()) {
            bail!(
                "node {} is running and knows an active controller, so the quorum is not lost; \
                 start this node as usual",
                other.broker_id
            );
        }
        let report = report(self.me.node, &plan, &others);
        Ok((plan, report))
    }

    pub(crate) fn recover(&self, plan: &RecoveryPlan) -> anyhow::Result<String> {
        RaftQuorum::recover(self.dir.disk(), &self.dir.metadata_dir(), plan)?;
        Ok(format!(
            "Node {} is now the only voter. Start it, and start the other controllers on empty \
             disks: they join the quorum automatically.\n`tidemark cluster health --wait 10m` shows \
             when the cluster has recovered.\n",
            self.me.node
        ))
    }

    pub(crate) fn rejoin(&self) -> anyhow::Result<String> {
        let moved = RaftQuorum::rejoin(self.dir.disk(), &self.dir.metadata_dir(), self.me)?;
        Ok(format!(
            "Moved the obsolete metadata to {}. Start this node: it keeps the records that the \
             cluster has, and deletes all others.\n",
            moved.display()
        ))
    }
}

/// What the operator has to know before the recovery.
fn report(me: NodeId, plan: &RecoveryPlan, running: &[MetadataResponse]) -> String {
    let RecoveryPlan { last_term, log_end_index, lost, .. } = plan;
    let mut text = format!(
        "The metadata log of node {me} ends at term {last_term}, index {log_end_index}. If several \
         controllers have survived, recover only the one with the highest term, and then index.\n"
    );
    let mut line = |line: String| writeln!(text, "{line}").expect("a string has room");
    for other in running.iter().filter(|other| other.metadata_index > *log_end_index) {
        let (node, index) = (other.broker_id, other.metadata_index);
        line(format!(
            "WARNING: node {node} is running and has metadata up to index {index}. Recover from that node instead."
        ));
    }
    let lost = lost.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    line(format!(
        "\nNode {me} becomes the only voter. The other controllers ({lost}) are fenced when they \
         connect to it. Keep them stopped until it runs, or they could form a second cluster.\n"
    ));
    for (survival, what) in [
        (Survival::Here, "in sync on this node"),
        (Survival::OnOtherBroker, "in sync on a broker that is not a controller"),
        (
            Survival::OutOfSync,
            "out of sync on all remaining nodes; offline until `tidemark partition elect --unclean`, which loses records",
        ),
        (
            Survival::OnlyOnOtherControllers,
            "stored only on the other controllers; lost with their disks",
        ),
    ] {
        let such: Vec<_> = plan.partitions.iter().filter(|it| it.2 == survival).collect();
        line(format!("{:>7} partitions are {what}", such.len()));
        if survival > Survival::OnOtherBroker && !such.is_empty() {
            let named =
                such.iter().take(NAMED_MAX).map(|(topic, index, _)| format!("{topic}/{index}"));
            let more = if such.len() > NAMED_MAX { ", ..." } else { "" };
            line(format!("        {}{more}", named.collect::<Vec<_>>().join(", ")));
        }
    }
    line("\nMetadata changes that this node did not receive are lost, such as new topics, users and \
          ACLs. If one of them removed a replica from the ISR, that replica is still listed as in \
          sync, and lacks the records that were acknowledged since.".to_owned());
    text
}
