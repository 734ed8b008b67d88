//! Broker commands. [`crate::Image::decide`] validates them.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerEpoch, BrokerId, DirectoryId};

use crate::definitions::IncarnationId;

/// Registers a broker process that has started and can be reached. Registering the same incarnation
/// again changes nothing. The broker stays fenced until its heartbeats ask for another state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterBroker {
    pub broker_id: BrokerId,
    pub incarnation: IncarnationId,
    /// Identity of its data directory.
    pub directory: DirectoryId,
    /// Address for clients.
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
    /// The broker epoch that a clean shutdown stored in the directory. If it differs from the
    /// registered epoch, the last run did not stop cleanly and may have lost what it had not
    /// flushed.
    pub previous_broker_epoch: Option<BrokerEpoch>,
    /// Always `true`, and never read. Release 0.5.0 takes a broker without it for one of 0.1.0.
    #[serde(default)]
    pub supports_access: bool,
}

/// One run of a broker process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRun {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
}

/// Moves all replicas off a broker, or stops doing so. Replicas that are being copied to it go
/// elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDraining {
    pub broker_id: BrokerId,
    pub draining: bool,
}

/// Removes a broker that is stopped and holds no replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnregisterBroker {
    pub broker_id: BrokerId,
    /// See [`Command::mark_repeated`](super::Command::mark_repeated).
    pub is_repeated: bool,
}
