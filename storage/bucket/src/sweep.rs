//! Deletes objects that no manifest needs.
//!
//! An object is deleted when two sweeps, a grace period apart, both found it unreferenced. That
//! leaves time to readers with an older manifest, and to a restore that is about to claim it.
//!
//! Invariant: a listing only nominates objects. The documents that protect objects, manifests and
//! the [register](crate::Register) of claims, are read by name. A claimant whose manifest is not
//! found protects the whole partition.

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

    /// Whether the next sweep may delete anything.
    pub fn has_candidates(&self) -> bool {
        !self.unreferenced.is_empty()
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
        // A later leader uploads objects only after its first manifest. So if the last sweep has
        // listed one of that leader's objects, this listing has one of its manifests.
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
        if count > 0 {
            bucket.release_claims_of(dir).await?;
        }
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
        let mut names: BTreeSet<_> = listed.into_iter().map(|listed| listed.name).collect();
        names.retain(|name| !referenced.contains(name));
        let claimed = self.examine_claims(bucket, &names, &referenced).await?;
        names.retain(|name| !claimed.objects.contains(name));
        let is_garbage = |name: &String| {
            self.unreferenced.contains(name)
                && layout::partition_of(name).is_none_or(|dir| !claimed.partitions.contains(dir))
        };
        let (garbage, marked): (Vec<_>, Vec<_>) = names.into_iter().partition(is_garbage);
        if let Some(first) = garbage.first() {
            bucket.release_claims(layout::cluster_of(first), claimed.obsolete).await?;
            bucket.store().delete(garbage).await?;
        }
        let unreferenced = marked.into_iter().collect();
        let swept_at = Some(Instant::now());
        *self = Self { unreferenced, swept_at, claimants: claimed.claimants };
        Ok(())
    }

    /// Finds which of these objects other partitions need, although their own partition does not.
    async fn examine_claims(
        &self,
        bucket: &Bucket,
        names: &BTreeSet<String>,
        referenced: &BTreeSet<String>,
    ) -> Result<Claimed, BucketError> {
        let mut found = Claimed::default();
        let Some(first) = names.first() else { return Ok(found) };
        let register = bucket.claims(layout::cluster_of(first)).await?;
        let dirs: BTreeSet<_> =
            names.iter().filter_map(|name| layout::partition_of(name)).collect();
        let registered: BTreeSet<_> = dirs.into_iter().flat_map(|dir| register.held(dir)).collect();
        let listed: BTreeSet<_> = names.iter().map(String::as_str).collect();
        for &claim in registered.union(&listed) {
            let Some(claimant) = layout::claimant(claim) else { continue };
            let dir = layout::partition_of(claim).unwrap_or_default();
            let cluster_id = layout::cluster_of(&claimant);
            let Some(manifest) = bucket.manifest(&claimant).await? else {
                // A restore may be about to write the claimant's manifest. A backup that was
                // deleted by hand has not released its claims.
                let is_held = registered.contains(claim)
                    && bucket.store().size(layout::in_use(cluster_id)).await?.is_some();
                if is_held || names.contains(claim) && !self.unreferenced.contains(claim) {
                    found.partitions.insert(dir.to_owned());
                }
                continue;
            };
            let mut needed = bucket.referenced(&claimant, &manifest).await?;
            needed.retain(|name| layout::is_in(name, dir));
            if !needed.is_subset(referenced) {
                found.claimants.insert(cluster_id.to_owned());
            }
            if needed.is_empty() {
                found.obsolete.extend(registered.contains(claim).then(|| claim.to_owned()));
            } else {
                found.objects.insert(claim.to_owned());
                found.objects.append(&mut needed);
            }
        }
        Ok(found)
    }
}

/// What the claims on a directory spare.
#[derive(Default)]
struct Claimed {
    objects: BTreeSet<String>,
    /// The directories in which it is unknown what is needed.
    partitions: BTreeSet<String>,
    /// See [`Sweeper::claimants`].
    claimants: BTreeSet<String>,
    /// The registered claims whose claimants need nothing here any more.
    obsolete: BTreeSet<String>,
}
