//! Requests about reaching a node: relaying to it, and checking its address.

use serde::{Deserialize, Serialize};

use crate::{BrokerId, NodeId};

/// Turns the connection into one to another broker, for a client that cannot reach it. The user who
/// is logged in stays so. Send nothing else until the response has arrived.
///
/// The broker then forwards frames in both directions without interpreting them. The other broker
/// sees the client's user and address. If either connection closes, so does the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RelayRequest {
    /// A registered broker. The id of the receiving broker changes nothing.
    pub broker_id: BrokerId,
}

impl RelayRequest {
    pub fn new(broker_id: BrokerId) -> Self {
        Self { broker_id }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RelayResponse {}

/// Asks another node whether it finds `node` at `address`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProbeAddressRequest {
    pub node: NodeId,
    /// `host:port`.
    pub address: String,
}

impl ProbeAddressRequest {
    pub fn new(node: NodeId, address: String) -> Self {
        Self { node, address }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProbeAddressResponse {
    /// Why the node was not reached. `None`: it was.
    pub problem: Option<String>,
}

impl ProbeAddressResponse {
    pub fn new(problem: Option<String>) -> Self {
        Self { problem }
    }
}

/// Asks a node which process it is, and which copies of nodes it has refused.
///
/// It requires the ACL `describe cluster`. Nodes send it without an introduction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeNodeRequest {
    /// The sender, if it is a node that wants its `controllers` compared with the receiver's.
    pub node: Option<NodeId>,
    /// The sender's cluster.
    pub cluster_id: String,
    /// As `id@host:port`.
    pub controllers: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeNodeResponse {
    /// As in [`super::IntroduceRequest::process`].
    pub process: u64,
    /// The sender has the receiver's cluster id, but none of its controllers.
    pub is_copy: bool,
    /// One sentence for each copy of a node that was refused recently.
    pub copies: Vec<String>,
}
