//! Gives an idle disk something to do, so that there is evidence that it responds. It also waits for
//! each shard's thread, whose writes, renames and deletions can hang too.

use std::{sync::Arc, time::Duration};

use tidemark_partitions::shard::Command;
use tidemark_runtime::{
    disk::{Disk, File, watch::DiskState},
    tasks::Shutdown,
};
use tidemark_storage::{DataDir, Disk as _, DiskError, DiskFile as _};
use tokio::time::sleep;

use crate::Node;

/// The file is deleted as soon as it is open.
const FILE: &str = "disk-check";
const FILE_BYTES: u64 = size_of::<u64>() as u64;

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, data_dir: Arc<DataDir<Disk>>, shutdown: Shutdown) {
    let Node { monitor, clock, .. } = &*node;
    let (waits, interval_ms) = (&monitor.disk_waits, monitor.timing.silence_ms());
    let checking = async {
        let mut file = None;
        loop {
            let since_ms = clock.monotonic_ms();
            sleep(Duration::from_millis(interval_ms)).await;
            let mut error = None;
            if waits.synced_ms() <= Some(since_ms) && node.disk_watch.state() == DiskState::Ok {
                let wait = waits.begin(clock.monotonic_ms());
                error = sync(&node, &data_dir, &mut file).await.err();
                wait.end(error.is_none());
            }
            monitor.evidence().write_error = error.map(|it| it.to_string());
            for shard in &node.shards {
                let _wait = waits.begin(clock.monotonic_ms());
                // An error means that the broker is stopping.
                drop(shard.ask(|reply| Command::Maintain { partitions: Vec::new(), reply }).await);
            }
        }
    };
    shutdown.or_stop(checking).await;
}

/// Overwrites and fsyncs a few bytes.
async fn sync(
    node: &Node,
    data_dir: &DataDir<Disk>,
    kept: &mut Option<File>,
) -> Result<(), DiskError> {
    if let Some(sandbox) = &node.tasks.sandbox {
        sandbox.sync().await;
        return Ok(());
    }
    let (disk, path) = (data_dir.disk().without_faults(), data_dir.root().join(FILE));
    let (file, content) = (kept.take(), node.clock.monotonic_ms().to_be_bytes());
    let create = move || {
        if disk.exists(&path)? {
            disk.unlink(&path)?;
        }
        let file = disk.create(&path, FILE_BYTES, FILE_BYTES)?;
        disk.unlink(&path).map(|()| file)
    };
    let write = move || {
        let file = file.map_or_else(create, Ok)?;
        file.write_at(0, &content)?;
        file.sync(0..FILE_BYTES).map(|()| file)
    };
    *kept = node.tasks.blocking().run("disk-check", write).await.transpose()?;
    Ok(())
}
