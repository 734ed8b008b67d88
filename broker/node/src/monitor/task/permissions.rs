//! Looks for files that this process may not read and write, as a run under another user leaves them.
//! Segments are opened only when they are needed, so such a file would otherwise fail a client first.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustix::{
    fs::{Access, access},
    io::Errno,
    process::geteuid,
};
use tidemark_runtime::{disk::Disk, tasks::Shutdown};
use tidemark_storage::{DataDir, Disk as _};
use tokio::time::sleep;

use crate::Node;

const INTERVAL: Duration = Duration::from_mins(10);
/// The interval while there are such files, so that their repair is noticed.
const INTERVAL_WHILE_DENIED: Duration = Duration::from_secs(5);

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, data_dir: Arc<DataDir<Disk>>, shutdown: Shutdown) {
    if node.tasks.sandbox.is_some() || geteuid().is_root() {
        return;
    }
    let checking = async {
        loop {
            let (disk, dirs) =
                (data_dir.disk().clone(), [data_dir.topics_dir(), data_dir.metadata_dir()]);
            let search = move || dirs.map(|dir| denied_below(&disk, &dir)).concat();
            let denied = node.tasks.blocking().run("permissions", search).await.unwrap_or_default();
            let files = denied.len() as u64;
            if std::mem::replace(&mut node.monitor.evidence().denied_files, files) != files
                && let Some(first) = denied.first()
            {
                let first = first.display();
                tracing::error!(files, %first, "permission denied; use `chown -R` on data_dir");
            }
            sleep(if files == 0 { INTERVAL } else { INTERVAL_WHILE_DENIED }).await;
        }
    };
    shutdown.or_stop(checking).await;
}

fn denied_below(disk: &Disk, dir: &Path) -> Vec<PathBuf> {
    let is_denied =
        |path: &Path| access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS);
    if is_denied(dir) {
        return vec![dir.to_owned()];
    }
    let mut denied = Vec::new();
    // The directory may have been deleted meanwhile.
    for entry in disk.list(dir).unwrap_or_default() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            denied.extend(denied_below(disk, &path));
        } else if is_denied(&path) {
            denied.push(path);
        }
    }
    denied
}
