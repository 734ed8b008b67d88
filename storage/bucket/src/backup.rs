//! Decides what a cluster's directory in a bucket holds. Restores and the CLI share this verdict.
//!
//! Invariants:
//! - A directory with any object of a partition, or with a cut that follows a catalog, is a backup. If it has no
//!   catalog, that is damage.
//! - A backup that is damaged, or has records that its catalog does not account for, may have any topic, so it is
//!   never passed over for another.
//! - The records of a topic that the catalog lacks count as lost, unless their manifest shows that the topic
//!   existed in metadata that the catalog has followed, and so was deleted. That depends on no clock.
//! - The first catalog and the first cut only fence other writers. They never pass for those of a cluster
//!   without topics, or of an earlier release. Nor does the catalog that `bucket clean` leaves.

use std::collections::BTreeSet;

use tidemark_protocol::TopicId;

use crate::{Bucket, BucketError, Catalog, Cut, Intact, Listed, Manifest, layout, old_data};

/// The newest catalog and cut of one cluster that can be read.
#[derive(Debug, Default)]
pub struct Backup {
    /// `None` only with `catalog_damage`.
    pub catalog: Option<Catalog>,
    /// Why the newest catalog cannot be read.
    pub catalog_damage: Option<BucketError>,
    pub cut: Cut,
    /// Why the newest cut, or the catalog that it follows, cannot be read.
    pub cut_damage: Option<BucketError>,
    /// The directory of a topic with records that is newer than the catalog. The next catalog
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

/// See [`Backup::unlisted`].
pub async fn find_unlisted(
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
        for objects in listed.chunk_by(|a, b| partition_of(a) == partition_of(b)) {
            let signs: Vec<_> = objects.iter().filter(|it| may_show_records(it)).collect();
            let Some(first) = signs.first() else { continue };
            let newest = bucket.intact_manifest(partition_of(first)).await?.document;
            if newest.is_none_or(|(manifest, _)| has_later_records(&manifest, &signs, catalog, cut))
            {
                return Ok(Some(dir));
            }
        }
    }
    Ok(None)
}

/// A first manifest does not: a leader's is empty, and a restore writes its own before the topic exists.
fn may_show_records(Listed { name, .. }: &Listed) -> bool {
    layout::is_data(name) || (layout::is_manifest(name) && layout::number_of(name) > Some(1))
}

/// Whether a partition that the catalog lacks has records, and nothing shows that its topic was deleted.
/// `signs` are its objects that [may show records](may_show_records).
fn has_later_records(manifest: &Manifest, signs: &[&Listed], catalog: &Catalog, cut: &Cut) -> bool {
    if let Some(index) = manifest.existed_at_index {
        let has_records =
            !manifest.entries.is_empty() || signs.iter().any(|it| layout::is_data(&it.name));
        return has_records && index > catalog.metadata_index.max(cut.compared_index);
    }
    let last = manifest.entries.last();
    if manifest.number == 1 && manifest.restored.is_some() {
        // A restore uploads at most the markers that end its transactions. The rest is a leader's.
        return signs.iter().any(|it| last.is_none_or(|last| last.object != it.name));
    }
    old_data::has_later_records(manifest, signs, catalog, cut)
}

fn partition_of(object: &Listed) -> &str {
    layout::partition_of(&object.name).unwrap_or_default()
}
