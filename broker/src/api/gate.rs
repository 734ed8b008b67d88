//! Authenticates HTTP requests by a password, a token or a client certificate. Unlike on the monitoring
//! port, being local grants nothing.

use std::{
    future::pending,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::http::{header, request::Parts, uri::Authority};
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_api::Reservation;
use tidemark_console::is_own_host;
use tidemark_controller::{Access, access::ANY};
use tidemark_protocol::{
    ErrorCode, Failure, TimestampMs,
    messages::{ActForRequest, AuditActor, Operation, ResourceKind},
};

use super::{
    Api,
    budget::Upload,
    connection::{Peer, Version},
};
use crate::{
    access::{AnonymousAccess, Caller, Identity},
    login::{self, Login, Step},
    process::tasks::Shutdown,
    service::Guarded,
};

/// The broker, as the sender of a request may use it.
pub(super) struct Authenticated {
    pub(super) broker: Guarded,
    /// When its token expires.
    until_ms: Option<TimestampMs>,
}

/// ACLs, and whether any of them names a host.
type Examined = (Arc<Access>, bool);

#[derive(Clone, Debug, Default)]
pub(super) struct HostRules(Arc<Mutex<Option<Examined>>>);

impl HostRules {
    fn exist(&self, access: &Arc<Access>) -> bool {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.take_if(|(by, _)| !Arc::ptr_eq(by, access));
        known
            .get_or_insert_with(|| {
                (Arc::clone(access), access.rules.iter().any(|it| it.host != ANY))
            })
            .1
    }
}

impl Api {
    pub(super) fn anonymous(&self, peer: &Peer) -> Authenticated {
        let caller = Caller { identity: Identity::Anonymous, ..peer.caller };
        Authenticated { broker: Guarded::new(Arc::clone(&self.broker), caller), until_ms: None }
    }

    pub(super) async fn authenticate(
        &self,
        peer: &Peer,
        request: &Parts,
        protocol: &'static str,
    ) -> Result<Authenticated, Failure> {
        let (broker, client) = (&self.broker, (peer.caller.peer_ip, protocol));
        let refuse = |message: &str| {
            broker.audit_log.login_failed(None, client, "none", message);
            Err(Failure::new(ErrorCode::NotAuthenticated, message))
        };
        broker.require_current()?;
        let (access, issuers) = (Arc::clone(broker.image().access()), broker.token_issuers());
        // Applications that come from another registry keep sending its credentials.
        let has_logins = access.enforced || !access.users.is_empty() || issuers.is_some();
        let authorization = request.headers.get(header::AUTHORIZATION).filter(|_| has_logins);
        let (mut caller, mut until_ms) = (peer.caller.clone(), None);
        if let Some(authorization) = authorization {
            if !peer.is_private(broker) {
                let message =
                    "credentials are accepted only over TLS: use https:// at the same address";
                return refuse(message);
            }
            let (sasl, message) = login::of_authorization(authorization.as_bytes());
            let Step::End(end) = Login::with(sasl, issuers).next(&message, &access, "") else {
                unreachable!("these mechanisms have one message");
            };
            let decided = Arc::clone(&broker.logins).decide(end, sasl, client).await;
            let accepted = decided.map_err(|why| Failure::new(ErrorCode::NotAuthenticated, why))?;
            (caller.identity, until_ms) = (accepted.identity, accepted.until_ms);
        }
        if caller.identity != Identity::Anonymous {
            broker.mark_authenticated(&caller, &peer.slot);
        } else if broker.anonymous_access() == AnonymousAccess::None {
            let message =
                "authentication required: send a user's password or a token over https://";
            return refuse(message);
        } else {
            self.check_host(peer, request)?;
        }
        Ok(Authenticated { broker: Guarded::over(protocol, Arc::clone(broker), caller), until_ms })
    }

    /// Refuses a name that another site could make resolve to this broker (DNS rebinding). Its pages would
    /// not get a user's credentials, and no browser speaks HTTP/2 without TLS.
    fn check_host(&self, peer: &Peer, request: &Parts) -> Result<(), Failure> {
        let named = request.headers.get(header::HOST).map(|host| host.to_str().unwrap_or("."));
        let Some(host) = request.uri.authority().map(Authority::as_str).or(named) else {
            return Ok(());
        };
        if (peer.version == Version::Http2 && !peer.is_encrypted) || is_own_host(host, &self.hosts)
        {
            return Ok(());
        }
        let message = format!(
            "unknown host name {host:?}, rejected to prevent DNS rebinding: add it to the broker's setting \
             `api_hosts`, or authenticate"
        );
        Err(Failure::new(ErrorCode::NotAuthorized, message))
    }

    /// Callers of one user share the gateway's connections, unless an ACL could tell their addresses apart.
    pub(super) fn caller(
        &self,
        peer: &Peer,
        login: Authenticated,
        upload: Upload,
    ) -> Arc<dyn tidemark_api::Caller> {
        let (broker, caller) = (&login.broker, login.broker.caller());
        let by_host = self.host_rules.exist(broker.image().access());
        let address = if by_host { caller.peer_ip } else { IpAddr::V4(Ipv4Addr::UNSPECIFIED) };
        let principal = match &caller.identity {
            _ if broker.tls.is_none() => None,
            Identity::Administrator | Identity::Node(_) => None,
            Identity::Anonymous => Some(ActForRequest::anonymous(address)),
            Identity::User(name, _) => Some(ActForRequest::user(&**name, address)),
            Identity::External(name) => Some(ActForRequest::external(&**name, address)),
        };
        let (leave, host_rules) = (peer.leave.clone(), self.host_rules.clone());
        Arc::new(GatewayCaller { login, principal, upload, leave, host_rules, by_host })
    }
}

struct GatewayCaller {
    login: Authenticated,
    principal: Option<ActForRequest>,
    upload: Upload,
    leave: Shutdown,
    host_rules: HostRules,
    /// Whether `principal` has the caller's address.
    by_host: bool,
}

impl tidemark_api::Caller for GatewayCaller {
    fn principal(&self) -> Option<&ActForRequest> {
        self.principal.as_ref()
    }

    fn actor(&self) -> Option<AuditActor> {
        Some(self.login.broker.actor())
    }

    fn require(&self, operation: Operation, kind: ResourceKind, name: &str) -> Result<(), Failure> {
        self.login.broker.require(operation, (kind, name))
    }

    fn ended(&self) -> BoxFuture<'static, Failure> {
        let (broker, until_ms) = (self.login.broker.clone(), self.login.until_ms);
        let (leave, host_rules, by_host) =
            (self.leave.clone(), self.host_rules.clone(), self.by_host);
        let lapsed = |why: &str| Failure::new(ErrorCode::NotAuthenticated, why);
        async move {
            let expiry = async {
                let Some(until_ms) = until_ms else { return pending().await };
                let left_ms = until_ms.saturating_sub(broker.clock.wall_ms()).try_into().unwrap_or(0);
                tokio::time::sleep(Duration::from_millis(left_ms)).await;
            };
            let revocation = async {
                loop {
                    let image = broker.image();
                    let access = image.access();
                    if broker.caller().identity.has_lapsed(access) {
                        return lapsed("the user's password has changed");
                    }
                    if (access.enforced && broker.tls.is_none()) || (!by_host && host_rules.exist(access)) {
                        return Failure::new(ErrorCode::NotReady, "the ACLs have changed; start the stream again");
                    }
                    broker.rules_changed(&image).await;
                }
            };
            tokio::select! {
                biased;
                () = expiry => lapsed("the token has expired"),
                failure = revocation => failure,
                () = leave.started() => Failure::new(ErrorCode::NotReady, "the connection is closing; reconnect"),
            }
        }
        .boxed()
    }

    fn take_upload(&self) -> Reservation {
        Box::new(self.upload.take())
    }
}
