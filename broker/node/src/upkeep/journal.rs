//! Keeps space free in the journal: advances its tail and adds files, away from the commit path.

use std::{sync::Arc, time::Duration};

use tidemark_partitions::committer::Committer;
use tidemark_runtime::{
    config::NodeConfig,
    disk::{Disk, watch::DiskState},
    tasks::Shutdown,
};
use tidemark_storage::{DataDir, DiskError};
use tokio::time::{sleep, timeout};

use crate::Node;

/// How often the journal is checked without a commit. The last logs are synced after the last one.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after an error, or while the disk has no space for another file.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The journal takes at most this fraction of its file system.
const FILE_SYSTEM_DIVISOR: u64 = 16;
/// A smaller journal would be full most of the time.
const CAPACITY_BYTES_MIN: u64 = 64 << 10;

/// How far the journal of a directory may grow. 0: it is not used.
pub fn capacity_bytes(config: &NodeConfig, data_dir: &DataDir<Disk>) -> u64 {
    // Some file systems report no size.
    let total_bytes = data_dir.space().ok().map(|space| space.total_bytes).filter(|it| *it > 0);
    let share_bytes = total_bytes.map_or(u64::MAX, |bytes| bytes / FILE_SYSTEM_DIVISOR);
    let bytes = config.journal_bytes.min(share_bytes);
    if bytes < CAPACITY_BYTES_MIN { 0 } else { bytes }
}

/// Runs until `shutdown`, or until the directory fails.
pub async fn run(
    node: Arc<Node>,
    committer: Committer,
    data_dir: Arc<DataDir<Disk>>,
    shutdown: Shutdown,
) {
    let journal = committer.journal();
    while shutdown.or_stop(timeout(IDLE_INTERVAL, committer.maintenance_due())).await.is_some() {
        if node.disk_watch.state() == DiskState::Failed {
            return;
        }
        if journal.usage().used_bytes == 0 && !journal.needs_maintenance() {
            continue;
        }
        let may_grow = has_space(&node, journal.capacity_bytes());
        let (maintained, data_dir) = (journal.clone(), Arc::clone(&data_dir));
        let maintain = move || -> Result<(), DiskError> {
            maintained.advance_tail()?;
            if may_grow { maintained.grow(&data_dir) } else { Ok(()) }
        };
        let Some(outcome) = node.tasks.blocking().run("journal", maintain).await else { return };
        node.metrics.disk().journal_usage(journal.usage());
        match &outcome {
            Err(error) if !error.is_full() => {
                tracing::warn!(%error, "cannot free space in the journal; partitions sync their own segments while it is full");
            }
            _ => {}
        }
        if outcome.is_err() || !may_grow {
            shutdown.or_stop(sleep(RETRY_PAUSE)).await;
        }
        committer.check_space();
    }
}

/// Whether another file leaves the disk's reserve untouched.
fn has_space(node: &Node, capacity_bytes: u64) -> bool {
    let space = node.disk_watch.space();
    let needed_bytes = node.config.disk_reserve_bytes.saturating_add(capacity_bytes / 8);
    node.disk_watch.state() == DiskState::Ok
        && (space.total_bytes == 0 || space.free_bytes >= needed_bytes)
}
