//! The cluster that a command talks to: its addresses, the certificates to trust, and the login.
//!
//! Invariants:
//! - No client is returned unless every source that names a cluster names the same one.
//! - A login is used only at addresses that its file, its profile or the command line gives with it,
//!   at a broker that its own CA verifies, or at a broker with the id of its own cluster.

use std::{
    fmt,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use tidemark_client::{Client, ClientConfig, ConnectError, LoginFile, Security};

use crate::exit::CliError;

/// Where a broker listens by default.
const DEFAULT_BROKER: &str = "127.0.0.1:9092";
/// Longest wait for the id of a cluster whose CA has already verified the target. Behind a tunnel,
/// that cluster's own addresses never answer.
const VERIFIED_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a part of a [`Choice`] comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Source {
    Flag(&'static str),
    Variable(&'static str),
    Profile(String),
    #[default]
    Default,
}

/// A value with its source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given<T> {
    pub source: Source,
    pub value: T,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Addresses {
    Listed(Vec<String>),
    /// The addresses in the login file.
    OfLogin,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// No TLS.
    #[default]
    Plain,
    /// The CA certificates in this file.
    Ca(PathBuf),
    /// The `cluster.pem` in this directory, which also authenticates the administrator.
    Administrator(PathBuf),
    /// The CA certificates in the login file, or no TLS if it has none.
    OfLogin,
}

/// What the flags, the environment and the profiles choose, before any file is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    pub addresses: Given<Addresses>,
    pub trust: Given<Trust>,
    pub login: Option<Given<PathBuf>>,
    pub profile: Option<String>,
    /// Addresses from other sources, which must lead to the same cluster.
    pub others: Vec<Given<Addresses>>,
    /// A security directory that has yielded to the login, and must belong to the same cluster.
    pub unused_dir: Option<Given<PathBuf>>,
}

/// A [`Choice`] with the content of its login file.
#[derive(Debug, Default)]
pub struct Target {
    choice: Choice,
    login: Option<LoginFile>,
}

impl Target {
    pub fn open(choice: Choice) -> Result<Self, CliError> {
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
    pub fn security(&self) -> Result<Security, CliError> {
        match &self.choice.trust.value {
            Trust::Plain => Ok(Security::default()),
            Trust::Ca(path) => read_ca(path),
            Trust::Administrator(dir) => Security::administrator(dir).map_err(|error| {
                CliError::usage(error.to_string()).with_hint(
                    "this directory comes from TIDEMARK_SECURITY_DIR; unset it to connect as \
                     another user, or without TLS",
                )
            }),
            Trust::OfLogin => Ok(self.login_file().security.clone()),
        }
    }

    /// Whether [`Self::connect`] has other sources to compare with the target.
    pub fn is_in_doubt(&self) -> bool {
        self.doubts().next().is_some() || self.choice.unused_dir.is_some()
    }

    /// Connects, and checks that all sources name this cluster. The addresses of `config` are ignored.
    pub async fn connect(&self, config: ClientConfig) -> Result<Client, CliError> {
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
    fn explain(&self, error: ConnectError) -> CliError {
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
        let error = CliError::from(error);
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
        match self.target.login.as_ref().filter(|_| logs_in) {
            Some(login) => Client::connect_as(config, security, &login.user, &login.password).await,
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
    async fn compare(&self, id: &str, other: &Given<Addresses>) -> Result<(), CliError> {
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
        Err(CliError::usage(message).with_hint(cure(own, other)))
    }

    /// Fails unless the target is a cluster of this security directory. A login without that CA proves
    /// nothing, because a cluster can also accept plaintext, or show clients another CA's certificate.
    async fn compare_dir(&self, dir: &Given<PathBuf>, login: &Source) -> Result<(), CliError> {
        // A directory that this user cannot read names no cluster.
        let Ok(security) = Security::administrator(&dir.value) else { return Ok(()) };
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
        Err(CliError::usage(message).with_hint(cure(login, dir)))
    }
}

pub fn read_login(path: &Path) -> Result<LoginFile, CliError> {
    LoginFile::read(path).map_err(|error| {
        CliError::usage(error.to_string())
            .with_hint("`tidemark user create NAME --print tidemark` writes such a file")
    })
}

pub fn read_ca(path: &Path) -> Result<Security, CliError> {
    let unusable = |why: String| {
        CliError::usage(format!("cannot use the CA certificates in {}: {why}", path.display()))
            .with_hint(
                "use the certificate in the cluster's `cluster.pem`, or that of the CA that \
                 issued the broker's certificate",
            )
    };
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
        one.split_inclusive("-----END CERTIFICATE-----\n").any(|it| other.contains(it))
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

impl Default for Addresses {
    fn default() -> Self {
        Self::Listed(vec![DEFAULT_BROKER.to_owned()])
    }
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) | Self::Variable(name) => out.write_str(name),
            Self::Profile(name) => write!(out, "profile `{name}`"),
            Self::Default => out.write_str("the default address"),
        }
    }
}
