//! The authentication state of one connection. A client may reauthenticate any number of times, but
//! only as the same user.

use std::{future::ready, net::IpAddr, sync::Arc};

use futures_util::future::BoxFuture;
use tidemark_controller::Access;
use tidemark_protocol::TimestampMs;
use tidemark_runtime::clock::Clock;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{
    Accepted, Issuers, Login, Sasl, Step,
    host::{Logins, nonce},
};
use crate::access::Identity;

/// The SASL state of a connection.
#[derive(Debug, Default)]
pub struct Session {
    /// The login in progress.
    attempt: Option<(Sasl, Login)>,
    /// Receives the user once the credentials have been verified.
    decision: Option<(Sasl, oneshot::Receiver<Known>)>,
    /// The last login.
    done: Option<(Sasl, Known)>,
    is_refused: bool,
}

/// The authenticated user, and when the authentication expires.
#[derive(Clone, Debug)]
struct Known {
    identity: Identity,
    until_ms: Option<TimestampMs>,
}

/// The response to a successful step of a SASL exchange.
#[derive(Debug, Default)]
pub struct SaslResponse {
    pub message: Vec<u8>,
    /// The client must reauthenticate within this many milliseconds, or never if it is 0.
    pub lifetime_ms: i64,
}

/// The pending response to a SASL message, or the error message for the client.
pub type Answer = BoxFuture<'static, Result<SaslResponse, String>>;

impl Session {
    /// Begins a login, and abandons any in progress. `issuer` lists the issuers whose tokens are accepted.
    pub fn begin(&mut self, sasl: Sasl, issuer: Option<Arc<Issuers>>) {
        self.attempt = Some((sasl, Login::with(sasl, issuer)));
    }

    /// Whether the client's next message belongs to a login.
    pub fn is_in_progress(&self) -> bool {
        self.attempt.is_some()
    }

    /// Whether a login was refused. Each guess of a password needs a connection of its own.
    pub fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Whether the last authentication has expired.
    pub fn has_expired(&self, clock: &Clock) -> bool {
        let until_ms = self.done.as_ref().and_then(|(_, known)| known.until_ms);
        until_ms.is_some_and(|end| end <= clock.wall_ms())
    }

    /// Returns the user if an authentication has succeeded since the last call. Later requests run as that user.
    pub fn take_identity(&mut self) -> Option<Identity> {
        let (sasl, decision) = self.decision.as_mut()?;
        let mut identity = None;
        match decision.try_recv() {
            Ok(known) => {
                identity = Some(known.identity.clone());
                self.done = Some((*sasl, known));
            }
            Err(TryRecvError::Closed) => self.is_refused = true,
            Err(TryRecvError::Empty) => return None,
        }
        self.decision = None;
        identity
    }

    /// Processes the next SASL message. The authentication is decided when the last response is ready. Returns `None` if
    /// no exchange is in progress, and then the connection should be closed.
    pub fn take(
        &mut self,
        message: &[u8],
        client: IpAddr,
        protocol: &'static str,
        logins: &Arc<Logins>,
        access: &Access,
    ) -> Option<Answer> {
        let Some((sasl, mut login)) = self.attempt.take() else {
            self.is_refused = !access.users.is_empty();
            return None;
        };
        let end = match login.next(message, access, &nonce()) {
            Step::Challenge(challenge) => {
                self.attempt = Some((sasl, login));
                return Some(Box::pin(ready(Ok(SaslResponse {
                    message: challenge,
                    lifetime_ms: 0,
                }))));
            }
            Step::End(end) => end,
        };
        let (tell, decision) = oneshot::channel();
        self.decision = Some((sasl, decision));
        let (logins, earlier) = (Arc::clone(logins), self.done.clone());
        Some(Box::pin(async move {
            let Accepted { identity, last, until_ms } =
                Arc::clone(&logins).decide(end, sasl, client, protocol).await?;
            let is_other = |known: &Known| known.identity.name() != identity.name();
            if earlier.is_some_and(|(by, known)| by != sasl || is_other(&known)) {
                let reason = "re-authentication cannot change the user or the mechanism";
                let user = identity.name();
                logins.audit_log.login_failed(user, client, protocol, sasl.name(), reason);
                return Err(format!("{reason}; open a new connection"));
            }
            // The receiver is gone only with the connection.
            tell.send(Known { identity, until_ms }).ok();
            let lifetime_ms = until_ms.map_or(0, |until| logins.remaining_ms(until));
            Ok(SaslResponse { message: last, lifetime_ms })
        }))
    }
}
