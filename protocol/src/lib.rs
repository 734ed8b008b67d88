//! Encoding and decoding: native frames and messages, record batches, compression.
//!
//! `docs/protocol.md` is the specification; this crate implements it, without I/O and without a
//! clock. It checks every length before it allocates.
//!
//! Reading order: [`ids`], [`error`], [`frame`], [`messagepack`], [`api`], [`messages`],
//! [`batch`], [`compression`], [`partitioner`], [`scram`], [`kafka`].

pub mod api;
pub mod backoff;
pub mod batch;
pub mod compression;
pub mod error;
pub mod findings;
pub mod frame;
pub mod ids;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod limits;
pub mod messagepack;
pub mod messages;
pub mod partitioner;
pub mod quantity;
pub mod queue;
pub mod random;
pub mod release;
pub mod risk;
#[cfg(feature = "sha2")]
pub mod scram;
pub mod shared_map;
pub mod subject;
pub mod topic_settings;
pub mod wildcard;

pub use compression::Compression;
pub use error::{ErrorCode, Failure};
pub use ids::{
    BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, NodeId, Offset, PartitionEpoch,
    PartitionIndex, TimestampMs, TopicId, TopicPartition, is_internal_topic,
};

/// The names of the APIs, for tests that inject faults into the client's fake broker.
pub mod message {
    pub use crate::api::Api;
}
