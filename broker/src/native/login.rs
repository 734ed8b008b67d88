//! `authenticate`: a two-message authentication exchange, with one request per message.

use std::time::Instant;

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::Request as _,
    messages::{AuthenticateRequest, AuthenticateResponse},
};

use super::{NativeHandler, invalid_header, reply::Replier};
use crate::{
    connection::{Pending, Reply, Started},
    login::Sasl,
};

pub(super) fn authenticate(
    handler: &mut NativeHandler,
    frame: &Frame,
    received_at: Instant,
) -> Started {
    let api = AuthenticateRequest::API;
    let replier = Replier::new(&handler.broker, api, frame.correlation, received_at);
    let request = match frame.message::<AuthenticateRequest>() {
        Ok(request) => request,
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    let refused = |message: String| Failure::new(ErrorCode::NotAuthenticated, message);
    let image = handler.broker.image();
    let client = (handler.broker.caller().peer_ip, "native");
    if image.access().users.is_empty() {
        let (log, mechanism) = (&handler.broker.audit_log, request.mechanism.name());
        log.login_failed(None, client, mechanism, "the cluster has no users");
        let message =
            "this cluster has no users: connect without credentials, or create the user first";
        return replier.refuse(&refused(message.to_owned()));
    }
    let held_bytes = frame.wire_bytes();
    if handler.session.is_refused() {
        let reason = "the client tries another login after a refused one".to_owned();
        return Started::Reply { held_bytes, pending: Pending::Ready(Reply::closing(reason)) };
    }
    if !handler.session.is_in_progress() {
        handler.session.begin(Sasl::Scram(request.mechanism), None);
    }
    let logins = (&handler.broker.logins, &**image.access());
    let answer = handler.session.take(&request.message, client, logins);
    let answer = answer.expect("a login is in progress");
    let reply = async move {
        let outcome = answer.await.map(|told| AuthenticateResponse { message: told.message });
        let outcome = outcome.map_err(refused);
        let reply = replier.reply::<AuthenticateRequest>(&outcome, Vec::new());
        if outcome.is_ok() { reply } else { reply.refusing_login() }
    };
    Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(reply)) }
}
