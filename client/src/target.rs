//! The cluster that a program talks to: its addresses, the certificates to trust, and the login. [`Client::from_env`] and the
//! CLI choose it here. This module is public for the CLI, and promises no stable API.
//!
//! Invariants:
//! - No client is returned unless every source that names a cluster names the same one.
//! - A login is used only at addresses that its file, its profile or the command line gives with it,
//!   at a broker that its own CA verifies, or at a broker with the id of its own cluster.

mod choice;
mod error;
mod resolve;

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::time::Instant;

pub use self::{
    choice::{Addresses, Choice, Given, Identity, Source, Trust},
    error::TargetError,
    resolve::{
        Environment, FlagNames, Flags, IdentityFiles, NO_PROFILE, Profile, resolve, variables,
    },
};
use crate::{Client, ClientConfig, ConnectError, Credentials, LoginFile, Security, tasks::Backoff};

/// In place of a file with CA certificates, it names those of the operating system.
pub const SYSTEM_CA: &str = "system";
/// Longest wait for the id of a cluster whose CA has already verified the target. Behind a tunnel,
/// that cluster's own addresses never answer.
const VERIFIED_TIMEOUT: Duration = Duration::from_secs(2);

/// A [`Choice`] with the content of its login file.
#[derive(Debug, Default)]
pub struct Target {
    choice: Choice,
    login: Option<LoginFile>,
}

impl Target {
    pub fn open(choice: Choice) -> Result<Self, TargetError> {
        let login = choice.login.as_ref().map(|Given { source, value }| {
            read_login(value).map_err(|error| error.context(source))
        });
        Ok(Self { login: login.transpose()?, choice })
    }

    pub fn choice(&self) -> &Choice {
        &self.choice
    }

    /// The bootstrap addresses.
    pub fn brokers(&self) -> &[String] {
        self.listed(&self.choice.addresses.value)
    }

    /// Reads the certificates. Commands that never connect work before these exist.
    pub fn security(&self) -> Result<Security, TargetError> {
        let security = match &self.choice.trust.value {
            Trust::Plain => Security::default(),
            Trust::Ca(path) => read_ca(path)?,
            Trust::Administrator(dir) => administrator(dir).map_err(|why| {
                TargetError::usage(why).with_hint(
                    "this directory comes from TIDEMARK_SECURITY_DIR; unset it to connect as \
                     another user, or without TLS",
                )
            })?,
            Trust::OfLogin => self.login_file().security.clone(),
        };
        let Some(Given { source, value: Identity::Certificate { chain, key } }) =
            &self.choice.identity
        else {
            return Ok(security);
        };
        let unusable = |path: &Path, why: String| {
            TargetError::usage(format!(
                "cannot use the client certificate in {}: {why}",
                path.display()
            ))
            .context(source)
        };
        let read =
            |path| tidemark_text::read(path).map_err(|error| unusable(path, error.to_string()));
        let presenting =
            security.identity(read(chain.as_path())?.as_bytes(), read(key.as_path())?.as_bytes());
        presenting.map_err(|error| unusable(chain, error.to_string()))
    }

    fn credentials(&self) -> Option<Credentials> {
        match &self.choice.identity {
            Some(Given { value: Identity::TokenFile(path), .. }) => {
                Some(Credentials::token_file(path))
            }
            _ => self.login.as_ref().map(LoginFile::credentials),
        }
    }

    /// Whether [`Self::connect`] has other sources to compare with the target.
    pub fn is_in_doubt(&self) -> bool {
        self.doubts().next().is_some() || self.choice.unused_dir.is_some()
    }

    /// Connects, and checks that all sources name this cluster. The addresses of `config` are ignored.
    pub async fn connect(&self, config: ClientConfig) -> Result<Client, TargetError> {
        let security = self.security()?;
        let dialer = Dialer { target: self, config, security };
        let own = &self.choice.addresses;
        let may_log_in = dialer.may_log_in(own);
        let client = dialer.dial(own, may_log_in).await.map_err(|error| self.explain(error))?;
        for other in self.doubts() {
            Box::pin(dialer.compare(&client.cluster_id(), other)).await?;
        }
        if let Some((dir, login)) = self.choice.unused_dir.as_ref().zip(self.choice.login.as_ref())
        {
            Box::pin(dialer.compare_dir(dir, &login.source)).await?;
        }
        if may_log_in {
            return Ok(client);
        }
        Ok(Box::pin(dialer.dial(own, true)).await?)
    }

    /// The other sources that do not list all of the target's addresses.
    fn doubts(&self) -> impl Iterator<Item = &Given<Addresses>> {
        let others = self.choice.others.iter();
        others.filter(|other| !is_subset(self.brokers(), self.listed(&other.value)))
    }

    fn listed<'a>(&'a self, addresses: &'a Addresses) -> &'a [String] {
        match addresses {
            Addresses::Listed(brokers) => brokers,
            Addresses::OfLogin => &self.login_file().brokers,
        }
    }

    fn login_file(&self) -> &LoginFile {
        self.login.as_ref().expect("only a choice with a login refers to it")
    }

    /// Names both sources if a broker rejects the certificates or the login of another source.
    fn explain(&self, error: ConnectError) -> TargetError {
        let Choice { addresses, trust, login, .. } = &self.choice;
        let login = login.as_ref().map(|login| &login.source);
        let has_profile = self.choice.profile.is_some();
        let suspect = match error {
            _ if is_tls_failure(&error) && trust.value != Trust::Plain => {
                (has_profile || login.is_some()).then_some(&trust.source)
            }
            ConnectError::LoginRefused { .. } | ConnectError::Metadata { .. } => {
                login.filter(|login| self.doubts().any(|other| other.source == **login))
            }
            _ => None,
        };
        let own = &addresses.source;
        let error = TargetError::from(error);
        match suspect.filter(|other| *other != own && !matches!(other, Source::Flag(_))) {
            Some(other) => error.with_hint(format!(
                "{own} and {other} may name different clusters; {}",
                cure(own, other)
            )),
            None => error,
        }
    }
}

/// Connects to the addresses of any source, with the target's certificates.
struct Dialer<'a> {
    target: &'a Target,
    config: ClientConfig,
    security: Security,
}

impl Dialer<'_> {
    async fn dial(&self, at: &Given<Addresses>, logs_in: bool) -> Result<Client, ConnectError> {
        let bootstrap = self.target.listed(&at.value).to_vec();
        let config = ClientConfig { bootstrap, ..self.config.clone() };
        let security = self.security.clone();
        match self.target.credentials().filter(|_| logs_in) {
            Some(credentials) => Client::connect_using(config, security, credentials).await,
            None => Client::connect_with(config, security).await,
        }
    }

    /// Whether the login may be used at these addresses before the cluster's id is known.
    fn may_log_in(&self, at: &Given<Addresses>) -> bool {
        let Some(login) = &self.target.choice.login else { return true };
        matches!(login.source, Source::Flag(_))
            || login.source == at.source
            || is_subset(self.target.listed(&at.value), &self.target.login_file().brokers)
            || self.trusts_the_logins_ca()
    }

    /// Whether TLS admits only brokers that the login file trusts as well.
    fn trusts_the_logins_ca(&self) -> bool {
        let own = self.target.login.as_ref().and_then(|login| login.security.trusted_pem());
        own.zip(self.security.trusted_pem()).is_some_and(|(own, used)| own.contains(used))
    }

    /// Whether a CA of the source `other` has verified the target.
    fn is_verified_by(&self, other: &Given<Addresses>) -> bool {
        match other.value {
            Addresses::OfLogin => self.trusts_the_logins_ca(),
            Addresses::Listed(_) => {
                self.target.choice.trust.source == other.source
                    && self.security.trusted_pem().is_some()
            }
        }
    }

    /// Fails unless `other` names the cluster with this id. Clusters can share a CA, so the CA decides
    /// only if `other` does not answer, or if a flag has given the addresses.
    async fn compare(&self, id: &str, other: &Given<Addresses>) -> Result<(), TargetError> {
        let own = &self.target.choice.addresses.source;
        let asked = self.dial(other, self.may_log_in(other));
        let answer = if !self.is_verified_by(other) {
            asked.await
        } else if matches!(own, Source::Flag(_)) {
            return Ok(());
        } else if let Ok(Ok(client)) = tokio::time::timeout(VERIFIED_TIMEOUT, asked).await {
            Ok(client)
        } else {
            return Ok(());
        };
        let other = &other.source;
        let message = match answer.map(|client| client.cluster_id()) {
            Ok(other_id) if *other_id == *id => return Ok(()),
            Ok(other_id) => {
                format!("{own} and {other} name different clusters: {id} and {other_id}")
            }
            Err(error) => {
                format!("cannot tell whether {own} and {other} name the same cluster: {error}")
            }
        };
        Err(TargetError::usage(message).with_hint(cure(own, other)))
    }

    /// Fails unless the target is a cluster of this security directory. A login without that CA proves
    /// nothing, because a cluster can also accept plaintext, or show clients another CA's certificate.
    async fn compare_dir(&self, dir: &Given<PathBuf>, login: &Source) -> Result<(), TargetError> {
        // A directory that this user cannot read names no cluster.
        let Ok(security) = administrator(&dir.value) else { return Ok(()) };
        if share_a_ca(&security, &self.security) {
            return Ok(());
        }
        let config =
            ClientConfig { bootstrap: self.target.brokers().to_vec(), ..self.config.clone() };
        let Err(error) = Client::connect_with(config, security).await else { return Ok(()) };
        let dir = &dir.source;
        let message = if is_tls_failure(&error) {
            format!("{login} and {dir} name different clusters: their CAs differ")
        } else {
            format!("cannot tell whether {login} and {dir} name the same cluster: {error}")
        };
        Err(TargetError::usage(message).with_hint(cure(login, dir)))
    }
}

/// Connects as these variables say, and waits up to `request_timeout` for a cluster that is starting.
pub(crate) async fn connect_from(
    environment: &Environment,
    config: ClientConfig,
) -> Result<Client, TargetError> {
    if environment.names_only_a_profile() {
        return Err(TargetError::usage(
            "TIDEMARK_PROFILE is set, but only `tidemark` reads profiles",
        )
        .with_hint("set TIDEMARK_LOGIN or TIDEMARK_BROKERS"));
    }
    let target = Target::open(resolve(&Flags::default(), environment, None)?)?;
    let deadline = Instant::now() + config.request_timeout;
    let mut backoff = Backoff::new(config.retry_schedule());
    let mut has_warned = false;
    let has_user = target.login.is_some() || target.choice.identity.is_some();
    let may_pass = |error: &TargetError| {
        error.is_retriable()
            && (has_user || error.code() != Some(tidemark_protocol::ErrorCode::NotAuthenticated))
    };
    loop {
        match target.connect(config.clone()).await {
            Err(error) if may_pass(&error) && Instant::now() < deadline => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "waiting for the cluster");
                }
                tokio::time::sleep(backoff.after_failure()).await;
            }
            outcome => return outcome,
        }
    }
}

#[cfg(all(feature = "administrator", unix))]
fn administrator(dir: &Path) -> Result<Security, String> {
    Security::administrator(dir).map_err(|error| error.to_string())
}

#[cfg(not(all(feature = "administrator", unix)))]
fn administrator(_: &Path) -> Result<Security, String> {
    Err("this needs Unix, and the feature `administrator` of tidemark-client".to_owned())
}

pub fn read_login(path: &Path) -> Result<LoginFile, TargetError> {
    LoginFile::read(path).map_err(|error| {
        TargetError::usage(error.to_string())
            .with_hint("`tidemark user create NAME --print tidemark` writes such a file")
    })
}

pub fn read_ca(path: &Path) -> Result<Security, TargetError> {
    let unusable = |why: String| {
        TargetError::usage(format!("cannot use the CA certificates in {}: {why}", path.display()))
            .with_hint(
                "use the certificate in the cluster's `cluster.pem`, or that of the CA that \
                 issued the broker's certificate",
            )
    };
    if path == Path::new(SYSTEM_CA) {
        return Security::system_roots().map_err(|error| unusable(error.to_string()));
    }
    let authorities = tidemark_text::read(path).map_err(|error| unusable(error.to_string()))?;
    Security::trusting(authorities.as_bytes()).map_err(|error| unusable(error.to_string()))
}

/// Whether the broker has another CA, or ends the handshake as one without TLS does.
fn is_tls_failure(error: &ConnectError) -> bool {
    match error {
        ConnectError::Insecure { .. } => true,
        ConnectError::Refused { source, .. } => {
            matches!(source.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
        }
        _ => false,
    }
}

/// During the rotation of a CA, one side trusts a certificate more than the other.
fn share_a_ca(one: &Security, other: &Security) -> bool {
    one.trusted_pem().zip(other.trusted_pem()).is_some_and(|(one, other)| {
        one.split_inclusive("-----END CERTIFICATE-----\n")
            .any(|certificate| other.contains(certificate))
    })
}

fn is_subset(addresses: &[String], all: &[String]) -> bool {
    addresses.iter().all(|address| all.contains(address))
}

/// How to make two sources agree.
fn cure(one: &Source, other: &Source) -> String {
    let cures = [one, other].into_iter().filter_map(|source| match source {
        Source::Flag(flag) => Some(format!("pass --login with {flag}")),
        Source::Variable(name) => Some(format!("unset {name}")),
        Source::Profile(_) => Some("choose another profile (the name `none` chooses none)".into()),
        Source::Default => None,
    });
    cures.collect::<Vec<_>>().join(", or ")
}
