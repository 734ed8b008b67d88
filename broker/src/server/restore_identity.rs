//! The offline command `tidemarkd --restore-identity`, for a node that can read neither `format` nor
//! its copy. See `docs/operations/problems/does-not-start.md`.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use tidemark_bucket::layout;
use tidemark_controller::RaftQuorum;
use tidemark_protocol::{DirectoryId, messages::VoterId};
use tidemark_runtime::config::NodeConfig;
use tidemark_storage::{DataDirIdentity, OpenError};

use super::recovery::{lock_stopped, running_controllers};

pub(crate) async fn run(config: &NodeConfig, cluster_id: Option<String>) -> anyhow::Result<String> {
    let dir = lock_stopped(config)?;
    match dir.identity() {
        Ok(found) => return report_intact(config, found.as_ref(), cluster_id.as_deref()),
        Err(OpenError::Damaged { .. } | OpenError::Disk(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let cluster_id = match (cluster_id, running_cluster_id(config).await?) {
        (Some(given), Some(running)) if given != running => bail!(
            "the other controllers belong to cluster {running}, not {given}; run this command \
             without a cluster id"
        ),
        (Some(id), _) | (None, Some(id)) => id,
        (None, None) if config.has_other_controllers() => bail!(
            "no other controller responds with the cluster id; start one and repeat this command, \
             or run `tidemarkd --restore-identity CLUSTER_ID`"
        ),
        (None, None) => bail!(
            "there is no other controller to ask for the cluster id; run `tidemarkd \
             --restore-identity CLUSTER_ID`. The id is in the log of this node's first start, and \
             is the name of the cluster's directory in the bucket. Without a bucket or other \
             brokers, any new id will do"
        ),
    };
    if let Some(owner) = RaftQuorum::owner(dir.disk(), &dir.metadata_dir()) {
        ensure!(
            owner == config.node_id,
            "the metadata in this directory belongs to node {owner}, not to node {}; correct \
             `node_id` or `data_dir`",
            config.node_id
        );
    }
    ensure!(
        layout::is_valid(&cluster_id) && !cluster_id.contains('/'),
        "{cluster_id:?} is not a cluster id; `tidemark cluster info` shows it"
    );
    let marked = dir.marked_directory_id();
    let directory_id = marked.unwrap_or_else(|| uuid::Uuid::new_v4().into_bytes());
    let identity = DataDirIdentity { cluster_id, node_id: config.node_id, directory_id };
    if marked.is_none() && config.roles.is_controller() {
        ensure!(
            config.has_other_controllers(),
            "the file `controller` is unreadable too, and there is no other controller; restore the \
             data directory from a backup"
        );
        // The stored votes belong to the lost directory id.
        let me = VoterId { node: config.node_id, directory: DirectoryId(directory_id) };
        let random = uuid::Uuid::new_v4().as_u64_pair().1;
        RaftQuorum::replace_voter(dir.disk(), &dir.metadata_dir(), me, random)?;
    }
    dir.replace_identity(&identity).context("cannot write the identity file")?;
    let replicas = if marked.is_some() {
        ""
    } else {
        " Its directory id was lost too, so its replicas must catch up with their leaders before \
         they can be elected."
    };
    Ok(format!(
        "This is node {} of cluster {} again. Start it as usual.{replicas}\n",
        identity.node_id, identity.cluster_id
    ))
}

/// Fails if the identity is readable, but not the one that the operator expects.
fn report_intact(
    config: &NodeConfig,
    found: Option<&DataDirIdentity>,
    expected_cluster: Option<&str>,
) -> anyhow::Result<String> {
    let Some(DataDirIdentity { cluster_id, node_id, .. }) = found else {
        bail!("this data directory has never been used; check `data_dir`, and mount the volume");
    };
    ensure!(
        *node_id == config.node_id && expected_cluster.is_none_or(|it| it == cluster_id),
        "the identity file is intact, and names node {node_id} of cluster {cluster_id}. If an \
         earlier run of this command has written wrong ids, delete the files `format` and \
         `format.copy` and run it again; otherwise correct `node_id` or `data_dir`"
    );
    Ok(format!(
        "The identity file is intact: this is node {node_id} of cluster {cluster_id}. Start it as \
         usual.\n"
    ))
}

/// The cluster of the other controllers, if one of them is running.
async fn running_cluster_id(config: &NodeConfig) -> anyhow::Result<Option<String>> {
    if !config.has_other_controllers() {
        return Ok(None);
    }
    let others = running_controllers(config).await?;
    let mut ids: BTreeSet<_> = others.into_iter().map(|other| other.cluster_id).collect();
    ensure!(ids.len() <= 1, "the nodes in `controllers` belong to different clusters: {ids:?}");
    Ok(ids.pop_first())
}
