//! `declare_actor`: a gateway, console or relay names the client on whose behalf it connects, so
//! that audit events show that client.

use tidemark_connection::Started;
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Api,
    frame::Frame,
    messages::{AuditActor, DeclareActorRequest, DeclareActorResponse},
};
use tidemark_security::{
    access::Identity,
    audit::{self, Action},
};
use tidemark_service::Guarded;

use crate::{
    NativeHandler,
    reply::{Replier, decode, ready},
};

/// The protocols of gateways, consoles and relays.
const PROTOCOLS: [&str; 4] = ["native", "http", "grpc", "console"];
const USER_TYPES: [&str; 5] = ["user", "external", "anonymous", "administrator", "node"];

pub(super) fn declare_actor(
    handler: &mut NativeHandler,
    frame: &Frame,
    replier: Replier,
) -> Started {
    let outcome = declared(&handler.broker, frame).map(|actor| {
        handler.broker.declare_actor(actor);
        DeclareActorResponse::default()
    });
    ready(frame, replier.reply::<DeclareActorRequest>(&outcome, Vec::new()))
}

/// Returns the actor that the request declares, if the caller may declare one.
///
/// A node without certificates cannot tell its gateway from other clients, so it accepts the
/// declaration of every anonymous client. The actor's field `via` shows who made it.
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
        return Err(broker.deny(Action::Impersonate, Api::DeclareActor.name(), failure));
    }
    let DeclareActorRequest { actor, .. } = decode(frame)?;
    let invalid = || Failure::new(ErrorCode::InvalidRequest, "the actor is not valid");
    let address = actor.address.as_deref().map(str::parse).transpose().map_err(|_| invalid())?;
    if !PROTOCOLS.contains(&&*actor.protocol) || !USER_TYPES.contains(&&*actor.user_type) {
        return Err(invalid());
    }
    let own = audit::actor(caller, &actor.protocol);
    // On a node with TLS, a gateway that has authenticated a user presents the cluster's certificate.
    // So the user name that an anonymous client declares is ignored there.
    let user =
        if caller.identity == Identity::Anonymous && broker.tls.is_some() { &own } else { &actor };
    let mut declared = AuditActor::new(&user.user, &user.user_type, address, &actor.protocol);
    declared.via = own.address;
    Ok(declared)
}
