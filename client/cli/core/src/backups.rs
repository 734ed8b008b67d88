//! Finds the backups that a URL names, and reads their catalogs, cuts and manifests despite damage.

use std::{collections::BTreeSet, sync::Arc};

use tidemark_bucket::{
    Bucket, BucketError, BucketUrl, Catalog, CatalogTopic, CloudStore, Cut, Intact, Listed,
    Manifest, backup::Backup, layout, verify,
};
use tidemark_protocol::{
    PartitionIndex, TopicId, TopicPartition, is_internal_topic, limits::TOPIC_PARTITIONS_MAX,
    messages::TopicSettings,
};

use crate::exit::{CliError, Exit};

/// The backups that a URL names: all of a bucket, or that of one cluster.
#[derive(Debug)]
pub struct Source {
    pub bucket: Bucket,
    /// Whether the URL ends with a cluster's id.
    pub is_named: bool,
    /// Sorted by id. Never empty.
    pub clusters: Vec<Cluster>,
}

/// The backup of one cluster.
#[derive(Debug)]
pub struct Cluster {
    pub id: String,
    /// The newest one that can be read. Empty if there is none.
    pub catalog: Catalog,
    pub has_catalog: bool,
    /// Whether it may have topics other than internal ones.
    has_topics: bool,
    /// See [`Backup::is_cleaned`].
    pub is_cleaned: bool,
    /// See [`Backup::unlisted`].
    pub unlisted: Option<String>,
    pub cut: Cut,
    /// Why its newest catalog or cut cannot be read.
    pub problems: Vec<String>,
}

impl Source {
    pub async fn open(text: &str) -> Result<Self, CliError> {
        let url = parse(text)?;
        let bucket = open(&url)?;
        let ids = bucket.clusters().await?;
        let has = |name: &str| ids.iter().any(|dir| dir == name);
        let of_cluster =
            url.split_last().filter(|_| has("catalog") || has("cuts") && has("topics"));
        let is_named = of_cluster.is_some();
        let (bucket, ids) = match of_cluster {
            Some((parent, id)) => (open(&parent)?, vec![id.to_owned()]),
            None => (bucket, ids),
        };
        let mut clusters = Vec::new();
        for id in ids {
            clusters.extend(Cluster::load(&bucket, id).await?);
        }
        if clusters.is_empty() {
            return Err(CliError::new(Exit::NotFound, format!("{url} has no backup"))
                .with_hint("use the brokers' `bucket_url`, which `tidemark bucket status` shows"));
        }
        Ok(Self { bucket, is_named, clusters })
    }

    /// The cluster that the URL names, or the only one that may have topics.
    pub fn one_cluster(&self) -> Result<&Cluster, CliError> {
        let is_only = self.clusters.len() == 1;
        let mut found = self.clusters.iter().filter(|cluster| is_only || cluster.has_topics);
        if let (Some(cluster), None) = (found.next(), found.next()) {
            return Ok(cluster);
        }
        let ids: Vec<_> = self.clusters.iter().map(|cluster| cluster.id.as_str()).collect();
        Err(CliError::usage(format!("the bucket has several clusters: {}", ids.join(", ")))
            .with_hint("append one to the URL; `tidemark bucket list` describes them"))
    }
}

impl Cluster {
    /// `None`: the directory is no backup.
    async fn load(bucket: &Bucket, id: String) -> Result<Option<Self>, BucketError> {
        let Some(backup) = Backup::load(bucket, &id).await? else { return Ok(None) };
        let problems = backup.damage().map(ToString::to_string).collect();
        let (has_catalog, has_topics) =
            (backup.catalog.is_some(), backup.may_have(|name| !is_internal_topic(name)));
        let is_cleaned = backup.is_cleaned();
        let (catalog, cut, unlisted) =
            (backup.catalog.unwrap_or_default(), backup.cut, backup.unlisted);
        Ok(Some(Self { id, catalog, has_catalog, has_topics, is_cleaned, unlisted, cut, problems }))
    }

    /// Its problems, or else why it may lack topics or records although all that it lists is intact.
    pub fn doubts(&self) -> Vec<String> {
        let why = match &self.unlisted {
            _ if !self.problems.is_empty() => return self.problems.clone(),
            Some(dir) => format!("has records in {dir}, but no catalog names that topic"),
            None if self.has_topics && self.cut.at_ms == Some(0) => {
                "has not completed its first backup".to_owned()
            }
            None => return Vec::new(),
        };
        vec![format!(
            "cluster {} {why}; if it is running, wait with `tidemark bucket status --sync`",
            self.id
        )]
    }

    /// The partitions of all topics that can be restored.
    pub fn partitions(&self) -> impl Iterator<Item = (&CatalogTopic, PartitionIndex)> + Clone {
        let topics = self.catalog.topics.iter().filter(|topic| !topic.is_expired);
        topics.flat_map(|topic| (0..topic.partitions).map(move |partition| (topic, partition)))
    }

    /// The topics with records that the catalog lacks, which only `consume --from` can read. Each came and went
    /// between two catalogs, or those that named it are lost.
    pub async fn uncataloged(&self, bucket: &Bucket) -> Result<Vec<CatalogTopic>, BucketError> {
        let known: BTreeSet<_> = self.catalog.topics.iter().map(|topic| topic.id).collect();
        let dirs = bucket.store().list_dirs(layout::topics(&self.id)).await?;
        let ids: BTreeSet<_> = dirs.iter().filter_map(|dir| TopicId::parse(dir)).collect();
        let mut topics = Vec::new();
        for id in ids.difference(&known) {
            topics.extend(self.topic_of_objects(bucket, *id).await?);
        }
        Ok(topics)
    }

    /// A topic as its directory describes it. `None`: it has no records.
    pub async fn topic_of_objects(
        &self,
        bucket: &Bucket,
        topic_id: TopicId,
    ) -> Result<Option<CatalogTopic>, BucketError> {
        // What `bucket clean` has left belongs to the topics that were restored from it.
        if self.is_cleaned {
            return Ok(None);
        }
        let listed = bucket.list(&layout::topic(&self.id, topic_id)).await?;
        let index_of = |it: &Listed| {
            it.name.split('/').nth(3)?.parse().ok().filter(|index| *index < TOPIC_PARTITIONS_MAX)
        };
        let count = listed.iter().filter_map(index_of).max().map_or(0, |last| last + 1);
        for objects in listed.chunk_by(|a, b| index_of(a) == index_of(b)) {
            let has_data = objects.iter().any(|it| layout::is_data(&it.name));
            // A first manifest is empty, or belongs to a restore that has not created the topic.
            let may_have =
                has_data || objects.iter().any(|it| layout::number_of(&it.name) > Some(1));
            let Some(partition) = index_of(&objects[0]).filter(|_| may_have) else { continue };
            let dir = layout::partition(&self.id, TopicPartition { topic_id, partition });
            let (manifest, written_ms) =
                bucket.intact_manifest(&dir).await?.document.unwrap_or_default();
            if has_data || manifest.start < manifest.end {
                let mut topic =
                    CatalogTopic::new(topic_id, manifest.topic, (count, 1), TopicSettings::new());
                topic.deleted_ms = Some(written_ms);
                return Ok(Some(topic));
            }
        }
        Ok(None)
    }

    pub fn dir(&self, topic: &CatalogTopic, partition: PartitionIndex) -> String {
        layout::partition(&self.id, TopicPartition { topic_id: topic.id, partition })
    }

    /// The newest manifest of a partition that can be read, with the start after all trims, and why a
    /// newer one cannot be read.
    pub async fn manifest(
        &self,
        bucket: &Bucket,
        topic: &CatalogTopic,
        partition: PartitionIndex,
    ) -> Result<(Manifest, Option<String>), BucketError> {
        let dir = self.dir(topic, partition);
        let Intact { document, number, damage, .. } = bucket.intact_manifest(&dir).await?;
        let listed = if number == 0 { bucket.list(&dir).await? } else { Vec::new() };
        let numbers = (number, topic.expected_manifest(&self.cut, partition));
        let damage = damage.or_else(|| verify::lost_manifest(&dir, numbers, &listed));
        let mut manifest = document.map_or_default(|(manifest, _)| manifest);
        for (_, start) in self.cut.trims(TopicPartition { topic_id: topic.id, partition }) {
            manifest.start = manifest.start.max(*start).min(manifest.end);
        }
        Ok((manifest, damage.map(|damage| format!("{}/{partition}: {damage}", topic.name))))
    }
}

impl From<BucketError> for CliError {
    fn from(error: BucketError) -> Self {
        Self::error(error.to_string())
    }
}

/// Arguments are text, because the parser's own error would repeat a URL with credentials.
pub fn parse(text: &str) -> Result<BucketUrl, CliError> {
    text.parse().map_err(|error| CliError::usage(format!("the bucket's URL {error}")))
}

pub fn open(url: &BucketUrl) -> Result<Bucket, CliError> {
    Ok(Bucket::new(Arc::new(CloudStore::open(url)?)))
}
