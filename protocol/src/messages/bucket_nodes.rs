//! The requests that nodes send to each other for backups and restores. See
//! `docs/design/object-storage.md`.

use serde::{Deserialize, Serialize};

use super::{ProducerIdentity, QueuePage};
use crate::{Offset, TimestampMs, TopicId, TopicPartition};

/// Asks a broker whether it sees an object, and how far the partitions that it leads are backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupProgressRequest {
    /// The name of an object that the sender has written.
    pub object: String,
    /// The time of the newest cut, which only the active controller's node sends. Without it, the
    /// response says nothing about partitions.
    pub cut_ms: Option<TimestampMs>,
    /// Receivers ignore this field. It stays because fields are identified by their position.
    unused: bool,
    /// Set together with `cut_ms`: the id of the writer of `object`, because another store can have
    /// an object of the same name.
    pub writer: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupProgressResponse {
    /// Whether the receiver's bucket has the request's `object`.
    pub sees_object: bool,
    /// The broker's clock.
    pub wall_ms: TimestampMs,
    /// The sum of one hash for each partition that the broker leads and whose recovery point is
    /// known. The hash covers the partition and its leader epoch.
    pub digest: u64,
    /// The bucket has every record that was committed in the partitions of `digest` this long ago.
    pub lag_ms: u64,
    /// No record of those partitions is later than this time. Only a controller of 0.5.0 needs it.
    pub changed_ms: TimestampMs,
    /// Always 0.
    unused_time: TimestampMs,
    /// Always empty.
    unused_trims: Vec<(TopicPartition, Vec<(TimestampMs, Offset)>)>,
    /// Always empty.
    unused_numbers: Vec<(TopicPartition, u64)>,
    /// The fingerprint of the broker's `bucket_key_file`.
    pub key: Option<String>,
    /// Whether the bucket has a later state of some partition than the broker.
    pub is_outdated: bool,
}

/// One step of a consistent cut, from the active controller's node to every running broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsistentCutRequest {
    /// An id that is unique to one attempt at a cut. With `Prepare`, the id of the last cut that
    /// was stored.
    pub id: u64,
    pub step: CutStep,
}

impl ConsistentCutRequest {
    pub fn new(id: u64, step: CutStep) -> Self {
        Self { id, step }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CutStep {
    /// Shows that the broker is ready, and how long it takes to respond. Changes nothing.
    Prepare,
    /// Stops appending for at most this long, or one second, and notes where the logs end.
    Pause { limit_ms: u32 },
    /// Appends again. Fails if the pause has ended earlier, or if the decision of a transaction
    /// cannot be committed.
    Resume,
    /// Lists a page of the positions that follow this partition. An empty page is the last.
    Collect { after: Option<TopicPartition> },
    /// Refuses the records of a topic that is about to be deleted, for at most this long. Uploads its log, and
    /// those of groups and schemas.
    Close { topic: TopicId, limit_ms: u32 },
}

/// Each step fills in its own fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsistentCutResponse {
    /// From `Prepare` and `Pause`: a sum of hashes of the partitions, transaction coordinators and
    /// leader epochs that take part. From `Close`: the sum of the leader epochs, plus one for each
    /// partition.
    pub digest: u64,
    /// Whether all of the broker's partitions are still as in the cut that `Prepare` names.
    pub is_unchanged: bool,
    /// The broker's clock before the pause.
    pub wall_ms: TimestampMs,
    /// The producers whose transactions are decided as commits, and may lack markers.
    pub committing: Vec<i64>,
    /// The positions of the broker's partitions. `None`: the bucket does not have all records up to
    /// these positions yet.
    pub positions: Option<Vec<(TopicPartition, CutPosition)>>,
    /// From the active controller's node: the metadata index that the catalog has.
    #[serde(default)]
    pub cataloged_index: u64,
    /// From `Close`: where the logs end. `positions` then says how much of each log the bucket has.
    #[serde(default)]
    pub log_ends: Vec<(TopicPartition, Offset)>,
}

/// A partition at a consistent cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CutPosition {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The number of the first manifest that was known to have this state.
    pub manifest: u64,
    /// The transactions without a marker below `end`, each with its first offset.
    pub open: Vec<(ProducerIdentity, Offset)>,
}

/// Gives a share group's coordinator a part of the group's progress in a restored partition. Progress
/// that the group has made in this cluster is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreQueueRequest {
    pub group: String,
    pub partition: TopicPartition,
    /// The frontier of the previous part, or `None` in the first part.
    pub after: Option<Offset>,
    /// `None` if the partition only has dead letters of the group.
    pub frontier: Option<Offset>,
    pub pages: Vec<QueuePage>,
    /// The dead letters below this offset were redriven.
    pub redriven: Option<Offset>,
    /// Dead letters above `redriven` that were redriven too.
    #[serde(default)]
    pub redriven_later: super::OffsetSet,
}

impl RestoreQueueRequest {
    pub fn new(group: String, partition: TopicPartition) -> Self {
        let (pages, redriven_later) = Default::default();
        Self {
            group,
            partition,
            after: None,
            frontier: None,
            pages,
            redriven: None,
            redriven_later,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreQueueResponse {
    /// Whether the group had no progress in the partition before.
    pub is_new: bool,
}
