//! Validates certificates that Java accepts and `webpki` does not, such as those of X.509 version 1 and
//! those that are marked as a CA. It serves the clients of a broker and the sources of mirrors.
//!
//! This refuses what it does not evaluate: name constraints, and unknown critical extensions.

use rustls::{
    CertificateError, DigitallySignedStruct, Error,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{
        CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
    },
};
use webpki::RawPublicKeyEntity;
use x509_cert::{
    Certificate, TbsCertificate, Version,
    der::{Decode as _, asn1::ObjectIdentifier, oid::AssociatedOid as _},
    ext::pkix::{
        BasicConstraints, CertificatePolicies, ExtendedKeyUsage, KeyUsage, NameConstraints,
        SubjectAltName,
    },
};

use crate::asn1::Parts;

const INTERMEDIATES_MAX: u8 = 6;
const ANY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
const UNDERSTOOD: [ObjectIdentifier; 5] = [
    BasicConstraints::OID,
    CertificatePolicies::OID,
    ExtendedKeyUsage::OID,
    KeyUsage::OID,
    SubjectAltName::OID,
];

/// An extended key usage.
#[derive(Clone, Copy, Debug)]
pub struct Usage(ObjectIdentifier);

impl Usage {
    pub const SERVER_AUTH: Self = Self(ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1"));
    pub const CLIENT_AUTH: Self = Self(ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2"));
}

/// The certificates that a peer presents.
#[derive(Clone, Copy, Debug)]
pub struct Chain<'a> {
    pub certificate: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
}

pub fn fields(certificate: &[u8]) -> Option<TbsCertificate> {
    Some(Certificate::from_der(certificate).ok()?.tbs_certificate().clone())
}

pub fn is_version_1(certificate: &[u8]) -> bool {
    fields(certificate).is_some_and(|it| it.version() != Version::V3)
}

/// What its basic constraints say, if it has any.
pub fn is_marked_as_ca(certificate: &[u8]) -> Option<bool> {
    Some(fields(certificate)?.get_extension::<BasicConstraints>().ok()??.1.ca)
}

pub fn is_current(certificate: &[u8], now: UnixTime) -> bool {
    fields(certificate).is_some_and(|fields| {
        let [from, until] = [fields.validity().not_before, fields.validity().not_after];
        (from.to_unix_duration().as_secs()..=until.to_unix_duration().as_secs())
            .contains(&now.as_secs())
    })
}

/// Whether the certificate is trusted itself, or was issued by one that is.
pub fn has_path(
    Chain { certificate, intermediates }: Chain<'_>,
    usage: Usage,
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
        if !is_current(last, now) || allows(last, usage) != Some(true) {
            return false;
        }
        let has_signed = |issuer: &CertificateDer<'_>| is_issuer(issuer, last, algorithms);
        let is_unconstrained = |issuer: &CertificateDer<'_>| {
            webpki::anchor_from_trusted_cert(issuer)
                .is_ok_and(|anchor| anchor.name_constraints.is_none())
        };
        if trusted.iter().any(|it| has_signed(it) && is_unconstrained(it)) {
            return true;
        }
        let next = intermediates
            .iter()
            .find(|issuer| may_issue(issuer, below) == Some(true) && has_signed(issuer));
        let Some(next) = next else { return false };
        last = next;
    }
    false
}

fn allows(certificate: &[u8], Usage(wanted): Usage) -> Option<bool> {
    let fields = fields(certificate)?;
    let is_understood = fields.extensions().into_iter().flatten().all(|extension| {
        UNDERSTOOD.contains(&extension.extn_id)
            || (!extension.critical && extension.extn_id != NameConstraints::OID)
    });
    let usage = fields.get_extension::<ExtendedKeyUsage>().ok()?;
    Some(
        is_understood
            && usage
                .is_none_or(|(_, usage)| usage.0.contains(&wanted) || usage.0.contains(&ANY_USAGE)),
    )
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
    Parts::of(issuer).zip(Parts::of(certificate)).is_some_and(|(issuer, issued)| {
        let named =
            algorithms.all.iter().filter(|known| *known.signature_alg_id() == *issued.algorithm);
        issuer.subject == issued.issuer
            && has_signed(&issuer, named, issued.signed, issued.signature)
    })
}

/// Whether the key of a certificate has signed the message with one of the algorithms.
fn has_signed<'a>(
    signer: &Parts<'_>,
    mut algorithms: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.key.whole);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

/// Verifies a handshake of TLS 1.2 with the key of a certificate of any version.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let signer = Parts::of(certificate).ok_or(CertificateError::BadEncoding)?;
    let named = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let is_valid = has_signed(&signer, named.flat_map(|(_, it)| *it), message, signed.signature());
    is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
}

/// Like [`verify_tls12_signature`], for TLS 1.3.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = Parts::of(certificate).ok_or(CertificateError::BadEncoding)?.key.whole;
    verify_tls13_signature_with_raw_key(message, &key.into(), signed, algorithms)
}
