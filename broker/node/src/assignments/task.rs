//! The task that applies metadata changes to this broker's logs.

use std::{sync::Arc, time::Duration};

use tidemark_controller::Image;
use tidemark_partitions::log_dirs::LogDirs;
use tidemark_runtime::{disk::Disk, health::Reason, long_scan::long_scan, tasks::Shutdown};
use tidemark_storage::DataDir;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{Assignments, logs::Logs, moved_off::MovedOff};
use crate::Node;

/// Drives [`Assignments`] in a broker.
pub struct AssignmentsTask {
    node: Arc<Node>,
    data_dir: Arc<DataDir<Disk>>,
    dirs: LogDirs,
    assignments: Assignments,
    moved_off: MovedOff,
    assigned: watch::Sender<u64>,
}

impl AssignmentsTask {
    /// `assigned` gets the metadata index up to which the logs are as the metadata says.
    pub fn new(
        node: Arc<Node>,
        data_dir: Arc<DataDir<Disk>>,
        dirs: LogDirs,
        assigned: watch::Sender<u64>,
    ) -> Self {
        let assignments = Assignments::new(node.id, node.incarnation);
        Self { node, data_dir, dirs, assignments, moved_off: MovedOff::default(), assigned }
    }

    /// Opens the logs of everything that was assigned to this broker before it started. They have
    /// no role yet.
    pub async fn open_existing(&mut self, image: &Image) {
        let openings = self.assignments.existing(image);
        let count = openings.len();
        let progress = |open| {
            let progress = format!("recovering logs {open} of {count}");
            self.node.health.raise(Reason::Starting, progress);
        };
        self.logs().open(openings, progress).await;
    }

    /// Follows every image that comes, until shutdown.
    pub async fn run(mut self, mut images: watch::Receiver<Arc<Image>>, shutdown: Shutdown) {
        // One may have come while logs were opened.
        images.mark_changed();
        loop {
            let now_ms = self.node.clock.monotonic_ms();
            let retry_at_ms = self.assignments.retry_at_ms(now_ms, &self.node.partitions);
            let pause = Duration::from_millis(retry_at_ms.unwrap_or(now_ms).saturating_sub(now_ms));
            tokio::select! {
                biased;
                () = shutdown.started() => return,
                changed = images.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let image = Image::clone(&images.borrow_and_update());
                    self.follow(&image).await;
                }
                () = sleep_until(Instant::now() + pause), if retry_at_ms.is_some() => {
                    let now_ms = self.node.clock.monotonic_ms();
                    let openings = self.assignments.retry(now_ms, &self.node.partitions);
                    self.logs().open(openings, |_| ()).await;
                }
            }
        }
    }

    pub async fn follow(&mut self, image: &Image) {
        let follow = || self.assignments.follow(image, &self.node.partitions);
        let Some(changes) = long_scan(image.partition_count() as usize, follow) else { return };
        self.node.behind_since.send_replace(Some(self.node.clock.now()));
        if self.logs().change(changes).await {
            self.assigned.send_replace(image.metadata_index());
            self.moved_off.clear(&self.node, image, &self.dirs.orphans).await;
        }
        self.node.behind_since.send_replace(None);
    }

    fn logs(&self) -> Logs<'_> {
        let node = &self.node;
        let lag_ms = node.config.replica_lag_timeout.as_millis();
        Logs {
            broker_id: node.id,
            replica_lag_ms: u64::try_from(lag_ms).unwrap_or(u64::MAX),
            has_bucket: node.bucket.is_some(),
            data_dir: &self.data_dir,
            dirs: &self.dirs,
            partitions: &node.partitions,
            shards: &node.shards,
            clock: &node.clock,
            metrics: &node.metrics,
            blocking: node.tasks.blocking(),
            shutdown: node.tasks.shutdown(),
        }
    }
}
