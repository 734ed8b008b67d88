//! Keeps a copy of a single node from taking over the backup of an original that is still running.
//!
//! A copy may have the newest metadata, so the contents of the bucket do not tell it from a restart. The node
//! therefore asks through the bucket whether another process is using the backup, and waits for an answer.
//!
//! A restart in the same *place* need not ask: in the same directory and the same boot of the machine, the
//! directory's lock proves that the last process has ended. The file [`FILE`] has the place of that process.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use tidemark_bucket::{BucketError, Catalog, layout};
use tidemark_storage::disk::Disk as _;
use tokio::time::{Instant, sleep};

use crate::Context;

const FILE: &str = "bucket-writer";
const BYTES_MAX: u32 = 64 << 10;
/// Only Linux has it. Elsewhere, the directory alone identifies the place.
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Beyond two [intervals](interval), this is left for the requests of the answer.
const ANSWER_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Other controllers refuse a copy themselves, and a simulated node has no real directory.
fn takes_part(Context { node, handle }: Context<'_>) -> bool {
    handle.stored_index.is_some()
        && !node.config.has_other_controllers()
        && node.tasks.sandbox.is_none()
}

/// How often a node with this `bucket_lag` looks for a roll call. Other releases rely on it.
fn interval(lag: Duration) -> Duration {
    (lag / 8).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Whether another process is using this node's backup, which has this catalog. It waits for an answer only in a new place.
pub(super) async fn finds_another(
    context: Context<'_>,
    catalog: &Catalog,
) -> Result<bool, BucketError> {
    if !takes_part(context) || !is_in_new_place(context).await? {
        return Ok(false);
    }
    let Context { node, handle } = context;
    let (store, token) = (handle.bucket.store(), node.tasks.random_seed());
    let call = layout::roll_call(&node.cluster_id);
    let answer = layout::roll_call_answer(&node.cluster_id, token);
    // An interrupted roll call may have left its object.
    store.delete(vec![call.clone()]).await?;
    store.create(call.clone(), token.to_string().into()).await?;
    let their_lag = catalog.lag_ms.map_or(Duration::MAX, Duration::from_millis);
    let wait = 2 * interval(their_lag) + ANSWER_TIME;
    tracing::info!(?wait, "checking that no other copy of this node is using the bucket");
    let deadline = Instant::now() + wait;
    loop {
        sleep(POLL_INTERVAL).await;
        let is_late = Instant::now() >= deadline;
        // Read first, because the other process answers before it deletes the roll call.
        let is_open = read_token(context).await? == Some(token);
        if store.size(answer.clone()).await?.is_some() {
            // A failure leaves only an empty object behind.
            drop(store.delete(vec![answer]).await);
            return Ok(true);
        }
        if !is_open {
            return Err(BucketError::Conflict { name: call });
        }
        if is_late {
            store.delete(vec![call]).await?;
            return Ok(false);
        }
    }
}

/// Records this process as the one that uses the backup, and answers roll calls for as long as it runs.
pub(super) async fn attend(context: Context<'_>) {
    if !takes_part(context) {
        return;
    }
    if let Err(error) = record_place(context).await {
        tracing::warn!(%error, "cannot note that this directory writes to the bucket");
    }
    loop {
        if let Err(error) = answer(context).await {
            // The catalog's round reports a store that fails.
            tracing::debug!(%error, "cannot answer a roll call");
        }
        sleep(interval(context.handle.timing.lag)).await;
    }
}

async fn answer(context @ Context { node, handle }: Context<'_>) -> Result<(), BucketError> {
    let Some(token) = read_token(context).await? else { return Ok(()) };
    let store = handle.bucket.store();
    store.create(layout::roll_call_answer(&node.cluster_id, token), "".into()).await?;
    tracing::warn!("a copy of this node was started with the same bucket, and is refused");
    store.delete(vec![layout::roll_call(&node.cluster_id)]).await
}

async fn read_token(Context { node, handle }: Context<'_>) -> Result<Option<u64>, BucketError> {
    let name = layout::roll_call(&node.cluster_id);
    let content = handle.bucket.store().get(name, BYTES_MAX.into()).await?;
    Ok(content.and_then(|content| str::from_utf8(&content).ok()?.parse().ok()))
}

/// Without the file, no process that answers roll calls has used this directory with a bucket.
async fn is_in_new_place(Context { node, handle }: Context<'_>) -> Result<bool, BucketError> {
    let (disk, dir) = (handle.disk.clone(), handle.data_dir.clone());
    let url = node.config.bucket_url.as_ref().map_or_default(ToString::to_string);
    let compare = move || match disk.read_file(&dir.join(FILE), BYTES_MAX as usize) {
        Ok(None) => false,
        Ok(Some(stored)) => !place(&dir, &url).is_ok_and(|own| stored == own.as_bytes()),
        Err(_unreadable) => true,
    };
    let compared = node.tasks.blocking().run("bucket-marker", compare).await;
    compared.ok_or_else(|| BucketError::Config("the node is stopping".to_owned()))
}

async fn record_place(Context { node, handle }: Context<'_>) -> io::Result<()> {
    let (disk, dir) = (handle.disk.clone(), handle.data_dir.clone());
    let url = node.config.bucket_url.as_ref().map_or_default(ToString::to_string);
    let write = move || {
        disk.write_file(&dir.join(FILE), place(&dir, &url)?.as_bytes()).map_err(io::Error::other)
    };
    node.tasks.blocking().run("bucket-marker", write).await.unwrap_or(Ok(()))
}

/// Names the boot, the directory and the bucket. Blocks on the disk.
fn place(dir: &Path, url: &str) -> io::Result<String> {
    let (boot_id, dir) = (fs::read_to_string(BOOT_ID_FILE).unwrap_or_default(), fs::metadata(dir)?);
    Ok(format!("{} {} {} {url}\n", boot_id.trim(), dir.dev(), dir.ino()))
}
