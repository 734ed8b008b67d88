//! Paged forms of the requests whose responses grow with the cluster.
//!
//! Each extends a request and its response with trailing fields. A broker that predates them ignores
//! the cursor and responds with everything, without a [`PageEnd`].

use serde::{Deserialize, Serialize};

use super::{
    BrokerMetadata, DescribeLogDirsResponse, DescribeTopicResponse, FetchMetadataRequest,
    FetchMetadataResponse, LogDescription, LogDirDescription, MetadataEntry, MetadataRequest,
    MetadataResponse, MetadataSnapshot, SettingValue, TopicMetadata,
};
use crate::{BrokerId, NodeId, PartitionIndex, TopicId};

/// Where a page begins, in the order of topic names and partitions. The default is the first page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PageCursor {
    pub topic: String,
    pub partition: PartitionIndex,
}

impl PageCursor {
    pub fn new(topic: String, partition: PartitionIndex) -> Self {
        Self { topic, partition }
    }
}

/// Marks a response as a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PageEnd {
    /// The responding broker.
    pub broker: BrokerId,
    /// `None`: this is the last page.
    pub next: Option<PageCursor>,
}

impl PageEnd {
    pub fn new(broker: BrokerId, next: Option<PageCursor>) -> Self {
        Self { broker, next }
    }
}

/// A [`MetadataRequest`] that can ask for a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedMetadataRequest {
    pub topics: Option<Vec<String>>,
    pub topic_ids: Vec<TopicId>,
    /// `None`: everything in one response.
    #[serde(default)]
    pub from: Option<PageCursor>,
    /// With a cursor and the ACL `describe cluster`: also lists the topics that the caller may not
    /// describe, under names that begin with [`Self::HIDDEN_PREFIX`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_hidden: bool,
}

impl PagedMetadataRequest {
    /// It sorts after every character of a valid name.
    pub const HIDDEN_PREFIX: char = '~';

    pub fn new(request: MetadataRequest, from: Option<PageCursor>) -> Self {
        Self { topics: request.topics, topic_ids: request.topic_ids, from, with_hidden: false }
    }

    pub fn split(self) -> (MetadataRequest, Option<PageCursor>) {
        (MetadataRequest { topics: self.topics, topic_ids: self.topic_ids }, self.from)
    }
}

/// The fields of a [`MetadataResponse`]. In a page, the partitions of the cursor's topic begin at the
/// cursor, and those of the last topic may continue on the next page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedMetadataResponse {
    pub cluster_id: String,
    pub controller_id: Option<BrokerId>,
    pub broker_id: BrokerId,
    pub metadata_index: u64,
    pub brokers: Vec<BrokerMetadata>,
    pub topics: Vec<TopicMetadata>,
    /// `None`: the response is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<PageEnd>,
}

impl PagedMetadataResponse {
    pub fn new(response: MetadataResponse, page: Option<PageEnd>) -> Self {
        let MetadataResponse {
            cluster_id,
            controller_id,
            broker_id,
            metadata_index,
            brokers,
            topics,
        } = response;
        Self { cluster_id, controller_id, broker_id, metadata_index, brokers, topics, page }
    }

    pub fn split(self) -> (MetadataResponse, Option<PageEnd>) {
        let Self { cluster_id, controller_id, broker_id, metadata_index, brokers, topics, page } =
            self;
        let response = MetadataResponse {
            cluster_id,
            controller_id,
            broker_id,
            metadata_index,
            brokers,
            topics,
        };
        (response, page)
    }
}

/// A [`DescribeTopicRequest`](super::DescribeTopicRequest) that can ask for a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedDescribeTopicRequest {
    pub name: String,
    /// `None`: everything in one response.
    #[serde(default)]
    pub from_partition: Option<PartitionIndex>,
}

impl PagedDescribeTopicRequest {
    pub fn new(name: String, from_partition: Option<PartitionIndex>) -> Self {
        Self { name, from_partition }
    }
}

/// The fields of a [`DescribeTopicResponse`]. A page has consecutive partitions and their logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedDescribeTopicResponse {
    pub topic: TopicMetadata,
    pub settings: Vec<SettingValue>,
    pub logs: Vec<LogDescription>,
    /// `None`: the response is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<PageEnd>,
}

impl PagedDescribeTopicResponse {
    pub fn new(response: DescribeTopicResponse, page: Option<PageEnd>) -> Self {
        let DescribeTopicResponse { topic, settings, logs } = response;
        Self { topic, settings, logs, page }
    }

    pub fn split(self) -> (DescribeTopicResponse, Option<PageEnd>) {
        let Self { topic, settings, logs, page } = self;
        (DescribeTopicResponse { topic, settings, logs }, page)
    }
}

/// A [`DescribeLogDirsRequest`](super::DescribeLogDirsRequest) that can ask for a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedLogDirsRequest {
    /// `None`: everything in one response.
    #[serde(default)]
    pub from_topic: Option<String>,
    /// Describe only the disks.
    #[serde(default)]
    pub omit_topics: bool,
}

impl PagedLogDirsRequest {
    pub fn new(from_topic: Option<String>, omit_topics: bool) -> Self {
        Self { from_topic, omit_topics }
    }
}

/// The field of a [`DescribeLogDirsResponse`]. A page has every directory, with some of its topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedLogDirsResponse {
    pub dirs: Vec<LogDirDescription>,
    /// `None`: the response is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<PageEnd>,
}

impl PagedLogDirsResponse {
    pub fn new(response: DescribeLogDirsResponse, page: Option<PageEnd>) -> Self {
        Self { dirs: response.dirs, page }
    }

    pub fn split(self) -> (DescribeLogDirsResponse, Option<PageEnd>) {
        (DescribeLogDirsResponse { dirs: self.dirs }, self.page)
    }
}

/// A [`FetchMetadataRequest`] of a node that accepts a snapshot in chunks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedFetchMetadataRequest {
    pub node: NodeId,
    pub from_index: u64,
    pub previous_term: u64,
    pub max_wait_ms: u32,
    /// The first byte that is wanted of a snapshot. `None`: all of it in one response.
    #[serde(default)]
    pub snapshot_position: Option<u64>,
}

impl PagedFetchMetadataRequest {
    pub fn new(request: &FetchMetadataRequest, snapshot_position: Option<u64>) -> Self {
        let FetchMetadataRequest { node, from_index, previous_term, max_wait_ms } = *request;
        Self { node, from_index, previous_term, max_wait_ms, snapshot_position }
    }

    pub fn split(self) -> (FetchMetadataRequest, Option<u64>) {
        let Self { node, from_index, previous_term, max_wait_ms, snapshot_position } = self;
        (FetchMetadataRequest { node, from_index, previous_term, max_wait_ms }, snapshot_position)
    }
}

/// The fields of a [`FetchMetadataResponse`], followed by the size of a chunked snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PagedFetchMetadataResponse {
    pub cluster_id: String,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub committed_index: u64,
    pub entries: Vec<MetadataEntry>,
    pub snapshot: Option<MetadataSnapshot>,
    pub payload_crc: u32,
    /// The size of the whole snapshot, if the payload is a chunk of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_bytes: Option<u64>,
}

impl PagedFetchMetadataResponse {
    pub fn new(response: FetchMetadataResponse, snapshot_bytes: Option<u64>) -> Self {
        Self {
            cluster_id: response.cluster_id,
            leader: response.leader,
            term: response.term,
            committed_index: response.committed_index,
            entries: response.entries,
            snapshot: response.snapshot,
            payload_crc: response.payload_crc,
            snapshot_bytes,
        }
    }

    pub fn split(self) -> (FetchMetadataResponse, Option<u64>) {
        let response = FetchMetadataResponse {
            cluster_id: self.cluster_id,
            leader: self.leader,
            term: self.term,
            committed_index: self.committed_index,
            entries: self.entries,
            snapshot: self.snapshot,
            payload_crc: self.payload_crc,
        };
        (response, self.snapshot_bytes)
    }
}
