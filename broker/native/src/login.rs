//! `authenticate`: a two-message authentication exchange, with one request per message.

use tidemark_connection::{Reply, Started};
use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    messages::{AuthenticateRequest, AuthenticateResponse},
};
use tidemark_security::login::Sasl;

use crate::{
    NativeHandler,
    reply::{Replier, decode, ready, waiting},
};

pub(super) fn authenticate(
    handler: &mut NativeHandler,
    frame: &Frame,
    replier: Replier,
) -> Started {
    let request = match decode::<AuthenticateRequest>(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    let refused = |message: String| Failure::new(ErrorCode::NotAuthenticated, message);
    let image = handler.broker.image();
    let (client, protocol) = (handler.broker.caller().peer_ip, "native");
    if image.access().users.is_empty() {
        let (log, mechanism) = (&handler.broker.audit_log, request.mechanism.name());
        log.login_failed(None, client, protocol, mechanism, "the cluster has no users");
        let message =
            "this cluster has no users: connect without credentials, or create the user first";
        return replier.refuse(&refused(message.to_owned()));
    }
    if handler.session.is_refused() {
        let reason = "the client tries another login after a refused one".to_owned();
        return ready(frame, Reply::closing(reason));
    }
    if !handler.session.is_in_progress() {
        handler.session.begin(Sasl::Scram(request.mechanism), None);
    }
    let (logins, access) = (&handler.broker.logins, image.access());
    let step = handler.session.take(&request.message, client, protocol, logins, access);
    let step = step.expect("a login is in progress");
    let reply = async move {
        let outcome = step.await.map(|sasl| AuthenticateResponse { message: sasl.message });
        let outcome = outcome.map_err(refused);
        let reply = replier.reply::<AuthenticateRequest>(&outcome, Vec::new());
        if outcome.is_ok() { reply } else { reply.refusing_login() }
    };
    waiting(frame, reply)
}
