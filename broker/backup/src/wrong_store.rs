//! Keeps a node from relying on an empty store that has taken the place of its bucket, such as a directory
//! that is not mounted. What it wrote there would be missing later.
//!
//! All nodes can lose the store together, so each needs its own evidence. It creates an object in the first
//! store that it finds at a URL, notes that in a file, and never creates it again.

use std::time::Duration;

use bytes::Bytes;
use tidemark_bucket::{BucketError, layout};
use tidemark_protocol::batch::crc32c;
use tidemark_storage::disk::Disk as _;
use tokio::time::sleep;

use crate::{Context, catalog::is_in_charge};

const RECHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
const FILE: &str = "bucket-in-use";
const FILE_BYTES_MAX: usize = 64 << 10;
const OBJECT_CONTENT: &[u8] = b"Tidemark knows its bucket by this object. Do not delete it.\n";

/// Fails if this node must not rely on the store.
pub(super) async fn check(context: Context<'_>) -> Result<(), BucketError> {
    let Context { node, handle } = context;
    let is_recorded = is_recorded(context).await?;
    let (store, name) = (handle.bucket.store(), layout::in_use(&node.cluster_id));
    if !is_recorded {
        store.create(name.clone(), Bytes::from_static(OBJECT_CONTENT)).await?;
    }
    if store.size(name.clone()).await?.is_none() {
        return Err(BucketError::Config(format!(
            "the store lacks {name}, which this node has created at the same `bucket_url`; mount the \
             directory or correct the endpoint. To use this store from now on, delete {}",
            handle.data_dir.join(FILE).display()
        )));
    }
    if !is_recorded {
        record(context).await;
    }
    Ok(())
}

/// Suspends the backup of a running node for as long as its store is the wrong one. A store that
/// does not respond changes nothing.
pub(super) async fn recheck(context: Context<'_>) -> Result<(), BucketError> {
    let Context { node, handle } = context;
    if handle.suspend_if_replaced(&node.cluster_id).await? {
        check(context).await?;
    }
    let mut state = handle.state();
    if !std::mem::replace(&mut state.is_writable, true) {
        // The leaders look for the objects that they have written to the other store.
        state.lost_at = Some(node.clock.now());
    }
    Ok(())
}

/// Checks the store for as long as this node runs. The active controller's does that in each of its rounds.
pub(super) async fn watch(context @ Context { node, handle }: Context<'_>) {
    loop {
        sleep(handle.timing.commit.max(RECHECK_INTERVAL_MIN)).await;
        let checked = if is_in_charge(node) { Ok(()) } else { recheck(context).await };
        let mut state = handle.state();
        state.check_problem = checked.err().filter(|_| !state.is_writable).map(|it| it.to_string());
    }
}

/// Another URL or another cluster id begins another backup.
fn content(Context { node, .. }: Context<'_>) -> String {
    let url = node.config.bucket_url.as_ref().map_or_default(ToString::to_string);
    with_checksum(&format!("{} {}", node.cluster_id, url.trim_end_matches('/')))
}

fn with_checksum(text: &str) -> String {
    format!("{text} {:08x}\n", crc32c(text.as_bytes()))
}

/// Whether the file shows that it belongs to another backup. A corrupt one may belong to this one.
fn names_another(stored: &[u8], own: &str) -> bool {
    let stored = String::from_utf8_lossy(stored);
    stored != own && stored.rsplit_once(' ').is_some_and(|(text, _)| with_checksum(text) == stored)
}

async fn is_recorded(context: Context<'_>) -> Result<bool, BucketError> {
    let Context { node, handle } = context;
    let (disk, path) = (handle.disk.clone(), handle.data_dir.join(FILE));
    let read = move || disk.read_file(&path, FILE_BYTES_MAX);
    match node.tasks.blocking().run("bucket-marker", read).await {
        Some(Ok(stored)) => Ok(stored.is_some_and(|it| !names_another(&it, &content(context)))),
        // Like a corrupt file, it may belong to this backup.
        Some(Err(_unreadable)) => Ok(true),
        None => Err(BucketError::Config("the node is stopping".to_owned())),
    }
}

/// A failure does not stop the backup, because offloading may be what frees a full disk. The next
/// check tries again.
async fn record(context: Context<'_>) {
    let Context { node, handle } = context;
    let (disk, path, content) = (handle.disk.clone(), handle.data_dir.join(FILE), content(context));
    let write = move || disk.write_file(&path, content.as_bytes());
    if let Some(Err(error)) = node.tasks.blocking().run("bucket-marker", write).await {
        tracing::warn!(%error, "cannot note which bucket is in use");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_file_names_another_backup() {
        let own = with_checksum("cluster file:///backup");
        assert!(names_another(with_checksum("cluster file:///other").as_bytes(), &own));
        for at in 0..own.len() {
            let mut stored = own.clone().into_bytes();
            assert!(!names_another(&stored[..=at], &own));
            stored[at] ^= 1;
            assert!(!names_another(&stored, &own));
        }
    }
}
