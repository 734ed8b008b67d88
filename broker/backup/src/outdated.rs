//! Keeps an old copy of a single node's data directory from writing to the original's backup.
//!
//! Only that node writes its cluster's catalogs, so none is newer than its start. But each start adds to
//! its metadata, and after a few the copy would no longer look older. A file keeps the finding.
//! A copy that is not older is found by a [`roll_call`].

use tidemark_bucket::{BucketError, Catalog};
use tidemark_storage::disk::Disk as _;

use crate::{Context, roll_call};

/// It has the URL of the bucket that was found ahead of this node.
const FILE: &str = "bucket-is-ahead";
const URL_BYTES_MAX: usize = 64 << 10;

/// Fails if this node must not write to the bucket.
pub(super) async fn check(context: Context<'_>) -> Result<(), BucketError> {
    let Context { node, handle } = context;
    let stored_index = handle.stored_index.filter(|_| !node.config.has_other_controllers());
    let Some(stored_index) = stored_index else { return Ok(()) };
    let catalog = match Catalog::load_intact(&handle.bucket, &node.cluster_id).await {
        // The next catalog replaces it.
        Err(error) if error.is_damage() => None,
        loaded => loaded?.document,
    };
    let is_older = catalog.as_ref().is_some_and(|(it, _)| it.metadata_index > stored_index);
    require_unmarked(context, is_older).await?;
    if let Some((catalog, _)) = &catalog
        && Box::pin(roll_call::finds_another(context, catalog)).await?
    {
        return require_unmarked(context, true).await;
    }
    Ok(())
}

/// Fails if the bucket is ahead, or was found to be earlier. It writes the file for a new finding.
async fn require_unmarked(
    Context { node, handle }: Context<'_>,
    is_ahead: bool,
) -> Result<(), BucketError> {
    let url = node.config.bucket_url.as_ref().map_or_default(ToString::to_string);
    let (disk, path) = (handle.disk.clone(), handle.data_dir.join(FILE));
    let was_ahead = move || {
        let is_marked =
            disk.read_file(&path, URL_BYTES_MAX)?.is_some_and(|it| it == url.as_bytes());
        if is_ahead && !is_marked {
            disk.write_file(&path, url.as_bytes())?;
        }
        Ok::<_, tidemark_storage::DiskError>(is_marked)
    };
    match node.tasks.blocking().run("bucket-marker", was_ahead).await {
        Some(Ok(false)) if !is_ahead => Ok(()),
        Some(Err(error)) if !is_ahead => Err(BucketError::Config(error.to_string())),
        _ => Err(ahead()),
    }
}

pub(super) fn ahead() -> BucketError {
    BucketError::Config(
        "the bucket has newer metadata than this node, or another process was found using it, so this \
         node, or another one with the same bucket, runs on a copy of a data directory; stop that copy, \
         or see \"The bucket is ahead of the cluster\" in the manual"
            .to_owned(),
    )
}
