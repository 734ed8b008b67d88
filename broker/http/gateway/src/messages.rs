//! The messages of `spec/tidemark.proto`, which documents them. Those that the HTTP API shares also have
//! a JSON form. The fields of a `oneof` are separate options here, which is the same on the wire.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Message, Serialize)]
pub(crate) struct Empty {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Name {
    #[prost(string, tag = 1)]
    pub name: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    #[prost(bytes = "bytes", optional, tag = 1)]
    pub key: Option<Bytes>,
    #[prost(bytes = "bytes", optional)]
    pub value: Option<Bytes>,
    #[prost(message, repeated)]
    pub headers: Vec<Header>,
    #[prost(uint32, optional)]
    pub partition: Option<u32>,
    #[prost(int64, optional)]
    pub timestamp_ms: Option<i64>,
    #[prost(uint64)]
    pub offset: u64,
    #[prost(string)]
    pub topic: String,
    #[prost(uint32, optional)]
    pub key_schema_id: Option<u32>,
    #[prost(uint32, optional)]
    pub value_schema_id: Option<u32>,
    #[prost(string)]
    pub warning: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Header {
    #[prost(string, tag = 1)]
    pub key: String,
    #[prost(bytes = "bytes", optional)]
    pub value: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProduceRequest {
    #[prost(string, tag = 1)]
    pub topic: String,
    #[prost(message, repeated)]
    pub records: Vec<Record>,
    #[prost(string)]
    pub idempotency_key: String,
    #[prost(string)]
    pub schema: String,
    #[prost(string)]
    pub key_schema: String,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct ProduceResponse {
    #[prost(message, repeated, tag = 1)]
    pub results: Vec<RecordResult>,
}

#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub(crate) struct RecordResult {
    #[prost(uint32, optional, tag = 1)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    #[prost(uint64, optional)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[prost(string, optional)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FetchRequest {
    #[prost(string, tag = 1)]
    pub topic: String,
    #[prost(uint32, repeated)]
    pub partitions: Vec<u32>,
    #[prost(string)]
    pub from: String,
    #[prost(string)]
    pub cursor: String,
    #[prost(string)]
    pub group: String,
    #[prost(uint32)]
    pub max_records: u32,
    #[prost(uint32)]
    pub max_bytes: u32,
    #[prost(uint32)]
    pub wait_ms: u32,
    #[prost(bool)]
    pub decode: bool,
    #[prost(bool)]
    pub read_uncommitted: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RecordList {
    #[prost(message, repeated, tag = 1)]
    pub records: Vec<Record>,
    #[prost(string)]
    pub cursor: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SubscribeRequest {
    #[prost(string, repeated, tag = 1)]
    pub topics: Vec<String>,
    #[prost(uint32, repeated)]
    pub partitions: Vec<u32>,
    #[prost(string)]
    pub from: String,
    #[prost(string)]
    pub cursor: String,
    #[prost(string)]
    pub group: String,
    #[prost(string)]
    pub instance: String,
    #[prost(bool)]
    pub decode: bool,
    #[prost(bool)]
    pub read_uncommitted: bool,
    #[prost(uint32)]
    pub max_unacknowledged: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConsumeRequest {
    #[prost(message, optional, tag = 1)]
    pub start: Option<SubscribeRequest>,
    #[prost(string, optional)]
    pub ack: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Event {
    #[prost(message, optional, tag = 1)]
    pub records: Option<RecordList>,
    #[prost(message, optional)]
    pub assigned: Option<Partitions>,
    #[prost(message, optional)]
    pub revoking: Option<Partitions>,
    #[prost(message, optional)]
    pub keep_alive: Option<RecordList>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Partitions {
    #[prost(message, repeated, tag = 1)]
    pub partitions: Vec<TopicPartition>,
    #[prost(string)]
    pub cursor: String,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct TopicPartition {
    #[prost(string, tag = 1)]
    pub topic: String,
    #[prost(uint32)]
    pub partition: u32,
}

/// In JSON, other fields are ignored, so that the response of a read can be sent back.
#[derive(Clone, PartialEq, Message, Deserialize)]
pub(crate) struct CommitRequest {
    #[prost(string, tag = 1)]
    pub cursor: String,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct TopicList {
    #[prost(message, repeated, tag = 1)]
    pub topics: Vec<Topic>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Topic {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(uint32)]
    pub partition_count: u32,
    #[prost(uint32)]
    pub replication_factor: u32,
    #[prost(btree_map = "string, string")]
    pub settings: BTreeMap<String, String>,
    #[prost(message, repeated)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<Partition>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[expect(clippy::struct_field_names, reason = "named as in the .proto file")]
pub(crate) struct Partition {
    #[prost(uint32, tag = 1)]
    pub partition: u32,
    #[prost(uint32, optional)]
    pub leader: Option<u32>,
    #[prost(uint32, repeated)]
    pub replicas: Vec<u32>,
    #[prost(uint32, repeated)]
    pub isr: Vec<u32>,
    #[prost(uint64, optional)]
    pub start_offset: Option<u64>,
    #[prost(uint64, optional)]
    pub end_offset: Option<u64>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct CreateTopicRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(uint32, optional)]
    pub partition_count: Option<u32>,
    #[prost(uint32, optional)]
    pub replication_factor: Option<u32>,
    #[prost(btree_map = "string, string")]
    pub settings: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AlterTopicRequest {
    #[prost(string, tag = 1)]
    #[serde(skip)]
    pub name: String,
    #[prost(uint32, optional)]
    pub partition_count: Option<u32>,
    #[prost(btree_map = "string, string")]
    pub settings: BTreeMap<String, String>,
    #[prost(string, repeated)]
    pub unset: Vec<String>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct GroupList {
    #[prost(message, repeated, tag = 1)]
    pub groups: Vec<Group>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Group {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string)]
    pub state: String,
    #[prost(uint32)]
    pub member_count: u32,
    #[prost(message, repeated)]
    pub members: Vec<Member>,
    #[prost(message, repeated)]
    pub offsets: Vec<GroupOffset>,
    #[prost(bool)]
    pub partial: bool,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Member {
    #[prost(string, tag = 1)]
    pub id: String,
    #[prost(string, optional)]
    pub instance: Option<String>,
    #[prost(string)]
    pub client_id: String,
    #[prost(message, repeated)]
    pub partitions: Vec<TopicPartition>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct GroupOffset {
    #[prost(string, tag = 1)]
    pub topic: String,
    #[prost(uint32)]
    pub partition: u32,
    #[prost(uint64, optional)]
    pub committed: Option<u64>,
    #[prost(uint64, optional)]
    pub end_offset: Option<u64>,
    #[prost(uint64, optional)]
    pub lag: Option<u64>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SeekGroupRequest {
    #[prost(string, tag = 1)]
    #[serde(skip)]
    pub name: String,
    #[prost(string)]
    pub topic: String,
    #[prost(uint32, repeated)]
    pub partitions: Vec<u32>,
    #[prost(string)]
    pub to: String,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ReceiveRequest {
    #[prost(string, tag = 1)]
    #[serde(skip)]
    pub group: String,
    #[prost(string)]
    pub topic: String,
    #[prost(uint32)]
    pub max_records: u32,
    #[prost(uint32)]
    pub wait_ms: u32,
    #[prost(uint32)]
    pub lock_ms: u32,
    #[prost(bool)]
    pub decode: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct JobList {
    #[prost(message, repeated, tag = 1)]
    pub jobs: Vec<Job>,
    #[prost(message, repeated)]
    pub deleted: Vec<DeletedJobs>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct DeletedJobs {
    #[prost(uint32, tag = 1)]
    pub partition: u32,
    #[prost(uint64)]
    pub records: u64,
    #[prost(uint64)]
    pub log_start_offset: u64,
    #[prost(string)]
    pub receipt: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Job {
    #[prost(message, optional, tag = 1)]
    pub record: Option<Record>,
    #[prost(string)]
    pub receipt: String,
    #[prost(uint32)]
    pub delivery_count: u32,
    #[prost(uint32)]
    pub lock_ms: u32,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AcknowledgeRequest {
    #[prost(string, tag = 1)]
    #[serde(skip)]
    pub group: String,
    #[prost(string, repeated)]
    pub receipts: Vec<String>,
    #[prost(string)]
    pub outcome: String,
    #[prost(uint32)]
    pub lock_ms: u32,
}

#[cfg(test)]
mod tests;
