//! Verifies the certificates with which clients log in.
//!
//! Beyond what `webpki` accepts, it takes a certificate that is itself listed, and one that only has
//! `anyExtendedKeyUsage` or critical policies. Those of version 1 and those of CAs need [`Strictness::Legacy`].

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, UnixTime},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    ClientAuthority, TrustError,
    asn1::Parts,
    configs::certificates,
    legacy::{self, Chain, Usage},
    provider,
};

/// Whether a CA's signature is enough for a certificate that does not say that it is a client's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    Current,
    /// Also accepts those of X.509 version 1, and those that are marked as a CA.
    Legacy,
}

#[derive(Debug)]
struct Verifier {
    listed: Vec<CertificateDer<'static>>,
    /// The listed certificates that may sign others.
    issuers: Vec<CertificateDer<'static>>,
    /// `None` without issuers.
    webpki: Option<Arc<dyn ClientCertVerifier>>,
    /// Clients choose a certificate by the name of its issuer.
    hints: Vec<DistinguishedName>,
    strictness: Strictness,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientAuthority {
    /// Reads the certificates of CAs and of single clients, in PEM format. Clients without a certificate
    /// are let in all the same.
    pub fn parse(trusted: &[u8], strictness: Strictness) -> Result<Self, TrustError> {
        let unusable = |error: &dyn std::error::Error| TrustError::Unusable(error.to_string());
        let listed = certificates(trusted)?;
        let mut issuers = Vec::new();
        let mut roots = RootCertStore::empty();
        let mut hints = Vec::new();
        for certificate in &listed {
            let parts = Parts::of(certificate)
                .ok_or_else(|| TrustError::Unusable("a certificate is malformed".to_owned()))?;
            // A client whose own certificate is listed must not be able to issue others.
            if legacy::is_marked_as_ca(certificate).unwrap_or(parts.issuer == parts.subject) {
                roots.add(certificate.clone()).map_err(|error| unusable(&error))?;
                issuers.push(certificate.clone());
                hints.push(parts.subject.to_vec().into());
            } else {
                hints.push(parts.issuer.to_vec().into());
            }
        }
        let build =
            || WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        let webpki =
            (!issuers.is_empty()).then(build).transpose().map_err(|error| unusable(&error))?;
        let algorithms = provider().signature_verification_algorithms;
        Ok(Self(Arc::new(Verifier { listed, issuers, webpki, hints, strictness, algorithms })))
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.listed.contains(certificate) {
            let verified = legacy::is_current(certificate, now).then(ClientCertVerified::assertion);
            return verified.ok_or(CertificateError::Expired.into());
        }
        let webpki = self.webpki.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        webpki.verify_client_cert(certificate, intermediates, now).or_else(|error| {
            let is_legacy = legacy::is_version_1(certificate)
                || legacy::is_marked_as_ca(certificate) == Some(true);
            let chain = Chain { certificate, intermediates };
            let is_valid = (!is_legacy || self.strictness == Strictness::Legacy)
                && legacy::has_path(
                    chain,
                    Usage::CLIENT_AUTH,
                    &self.issuers,
                    &self.algorithms,
                    now,
                );
            is_valid.then(ClientCertVerified::assertion).ok_or(error)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        legacy::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        legacy::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
