//! The TLS configurations of clients, and the reading of certificates and keys.

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};

use crate::{KEY_TYPES, pem_text, provider, trust::Verifier};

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
