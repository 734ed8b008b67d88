//! The offline command `tidemarkd --restore-identity`, for a node that can read neither `format` nor
//! its copy. See `docs/operations/problems/does-not-start.md`.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use tidemark_bucket::layout;
use tidemark_controller::RaftQuorum;
use tidemark_protocol::{DirectoryId, messages::VoterId};
use tidemark_storage::{DataDirIdentity, OpenError};

use super::recovery::{lock_stopped, running_controllers};
use crate::config::Config;

pub(crate) async fn run(config: &Config, cluster_id: Option<String>) -> anyhow::Result<String> {
    let dir = lock_stopped(config)?;
    match dir.identity() {
        Ok(_) => return Ok("The identity file is intact. Start this node as usual.\n".to_owned()),
        Err(OpenError::Damaged { .. } | OpenError::Disk(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let cluster_id = match cluster_id {
        Some(given) => given,
        None => find_cluster_id(config).await?,
    };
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

async fn find_cluster_id(config: &Config) -> anyhow::Result<String> {
    if !config.has_other_controllers() {
        bail!(
            "there is no other controller to ask for the cluster id; run `tidemarkd \
             --restore-identity CLUSTER_ID`. The id is in the log of this node's first start, and \
             is the name of the cluster's directory in the bucket. Without a bucket or other \
             brokers, any new id will do"
        );
    }
    let others = running_controllers(config).await?;
    let mut ids: BTreeSet<_> = others.into_iter().map(|other| other.cluster_id).collect();
    ensure!(ids.len() <= 1, "the nodes in `controllers` belong to different clusters: {ids:?}");
    ids.pop_first().context(
        "no other controller responds with the cluster id; start one and repeat this command, or \
         run `tidemarkd --restore-identity CLUSTER_ID`",
    )
}
