//! Whether internode connections require TLS.
//!
//! This follows the cluster's metadata: while certificates are rolled out to a running cluster,
//! nodes without one are still served. A file in the data directory persists the state, because a
//! node that has just started has no metadata yet, and must not be lured into a rogue cluster.
//!
//! A node that has just gained `security_dir` does not follow the metadata until it has settled in:
//! it would cut itself off from the nodes that the rolling restart has not reached yet.

use std::{
    fs::{self, File},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use tidemark_controller::Image;
use tidemark_runtime::tasks::Shutdown;
use tokio::{sync::watch, task::spawn_blocking};

const MARKER_FILE: &str = "enforced";
/// Marks the data directory of a node that has run without `security_dir`, and has not settled in since.
pub const UNSECURED_FILE: &str = "unsecured";

#[derive(Debug)]
pub(super) struct Enforcement {
    marker: PathBuf,
    is_in_force: AtomicBool,
    /// This process knows why it is in force, so newer metadata may end it. What a file says may be newer than the
    /// metadata at hand.
    may_end: AtomicBool,
    /// Whether the node has gained `security_dir`, and has not settled in.
    is_new: watch::Sender<bool>,
}

impl Enforcement {
    pub(super) fn read(data_dir: &std::path::Path) -> Self {
        let marker = data_dir.join(MARKER_FILE);
        // If the disk cannot tell, assuming TLS is the safe choice.
        let is_in_force = AtomicBool::new(marker.try_exists().unwrap_or(true));
        let is_new = watch::Sender::new(data_dir.join(UNSECURED_FILE).exists());
        Self { marker, is_in_force, may_end: AtomicBool::new(false), is_new }
    }

    pub(super) fn is_new(&self) -> bool {
        *self.is_new.borrow()
    }

    pub(super) async fn settle(&self) {
        if !self.is_new.send_replace(false) {
            return;
        }
        let marker = self.marker.with_file_name(UNSECURED_FILE);
        let removed = spawn_blocking(move || fs::remove_file(marker)).await;
        if let Err(error) = removed.expect("removing a file does not panic") {
            tracing::warn!(%error, "cannot store that this node has a `security_dir`");
        }
    }

    pub(super) fn is_in_force(&self) -> bool {
        self.is_in_force.load(Ordering::Relaxed)
    }

    pub(super) async fn begin(&self) {
        self.may_end.store(true, Ordering::Relaxed);
        self.set(true).await;
    }

    /// Follows the metadata until shutdown.
    pub(super) async fn follow(&self, mut images: watch::Receiver<Arc<Image>>, shutdown: Shutdown) {
        let following = async {
            let mut is_new = self.is_new.subscribe();
            is_new.wait_for(|is_new| !is_new).await.map(drop).expect("`self` has the sender");
            loop {
                let (is_known, enforced) = {
                    let image = images.borrow_and_update();
                    (image.metadata_index() > 0, image.access().enforced)
                };
                if enforced {
                    self.begin().await;
                } else if is_known && self.may_end.load(Ordering::Relaxed) {
                    self.set(false).await;
                }
                if images.changed().await.is_err() {
                    return;
                }
            }
        };
        shutdown.or_stop(following).await;
    }

    async fn set(&self, is_in_force: bool) {
        if self.is_in_force.swap(is_in_force, Ordering::Relaxed) == is_in_force {
            return;
        }
        let marker = self.marker.clone();
        let write = move || {
            if is_in_force {
                File::create(marker).and_then(|file| file.sync_all())
            } else {
                fs::remove_file(marker)
            }
        };
        let written = spawn_blocking(write).await.expect("writing a file does not panic");
        if let Err(error) = written {
            // For example because the disk is full. It counts for this process all the same.
            tracing::warn!(%error, "cannot store whether all nodes require certificates");
        }
    }
}
