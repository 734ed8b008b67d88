//! Copies the cluster's feature level into the data directory's format version, so that a build
//! below the level refuses the directory at once. A broker has no other metadata on its disk.

use std::{sync::Arc, time::Duration};

use tidemark_controller::FeatureLevel;
use tidemark_runtime::{disk::Disk, tasks::Shutdown};
use tidemark_storage::{DataDir, data_dir::DIRECTORY_VERSION_MAX};
use tokio::time::sleep;

use super::minimum_level::is_reached;
use crate::Node;

/// Pause after a failed write, for example on a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

const _: () = assert!(
    FeatureLevel::LATEST.number() as u16 == DIRECTORY_VERSION_MAX,
    "a build must open the directories that it writes"
);

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, data_dir: Arc<DataDir<Disk>>, shutdown: Shutdown) {
    shutdown.or_stop(follow(&node, &data_dir)).await;
}

async fn follow(node: &Node, data_dir: &Arc<DataDir<Disk>>) {
    let mut images = node.images.clone();
    let mut stored = None;
    loop {
        let raised = images
            .wait_for(|image| is_reached(image) && Some(image.feature_level()) > stored)
            .await;
        let Ok(level) = raised.map(|image| image.feature_level()) else { return };
        let data_dir = Arc::clone(data_dir);
        let write = move || data_dir.raise_version(level.number().into());
        match node.tasks.blocking().run("directory-version", write).await {
            Some(Ok(())) => stored = Some(level),
            Some(Err(error)) => {
                tracing::warn!(%error, %level, "cannot store the feature level in the data directory; retrying");
                sleep(RETRY_PAUSE).await;
            }
            None => return,
        }
    }
}
