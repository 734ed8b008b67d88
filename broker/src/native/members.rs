//! Restricts internode requests to the nodes of the cluster.
//!
//! These requests can write metadata or read all of it. Once the cluster enforces ACLs, a node
//! authenticates with its certificate. Until then its claim is trusted, which only keeps out
//! clients that send such a request by mistake.

use std::time::Instant;

use tidemark_controller::{Command, FeatureLevel};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    frame::Frame,
    message::Api,
    messages::{
        ControllerCommandRequest, FetchMetadataRequest, HeartbeatRequest, Introduction, Operation,
        QuorumHelloRequest, ReplicateRequest,
    },
};

use super::{NativeHandler, reply::Replier};
use crate::{
    access::{CLUSTER, Caller, Identity},
    audit::Action,
    connection::{Pending, ProtocolHandler as _, Reply, Started},
    node::Node,
};

/// Notes that the client is a node of this cluster, if it is, and which feature level it supports.
pub(super) fn introduce(handler: &mut NativeHandler, frame: &Frame) -> Started {
    let introduction = frame.message::<Introduction>();
    if let Ok(Introduction { feature_level, .. }) = &introduction {
        handler.peer_level = feature_level.and_then(FeatureLevel::new).unwrap_or(FeatureLevel::V2);
    }
    match introduction {
        Ok(request) if request.cluster_id == handler.broker.cluster_id => {
            (handler.is_introduced, handler.was_believed) =
                (true, !handler.broker.demands_certificates());
            let Caller { identity, peer_ip, .. } = handler.broker.caller();
            if handler.was_believed || *identity == Identity::Node(request.node) {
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

/// Refuses a request [for nodes](is_for_nodes) if another client sends it.
pub(super) fn refuse_others(
    handler: &NativeHandler,
    api: Api,
    frame: &Frame,
    received_at: Instant,
) -> Option<Started> {
    let refuse_as = |code, message: String| {
        if code == ErrorCode::NotAuthorized {
            handler.broker.deny(Action::NodeRequest, api.name(), Failure::new(code, &*message));
        }
        if matches!(api, Api::QuorumMessage | Api::ReplicaPositions) {
            // They have no answer.
            return Some(Started::Silent);
        }
        let replier = Replier::new(&handler.broker, api, frame.correlation, received_at);
        Some(replier.refuse(&Failure::new(code, message)))
    };
    let refuse = |message| refuse_as(ErrorCode::NotAuthorized, message);
    if let Some(copy) = handler.process.as_ref().filter(|process| process.is_copy())
        && let Some(copies) = handler.broker.control.peers().addresses().copies()
    {
        let reason = copies.refuse(copy.node, handler.broker.caller().peer_ip);
        return refuse_as(ErrorCode::DuplicateBroker, reason);
    }
    if let Identity::Node(certified) = handler.broker.caller().identity {
        let named = sender(api, frame).filter(|named| *named != certified)?;
        let client = handler.broker.caller().peer_ip;
        let message = format!(
            "the certificate at {client} belongs to node {certified}, but {} came from node \
             {named}: give each node its own `node_id` and `data_dir`",
            api.name()
        );
        tracing::warn!("{message}");
        return refuse(message);
    }
    if handler.was_believed && handler.broker.demands_certificates() {
        // The node may have certificates, and uses them for its next connection. It would keep this
        // one for ever, since it never learns that messages without an answer are dropped.
        let reason = "a node has connected without a certificate, and the cluster demands one now";
        let pending = Pending::Ready(Reply::closing(reason.to_owned()));
        return Some(Started::Reply { held_bytes: 0, pending });
    }
    let cure = if handler.broker.demands_certificates() {
        "they need its `cluster.pem`: set `security_dir` on the requesting node"
    } else if handler.is_introduced || may_be_of_first_release(&handler.broker, api, frame) {
        return None;
    } else {
        "the client did not identify itself as a node; docs/protocol.md lists the client APIs"
    };
    // Administrators end transactions that no coordinator knows any more.
    if api == Api::WriteMarkers
        && handler.broker.require_rules(&handler.broker.caller().identity).is_ok()
        && handler.broker.require(Operation::Alter, CLUSTER).is_ok()
    {
        return None;
    }
    refuse(format!("only nodes of this cluster may send {}, and {cure}", api.name()))
}

/// Whether the client is a node, or may be one of the first release, which does not introduce itself.
pub(super) fn may_be_node(handler: &NativeHandler) -> bool {
    handler.is_node() || handler.broker.image().first_release_broker().is_some()
}

/// The node that a request says it is from. One that cannot be decoded is refused where it is carried out.
fn sender(api: Api, frame: &Frame) -> Option<NodeId> {
    match api {
        Api::QuorumHello => Some(frame.message::<QuorumHelloRequest>().ok()?.node),
        Api::Heartbeat => Some(frame.message::<HeartbeatRequest>().ok()?.broker_id),
        Api::FetchMetadata => Some(frame.message::<FetchMetadataRequest>().ok()?.node),
        Api::Replicate => Some(frame.message::<ReplicateRequest>().ok()?.broker_id),
        Api::ControllerCommand => {
            let request: ControllerCommandRequest = frame.message().ok()?;
            match Command::decode(&request.command).ok()? {
                Command::RegisterBroker(registration) => Some(registration.broker_id),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Whether a node of the first release may ask for it, which does not introduce itself.
fn may_be_of_first_release(node: &Node, api: Api, frame: &Frame) -> bool {
    let image = node.image();
    let is_registered = image.first_release_broker().is_some();
    let has_other_controllers =
        node.config.controllers.keys().any(|controller| image.broker(*controller).is_none());
    if api == Api::ControllerCommand && !is_registered && !has_other_controllers {
        // A broker's first command is its registration. A controller that is no broker has none, and
        // passes on what its clients ask for.
        return sender(api, frame).is_some();
    }
    let is_new_cluster = image.brokers().next().is_none();
    // It could not read the metadata of a cluster with users or rules.
    let may_come = !image.access().is_used() && leads_to_registration(api);
    is_registered || is_new_cluster || may_come || api == Api::QuorumHello
}

/// What a node sends before it is registered as a broker.
fn leads_to_registration(api: Api) -> bool {
    matches!(api, Api::QuorumMessage | Api::ControllerCommand | Api::FetchMetadata)
}

/// Whether only the nodes of a cluster may send this request.
pub(super) fn is_for_nodes(api: Api) -> bool {
    match api {
        Api::QuorumMessage
        | Api::QuorumHello
        | Api::ControllerCommand
        | Api::Heartbeat
        | Api::FetchMetadata
        | Api::Replicate
        | Api::ReplicaPositions
        | Api::MeasureLag
        | Api::JoinTransaction
        | Api::WriteMarkers => true,
        // A node says here that it is one.
        Api::Introduce
        | Api::Produce
        | Api::Fetch
        | Api::Subscribe
        | Api::ListOffsets
        | Api::DeleteRecords
        | Api::Metadata
        | Api::CreateTopic
        | Api::DeleteTopic
        | Api::AlterTopic
        | Api::AddPartitions
        | Api::DescribeTopic
        | Api::FindCoordinator
        | Api::GroupHeartbeat
        | Api::CommitOffsets
        | Api::FetchOffsets
        | Api::DeleteOffsets
        | Api::SeekGroup
        | Api::UndoSeek
        | Api::SeekHistory
        | Api::ListGroups
        | Api::DescribeGroup
        | Api::DeleteGroup
        | Api::RemoveMember
        | Api::DescribeLag
        | Api::DescribeBroker
        | Api::DescribeLogDirs
        | Api::DescribeQuorum
        | Api::ChangeQuorum
        | Api::ChangeBroker
        | Api::ReassignPartitions
        | Api::PlanMoves
        | Api::ElectLeaders
        | Api::DescribeReplicas
        | Api::InitProducerId
        | Api::EndTransaction
        | Api::CommitTransactionalOffsets
        | Api::ListTransactions
        | Api::DescribeTransaction
        | Api::AbortTransaction
        | Api::ListOpenTransactions
        | Api::ChangeAccess
        | Api::DescribeAccess
        | Api::Authenticate => false,
    }
}
