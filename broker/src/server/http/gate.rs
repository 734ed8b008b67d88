//! Who may use the HTTP port of a secured broker: callers on this machine, and users that may see the cluster.
//!
//! `/health` is for all: the probes of an orchestrator have no password.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock, Weak},
};

use axum::{
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tidemark_protocol::{messages::Operation, scram::from_text};

use super::entrance::Visitor;
use crate::{
    access::{CLUSTER, Caller, Identity},
    broker::Broker,
    login::{Login, Sasl, Step},
    tls::Tls,
};

/// Asks a browser for a password, and tells Prometheus that it needs one.
const CHALLENGE: &str = "Basic realm=\"tidemark\", charset=\"UTF-8\"";

/// Decides for the HTTP port, which serves before there is a broker. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    is_secured: bool,
    broker: Arc<OnceLock<Weak<Broker>>>,
}

impl Gate {
    /// `is_secured`: whether the broker has a `security_dir`. Without one all callers may do everything.
    pub fn new(is_secured: bool) -> Self {
        Self { is_secured, broker: Arc::default() }
    }

    /// From now on this broker decides.
    pub(crate) fn follow(&self, broker: &Arc<Broker>) {
        // A second one would be of a second start, which no process does.
        self.broker.get_or_init(|| Arc::downgrade(broker));
    }

    pub(super) fn is_secured(&self) -> bool {
        self.is_secured
    }

    /// `None`: the broker has not begun, or has ended.
    pub(super) fn tls(&self) -> Option<Arc<Tls>> {
        self.broker()?.tls.clone()
    }

    pub(in crate::server) fn broker(&self) -> Option<Arc<Broker>> {
        self.broker.get()?.upgrade()
    }

    async fn check(&self, visitor: &Visitor, request: &Parts) -> Result<(), Refusal> {
        let is_local = visitor.address.ip().to_canonical().is_loopback();
        if !self.is_secured || is_local || request.uri.path().starts_with("/health/") {
            return Ok(());
        }
        let Some(broker) = self.broker() else {
            let why = "the broker is starting or stopping; until it serves, only /health answers";
            return Err(Refusal(StatusCode::SERVICE_UNAVAILABLE, why.to_owned()));
        };
        // Metrics are needed most when a node finds no controller. For them the rules at hand will do.
        if request.uri.path() != "/metrics" {
            let known = broker.require_rules(&visitor.identity);
            known.map_err(|failure| Refusal(StatusCode::SERVICE_UNAVAILABLE, failure.message))?;
        }
        if !broker.demands_certificates() && !broker.image().access().enforced {
            return Ok(());
        }
        let mut caller = Caller {
            local_address: visitor.reached,
            peer_ip: visitor.address.ip(),
            identity: visitor.identity.clone(),
        };
        if let Some(message) = credentials(&request.headers) {
            if !visitor.is_secure {
                return Err(Refusal::insecure());
            }
            caller.identity = log_in(&broker, &message, visitor.address).await?;
        }
        // The console acts as the administrator.
        let is_read = matches!(request.method, Method::GET | Method::HEAD);
        let operation = if is_read { Operation::Describe } else { Operation::Alter };
        if caller.may(broker.image().access(), operation, CLUSTER) {
            return Ok(());
        }
        Err(match caller.identity {
            Identity::Anonymous if !visitor.is_secure => Refusal::insecure(),
            Identity::Anonymous => {
                Refusal(StatusCode::UNAUTHORIZED, "log in as a user of the cluster".to_owned())
            }
            _ => Refusal(StatusCode::FORBIDDEN, caller.refusal(operation, CLUSTER).message),
        })
    }
}

pub(super) async fn check(
    State(gate): State<Gate>,
    ConnectInfo(visitor): ConnectInfo<Visitor>,
    request: Request,
    next: Next,
) -> Response {
    let _in_progress = visitor.visit.request();
    let (parts, body) = request.into_parts();
    match gate.check(&visitor, &parts).await {
        Ok(()) => next.run(Request::from_parts(parts, body)).await,
        Err(refusal) => refusal.into_response(),
    }
}

/// Why a caller gets nothing, and what to do.
struct Refusal(StatusCode, String);

impl Refusal {
    fn insecure() -> Self {
        let why =
            "this cluster enforces its rules: connect by https, as a user that may see the cluster";
        Self(StatusCode::FORBIDDEN, why.to_owned())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Self(status, why) = self;
        let mut response = (status, format!("{why}\n")).into_response();
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(CHALLENGE);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

/// User and password of HTTP's basic login, as a message of PLAIN. What cannot be read is an empty message, which is refused.
fn credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let header = headers.get(header::AUTHORIZATION)?.as_bytes();
    let text = std::str::from_utf8(header).ok().and_then(|text| text.split_once(' '));
    let encoded = text.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
    let login = encoded.and_then(|(_, encoded)| from_text(encoded.trim())).unwrap_or_default();
    let Some(colon) = login.iter().position(|byte| *byte == b':') else { return Some(Vec::new()) };
    Some([&b"\0"[..], &login[..colon], b"\0", &login[colon + 1..]].concat())
}

async fn log_in(broker: &Broker, message: &[u8], client: SocketAddr) -> Result<Identity, Refusal> {
    let step = Login::with(Sasl::Plain, None).next(message, broker.image().access(), "");
    let Step::End(end) = step else { unreachable!("PLAIN has one message") };
    let decided = Arc::clone(&broker.logins).decide(end, Sasl::Plain, client.ip()).await;
    decided.map(|accepted| accepted.identity).map_err(|why| Refusal(StatusCode::UNAUTHORIZED, why))
}
