//! `authenticate`, a SCRAM exchange with one request per message, and `authenticate_token`.

use tidemark_connection::{Reply, Started};
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Request,
    frame::Frame,
    messages::{
        AuthenticateRequest, AuthenticateResponse, AuthenticateTokenRequest,
        AuthenticateTokenResponse,
    },
};
use tidemark_security::login::{Sasl, SaslResponse};

use crate::{
    NativeHandler,
    reply::{Replier, decode, ready, waiting},
};

const PROTOCOL: &str = "native";

pub(super) fn authenticate(
    handler: &mut NativeHandler,
    frame: &Frame,
    replier: Replier,
) -> Started {
    let request = match decode::<AuthenticateRequest>(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    if handler.broker.image().access().users.is_empty() {
        let why = "this cluster has no users";
        let cure = "connect without credentials, or create the user first";
        return refuse_mechanism(handler, Sasl::Scram(request.mechanism), why, cure, replier);
    }
    if !handler.session.is_in_progress() {
        handler.session.begin(Sasl::Scram(request.mechanism), None);
    }
    let respond = |sasl: SaslResponse| AuthenticateResponse { message: sasl.message };
    step::<AuthenticateRequest>(handler, frame, &request.message, respond, replier)
}

pub(super) fn authenticate_token(
    handler: &mut NativeHandler,
    frame: &Frame,
    replier: Replier,
) -> Started {
    let request = match decode::<AuthenticateTokenRequest>(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    let Some(issuers) = handler.broker.token_issuers() else {
        let cure = "put `token-issuer.toml` into every node's `security_dir`";
        return refuse_mechanism(
            handler,
            Sasl::Token,
            "the cluster accepts no tokens",
            cure,
            replier,
        );
    };
    if !handler.is_encrypted {
        let why = "the token was sent without encryption";
        return refuse_mechanism(handler, Sasl::Token, why, "connect with TLS", replier);
    }
    handler.session.begin(Sasl::Token, Some(issuers));
    // As RFC 7628 writes it.
    let message = format!("n,,\x01auth=Bearer {}\x01\x01", request.token);
    let respond = |sasl: SaslResponse| AuthenticateTokenResponse {
        lifetime_ms: sasl.lifetime_ms.unsigned_abs(),
    };
    step::<AuthenticateTokenRequest>(handler, frame, message.as_bytes(), respond, replier)
}

fn refuse_mechanism(
    handler: &NativeHandler,
    sasl: Sasl,
    why: &'static str,
    cure: &str,
    replier: Replier,
) -> Started {
    let client = handler.broker.caller().peer_ip;
    handler.broker.audit_log.login_failed(None, client, PROTOCOL, sasl.name(), why);
    replier.refuse(&refused(format!("{why}: {cure}")))
}

/// Passes a message to the login in progress.
fn step<R: Request + 'static>(
    handler: &mut NativeHandler,
    frame: &Frame,
    message: &[u8],
    respond: fn(SaslResponse) -> R::Response,
    replier: Replier,
) -> Started {
    if handler.session.is_refused() {
        let reason = "the client tries another login after a refused one".to_owned();
        return ready(frame, Reply::closing(reason));
    }
    let broker = &handler.broker;
    let image = handler.broker.image();
    let client = broker.caller().peer_ip;
    let step = handler.session.take(message, client, PROTOCOL, &broker.logins, image.access());
    let step = step.expect("a login is in progress");
    let reply = async move {
        let outcome = step.await.map(respond).map_err(refused);
        let reply = replier.reply::<R>(&outcome, Vec::new());
        if outcome.is_ok() { reply } else { reply.refusing_login() }
    };
    waiting(frame, reply)
}

fn refused(message: String) -> Failure {
    Failure::new(ErrorCode::NotAuthenticated, message)
}
