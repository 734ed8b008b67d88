//! Messages between nodes: the controller quorum, commands to the active controller, broker
//! heartbeats and committed metadata.
//!
//! Commands and their responses are carried as opaque bytes, encoded by the controller crate.

use serde::{Deserialize, Serialize};

use super::data::wire_enum;
use crate::{BrokerEpoch, BrokerId, DirectoryId, NodeId};

/// A controller and its data directory: with a new disk it is another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VoterId {
    pub node: NodeId,
    pub directory: DirectoryId,
}

/// One message of the quorum, to one controller: the frame's payload. There is no response.
///
/// The receiver drops a message that has another `cluster_id` or `to`, or that fails its checksum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumMessageRequest {
    pub cluster_id: String,
    pub from: VoterId,
    pub to: VoterId,
}

/// The first request of a node on each of its connections. Without it, a broker takes the node for a
/// client, which may not send every request. There is no response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IntroduceRequest {
    pub node: NodeId,
    /// The cluster that the node belongs to.
    pub cluster_id: String,
    /// The highest level that the node supports. It applies to all heartbeats, commands and quorum
    /// messages on the connection. A node that omits it is too old to join.
    #[serde(default)]
    pub feature_level: Option<u8>,
    /// Chosen at random when the node starts. Two processes with the same `directory` are a node and
    /// a copy of it.
    #[serde(default)]
    pub process: Option<u64>,
    /// The id of its data directory.
    #[serde(default)]
    pub directory: Option<DirectoryId>,
}

impl IntroduceRequest {
    pub fn new(node: NodeId, cluster_id: String, feature_level: u8) -> Self {
        Self {
            node,
            cluster_id,
            feature_level: Some(feature_level),
            process: None,
            directory: None,
        }
    }
}

/// Asks a controller for its identity, when a cluster starts for the first time.
///
/// The first election waits until every configured controller has been contacted once. A node that
/// learns that the cluster has formed without it waits to be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumHelloRequest {
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The cluster id that this node proposes; that of the lowest node id is chosen.
    pub cluster_id: String,
    /// The controllers this node is configured with, in order of node id.
    pub controllers: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumHelloResponse {
    pub node: NodeId,
    pub directory: DirectoryId,
    pub cluster_id: String,
    /// The controllers this node is configured with, in order of node id.
    pub controllers: Vec<NodeId>,
    /// The voters, if this node belongs to an existing cluster; `cluster_id` is then that of the
    /// cluster.
    pub voters: Option<Vec<VoterId>>,
    /// Whether this node has the role of a controller.
    pub is_controller: bool,
}

/// A command for the active controller; any other node answers `NotController`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerCommandRequest {
    /// In the encoding of the controller crate.
    #[serde(with = "serde_bytes")]
    pub command: Vec<u8>,
    pub timeout_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerCommandResponse {
    /// In the encoding of the controller crate.
    #[serde(with = "serde_bytes")]
    pub answer: Vec<u8>,
    /// A node that has applied the metadata up to this index (exclusive) sees the command's effect.
    pub metadata_index: u64,
}

/// The state that a broker asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum WantedState {
    /// Still recovering: lead nothing.
    Fenced,
    /// Lead and follow.
    Active,
    /// Stop, once it leads nothing.
    ShutDown,
    /// Its disk has failed: lead only partitions without another in-sync replica, so that they can
    /// be read.
    ReadOnly,
    /// Its disk is full: lead and follow, but get no further leadership.
    Full,
}

wire_enum!(WantedState { Fenced = 0, Active = 1, ShutDown = 2, ReadOnly = 3, Full = 4 });

/// Keeps a broker's session alive. The broker is fenced at once when the connection that carries it
/// closes, or after `broker_session_timeout` without a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatRequest {
    pub broker_id: BrokerId,
    /// The epoch of the broker's registration. Any other value gets `StaleBrokerEpoch`.
    pub broker_epoch: BrokerEpoch,
    /// How far the broker has followed the metadata (exclusive).
    pub metadata_index: u64,
    pub wanted: WantedState,
    /// Always true. 0.5.0 refuses a broker that does not send it.
    #[serde(default)]
    pub supports_access: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatResponse {
    pub fenced: bool,
    /// It leads no partition any more, and every broker knows: it may stop.
    pub may_shut_down: bool,
}

/// Committed metadata from an index on; waits for some. Any controller answers.
///
/// A node that fetches a snapshot in chunks repeats the request until it has all of it. It starts
/// again at position 0 if the snapshot or the controller changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchMetadataRequest {
    pub node: NodeId,
    /// The first entry wanted.
    pub from_index: u64,
    /// Term of the entry before it, 0 for none: a controller with another history answers with a
    /// snapshot.
    pub previous_term: u64,
    pub max_wait_ms: u32,
    /// The first byte that is wanted of a snapshot. `None`: all of it in one response.
    #[serde(default)]
    pub snapshot_position: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchMetadataResponse {
    pub cluster_id: String,
    /// The active controller as far as this one knows, and its term.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// Exclusive end of what is committed.
    pub committed_index: u64,
    /// Consecutive, the first at `from_index`. Payload: their records, one entry after the other.
    pub entries: Vec<MetadataEntry>,
    /// The payload is a snapshot instead.
    pub snapshot: Option<MetadataSnapshot>,
    /// CRC-32 of the payload, which nothing else protects.
    pub payload_crc: u32,
    /// The size of the whole snapshot, if the payload is a chunk of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_bytes: Option<u64>,
}

impl FetchMetadataResponse {
    /// Stores the CRC of its payload.
    pub fn seal(&mut self, payload: &[u8]) {
        self.payload_crc = crc32fast::hash(payload);
    }

    /// Whether `payload` has the stored CRC.
    pub fn is_of(&self, payload: &[u8]) -> bool {
        self.payload_crc == crc32fast::hash(payload)
    }
}

/// One committed entry of the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataEntry {
    pub index: u64,
    pub term: u64,
    /// Length of its records in the payload, in bytes.
    pub record_bytes: u32,
}

/// The snapshot in a payload: everything up to `index` (exclusive), whose last entry had `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataSnapshot {
    pub index: u64,
    pub term: u64,
}
