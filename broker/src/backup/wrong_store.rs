//! Keeps a cluster's only broker from writing to an empty store that has taken the place of its bucket,
//! such as a directory that is not mounted. Records that it offloaded there would be missing later.
//!
//! With several brokers, the others notice that. A single one needs its own evidence: a file says that
//! the store at this URL has had the cluster's catalog, and the last catalog is never deleted.

use tidemark_bucket::{BucketError, layout};
use tidemark_storage::disk::Disk as _;
use tokio::time::sleep;

use super::{CHECK_INTERVAL, Context};

const FILE: &str = "bucket-in-use";
const FILE_BYTES_MAX: usize = 64 << 10;

/// Fails if this node must not write to the store.
pub(super) async fn check(context: Context<'_>) -> Result<(), BucketError> {
    if context.node.image().brokers().len() > 1
        || !is_recorded(context).await?
        || has_catalog(context).await?
    {
        return Ok(());
    }
    Err(BucketError::Config(format!(
        "the store lacks the backup that this node has written to the same `bucket_url`; mount the \
         directory or correct the endpoint. To begin a new backup in this store, delete {}",
        context.handle.data_dir.join(FILE).display()
    )))
}

/// Writes the file as soon as the store has a catalog.
pub(super) async fn record_use(context: Context<'_>) {
    if is_recorded(context).await.unwrap_or(false) {
        return;
    }
    let Context { node, handle } = context;
    loop {
        // Whoever writes the catalog reports a store that fails, and the disk watch a disk that does.
        if has_catalog(context).await.unwrap_or(false) {
            let (disk, path) = (handle.disk.clone(), handle.data_dir.join(FILE));
            let content = content(context);
            let write = move || disk.write_file(&path, content.as_bytes());
            if let Some(Ok(())) = node.tasks.blocking().run("bucket-marker", write).await {
                return;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Another URL or another cluster id begins another backup.
fn content(Context { node, .. }: Context<'_>) -> String {
    let url = node.config.bucket_url.as_ref().map(ToString::to_string).unwrap_or_default();
    format!("{} {url}\n", node.cluster_id)
}

async fn is_recorded(context: Context<'_>) -> Result<bool, BucketError> {
    let Context { node, handle } = context;
    let (disk, path) = (handle.disk.clone(), handle.data_dir.join(FILE));
    let read = move || disk.read_file(&path, FILE_BYTES_MAX);
    match node.tasks.blocking().run("bucket-marker", read).await {
        Some(Ok(stored)) => Ok(stored.is_some_and(|it| it == content(context).as_bytes())),
        Some(Err(error)) => Err(BucketError::Config(error.to_string())),
        None => Err(BucketError::Config("the node is stopping".to_owned())),
    }
}

async fn has_catalog(Context { node, handle }: Context<'_>) -> Result<bool, BucketError> {
    Ok(!handle.bucket.list(&layout::catalog(&node.cluster_id)).await?.is_empty())
}
