//! The TLS settings for a source's brokers, or for one of its HTTP services.

mod common_name;
mod identity;
mod verifier;

use std::sync::Arc;

use rustls::{
    ClientConfig, SupportedProtocolVersion,
    client::Resumption,
    version::{TLS12, TLS13},
};

use self::verifier::Verifier;
use crate::{
    files::Files,
    store::{Budget, Store, StoreError, from_hex},
};

#[derive(Clone, Debug)]
pub struct Tls {
    pub config: Arc<ClientConfig>,
    verifier: Arc<Verifier>,
    has_old_certificate: bool,
}

/// A store, and the setting that gave it.
pub(crate) struct Material {
    pub(crate) key: String,
    pub(crate) bytes: Vec<u8>,
}

/// What messages call the peer and the settings, in the form that the file has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    pub(crate) peer: &'static str,
    pub(crate) trusted: String,
    pub(crate) trusted_password: String,
    pub(crate) store_password: String,
    pub(crate) key_password: String,
    pub(crate) pins: String,
    /// The whole line that turns the check of host names off.
    pub(crate) any_host: String,
    /// The whole line that accepts legacy certificates.
    pub(crate) legacy: String,
}

#[derive(Default)]
pub(crate) struct Settings<'a> {
    pub(crate) names: Names,
    /// `None`: the system's CAs, or none if certificates are pinned.
    pub(crate) trusted: Option<Material>,
    pub(crate) trusted_password: Option<&'a str>,
    /// Has the client's private key.
    pub(crate) keys: Option<Material>,
    /// Has its certificates, unless `keys` does.
    pub(crate) chain: Option<Material>,
    pub(crate) store_password: Option<&'a str>,
    pub(crate) key_password: Option<&'a str>,
    pub(crate) accepts_any_host: bool,
    pub(crate) accepts_legacy: bool,
    /// SHA-256 fingerprints.
    pub(crate) pins: Vec<&'a str>,
    /// Such as `TLSv1.2`. Empty: all.
    pub(crate) versions: Vec<&'a str>,
    /// IANA's names. Empty: all.
    pub(crate) cipher_suites: Vec<&'a str>,
}

impl Tls {
    pub(crate) fn new(settings: &Settings<'_>, files: &mut Files<'_>) -> Result<Self, String> {
        files.has_key_secret |= settings.store_password.or(settings.key_password).is_some();
        let mut provider = Arc::unwrap_or_clone(tidemark_tls::provider());
        let is_listed = |all: &[&str], name: &str| all.is_empty() || all.contains(&name);
        provider.cipher_suites.retain(|suite| {
            let name = suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
            is_listed(&settings.cipher_suites, &name)
        });
        let has_suite = |version: &SupportedProtocolVersion| {
            provider.cipher_suites.iter().any(|suite| suite.version() == version)
        };
        let versions = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter();
        let versions =
            versions.filter(|(name, it)| is_listed(&settings.versions, name) && has_suite(it));
        let versions: Vec<_> = versions.map(|(_, version)| version).collect();
        let provider = Arc::new(provider);
        let verifier = Arc::new(verifier(settings, files)?);
        let builder =
            ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions);
        let builder = builder.map_err(|_| {
            "the TLS versions and cipher suites that it allows are not supported; allow TLSv1.3, or \
             TLSv1.2 with ECDHE and AES-GCM"
        })?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier.clone());
        let identities = identity::read(settings)?;
        let has_old_certificate =
            identities.as_ref().is_some_and(identity::Identities::has_version_1);
        let mut config = match identities {
            Some(identities) => builder.with_client_cert_resolver(Arc::new(identities)),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), verifier, has_old_certificate })
    }

    /// Whether a peer proves that it is the host that was dialled, or has a pinned certificate.
    pub(crate) fn is_verified(&self) -> bool {
        !self.verifier.accepts_any_host || self.verifier.trusted.is_empty()
    }

    /// Whether TLS authenticates the peer. It does not with the system's CAs and any host name.
    pub(crate) fn authenticates_peer(&self) -> bool {
        self.is_verified() || !self.verifier.trusts_system
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let Names { peer, any_host, .. } = &self.verifier.names;
        let mut warnings = self.verifier.warnings();
        if !self.is_verified() {
            let issuer = if self.verifier.trusts_system { "any public CA" } else { "a trusted CA" };
            warnings.push(format!(
                "the host name of {peer} is not checked (`{any_host}`), so anyone with a \
                 certificate from {issuer} can pose as it"
            ));
        }
        if self.has_old_certificate {
            warnings.push(format!(
                "the client certificate for {peer} is X.509 version 1, which does not limit its \
                 use, and which Tidemark's own listeners refuse; reissue it with an extension"
            ));
        }
        warnings
    }

    /// Says what ended a handshake, and what to do about it.
    pub fn explain(error: &std::io::Error) -> String {
        verifier::refusal(error).unwrap_or_else(|| tidemark_tls::explain(error))
    }
}

fn verifier(settings: &Settings<'_>, files: &mut Files<'_>) -> Result<Verifier, String> {
    let names = &settings.names;
    let pin = |text: &&str| from_hex(&text.replace(':', "")).filter(|it| it.len() == 32);
    let pins = settings.pins.iter().map(pin).collect::<Option<Vec<_>>>().ok_or_else(|| {
        format!(
            "`{}` must list SHA-256 fingerprints, as `openssl x509 -fingerprint -sha256` prints them",
            names.pins
        )
    })?;
    let trusts_system = settings.trusted.is_none() && pins.is_empty();
    let system = trusts_system.then(|| files.system_certificates()).transpose()?;
    let system = system.map(|bytes| Material { key: names.trusted.clone(), bytes });
    let mut trusted = Vec::new();
    if let Some(material) = settings.trusted.as_ref().or(system.as_ref()) {
        let (setting, password) = (&*names.trusted_password, settings.trusted_password);
        trusted = material.open(setting, password, &mut Budget::default())?.trusted;
        trusted.retain(|it| webpki::anchor_from_trusted_cert(it).is_ok());
        if trusted.is_empty() {
            let key = &material.key;
            return Err(if trusts_system {
                format!("this machine has no CA certificates; install them, or set `{key}`")
            } else {
                format!("`{key}` contains no certificate; it must be a JKS, PKCS12 or PEM file")
            });
        }
    }
    Ok(Verifier::new(settings, trusted, trusts_system, pins))
}

impl Material {
    /// `setting` is the name of the setting that has the password.
    fn open(
        &self,
        setting: &str,
        password: Option<&str>,
        budget: &mut Budget,
    ) -> Result<Store, String> {
        Store::read(&self.bytes, password, budget)
            .map_err(|error| self.explain(error, setting, password))
    }

    fn explain(&self, error: StoreError, setting: &str, password: Option<&str>) -> String {
        let key = &self.key;
        match error {
            StoreError::Password if password.is_none() => {
                format!("`{key}` is encrypted; set `{setting}`")
            }
            StoreError::Password => {
                format!("`{setting}` is not the password of `{key}`, or that is corrupt")
            }
            StoreError::Corrupt => {
                format!("`{key}` is corrupt, or no JKS, PKCS12 or PEM file; copy it again")
            }
            StoreError::Unsupported(what) => format!(
                "`{key}` has {what}, which is not supported; convert it with `keytool \
                 -importkeystore -deststoretype PKCS12`, or a PEM key with `openssl pkcs8 -topk8`"
            ),
        }
    }
}
