//! Deletes objects that no manifest needs.
//!
//! An object is deleted when two sweeps, a grace period apart, both found it unreferenced. That
//! leaves time to readers with an older manifest, and to a restore that is about to claim it.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use crate::{Bucket, BucketError, Entry, Listed, Writer, layout, producers};

/// Remembers what the last sweep of one directory found.
#[derive(Debug, Default)]
pub struct Sweeper {
    unreferenced: BTreeSet<String>,
    swept_at: Option<Instant>,
    claimants: BTreeSet<String>,
}

impl Sweeper {
    /// Whether the grace period since the last sweep is over.
    pub fn is_due(&self, grace: Duration) -> bool {
        self.swept_at.is_none_or(|at| at.elapsed() >= grace)
    }

    /// The clusters whose restored topics have kept the last sweep from deleting objects.
    pub fn claimants(&self) -> impl Iterator<Item = &str> {
        self.claimants.iter().map(String::as_str)
    }

    /// Sweeps a partition by a new listing of it. Call it only when it is due. It spares the objects of
    /// `needed`, such as uploads that are not committed yet. A manifest page among them is not read again,
    /// so its entries must be among them too.
    pub async fn sweep(
        &mut self,
        bucket: &Bucket,
        writer: &mut Writer,
        listed: Vec<Listed>,
        needed: &[&Entry],
    ) -> Result<(), BucketError> {
        // A later leader uploads only after its first manifest. If the last sweep has listed one of
        // its objects, this listing has a manifest of it.
        writer.confirm_among(&listed)?;
        let snapshot = producers::newest(&listed, writer.manifest().start + 1);
        let needed = needed.iter().map(|entry| entry.object.as_str()).chain(snapshot);
        let mut referenced = needed.map(str::to_owned).collect();
        bucket.add_all_referenced(writer.dir(), writer.manifest(), &mut referenced).await?;
        self.delete_unreferenced(bucket, listed, referenced).await
    }

    /// Deletes a directory that is no longer written to, except for what other partitions claim.
    /// That takes three calls when it is due. Returns how many objects it found.
    pub async fn purge(&mut self, bucket: &Bucket, dir: &str) -> Result<usize, BucketError> {
        let listed = bucket.list(dir).await?;
        let count = listed.len();
        let names = listed.iter().map(|listed| &listed.name);
        let manifests: Vec<_> = names.filter(|it| layout::is_manifest(it)).cloned().collect();
        if manifests.is_empty() {
            self.delete_unreferenced(bucket, listed, BTreeSet::new()).await?;
        } else {
            *self = Self::default();
            bucket.store().delete(manifests).await?;
        }
        Ok(count)
    }

    /// Like [`Self::purge`], for a topic that no catalog names. Its manifests outlast its records, because only
    /// they show that it was deleted and not lost. No restore can be reading them.
    pub async fn purge_unlisted(&mut self, bucket: &Bucket, dir: &str) -> Result<(), BucketError> {
        let mut listed = bucket.list(dir).await?;
        if !listed.iter().any(|it| layout::is_data(&it.name)) {
            return self.purge(bucket, dir).await.map(drop);
        }
        listed.retain(|it| !layout::is_manifest(&it.name));
        self.delete_unreferenced(bucket, listed, BTreeSet::new()).await
    }

    async fn delete_unreferenced(
        &mut self,
        bucket: &Bucket,
        listed: Vec<Listed>,
        referenced: BTreeSet<String>,
    ) -> Result<(), BucketError> {
        let (mut is_restoring, mut kept, mut claimants) = (false, BTreeSet::new(), BTreeSet::new());
        for Listed { name, .. } in &listed {
            let Some(claimant) = layout::claimant(name) else { continue };
            let Some(manifest) = bucket.manifest(&claimant).await? else {
                is_restoring |= !self.unreferenced.contains(name);
                continue;
            };
            let claimed = bucket.referenced(&claimant, &manifest).await?;
            let dir = layout::partition_of(name).unwrap_or_default();
            let here: Vec<_> = claimed.iter().filter(|it| layout::is_in(it, dir)).collect();
            if here.iter().any(|object| !referenced.contains(*object)) {
                claimants.extend(claimant.split('/').next().map(str::to_owned));
            }
            if !here.is_empty() {
                kept.insert(name.clone());
                kept.extend(claimed);
            }
        }
        let names = listed.into_iter().map(|listed| listed.name);
        let unreferenced = names.filter(|name| !referenced.contains(name) && !kept.contains(name));
        let is_garbage = |name: &String| !is_restoring && self.unreferenced.contains(name);
        let (garbage, marked): (Vec<_>, Vec<_>) = unreferenced.partition(is_garbage);
        if !garbage.is_empty() {
            bucket.store().delete(garbage).await?;
        }
        let (unreferenced, swept_at) = (marked.into_iter().collect(), Some(Instant::now()));
        *self = Self { unreferenced, swept_at, claimants };
        Ok(())
    }
}
