//! Identifiers: topics, partitions, offsets, epochs, brokers. Plain values.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Position of a record in its partition. The first record ever written has offset 0.
///
/// Ends are exclusive everywhere: a log end offset of 3 means that offsets 0, 1 and 2 exist.
pub type Offset = u64;
/// Generation of a partition's leadership, bumped by the controller on every leader change.
pub type LeaderEpoch = u32;
/// Index of a partition within its topic, from 0.
pub type PartitionIndex = u32;
/// A node of the cluster, chosen by its operator.
pub type BrokerId = u32;
/// A process of the cluster: broker, controller or both, under one number.
pub type NodeId = BrokerId;
/// Index of the metadata entry that registered a run of a broker process: grows with every start.
pub type BrokerEpoch = u64;
/// Generation of a partition's metadata: grows with every change the controller makes to it.
pub type PartitionEpoch = u32;
/// Milliseconds since the Unix epoch, UTC. Negative values are refused on input except
/// [`NO_TIMESTAMP`].
pub type TimestampMs = i64;

/// "No timestamp", as Kafka writes it.
pub const NO_TIMESTAMP: TimestampMs = -1;

/// The internal topic of groups, their members and their offsets.
pub const GROUPS_TOPIC: &str = "__groups";
/// The internal topic of the schema registry. Users are unlikely to have chosen its name.
pub const REGISTRY_TOPIC: &str = "__tidemark_registry";
/// The internal topic of the audit log. No release lets a user create a topic with `+` in its name.
/// Metadata includes it only if a request names it.
pub const AUDIT_TOPIC: &str = "__tidemark+audit";
/// A second name of [`AUDIT_TOPIC`] in Kafka's protocol, for clients that reject the `+`. A topic that
/// already has this name keeps it.
pub const AUDIT_TOPIC_ALIAS: &str = "__tidemark_audit";

/// The first producer id of [keyed writes](is_keyed_producer). The controller allocates none so high.
pub const KEYED_PRODUCER_ID_MIN: i64 = 1 << 62;

/// Whether a producer id was derived from an idempotency key, and stands for a single batch.
pub const fn is_keyed_producer(producer_id: i64) -> bool {
    producer_id >= KEYED_PRODUCER_ID_MIN
}

/// Whether a topic is one of the cluster's own, or has the name of one of Kafka's, which its tools
/// would take for that. Clients can only read it, no pattern of a subscription matches it, and its
/// records may use the part of the disk that is reserved for coordinators.
///
/// All other names are for users, also those that begin with two underscores.
pub fn is_internal_topic(name: &str) -> bool {
    matches!(
        name,
        "__groups"
            | "__transactions"
            | REGISTRY_TOPIC
            | AUDIT_TOPIC
            | "__consumer_offsets"
            | "__transaction_state"
            | "__share_group_state"
    )
}

/// Whether partitions of this name can be in a bucket.
pub fn is_copyable(topic: &str) -> bool {
    !is_internal_topic(topic) || [GROUPS_TOPIC, REGISTRY_TOPIC].contains(&topic)
}

/// Identity of a topic for its whole life: a topic deleted and created again under its name gets
/// another.
///
/// Requests on the data path carry this and never the name (KIP-516).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TopicId(#[serde(with = "serde_bytes")] pub [u8; 16]);

impl TopicId {
    /// The id that no topic has.
    pub const ZERO: Self = Self([0; 16]);

    /// Parses the hyphenated or plain hexadecimal form; `None` when the text is not an id.
    pub fn parse(text: &str) -> Option<Self> {
        uuid::Uuid::try_parse(text).ok().map(|id| Self(id.into_bytes()))
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        uuid::Uuid::from_bytes(self.0).hyphenated().fmt(out)
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

/// Identity of a data directory for its whole life: a wiped or replaced disk has another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DirectoryId(#[serde(with = "serde_bytes")] pub [u8; 16]);

impl fmt::Display for DirectoryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        uuid::Uuid::from_bytes(self.0).hyphenated().fmt(out)
    }
}

impl fmt::Debug for DirectoryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

/// One partition of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TopicPartition {
    /// A topic that is deleted and created again has a new id.
    pub topic_id: TopicId,
    /// The first partition is 0.
    pub partition: PartitionIndex,
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.topic_id, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `__debezium-heartbeat.shop` is what Debezium creates by default, and `__strimzi_canary` what
    /// Strimzi does.
    #[test]
    fn two_underscores_alone_make_no_internal_topic() {
        for name in ["__groups", "__transactions", "__consumer_offsets", "__transaction_state"] {
            assert!(is_internal_topic(name), "{name}");
        }
        for name in ["__debezium-heartbeat.shop", "__strimzi_canary", "__", "__groups2", "groups"] {
            assert!(!is_internal_topic(name), "{name}");
        }
    }
}
