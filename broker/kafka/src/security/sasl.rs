//! SASL authentication: `SaslHandshake` selects a mechanism, and `SaslAuthenticate` carries its
//! messages.
//!
//! After version 0 of `SaslHandshake`, a client sends those messages as raw length-prefixed frames
//! instead of requests, as kafka-python does up to 2.0. A failure is then reported by closing the
//! connection.

use std::future::ready;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidemark_connection::{FramingError, Pending, Reply, Started};
use tidemark_protocol::kafka::{
    Request, ResponseError, StrBytes,
    messages::{
        ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
        SaslHandshakeResponse,
    },
    streams,
};
use tidemark_security::{
    access::Caller,
    login::{self, Answer, Sasl, SaslResponse, Session},
};
use tidemark_service::{Guarded, broker::Broker};

use crate::{Context, KafkaHandler, groups, standby};

/// Longest message of a mechanism that is taken bare.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Length of the prefix of such a message.
const PREFIX_BYTES: usize = 4;
/// From this version of `SaslHandshake` on, messages travel in `SaslAuthenticate`.
const WITH_REQUESTS: i16 = 1;
const NO_MECHANISM: &str = "send `SaslHandshake` first to select a mechanism";
pub(crate) const NO_LOGIN: &str = "SASL is not enabled on this cluster: remove `sasl.*` and `security.protocol` from the \
     client configuration";

/// What a client sends.
#[derive(Debug)]
pub enum Incoming {
    Request(Request),
    /// A bare message of its login.
    Message(Bytes),
    State(standby::Request),
    Streams(streams::Request),
}

/// The logins of one connection.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    session: Session,
    /// Whether the messages of the login in progress are bare.
    are_bare: bool,
}

/// What a client may choose on this connection.
pub(crate) fn offered(broker: &Broker, is_private: bool) -> Vec<Sasl> {
    let is_private = is_private || broker.config.sasl_plain_without_tls;
    login::offered(broker.image().access(), is_private, broker.token_issuers().is_some()).collect()
}

/// Takes what belongs to a login, and what the client may not ask now. Returns all else.
pub(crate) fn begin(handler: &mut KafkaHandler, incoming: Incoming) -> Result<Started, Request> {
    handler.logins.apply_completed(&mut handler.broker);
    let request = match incoming {
        Incoming::Message(message) => return Ok(take_bare(handler, &message)),
        Incoming::State(request) => {
            let session = &handler.logins.session;
            return Ok(if session.is_refused() || session.has_expired(&handler.broker.clock) {
                handler.closing("its authentication has failed or expired".to_owned())
            } else {
                standby::begin(handler, request)
            });
        }
        Incoming::Streams(request) => {
            let refusal = refusal(handler, None);
            return Ok(refusal.unwrap_or_else(|| groups::streams::begin(handler, &request)));
        }
        Incoming::Request(request) => request,
    };
    if let Some(refusal) = refusal(handler, Some(request.api.key)) {
        return Ok(refusal);
    }
    match request.api.key {
        ApiKey::SaslHandshake => Ok(shake_hands(handler, request)),
        ApiKey::SaslAuthenticate => Ok(authenticate(handler, request)),
        _ => Err(request),
    }
}

/// Closes the connection if the client may not send a request now. `api` is `None` for the APIs of
/// Streams groups.
fn refusal(handler: &KafkaHandler, api: Option<ApiKey>) -> Option<Started> {
    if handler.logins.session.is_refused() {
        return Some(
            handler.closing("the client sent a request after failed authentication".to_owned()),
        );
    }
    let broker = &handler.broker;
    let known = match api {
        // Some clients take a connection that is closed here for a broker of an old version.
        Some(ApiKey::ApiVersions) => Ok(()),
        Some(ApiKey::SaslHandshake) => broker.require_current(),
        // It waits for the metadata of the group's coordinator.
        Some(ApiKey::OffsetFetch) => broker.require_rules(&broker.caller().identity),
        _ => broker.require_rules(&broker.caller().identity).and(broker.require_metadata()),
    };
    if known.is_err() {
        // Not every request has an error that clients retry. This way they go on as if the broker were still down.
        return Some(Started::Reply { held_bytes: 0, pending: Pending::Ready(Reply::too_early()) });
    }
    // Kafka does the same. Its clients then connect again, with another token.
    let is_login = matches!(api, Some(ApiKey::SaslHandshake | ApiKey::SaslAuthenticate));
    (!is_login && handler.logins.session.has_expired(&broker.clock))
        .then(|| handler.closing("its OAUTHBEARER token has expired".to_owned()))
}

fn shake_hands(handler: &mut KafkaHandler, request: Request) -> Started {
    let are_bare = request.version < WITH_REQUESTS;
    let offered = offered(&handler.broker, handler.is_private);
    let mut chosen = None;
    let begun = handler.answer(request, |context, request: SaslHandshakeRequest| {
        if offered.is_empty() {
            return ready(without_logins(&context, &request));
        }
        chosen = offered.iter().copied().find(|sasl| sasl.name() == &*request.mechanism);
        if chosen.is_none() {
            let (client, reason) =
                (context.broker.caller().peer_ip, "the mechanism is not offered");
            context.broker.audit_log.login_failed(
                None,
                client,
                "kafka",
                &request.mechanism,
                reason,
            );
        }
        let code = chosen.map_or(ResponseError::UnsupportedSaslMechanism.code(), |_| 0);
        let names = offered.iter().map(|sasl| StrBytes::from_static_str(sasl.name()));
        let response = SaslHandshakeResponse::default().with_error_code(code);
        ready(response.with_mechanisms(names.collect()))
    });
    if let Some(sasl) = chosen {
        handler.logins.session.begin(sasl, handler.broker.token_issuers());
        handler.logins.are_bare = are_bare;
    }
    begun
}

/// Like a listener without authentication, which refuses clients that bring credentials.
fn without_logins(context: &Context, request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
    let (client_id, mechanism) = (context.client_id.as_deref(), request.mechanism.as_str());
    let client = context.broker.caller().peer_ip;
    context.broker.audit_log.login_failed(None, client, "kafka", mechanism, "SASL is not enabled");
    tracing::info!(
        client_id,
        mechanism,
        "a Kafka client attempted SASL authentication; {NO_LOGIN}"
    );
    SaslHandshakeResponse::default().with_error_code(ResponseError::IllegalSaslState.code())
}

fn authenticate(handler: &mut KafkaHandler, request: Request) -> Started {
    let mut logins = std::mem::take(&mut handler.logins);
    let begun = handler.answer(request, |context, request: SaslAuthenticateRequest| {
        let answer = logins.take(&context.broker, context.broker.caller(), &request.auth_bytes);
        let has_logins = !offered(&context.broker, context.is_private).is_empty();
        async move {
            let response = SaslAuthenticateResponse::default();
            let (code, reason) = match answer {
                None if has_logins => (ResponseError::IllegalSaslState, NO_MECHANISM.to_owned()),
                None => (ResponseError::IllegalSaslState, NO_LOGIN.to_owned()),
                Some(answer) => match answer.await {
                    Ok(SaslResponse { message, lifetime_ms }) => {
                        let response = response.with_auth_bytes(message.into());
                        return response.with_session_lifetime_ms(lifetime_ms);
                    }
                    Err(reason) => (ResponseError::SaslAuthenticationFailed, reason),
                },
            };
            let response = response.with_error_code(code.code());
            response.with_error_message(Some(StrBytes::from_string(reason)))
        }
    });
    handler.logins = logins;
    begun
}

fn take_bare(handler: &mut KafkaHandler, message: &Bytes) -> Started {
    let answer = handler.logins.take(&handler.broker, handler.broker.caller(), message);
    let answer = answer.expect("only a login in progress has bare messages");
    let reply = async move {
        let message = match answer.await {
            Ok(told) => told.message,
            Err(reason) => return Reply::closing(reason),
        };
        let length = u32::try_from(message.len()).expect("a login's messages are short");
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        framed.put_u32(length);
        framed.put_slice(&message);
        Reply::new(framed.freeze(), Vec::new())
    };
    let held_bytes = PREFIX_BYTES + message.len();
    Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(reply)) }
}

impl Logins {
    /// Applies a completed SASL authentication to the connection, if there is one.
    pub(crate) fn apply_completed(&mut self, broker: &mut Guarded) {
        if let Some(identity) = self.session.take_identity() {
            broker.log_in(identity);
        }
    }

    /// Takes a bare message off the front of `buffer`, if that is what comes next. `None`: a request does.
    pub(crate) fn decode(
        &self,
        buffer: &mut BytesMut,
    ) -> Option<Result<Option<Bytes>, FramingError>> {
        (self.are_bare && self.session.is_in_progress()).then(|| cut_message(buffer))
    }

    fn take(&mut self, broker: &Broker, caller: &Caller, message: &[u8]) -> Option<Answer> {
        let image = broker.image();
        self.session.take(message, caller.peer_ip, "kafka", &broker.logins, image.access())
    }
}

fn cut_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, FramingError> {
    let Some(prefix) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes(*prefix) as usize;
    if length > MESSAGE_BYTES_MAX {
        let reason = format!("a SASL message has {length} bytes; the limit is {MESSAGE_BYTES_MAX}");
        return Err(FramingError(reason));
    }
    if buffer.len() < PREFIX_BYTES + length {
        buffer.reserve(PREFIX_BYTES + length - buffer.len());
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}
