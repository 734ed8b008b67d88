//! Tells the shards which brokers cannot append, so that these leave all ISRs at once. Each partition would
//! otherwise find out only when a write has waited for `replica_lag_timeout`.

use std::sync::Arc;

use tidemark_partitions::shard::{Command, FullBrokers};
use tidemark_runtime::{disk::watch::DiskState, tasks::Shutdown};

use crate::Node;

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let mut polled = node.monitor.polled.subscribe();
    let mut known = FullBrokers::default();
    let watching = async {
        while polled.changed().await.is_ok() {
            let full = node.full_brokers();
            if full != known {
                for shard in &node.shards {
                    // An error means that the broker is stopping.
                    shard.send(Command::FullBrokers(full.clone())).await.ok();
                }
                known = full;
            }
        }
    };
    shutdown.or_stop(watching).await;
}

impl Node {
    /// The brokers that have recently reported a full disk, and this one if its disk is full.
    pub(crate) fn full_brokers(&self) -> FullBrokers {
        let mut full = FullBrokers::default();
        let evidence = self.monitor.evidence();
        let now_ms = self.clock.monotonic_ms();
        for (id, report) in evidence.peers.reports(now_ms, self.monitor.timing.stall_ms) {
            full.for_records.extend(report.status.is_disk_full.then_some(id));
            full.for_coordinators.extend(report.status.is_reserve_full.then_some(id));
        }
        let me = |state| (state == DiskState::Full).then_some(self.id);
        full.for_records.extend(me(self.disk_watch.state()));
        full.for_coordinators.extend(me(self.disk_watch.state_for_coordinators()));
        full
    }
}
