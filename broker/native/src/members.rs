//! Restricts internode requests to the nodes of the cluster.
//!
//! These requests can write metadata or read all of it. Once the cluster enforces ACLs, a node
//! authenticates with its certificate. Until then its claim is trusted, which only keeps out
//! clients that send such a request by mistake.

use tidemark_connection::Started;
use tidemark_controller::{Command, FeatureLevel, Submission};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    api::Api,
    frame::Frame,
    messages::{
        ControllerCommandRequest, FetchMetadataRequest, HeartbeatRequest, IntroduceRequest,
        NodeStatusRequest, Operation, QuorumHelloRequest, ReplicateRequest,
    },
};
use tidemark_security::{
    access::{CLUSTER, Caller, Identity},
    audit::Action,
};

use crate::{NativeHandler, admission::Refusal};

/// Handles `introduce`: records the feature level that the client supports, and marks it as a node
/// if it names this cluster.
pub(super) fn introduce(handler: &mut NativeHandler, frame: &Frame) -> Started {
    let introduction = frame.message::<IntroduceRequest>();
    if let Ok(IntroduceRequest { feature_level, .. }) = &introduction {
        handler.peer_level = feature_level.and_then(FeatureLevel::new).unwrap_or_default();
    }
    match introduction {
        Ok(request) if request.cluster_id == handler.broker.cluster_id => {
            if handler.peer_level < FeatureLevel::MINIMUM {
                let node = request.node;
                tracing::error!(
                    "node {node} runs 0.4.0 or earlier; upgrade all nodes to 0.5.0 first, or stop them all"
                );
            }
            handler.is_introduced = true;
            handler.introduced_without_certificate = !handler.broker.demands_certificates();
            let Caller { identity, peer_ip, .. } = handler.broker.caller();
            if handler.introduced_without_certificate || *identity == Identity::Node(request.node) {
                handler.process = handler.broker.control.peers().introduced(&request, *peer_ip);
            }
        }
        Ok(request) => {
            let (node, client) = (request.node, handler.broker.caller().peer_ip);
            tracing::info!(
                node, %client, cluster = request.cluster_id,
                "a node of another cluster is connecting to this one; check its `controllers` \
                 setting for this broker's address"
            );
        }
        Err(error) => tracing::warn!(%error, "cannot decode a node's handshake"),
    }
    Started::Silent
}

/// Refuses a request that only nodes may send unless the client is one, and audits the denial. A
/// copy of a node is refused too, as is a node that claims another id than its certificate has.
pub(super) fn require_node(
    handler: &NativeHandler,
    api: Api,
    frame: &Frame,
) -> Result<(), Refusal> {
    let refuse = |message: String| {
        let failure = Failure::new(ErrorCode::NotAuthorized, message);
        Err(Refusal::Fail(handler.broker.deny(Action::NodeRequest, api.name(), failure)))
    };
    if let Some(copy) = handler.process.as_ref().filter(|process| process.is_copy())
        && let Some(copies) = handler.broker.control.peers().addresses().copies()
    {
        let reason = copies.refuse(copy.node, handler.broker.caller().peer_ip);
        return Err(Failure::new(ErrorCode::DuplicateBroker, reason).into());
    }
    if let Identity::Node(certified) = handler.broker.caller().identity {
        let Some(named) = sender(api, frame).filter(|named| *named != certified) else {
            return Ok(());
        };
        let client = handler.broker.caller().peer_ip;
        let message = format!(
            "the certificate at {client} belongs to node {certified}, but {} came from node \
             {named}: give each node its own `node_id` and `data_dir`",
            api.name()
        );
        tracing::warn!("{message}");
        return refuse(message);
    }
    if handler.introduced_without_certificate && handler.broker.demands_certificates() {
        // If the node has a certificate, it uses it for its next connection. It would never give up
        // this one, because it cannot notice that messages without a response are dropped.
        let reason = "a node has connected without a certificate, and the cluster demands one now";
        return Err(Refusal::Close(reason));
    }
    let cure = if handler.broker.demands_certificates() {
        "they need its `cluster.pem`: set `security_dir` on the requesting node"
    } else if handler.is_introduced || api == Api::QuorumHello {
        // A node that starts for the first time says hello before it belongs to a cluster.
        return Ok(());
    } else {
        "the client did not identify itself as a node; docs/protocol.md lists the client APIs, \
         and a node of release 0.1.0 must be upgraded to 0.5.0 first"
    };
    // An administrator writes markers to end a transaction that no coordinator knows any more.
    if api == Api::WriteMarkers
        && handler.broker.require_rules(&handler.broker.caller().identity).is_ok()
        && handler.broker.require(Operation::Alter, CLUSTER).is_ok()
    {
        return Ok(());
    }
    refuse(format!("only nodes of this cluster may send {}, and {cure}", api.name()))
}

/// The node id that a request names as its sender. Returns `None` if the request names none or
/// cannot be decoded, in which case its handler refuses it.
fn sender(api: Api, frame: &Frame) -> Option<NodeId> {
    match api {
        Api::QuorumHello => Some(frame.message::<QuorumHelloRequest>().ok()?.node),
        Api::Heartbeat => Some(frame.message::<HeartbeatRequest>().ok()?.broker_id),
        Api::FetchMetadata => Some(frame.message::<FetchMetadataRequest>().ok()?.node),
        Api::NodeStatus => Some(frame.message::<NodeStatusRequest>().ok()?.node),
        Api::Replicate => Some(frame.message::<ReplicateRequest>().ok()?.broker_id),
        Api::ControllerCommand => {
            let request: ControllerCommandRequest = frame.message().ok()?;
            match Submission::decode(&request.command).ok()? {
                Submission::Command(Command::RegisterBroker(registration)) => {
                    Some(registration.broker_id)
                }
                _ => None,
            }
        }
        _ => None,
    }
}
