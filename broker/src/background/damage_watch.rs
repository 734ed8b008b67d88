//! Follows up on read errors, and keeps the damage that `/health/ready` lists up to date.

use std::{sync::Arc, time::Duration};

use tidemark_protocol::TopicPartition;
use tokio::time::sleep;

use crate::{
    node::Node,
    partitions::problems::ProblemKind,
    process::{long_scan::long_scan, tasks::Shutdown},
};

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `shutdown`.
pub(crate) async fn run(node: Arc<Node>, shutdown: Shutdown) {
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
    let unconfirmed = problems.iter().filter(|it| it.kind == ProblemKind::UnconfirmedTransaction);
    refresh_transactions(node, unconfirmed.map(|it| it.id).collect()).await;
    let reports = node.partitions.loss_reports.clone();
    if !marked.is_empty() || !reports.partitions().is_empty() {
        let check = move || {
            for view in marked {
                view.reader.check_incomplete_marker();
            }
            reports.refresh();
        };
        // An error means that the broker is stopping.
        drop(node.cold_reads.run(check).await);
    }
}

/// Keeps a report on disk for each partition with unconfirmed transactions, and releases those whose
/// report an operator has deleted.
async fn refresh_transactions(node: &Node, mut unconfirmed: Vec<TopicPartition>) {
    let reports = node.partitions.transaction_reports.clone();
    unconfirmed.retain(|id| !reports.contains(*id));
    let reported = reports.partitions().into_iter().filter_map(|id| node.partitions.get(id));
    let reported: Vec<_> = reported.collect();
    if unconfirmed.is_empty() && reported.is_empty() {
        return;
    }
    let refresh = move || {
        let released = reports.refresh();
        for view in reported {
            if released.contains(&view.id) {
                view.unconfirmed.confirm();
            } else if view.unconfirmed.is_settled() {
                reports.remove(view.id);
            }
        }
        for id in unconfirmed {
            reports.add(id);
        }
    };
    // An error means that the broker is stopping.
    drop(node.cold_reads.run(refresh).await);
}
