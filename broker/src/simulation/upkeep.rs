//! Models of the tasks that need a thread for the disk: the compactor, the scrubber and the watch
//! on free space. They take one step at a time, so that much can happen between two.

use std::{sync::Arc, time::Duration};

use tidemark_protocol::TopicPartition;
use tidemark_storage::DataDir;
use tokio::time::sleep;

use super::{
    Compacted,
    sandbox::{SimSandbox, lock},
};
use crate::{
    background::{janitor, scrubber},
    disk::{Disk, watch::DiskState},
    node::Node,
    partitions::{shard::Command, view::PartitionView},
};

/// The pause between two steps.
const STEP: Duration = Duration::from_millis(700);

pub(super) async fn watch_space(node: Arc<Node>, data_dir: Arc<DataDir<Disk>>) {
    loop {
        sleep(STEP).await;
        if let Ok(space) = janitor::space(&data_dir) {
            node.disk_watch.observe(space);
        }
        node.metrics.upkeep();
    }
}

pub(super) async fn compact(node: Arc<Node>, sandbox: Arc<SimSandbox>) {
    loop {
        sleep(STEP).await;
        for partition in held(&node) {
            let image = node.image();
            let topic = image.topic_by_id(partition.topic_id);
            if topic.is_some_and(|topic| topic.config.cleanup_policy.compact)
                && node.disk_watch.state() == DiskState::Ok
                && let Some(view) = node.partitions.get(partition)
            {
                compact_one(&view, &sandbox).await;
            }
        }
    }
}

async fn compact_one(view: &PartitionView, sandbox: &SimSandbox) {
    let partition = view.id;
    let begun = view.shard.ask(|reply| Command::BeginCompaction { partition, reply }).await;
    let Ok(Some(job)) = begun else { return };
    sleep(STEP).await;
    // A failure leaves the log as it was.
    let Ok(done) = job.run() else { return };
    lock(&sandbox.reports).compacted.push(Compacted::Rewritten(partition, done.cleaned_end()));
    sleep(STEP).await;
    if view.shard.send(Command::InstallCompaction { partition, done }).await.is_ok() {
        lock(&sandbox.reports).compacted.push(Compacted::Installed(partition));
    }
}

pub(super) async fn scrub(node: Arc<Node>, sandbox: Arc<SimSandbox>) {
    loop {
        sleep(STEP).await;
        for partition in held(&node) {
            let mut next =
                node.partitions.get(partition).map(|view| view.reader.log_start_offset());
            while let Some((offset, view)) = next.zip(node.partitions.get(partition)) {
                let was_whole = view.reader.damaged_from().is_none();
                (next, _) = scrubber::scrub(&view, offset, &node.metrics);
                if was_whole && view.reader.damaged_from().is_some() {
                    lock(&sandbox.reports).happened.push("damage found by scrubs");
                }
                sleep(STEP).await;
            }
        }
    }
}

fn held(node: &Node) -> Vec<TopicPartition> {
    let mut ids: Vec<_> = node.partitions.all().iter().map(|view| view.id).collect();
    ids.sort_unstable();
    ids
}
