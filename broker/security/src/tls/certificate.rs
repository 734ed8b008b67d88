//! Extracts the client's name and the expiry time from a certificate.

use std::{sync::Arc, time::Duration};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use tidemark_controller::access::canonical_principal;
use tidemark_tls::{TrustError, pem_text, x509};
use x509_cert::{Certificate, der::Decode};

/// The canonical name of a client whose certificate has been verified.
pub(crate) fn principal(certificate: &CertificateDer<'_>) -> Result<Arc<str>, TrustError> {
    Ok(canonical_principal(&x509::principal(certificate)?).into())
}

/// When the first certificate of a PEM text expires, since the Unix epoch: the one that is shown, before those that vouch for
/// it. `None`: it cannot be read.
pub(super) fn end_of_first(chain: &[u8]) -> Option<Duration> {
    let certificate = CertificateDer::pem_slice_iter(&pem_text(chain)).next()?.ok()?;
    let certificate = Certificate::from_der(&certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_unix_duration())
}
