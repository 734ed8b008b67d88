//! Decides what a cluster's directory in a bucket holds. Restores and the CLI share this verdict.
//!
//! Invariants:
//! - A directory with any object of a partition, or with a cut that follows a catalog, is a backup. If it has no
//!   catalog, that is damage.
//! - A backup that is damaged, or has records that its catalog does not account for, may have any topic, so it is
//!   never passed over for another.
//! - The first catalog and the first cut only fence other writers. They never pass for those of a cluster
//!   without topics, or of an earlier release. Nor does the catalog that `bucket clean` leaves.

use std::collections::BTreeSet;

use tidemark_protocol::TopicId;

use crate::{Bucket, BucketError, Catalog, Cut, Intact, Listed, layout};

/// The newest catalog and cut of one cluster that can be read.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Backup {
    /// `None` only with `catalog_damage`.
    pub catalog: Option<Catalog>,
    /// Why the newest catalog cannot be read.
    pub catalog_damage: Option<BucketError>,
    pub cut: Cut,
    /// Why the newest cut, or the catalog that it follows, cannot be read.
    pub cut_damage: Option<BucketError>,
    /// The directory of a topic that the catalog lacks, with records from after the cut. The next catalog
    /// is lost, or was not written yet.
    pub unlisted: Option<String>,
}

impl Backup {
    /// `None`: the directory is no backup, or nothing has been copied to it yet.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Option<Self>, BucketError> {
        let Intact { document, damage, .. } = Catalog::load_intact(bucket, cluster_id).await?;
        let catalog = document.map(|(catalog, _)| catalog).filter(|it| it.metadata_index > 0);
        let Some(catalog) = catalog else {
            if damage.is_none() && !has_traces(bucket, cluster_id).await? {
                return Ok(None);
            }
            let catalog_damage =
                damage.or_else(|| Some(BucketError::missing(&layout::catalog(cluster_id))));
            return Ok(Some(Self { catalog_damage, ..Self::default() }));
        };
        let mut backup = Self { catalog_damage: damage, ..Self::default() };
        if !is_cleaned(&catalog) {
            (backup.cut, backup.cut_damage) = catalog.cut(bucket, cluster_id).await?;
            let is_first_cut = backup.cut.catalog_index == 0 && catalog.lag_ms.is_some();
            if is_first_cut && !catalog.has_undated_topics() {
                backup.cut.at_ms.get_or_insert(0);
            }
            backup.unlisted = find_unlisted(bucket, cluster_id, &catalog, &backup.cut).await?;
        }
        backup.catalog = Some(catalog);
        Ok(Some(backup))
    }

    /// Whether `bucket clean` has deleted it, except for the objects that restored topics use.
    pub fn is_cleaned(&self) -> bool {
        self.catalog_damage.is_none() && self.catalog.as_ref().is_some_and(is_cleaned)
    }

    pub fn damage(&self) -> impl Iterator<Item = &BucketError> {
        self.catalog_damage.iter().chain(&self.cut_damage)
    }

    /// Whether it may have a topic whose name counts.
    pub fn may_have(&self, counts: impl Fn(&str) -> bool) -> bool {
        let mut topics = self.catalog.iter().flat_map(|catalog| &catalog.topics);
        self.damage().next().is_some()
            || self.unlisted.is_some()
            || topics.any(|topic| counts(&topic.name))
    }
}

fn is_cleaned(catalog: &Catalog) -> bool {
    catalog.interval_ms == 0
}

/// Whether the directory shows that the cluster had more than its first catalog.
async fn has_traces(bucket: &Bucket, cluster_id: &str) -> Result<bool, BucketError> {
    let Intact { document, damage, .. } = Cut::load(bucket, cluster_id).await?;
    if damage.is_some() || document.is_some_and(|(cut, _)| cut.catalog_index > 0) {
        return Ok(true);
    }
    let listed = bucket.list(&layout::topics(cluster_id)).await?;
    Ok(listed.iter().any(|it| layout::is_manifest(&it.name) || layout::is_data(&it.name)))
}

/// See [`Backup::unlisted`]. Manifests alone do not count, because a restore writes them before it creates the
/// topic. Records from before the cut are those of a topic that came and went between two catalogs.
async fn find_unlisted(
    bucket: &Bucket,
    cluster_id: &str,
    catalog: &Catalog,
    cut: &Cut,
) -> Result<Option<String>, BucketError> {
    let known: BTreeSet<_> = catalog.topics.iter().map(|topic| topic.id).collect();
    let dirs = bucket.store().list_dirs(layout::topics(cluster_id)).await?;
    for id in dirs.iter().filter_map(|dir| TopicId::parse(dir)).filter(|id| !known.contains(id)) {
        let dir = layout::topic(cluster_id, id);
        let listed = bucket.list(&dir).await?;
        let data: Vec<_> = listed.iter().filter(|it| layout::is_data(&it.name)).collect();
        for objects in data.chunk_by(|a, b| partition_of(a) == partition_of(b)) {
            let manifest = bucket.intact_manifest(partition_of(objects[0])).await?.document;
            let newest_ms =
                manifest.and_then(|(it, _)| Some(it.entries.last()?.marks.last()?.until_ms));
            let is_later = match newest_ms.zip(cut.at_ms) {
                Some((newest_ms, cut_ms)) => newest_ms > cut_ms,
                // The store's times are the last resort, because a copy of the bucket may not keep them.
                None => objects.iter().any(|it| it.modified_ms >= catalog.written_ms),
            };
            if is_later {
                return Ok(Some(dir));
            }
        }
    }
    Ok(None)
}

fn partition_of(object: &Listed) -> &str {
    object.name.rsplit_once('/').map_or("", |(dir, _)| dir)
}
