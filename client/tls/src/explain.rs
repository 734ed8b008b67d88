//! Words for the mistakes that end a handshake.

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
                "the other side ended the connection at the first message of TLS; it may not speak TLS".to_owned()
            }
            _ => error.to_string(),
        };
    };
    match tls {
        Error::InvalidCertificate(problem) => certificate(problem),
        Error::NoCertificatesPresented => {
            "the other side has shown no certificate of this cluster".to_owned()
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not speak TLS".to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            "the other side does not support the type of the key in the certificate shown here"
                .to_owned()
        }
        Error::AlertReceived(alert) => refused(*alert),
        _ => tls.to_string(),
    }
}

fn certificate(problem: &CertificateError) -> String {
    match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the other side's certificate is of another authority than the one that is trusted here; use the same \
             `cluster.pem`, or the certificate in it, on both sides"
                .to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the other side's certificate has expired; renew it, or set the clocks of both machines".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the other side's certificate is not valid yet; set the clocks of both machines".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the other side's certificate is not for {}, but for {}; connect by a name that it has",
            expected.to_str(),
            presented.join(", ")
        ),
        CertificateError::NotValidForName => {
            "the other side's certificate is for another name; connect by a name that it has".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "the other side's certificate or its CA uses an unsupported algorithm; supported are {KEY_TYPES}; \
             signatures need SHA-256 or SHA-384, or SHA-512 with RSA"
        ),
        CertificateError::Other(OtherError(source)) => match source.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                "the other side's certificate is of X.509 version 1; sign it anew with an extension, as `openssl x509 \
                 -extfile` does"
                    .to_owned()
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "the other side's certificate is that of an authority; let it sign one with `basicConstraints = CA:FALSE`"
                    .to_owned()
            }
            _ => format!("the other side's certificate is refused: {source}"),
        },
        _ => format!("the other side's certificate is refused: {problem:?}"),
    }
}

fn refused(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA
        | AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown => {
            "the other side does not trust the certificate shown here; it needs the certificate in `cluster.pem` as its \
             CA, and a name that the certificate has"
                .to_owned()
        }
        AlertDescription::CertificateExpired => {
            "the other side takes the certificate shown here for expired; renew it, or set the clocks of both machines"
                .to_owned()
        }
        AlertDescription::CertificateRequired => {
            "the other side asks for a certificate of its cluster; use its `cluster.pem`".to_owned()
        }
        _ => format!("the other side ended the handshake: {alert:?}"),
    }
}
