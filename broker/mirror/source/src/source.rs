//! What a source's file says, in whichever form.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

use tidemark_protocol::messages::Mechanism;
use tidemark_tls::directory::is_world_readable;

use crate::{
    Endpoint, OAuth, Tls,
    hosts::{Hosts, is_link_local, is_loopback},
};

const CLIENT_ID_BYTES_MAX: usize = 1024;

pub struct Source {
    pub bootstrap: Vec<(String, u16)>,
    pub tls: Option<Tls>,
    /// For OAUTHBEARER. A source has this or a [password](Self::password), not both.
    pub oauth: Option<OAuth>,
    pub(crate) hosts: Hosts,
    /// Two if the file's encoding is ambiguous.
    pub(crate) passwords: Vec<Password>,
    pub(crate) client_id: Option<String>,
    pub(crate) registry: Option<Endpoint>,
    /// A `NAME.properties` beside the TOML file.
    pub(crate) ignored_file: Option<PathBuf>,
    /// The source's file, if that contains a password, a token or a private key.
    pub(crate) secret_file: Option<PathBuf>,
    /// How often the source has refused a password.
    refusals: AtomicUsize,
    form: Form,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Properties,
    Toml,
}

#[derive(Clone, PartialEq, Eq)]
#[expect(clippy::struct_field_names, reason = "it is the usual name")]
pub struct Password {
    /// `None`: PLAIN.
    pub scram: Option<Mechanism>,
    pub user: String,
    pub password: String,
    /// Whether the two are the id and the HMAC of one of Kafka's delegation tokens.
    pub is_delegation_token: bool,
}

impl Password {
    /// `None` unless the mechanism is PLAIN or SCRAM.
    pub(crate) fn new(mechanism: &str, user: &str, password: &str) -> Option<Self> {
        let scram = Mechanism::ALL.into_iter().find(|it| it.name() == mechanism);
        let (user, password) = (user.to_owned(), password.to_owned());
        (scram.is_some() || mechanism == "PLAIN").then_some(Self {
            scram,
            user,
            password,
            is_delegation_token: false,
        })
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Password").finish_non_exhaustive()
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Source").finish_non_exhaustive()
    }
}

impl Source {
    pub(crate) fn new(form: Form, bootstrap: Vec<(String, u16)>, hosts: Hosts) -> Self {
        let (tls, oauth, passwords, client_id, registry, ignored_file, refusals) =
            Default::default();
        Self {
            bootstrap,
            tls,
            oauth,
            hosts,
            passwords,
            client_id,
            registry,
            ignored_file,
            secret_file: None,
            refusals,
            form,
        }
    }

    /// A source without a file, TLS or a login, which may advertise any host. For the simulator.
    pub fn simulated(host: &str, port: u16) -> Self {
        Self::new(Form::Toml, vec![(host.to_owned(), port)], Hosts::Listed(vec!["*".to_owned()]))
    }

    pub fn client_id(&self) -> Option<&str> {
        self.client_id.as_deref()
    }

    /// A registry with Confluent's API that has the source's schemas.
    pub fn registry(&self) -> Option<&Endpoint> {
        self.registry.as_ref()
    }

    /// Whether connections are encrypted, and reach only the hosts that they are meant for.
    pub fn is_verified_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(Tls::is_verified)
    }

    pub fn password(&self) -> Option<&Password> {
        let turn = self.refusals.load(Ordering::Relaxed);
        self.passwords.get(turn.checked_rem(self.passwords.len())?)
    }

    /// Whether connections to its brokers have a password, a token or a client certificate.
    pub fn has_login(&self) -> bool {
        let has_certificate = |tls: &Tls| tls.config.client_auth_cert_resolver.has_certs();
        !self.passwords.is_empty()
            || self.oauth.is_some()
            || self.tls.as_ref().is_some_and(has_certificate)
    }

    /// Whether it logs in with something that its file contains.
    pub(crate) fn has_credentials(&self) -> bool {
        let mut endpoints = self.oauth.iter().filter_map(OAuth::endpoint).chain(&self.registry);
        !self.passwords.is_empty() || endpoints.any(|it| it.authorization.is_some())
    }

    /// The source's file, if other users of this machine can read a secret in it now. It blocks.
    pub fn world_readable_secret(&self) -> Option<&Path> {
        // Reading the source again reports a file that is gone.
        self.secret_file.as_deref().filter(|path| is_world_readable(path).unwrap_or(false))
    }

    /// Notes that a login with this password has failed. Returns whether there is another to try.
    pub fn refuse(&self, refused: &Password) -> bool {
        let position = self.passwords.iter().position(|it| it == refused);
        self.refusals.store(position.map_or(0, |at| at + 1), Ordering::Relaxed);
        self.passwords.len() > 1
    }

    /// The settings to check after a failed login.
    pub fn login_keys(&self) -> &'static str {
        match (self.form, &self.oauth) {
            (Form::Properties, _) => "`sasl.mechanism` and the credentials",
            (Form::Toml, None) => "`sasl_mechanism`, `user` and `password`",
            (Form::Toml, Some(_)) => "`sasl_mechanism` and `[oauth]`",
        }
    }

    /// The setting with the bootstrap addresses.
    pub fn bootstrap_key(&self) -> &'static str {
        if self.form == Form::Toml { "`bootstrap`" } else { "`bootstrap.servers`" }
    }

    /// The setting with the patterns of allowed hosts.
    pub fn hosts_key(&self) -> &'static str {
        if self.form == Form::Toml { "`allowed_hosts`" } else { "`tidemark.allowed.hosts`" }
    }

    pub fn allows(&self, host: &str) -> bool {
        self.hosts.allow(&self.bootstrap, host)
    }

    /// Whether an allowed host may have this address. Only one that the file names may be link-local.
    pub fn allows_address(&self, host: &str, address: IpAddr) -> bool {
        matches!(self.hosts, Hosts::Listed(_))
            || self.bootstrap.iter().any(|(known, _)| known.eq_ignore_ascii_case(host))
            || !is_link_local(address)
    }

    /// The weaker settings of the file, and the weaknesses of the certificates seen so far.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.tls.as_ref().map_or_default(Tls::warnings);
        if self.tls.is_none() {
            let exposed = if self.password().is_some_and(|it| it.scram.is_none()) {
                Some("the password (PLAIN) and the records")
            } else if self.oauth.is_some() {
                Some("the token and the records")
            } else {
                self.bootstrap.iter().any(|(host, _)| !is_loopback(host)).then_some("the records")
            };
            warnings.extend(exposed.map(|exposed| {
                format!(
                    "the source is used without TLS, so {exposed} cross the network unencrypted; \
                     use a TLS listener if it has one"
                )
            }));
        }
        warnings.extend(self.ignored_file.iter().map(|path| {
            format!(
                "{} is ignored, because the source has a TOML file too; remove one",
                path.display()
            )
        }));
        let tokens = self.oauth.as_ref().and_then(OAuth::endpoint);
        warnings.extend(tokens.into_iter().chain(&self.registry).flat_map(Endpoint::warnings));
        warnings
    }
}

pub(crate) fn client_id(key: &str, value: Option<&str>) -> Result<Option<String>, String> {
    if value.is_some_and(|it| it.len() > CLIENT_ID_BYTES_MAX) {
        return Err(format!("`{key}` is longer than {CLIENT_ID_BYTES_MAX} bytes; shorten it"));
    }
    Ok(value.map(str::to_owned))
}
