//! Reads the subject name and key type of a certificate issued by an external CA.

use rustls::pki_types::{CertificateDer, alg_id};
use webpki::EndEntityCert;
use x509_cert::{
    Certificate,
    der::{
        self, Decode, Encode,
        asn1::{AnyRef, UintRef},
    },
    name::Name,
    spki::SubjectPublicKeyInfoOwned,
};

use crate::{TrustError, asn1::Parts, configs::certificates, provider};

/// Sizes of the RSA moduli with which signatures can be verified.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 2048 / 8..=8192 / 8;

/// The principal of a client that authenticates with this certificate: its subject, as in `CN=shop,O=Example` (RFC 4514).
///
/// If the subject is empty, as SPIFFE allows, it is the first URI among the alternative names, or else the first DNS name
/// after `DNS:`. Each of these forms has a `=` or a `:`, so none is the name of a user with a password.
pub fn principal(certificate: &CertificateDer<'_>) -> Result<String, TrustError> {
    let parts = Parts::of(certificate).ok_or_else(|| unusable("it is malformed"))?;
    let subject = Name::from_der(parts.subject)
        .map_err(|error| unusable(format!("invalid subject: {error}")))?;
    if subject.iter().next().is_some() {
        return Ok(subject.to_string());
    }
    let certificate = EndEntityCert::try_from(certificate).map_err(unusable)?;
    let uri = certificate.valid_uri_names().find(|uri| is_uri(uri)).map(str::to_owned);
    let dns = || Some(format!("DNS:{}", certificate.valid_dns_names().next()?.to_lowercase()));
    uri.or_else(dns).ok_or_else(|| unusable("it has no subject, and no URI or DNS name"))
}

/// The [`principal`] of the first certificate in a PEM text.
pub fn principal_in_pem(text: &[u8]) -> Result<String, TrustError> {
    principal(&certificates(text)?[0])
}

/// A SAN of the type URI may hold any text, including the name of another principal.
fn is_uri(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    !["", "DNS", "URI"].contains(&scheme)
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        && rest.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The subjects of the certificates in a PEM text whose key is not one of [`KEY_TYPES`](crate::KEY_TYPES).
pub fn unsupported_keys(text: &[u8]) -> Vec<String> {
    let certificates = certificates(text).unwrap_or_default();
    let parsed = certificates.iter().filter_map(|der| Certificate::from_der(der).ok());
    let unsupported = parsed.filter(|parsed| {
        is_supported(parsed.tbs_certificate().subject_public_key_info()) != Ok(true)
    });
    unsupported.map(|parsed| parsed.tbs_certificate().subject().to_string()).collect()
}

fn is_supported(key: &SubjectPublicKeyInfoOwned) -> der::Result<bool> {
    let algorithm = key.algorithm.to_der()?;
    let algorithm = AnyRef::from_der(&algorithm)?.value();
    if algorithm == &*alg_id::RSA_ENCRYPTION {
        let numbers = Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes())?;
        return Ok(numbers.first().is_some_and(|n| RSA_BYTES.contains(&n.as_bytes().len())));
    }
    let known = provider().signature_verification_algorithms.all;
    Ok(known.iter().any(|known| *known.public_key_alg_id() == *algorithm))
}

#[expect(clippy::needless_pass_by_value, reason = "callers have errors and literals")]
fn unusable(reason: impl ToString) -> TrustError {
    TrustError::Unusable(reason.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;

    fn principal_of(common_name: Option<&str>, uris: &[&str], hosts: &[&str]) -> Option<String> {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name = DistinguishedName::new();
        if let Some(name) = common_name {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        let uris = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap()));
        params.subject_alt_names.extend(uris);
        principal(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der()).ok()
    }

    #[test]
    fn the_subject_comes_first_then_a_uri_then_a_dns_name() {
        let uri = "spiffe://example.org/shop";
        assert_eq!(principal_of(Some("shop"), &[uri], &["shop"]).unwrap(), "CN=shop");
        assert_eq!(principal_of(None, &[uri], &["shop"]).unwrap(), uri);
        assert_eq!(principal_of(None, &[], &["Shop"]).unwrap(), "DNS:shop");
        assert_eq!(principal_of(None, &[], &["10.0.0.1"]), None);
    }

    #[test]
    fn a_uri_cannot_pose_as_another_kind_of_name() {
        for uri in ["shop", "ANONYMOUS", "*", "", "CN=a:b", "DNS:shop", "URI:a:b", "a:b\nc"] {
            assert_eq!(principal_of(None, &[uri], &[]), None, "{uri}");
        }
    }
}
