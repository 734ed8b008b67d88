//! Authentication mechanisms as state machines: each consumes the client's bytes and returns a
//! challenge, a user or a failure.
//!
//! They are independent of both wire protocols, and use no socket or clock. Randomness and users
//! are passed as arguments. [`Logins`] wraps them.

mod authorization;
mod host;
pub mod http;
mod issuer;
mod known;
mod plain;
mod refusals;
mod scram;
mod session;
mod token;

use std::sync::Arc;

use tidemark_controller::access::Access;
use tidemark_protocol::{TimestampMs, messages::Mechanism};

pub(crate) use self::issuer::IssuerConfig;
pub use self::{
    authorization::of_authorization,
    host::Logins,
    issuer::Issuers,
    session::{Answer, SaslResponse, Session},
};
use self::{plain::PasswordCheck, scram::Scram, token::PendingToken};
use crate::access::Identity;

/// How a client logs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sasl {
    Scram(Mechanism),
    /// Sends the password as it is.
    Plain,
    /// Sends a token of an issuer that the cluster trusts.
    Token,
}

/// One login of a client.
#[derive(Debug)]
pub enum Login {
    Scram(Scram),
    Plain,
    Token(Option<Arc<Issuers>>),
}

/// What a message of the client leads to.
#[derive(Debug)]
pub enum Step {
    /// For the client, which answers it.
    Challenge(Vec<u8>),
    End(End),
}

/// The end of a login.
#[derive(Debug)]
pub enum End {
    Decided(Result<Accepted, Refused>),
    /// Takes milliseconds of processor time, and decides.
    Check(PasswordCheck),
    /// Decides once the issuer's keys have been fetched again.
    AwaitKey(PendingToken),
}

/// The client has proved who it is.
#[derive(Debug)]
pub struct Accepted {
    pub identity: Identity,
    /// For the client: proves that the broker knows the user, too.
    pub last: Vec<u8>,
    /// When the proof no longer counts; `None`: it does for as long as the connection.
    pub until_ms: Option<TimestampMs>,
}

/// The login has ended without a user.
#[derive(Debug, PartialEq, Eq)]
pub struct Refused {
    /// As whom the client wanted to log in, if it came to that.
    pub user: Option<String>,
    pub reason: Reason,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The cluster has no such user, or none that can log in with the mechanism.
    UnknownUser,
    WrongPassword,
    /// The time for which the user's previous password was kept has passed.
    OldPassword,
    /// The client wants to act as another user than the one that it logs in as.
    ForAnother,
    /// The message is none of the mechanism.
    Malformed(&'static str),
    /// The token is refused. `claims` is for the log, if the token could be read.
    Token {
        why: &'static str,
        claims: Option<String>,
    },
}

/// What a client may choose, the strongest first: no passwords in a cluster without users. `is_private`: the connection
/// cannot be listened to. `has_issuer`: the cluster takes tokens.
pub fn offered(
    access: &Access,
    is_private: bool,
    has_issuer: bool,
) -> impl Iterator<Item = Sasl> + use<> {
    let has_users = !access.users.is_empty();
    let is_offered = move |sasl: &Sasl| match sasl {
        Sasl::Scram(_) => has_users,
        Sasl::Plain => has_users && is_private,
        Sasl::Token => has_issuer && is_private,
    };
    Sasl::ALL.into_iter().filter(is_offered)
}

impl Sasl {
    /// The strongest first.
    pub const ALL: [Self; 4] = [
        Self::Scram(Mechanism::ScramSha512),
        Self::Scram(Mechanism::ScramSha256),
        Self::Plain,
        Self::Token,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Scram(mechanism) => mechanism.name(),
            Self::Plain => "PLAIN",
            Self::Token => "OAUTHBEARER",
        }
    }
}

impl Login {
    /// `issuer`: whose tokens the cluster takes.
    pub fn with(sasl: Sasl, issuer: Option<Arc<Issuers>>) -> Self {
        match sasl {
            Sasl::Scram(mechanism) => Self::Scram(Scram::new(mechanism)),
            Sasl::Plain => Self::Plain,
            Sasl::Token => Self::Token(issuer),
        }
    }

    /// Takes the next message of the client. `nonce`: text that no earlier login had.
    pub fn next(&mut self, message: &[u8], access: &Access, nonce: &str) -> Step {
        match self {
            Self::Scram(scram) => scram.next(message, access, nonce),
            Self::Plain => plain::read(message, access),
            Self::Token(issuer) => token::read(message, issuer.clone()),
        }
    }
}

impl Accepted {
    /// Refuses an old password after its end. Before that, its client is told no lifetime: it would log in again and
    /// again as the end comes closer. The broker closes its connection instead.
    fn at(mut self, now_ms: TimestampMs) -> Result<Self, Refused> {
        let Identity::User(user, _) = &self.identity else { return Ok(self) };
        if self.until_ms.take().is_some_and(|until_ms| until_ms <= now_ms) {
            return Err(Refused { user: Some(user.to_string()), reason: Reason::OldPassword });
        }
        Ok(self)
    }
}

impl Refused {
    /// The message for the client. It does not say whether there is such a user.
    pub(crate) fn for_client(&self) -> String {
        match self.reason {
            Reason::UnknownUser | Reason::WrongPassword | Reason::OldPassword => {
                "the user does not exist, or the password is wrong".to_owned()
            }
            Reason::ForAnother => {
                "the authorization id must match the authenticated user".to_owned()
            }
            Reason::Malformed(why) => format!("malformed SASL message: {why}"),
            Reason::Token { why, .. } => format!("invalid token: {why}"),
        }
    }

    /// The message for the operator.
    pub(crate) fn for_log(&self) -> &'static str {
        match self.reason {
            Reason::UnknownUser => {
                "the user does not exist or has no credentials for this mechanism"
            }
            Reason::WrongPassword => "the password is wrong",
            Reason::OldPassword => "the password is the previous one, whose time has ended",
            Reason::ForAnother => "its authorization id names another user",
            Reason::Malformed(why) | Reason::Token { why, .. } => why,
        }
    }
}

fn malformed(why: &'static str) -> Step {
    refuse(None, Reason::Malformed(why))
}

fn refuse(user: Option<String>, reason: Reason) -> Step {
    Step::End(End::Decided(Err(Refused { user, reason })))
}

#[cfg(feature = "simulation")]
pub use self::issuer::testing;
#[cfg(test)]
mod tests;
