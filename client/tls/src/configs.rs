//! Client and server TLS configurations.

use std::{sync::Arc, time::Duration};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
    version::TLS13,
};

use crate::{
    Authority, AuthorityError, KEY_TYPES, MEMBER_PROTOCOL, Member, pem_text, provider,
    trust::Verifier,
};

/// Certificates in a text that a program gives as trusted.
const TRUSTED_MAX: usize = 1024;

/// Why a text names no certificates to trust, or no certificate to show.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("it contains no certificate in PEM format")]
    NoCertificate,
    #[error("it contains no private key in PEM format")]
    NoKey,
    #[error("it cannot be used: {0}")]
    Unusable(String),
}

/// Whose certificates clients may log in with, which are no members.
#[derive(Clone, Debug)]
pub struct ClientAuthority(pub(crate) Arc<dyn ClientCertVerifier>);

impl Default for ClientAuthority {
    /// No client is asked for a certificate.
    fn default() -> Self {
        Self(WebPkiClientVerifier::no_client_auth())
    }
}

impl Authority {
    /// For a member that connects to a node. It trusts certificates of this authority only.
    pub fn member_client(
        &self,
        member: Member,
        now: Duration,
    ) -> Result<ClientConfig, AuthorityError> {
        let shown = Arc::new(SingleCertAndKey::from(self.certify_member(member, now)?));
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| AuthorityError::Unusable(error.to_string()))?;
        let config = config.with_root_certificates(self.roots());
        let mut config = config.with_client_cert_resolver(shown);
        config.alpn_protocols = vec![MEMBER_PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// For a node to which members connect. Who has no certificate of this authority is refused.
    pub fn member_server(&self, node: u32, now: Duration) -> Result<ServerConfig, AuthorityError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots(), provider());
        let verifier = verifier.build();
        let verifier = verifier.map_err(|error| AuthorityError::Unusable(error.to_string()))?;
        let shown = self.certify_member(Member::Node(node), now)?;
        let mut config = server(shown, verifier).map_err(AuthorityError::Unusable)?;
        config.alpn_protocols = vec![MEMBER_PROTOCOL.to_vec()];
        Ok(config)
    }

    /// For a node to which clients connect by one of these host names or addresses.
    pub fn host_server(
        &self,
        hosts: &[String],
        clients: &ClientAuthority,
        now: Duration,
    ) -> Result<ServerConfig, AuthorityError> {
        let shown = self.certify_hosts(hosts, now)?;
        server(shown, Arc::clone(&clients.0)).map_err(AuthorityError::Unusable)
    }
}

/// For a node that shows clients a certificate of another authority. Both texts are in PEM format.
pub fn own_server(
    chain: &[u8],
    key: &[u8],
    clients: &ClientAuthority,
) -> Result<ServerConfig, TrustError> {
    let chain = certificates(chain)?;
    let shown = CertifiedKey::new(chain, signing_key(key)?);
    shown.keys_match().map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            TrustError::Unusable("its first certificate does not match this private key".to_owned())
        }
        error => TrustError::Unusable(error.to_string()),
    })?;
    server(shown, Arc::clone(&clients.0)).map_err(TrustError::Unusable)
}

/// Loads the first private key of a PEM text.
pub(crate) fn signing_key(text: &[u8]) -> Result<Arc<dyn SigningKey>, TrustError> {
    let key = PrivateKeyDer::pem_slice_iter(&pem_text(text)).next().ok_or(TrustError::NoKey)?;
    let key = key.map_err(|error| TrustError::Unusable(error.to_string()))?;
    provider().key_provider.load_private_key(key).map_err(|_| {
        TrustError::Unusable(format!(
            "the private key is corrupt or of an unsupported type; supported types: {KEY_TYPES} \
             (RSA up to 4096 bits)"
        ))
    })
}

/// For a client without a certificate that trusts those in `trusted`, in PEM format.
pub fn client_config(trusted: &[u8]) -> Result<ClientConfig, TrustError> {
    let verifier = Arc::new(Verifier::new(trusted)?);
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TrustError::Unusable(error.to_string()))?;
    let mut config =
        config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Has a client present a certificate. Both texts are in PEM format.
pub fn with_certificate(
    mut config: ClientConfig,
    chain: &[u8],
    key: &[u8],
) -> Result<ClientConfig, TrustError> {
    let shown = CertifiedKey::new(certificates(chain)?, signing_key(key)?);
    shown.keys_match().map_err(|error| TrustError::Unusable(error.to_string()))?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(shown));
    Ok(config)
}

pub(crate) fn roots(text: &[u8]) -> Result<RootCertStore, TrustError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(text)? {
        roots.add(certificate).map_err(|error| TrustError::Unusable(error.to_string()))?;
    }
    Ok(roots)
}

/// For a client without a certificate that trusts the system's CAs, of which there may be none.
#[cfg(feature = "system-roots")]
pub fn system_client_config() -> Result<ClientConfig, TrustError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let config =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = config.map_err(|error| TrustError::Unusable(error.to_string()))?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// Returns at least one.
pub(crate) fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(&pem_text(text)).take(TRUSTED_MAX).collect();
    let found = found.map_err(|error| TrustError::Unusable(error.to_string()))?;
    if found.is_empty() { Err(TrustError::NoCertificate) } else { Ok(found) }
}

fn server(
    shown: CertifiedKey,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, String> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let config = config.with_client_cert_verifier(verifier);
    let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
    // Most clients name the longest key first.
    config.ignore_client_order = true;
    // A session that is resumed would not be checked against the authority of today.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
