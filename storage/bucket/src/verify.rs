//! Checks that the backup of a partition is complete and intact.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;

use crate::{Bucket, BucketError, Entry, Intact, Listed, Manifest, layout};

/// What [`partition`] has found.
#[derive(Debug, Default)]
pub struct Verified {
    pub objects: u64,
    pub bytes: u64,
    pub problems: Vec<BucketError>,
}

/// The entries of a manifest, compared with a listing.
#[derive(Debug, Default)]
pub struct Inspected {
    /// Those whose objects exist with their sizes.
    pub present: Vec<Entry>,
    /// The others, and the manifest pages that cannot be read.
    pub damaged: Vec<(Entry, BucketError)>,
}

/// Checks that the newest manifest has at least the number `number_min`, and that each of its objects exists
/// with its size. With `is_deep`, also downloads the object and verifies its checksum and those of its
/// batches. Fails only if the store does.
pub async fn partition(
    bucket: &Bucket,
    dir: &str,
    number_min: u64,
    is_deep: bool,
) -> Result<Verified, BucketError> {
    let mut verified = Verified::default();
    let Intact { document, number, damage } = match bucket.intact_manifest(dir).await {
        Err(error @ BucketError::Request { .. }) => return Err(error),
        Err(problem) => return Ok(Verified { problems: vec![problem], ..verified }),
        Ok(intact) => intact,
    };
    let listed = bucket.list(dir).await?;
    verified.problems.extend(damage.or_else(|| lost_manifest(dir, (number, number_min), &listed)));
    let Some((manifest, _)) = document else { return Ok(verified) };
    let Inspected { present, damaged } = inspect(bucket, &manifest, &listed).await?;
    for entry in present.iter().chain(damaged.iter().map(|(entry, _)| entry)) {
        verified.objects += 1;
        verified.bytes += entry.bytes;
    }
    verified.problems.extend(damaged.into_iter().map(|(_, problem)| problem));
    for entry in present.iter().filter(|it| is_deep || manifest.damaged.contains(&it.base)) {
        match read(bucket, dir, entry).await {
            Ok(()) => {}
            Err(error) if error.is_damage() => verified.problems.push(error),
            Err(error) => return Err(error),
        }
    }
    Ok(verified)
}

/// The error if a manifest newer than `number` has existed. A leader uploads objects only after its
/// first manifest.
pub fn lost_manifest(
    dir: &str,
    (number, number_min): (u64, u64),
    listed: &[Listed],
) -> Option<BucketError> {
    // The listing may be newer than `number`.
    let has_any = |is: fn(&str) -> bool| listed.iter().any(|it| is(&it.name));
    let is_orphaned = number == 0 && has_any(layout::is_data) && !has_any(layout::is_manifest);
    let name = layout::numbered(&layout::manifests(dir), number_min.max(1));
    (number < number_min || is_orphaned).then(|| BucketError::missing(&name))
}

/// Compares a manifest with a listing of its partition that is no older, and lists the directories that
/// it was restored from.
pub async fn inspect(
    bucket: &Bucket,
    manifest: &Manifest,
    listed: &[Listed],
) -> Result<Inspected, BucketError> {
    let mut inherited = Vec::new();
    for dir in &manifest.borrowed {
        inherited.extend(bucket.list(dir).await?);
    }
    let sizes: BTreeMap<_, _> =
        listed.iter().chain(&inherited).map(|it| (it.name.as_str(), it.bytes)).collect();
    let (mut inspected, mut entries) = (Inspected::default(), Vec::new());
    let mut pages = bucket.chapters(&manifest.chapters);
    while let Some((page, outcome)) = pages.next().await {
        match outcome {
            Ok(some) => entries.extend(some),
            Err(error) if error.is_damage() => inspected.damaged.push((page.clone(), error)),
            Err(error) => return Err(error),
        }
    }
    for entry in entries.into_iter().chain(manifest.entries.iter().cloned()) {
        match check_size(&entry, sizes.get(entry.object.as_str()).copied()) {
            Ok(()) => inspected.present.push(entry),
            Err(problem) => inspected.damaged.push((entry, problem)),
        }
    }
    Ok(inspected)
}

fn check_size(entry: &Entry, found: Option<u64>) -> Result<(), BucketError> {
    match found {
        None => Err(BucketError::missing(&entry.object)),
        Some(bytes) if bytes != entry.bytes => {
            let problem = format!("it has {bytes} bytes, not {}", entry.bytes);
            Err(BucketError::corrupt(&entry.object, problem))
        }
        Some(_) => Ok(()),
    }
}

/// Fails if the store refuses to download a data object, which a listing does not show. The download ends
/// before its content, so it finds no corruption.
pub async fn probe(bucket: &Bucket, entry: &Entry) -> Result<(), BucketError> {
    match bucket.store().get(entry.object.clone(), 0).await {
        Ok(None) => Err(BucketError::missing(&entry.object)),
        Err(error) if !error.is_damage() => Err(error),
        _ => Ok(()),
    }
}

/// Downloads a data object, and verifies its checksum and those of its batches.
pub async fn read(bucket: &Bucket, dir: &str, entry: &Entry) -> Result<(), BucketError> {
    let object = bucket.object(dir, entry).await?;
    let checked = object.batches(entry.base, entry.end).try_for_each(|batch| batch.verify_crc());
    checked.map_err(|error| BucketError::corrupt(&entry.object, error.to_string()))
}
