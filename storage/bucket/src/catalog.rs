//! The catalog: what a restore needs of a cluster's metadata. It has no credentials.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    TimestampMs, TopicId,
    limits::TOPIC_PARTITIONS_MAX,
    messages::{Quota, QuotaEntity, Rule, TopicSettings},
};

use crate::{
    Bucket, BucketError,
    chain::{self, Chain},
    document, layout,
};

/// Catalogs that are kept, for readers that are in progress and for people.
const KEPT: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Catalog {
    /// When it was written, by the store's clock.
    #[serde(skip)]
    pub written_ms: TimestampMs,
    /// Unique to each attempt to commit.
    writer: String,
    /// The metadata that it was made from.
    pub metadata_index: u64,
    /// Deleted topics included, until their objects are gone.
    pub topics: Vec<CatalogTopic>,
    /// The names of the users.
    pub users: Vec<String>,
    pub acls: Vec<Rule>,
    pub quotas: Vec<(QuotaEntity, Quota)>,
    pub next_producer_id: u64,
    /// A running cluster writes a catalog at least this often.
    pub interval_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CatalogTopic {
    #[serde(with = "hyphenated")]
    pub id: TopicId,
    pub name: String,
    pub partitions: u32,
    pub replication_factor: u16,
    pub settings: TopicSettings,
    /// By the store's clock.
    pub deleted_ms: Option<TimestampMs>,
    /// Whether it has been deleted for so long that its objects are being deleted.
    pub is_expired: bool,
}

impl CatalogTopic {
    pub fn new(
        id: TopicId,
        name: String,
        (partitions, replication_factor): (u32, u16),
        settings: TopicSettings,
    ) -> Self {
        let (deleted_ms, is_expired) = (None, false);
        Self { id, name, partitions, replication_factor, settings, deleted_ms, is_expired }
    }
}

impl Catalog {
    /// The newest catalog of a cluster.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Option<Self>, BucketError> {
        Ok(load(bucket, cluster_id).await?.map(|(_, catalog)| catalog))
    }

    /// Decodes and validates the object of that name. The bytes may be anything.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, BucketError> {
        let catalog: Self = document::decode(name, bytes)?;
        if catalog.topics.iter().any(|topic| topic.partitions > TOPIC_PARTITIONS_MAX) {
            return Err(BucketError::corrupt(name, "a topic has too many partitions"));
        }
        Ok(catalog)
    }

    /// The topics by name as of a time, or else as of the catalog. With `or_deleted`, a name that no
    /// topic had then stands for the last topic that had it before.
    pub fn topics_at(
        &self,
        at_ms: Option<TimestampMs>,
        or_deleted: bool,
    ) -> BTreeMap<&str, &CatalogTopic> {
        // Those that were not deleted yet come first, and among them the one that went next.
        let rank = |topic: &CatalogTopic| match (topic.deleted_ms, at_ms) {
            (None, _) => (false, TimestampMs::MAX),
            (Some(deleted_ms), Some(at_ms)) if deleted_ms > at_ms => (false, deleted_ms),
            (Some(deleted_ms), _) => (true, deleted_ms.saturating_neg()),
        };
        let mut found = BTreeMap::new();
        for topic in self.topics.iter().filter(|it| !it.is_expired && (or_deleted || !rank(it).0)) {
            let best = found.entry(topic.name.as_str()).or_insert(topic);
            if rank(topic) < rank(best) {
                *best = topic;
            }
        }
        found
    }
}

async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Option<(u64, Catalog)>, BucketError> {
    let Some((listed, bytes)) = chain::newest(bucket, &layout::catalog(cluster_id)).await? else {
        return Ok(None);
    };
    let catalog =
        Catalog { written_ms: listed.modified_ms, ..Catalog::decode(&listed.name, &bytes)? };
    Ok(Some((layout::number_of(&listed.name).unwrap_or(0), catalog)))
}

/// Commits the catalogs of one cluster. After an error, drop it and load again.
#[derive(Debug)]
pub struct CatalogWriter {
    bucket: Bucket,
    dir: String,
    chain: Chain,
    catalog: Catalog,
}

impl CatalogWriter {
    /// Reads the newest catalog, which is empty if there is none.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Self, BucketError> {
        let (number, catalog) = load(bucket, cluster_id).await?.unwrap_or_default();
        let dir = layout::catalog(cluster_id);
        Ok(Self { bucket: bucket.clone(), chain: Chain::new(dir.clone(), number), dir, catalog })
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The time by the store's clock, which is known after the first commit.
    pub fn now_ms(&self) -> Option<TimestampMs> {
        self.chain.is_confirmed().then(|| self.chain.now_ms())
    }

    /// Makes `next` the newest catalog.
    pub async fn commit(&mut self, mut next: Catalog) -> Result<(), BucketError> {
        next.writer = self.bucket.unique();
        self.chain.append(&self.bucket, document::encode(&next)).await?;
        self.chain.confirm(&self.bucket).await?;
        self.catalog = next;
        if self.chain.number.is_multiple_of(KEPT as u64) {
            let mut old = self.bucket.list(&self.dir).await?;
            old.truncate(old.len().saturating_sub(KEPT));
            self.bucket.store().delete(old.into_iter().map(|it| it.name).collect()).await?;
        }
        Ok(())
    }
}

/// A topic id as it appears in the names of objects.
mod hyphenated {
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};
    use tidemark_protocol::TopicId;

    pub(super) fn serialize<S: Serializer>(id: &TopicId, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(id)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<TopicId, D::Error> {
        TopicId::parse(&String::deserialize(from)?).ok_or_else(|| D::Error::custom("no topic id"))
    }
}
