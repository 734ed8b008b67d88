//! Access control for the HTTP port when ACLs are enforced.
//!
//! - `/health` is open, because an orchestrator's probes have no credentials.
//! - `/metrics` requires the ACL `describe cluster`, except for direct requests from localhost.
//! - Everything else requires authentication, and the console acts with that user's ACLs.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, OnceLock, Weak},
};

use axum::{
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tidemark_console::User;
use tidemark_protocol::messages::{ActForRequest, Operation};

use super::entrance::Visitor;
use crate::{
    access::{CLUSTER, Caller, Identity},
    audit,
    broker::Broker,
    login::{Login, Sasl, Step, of_authorization},
    service::Guarded,
    tls::Tls,
};

/// In the audit log.
const PROTOCOL: &str = "console";
/// Asks a browser for a password, and tells Prometheus that it needs one.
const CHALLENGE: &str = "Basic realm=\"tidemark\", charset=\"UTF-8\"";
/// Headers by which a proxy shows that it forwards a request, and beginnings of further ones.
const FORWARDING_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-real-ip", "x-client-ip", "true-client-ip", "cf-connecting-ip"];
const FORWARDING_PREFIXES: [&str; 3] = ["x-forwarded", "x-original-", "x-envoy-"];

const LOG_IN: &str = "log in as a user of the cluster; `tidemark user create` creates one";
const USE_HTTPS: &str =
    "this cluster enforces ACLs: use https:// at the same address, and log in as one of its users";
const NO_TLS: &str = "this cluster enforces ACLs, so this page requires authentication over HTTPS: set \
     `security_dir` on the broker";

/// Decides for the HTTP port, which serves before there is a broker. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    is_secured: bool,
    closes_local_metrics: bool,
    broker: Arc<OnceLock<Weak<Broker>>>,
}

impl Gate {
    /// `is_secured`: whether the broker has a `security_dir`. Without one, no user can log in.
    pub fn new(is_secured: bool) -> Self {
        Self { is_secured, ..Self::default() }
    }

    /// Applies the setting `anonymous_local_metrics`, which is on by default.
    #[must_use]
    pub fn with_anonymous_local_metrics(self, is_allowed: bool) -> Self {
        Self { closes_local_metrics: !is_allowed, ..self }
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

    /// The user whose ACLs apply to the request; `None`: no ACL does.
    async fn check(
        &self,
        visitor: &Visitor,
        request: &mut Parts,
    ) -> Result<Option<User>, HttpRejection> {
        let is_metrics = request.uri.path() == "/metrics";
        // Without certificates no scraper could log in.
        let is_exempt =
            !self.is_secured || is_direct_and_local(visitor.address.ip(), &request.headers);
        if request.uri.path().starts_with("/health/")
            || (is_metrics && is_exempt && !self.closes_local_metrics)
        {
            return Ok(None);
        }
        let Some(broker) = self.broker() else {
            let why = "the broker is starting or stopping; only /health is available";
            let refusal = HttpRejection(StatusCode::SERVICE_UNAVAILABLE, why.to_owned());
            return if self.is_secured { Err(refusal) } else { Ok(None) };
        };
        // Metrics are needed most when a node finds no controller. For them the rules at hand will do.
        if !is_metrics {
            let known = broker.require_rules(&visitor.identity);
            known.map_err(|failure| {
                HttpRejection(StatusCode::SERVICE_UNAVAILABLE, failure.message)
            })?;
        }
        if !broker.demands_certificates() && !broker.image().access().enforced {
            request
                .extensions
                .insert(audit::actor(&caller(visitor, visitor.identity.clone()), PROTOCOL));
            return Ok(None);
        }
        let caller = self.authenticate(&broker, visitor, &request.headers).await?;
        request.extensions.insert(audit::actor(&caller, PROTOCOL));
        let access = Arc::clone(broker.image().access());
        if is_metrics && caller.may(&access, Operation::Describe, CLUSTER) {
            return Ok(None);
        }
        let principal = match &caller.identity {
            Identity::Anonymous => return Err(self.demand_login(&broker, visitor)),
            Identity::Administrator | Identity::Node(_) => return Ok(None),
            Identity::User(name, _) => ActForRequest::user(&**name, caller.peer_ip),
            Identity::External(name) => ActForRequest::external(&**name, caller.peer_ip),
        };
        if is_metrics {
            let why = caller.refusal(Operation::Describe, CLUSTER).message;
            Guarded::over(PROTOCOL, broker, caller).audit_denial(Operation::Describe, CLUSTER);
            return Err(HttpRejection(StatusCode::FORBIDDEN, why));
        }
        let may = move |operation, kind, name: &str| caller.may(&access, operation, (kind, name));
        Ok(Some(User::new(principal, may)))
    }

    /// The caller, by its password or else by its certificate.
    async fn authenticate(
        &self,
        broker: &Broker,
        visitor: &Visitor,
        headers: &HeaderMap,
    ) -> Result<Caller, HttpRejection> {
        let identity = match credentials(headers) {
            Some(_) if !visitor.is_secure => return Err(self.demand_login(broker, visitor)),
            Some(message) => log_in(broker, &message, visitor.address).await?,
            None => visitor.identity.clone(),
        };
        Ok(caller(visitor, identity))
    }

    /// Asks for a password only where it would be encrypted.
    fn demand_login(&self, broker: &Broker, visitor: &Visitor) -> HttpRejection {
        let (client, reason) =
            ((visitor.address.ip(), PROTOCOL), "no credentials were sent over TLS");
        broker.audit_log.login_failed(None, client, "none", reason);
        let (status, why) = if visitor.is_secure {
            (StatusCode::UNAUTHORIZED, LOG_IN)
        } else {
            (StatusCode::FORBIDDEN, if self.is_secured { USE_HTTPS } else { NO_TLS })
        };
        HttpRejection(status, why.to_owned())
    }
}

fn caller(visitor: &Visitor, identity: Identity) -> Caller {
    Caller { local_address: visitor.reached, peer_ip: visitor.address.ip(), identity }
}

/// Whether a program on this machine sent the request itself. Other loopback addresses do not count:
/// Istio's sidecar forwards from 127.0.0.6.
fn is_direct_and_local(peer: IpAddr, headers: &HeaderMap) -> bool {
    let is_forwarding = |name: &HeaderName| {
        FORWARDING_HEADERS.contains(&name.as_str())
            || FORWARDING_PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix))
    };
    let peer = peer.to_canonical();
    (peer == Ipv4Addr::LOCALHOST || peer == Ipv6Addr::LOCALHOST)
        && !headers.keys().any(is_forwarding)
}

pub(super) async fn check(
    State(gate): State<Gate>,
    ConnectInfo(visitor): ConnectInfo<Visitor>,
    request: Request,
    next: Next,
) -> Response {
    let _in_progress = visitor.visit.request();
    let (mut parts, body) = request.into_parts();
    match gate.check(&visitor, &mut parts).await {
        Ok(user) => {
            if let Some(user) = user {
                parts.extensions.insert(user);
            }
            next.run(Request::from_parts(parts, body)).await
        }
        Err(refusal) => refusal.into_response(),
    }
}

/// Why a caller gets nothing, and what to do.
struct HttpRejection(StatusCode, String);

impl IntoResponse for HttpRejection {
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
    let (sasl, message) = of_authorization(headers.get(header::AUTHORIZATION)?.as_bytes());
    Some(if sasl == Sasl::Plain { message } else { Vec::new() })
}

async fn log_in(
    broker: &Broker,
    message: &[u8],
    client: SocketAddr,
) -> Result<Identity, HttpRejection> {
    let step = Login::with(Sasl::Plain, None).next(message, broker.image().access(), "");
    let Step::End(end) = step else { unreachable!("PLAIN has one message") };
    let decided =
        Arc::clone(&broker.logins).decide(end, Sasl::Plain, (client.ip(), PROTOCOL)).await;
    decided
        .map(|accepted| accepted.identity)
        .map_err(|why| HttpRejection(StatusCode::UNAUTHORIZED, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_two_localhost_addresses_are_local() {
        let is_local = |peer: &str| is_direct_and_local(peer.parse().unwrap(), &HeaderMap::new());
        assert!(["127.0.0.1", "::1", "::ffff:127.0.0.1"].into_iter().all(is_local));
        assert!(!["127.0.0.6", "::ffff:127.0.0.6", "::6", "10.0.0.1"].into_iter().any(is_local));
    }
}
