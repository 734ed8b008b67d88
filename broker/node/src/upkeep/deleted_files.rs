//! Closes deleted files, which frees their space. That is slow, so it happens here, where nothing
//! waits for it.

use std::{fs::File, mem, time::Duration};

use tidemark_runtime::{disk::Disk, tasks::Shutdown};
use tokio::time::{MissedTickBehavior, interval};

/// A file is closed one to two intervals after its deletion. By then readers and the partition's log
/// have let go of it, so that they are not the last.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until shutdown.
pub async fn run(disk: Disk, shutdown: Shutdown) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = Vec::new();
    while shutdown.or_stop(ticks.tick()).await.is_some() {
        let before = mem::replace(&mut last, disk.take_deleted());
        if !before.is_empty() {
            shutdown.or_stop(close(before)).await;
        }
    }
    // The process need not wait for them: its end closes what is still open. A simulated
    // disk has no such files, and a simulated broker must not start a thread.
    if !last.is_empty() {
        drop(close(last));
    }
}

fn close(files: Vec<File>) -> impl Future<Output = Result<(), tokio::task::JoinError>> {
    tokio::task::spawn_blocking(move || drop(files))
}
