//! The catalog: what a restore needs of a cluster's metadata. Credentials are encrypted.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    TimestampMs, TopicId, TopicPartition,
    limits::TOPIC_PARTITIONS_MAX,
    messages::{Quota, QuotaEntity, Rule, TopicSettings},
};

use crate::{
    Bucket, BucketError, Cut, Intact,
    chain::{self, Chain},
    document, layout,
    manifest::is_default,
    old_data,
};

/// Catalogs that are kept, for readers that are in progress and for people.
const KEPT: usize = 10;
/// Most earlier versions of a topic, or of a setting of the cluster.
const VERSIONS_MAX: usize = 32;
/// Beyond this many interruptions, the two oldest are joined.
const INTERRUPTIONS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// A running cluster writes a catalog at least this often. 0: `bucket clean` has deleted the backup.
    pub interval_ms: u64,
    /// The cluster's `bucket_lag`. `None`: an earlier release wrote the catalog, so it lacks the
    /// fields below, and the cluster's cuts are outdated.
    #[serde(default)]
    pub lag_ms: Option<u64>,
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
    /// The names of those that were set dynamically.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dynamic_topic_defaults: BTreeSet<String>,
    /// Earlier defaults, oldest first, each with the time at which they were seen replaced, by a
    /// broker's clock.
    #[serde(default, skip_serializing_if = "is_default")]
    earlier_topic_defaults: Vec<(TimestampMs, TopicSettings)>,
    /// The same for `lag_ms`.
    #[serde(default, skip_serializing_if = "is_default")]
    earlier_lags: Vec<(TimestampMs, u64)>,
    /// The latest deletion of the expired topics that are no longer listed, or 0.
    #[serde(default, skip_serializing_if = "is_default")]
    forgotten_ms: TimestampMs,
    /// The periods in which the metadata changed and no catalog followed it, or which the clock has shown twice,
    /// oldest first. Topics may have come and gone in them. The first one ends when the backup began.
    #[serde(default, skip_serializing_if = "is_default")]
    interruptions: Vec<Range<TimestampMs>>,
    /// From this time on, it has all interruptions. `None`: an earlier release wrote the catalog.
    #[serde(default, skip_serializing_if = "is_default")]
    pub followed_since_ms: Option<TimestampMs>,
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
    /// The names of the inherited ones.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inherited: BTreeSet<String>,
    /// By the store's clock.
    pub deleted_ms: Option<TimestampMs>,
    /// `None` if it is not deleted, or an earlier release has written a catalog since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deletion: Option<Deletion>,
    /// Whether it has been deleted for so long that its objects are being deleted.
    pub is_expired: bool,
    /// It was created after this time, by a broker's clock; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub absent_ms: TimestampMs,
    /// When it was first seen with these partitions and settings, by a broker's clock; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    since_ms: TimestampMs,
    /// What it had before, oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    earlier: Vec<Version>,
}

/// How far the backup of a topic was when it was deleted, by a broker's clock. Later cuts do not cover it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub struct Deletion {
    /// The last cut that covered the topic, or 0.
    pub copied_ms: TimestampMs,
    /// The topic was deleted at this time or earlier.
    pub seen_ms: TimestampMs,
    /// How far the other nodes' clocks may have been ahead of that one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skew_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Version {
    since_ms: TimestampMs,
    partitions: u32,
    settings: TopicSettings,
}

fn is_copied(settings: &TopicSettings) -> bool {
    settings.get("copy_to_bucket").is_none_or(|value| value != "false")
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
            deletion: None,
            is_expired: false,
            absent_ms: 0,
            since_ms: 0,
            earlier: Vec::new(),
        }
    }

    /// When it was seen deleted, by the latest of the nodes' clocks, so that one that is behind cannot hide it
    /// from a restore. An earlier release has stored only the store's time.
    pub fn gone_ms(&self) -> Option<TimestampMs> {
        let latest_ms = self.deletion.map(|it| it.seen_ms.saturating_add(it.skew_ms));
        self.deleted_ms.map(|store_ms| latest_ms.unwrap_or(store_ms))
    }

    /// The earlier versions, each with the time at which it was seen replaced.
    fn ended(&self) -> impl Iterator<Item = (&Version, TimestampMs)> {
        let ends = self.earlier.iter().skip(1).map(|it| it.since_ms).chain([self.since_ms]);
        self.earlier.iter().zip(ends)
    }

    /// Records its [`Deletion`].
    pub fn set_deletion(&mut self, copied_ms: TimestampMs, seen_ms: TimestampMs) -> &mut Deletion {
        self.deletion.insert(Deletion { copied_ms, seen_ms, skew_ms: 0 })
    }

    /// Continues the history of `before`, without the versions that ended before `expiry_ms`. A version that
    /// was not copied stays, because only it shows that the backup lacks the records of its time.
    #[must_use]
    pub fn following(
        mut self,
        before: Option<&Self>,
        (now_ms, expiry_ms): (TimestampMs, TimestampMs),
    ) -> Self {
        self.since_ms = now_ms;
        let Some(before) = before else { return self };
        self.absent_ms = before.absent_ms;
        self.earlier.clone_from(&before.earlier);
        if (before.partitions, &before.settings) == (self.partitions, &self.settings) {
            self.since_ms = before.since_ms;
        } else {
            let Self { since_ms, partitions, .. } = *before;
            self.earlier.push(Version { since_ms, partitions, settings: before.settings.clone() });
        }
        let expired = (self.ended())
            .take_while(|(version, end_ms)| *end_ms <= expiry_ms && is_copied(&version.settings))
            .count();
        self.earlier.drain(..expired);
        if self.earlier.len() > VERSIONS_MAX {
            // The shortest version goes, a copied one if possible, and the one before it lasts longer.
            let rank = |at: &usize| {
                let version = &self.earlier[*at];
                (
                    !is_copied(&version.settings),
                    self.earlier[at + 1].since_ms.abs_diff(version.since_ms),
                )
            };
            let shortest = (1..VERSIONS_MAX).min_by_key(rank).expect("there are several");
            self.earlier.remove(shortest);
        }
        self
    }

    /// The periods in which it was not copied, oldest first. One that goes on ends at the greatest time.
    pub fn pauses(&self) -> impl Iterator<Item = Range<TimestampMs>> {
        let earlier = self.ended().filter(|(version, _)| !is_copied(&version.settings));
        let current = (!is_copied(&self.settings)).then_some(self.since_ms..TimestampMs::MAX);
        earlier.map(|(version, end_ms)| version.since_ms..end_ms).chain(current)
    }

    /// Its partition count and its settings at a time. `None`: that is before its known history.
    pub fn version_at(&self, at_ms: TimestampMs) -> Option<(u32, &TopicSettings)> {
        if self.since_ms <= at_ms {
            return Some((self.partitions, &self.settings));
        }
        let version = self.earlier.iter().rfind(|version| version.since_ms <= at_ms)?;
        Some((version.partitions, &version.settings))
    }

    /// Its settings at a time, or the oldest ones that are known.
    pub fn settings_at(&self, at_ms: TimestampMs) -> &TopicSettings {
        let oldest = self.earlier.first().map_or(&self.settings, |first| &first.settings);
        self.version_at(at_ms).map_or(oldest, |(_, settings)| settings)
    }

    /// The least number that the newest manifest of a partition must have; 0 if it may have none.
    pub fn expected_manifest(&self, cut: &Cut, partition: u32) -> u64 {
        let id = TopicPartition { topic_id: self.id, partition };
        // A deleted topic may have come and gone between two cuts.
        let version = self.version_at(cut.at_ms.unwrap_or(0)).filter(|_| self.deleted_ms.is_none());
        let was_copied =
            version.is_some_and(|(count, given)| partition < count && is_copied(given));
        cut.manifest_number(id).unwrap_or(was_copied.into())
    }
}

impl Catalog {
    /// The newest catalog of a cluster.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Option<Self>, BucketError> {
        let Intact { document, damage, .. } = Self::load_intact(bucket, cluster_id).await?;
        damage.map_or(Ok(document.map(|(catalog, _)| catalog)), Err)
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
    /// topic had then stands for the last topic that had it before. Later topics count unless they are deleted.
    pub fn topics_at(
        &self,
        at_ms: Option<TimestampMs>,
        or_deleted: bool,
    ) -> BTreeMap<&str, &CatalogTopic> {
        // Those that were not deleted yet come first, and among them the one that went next.
        let rank = |topic: &CatalogTopic| match (topic.gone_ms(), at_ms) {
            (None, _) => (false, TimestampMs::MAX),
            (Some(deleted_ms), Some(at_ms)) if deleted_ms > at_ms => {
                (topic.absent_ms > at_ms.max(0), deleted_ms)
            }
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

    /// Replaces the topic defaults, and keeps the old ones in their history.
    pub fn set_topic_defaults(&mut self, defaults: TopicSettings, now_ms: TimestampMs) {
        if defaults != self.topic_defaults {
            let old = std::mem::replace(&mut self.topic_defaults, defaults);
            // The first catalog has no predecessor.
            self.earlier_topic_defaults.extend((self.metadata_index > 0).then_some((now_ms, old)));
            thin_out(&mut self.earlier_topic_defaults);
        }
    }

    /// The topic defaults at a time, or the oldest ones that are known. `None`: the newest.
    pub fn topic_defaults_at(&self, at_ms: Option<TimestampMs>) -> &TopicSettings {
        let then = at_ms.and_then(|at_ms| value_at(&self.earlier_topic_defaults, at_ms));
        then.unwrap_or(&self.topic_defaults)
    }

    /// Replaces `lag_ms`, and keeps the old one in its history.
    pub fn set_lag(&mut self, lag_ms: u64, now_ms: TimestampMs) {
        if let Some(old_ms) = self.lag_ms.replace(lag_ms).filter(|old_ms| *old_ms != lag_ms) {
            self.earlier_lags.push((now_ms, old_ms));
            thin_out(&mut self.earlier_lags);
        }
    }

    /// The cluster's `bucket_lag` at a time.
    pub fn lag_at(&self, at_ms: TimestampMs) -> Option<u64> {
        value_at(&self.earlier_lags, at_ms).copied().or(self.lag_ms)
    }

    /// Like [`Self::load`], with an older one if the newest is corrupt.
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

    /// Whether it has topics that a release without cuts has copied.
    pub fn has_undated_topics(&self) -> bool {
        self.topics.iter().any(|topic| topic.version_at(0).is_some())
    }

    /// The cut that belongs to this catalog, and why a newer cut or catalog cannot be read. It is empty in
    /// the backup of an earlier release.
    pub async fn cut(
        &self,
        bucket: &Bucket,
        cluster_id: &str,
    ) -> Result<(Cut, Option<BucketError>), BucketError> {
        if old_data::lacks_cut(self) {
            return Ok((Cut::default(), None));
        }
        let Intact { document, damage, .. } = Cut::load(bucket, cluster_id).await?;
        let Some((cut, _)) = document else {
            let missing = BucketError::missing(&layout::cuts(cluster_id));
            return Ok((Cut { at_ms: Some(0), ..Cut::default() }, damage.or(Some(missing))));
        };
        // A running cluster may have written a newer catalog since this one was read.
        if damage.is_none()
            && self.metadata_index < cut.catalog_index
            && let newest = Self::load_intact(bucket, cluster_id).await?
            && newest.damage.is_none()
            && newest.document.is_none_or(|(it, _)| it.metadata_index < cut.catalog_index)
        {
            let name = layout::numbered(&layout::catalog(cluster_id), newest.number + 1);
            return Ok((cut, Some(BucketError::missing(&name))));
        }
        Ok((cut, damage))
    }

    /// Records a period in which the metadata may have changed unseen. It may be empty.
    pub fn add_interruption(&mut self, mut period: Range<TimestampMs>) {
        if old_data::lacks_interruptions(self) {
            self.followed_since_ms = Some(period.end);
            return;
        }
        self.followed_since_ms.get_or_insert(0);
        if period.is_empty() {
            return;
        }
        while let Some(last) = self.interruptions.pop_if(|last| last.end >= period.start) {
            period = period.start.min(last.start)..period.end.max(last.end);
        }
        self.interruptions.push(period);
        if self.interruptions.len() > INTERRUPTIONS_MAX {
            self.interruptions[0].end = self.interruptions.remove(1).end;
        }
    }

    pub fn interruption_at(&self, at_ms: TimestampMs) -> Option<&Range<TimestampMs>> {
        self.interruptions.iter().find(|period| period.contains(&at_ms))
    }

    /// Stops listing the expired topics whose objects are gone.
    pub fn forget_expired(&mut self, mut is_purged: impl FnMut(TopicId) -> bool) {
        for topic in self.topics.extract_if(.., |it| it.is_expired && is_purged(it.id)) {
            self.forgotten_ms = self.forgotten_ms.max(topic.gone_ms().unwrap_or(0));
        }
    }

    /// Whether a topic that was deleted after that time can no longer be restored.
    pub fn has_expired_since(&self, at_ms: TimestampMs) -> bool {
        self.forgotten_ms > at_ms.max(0)
            || self.topics.iter().any(|it| it.is_expired && it.gone_ms() > Some(at_ms))
    }
}

/// The earlier value that was in effect at a time. Each has the time until which it was.
fn value_at<T>(history: &[(TimestampMs, T)], at_ms: TimestampMs) -> Option<&T> {
    history.iter().find(|(until_ms, _)| at_ms < *until_ms).map(|(_, value)| value)
}

/// If there are too many earlier values, the one that was in effect most briefly yields to the one before it.
fn thin_out<T>(history: &mut Vec<(TimestampMs, T)>) {
    let length = |at: &usize| history[*at].0.abs_diff(history[at - 1].0);
    if history.len() > VERSIONS_MAX
        && let Some(at) = (1..history.len()).min_by_key(length)
    {
        history[at - 1].0 = history.remove(at).0;
    }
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
    /// Reads the newest intact catalog, which is empty if there is none.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Self, BucketError> {
        let Intact { document, number, .. } = Catalog::load_intact(bucket, cluster_id).await?;
        let catalog = document.map_or_default(|(catalog, _)| catalog);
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
