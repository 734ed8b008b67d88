//! Access control for the HTTP port when ACLs are enforced.
//!
//! - `/health` is open, because an orchestrator's probes have no credentials.
//! - `/metrics` requires the ACL `describe cluster`, unless `anonymous_local_metrics` exempts the request.
//! - Everything else requires authentication, and the console acts with that user's ACLs.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{Arc, OnceLock, Weak},
};

use axum::{
    Extension,
    extract::{Request, State},
    http::{HeaderMap, HeaderName, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tidemark_console::User;
use tidemark_protocol::messages::Operation;
use tidemark_security::{
    access::{CLUSTER, Caller, Identity, Resource},
    audit,
    login::{Sasl, of_authorization},
    tls::Tls,
};
use tidemark_service::{Guarded, broker::Broker};

use crate::{CHALLENGE, Peer};

/// The name of this port in the audit log.
const PROTOCOL: &str = "console";
/// Headers by which a proxy shows that it forwards a request, and prefixes of more such headers.
const FORWARDING_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-real-ip", "x-client-ip", "true-client-ip", "cf-connecting-ip"];
const FORWARDING_PREFIXES: [&str; 3] = ["x-forwarded", "x-original-", "x-envoy-"];

const LOG_IN: &str = "log in as a user of the cluster; `tidemark user create` creates one";
const USE_HTTPS: &str =
    "this cluster enforces ACLs: use https:// at the same address, and log in as one of its users";
const NO_TLS: &str = "this cluster enforces ACLs, so this page requires authentication over HTTPS: set \
     `security_dir` on the broker";

/// Authorizes the requests of the HTTP port, which opens before the broker exists. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    is_secured: bool,
    has_anonymous_local_metrics: bool,
    broker: Arc<OnceLock<Weak<Broker>>>,
}

impl Gate {
    /// `is_secured`: whether the broker has a `security_dir`. Without one, no user can log in.
    pub fn new(is_secured: bool) -> Self {
        Self { is_secured, ..Self::default() }
    }

    /// Applies the setting `anonymous_local_metrics`.
    #[must_use]
    pub fn with_anonymous_local_metrics(self, is_allowed: bool) -> Self {
        Self { has_anonymous_local_metrics: is_allowed, ..self }
    }

    /// Applies this broker's users and ACLs from now on.
    pub fn follow(&self, broker: &Arc<Broker>) {
        // A process starts only one broker.
        self.broker.get_or_init(|| Arc::downgrade(broker));
    }

    pub(super) fn is_secured(&self) -> bool {
        self.is_secured
    }

    /// `None`: the broker has not started, or has stopped.
    pub(super) fn tls(&self) -> Option<Arc<Tls>> {
        self.broker()?.tls.clone()
    }

    pub fn broker(&self) -> Option<Arc<Broker>> {
        self.broker.get()?.upgrade()
    }

    /// The user whose ACLs apply to the request; `None`: no ACL does.
    async fn check(&self, peer: &Peer, request: &mut Parts) -> Result<Option<User>, HttpRejection> {
        let is_metrics = request.uri.path() == "/metrics";
        // Without certificates no scraper could log in.
        let is_exempt =
            !self.is_secured || is_direct_and_local(peer.caller.peer_ip, &request.headers);
        if request.uri.path().starts_with("/health/")
            || (is_metrics && is_exempt && self.has_anonymous_local_metrics)
        {
            return Ok(None);
        }
        let Some(broker) = self.broker() else {
            let why = "the broker is starting or stopping; only /health is available";
            let refusal = HttpRejection(StatusCode::SERVICE_UNAVAILABLE, why.to_owned());
            return if self.is_secured { Err(refusal) } else { Ok(None) };
        };
        // Metrics are needed most when a node finds no controller. Its last known ACLs apply to them.
        if !is_metrics {
            let known = broker.require_rules(&peer.caller.identity);
            known.map_err(|failure| {
                HttpRejection(StatusCode::SERVICE_UNAVAILABLE, failure.message)
            })?;
        }
        if !broker.demands_certificates() && !broker.image().access().enforced {
            request.extensions.insert(audit::actor(&peer.caller, PROTOCOL));
            return Ok(None);
        }
        let caller = self.authenticate(&broker, peer, &request.headers).await?;
        request.extensions.insert(audit::actor(&caller, PROTOCOL));
        let access = Arc::clone(broker.image().access());
        if is_metrics && caller.may(&access, Operation::Describe, CLUSTER) {
            return Ok(None);
        }
        if caller.identity == Identity::Anonymous {
            return Err(self.demand_login(&broker, peer));
        }
        let Some(principal) = crate::principal(&caller.identity, caller.peer_ip) else {
            return Ok(None);
        };
        if is_metrics {
            let why = caller.refusal(Operation::Describe, CLUSTER).message;
            Guarded::over(PROTOCOL, broker, caller).audit_denial(Operation::Describe, CLUSTER);
            return Err(HttpRejection(StatusCode::FORBIDDEN, why));
        }
        let may = move |operation, kind, name: Option<&str>| match name {
            Some(name) => caller.may_request(&access, operation, Resource::new(kind, name)),
            None => caller.may_some(&access, operation, kind),
        };
        Ok(Some(User::new(principal, may)))
    }

    /// Identifies the caller by its password, or else by its certificate. This port accepts no tokens.
    async fn authenticate(
        &self,
        broker: &Broker,
        peer: &Peer,
        headers: &HeaderMap,
    ) -> Result<Caller, HttpRejection> {
        let credentials = headers.get(header::AUTHORIZATION).map(|header| {
            let (sasl, message) = of_authorization(header.as_bytes());
            (Sasl::Plain, if sasl == Sasl::Plain { message } else { Vec::new() })
        });
        if credentials.is_some() && !peer.is_encrypted {
            return Err(self.demand_login(broker, peer));
        }
        match peer.authenticate(broker, credentials, PROTOCOL).await {
            Ok((caller, _no_expiry)) => Ok(caller),
            Err(failure) => Err(HttpRejection(StatusCode::UNAUTHORIZED, failure.message)),
        }
    }

    /// Asks for a password only where it would be encrypted.
    fn demand_login(&self, broker: &Broker, peer: &Peer) -> HttpRejection {
        peer.audit_missing_login(broker, PROTOCOL, "no credentials were sent over TLS");
        let (status, why) = if peer.is_encrypted {
            (StatusCode::UNAUTHORIZED, LOG_IN)
        } else {
            (StatusCode::FORBIDDEN, if self.is_secured { USE_HTTPS } else { NO_TLS })
        };
        HttpRejection(status, why.to_owned())
    }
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
    Extension(peer): Extension<Arc<Peer>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    match gate.check(&peer, &mut parts).await {
        Ok(user) => {
            if let Some(user) = user {
                parts.extensions.insert(user);
            }
            next.run(Request::from_parts(parts, body)).await
        }
        Err(refusal) => refusal.into_response(),
    }
}

/// A rejected request: its status, and a message with the cause and the remedy.
struct HttpRejection(StatusCode, String);

impl IntoResponse for HttpRejection {
    fn into_response(self) -> Response {
        let Self(status, why) = self;
        let mut response = (status, format!("{why}\n")).into_response();
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, CHALLENGE);
        }
        response
    }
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
