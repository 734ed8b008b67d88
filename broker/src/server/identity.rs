//! The cluster that the data directory belongs to: read from it, or determined at the first start.

use std::{fs, io, path::Path, process, sync::Arc};

use tidemark_cluster::controller::voter;
use tidemark_controller::{AccessChange, RaftQuorum, Record};
use tidemark_protocol::{DirectoryId, messages::VoterId};
use tidemark_runtime::{
    config::NodeConfig,
    disk::{Disk, probe},
    health::Health,
    tasks::Shutdown,
};
use tidemark_security::tls::{Tls, UNSECURED_FILE};
use tidemark_storage::{DataDir, DataDirIdentity, LockedDataDir, OpenError};
use tokio::net::TcpListener;

use super::ServerError;
use crate::server::{
    bootstrap::{self, JoiningNode, Membership},
    new_cluster,
};

const HOLDER_FILE: &str = "LOCK.holder";

/// A locked directory, which may not belong to a cluster yet.
pub(super) struct Claimed {
    dir: LockedDataDir<Disk>,
    identity: DataDirIdentity,
}

/// Takes the lock, which every process does that uses the directory.
///
/// Release 0.5.0 does not maintain the file `unsecured`, so the file says nothing once that release has run. It
/// describes itself as the holder with only its process id, and later releases add to that.
pub(super) fn take_lock(disk: Disk, root: &Path) -> Result<LockedDataDir<Disk>, OpenError> {
    let is_old = |holder: String| {
        holder.trim().strip_prefix("process ").is_some_and(|id| id.parse::<u32>().is_ok())
    };
    // The lock replaces the holder, so this comes first.
    if fs::read_to_string(root.join(HOLDER_FILE)).is_ok_and(is_old)
        && let Err(error) = fs::remove_file(root.join(UNSECURED_FILE))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove the outdated file `{UNSECURED_FILE}`");
    }
    LockedDataDir::lock(disk, root, &format!("process {} of tidemarkd", process::id()))
}

/// Locks the directory for this process.
pub(super) async fn lock(disk: Disk, config: &NodeConfig) -> Result<Claimed, ServerError> {
    let (root, node_id) = (config.data_dir.clone(), config.node_id);
    let lock = move || {
        let dir = take_lock(disk, &root)?;
        new_cluster::refuse_unfinished(&dir)?;
        new_cluster::record_start(&dir)?;
        let identity = dir.claim(DataDirIdentity {
            cluster_id: String::new(),
            node_id,
            directory_id: uuid::Uuid::new_v4().into_bytes(),
        })?;
        probe::run(dir.disk(), &root)?;
        Ok::<_, ServerError>(Claimed { dir, identity })
    };
    tokio::task::spawn_blocking(lock).await.map_err(io::Error::other)?
}

/// Determines the directory's cluster, and opens the directory. Returns `None` if the node shuts down first.
pub(super) async fn join(
    claimed: Claimed,
    listeners: &[TcpListener],
    config: &NodeConfig,
    tls: Option<&Arc<Tls>>,
    health: &Health,
    shutdown: &Shutdown,
) -> Result<Option<Arc<DataDir<Disk>>>, ServerError> {
    let Claimed { dir, identity } = claimed;
    let directory = DirectoryId(identity.directory_id);
    let me = VoterId { node: identity.node_id, directory };
    let is_controller = config.roles.is_controller();
    let membership = if identity.cluster_id.is_empty() {
        let joiner = JoiningNode {
            me,
            cluster_id: uuid::Uuid::new_v4().to_string(),
            controllers: config.controllers.clone(),
            is_controller,
        };
        if let Some(tls) = tls {
            tls.enforce().await;
        }
        let joining = bootstrap::join(&joiner, listeners, config, tls, health, shutdown);
        let Some(membership) = joining.await else { return Ok(None) };
        Some(membership)
    } else {
        None
    };
    let is_configured =
        config.controllers.is_empty() || config.controllers.contains_key(&identity.node_id);
    let has_peers = config.has_other_controllers();
    // A cluster that is created with TLS enforces ACLs from its first metadata record.
    let enforced = AccessChange::Enforce(true);
    let enforced = Record::AccessChanged { changes: vec![enforced] };
    let first: Vec<_> = tls.map(|_| enforced).into_iter().collect();
    let open = move || {
        let (disk, metadata_dir) = (dir.disk().clone(), dir.metadata_dir());
        let Some(Membership { cluster_id, voters }) = membership else {
            if is_controller {
                check_metadata(&dir, me, is_configured, has_peers)?;
                prepare_controller(&dir, me, &identity)?;
            }
            return Ok::<_, ServerError>(dir.open(identity)?);
        };
        if is_controller {
            if !RaftQuorum::is_bootstrapped(&disk, &metadata_dir)? {
                // This precedes assigning the directory to the cluster, so that an interrupted
                // start is repeated.
                let voters = voters.unwrap_or_default();
                RaftQuorum::bootstrap_with(disk, &metadata_dir, me, &voters, &first)?;
            }
            prepare_controller(&dir, me, &identity)?;
        }
        tracing::info!(cluster_id, "this node joined a cluster");
        Ok(dir.open(DataDirIdentity { cluster_id, ..identity })?)
    };
    let open = move || {
        open().inspect(|dir| {
            if let Err(error) = dir.copy_identity() {
                tracing::warn!(%error, "cannot copy the identity file; the next start tries again");
            }
        })
    };
    let opened = tokio::task::spawn_blocking(open).await.map_err(io::Error::other)??;
    Ok(Some(Arc::new(opened)))
}

/// A controller that lost its metadata does not know whom it voted for, so it must not continue
/// as the same voter. Without other controllers it has nowhere to copy the metadata from.
fn check_metadata(
    dir: &LockedDataDir<Disk>,
    me: VoterId,
    is_configured: bool,
    has_peers: bool,
) -> Result<(), ServerError> {
    let metadata_dir = dir.metadata_dir();
    // If the controller marker cannot be read, assume that it exists.
    if !is_configured && !dir.was_controller().unwrap_or(true) {
        return Ok(());
    }
    if has_peers {
        let random = uuid::Uuid::new_v4().as_u64_pair().1;
        voter::replace_if_missing(dir.disk(), &metadata_dir, me, random)?;
    } else if RaftQuorum::is_empty(dir.disk(), &metadata_dir)? {
        return Err(ServerError::MetadataGone { dir: metadata_dir });
    }
    Ok(())
}

/// Marks the directory as a controller's, even if the configuration does not list the node: it may
/// be added later.
fn prepare_controller(
    dir: &LockedDataDir<Disk>,
    me: VoterId,
    identity: &DataDirIdentity,
) -> Result<(), ServerError> {
    let (disk, metadata_dir) = (dir.disk().clone(), dir.metadata_dir());
    // Opening the quorum handles a directory that cannot be listed.
    if RaftQuorum::is_empty(&disk, &metadata_dir).unwrap_or(false) {
        RaftQuorum::bootstrap(disk, &metadata_dir, me, &[])?;
    }
    if let Err(error) = dir.mark_controller(identity) {
        // The disk may be full, which must not prevent the start.
        tracing::warn!(%error, "cannot mark this directory as a controller's; the next start tries again");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    const ME: VoterId = VoterId { node: 4, directory: DirectoryId([4; 16]) };

    fn locked(root: &Path) -> (LockedDataDir<Disk>, DataDirIdentity) {
        let dir = LockedDataDir::lock(Disk::default(), root, "test").unwrap();
        let identity = DataDirIdentity {
            cluster_id: "c".to_owned(),
            node_id: ME.node,
            directory_id: ME.directory.0,
        };
        (dir, identity)
    }

    #[test]
    fn lost_metadata_is_detected_on_a_controller_that_is_not_configured() {
        let root = tempfile::tempdir().unwrap();
        let (dir, identity) = locked(root.path());
        // A broker that becomes a controller later has no metadata, and has lost none.
        check_metadata(&dir, ME, false, false).unwrap();
        prepare_controller(&dir, ME, &identity).unwrap();
        check_metadata(&dir, ME, false, false).unwrap();
        let metadata_dir = dir.metadata_dir();
        fs::remove_dir_all(&metadata_dir).unwrap();
        let refused = check_metadata(&dir, ME, false, false).unwrap_err();
        assert!(matches!(refused, ServerError::MetadataGone { .. }), "{refused}");
        // The space reserved for a full disk does not count as metadata.
        fs::create_dir(&metadata_dir).unwrap();
        fs::write(metadata_dir.join("reserve"), "").unwrap();
        check_metadata(&dir, ME, false, false).unwrap_err();
    }
}
