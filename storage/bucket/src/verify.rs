//! Checks that the backup of a partition is complete and intact.

use std::collections::BTreeMap;

use crate::{Bucket, BucketError, Entry, layout};

/// What [`partition`] has found.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Verified {
    pub objects: u64,
    pub bytes: u64,
    pub problems: Vec<BucketError>,
}

/// Checks that each object of the newest manifest exists with its size. With `is_deep`, also
/// downloads it and verifies its checksum and those of its batches. Fails only if the store does.
pub async fn partition(bucket: &Bucket, dir: &str, is_deep: bool) -> Result<Verified, BucketError> {
    let mut verified = Verified::default();
    let Some(Some(manifest)) = verified.note(bucket.manifest(dir).await)? else {
        return Ok(verified);
    };
    let mut sizes = BTreeMap::new();
    for dir in manifest.borrowed.iter().map(String::as_str).chain([dir]) {
        let objects = bucket.list(dir).await?.into_iter();
        let objects = objects.filter(|listed| !layout::is_manifest(&listed.name));
        sizes.extend(objects.map(|listed| (listed.name, listed.bytes)));
    }
    let mut entries = Vec::new();
    for chapter in &manifest.chapters {
        entries.extend(verified.note(bucket.chapter(chapter).await)?.unwrap_or_default());
    }
    for entry in entries.iter().chain(&manifest.entries) {
        let outcome = match sizes.get(&entry.object) {
            None => Err(BucketError::missing(&entry.object)),
            Some(bytes) if *bytes != entry.bytes => {
                let problem = format!("it has {bytes} bytes, not {}", entry.bytes);
                Err(BucketError::corrupt(&entry.object, problem))
            }
            Some(_) if is_deep => read(bucket, dir, entry).await,
            Some(_) => Ok(()),
        };
        verified.note(outcome)?;
        verified.objects += 1;
        verified.bytes += entry.bytes;
    }
    Ok(verified)
}

async fn read(bucket: &Bucket, dir: &str, entry: &Entry) -> Result<(), BucketError> {
    let object = bucket.object(dir, entry).await?;
    let checked = object.batches(entry.base, entry.end).try_for_each(|batch| batch.verify_crc());
    checked.map_err(|error| BucketError::corrupt(&entry.object, error.to_string()))
}

impl Verified {
    /// Records a problem of the data. A failed request says nothing about it, and is returned.
    fn note<T>(&mut self, outcome: Result<T, BucketError>) -> Result<Option<T>, BucketError> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error @ BucketError::Request { .. }) => Err(error),
            Err(problem) => {
                self.problems.push(problem);
                Ok(None)
            }
        }
    }
}
