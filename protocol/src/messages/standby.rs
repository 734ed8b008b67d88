//! What a mirror reads besides records and offsets, and how it stores the progress of share groups. See
//! `docs/design/mirroring.md`.

use serde::{Deserialize, Serialize};

use super::{
    CatalogEntry, CatalogPage, QueuePage, RestoreQueueRequest, SchemaId, StoredSchema,
    TopicSettings, Verifier,
};
use crate::{Failure, LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId, TopicPartition};

/// The API key under which a [`StateRequest`] travels in Kafka's protocol.
pub const STATE_API_KEY: i16 = 32_000;
/// Most schemas in a [`StateRequest::Schemas`]. The largest ones then still fit a response.
pub const STATE_SCHEMAS_MAX: usize = 16;

/// 64 bits of a SHA-256 of the value's encoding. Digests are stored, so this must never change.
#[cfg(feature = "sha2")]
pub fn state_digest(value: &impl Serialize) -> u64 {
    use sha2::{Digest as _, Sha256};
    let mut bytes = Vec::new();
    crate::messagepack::encode(value, &mut bytes).expect("plain data encodes into a vector");
    u64::from_be_bytes(*Sha256::digest(bytes).first_chunk().expect("it has 32 bytes"))
}

/// What a mirror asks any broker of a Tidemark source. `known` is the revision of an earlier response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StateRequest {
    Catalog { known: Option<u64>, after: Option<CatalogEntry> },
    Schemas(Vec<SchemaId>),
    Queues { known: Option<u64> },
    Queue { group: String, partition: TopicPartition, from: Offset },
    GroupSettings { known: Option<u64> },
    Users { known: Option<u64> },
    Promotions,
}

/// Each variant answers the [`StateRequest`] of its name, with what the caller may see.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StateResponse {
    /// The revision is the known one.
    Unchanged,
    Catalog(CatalogPage),
    /// Without those that do not exist.
    Schemas(Vec<StoredSchema>),
    /// `hidden`: the topics in which further groups have progress.
    Queues {
        revision: u64,
        groups: Vec<GroupQueues>,
        hidden: Vec<TopicId>,
    },
    Queue(Option<ExportedQueue>),
    /// `hidden`: the number of further groups with settings.
    GroupSettings {
        revision: u64,
        groups: Vec<(String, TopicSettings)>,
        hidden: u32,
    },
    Users {
        revision: u64,
        users: Vec<(String, Vec<Verifier>)>,
    },
    Promotions(Vec<PromotedTopic>),
}

/// The latest promotion of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotedTopic {
    pub name: String,
    /// The id of the cluster of which it was a copy.
    pub source: String,
    /// The leader epoch that began with the promotion.
    pub epoch: LeaderEpoch,
    pub copied_access: bool,
}

/// Where a share group's progress in a partition comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueueOrigin {
    /// The group has started here, and has taken no record yet.
    Started,
    /// A mirror has stored it, under this digest.
    Copied(u64),
    /// A worker or an operator of this cluster last used it at this time.
    Own(TimestampMs),
}

/// A share group's stored progress in one partition, without its pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueSummary {
    pub partition: PartitionIndex,
    /// `None` if the partition only has dead letters of the group.
    pub frontier: Option<Offset>,
    /// The epoch of the leader that wrote the frontier.
    pub frontier_epoch: Option<LeaderEpoch>,
    /// Changes whenever the pages do. `None` if there are none.
    pub revision: Option<u64>,
    /// The dead letters below this offset were redriven.
    pub redriven: Option<Offset>,
    /// `None` if an earlier release has stored it.
    pub origin: Option<QueueOrigin>,
}

/// A share group's stored progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupQueues {
    pub group: String,
    pub has_members: bool,
    /// Only a response to another cluster has it.
    pub dead_letter_topic: Option<String>,
    pub topics: Vec<(TopicId, Vec<QueueSummary>)>,
    /// The redriven dead letters beyond [`QueueSummary::redriven`].
    #[serde(default)]
    pub redriven_later: Vec<(TopicPartition, super::OffsetSet)>,
}

/// Asks a broker for the progress of the share groups that it coordinates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExportQueuesRequest {
    /// The partitions of `__groups` whose groups to list.
    pub coordinators: Vec<PartitionIndex>,
    /// A group and a partition to return, with the pages that begin at or after the offset.
    pub queue: Option<(String, TopicPartition, Offset)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExportQueuesResponse {
    pub groups: Vec<GroupQueues>,
    pub queue: Option<ExportedQueue>,
}

/// A share group's stored progress in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExportedQueue {
    pub summary: QueueSummary,
    /// In the order of their offsets.
    pub pages: Vec<QueuePage>,
    /// Whether further pages were left out. The frontier then is where those begin.
    pub has_more: bool,
}

/// A mirror's supervisor passes the source's progress of a share group to its coordinator. Each change
/// names the origin that it replaces, and is refused if that is no longer current.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorQueuesRequest {
    /// The name of the mirror.
    pub name: String,
    /// The coordinator waits until it has this much metadata.
    pub metadata_index: u64,
    pub group: String,
    /// In order, each with the origin that it replaces and with its own digest.
    pub parts: Vec<(RestoreQueueRequest, Option<QueueOrigin>, u64)>,
    /// Copied progress that the source no longer has.
    pub removed: Vec<(TopicPartition, QueueOrigin)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorQueuesResponse {
    /// The first refusal. The parts after it were not stored.
    pub refusal: Option<Failure>,
}
