//! Identities and limits that records, commands and images share. Imports no other module.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_protocol::TopicId;

/// Reserved id of the metadata log.
pub const METADATA_TOPIC_ID: TopicId = TopicId([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

/// Most replicas of one partition. During a reassignment it may have twice as many: the present
/// ones and the target ones.
pub const REPLICAS_MAX: u16 = 32;

/// Most partitions in the whole cluster: each node holds all of them in one image in memory.
pub const CLUSTER_PARTITIONS_MAX: u32 = 200_000;

/// Exclusive end of producer ids: batches store them as signed numbers.
pub(crate) const PRODUCER_IDS_END: u64 = i64::MAX.cast_unsigned();

/// Identity of one run of a broker process, chosen at random when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct IncarnationId(#[serde(with = "serde_bytes")] pub [u8; 16]);

/// Advertised addresses (`host:port`) by listener name.
pub type Listeners = BTreeMap<String, String>;
