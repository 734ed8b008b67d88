//! Decides whether to trust a server's certificate, and notes the weaknesses that it tolerates.

use std::{
    collections::{BTreeMap, BTreeSet},
    error, fmt, io,
    sync::{Arc, Mutex},
};

use ring::digest::{SHA256, digest};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use tidemark_tls::legacy::{self, Chain, Usage};

use super::{Names, Settings, common_name};
use crate::files::lock;

/// Hosts whose weaknesses are remembered.
const HOSTS_MAX: usize = 1024;
const SHOWN_CHARS_MAX: usize = 300;

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) names: Names,
    pub(super) trusted: Vec<CertificateDer<'static>>,
    pub(super) trusts_system: bool,
    pub(super) accepts_any_host: bool,
    accepts_legacy: bool,
    roots: RootCertStore,
    pins: Vec<Vec<u8>>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Of the last certificate of each host.
    weaknesses: Mutex<BTreeMap<String, Vec<Weakness>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Weakness {
    Version1,
    MarkedAsCa,
    NameInCn,
}

impl fmt::Display for Weakness {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Version1 => "is X.509 version 1",
            Self::MarkedAsCa => "is marked as a CA",
            Self::NameInCn => "has its host name only in the CN",
        })
    }
}

/// Why a certificate is not trusted, and what to do about it.
struct Refusal(String);

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

// `rustls` shows the cause of its errors with `Debug`.
impl fmt::Debug for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl error::Error for Refusal {}

pub(super) fn refusal(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref()? {
        Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) => {
            cause.downcast_ref::<Refusal>().map(Refusal::to_string)
        }
        _ => None,
    }
}

impl Verifier {
    pub(super) fn new(
        settings: &Settings<'_>,
        trusted: Vec<CertificateDer<'static>>,
        trusts_system: bool,
        pins: Vec<Vec<u8>>,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self {
            names: settings.names.clone(),
            trusted,
            trusts_system,
            accepts_any_host: settings.accepts_any_host,
            accepts_legacy: settings.accepts_legacy,
            roots,
            pins,
            algorithms: tidemark_tls::provider().signature_verification_algorithms,
            weaknesses: Mutex::default(),
        }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let (Names { peer, pins, .. }, seen) = (&self.names, lock(&self.weaknesses));
        let kinds: BTreeSet<_> = seen.values().flatten().collect();
        let warning = |kind: &Weakness| {
            let host = seen.iter().find(|(_, all)| all.contains(kind))?.0;
            Some(format!(
                "the certificate of {peer} at {host} {kind}; it is accepted, as by Java's \
                 clients, but current standards ask for a new one"
            ))
        };
        let mut warnings: Vec<_> = kinds.into_iter().filter_map(warning).collect();
        if !self.pins.is_empty() {
            warnings.push(format!(
                "the pinned certificates of {peer} (`{pins}`) are accepted whatever their issuer, \
                 name and expiry; update the list when they are replaced"
            ));
        }
        warnings
    }

    fn judge(
        &self,
        chain: Chain<'_>,
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<Vec<Weakness>, String> {
        let mut weaknesses = Vec::from_iter(self.check_issuer(chain, now)?);
        if !self.accepts_any_host {
            weaknesses.extend(self.check_name(chain, host, now)?);
        }
        match weaknesses.first() {
            Some(weakness) if !self.accepts_legacy => Err(format!(
                "its certificate {weakness}; reissue it, or set `{}`",
                self.names.legacy
            )),
            _ => Ok(weaknesses),
        }
    }

    fn check_issuer(&self, chain: Chain<'_>, now: UnixTime) -> Result<Option<Weakness>, String> {
        let Chain { certificate, intermediates } = chain;
        let strict = ParsedCertificate::try_from(certificate).and_then(|parsed| {
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                algorithms,
            )
        });
        let Err(error) = strict else { return Ok(None) };
        let cause = match &error {
            Error::InvalidCertificate(CertificateError::Other(cause)) => cause.0.downcast_ref(),
            _ => None,
        };
        let is_trusted = self.trusted.contains(certificate);
        let weakness = match cause {
            Some(webpki::Error::UnsupportedCertVersion) => Some(Weakness::Version1),
            Some(webpki::Error::CaUsedAsEndEntity) if !is_trusted => Some(Weakness::MarkedAsCa),
            _ => None,
        };
        if (is_trusted || weakness.is_some()) && self.has_legacy_path(chain, now) {
            return Ok(weakness);
        }
        let is_unknown = matches!(
            error,
            Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature
            )
        );
        Err(if (is_trusted || weakness.is_some()) && !legacy::is_current(certificate, now) {
            "its certificate has expired or is not valid yet; renew it".to_owned()
        } else if is_unknown || weakness.is_some() {
            let key = &self.names.trusted;
            format!("its certificate's CA is not trusted; name that CA's certificate in `{key}`")
        } else {
            tidemark_tls::explain(&io::Error::other(error))
        })
    }

    fn has_legacy_path(&self, chain: Chain<'_>, now: UnixTime) -> bool {
        legacy::has_path(chain, Usage::SERVER_AUTH, &self.trusted, &self.algorithms, now)
    }

    fn check_name(
        &self,
        chain: Chain<'_>,
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<Option<Weakness>, String> {
        let parsed = ParsedCertificate::try_from(chain.certificate);
        let Err(error) = parsed.and_then(|it| verify_server_name(&it, host)) else {
            return Ok(None);
        };
        let (common_name, text) = (common_name::common_name(chain.certificate), host.to_str());
        // `webpki` does not apply a CA's name constraints to the CN. The legacy path has none.
        if matches!(host, ServerName::DnsName(_))
            && common_name.as_ref().is_some_and(|name| common_name::name_matches(name, &text))
            && self.has_legacy_path(chain, now)
        {
            return Ok(Some(Weakness::NameInCn));
        }
        let mut names = match error {
            Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented,
                ..
            }) => presented,
            _ => Vec::new(),
        };
        names.extend(common_name.map(|name| format!("CN={name}")));
        let names = names.join(", ").replace("DnsName(\"", "").replace("\")", "");
        let names: String =
            names.chars().filter(|it| !it.is_control()).take(SHOWN_CHARS_MAX).collect();
        Err(format!(
            "its certificate is not valid for {text}, only for [{names}]; use one of those names, \
             or set `{}`",
            self.names.any_host
        ))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let fingerprint = digest(&SHA256, certificate);
        if self.pins.iter().any(|pin| pin == fingerprint.as_ref()) {
            return Ok(ServerCertVerified::assertion());
        }
        let chain = Chain { certificate, intermediates };
        let weaknesses = self.judge(chain, host, now).map_err(|why| {
            let digits: Vec<_> =
                fingerprint.as_ref().iter().map(|it| format!("{it:02X}")).collect();
            let (key, digits) = (&self.names.pins, digits.join(":"));
            let why = format!("{why}. To trust just this certificate, add {digits} to `{key}`");
            CertificateError::Other(OtherError(Arc::new(Refusal(why))))
        })?;
        let mut seen = lock(&self.weaknesses);
        seen.remove(&*host.to_str());
        if !weaknesses.is_empty() && seen.len() < HOSTS_MAX {
            seen.insert(host.to_str().into_owned(), weaknesses);
        }
        Ok(ServerCertVerified::assertion())
    }

    // The functions of `rustls` that take a certificate refuse those of version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        legacy::verify_tls12_signature(message, certificate, signed, &self.algorithms)
            .map_err(|_| bad_signature())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        legacy::verify_tls13_signature(message, certificate, signed, &self.algorithms)
            .map_err(|_| bad_signature())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn bad_signature() -> Error {
    let why = format!(
        "it does not have the key of its certificate, or that is not one of these types: {}",
        tidemark_tls::KEY_TYPES
    );
    CertificateError::Other(OtherError(Arc::new(Refusal(why)))).into()
}
