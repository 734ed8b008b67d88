//! Logs in on each new connection, with what a provider gives at that moment.
//!
//! Invariants:
//! - A refusal is final unless the provider can change its credentials, and has had some accepted before.
//! - A token is sent only over TLS.

mod file;
mod scram;

use std::{
    fmt,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use tidemark_protocol::{ErrorCode, messages::AuthenticateTokenRequest};
use tokio::time::{Instant, timeout_at};

pub use self::file::{LoginFile, LoginFileError};
use self::scram::Scram;
use crate::{
    config::Settings,
    connection::Connection,
    error::{BoxError, ConnectError, RequestError},
};

/// A connection is replaced this long before the broker would close it. The broker grants a token one more minute.
const RENEWAL_LEAD: Duration = Duration::from_secs(45);

/// What a client logs in with.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Credential {
    /// For SCRAM-SHA-256: the password is not sent, and the broker has to prove that it knows the user.
    Password { user: String, password: String },
    /// An OAuth bearer token. It needs TLS, and brokers of 0.6.0 or later.
    Token(String),
}

type Provider = dyn Fn() -> BoxFuture<'static, Result<Credential, BoxError>> + Send + Sync;

/// Where the [`Credential`] for each new connection comes from. A fixed one converts with `into()`.
#[derive(Clone)]
pub struct Credentials(Origin);

#[derive(Clone)]
enum Origin {
    Fixed(Credential),
    Provider(Arc<Provider>),
}

impl Credentials {
    /// Calls `provider` for each new connection, so it should cache what is costly to get. Once a login has
    /// succeeded, a refused one is retried, so that a rotation needs no restart.
    ///
    /// ```no_run
    /// # use tidemark_client::{BoxError, Credential, Credentials};
    /// # async fn from_vault(path: &str) -> Result<String, BoxError> { unimplemented!() }
    /// let credentials = Credentials::from_fn(|| async {
    ///     Ok(Credential::Password { user: "shop".into(), password: from_vault("shop").await? })
    /// });
    /// ```
    pub fn from_fn<F>(provider: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credential, BoxError>> + Send + 'static,
    {
        Self(Origin::Provider(Arc::new(move || Box::pin(provider()))))
    }

    /// The token that this file has at each connection, such as a projected token of Kubernetes.
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        Self::from_file(path.into(), |path| match tidemark_text::read(path) {
            Ok(text) => Ok(Credential::Token(text.trim().to_owned())),
            Err(error) => {
                Err(format!("cannot read the token in {}: {error}", path.display()).into())
            }
        })
    }

    fn from_file(
        path: PathBuf,
        read: fn(&std::path::Path) -> Result<Credential, BoxError>,
    ) -> Self {
        Self::from_fn(move || {
            let path = path.clone();
            async move { tokio::task::spawn_blocking(move || read(&path)).await? }
        })
    }
}

impl From<Credential> for Credentials {
    fn from(credential: Credential) -> Self {
        Self(Origin::Fixed(credential))
    }
}

/// The logins of one client.
pub(crate) struct Login {
    credentials: Credentials,
    scram: Scram,
    has_succeeded: AtomicBool,
}

impl Login {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, scram: Scram::default(), has_succeeded: AtomicBool::new(false) }
    }

    /// Returns when to replace the connection, if its login expires.
    pub(crate) async fn log_in(
        &self,
        connection: &Connection,
        address: &Arc<str>,
        settings: &Settings,
    ) -> Result<Option<Instant>, ConnectError> {
        let deadline = Instant::now() + settings.connect_timeout;
        let credential = self.obtain(deadline).await?;
        let outcome = match &credential {
            Credential::Password { user, password } => {
                self.scram.log_in(connection, user, password, deadline).await.map(|()| None)
            }
            Credential::Token(_) if settings.security.tls.is_none() => {
                let reason =
                    "a token is only sent over TLS; name the CA certificates to trust".into();
                return Err(ConnectError::Insecure { address: address.clone(), reason });
            }
            Credential::Token(token) => {
                let request = AuthenticateTokenRequest { token: token.clone() };
                let response = connection.ask(&request, deadline).await;
                response.map(|it| Some(renewal(Duration::from_millis(it.lifetime_ms))))
            }
        };
        match outcome {
            Ok(renewal) => {
                self.has_succeeded.store(true, Ordering::Relaxed);
                Ok(renewal.and_then(|after| Instant::now().checked_add(after)))
            }
            Err(RequestError::Refused(failure)) if failure.code == ErrorCode::UnsupportedApi => {
                let reason =
                    "brokers before 0.6.0 accept tokens only from Kafka clients; upgrade them";
                Err(self.refusal(address, &credential, reason))
            }
            Err(RequestError::Refused(failure)) if !failure.code.is_retriable() => {
                Err(self.refusal(address, &credential, &failure.message))
            }
            Err(error) => Err(ConnectError::of_setup(&error, address, settings.connect_timeout)),
        }
    }

    async fn obtain(&self, deadline: Instant) -> Result<Credential, ConnectError> {
        let obtained = match &self.credentials.0 {
            Origin::Fixed(credential) => return Ok(credential.clone()),
            Origin::Provider(provider) => timeout_at(deadline, provider()).await,
        };
        let obtained = obtained.unwrap_or_else(|_| Err("their provider did not respond".into()));
        obtained.map_err(|error| ConnectError::NoCredentials { reason: error.to_string().into() })
    }

    fn refusal(&self, address: &Arc<str>, credential: &Credential, reason: &str) -> ConnectError {
        let user = match credential {
            Credential::Password { user, .. } => user.as_str(),
            Credential::Token(_) => "the token's holder",
        };
        let address = address.clone();
        let user = user.into();
        let reason = reason.into();
        let may_change = matches!(self.credentials.0, Origin::Provider(_));
        if may_change && self.has_succeeded.load(Ordering::Relaxed) {
            ConnectError::CredentialsOutdated { address, user, reason }
        } else {
            ConnectError::LoginRefused { address, user, reason }
        }
    }
}

/// After how long to replace a connection with this lifetime.
fn renewal(lifetime: Duration) -> Duration {
    lifetime.saturating_sub(RENEWAL_LEAD).max(lifetime / 2)
}

/// Secrets do not belong into logs.
impl fmt::Debug for Credential {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => {
                out.debug_struct("Password").field("user", user).finish_non_exhaustive()
            }
            Self::Token(_) => out.debug_tuple("Token").finish_non_exhaustive(),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Origin::Fixed(credential) => credential.fmt(out),
            Origin::Provider(_) => out.write_str("Provider"),
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.credentials.fmt(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_do_not_show_in_debug_texts() {
        let password = Credential::Password { user: "shop".into(), password: "secret".into() };
        for credential in [password, Credential::Token("secret".into())] {
            assert!(!format!("{:?}", Login::new(credential.into())).contains("secret"));
        }
    }
}
