//! What certificates say: the name of a client that has logged in with one, and until when one is valid.

use std::{sync::Arc, time::Duration};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_cert::{Certificate, der::Decode};

/// The whole subject of a certificate that has been verified, as `CN=shop,O=Example` (RFC 4514). So do Kafka's brokers name
/// the client, too. `None`: it has none, or none that can be read.
pub(crate) fn subject(certificate: &CertificateDer<'_>) -> Option<Arc<str>> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let subject = certificate.tbs_certificate().subject().to_string();
    (!subject.is_empty()).then(|| subject.into())
}

/// When the first certificate of a PEM text expires, since the Unix epoch: the one that is shown, before those that vouch for
/// it. `None`: it cannot be read.
pub(super) fn end_of_first(chain: &[u8]) -> Option<Duration> {
    let certificate = CertificateDer::pem_slice_iter(chain).next()?.ok()?;
    let certificate = Certificate::from_der(&certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_unix_duration())
}
