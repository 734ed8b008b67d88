//! The catalog: what a restore needs of a cluster's newest metadata, and its deleted topics. Credentials are encrypted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    TimestampMs, TopicId,
    limits::TOPIC_PARTITIONS_MAX,
    messages::{Quota, QuotaEntity, Rule, TopicSettings},
};

use crate::{
    Bucket, BucketError, Intact,
    chain::{self, Chain},
    document, layout,
    manifest::is_default,
    old_data,
};

/// The number of catalogs that are kept, for readers that are in progress and for manual
/// inspection.
const KEPT: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// When it was written, by the store's clock.
    #[serde(skip)]
    pub written_ms: TimestampMs,
    /// Unique to each attempt to commit. It begins with [`CatalogWriter::id`].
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
    /// A running cluster writes a catalog at least this often. 0: `bucket clean` has deleted the backup.
    pub interval_ms: u64,
    /// The cluster's `bucket_lag`. `None`: 0.3.0 wrote the catalog, so it lacks the fields below.
    #[serde(default, rename = "bucket_lag_ms")]
    pub lag_ms: Option<u64>,
    /// The `bucket_lag` under the name that 0.4.0 and 0.5.0 use. It is never written, and its
    /// absence tells those releases that their [`crate::TimeCut`] is outdated.
    #[serde(default, rename = "lag_ms", skip_serializing)]
    old_lag_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub group_settings: BTreeMap<String, TopicSettings>,
    #[serde(default)]
    pub are_acls_enforced: bool,
    /// The users' verifiers, encrypted with a [`crate::BackupKey`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub credentials: Option<String>,
    /// The cluster-wide topic defaults in effect.
    #[serde(default, skip_serializing_if = "is_default")]
    pub topic_defaults: TopicSettings,
    /// The names of the topic defaults that were set dynamically.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dynamic_topic_defaults: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogTopic {
    #[serde(with = "hyphenated")]
    pub id: TopicId,
    pub name: String,
    pub partitions: u32,
    pub replication_factor: u16,
    /// Its own settings, and those that it inherits from the cluster's defaults.
    pub settings: TopicSettings,
    /// The names of the settings that are inherited.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inherited: BTreeSet<String>,
    /// When the topic was deleted, by the store's clock.
    pub deleted_ms: Option<TimestampMs>,
    /// When the topic was deleted, by the active controller's clock. 0 if that is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deleted_wall_ms: TimestampMs,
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
        Self {
            id,
            name,
            partitions,
            replication_factor,
            settings,
            inherited: BTreeSet::new(),
            deleted_ms: None,
            deleted_wall_ms: 0,
            is_expired: false,
        }
    }

    /// A time by which it was deleted.
    pub fn gone_ms(&self) -> Option<TimestampMs> {
        self.deleted_ms.map(|store_ms| old_data::latest_ms(self.deleted_wall_ms, store_ms))
    }

    pub fn is_copied(&self) -> bool {
        self.settings.get("copy_to_bucket").is_none_or(|value| value != "false")
    }

    pub(crate) fn check(topics: &[Self], name: &str) -> Result<(), BucketError> {
        if topics.iter().any(|topic| topic.partitions > TOPIC_PARTITIONS_MAX) {
            return Err(BucketError::corrupt(name, "a topic has too many partitions"));
        }
        Ok(())
    }
}

impl Catalog {
    /// The newest catalog of a cluster that can be read.
    pub async fn load_intact(
        bucket: &Bucket,
        cluster_id: &str,
    ) -> Result<Intact<Self>, BucketError> {
        let dir = layout::catalog(cluster_id);
        let mut intact = chain::newest_intact(bucket, &dir, Self::decode).await?;
        if let Some((catalog, written_ms)) = &mut intact.document {
            catalog.written_ms = *written_ms;
        }
        Ok(intact)
    }

    /// Decodes and validates the object of that name. The bytes may be anything.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, BucketError> {
        let mut catalog: Self = document::decode(name, bytes)?;
        CatalogTopic::check(&catalog.topics, name)?;
        catalog.lag_ms = catalog.lag_ms.or(catalog.old_lag_ms);
        Ok(catalog)
    }

    /// The topics by name as of a time, or else as of the catalog. With `or_deleted`, a name that no
    /// topic had then stands for the last topic that had it before. Later topics count too.
    pub fn topics_at(
        &self,
        at_ms: Option<TimestampMs>,
        or_deleted: bool,
    ) -> BTreeMap<&str, &CatalogTopic> {
        // Topics that were not deleted yet at that time rank first, and among them the one that was
        // deleted next.
        let rank = |topic: &CatalogTopic| match (topic.gone_ms(), at_ms) {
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

    pub(crate) fn has_time_cut(&self) -> bool {
        self.old_lag_ms.is_some()
    }
}

/// Commits the catalogs of one cluster. After an error, drop it and load again.
#[derive(Debug)]
pub struct CatalogWriter {
    bucket: Bucket,
    dir: String,
    chain: Chain,
    catalog: Catalog,
    id: String,
}

impl CatalogWriter {
    /// Reads the newest intact catalog, which is empty if there is none.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Self, BucketError> {
        let Intact { document, number, .. } = Catalog::load_intact(bucket, cluster_id).await?;
        let catalog = document.map_or_default(|(catalog, _)| catalog);
        let dir = layout::catalog(cluster_id);
        let chain = Chain::new(dir.clone(), number);
        Ok(Self { bucket: bucket.clone(), chain, dir, catalog, id: bucket.unique() })
    }

    /// Tells this writer's catalogs from all others, including those of the same name in another store.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The name of the newest catalog.
    pub fn name(&self) -> String {
        self.chain.name()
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
        (next.writer, next.old_lag_ms) = (format!("{}{}", self.id, self.bucket.unique()), None);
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
