//! Keeps a scan of all partitions from stalling a network thread.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

/// A scan of fewer partitions takes a few milliseconds.
const PARTITIONS_MIN: usize = 10_000;

/// Runs `scan`, whose time grows with the number of `partitions`. If they are many, another thread
/// takes over this one's tasks meanwhile, so that heartbeats and Raft messages are not late.
pub fn long_scan<T>(partitions: usize, scan: impl FnOnce() -> T) -> T {
    let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if partitions >= PARTITIONS_MIN && Handle::try_current().is_ok_and(has_workers) {
        block_in_place(scan)
    } else {
        scan()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_long_scan() {
        let mut scanning = JoinSet::new();
        scanning.spawn(async {
            let ((heartbeat, heard), mut others) = (mpsc::channel(), JoinSet::new());
            others.spawn(async move { heartbeat.send(()) });
            long_scan(PARTITIONS_MIN, || heard.recv_timeout(Duration::from_secs(20)))
        });
        assert_eq!(scanning.join_all().await, [Ok(())]);
    }
}
