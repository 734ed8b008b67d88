//! The cut: a time up to which the bucket has the records of all partitions. Group offsets, queue
//! progress and log starts are restored as of it, so that no input counts as processed whose output is
//! missing. The document also has the trims that manifests do not have yet.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, TopicPartition};

use crate::{
    Bucket, BucketError, Intact,
    chain::{self, Chain},
    document, layout,
    manifest::is_default,
};

/// A document is kept for this long after the next one was written. A writer that has appended more
/// recently therefore cannot create a number that was used and deleted, and needs no listing.
const KEPT_FOR: Duration = Duration::from_mins(2);
/// Commits between two deletions of old documents.
const COMMITS_PER_CLEANUP: u64 = 100;

/// The trims of one partition in order: when each happened by its leader's clock, and the new start.
pub type Trims = Vec<(TimestampMs, Offset)>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// Unique to each attempt to commit. It begins with [`CutWriter::id`].
    pub(crate) writer: String,
    /// The bucket has all that was committed before any broker's clock showed this time. 0 until the
    /// first copy is complete. `None`: the backup has records of 0.3.0, which kept no cut.
    pub at_ms: Option<TimestampMs>,
    /// Whether the clock has been set back before `at_ms`, so that records with earlier times may be missing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_ahead: bool,
    /// The greatest difference between the clocks of two nodes, and when it was seen.
    pub skew_ms: i64,
    pub skew_seen_ms: TimestampMs,
    /// The next cut is at this time or later: trims until then cannot be undone.
    pub not_before_ms: TimestampMs,
    /// The [`crate::Catalog::metadata_index`] that the newest catalog has at least.
    #[serde(default)]
    pub catalog_index: u64,
    /// That catalog has all topics of the metadata at this index too. It is not written again if it is the same.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compared_index: u64,
    /// By topic id.
    pub topics: BTreeMap<String, TopicCut>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicCut {
    /// The number of each partition's newest manifest. Empty in a cluster with very many partitions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub manifests: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub trims: BTreeMap<PartitionIndex, Trims>,
}

impl Cut {
    /// The newest one of a cluster that can be read.
    pub async fn load(bucket: &Bucket, cluster_id: &str) -> Result<Intact<Self>, BucketError> {
        chain::newest_intact(bucket, &layout::cuts(cluster_id), Self::decode).await
    }

    /// Whether the object exists and was written by the [`CutWriter`] with that id.
    pub async fn is_by(bucket: &Bucket, name: &str, writer_id: &str) -> Result<bool, BucketError> {
        match bucket.get(name, document::BYTES_MAX).await {
            Err(BucketError::Missing { .. }) => Ok(false),
            bytes => Ok(Self::decode(name, &bytes?)?.writer.starts_with(writer_id)),
        }
    }

    /// Decodes and validates the object of that name. The bytes may be anything.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, BucketError> {
        let cut: Self = document::decode(name, bytes)?;
        let mut trims = cut.topics.values().flat_map(|topic| topic.trims.values()).flatten();
        if trims.any(|(_, start)| i64::try_from(*start).is_err()) {
            return Err(BucketError::corrupt(name, "a trim has an impossible offset"));
        }
        Ok(cut)
    }

    pub fn trims(&self, id: TopicPartition) -> &[(TimestampMs, Offset)] {
        let topic = self.topics.get(&id.topic_id.to_string());
        topic.and_then(|topic| topic.trims.get(&id.partition)).map_or(&[], Vec::as_slice)
    }

    /// The least number that the partition's newest manifest has, if it is known.
    pub fn manifest_number(&self, id: TopicPartition) -> Option<u64> {
        self.topics.get(&id.topic_id.to_string())?.manifests.get(id.partition as usize).copied()
    }

    /// Adds trims of a partition. Only the last one before the cut and the newest one are kept.
    pub fn add_trims(&mut self, id: TopicPartition, trims: &[(TimestampMs, Offset)]) {
        let all = || self.trims(id).iter().chain(trims).copied();
        let rank = |&(ms, start): &(TimestampMs, Offset)| (start, std::cmp::Reverse(ms));
        let before = all().filter(|(ms, _)| Some(*ms) <= self.at_ms).max_by_key(rank);
        let mut kept: Trims = before.into_iter().chain(all().max_by_key(rank)).collect();
        kept.dedup();
        if !kept.is_empty() {
            let topic = self.topics.entry(id.topic_id.to_string()).or_default();
            topic.trims.insert(id.partition, kept);
        }
    }
}

/// Commits the cuts of one cluster. After an error, drop it and load again.
#[derive(Debug)]
pub struct CutWriter {
    bucket: Bucket,
    dir: String,
    chain: Chain,
    cut: Cut,
    id: String,
}

impl CutWriter {
    /// Repeats the newest cut, which fences earlier writers. It is empty if there is none.
    pub async fn take_over(bucket: &Bucket, cluster_id: &str) -> Result<Self, BucketError> {
        let (Intact { document, number, .. }, dir) =
            (Cut::load(bucket, cluster_id).await?, layout::cuts(cluster_id));
        let cut = document.map_or_default(|(cut, _)| cut);
        let (chain, first) = (Chain::new(dir.clone(), number), cut.clone());
        let mut writer = Self { bucket: bucket.clone(), dir, chain, cut, id: String::new() };
        writer.commit(first).await?;
        writer.id.clone_from(&writer.cut.writer);
        Ok(writer)
    }

    pub fn cut(&self) -> &Cut {
        &self.cut
    }

    /// Tells this writer's cuts from all others, including those of the same name in another store.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The name of the newest document.
    pub fn name(&self) -> String {
        self.chain.name()
    }

    /// Makes `next` the newest cut.
    pub async fn commit(&mut self, mut next: Cut) -> Result<(), BucketError> {
        next.writer = format!("{}{}", self.id, self.bucket.unique());
        let (idle, began) = (self.chain.since_append(), tokio::time::Instant::now());
        self.chain.append(&self.bucket, document::encode(&next)).await?;
        let cleans_up = self.chain.number.is_multiple_of(COMMITS_PER_CLEANUP);
        if cleans_up || !self.chain.is_confirmed() || idle + began.elapsed() >= KEPT_FOR / 2 {
            let listed = self.bucket.list(&self.dir).await?;
            self.chain.confirm_among(&listed)?;
            let kept_ms = i64::try_from(KEPT_FOR.as_millis()).expect("minutes");
            let expiry_ms = self.chain.now_ms().saturating_sub(kept_ms);
            let old = listed.windows(2).filter(|pair| pair[1].modified_ms < expiry_ms);
            let old: Vec<_> = old.map(|pair| pair[0].name.clone()).collect();
            if !old.is_empty() {
                // A store that denies deletions must not hold back the cut. Sweeps report it.
                drop(self.bucket.store().delete(old).await);
            }
        }
        self.cut = next;
        Ok(())
    }
}
