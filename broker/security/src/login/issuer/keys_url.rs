//! The URL of an issuer's signing keys.

use std::{fmt, io};

use bytes::Bytes;
use reqwest::{StatusCode, header::ACCEPT};
use rustls::ClientConfig;
use tidemark_tls::{client_config, system_certificates};
use tokio::task::spawn_blocking;
use url::{Host, Url};

use crate::login::http;

/// Largest response body, as for a file with keys.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A validated `keys_url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeysUrl {
    url: Url,
    /// CA certificates in PEM format. `None`: those of the system.
    ca: Option<Vec<u8>>,
}

impl KeysUrl {
    pub(super) fn new(url: &str, ca: Option<Vec<u8>>) -> Result<Self, String> {
        let url = Url::parse(url).map_err(|error| format!("`keys_url` is not a URL: {error}"))?;
        let is_loopback = url.host().is_some_and(|host| match host {
            Host::Domain(name) => name == "localhost",
            Host::Ipv4(ip) => ip.is_loopback(),
            Host::Ipv6(ip) => ip.is_loopback(),
        });
        if !(url.scheme() == "https" || (url.scheme() == "http" && is_loopback)) {
            return Err("`keys_url` must start with https://, because anyone who can alter the response can log in; \
                        http:// is accepted only for a loopback address"
                .to_owned());
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err("`keys_url` needs a host, an optional port, and no credentials".to_owned());
        }
        if let Some(Err(error)) = ca.as_deref().map(client_config) {
            return Err(format!("`keys_url_ca`: {error}"));
        }
        Ok(Self { url, ca })
    }

    /// Returns the response body. The caller limits the time.
    pub(super) async fn get(&self) -> Result<Bytes, String> {
        let tls = if self.url.scheme() == "https" { Some(self.tls_config().await?) } else { None };
        let request = http::client(tls)?.get(self.url.clone());
        let request = request.header(ACCEPT, "application/json, application/jwk-set+json");
        match http::send(request, explain, BODY_BYTES_MAX).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, _) => Err(format!("the response has the status {status}")),
        }
    }

    async fn tls_config(&self) -> Result<ClientConfig, String> {
        let ca = self.ca.clone();
        let load = || client_config(&ca.unwrap_or_else(|| system_certificates().concat().into()));
        spawn_blocking(load).await.map_err(|error| error.to_string())?.map_err(|_| {
            "this machine has no CA certificates; install them, or set `keys_url_ca`".to_owned()
        })
    }
}

fn explain(error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            rustls::CertificateError::UnknownIssuer | rustls::CertificateError::BadSignature,
        )) => "the server's CA is not trusted; name its certificate in `keys_url_ca`".to_owned(),
        _ => tidemark_tls::explain(error),
    }
}

impl fmt::Display for KeysUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(out)
    }
}
