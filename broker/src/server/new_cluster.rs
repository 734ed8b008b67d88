//! The offline command `tidemarkd --new-cluster`, which turns copied data directories into a separate
//! cluster. See `docs/operations/restore-drills.md`.
//!
//! The copies need not agree on the metadata. The controller with the lowest id keeps its own and
//! becomes the only voter, as in a forced recovery. The others join it like new controllers.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use tidemark_controller::{QuorumError, RaftQuorum, RecoveryPlan, Survival};
use tidemark_node::bucket::original::COPY_OF;
use tidemark_protocol::{DirectoryId, NodeId, messages::VoterId};
use tidemark_runtime::{
    config::{NodeConfig, listeners::split_address},
    disk::Disk,
};
use tidemark_storage::{DataDirIdentity, Disk as _, LockedDataDir};

use super::{
    ServerError,
    recovery::{identity_of, lock_stopped, running_controllers},
};

/// This file exists while the command is running, and holds its arguments.
const UNFINISHED_FILE: &str = "new-cluster.unfinished";
/// The finished command renames its file to this, which exists until the node starts.
const UNSTARTED_FILE: &str = "new-cluster.unstarted";
const UNFINISHED_BYTES_MAX: usize = 64 << 10;
const NAME_BYTES_MAX: usize = 32;
/// The new id contains the original's id, which also becomes part of a file name.
const CLUSTER_ID_BYTES_MAX: usize = 200;

fn unfinished(dir: &LockedDataDir<Disk>) -> PathBuf {
    dir.metadata_dir().with_file_name(UNFINISHED_FILE)
}

fn unstarted(dir: &LockedDataDir<Disk>) -> PathBuf {
    dir.metadata_dir().with_file_name(UNSTARTED_FILE)
}

/// Records that the node has started. From then on, its directory can be the original of another copy.
pub(super) fn record_start(dir: &LockedDataDir<Disk>) -> Result<(), ServerError> {
    if dir.disk().exists(&unstarted(dir))? {
        dir.disk().unlink(&unstarted(dir))?;
    }
    Ok(())
}

/// Fails if the command was interrupted: the node could still join the original cluster.
pub(super) fn refuse_unfinished(dir: &LockedDataDir<Disk>) -> Result<(), ServerError> {
    if !dir.disk().exists(&unfinished(dir))? {
        return Ok(());
    }
    let cure = "`tidemarkd --new-cluster` was interrupted; run it again with the same arguments";
    Err(QuorumError::new("use the data directory", cure).into())
}

pub(crate) async fn run(config: &NodeConfig, name: &str) -> anyhow::Result<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    ensure!(
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(is_plain)
            && !name.contains("copy-of"),
        "the name of the new cluster must have 1 to {NAME_BYTES_MAX} letters, digits, '_' or '-', \
         and must not contain \"copy-of\""
    );
    let dir = lock_stopped(config)?;
    let original = identity_of(&dir, config)?;
    ensure!(!original.cluster_id.is_empty(), "this node has never belonged to a cluster");
    let disk = dir.disk();
    let marker = unfinished(&dir);
    let listed = config.controllers.iter().map(|(node, address)| format!("{node}@{address}"));
    let listed = listed.collect::<Vec<_>>().join(",");
    let arguments = format!("--new-cluster {name} --controllers '{listed}'");
    let interrupted = disk.read_file(&marker, UNFINISHED_BYTES_MAX)?;
    if let Some(interrupted) =
        interrupted.as_ref().filter(|interrupted| **interrupted != arguments.as_bytes())
    {
        bail!(
            "an interrupted run must be completed first: {}",
            String::from_utf8_lossy(interrupted)
        );
    }
    let prefix = format!("{name}{COPY_OF}");
    let report = if original.cluster_id.starts_with(&prefix) {
        let id = &original.cluster_id;
        format!("Node {} already belongs to the new cluster {id}.\n", original.node_id)
    } else {
        ensure!(
            !disk.exists(&unstarted(&dir))?,
            "this copy already belongs to the new cluster {}, and cannot be renamed; use that name \
             for the other copies too, or begin again with a fresh copy",
            original.cluster_id
        );
        let cluster_id = format!("{prefix}{}", original.cluster_id);
        ensure!(cluster_id.len() <= CLUSTER_ID_BYTES_MAX, "this is a copy of too many copies");
        refuse_original_controllers(config, &original).await?;
        separate(&dir, config, &original, cluster_id, &arguments)?
    };
    if disk.exists(&marker)? {
        disk.rename(&marker, &unstarted(&dir))?;
        disk.sync_dir(&config.data_dir)?;
    }
    Ok(report)
}

async fn refuse_original_controllers(
    config: &NodeConfig,
    original: &DataDirIdentity,
) -> anyhow::Result<()> {
    let others = running_controllers(config).await?;
    let Some(other) = others.iter().find(|it| it.cluster_id == original.cluster_id) else {
        return Ok(());
    };
    bail!(
        "node {} in `controllers` is running in the original cluster; list only the addresses of \
         the copies, and stop those",
        other.broker_id
    )
}

/// Moves the directory to the new cluster. All steps are repeatable until the last, which changes the identity.
fn separate(
    dir: &LockedDataDir<Disk>,
    config: &NodeConfig,
    original: &DataDirIdentity,
    cluster_id: String,
    arguments: &str,
) -> anyhow::Result<String> {
    let disk = dir.disk();
    let metadata = dir.metadata_dir();
    let me = VoterId { node: original.node_id, directory: DirectoryId(original.directory_id) };
    let aside = metadata.with_file_name(format!("metadata-of-{}", original.cluster_id));
    let moving = aside.with_added_extension("moving");
    if disk.exists(&moving)? {
        move_dir(disk, &metadata, &moving, &aside)?;
    }
    let is_moved = disk.exists(&aside)?;
    let first = config.controllers.keys().next().copied().unwrap_or(me.node);
    let plan = if first == me.node {
        let source = if is_moved { &aside } else { &metadata };
        ensure!(
            config.roles.is_controller() && RaftQuorum::has_vote_file(disk, source)?,
            "node {first} has the lowest id in `controllers`, so it must provide the metadata, but \
             this copy has none; use a copy of a controller"
        );
        Some(RaftQuorum::plan_new_cluster(disk.clone(), source, me, &addresses(config)?)?)
    } else {
        None
    };
    disk.write_file(&unfinished(dir), arguments.as_bytes())?;
    if !is_moved && disk.exists(&metadata)? {
        disk.create_dir(&moving)?;
        move_dir(disk, &metadata, &moving, &aside)?;
    }
    if config.roles.is_controller() {
        RaftQuorum::bootstrap(disk.clone(), &metadata, me, &[])?;
    }
    if let Some(plan) = &plan {
        RaftQuorum::recover(disk, &metadata, plan)?;
    }
    let identity = DataDirIdentity { cluster_id, ..original.clone() };
    dir.replace_identity(&identity)?;
    Ok(report(&identity, first, plan.as_ref()))
}

/// Moves a directory file by file, by way of the directory `moving`, because overlayfs renames no directory of
/// a lower layer. Calling it again completes an interrupted move.
fn move_dir(disk: &Disk, from: &Path, moving: &Path, to: &Path) -> anyhow::Result<()> {
    let parent = to.parent().expect("it is in the data directory");
    disk.sync_dir(parent)?;
    if disk.exists(from)? {
        move_files(disk, from, moving)?;
    }
    disk.rename(moving, to)?;
    Ok(disk.sync_dir(parent)?)
}

fn move_files(disk: &Disk, from: &Path, to: &Path) -> anyhow::Result<()> {
    for entry in disk.list(from)? {
        let source = from.join(&entry.name);
        let target = to.join(&entry.name);
        if entry.is_dir {
            if !disk.exists(&target)? {
                disk.create_dir(&target)?;
                disk.sync_dir(to)?;
            }
            move_files(disk, &source, &target)?;
        } else {
            disk.rename(&source, &target)?;
        }
    }
    disk.sync_dir(to)?;
    Ok(disk.remove_dir(from)?)
}

/// The host and port of each controller of the new cluster.
fn addresses(config: &NodeConfig) -> anyhow::Result<BTreeMap<NodeId, (String, u16)>> {
    let mut listed = config.controllers.clone();
    listed.entry(config.node_id).or_insert_with(|| config.listen.clone());
    let split = |(node, address): (NodeId, String)| {
        let split = split_address(&address).with_context(|| format!("{address} has no port"))?;
        Ok((node, split))
    };
    listed.into_iter().map(split).collect()
}

fn report(identity: &DataDirIdentity, first: NodeId, plan: Option<&RecoveryPlan>) -> String {
    let DataDirIdentity { cluster_id, node_id, .. } = identity;
    let mut text = format!("Node {node_id} now belongs to the new cluster {cluster_id}.\n");
    let mut line = |line: String| writeln!(text, "{line}").expect("a string has room");
    if let Some(plan) = plan {
        let is_absent = |it: &&(_, _, Survival)| it.2 == Survival::OnlyOnOtherControllers;
        let absent = plan.partitions.iter().filter(is_absent).count();
        line(format!("It provides the metadata, with {} partitions.", plan.partitions.len()));
        if absent > 0 {
            line(format!(
                "{absent} of them have no replica on the new cluster's nodes, and stay offline."
            ));
        }
        line("Mirrors are promoted and copy nothing more. The original's bucket is never changed, and \
              records that are only there cannot be read.".to_owned());
    } else {
        line(format!(
            "The copy of node {first} provides the metadata. If you have no copy of it, begin again \
             with a fresh copy, and leave node {first} out of `controllers`."
        ));
    }
    line("Run this command on every other copy, then start them all.".to_owned());
    text
}
