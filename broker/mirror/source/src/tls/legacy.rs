//! Validates the server certificates that Java accepts and `webpki` does not: those of X.509 version 1,
//! those that are marked as a CA, and those that have their host name only in the CN.
//!
//! This refuses what it does not evaluate: name constraints, and unknown critical extensions.

use rustls::{
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{
        CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
    },
};
use tidemark_protocol::wildcard;
use webpki::RawPublicKeyEntity;
use x509_cert::{
    Certificate, TbsCertificate, Version,
    der::{Decode as _, asn1::ObjectIdentifier, oid::AssociatedOid as _},
    ext::pkix::{
        BasicConstraints, CertificatePolicies, ExtendedKeyUsage, KeyUsage, NameConstraints,
        SubjectAltName, name::GeneralName,
    },
};

use super::verifier::Chain;

use crate::asn1::Parts;

const INTERMEDIATES_MAX: u8 = 6;
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const UNDERSTOOD: [ObjectIdentifier; 5] = [
    BasicConstraints::OID,
    CertificatePolicies::OID,
    ExtendedKeyUsage::OID,
    KeyUsage::OID,
    SubjectAltName::OID,
];

fn fields(certificate: &[u8]) -> Option<TbsCertificate> {
    Some(Certificate::from_der(certificate).ok()?.tbs_certificate().clone())
}

pub(super) fn is_version_1(certificate: &[u8]) -> bool {
    fields(certificate).is_some_and(|it| it.version() != Version::V3)
}

pub(super) fn is_current(certificate: &[u8], now: UnixTime) -> bool {
    fields(certificate).is_some_and(|it| {
        let [from, until] = [it.validity().not_before, it.validity().not_after];
        (from.to_unix_duration().as_secs()..=until.to_unix_duration().as_secs())
            .contains(&now.as_secs())
    })
}

/// Whether the certificate is trusted itself, or was issued by one that is.
pub(super) fn has_path(
    Chain { certificate, intermediates }: Chain<'_>,
    trusted: &[CertificateDer<'_>],
    algorithms: &WebPkiSupportedAlgorithms,
    now: UnixTime,
) -> bool {
    if trusted.contains(certificate) {
        return is_current(certificate, now);
    }
    let intermediates = &intermediates[..intermediates.len().min(INTERMEDIATES_MAX.into())];
    let mut last = certificate;
    for below in 0..=INTERMEDIATES_MAX {
        if !is_current(last, now) || is_for_servers(last) != Some(true) {
            return false;
        }
        let has_signed = |issuer: &CertificateDer<'_>| is_issuer(issuer, last, algorithms);
        let is_unconstrained = |it: &CertificateDer<'_>| {
            webpki::anchor_from_trusted_cert(it).is_ok_and(|it| it.name_constraints.is_none())
        };
        if trusted.iter().any(|it| has_signed(it) && is_unconstrained(it)) {
            return true;
        }
        let next =
            intermediates.iter().find(|it| may_issue(it, below) == Some(true) && has_signed(it));
        let Some(next) = next else { return false };
        last = next;
    }
    false
}

fn is_for_servers(certificate: &[u8]) -> Option<bool> {
    let fields = fields(certificate)?;
    let is_understood = fields.extensions().into_iter().flatten().all(|it| {
        UNDERSTOOD.contains(&it.extn_id) || (!it.critical && it.extn_id != NameConstraints::OID)
    });
    let usage = fields.get_extension::<ExtendedKeyUsage>().ok()?;
    Some(is_understood && usage.is_none_or(|(_, usage)| usage.0.contains(&SERVER_AUTH)))
}

/// Whether a certificate is that of a CA which may have this many CAs below it. One of version 1 is not.
fn may_issue(certificate: &[u8], below: u8) -> Option<bool> {
    let fields = fields(certificate)?;
    let (_, limits) = fields.get_extension::<BasicConstraints>().ok()??;
    let usage = fields.get_extension::<KeyUsage>().ok()?;
    Some(
        limits.ca
            && limits.path_len_constraint.is_none_or(|most| below <= most)
            && usage.is_none_or(|(_, usage)| usage.key_cert_sign()),
    )
}

fn is_issuer(issuer: &[u8], certificate: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
    Parts::of(issuer).zip(Parts::of(certificate)).is_some_and(|(issuer, it)| {
        let named =
            algorithms.all.iter().filter(|known| *known.signature_alg_id() == *it.algorithm);
        issuer.subject == it.issuer && has_signed(&issuer, named, it.signed, it.signature)
    })
}

/// Whether the key of a certificate has signed the message with one of the algorithms.
pub(super) fn has_signed<'a>(
    signer: &Parts<'_>,
    mut algorithms: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.key.whole);
    RawPublicKeyEntity::try_from(&key)
        .is_ok_and(|key| algorithms.any(|it| key.verify_signature(*it, message, signature).is_ok()))
}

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
    let (pattern, host) = (pattern.to_ascii_lowercase(), host.to_ascii_lowercase());
    let labels = pattern.split_once('.').zip(host.split_once('.'));
    pattern == host || labels.is_some_and(|(it, of)| it.1 == of.1 && wildcard::matches(it.0, of.0))
}
