//! Finds the backups that a URL names, and reads their catalogs, cuts and manifests despite damage.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_bucket::{
    Bucket, BucketError, BucketUrl, CatalogTopic, CloudStore, Intact, Manifest, backup::Backup,
    consistent::ConsistentCut, layout, verify,
};
use tidemark_protocol::{PartitionIndex, TopicId, TopicPartition, is_internal_topic};

use crate::exit::{CliError, Exit};

const DOWNLOADS_IN_FLIGHT: usize = 16;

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
    pub backup: Backup,
    /// The cuts of its deleted topics.
    closed: BTreeMap<TopicId, ConsistentCut>,
}

impl Source {
    pub async fn open(text: &str) -> Result<Self, CliError> {
        let url = parse(text)?;
        let bucket = open(&url)?;
        let ids = bucket.clusters().await?;
        let has = |name: &str| ids.iter().any(|dir| dir == name);
        let has_traces = has("consistent-cuts")
            || has("cuts")
            || bucket.store().size("in-use".to_owned()).await?.is_some();
        let of_cluster = url.split_last().filter(|_| has("catalog") || has_traces && has("topics"));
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
        let mut found = self.clusters.iter().filter(|cluster| is_only || cluster.has_topics());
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
        let deleted = backup
            .catalog
            .topics
            .iter()
            .filter(|topic| topic.deleted_ms.is_some() && !topic.is_expired);
        let loading = stream::iter(deleted).map(async |topic| {
            let cut = ConsistentCut::of_deleted(bucket, &id, topic.id).await?;
            Ok::<_, BucketError>(cut.map(|cut| (topic.id, cut)))
        });
        let closed: Vec<_> = loading.buffered(DOWNLOADS_IN_FLIGHT).try_collect().await?;
        Ok(Some(Self { id, backup, closed: closed.into_iter().flatten().collect() }))
    }

    /// Whether it may have topics other than internal ones.
    fn has_topics(&self) -> bool {
        self.backup.may_have(|name| !is_internal_topic(name))
    }

    /// Why its newest catalog or cut cannot be read.
    pub fn problems(&self) -> Vec<String> {
        self.backup.damage().map(ToString::to_string).collect()
    }

    /// The cluster's [`Self::problems`], or else why the backup may lack topics or records although
    /// everything that it lists is intact.
    pub fn doubts(&self) -> Vec<String> {
        let why = match self.backup.missing_topics().next() {
            _ if self.backup.damage().next().is_some() => return self.problems(),
            Some(missing) => {
                format!(
                    "has records in {}, but no catalog names that topic",
                    layout::topic(&self.id, missing.topic.id)
                )
            }
            None if self.has_topics() && self.backup.lacks_cut() => {
                "has not completed its first backup, or has lost its cuts".to_owned()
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
        let topics = self.backup.catalog.topics.iter().filter(|topic| !topic.is_expired);
        topics.flat_map(|topic| (0..topic.partitions).map(move |partition| (topic, partition)))
    }

    /// The least number that the newest manifest of a partition must have; 0 if it may have none.
    pub fn expected_manifest(&self, topic: &CatalogTopic, partition: PartitionIndex) -> u64 {
        let id = TopicPartition { topic_id: topic.id, partition };
        let position = self.closed.get(&topic.id).and_then(|cut| cut.position(id));
        position.map_or(0, |it| it.manifest).max(self.backup.expected_manifest(id))
    }

    pub fn dir(&self, topic: &CatalogTopic, partition: PartitionIndex) -> String {
        layout::partition(&self.id, TopicPartition { topic_id: topic.id, partition })
    }

    /// The newest manifest of a partition that can be read, with the trims that only a cut of 0.5.0 has, and why a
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
        let numbers = (number, self.expected_manifest(topic, partition));
        let damage = damage.or_else(|| verify::lost_manifest(&dir, numbers, &listed));
        let mut manifest = document.map_or_default(|(manifest, _)| manifest);
        for (_, start) in
            self.backup.time_cut.trims(TopicPartition { topic_id: topic.id, partition })
        {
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
