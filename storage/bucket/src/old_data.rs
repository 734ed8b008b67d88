//! Interprets the documents of 0.3.0 to 0.5.0. `docs/data-directory.md` lists how they differ from today's.

use std::collections::BTreeMap;

use serde::Deserialize;
use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, TopicPartition};

use crate::{Bucket, BucketError, Intact, chain, document};

/// How far a time by the store's clock may be behind: stores report whole seconds.
const CLOCK_SLACK_MS: TimestampMs = 2_000;

/// When an event happened at the latest, of which only the store's time is known.
pub(crate) fn store_time_max(store_ms: TimestampMs) -> TimestampMs {
    store_ms.saturating_add(CLOCK_SLACK_MS)
}

/// When an event happened at the latest. A `wall_ms` of 0 means that only the store's time was stored.
pub(crate) fn latest_ms(wall_ms: TimestampMs, store_ms: TimestampMs) -> TimestampMs {
    if wall_ms == 0 { store_time_max(store_ms) } else { wall_ms }
}

/// What 0.4.0 and 0.5.0 stored in `cuts/`: a time up to which the bucket had all partitions. A restore goes by it
/// only if it has no consistent cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct TimeCut {
    /// `None` or 0: the first copy was not complete.
    at_ms: Option<TimestampMs>,
    #[serde(default)]
    pub(crate) catalog_index: u64,
    /// By topic id.
    topics: BTreeMap<String, TopicAtCut>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct TopicAtCut {
    #[serde(default)]
    manifests: Vec<u64>,
    #[serde(default)]
    trims: BTreeMap<PartitionIndex, Vec<(TimestampMs, Offset)>>,
}

impl TimeCut {
    pub(crate) async fn load(
        bucket: &Bucket,
        cluster_id: &str,
    ) -> Result<Intact<Self>, BucketError> {
        chain::newest_intact(bucket, &format!("{cluster_id}/cuts"), Self::decode).await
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

    /// `None`: there is no such time.
    pub fn at_ms(&self) -> Option<TimestampMs> {
        self.at_ms.filter(|ms| *ms > 0)
    }

    /// The trims that the partition's manifest may lack: when each happened, and the new start.
    pub fn trims(&self, id: TopicPartition) -> &[(TimestampMs, Offset)] {
        let topic = self.topics.get(&id.topic_id.to_string());
        topic.and_then(|topic| topic.trims.get(&id.partition)).map_or(&[], Vec::as_slice)
    }

    /// The least number that the partition's newest manifest has, if that is known.
    pub fn manifest_number(&self, id: TopicPartition) -> Option<u64> {
        self.topics.get(&id.topic_id.to_string())?.manifests.get(id.partition as usize).copied()
    }
}
