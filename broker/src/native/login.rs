//! `authenticate`: a client logs in with two messages, each in a request. The node has to know its users and rules first.

use std::time::Instant;

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::{Api, Request as _},
    messages::{AuthenticateRequest, AuthenticateResponse},
};

use super::{NativeDoor, invalid_header, reply::Replier};
use crate::{
    connection::{Begun, Pending, Reply},
    login::Sasl,
};

/// Refuses a client's request while the node does not know the users and rules that would decide about it.
pub(super) fn refuse_while_starting(
    door: &NativeDoor,
    api: Api,
    frame: &Frame,
    received_at: Instant,
) -> Option<Begun> {
    let known = match api {
        Api::Introduce => Ok(()),
        // A user that is not known yet would be refused for good.
        Api::Authenticate => door.broker.require_current(),
        _ => door.broker.require_rules(&door.caller.identity),
    };
    let failure = known.err()?;
    Some(Replier::new(&door.broker, api, frame.correlation, received_at).refuse(&failure))
}

pub(super) fn authenticate(door: &mut NativeDoor, frame: &Frame, received_at: Instant) -> Begun {
    let api = AuthenticateRequest::API;
    let replier = Replier::new(&door.broker, api, frame.correlation, received_at);
    let request = match frame.message::<AuthenticateRequest>() {
        Ok(request) => request,
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    let refused = |message: String| Failure::new(ErrorCode::NotAuthenticated, message);
    let image = door.broker.image();
    if image.access().users.is_empty() {
        let message =
            "this cluster has no users: connect without a login, or create the user first";
        return replier.refuse(&refused(message.to_owned()));
    }
    let held_bytes = frame.wire_bytes();
    if door.session.is_refused() {
        let reason = "the client tries another login after a refused one".to_owned();
        return Begun::Reply { held_bytes, pending: Pending::Ready(Reply::closing(reason)) };
    }
    if !door.session.is_in_progress() {
        door.session.begin(Sasl::Scram(request.mechanism), None);
    }
    let logins = (&door.broker.logins, &**image.access());
    let answer = door.session.take(&request.message, door.caller.peer_ip, logins);
    let answer = answer.expect("a login is in progress");
    let reply = async move {
        let outcome = answer.await.map(|told| AuthenticateResponse { message: told.message });
        let outcome = outcome.map_err(refused);
        let reply = replier.reply::<AuthenticateRequest>(&outcome, Vec::new());
        if outcome.is_ok() { reply } else { reply.refusing_login() }
    };
    Begun::Reply { held_bytes, pending: Pending::Waiting(Box::pin(reply)) }
}
