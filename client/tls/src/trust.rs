//! Trust stores: the CA certificates that a client trusts, and server verification against them.

use std::sync::Arc;

use pem::{EncodeConfig, LineEnding, Pem};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use webpki::EndEntityCert;

use crate::{
    TrustError,
    configs::{certificates, roots},
    provider,
};

/// The certificates in a PEM text, each in PEM format, without any private key that the text contains.
pub fn pem_certificates(text: &[u8]) -> Result<Vec<String>, TrustError> {
    Ok(certificates(text)?.iter().map(to_pem).collect())
}

/// Like [`pem_certificates`], but only the self-issued ones. OpenSSL accepts no other certificate as a trust anchor.
pub fn root_certificates(text: &[u8]) -> Result<Vec<String>, TrustError> {
    let is_root = |der: &&CertificateDer<'_>| {
        EndEntityCert::try_from(*der).is_ok_and(|parsed| parsed.issuer() == parsed.subject())
    };
    Ok(certificates(text)?.iter().filter(is_root).map(to_pem).collect())
}

/// The usable CA certificates of the operating system, or of `SSL_CERT_FILE` and `SSL_CERT_DIR`, each in PEM format.
#[cfg(feature = "system-roots")]
pub fn system_certificates() -> Vec<String> {
    let found = rustls_native_certs::load_native_certs().certs;
    found.iter().filter(|der| webpki::anchor_from_trusted_cert(der).is_ok()).map(to_pem).collect()
}

/// Whether a client that trusts the PEM text `trusted` accepts this certificate chain from the server `name`.
pub fn trusts(trusted: &[u8], chain: &[CertificateDer<'_>], name: &ServerName<'_>) -> bool {
    let (Ok(verifier), Some((first, rest))) = (Verifier::new(trusted), chain.split_first()) else {
        return false;
    };
    verifier.verify_server_cert(first, rest, name, &[], UnixTime::now()).is_ok()
}

pub(crate) fn to_pem(der: &CertificateDer<'_>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new("CERTIFICATE", der.to_vec()), config)
}

/// Verifies as `webpki` does, and also accepts a server that presents one of the trusted CA certificates itself, as
/// OpenSSL and Java do. `openssl req -x509` marks a self-signed server certificate as a CA. This trusts no further key:
/// the holder of a trusted CA's key can issue any certificate.
#[derive(Debug)]
pub(crate) struct Verifier {
    webpki: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Verifier {
    pub(crate) fn new(trusted: &[u8]) -> Result<Self, TrustError> {
        let webpki =
            WebPkiServerVerifier::builder_with_provider(roots(trusted)?.into(), provider());
        let webpki = webpki.build().map_err(|error| TrustError::Unusable(error.to_string()))?;
        Ok(Self { webpki, trusted: certificates(trusted)? })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.webpki.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            // `webpki` checks the validity period before it reports this. A test holds it to that order.
            Err(Error::InvalidCertificate(CertificateError::Other(OtherError(cause))))
                if matches!(cause.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
                    && self.trusted.iter().any(|trusted| **trusted == **certificate) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn self_signed_ca(last_year: i32) -> Certificate {
        let mut params = CertificateParams::new(["broker".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(last_year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap()
    }

    #[test]
    fn a_server_may_present_the_trusted_certificate_itself() {
        let accepts = |trusted: &Certificate, shown: &Certificate, name: &'static str| {
            trusts(trusted.pem().as_bytes(), &[shown.der().clone()], &name.try_into().unwrap())
        };
        let (valid, expired) = (self_signed_ca(3000), self_signed_ca(2000));
        assert!(accepts(&valid, &valid, "broker"));
        assert!(!accepts(&valid, &valid, "other"));
        assert!(!accepts(&valid, &self_signed_ca(3000), "broker"));
        assert!(!accepts(&expired, &expired, "broker"));
    }
}
