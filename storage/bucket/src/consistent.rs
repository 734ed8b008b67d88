//! A consistent cut: where all logs began and ended at one moment. It is stored only once the bucket has
//! those records, and it never changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{TimestampMs, TopicId, TopicPartition, messages::CutPosition};

use crate::{Bucket, BucketError, Intact, chain, document, layout};

/// Old cuts are deleted this many at a time, which saves requests.
const DELETED_TOGETHER: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsistentCut {
    /// From its name.
    #[serde(skip)]
    pub number: u64,
    /// The moment is later than this by every broker's clock.
    pub at_ms: TimestampMs,
    /// The partitions of each topic, by its id. A topic that was not being copied has none.
    pub topics: BTreeMap<String, Vec<CutPosition>>,
    /// The producers whose open transactions were decided as commits. All other open ones are aborted.
    pub committing: BTreeSet<i64>,
}

impl ConsistentCut {
    /// The newest one of a cluster that can be read.
    pub async fn newest(bucket: &Bucket, cluster_id: &str) -> Result<Intact<Self>, BucketError> {
        chain::newest_intact(bucket, &layout::consistent_cuts(cluster_id), Self::decode).await
    }

    pub async fn numbered(
        bucket: &Bucket,
        cluster_id: &str,
        number: u64,
    ) -> Result<Self, BucketError> {
        let name = layout::numbered(&layout::consistent_cuts(cluster_id), number);
        Self::decode(&name, &bucket.get(&name, document::BYTES_MAX).await?)
    }

    /// Decodes and validates the object of that name. The bytes may be anything.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, BucketError> {
        let mut cut: Self = document::decode(name, bytes)?;
        cut.number = layout::number_of(name).unwrap_or(0);
        let is_possible = |CutPosition { start, end, open, .. }: &CutPosition| {
            start <= end
                && i64::try_from(end.saturating_add(open.len() as u64)).is_ok()
                && open
                    .iter()
                    .all(|(it, first)| first < end && it.producer_id >= 0 && it.epoch >= 0)
        };
        if !cut.topics.values().flatten().all(is_possible) {
            return Err(BucketError::corrupt(name, "a partition has impossible offsets"));
        }
        Ok(cut)
    }

    /// `None`: the topic did not exist.
    pub fn topic(&self, id: TopicId) -> Option<&[CutPosition]> {
        self.topics.get(&id.to_string()).map(Vec::as_slice)
    }

    /// `None`: the partition did not exist, or was not being copied.
    pub fn position(&self, id: TopicPartition) -> Option<&CutPosition> {
        self.topic(id.topic_id)?.get(id.partition as usize)
    }

    /// Stores it as the newest one. An older one stays for `kept` after it was replaced, because a restore
    /// from a running cluster reads it in every step.
    pub async fn store(
        &self,
        bucket: &Bucket,
        cluster_id: &str,
        kept: Duration,
    ) -> Result<(), BucketError> {
        let dir = layout::consistent_cuts(cluster_id);
        let mut listed = bucket.list(&dir).await?;
        listed.retain(|it| layout::number_of(&it.name).is_some());
        let last = listed.last().and_then(|it| layout::number_of(&it.name));
        chain::Chain::new(dir, last.unwrap_or(0)).append(bucket, document::encode(self)).await?;
        let kept_ms = i64::try_from(kept.as_millis()).unwrap_or(i64::MAX);
        let expiry_ms = listed.last().map_or(0, |it| it.modified_ms).saturating_sub(kept_ms);
        let old = listed.windows(2).filter(|pair| pair[1].modified_ms < expiry_ms);
        let old: Vec<_> = old.map(|pair| pair[0].name.clone()).collect();
        if old.len() >= DELETED_TOGETHER {
            // A store that denies deletions must not fail the cut. Sweeps report it.
            drop(bucket.store().delete(old).await);
        }
        Ok(())
    }
}
