//! Follows up on read errors and unconfirmed transactions, and keeps the damage that `/health/ready` lists up to date.

use std::{sync::Arc, time::Duration};

use tidemark_partitions::shard::Command;
use tidemark_runtime::{long_scan::long_scan, tasks::Shutdown};
use tokio::time::sleep;

use crate::Node;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let watching = async {
        loop {
            examine_failed_reads(&node).await;
            refresh(&node).await;
            sleep(INTERVAL).await;
        }
    };
    shutdown.or_stop(watching).await;
}

async fn examine_failed_reads(node: &Node) {
    for view in long_scan(node.partitions.count(), || node.partitions.with_failed_reads()) {
        let examining = node.cold_reads.run(move || view.reader.examine_failed_reads());
        if let Ok(Err(error)) = examining.await {
            tracing::warn!(%error, "cannot examine a log after a read error; the scrubber will");
        }
    }
}

async fn refresh(node: &Node) {
    let problems = long_scan(node.partitions.count(), || node.damage());
    // Without topic names or paths: anyone may read the health endpoints.
    let summary = (!problems.is_empty()).then(|| {
        let count = problems.len();
        format!("unrepaired problems of replicas: {count}; `tidemark cluster health` lists them")
    });
    node.health.set_damage(summary);
    let views = problems.iter().filter_map(|problem| node.partitions.get(problem.id));
    let marked: Vec<_> = views.filter(|view| view.reader.is_incomplete()).collect();
    refresh_transactions(node).await;
    let reports = node.partitions.loss_reports.clone();
    if !marked.is_empty() || !reports.partitions().is_empty() {
        let check = move || {
            for view in marked {
                view.reader.check_incomplete_marker();
            }
            for id in reports.partitions() {
                reports.refresh(id);
            }
        };
        // An error means that the broker is stopping.
        drop(node.cold_reads.run(check).await);
    }
}

/// Releases the unconfirmed transactions whose report an operator has deleted, and deletes the
/// reports of those that their leader has ended.
async fn refresh_transactions(node: &Node) {
    for partition in node.partitions.transaction_reports.partitions() {
        let Some(view) = node.partitions.get(partition) else { continue };
        // An error means that the broker is stopping.
        drop(view.shard.ask(|reply| Command::RefreshUnconfirmed { partition, reply }).await);
    }
}
