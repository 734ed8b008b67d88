//! A consistent cut: where all logs began and ended at one moment. It is stored only once the bucket has
//! those records, and it never changes.
//!
//! A deleted topic has a cut of its own, with the logs of groups and schemas as they were when it was closed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    TimestampMs, TopicId, TopicPartition,
    messages::{CutPosition, TopicSettings},
};
use tokio::time::Instant;

use crate::{
    Bucket, BucketError, CatalogTopic, Intact,
    chain::{self, Chain},
    document, layout,
    manifest::is_default,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsistentCut {
    /// The cut's number, which is taken from the name of its object.
    #[serde(skip)]
    pub number: u64,
    /// The moment of the cut is later than this time by every broker's clock.
    pub at_ms: TimestampMs,
    /// The partitions of each topic, by its id. A topic that was not being copied has none.
    pub topics: BTreeMap<String, Vec<CutPosition>>,
    /// The producers whose open transactions were decided as commits. All other open ones are aborted.
    pub committing: BTreeSet<i64>,
    /// The number of the first cut with this state. An idle cluster repeats it with later times.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeats: Option<u64>,
    /// `None` in a cut of 0.5.0, and in that of a deleted topic.
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Option<CutMetadata>,
}

/// The settings at a cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutMetadata {
    /// The minimum [`crate::Catalog::metadata_index`] of the newest catalog. A lower index shows
    /// that catalogs are lost.
    pub catalog_index: u64,
    /// This field and the following ones are as in a [`crate::Catalog`], without deleted topics.
    pub lag_ms: u64,
    pub topics: Vec<CatalogTopic>,
    pub topic_defaults: TopicSettings,
    pub dynamic_topic_defaults: BTreeSet<String>,
}

impl CutMetadata {
    pub fn has_settings_of(&self, other: &Self) -> bool {
        self.topics == other.topics && self.topic_defaults == other.topic_defaults
    }
}

impl ConsistentCut {
    /// The newest cut of a cluster that can be read, and that is not later than `at_ms`.
    pub async fn newest(
        bucket: &Bucket,
        cluster_id: &str,
        at_ms: Option<TimestampMs>,
    ) -> Result<Intact<Self>, BucketError> {
        let dir = layout::consistent_cuts(cluster_id);
        match at_ms {
            Some(at_ms) => {
                chain::last_where(bucket, &dir, Self::decode, |it| it.at_ms <= at_ms).await
            }
            None => chain::newest_intact(bucket, &dir, Self::decode).await,
        }
    }

    /// Equal for the cuts of a cluster that have the same state.
    pub fn identity(&self) -> u64 {
        self.repeats.unwrap_or(self.number)
    }

    pub async fn numbered(
        bucket: &Bucket,
        cluster_id: &str,
        number: u64,
    ) -> Result<Self, BucketError> {
        let name = layout::numbered(&layout::consistent_cuts(cluster_id), number);
        Self::decode(&name, &bucket.get(&name, document::BYTES_MAX).await?)
    }

    /// The cut of a deleted topic. `None`: it was not uploaded before its deletion, or the document is corrupt.
    pub async fn of_deleted(
        bucket: &Bucket,
        cluster_id: &str,
        topic_id: TopicId,
    ) -> Result<Option<Self>, BucketError> {
        let name = layout::closed(cluster_id, topic_id);
        let content = bucket.get(&name, document::BYTES_MAX).await;
        match content.and_then(|content| Self::decode(&name, &content)) {
            Err(error) if error.is_damage() => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    /// Stores this cut as that of a topic that has just been deleted. The cut is purged with the
    /// topic.
    pub async fn store_for_deleted(
        &self,
        bucket: &Bucket,
        cluster_id: &str,
        topic_id: TopicId,
    ) -> Result<(), BucketError> {
        bucket.create(&layout::closed(cluster_id, topic_id), document::encode(self)).await
    }

    /// Decodes and validates the object of that name. The bytes may be anything.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, BucketError> {
        let mut cut: Self = document::decode(name, bytes)?;
        cut.number = layout::number_of(name).unwrap_or(0);
        let is_possible = |CutPosition { start, end, open, .. }: &CutPosition| {
            start <= end
                && i64::try_from(end.saturating_add(open.len() as u64)).is_ok()
                && open.iter().all(|(producer, first)| {
                    first < end && producer.producer_id >= 0 && producer.epoch >= 0
                })
        };
        if !cut.topics.values().flatten().all(is_possible) {
            return Err(BucketError::corrupt(name, "a partition has impossible offsets"));
        }
        CatalogTopic::check(cut.metadata.as_ref().map_or(&[], |it| &it.topics), name)?;
        Ok(cut)
    }

    /// `None`: the topic did not exist.
    pub fn topic(&self, id: TopicId) -> Option<&[CutPosition]> {
        self.topics.get(&id.to_string()).map(Vec::as_slice)
    }

    /// Whether the topic existed, but was not being copied.
    pub fn leaves_out(&self, id: TopicId) -> bool {
        self.topic(id).is_some_and(<[_]>::is_empty)
    }

    /// `None`: the partition did not exist, or was not being copied.
    pub fn position(&self, id: TopicPartition) -> Option<&CutPosition> {
        self.topic(id.topic_id)?.get(id.partition as usize)
    }
}

/// Stores the consistent cuts of one cluster, and deletes those that have expired.
#[derive(Debug)]
pub struct ConsistentCutWriter {
    dir: String,
    /// For how long a cut is kept after the next one was stored, by the store's clock.
    kept: Duration,
    sweep_interval: Duration,
    /// The stored cuts, with the time of their last listing. `None` at first and after a failure.
    chain: Option<(Chain, Instant)>,
}

impl ConsistentCutWriter {
    pub fn new(cluster_id: &str, kept: Duration, sweep_interval: Duration) -> Self {
        Self { dir: layout::consistent_cuts(cluster_id), kept, sweep_interval, chain: None }
    }

    /// Stores `cut` as the newest cut, and returns its number.
    pub async fn store(
        &mut self,
        bucket: &Bucket,
        cut: &ConsistentCut,
    ) -> Result<u64, BucketError> {
        let known = self.chain.take().filter(|(_, at)| at.elapsed() < self.sweep_interval);
        let (mut chain, swept_at) = match known {
            Some(known) => known,
            None => (self.sweep(bucket).await?, Instant::now()),
        };
        chain.append(bucket, document::encode(cut)).await?;
        Ok(self.chain.insert((chain, swept_at)).0.number)
    }

    async fn sweep(&self, bucket: &Bucket) -> Result<Chain, BucketError> {
        let mut listed = bucket.list(&self.dir).await?;
        listed.retain(|it| layout::number_of(&it.name).is_some());
        let kept_ms = i64::try_from(self.kept.as_millis()).unwrap_or(i64::MAX);
        let expiry_ms = listed.last().map_or(0, |it| it.modified_ms).saturating_sub(kept_ms);
        let old = listed.windows(2).filter(|pair| pair[1].modified_ms < expiry_ms);
        let old: Vec<_> = old.map(|pair| pair[0].name.clone()).collect();
        if !old.is_empty() {
            // A store that denies deletions must not fail the cut. The sweeps of partitions report it.
            drop(bucket.store().delete(old).await);
        }
        let last = listed.last().and_then(|it| layout::number_of(&it.name));
        Ok(Chain::new(self.dir.clone(), last.unwrap_or(0)))
    }
}
