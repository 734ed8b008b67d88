//! The HTTP server of both the data port and the monitoring port.
//!
//! [`connection`] serves a socket, and [`budget`] tracks its requests and responses. [`Peer`]
//! authenticates its requests. [`data_port`] and [`monitoring_port`] each add their routes, and
//! decide who has to authenticate.

// Proving that the future of an HTTP request is `Send` descends through the gateway and the client.
#![recursion_limit = "256"]

pub(crate) mod budget;
pub mod connection;
pub mod console;
pub mod data_port;
pub mod monitoring_port;

use std::{net::IpAddr, sync::Arc};

use axum::http::HeaderValue;
use tidemark_protocol::{ErrorCode, Failure, TimestampMs, messages::ActForRequest};
use tidemark_runtime::tasks::Shutdown;
use tidemark_security::{
    access::{Caller, Identity},
    login::{Login, Sasl, Step},
};
use tidemark_service::broker::Broker;

use self::{budget::Ledger, connection::Version};

/// The header `WWW-Authenticate`, which makes a browser ask for a password.
pub(crate) const CHALLENGE: HeaderValue =
    HeaderValue::from_static("Basic realm=\"tidemark\", charset=\"UTF-8\"");

/// The client of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Its identity is that of the client certificate.
    pub caller: Caller,
    pub(crate) is_encrypted: bool,
    pub version: Version,
    /// Started when the connection is to close.
    pub close: Shutdown,
    pub(crate) ledger: Ledger,
}

impl Peer {
    /// Identifies the sender of a request by its credentials, or else by the client certificate. Also
    /// returns when a token expires.
    pub(crate) async fn authenticate(
        &self,
        broker: &Broker,
        credentials: Option<(Sasl, Vec<u8>)>,
        protocol: &'static str,
    ) -> Result<(Caller, Option<TimestampMs>), Failure> {
        let Some((sasl, message)) = credentials else { return Ok((self.caller.clone(), None)) };
        let step =
            Login::with(sasl, broker.token_issuers()).next(&message, broker.image().access(), "");
        let Step::End(end) = step else { unreachable!("these mechanisms have one message") };
        let client = self.caller.peer_ip;
        let decided = Arc::clone(&broker.logins).decide(end, sasl, client, protocol).await;
        let accepted = decided.map_err(|why| Failure::new(ErrorCode::NotAuthenticated, why))?;
        Ok((Caller { identity: accepted.identity, ..self.caller }, accepted.until_ms))
    }

    /// Records that a request was rejected before any credentials were checked.
    pub(crate) fn audit_missing_login(&self, broker: &Broker, protocol: &'static str, why: &str) {
        broker.audit_log.login_failed(None, self.caller.peer_ip, protocol, "none", why);
    }
}

/// The user that the gateway or the console impersonates for a client. `None`: ACLs do not restrict it.
pub(crate) fn principal(identity: &Identity, address: IpAddr) -> Option<ActForRequest> {
    match identity {
        Identity::Administrator | Identity::Node(_) => None,
        Identity::Anonymous => Some(ActForRequest::anonymous(address)),
        Identity::User(name, _) => Some(ActForRequest::user(&**name, address)),
        Identity::External(name) => Some(ActForRequest::external(&**name, address)),
    }
}
