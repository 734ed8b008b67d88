//! Keeps records and passwords from the other users of this machine.
//!
//! The process's umask closes all that it creates. Release 0.5.0 had none of its own, so a node also closes
//! the entries of its data directory, and with them everything below. It changes no mode that the operator
//! may have chosen: that of the data directory itself, a mount point, a link's target, a bucket or a source's
//! file. Health names those that others can reach.

use std::{
    fs::{self, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tidemark_runtime::tasks::Shutdown;
use tokio::time::sleep;

use crate::Node;

const INTERVAL: Duration = Duration::from_secs(5);
/// While no records are exposed, links to topics and partitions are searched only in every such round, because
/// that lists the directory of each topic.
const ROUNDS_PER_DEEP_SEARCH: usize = 12;
/// The depth of `topics/<topic>/<partition>`.
const PARTITION_DEPTH: usize = 3;
/// Most targets of links that are reported for one directory.
const TARGETS_MAX: usize = 10;
/// The permissions of users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;
const OTHERS_MAY_ENTER: u32 = 0o001;

/// Something that other users of this machine can read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exposed {
    /// The data directory, a bucket or a directory that one of them links to, with its content.
    Records(PathBuf),
    /// Such a directory, whose records are closed.
    Directory(PathBuf),
    /// The source's file of a running mirror.
    Password(PathBuf),
}

/// Closes the entries of the data directory, and then watches until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    if node.tasks.sandbox.is_some() {
        return;
    }
    let watching = async {
        let closed = Arc::clone(&node);
        let close = move || close_entries(&closed.config.data_dir, bucket_directory(&closed));
        if let Some(Err(error)) = node.tasks.blocking().run("world-readable", close).await {
            tracing::warn!(%error, "cannot close the data directory to other users");
        }
        let mut has_open_records = false;
        for round in (0..ROUNDS_PER_DEEP_SEARCH).cycle() {
            let searched = Arc::clone(&node);
            let depth = if round == 0 || has_open_records { PARTITION_DEPTH } else { 1 };
            let found =
                node.tasks.blocking().run("world-readable", move || search(&searched, depth)).await;
            let found = found.unwrap_or_default();
            has_open_records = found.iter().any(|it| matches!(it, Exposed::Records(_)));
            node.monitor.evidence().world_readable = found;
            sleep(INTERVAL).await;
        }
    };
    shutdown.or_stop(watching).await;
}

fn bucket_directory(node: &Node) -> Option<&Path> {
    node.config.bucket_url.as_ref()?.directory()
}

fn close_entries(root: &Path, bucket: Option<&Path>) -> io::Result<()> {
    let root = fs::canonicalize(root)?;
    // A bucket that does not exist yet has no mode to keep.
    let bucket = bucket.and_then(|bucket| fs::canonicalize(bucket).ok());
    let device = fs::metadata(&root)?.dev();
    let mut outcome = Ok(());
    for (path, metadata) in open_entries(&root)? {
        let has_bucket = bucket.as_ref().is_some_and(|bucket| bucket.starts_with(&path));
        if metadata.dev() == device && !has_bucket {
            let closed = Permissions::from_mode(metadata.mode() & !OTHERS);
            match fs::set_permissions(path, closed) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => outcome = Err(error),
                _ => {}
            }
        }
    }
    outcome
}

fn search(node: &Node, depth: usize) -> Vec<Exposed> {
    let config = &node.config;
    let mut found = exposures(&config.data_dir, depth);
    found.extend(bucket_directory(node).into_iter().flat_map(|bucket| exposures(bucket, 1)));
    if let Some(dir) = &config.sources_dir {
        for (_, mirror) in node.image().mirrors() {
            // The mirror reports a source that cannot be read.
            let source = node.sources.read(dir, &mirror.config.source).ok();
            let file = source.and_then(|it| it.world_readable_secret().map(Path::to_owned));
            found.extend(file.filter(|it| is_reachable(it)).map(Exposed::Password));
        }
    }
    found
}

/// What others can read of the data directory or a bucket. A link's target has parents of its own, so the
/// mode of `root` does not protect it.
fn exposures(root: &Path, depth: usize) -> Vec<Exposed> {
    let targets = links(root, depth).into_iter().filter_map(|link| fs::canonicalize(link).ok());
    let mut linked: Vec<_> = targets.filter_map(|target| exposure(&target, |_| true)).collect();
    linked.sort_by_key(|it| !matches!(it, Exposed::Records(_)));
    linked.truncate(TARGETS_MAX);
    // The root itself has records only in subdirectories.
    exposure(root, Metadata::is_dir).into_iter().chain(linked).collect()
}

/// The links at most `depth` levels below `dir`, also behind other links. It needs no `stat` for an entry.
fn links(dir: &Path, depth: usize) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_symlink() {
            found.push(entry.path());
        }
        if depth > 1 && !kind.is_file() {
            found.extend(links(&entry.path(), depth - 1));
        }
    }
    found
}

/// Those who use a directory report that it cannot be read.
fn exposure(dir: &Path, holds_records: fn(&Metadata) -> bool) -> Option<Exposed> {
    let mode = fs::metadata(dir).ok()?.mode();
    if mode & OTHERS == 0 || !is_reachable(dir) {
        return None;
    }
    let has_open_records = open_entries(dir).ok()?.any(|(_, metadata)| holds_records(&metadata));
    Some(if mode & OTHERS_MAY_ENTER != 0 && has_open_records {
        Exposed::Records(dir.to_owned())
    } else {
        Exposed::Directory(dir.to_owned())
    })
}

/// Whether others may enter every directory above the real location of `path`.
fn is_reachable(path: &Path) -> bool {
    let is_open = |dir: &Path| fs::metadata(dir).is_ok_and(|it| it.mode() & OTHERS_MAY_ENTER != 0);
    fs::canonicalize(path).is_ok_and(|real| real.ancestors().skip(1).all(is_open))
}

/// The entries to which others have some access. It leaves out links, and those that are deleted meanwhile.
fn open_entries(dir: &Path) -> io::Result<impl Iterator<Item = (PathBuf, Metadata)>> {
    let entries = fs::read_dir(dir)?.filter_map(|entry| {
        let path = entry.ok()?.path();
        let metadata = fs::symlink_metadata(&path).ok()?;
        Some((path, metadata))
    });
    Ok(entries.filter(|(_, metadata)| !metadata.is_symlink() && metadata.mode() & OTHERS != 0))
}
