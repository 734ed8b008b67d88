//! The requests of the audit log, and the events for clients that send what only nodes may.

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::AddedApi,
    messages::{AuditActor, AuditStoreRequest, DeclareActorRequest, DeclareActorResponse},
};

use super::{NativeHandler, invalid_header, mirror::answer, reply::encode_added};
use crate::{
    access::Identity,
    audit::{self, Action},
    connection::{Pending, ProtocolHandler as _, Started},
    service::{
        Guarded,
        audit::{search::search, store},
    },
};

/// The protocols of gateways, consoles and relays.
const PROTOCOLS: [&str; 4] = ["native", "http", "grpc", "console"];
const USER_TYPES: [&str; 5] = ["user", "external", "anonymous", "administrator", "node"];

pub(super) fn begin_search(handler: &NativeHandler, frame: &Frame) -> Started {
    answer(handler, frame, search)
}

pub(super) fn begin_store(handler: &NativeHandler, frame: &Frame) -> Started {
    let is_node = handler.is_node();
    answer(handler, frame, move |broker, request: AuditStoreRequest| async move {
        if !is_node {
            return Err(Failure::new(ErrorCode::NotAuthorized, "only nodes may send audit_store"));
        }
        broker.require_rules(&broker.caller().identity)?;
        Box::pin(store::serve(&broker, request.call)).await
    })
}

pub(super) fn declare_actor(handler: &mut NativeHandler, frame: &Frame) -> Started {
    let outcome = declared(&handler.broker, frame).map(|actor| {
        handler.broker.declare_actor(actor);
        DeclareActorResponse::default()
    });
    let reply = encode_added::<DeclareActorRequest>(&handler.broker, frame.correlation, &outcome);
    Started::Reply { held_bytes: 0, pending: Pending::Ready(reply) }
}

/// A node without certificates cannot tell its gateway from other clients. It believes them all, as
/// it believes a client that claims to be a node, and `via` shows who made the claim.
fn declared(broker: &Guarded, frame: &Frame) -> Result<AuditActor, Failure> {
    let caller = broker.caller();
    let is_trusted = match caller.identity {
        Identity::Administrator | Identity::Node(_) => true,
        Identity::Anonymous => !broker.demands_certificates(),
        Identity::User(..) | Identity::External(_) => false,
    };
    if !is_trusted {
        let message = "only a connection with the cluster's certificate may declare an actor";
        let failure = Failure::new(ErrorCode::NotAuthorized, message);
        return Err(broker.deny(Action::Impersonate, AddedApi::DeclareActor.name(), failure));
    }
    let DeclareActorRequest { actor, .. } = frame.message().map_err(|it| invalid_header(&it))?;
    let invalid = || Failure::new(ErrorCode::InvalidRequest, "the actor is not valid");
    let address = actor.address.as_deref().map(str::parse).transpose().map_err(|_| invalid())?;
    if !PROTOCOLS.contains(&&*actor.protocol) || !USER_TYPES.contains(&&*actor.user_type) {
        return Err(invalid());
    }
    let own = audit::actor(caller, &actor.protocol);
    // With certificates, a gateway that knows a user's name has one.
    let user =
        if caller.identity == Identity::Anonymous && broker.tls.is_some() { &own } else { &actor };
    let mut declared = AuditActor::new(&user.user, &user.user_type, address, &actor.protocol);
    declared.via = own.address;
    Ok(declared)
}

/// Records a request that its handler is about to refuse, because the client is not a node.
pub(super) fn note_if_for_nodes(handler: &NativeHandler, api: AddedApi) {
    let is_for_nodes = matches!(
        api,
        AddedApi::ProbeAddress
            | AddedApi::MirrorProgress
            | AddedApi::MirrorOffsets
            | AddedApi::RegistryStore
            | AddedApi::OpenQueue
            | AddedApi::WriteQueues
            | AddedApi::MeasureQueues
            | AddedApi::DescribeLogs
            | AddedApi::RaiseLogStarts
            | AddedApi::ReadReplica
            | AddedApi::BackupProgress
            | AddedApi::RecordTrims
            | AddedApi::RestoreQueue
            | AddedApi::ListMirrorOffsets
            | AddedApi::ExportQueues
            | AddedApi::MirrorQueues
            | AddedApi::AuditStore
    );
    if is_for_nodes && !handler.is_node() {
        let failure = Failure::new(ErrorCode::NotAuthorized, "only nodes may send this request");
        handler.broker.deny(Action::NodeRequest, api.name(), failure);
    }
}
