//! Human-readable explanations of TLS handshake failures.

use std::io;

use rustls::{
    AlertDescription, CertificateError, Error, InvalidMessage, OtherError, PeerIncompatible,
};

use crate::KEY_TYPES;

/// Says what ended a handshake, and what to do about it.
pub fn explain(error: &io::Error) -> String {
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                "the peer closed the connection at the start of the TLS handshake; it may not \
                 use TLS"
                    .to_owned()
            }
            _ => error.to_string(),
        };
    };
    match tls {
        Error::InvalidCertificate(problem) => certificate(problem),
        Error::NoCertificatesPresented => {
            "the peer presented no certificate of this cluster".to_owned()
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not use TLS".to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            "the peer does not support the key type of the local certificate".to_owned()
        }
        Error::AlertReceived(alert) => refused(*alert),
        _ => tls.to_string(),
    }
}

/// Whether a handshake ended because one side finds the other's certificate expired or not valid yet.
pub fn is_validity_error(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()),
        Some(
            Error::AlertReceived(AlertDescription::CertificateExpired)
                | Error::InvalidCertificate(
                    CertificateError::Expired
                        | CertificateError::ExpiredContext { .. }
                        | CertificateError::NotValidYet
                        | CertificateError::NotValidYetContext { .. }
                )
        )
    )
}

fn certificate(problem: &CertificateError) -> String {
    match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the peer's certificate was issued by an untrusted CA; use the same `cluster.pem`, \
             or the certificate in it, on both sides, or list a client's CA in `client-ca.crt`"
                .to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the peer's certificate has expired; renew it, or check the clocks of both machines"
                .to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the peer's certificate is not valid yet; check the clocks of both machines".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the peer's certificate is not valid for {}, only for {}; connect using one of its \
             names",
            expected.to_str(),
            presented.join(", ")
        ),
        CertificateError::NotValidForName => {
            "the peer's certificate is for another host name; connect using one of its names"
                .to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "the peer's certificate or its CA uses an unsupported algorithm; supported key \
             types: {KEY_TYPES}; signatures need SHA-256 or SHA-384, or SHA-512 with RSA"
        ),
        CertificateError::Other(OtherError(source)) => match source.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                "the peer's certificate is X.509 version 1; reissue it with an extension, for \
                 example with `openssl x509 -extfile`, or for a client set `legacy_client_certificates`"
                    .to_owned()
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "the peer presented a CA certificate; use the CA to issue one with \
                 `basicConstraints = CA:FALSE`, or for a client set `legacy_client_certificates`"
                    .to_owned()
            }
            _ => format!("the peer's certificate was rejected: {source}"),
        },
        _ => format!("the peer's certificate was rejected: {problem:?}"),
    }
}

fn refused(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA
        | AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown => {
            "the peer does not trust the local certificate; it must use the certificate in \
             `cluster.pem` as its CA, and connect using a name in the certificate"
                .to_owned()
        }
        AlertDescription::CertificateExpired => {
            "the peer considers the local certificate expired; renew it, or check the clocks of \
             both machines"
                .to_owned()
        }
        AlertDescription::CertificateRequired => {
            "the peer requires a client certificate of its cluster (mTLS); use its `cluster.pem`"
                .to_owned()
        }
        _ => format!("the peer aborted the handshake: {alert:?}"),
    }
}
