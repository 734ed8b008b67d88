//! Host names that a server certificate has only in its CN, which Java accepts and `webpki` does not.

use tidemark_protocol::wildcard;
use tidemark_tls::legacy::fields;
use x509_cert::ext::pkix::{SubjectAltName, name::GeneralName};

/// The CN, unless the certificate has DNS names, which then are the only ones that count (RFC 2818).
pub(super) fn common_name(certificate: &[u8]) -> Option<String> {
    let fields = fields(certificate)?;
    let names = fields.get_extension::<SubjectAltName>().ok()?.map(|(_, names)| names.0);
    if names.iter().flatten().any(|name| matches!(name, GeneralName::DnsName(_))) {
        return None;
    }
    Some(fields.subject().common_name().ok()??.into())
}

/// Only the first label of several may have a `*`.
pub(super) fn name_matches(pattern: &str, host: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let host = host.to_ascii_lowercase();
    let labels = pattern.split_once('.').zip(host.split_once('.'));
    pattern == host || labels.is_some_and(|(it, of)| it.1 == of.1 && wildcard::matches(it.0, of.0))
}
