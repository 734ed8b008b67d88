//! Interprets the documents of 0.3.0 to 0.5.0.
//!
//! Release 0.3.0 writes none of the following objects and fields. It ignores them when it reads, and
//! leaves the fields out of the documents that it writes next.
//!
//! - `consistent-cuts/NUMBER.json`: a consistent cut, with each partition's `start`, `end`, `manifest`
//!   and the `open` transactions, and the `committing` producers. Release 0.4.0 ignores it too. Without
//!   it, a restore needs `--latest`.
//! - In a consistent cut: `repeats`, the number of the first cut with the same state. Release 0.5.0
//!   ignores it too. Without it, the cut counts as a new state.
//! - In a consistent cut: `metadata`, with `lag_ms`, the `topics` and topic defaults as in a catalog,
//!   and the `catalog_index` that the newest catalog has at least. The fixture is
//!   `tests/data/cut-settings.json`. Release 0.5.0 ignores it too. Without it, a restore has the newest
//!   settings.
//! - `claims/NUMBER.json`: the names of the claims that were `added` and `released`. The fixture is
//!   `tests/data/claims-1.json`. Releases up to 0.5.0 ignore it. Without it, only listings find the
//!   claims.
//! - `topics/TOPIC_ID/closed.json`: a consistent cut of one deleted topic, `__groups` and the registry.
//!   The fixture is `tests/data/closed-1.json`. Releases up to 0.5.0 only purge it. Without it, its
//!   restore reports a shortfall.
//! - `restored/SOURCE/PART/RANDOM.json`: a receipt, which is a list of strings. Release 0.4.0 ignores
//!   it too. Without it, a repeated restore brings back what was deleted since.
//! - `producers/EPOCH-FLOOR`: one record batch, whose record is a version 1 snapshot of the producers
//!   below a floor. The fixture is `tests/data/producers-1.batch`. Release 0.4.0 ignores it too, and
//!   the sweeps of both delete it. Without it, a replica that loses its `summary` can store a late
//!   retry twice.
//! - In a catalog: `bucket_lag_ms`. Releases 0.4.0 and 0.5.0 call it `lag_ms`. Without it, a restore
//!   takes the newest offsets, and warns.
//! - In a catalog: `group_settings`, `are_acls_enforced`, and the encrypted `credentials`. Without
//!   them, these are not restored.
//! - In a catalog: `topic_defaults`, and `dynamic_topic_defaults` with the names of the dynamic ones.
//!   Without them, these are not restored.
//! - In a catalog's topic: `inherited`, which says which of its `settings` are defaults of the cluster.
//!   Without it, all become the topic's own.
//! - In a catalog's topic: `deleted_wall_ms`, its deletion by the active controller's clock. Releases
//!   up to 0.5.0 drop it. Without it, `--at` goes by the store's clock.
//! - In a manifest's entry: `marks`, when its records were committed. Without it, `--at` goes by the
//!   producers' timestamps, and warns.
//! - In a manifest's entry: `compacted_to`, the offset up to which compaction had read. Without it,
//!   `--at` may lack keys that were overwritten later.
//! - In a manifest's entry: `last_timestamp`, that of its last batch. Without it, the entry is compared
//!   with the log only by its leader epoch.
//! - In a manifest's entry: `is_transactional`, set if it has batches of transactions. Release 0.4.0
//!   drops it too. Without it and without a cut, a restore downloads the last hour's objects to end
//!   their transactions.
//! - In a manifest's entry: `is_gap`, set if its records were deleted before they were copied. Without
//!   it, its object reads as empty batches, and no shortfall is reported.
//! - In a manifest: `complete_ms`, `history_ms`, and in its history `wall_ms` and `is_trim`. Without
//!   them, history goes by the store's clock, and a restore without `--at` undoes no trim.
//! - In a manifest: `verified_ms`, `verifying` and `damaged`. Without them, the verification starts
//!   again.
//! - In a manifest: `restored`, the offsets with which a restore created the partition. Without it, a
//!   repeated restore compares only the end.
//! - In a manifest: `forgotten`, the highest number of a superseded manifest that it has dropped.
//!   Releases up to 0.5.0 drop it. Without it, only `history_ms` shows that a cut is too old.
//!
//! Releases 0.4.0 and 0.5.0 also write `cuts/NUMBER.json`: a time up to which the bucket had all
//! partitions, the numbers of the newest manifests, and trims that these lack. It counts only while the
//! catalog has `lag_ms`, and its time only for a restore without a consistent cut. The fixture is
//! `tests/data/cut-indexes.json`. The earlier settings and the interruptions in their catalogs are
//! ignored, and the next catalog drops them.

use std::collections::BTreeMap;

use serde::Deserialize;
use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, TopicPartition};

use crate::{Bucket, BucketError, Intact, chain, document};

/// How far a time by the store's clock may be behind: stores report whole seconds.
const CLOCK_SLACK_MS: TimestampMs = 2_000;

/// The latest time at which an event can have happened, if only its time by the store's clock is
/// known.
pub(crate) fn store_time_max(store_ms: TimestampMs) -> TimestampMs {
    store_ms.saturating_add(CLOCK_SLACK_MS)
}

/// The latest time at which an event can have happened. A `wall_ms` of 0 means that only the
/// store's time was stored.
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
