//! Makes an active controller step down if it is the one that is cut off. It may still reach a majority
//! of the voters, and would otherwise keep all brokers fenced that do not reach it.

use std::{sync::Arc, time::Duration};

use tidemark_runtime::tasks::Shutdown;
use tokio::time::sleep;

use crate::Node;

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let Some(local) = node.control.local() else { return };
    let (timing, mut previous) = (node.monitor.timing, None);
    while shutdown.or_stop(sleep(Duration::from_millis(timing.poll_ms()))).await.is_some() {
        let (now_ms, voters) = (node.clock.monotonic_ms(), node.config.controllers.keys());
        let better = node.monitor.evidence().peers.better_reached(voters.copied(), now_ms, timing);
        let better = better.filter(|_| node.control.leader() == Some(node.id));
        // The first report may be from before a restart of this node.
        if std::mem::replace(&mut previous, better).and(better).is_some() {
            tracing::warn!(
                to = better,
                "several brokers cannot reach this controller; stepping down"
            );
            // An error means that the controller is stopping.
            drop(shutdown.or_stop(local.transfer_leadership(better)).await);
            previous = None;
        }
    }
}
