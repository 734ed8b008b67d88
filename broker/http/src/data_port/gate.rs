//! Authenticates HTTP requests by a password, a token or a client certificate. Unlike on the monitoring
//! port, being local grants nothing.

use std::{
    future::pending,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::http::{header, request::Parts};
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_controller::{
    Access,
    access::{ANONYMOUS, ANY, canonical_principal},
};
use tidemark_gateway::{Reservation, unknown_host};
use tidemark_protocol::{
    ErrorCode, Failure, TimestampMs,
    messages::{ActForRequest, AuditActor, Operation, ResourceKind},
};
use tidemark_runtime::clock::Clock;
use tidemark_runtime::tasks::Shutdown;
use tidemark_security::{
    access::{AnonymousAccess, Caller, ConnectionSlot, Identity, Resource, tally::Tally},
    login::of_authorization,
};
use tidemark_service::Guarded;

use super::Api;
use crate::{Peer, budget::Upload, connection::Version};

/// The address in the principal of a client that serves all addresses of its user.
const SHARED_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The broker, restricted to the permissions of the sender of a request.
pub(super) struct Authenticated {
    pub(super) broker: Guarded,
    /// When its token expires.
    until_ms: Option<TimestampMs>,
}

/// Finds the users whose permissions depend on their address.
#[derive(Clone, Debug, Default)]
pub(super) struct HostRules(Arc<Mutex<Tally<String>>>);

impl HostRules {
    fn apply_to(&self, identity: &Identity, access: &Arc<Access>) -> bool {
        let mut tally = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let principals = tally.of(access, |rule| {
            // An ACL applies to both spellings of a certificate's subject.
            let spellings = (rule.host != ANY)
                .then(|| [canonical_principal(&rule.user).into_owned(), rule.user]);
            spellings.into_iter().flatten()
        });
        principals.contains_key(ANY)
            || principals.contains_key(identity.name().unwrap_or(ANONYMOUS))
    }
}

impl Api {
    pub(super) fn anonymous(&self, peer: &Peer) -> Authenticated {
        let caller = Caller { identity: Identity::Anonymous, ..peer.caller };
        Authenticated { broker: Guarded::new(Arc::clone(&self.broker), caller), until_ms: None }
    }

    /// Whether the client may send a password, by the rule for SASL/PLAIN.
    pub(super) fn is_private(&self, peer: &Peer) -> bool {
        peer.is_encrypted
            || peer.caller.peer_ip.to_canonical().is_loopback()
            || self.broker.config.sasl_plain_without_tls
    }

    pub(super) async fn authenticate(
        &self,
        peer: &Peer,
        slot: &ConnectionSlot,
        request: &Parts,
        protocol: &'static str,
    ) -> Result<Authenticated, Failure> {
        let broker = &self.broker;
        let refuse = |message: &str| {
            peer.audit_missing_login(broker, protocol, message);
            Err(Failure::new(ErrorCode::NotAuthenticated, message))
        };
        broker.require_current()?;
        let (access, issuers) = (Arc::clone(broker.image().access()), broker.token_issuers());
        // Applications that come from another registry keep sending its credentials.
        let has_logins = access.enforced || !access.users.is_empty() || issuers.is_some();
        let authorization = request.headers.get(header::AUTHORIZATION).filter(|_| has_logins);
        if authorization.is_some() && !self.is_private(peer) {
            return refuse(
                "credentials are accepted only over TLS: use https:// at the same address",
            );
        }
        let credentials = authorization.map(|header| of_authorization(header.as_bytes()));
        let (caller, until_ms) = peer.authenticate(broker, credentials, protocol).await?;
        if caller.identity != Identity::Anonymous {
            broker.mark_authenticated(&caller, slot);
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
        let is_checked = peer.version == Version::Http1 || peer.is_encrypted;
        let unknown = unknown_host(request.uri.authority(), &request.headers, &self.hosts);
        let Some(host) = unknown.filter(|_| is_checked) else { return Ok(()) };
        let message = format!(
            "unknown host name {host:?}, rejected to prevent DNS rebinding: add it to the broker's setting \
             `api_hosts`, or authenticate"
        );
        Err(Failure::new(ErrorCode::NotAuthorized, message))
    }

    /// Callers of one user share the gateway's client, unless an ACL for that user names a host.
    ///
    /// Each request decides this anew, so a shared client gets no more requests once such an ACL exists,
    /// and [`GatewayCaller`] ends its streams. The gateway's own checks always use the real address.
    pub(super) fn caller(
        &self,
        peer: &Peer,
        login: Authenticated,
        upload: Upload,
    ) -> Arc<dyn tidemark_gateway::Caller> {
        let (broker, caller) = (&login.broker, login.broker.caller());
        let by_host = self.host_rules.apply_to(&caller.identity, broker.image().access());
        let address = if by_host { caller.peer_ip } else { SHARED_ADDRESS };
        let principal =
            crate::principal(&caller.identity, address).filter(|_| broker.tls.is_some());
        let is_shared = principal.is_some() && !by_host;
        let (close, host_rules) = (peer.close.clone(), self.host_rules.clone());
        Arc::new(GatewayCaller { login, principal, upload, close, host_rules, is_shared })
    }
}

struct GatewayCaller {
    login: Authenticated,
    principal: Option<ActForRequest>,
    upload: Upload,
    close: Shutdown,
    host_rules: HostRules,
    /// Whether `principal` has [`SHARED_ADDRESS`] instead of the caller's address.
    is_shared: bool,
}

impl tidemark_gateway::Caller for GatewayCaller {
    fn principal(&self) -> Option<&ActForRequest> {
        self.principal.as_ref()
    }

    fn actor(&self) -> Option<AuditActor> {
        Some(self.login.broker.actor())
    }

    fn require(&self, operation: Operation, kind: ResourceKind, name: &str) -> Result<(), Failure> {
        self.login.broker.require(operation, Resource::new(kind, name))
    }

    fn ended(&self) -> BoxFuture<'static, Failure> {
        let (broker, until_ms) = (self.login.broker.clone(), self.login.until_ms);
        let (close, host_rules, is_shared) =
            (self.close.clone(), self.host_rules.clone(), self.is_shared);
        let expired = |why: &str| Failure::new(ErrorCode::NotAuthenticated, why);
        async move {
            let expiry = reach(&broker.clock, until_ms);
            let revocation = async {
                loop {
                    let image = broker.image();
                    let (access, identity) = (image.access(), &broker.caller().identity);
                    if identity.has_lapsed(access, broker.clock.wall_ms()) {
                        return expired("the user's password has changed");
                    }
                    let needs_address = is_shared && host_rules.apply_to(identity, access);
                    if needs_address || (access.enforced && broker.tls.is_none()) {
                        return Failure::new(ErrorCode::NotReady, "the ACLs have changed; start the stream again");
                    }
                    let lapse = reach(&broker.clock, identity.lapses_at_ms(access));
                    tokio::select! {
                        biased;
                        () = broker.rules_changed(&image) => {}
                        () = lapse => {}
                    }
                }
            };
            tokio::select! {
                biased;
                () = expiry => expired("the token has expired"),
                failure = revocation => failure,
                () = close.started() => Failure::new(ErrorCode::NotReady, "the connection is closing; reconnect"),
            }
        }
        .boxed()
    }

    fn take_upload(&self) -> Reservation {
        Box::new(self.upload.take())
    }
}

/// Completes at this time of the wall clock, if there is one.
async fn reach(clock: &Clock, at_ms: Option<TimestampMs>) {
    let Some(at_ms) = at_ms else { return pending().await };
    let left_ms = at_ms.saturating_sub(clock.wall_ms()).try_into().unwrap_or(0);
    tokio::time::sleep(Duration::from_millis(left_ms)).await;
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{Pattern, Permission, Rule};

    use super::*;

    #[test]
    fn only_the_host_acls_of_a_user_separate_its_addresses() {
        let rule = |&(user, host): &(&str, &str)| Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Literal,
            name: "orders".to_owned(),
            user: user.to_owned(),
            host: host.to_owned(),
            operation: Operation::Read,
            permission: Permission::Deny,
        };
        let named = |name: &str| Identity::External(name.into());
        let users = [named("shop"), named("CN=ann,O=Shop"), Identity::Anonymous];
        let host_rules = HostRules::default();
        let separated = |rules: &[(&str, &str)]| {
            let rules: Vec<_> = rules.iter().map(rule).collect();
            let access = Arc::new(Access { rules: rules.into(), ..Access::default() });
            users.each_ref().map(|user| host_rules.apply_to(user, &access))
        };
        assert_eq!(separated(&[("shop", ANY), (ANY, ANY), ("other", "10.0.0.1")]), [false; 3]);
        assert_eq!(separated(&[("shop", "10.0.0.0/8")]), [true, false, false]);
        assert_eq!(separated(&[("CN=ann, O=Shop", "10.0.0.1")]), [false, true, false]);
        assert_eq!(separated(&[(ANONYMOUS, "10.0.0.1")]), [false, false, true]);
        assert_eq!(separated(&[(ANY, "10.0.0.1")]), [true; 3]);
        assert_eq!(separated(&[]), [false; 3]);
    }
}
