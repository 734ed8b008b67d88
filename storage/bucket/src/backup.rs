//! Decides what a cluster's directory in a bucket holds. Restores and the CLI share this verdict.
//!
//! Invariants:
//! - A directory with a cut, or with any object of a partition, is a backup. If it has no catalog, that is damage.
//! - A backup that is damaged, or has records that its catalog does not account for, may have any topic, so it is
//!   never passed over for another.
//! - A topic that the catalog lacks counts as missing, unless it had records well before a cut that lacks it too, and so
//!   was deleted.
//! - The first catalog only fences other writers. It never passes for that of a cluster without topics. Nor does
//!   the catalog that `bucket clean` leaves.

use std::collections::BTreeSet;

use tidemark_protocol::{
    TimestampMs, TopicId, TopicPartition, limits::TOPIC_PARTITIONS_MAX, messages::TopicSettings,
};

use crate::{
    Bucket, BucketError, Catalog, CatalogTopic, Intact, Listed, Manifest, TimeCut,
    consistent::ConsistentCut, layout,
};

/// Brokers keep their clocks at least this close to each other.
const CLOCK_OFFSET_MS: i64 = 30_000;

/// The newest documents of one cluster that can be read.
#[derive(Debug, Default)]
pub struct Backup {
    /// Empty if none can be read.
    pub catalog: Catalog,
    /// Why the newest catalog cannot be read.
    pub catalog_damage: Option<BucketError>,
    pub cut: Option<ConsistentCut>,
    /// Empty unless 0.4.0 or 0.5.0 has written the catalog.
    pub time_cut: TimeCut,
    /// Why the newest cut cannot be read.
    pub cut_damage: Option<BucketError>,
    pub uncataloged: Vec<Uncataloged>,
}

/// A topic with records that the catalog lacks.
#[derive(Clone, Debug)]
pub struct Uncataloged {
    /// As its directory describes it.
    pub topic: CatalogTopic,
    /// False if the topic was created and deleted between two catalogs. Otherwise the next catalog
    /// is lost, or has not been written yet.
    pub is_missing: bool,
    /// A time by which its newest record was committed, if that is known.
    pub newest_ms: Option<TimestampMs>,
}

impl Backup {
    /// `None`: the directory is no backup, or nothing has been copied to it yet.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Option<Self>, BucketError> {
        // A running cluster stores a cut after its catalog, so the cuts are read first.
        let cut = ConsistentCut::newest(bucket, cluster_id, None).await?;
        let time_cut = TimeCut::load(bucket, cluster_id).await?;
        let Intact { document, damage, number } = Catalog::load_intact(bucket, cluster_id).await?;
        let mut backup = Self {
            catalog: document.map_or_default(|(catalog, _)| catalog),
            catalog_damage: damage,
            cut: cut.document.map(|(cut, _)| cut),
            cut_damage: cut.damage,
            ..Self::default()
        };
        if backup.catalog.has_time_cut() || !backup.has_catalog() {
            backup.time_cut = time_cut.document.map_or_default(|(cut, _)| cut);
            backup.cut_damage = backup.cut_damage.or(time_cut.damage);
        }
        if backup.is_cleaned() {
            return Ok(Some(Self { catalog: backup.catalog, ..Self::default() }));
        }
        if !backup.has_catalog() {
            if !backup.has_traces(bucket, cluster_id).await? {
                return Ok(None);
            }
            let missing = BucketError::missing(&layout::catalog(cluster_id));
            backup.catalog_damage.get_or_insert(missing);
        } else if backup.catalog.metadata_index < backup.catalog_index_min() {
            let next = layout::numbered(&layout::catalog(cluster_id), number.saturating_add(1));
            backup.catalog_damage.get_or_insert(BucketError::missing(&next));
        }
        backup.uncataloged = backup.find_uncataloged(bucket, cluster_id).await?;
        Ok(Some(backup))
    }

    pub fn has_catalog(&self) -> bool {
        self.catalog.metadata_index > 0
    }

    /// Whether `bucket clean` has deleted the backup, except for the objects that restored topics
    /// use.
    pub fn is_cleaned(&self) -> bool {
        self.catalog_damage.is_none() && self.has_catalog() && self.catalog.interval_ms == 0
    }

    /// A time up to which the backup has all partitions. Release 0.3.0 stored no such time.
    pub fn cut_ms(&self) -> Option<TimestampMs> {
        self.cut.as_ref().map(|cut| cut.at_ms).or(self.time_cut.at_ms())
    }

    /// Whether the cluster has not completed its first backup, or all its cuts are lost.
    pub fn lacks_cut(&self) -> bool {
        self.catalog.lag_ms.is_some() && self.cut_ms().is_none()
    }

    pub fn damage(&self) -> impl Iterator<Item = &BucketError> {
        self.catalog_damage.iter().chain(&self.cut_damage)
    }

    pub fn missing_topics(&self) -> impl Iterator<Item = &Uncataloged> {
        self.uncataloged.iter().filter(|it| it.is_missing)
    }

    /// Whether the backup may have a topic for whose name `counts` is true.
    pub fn may_have(&self, counts: impl Fn(&str) -> bool) -> bool {
        self.damage().next().is_some()
            || self.missing_topics().next().is_some()
            || self.catalog.topics.iter().any(|topic| counts(&topic.name))
    }

    /// The least number that the newest manifest of a partition must have; 0 if it may have none.
    pub fn expected_manifest(&self, id: TopicPartition) -> u64 {
        let position = self.cut.as_ref().and_then(|cut| cut.position(id));
        position.map(|it| it.manifest).max(self.time_cut.manifest_number(id)).unwrap_or(0)
    }

    fn catalog_index_min(&self) -> u64 {
        let metadata = self.cut.as_ref().and_then(|cut| cut.metadata.as_ref());
        metadata.map_or(0, |it| it.catalog_index).max(self.time_cut.catalog_index)
    }

    /// Whether the directory shows that the cluster had more than its first catalog.
    async fn has_traces(&self, bucket: &Bucket, cluster_id: &str) -> Result<bool, BucketError> {
        if self.damage().next().is_some() || self.cut.is_some() || self.catalog_index_min() > 0 {
            return Ok(true);
        }
        let listed = bucket.list(&layout::topics(cluster_id)).await?;
        Ok(listed.iter().any(|it| layout::is_manifest(&it.name) || layout::is_data(&it.name)))
    }

    /// Finds the topics with records that the catalog lacks.
    pub async fn find_uncataloged(
        &self,
        bucket: &Bucket,
        cluster_id: &str,
    ) -> Result<Vec<Uncataloged>, BucketError> {
        let known: BTreeSet<_> = self.catalog.topics.iter().map(|topic| topic.id).collect();
        let dirs = bucket.store().list_dirs(layout::topics(cluster_id)).await?;
        let ids: BTreeSet<_> = dirs.iter().filter_map(|dir| TopicId::parse(dir)).collect();
        let mut found = Vec::new();
        for id in ids.difference(&known) {
            found.extend(self.examine(bucket, cluster_id, *id).await?);
        }
        Ok(found)
    }

    /// `None`: the topic has no records.
    async fn examine(
        &self,
        bucket: &Bucket,
        cluster_id: &str,
        topic_id: TopicId,
    ) -> Result<Option<Uncataloged>, BucketError> {
        let listed = bucket.list(&layout::topic(cluster_id, topic_id)).await?;
        let count = listed.iter().filter_map(partition_index).max().map_or(0, |last| last + 1);
        let mut described = None;
        let mut oldest_ms = TimestampMs::MAX;
        let mut newest_ms = None;
        for objects in listed.chunk_by(|one, next| partition_index(one) == partition_index(next)) {
            let Some(partition) = partition_index(&objects[0]) else { continue };
            let dir = layout::partition(cluster_id, TopicPartition { topic_id, partition });
            let (manifest, written_ms) =
                bucket.intact_manifest(&dir).await?.document.unwrap_or_default();
            if has_records(&manifest, objects) {
                oldest_ms = oldest_ms.min(first_commit_ms(&manifest).unwrap_or(oldest_ms));
                newest_ms = newest_ms.max(manifest.newest_mark_ms());
                described.get_or_insert((manifest.topic, written_ms));
            }
        }
        let Some((name, written_ms)) = described else { return Ok(None) };
        let mut topic = CatalogTopic::new(topic_id, name, (count, 1), TopicSettings::new());
        topic.deleted_ms = Some(written_ms);
        let is_missing = self.cut.as_ref().is_some_and(|cut| cut.topic(topic_id).is_some())
            || self
                .cut_ms()
                .is_none_or(|cut_ms| cut_ms.saturating_sub(CLOCK_OFFSET_MS) < oldest_ms)
            || self.catalog_damage.is_some();
        Ok(Some(Uncataloged { topic, is_missing, newest_ms }))
    }
}

fn partition_index(object: &Listed) -> Option<u32> {
    object.name.split('/').nth(3)?.parse().ok().filter(|index| *index < TOPIC_PARTITIONS_MAX)
}

/// Whether a leader has had records in the partition. A restore writes the first manifest, and the object with its
/// markers, before the topic exists.
fn has_records(manifest: &Manifest, objects: &[Listed]) -> bool {
    let is_unborn = manifest.number == 1 && manifest.restored.is_some();
    let markers = manifest.entries.last().filter(|_| is_unborn).map(|last| &last.object);
    objects.iter().any(|object| layout::is_data(&object.name) && Some(&object.name) != markers)
        || !is_unborn && manifest.start < manifest.end
}

/// A time at which the topic existed. Restored records keep the times of their source.
fn first_commit_ms(manifest: &Manifest) -> Option<TimestampMs> {
    let restored_end = manifest.restored.as_ref().map_or(0, |offsets| offsets.end);
    let own = manifest.spans().flat_map(|span| &span.marks).find(|mark| mark.end > restored_end);
    own.map(|mark| mark.until_ms)
}
