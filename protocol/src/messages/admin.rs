//! Admin messages: metadata, topics and brokers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{PageCursor, PageEnd};
use crate::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId};

/// A topic's settings that differ from the defaults, by name. The names are those of the topic
/// settings in `docs/operations/settings.md`.
pub type TopicSettings = BTreeMap<String, String>;

/// Brokers, and the topics asked for with their partitions and leaders.
///
/// Use pages if the metadata may exceed the limits of one response. Start with an empty topic name
/// and partition 0, and repeat the request with each response's `page.next`. Any broker can serve
/// any page. A broker that has no metadata yet responds with `NotReady`, unless the request lists
/// no topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataRequest {
    /// Topics by name; `None` asks for all. Unknown names are absent from the answer.
    pub topics: Option<Vec<String>>,
    /// Further topics by id.
    pub topic_ids: Vec<TopicId>,
    /// Where the page begins. `None`: everything in one response. A value that is not a cursor is
    /// skipped like an unknown field.
    #[serde(default)]
    pub from: Option<PageCursor>,
    /// With a cursor and the ACL `describe cluster`: also lists the topics that the caller may not
    /// describe. Each is named [`Self::HIDDEN_PREFIX`] and its id or, if it is internal, its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_hidden: bool,
}

impl MetadataRequest {
    /// Asks for the brokers and the metadata index alone, so the answer is small in any cluster.
    pub const NO_TOPICS: Self = Self::named(Some(Vec::new()));
    /// It sorts after every character of a valid name.
    pub const HIDDEN_PREFIX: char = '~';

    /// Asks for the topics with these names, in one response. `None` asks for all.
    pub const fn named(topics: Option<Vec<String>>) -> Self {
        Self { topics, topic_ids: Vec::new(), from: None, with_hidden: false }
    }

    /// Asks for the topics with these ids, in one response.
    pub const fn by_id(topic_ids: Vec<TopicId>) -> Self {
        Self { topics: Some(Vec::new()), topic_ids, from: None, with_hidden: false }
    }
}

/// In a page, the partitions of the cursor's topic begin at the cursor, and those of the last topic
/// may continue on the next page.
///
/// If the next page should continue a topic and begins with another topic id, the topic was deleted
/// in between: start again. Pages are not one snapshot, so the lowest `metadata_index` applies to
/// the whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataResponse {
    pub cluster_id: String,
    pub controller_id: Option<BrokerId>,
    /// The broker that answers.
    pub broker_id: BrokerId,
    /// Index in the metadata log up to which this answer is current. A response with a lower index
    /// is older.
    pub metadata_index: u64,
    pub brokers: Vec<BrokerMetadata>,
    /// Sorted by name.
    pub topics: Vec<TopicMetadata>,
    /// `None`: the response is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<PageEnd>,
}

/// A broker and where clients reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "any of them goes with any other")]
pub struct BrokerMetadata {
    pub id: BrokerId,
    /// The advertised host.
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
    /// Fenced brokers serve nothing.
    pub fenced: bool,
    /// Index of the metadata entry that registered this run of the broker.
    #[serde(default)]
    pub epoch: BrokerEpoch,
    /// It is stopping in order and leads nothing any more.
    #[serde(default)]
    pub shutting_down: bool,
    /// It gets no new replicas, and those it has are being moved away.
    #[serde(default)]
    pub draining: bool,
    /// Its disk takes no writes until it is restarted; it leads only partitions without another
    /// in-sync replica.
    #[serde(default)]
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicMetadata {
    pub name: String,
    pub id: TopicId,
    /// In order of index, without gaps.
    pub partitions: Vec<PartitionMetadata>,
    /// The settings that differ from their defaults.
    pub settings: TopicSettings,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionMetadata {
    /// The broker to produce to and fetch from. `None`: the partition has no leader.
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change to the partition.
    pub partition_epoch: u32,
    /// In order of preference: the first is the preferred leader.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas.
    pub isr: Vec<BrokerId>,
    /// Not in sync, but known to hold everything committed: eligible to lead when no replica is in
    /// sync (KIP-966).
    #[serde(default)]
    pub elr: Vec<BrokerId>,
    /// Those of `replicas` that a move adds.
    #[serde(default)]
    pub adding: Vec<BrokerId>,
    /// Those of `replicas` that the move removes, once `adding` is in sync.
    #[serde(default)]
    pub removing: Vec<BrokerId>,
}

/// Creates a topic. Answers when it can be produced to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTopicRequest {
    /// It has 1 to 249 characters from `A-Z`, `a-z`, `0-9`, `.`, `_` and `-`, and must not be `.`
    /// or `..`.
    pub name: String,
    /// `None`: the broker's default.
    pub partitions: Option<u32>,
    /// `None`: the broker's default.
    pub replication_factor: Option<u16>,
    /// Settings that override the defaults; may be empty.
    pub settings: TopicSettings,
    /// Check everything, create nothing.
    pub validate_only: bool,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTopicResponse {
    /// All zeros with `validate_only`.
    pub id: TopicId,
    pub partitions: u32,
    pub replication_factor: u16,
    pub settings: TopicSettings,
}

/// Deletes a topic and its records, for good. With an id, a topic that was created again under the
/// same name is left alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteTopicRequest {
    pub name: String,
    pub id: Option<TopicId>,
    pub timeout_ms: u32,
    /// Whether the topic is deleted although its upload to the cluster's bucket fails. Otherwise
    /// the request then fails with `StorageFailed`.
    #[serde(default)]
    pub accepts_backup_problem: bool,
}

impl DeleteTopicRequest {
    pub fn new(name: String, id: Option<TopicId>, timeout_ms: u32) -> Self {
        Self { name, id, timeout_ms, accepts_backup_problem: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteTopicResponse {
    pub id: TopicId,
    /// Why the cluster's bucket may lack the topic's last records.
    #[serde(default)]
    pub backup_problem: Option<String>,
    /// False from release 0.5.0, which neither uploads a topic nor says so.
    #[serde(default)]
    pub knows_backup: bool,
}

impl DeleteTopicResponse {
    pub const fn new(id: TopicId) -> Self {
        Self { id, backup_problem: None, knows_backup: false }
    }
}

/// Changes settings of a topic, all or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterTopicRequest {
    pub name: String,
    pub set: TopicSettings,
    /// Settings that go back to their default.
    pub unset: Vec<String>,
    pub validate_only: bool,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterTopicResponse {
    /// All settings that differ from the defaults, after the change.
    pub settings: TopicSettings,
}

/// Raises the partition count of a topic. Keys will map to other partitions from then on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddPartitionsRequest {
    pub name: String,
    /// The new total.
    pub partitions: u32,
    pub validate_only: bool,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddPartitionsResponse {
    /// The new total.
    pub partitions: u32,
}

/// One topic in full, as seen by the broker that answers.
///
/// For pages, start with partition 0, and send all requests to the same broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeTopicRequest {
    pub name: String,
    /// Where the page begins. `None`: everything in one response.
    #[serde(default)]
    pub from_partition: Option<PartitionIndex>,
}

/// A page has consecutive partitions and their logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeTopicResponse {
    /// A page has consecutive partitions, starting with `from_partition`.
    pub topic: TopicMetadata,
    /// One entry per topic setting, defaults included.
    pub settings: Vec<SettingValue>,
    /// The logs this broker holds, in order of partition.
    pub logs: Vec<LogDescription>,
    /// `None`: the response is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<PageEnd>,
}

/// A setting in force and where its value comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingValue {
    pub name: String,
    pub value: String,
    pub default: String,
    /// `default`, `file`, `environment`, `flag`, `topic`, `cluster` for an inherited topic default, or
    /// `replicas` for a value that follows from the replication factor.
    pub source: String,
    /// A one-sentence description.
    pub doc: String,
}

/// The local log of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDescription {
    pub partition: PartitionIndex,
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub log_end_offset: Offset,
    /// Exclusive end of what is on stable storage.
    pub flushed_offset: Offset,
    pub size_bytes: u64,
    pub segments: u32,
    /// Largest timestamp in the log, or -1 when it is empty.
    pub max_timestamp_ms: TimestampMs,
    /// What is wrong with the log, if anything: damaged ranges, a failed directory.
    pub trouble: Option<String>,
}

/// Asks a broker about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeBrokerRequest {
    /// Also list every setting.
    pub include_settings: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeBrokerResponse {
    pub id: BrokerId,
    pub cluster_id: String,
    /// The build version.
    pub version: String,
    pub uptime_ms: u64,
    /// Empty when the broker is ready.
    pub not_ready_reasons: Vec<String>,
    pub topics: u32,
    pub partitions: u32,
    pub connections: u32,
    /// Empty unless `include_settings` is set.
    pub settings: Vec<SettingValue>,
}

/// Asks a broker about its data directories.
///
/// For pages, start with an empty name, and send all requests to the same broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeLogDirsRequest {
    /// Where the page begins. `None`: everything in one response.
    #[serde(default)]
    pub from_topic: Option<String>,
    /// Describe only the disks.
    #[serde(default)]
    pub omit_topics: bool,
}

/// A page has every directory, with some of its topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeLogDirsResponse {
    pub dirs: Vec<LogDirDescription>,
    /// `None`: the response is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<PageEnd>,
}

/// One data directory: its disk, its state and the topics in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDirDescription {
    pub path: String,
    /// `ok`, `full` or `failed`.
    pub state: String,
    pub disk_total_bytes: u64,
    pub disk_free_bytes: u64,
    /// Sorted by name.
    pub topics: Vec<TopicSize>,
}

/// What one topic takes on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSize {
    pub name: String,
    pub partitions: u32,
    pub size_bytes: u64,
}
