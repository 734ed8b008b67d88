//! Snapshots of the producers whose batches are offloaded. Each is one record batch, whose content only
//! brokers interpret.
//!
//! A snapshot serves every log that starts at or below its floor, so a sweep keeps only the newest. No
//! manifest lists it, because the manifest is committed before the floor is chosen.

use bytes::Bytes;
use tidemark_protocol::{LeaderEpoch, Offset, batch::Batch, limits::BATCH_BYTES_MAX};

use crate::{Bucket, BucketError, Listed, layout};

/// Stores the snapshot for a floor that the leader of this epoch is about to request.
pub async fn store(
    bucket: &Bucket,
    dir: &str,
    epoch: LeaderEpoch,
    floor: Offset,
    batch: Bytes,
) -> Result<(), BucketError> {
    match bucket.create(&layout::producers(dir, epoch, floor), batch).await {
        // An earlier attempt has stored it.
        Err(BucketError::Conflict { .. }) => Ok(()),
        outcome => outcome,
    }
}

/// The newest snapshot for a log that starts at `start`. `None`: there were no producers, or an earlier
/// release has offloaded the records.
pub async fn load(bucket: &Bucket, dir: &str, start: Offset) -> Result<Option<Batch>, BucketError> {
    let listed = bucket.list(dir).await?;
    if !listed.iter().any(|it| layout::is_manifest(&it.name)) {
        return Err(BucketError::request("list", dir, "the partition has no backup here"));
    }
    let Some(name) = newest(&listed, start) else { return Ok(None) };
    let mut content = bucket.get(name, BATCH_BYTES_MAX as u64).await?;
    let batch = Batch::parse(&mut content).and_then(|it| it.verify_crc().map(|()| it));
    batch.map(Some).map_err(|error| BucketError::corrupt(name, error.to_string()))
}

/// The name of the newest snapshot whose floor is at least `floor_min`.
#[must_use]
pub fn newest(listed: &[Listed], floor_min: Offset) -> Option<&str> {
    let names = listed.iter().map(|it| it.name.as_str());
    names.filter(|name| layout::floor_of(name) >= Some(floor_min)).max()
}
