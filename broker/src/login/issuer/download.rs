//! Downloads an issuer's keys with one HTTP request. Redirects are not followed.

use std::{error::Error, fmt, future::pending, net::IpAddr, sync::Arc};

use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited};
use hyper::{
    Request, StatusCode, Uri,
    body::Bytes,
    client::conn::http1,
    header::{ACCEPT, HOST, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tidemark_tls::{client_config, explain, system_certificates};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::spawn_blocking,
};
use tokio_rustls::TlsConnector;

/// Largest response body, as for a file with keys.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Largest response header, and so the size of the read buffer.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// A validated `keys_url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeysUrl {
    uri: Uri,
    /// Without the brackets of an IPv6 address.
    host: String,
    is_tls: bool,
    /// CA certificates in PEM format. `None`: those of the system.
    ca: Option<Vec<u8>>,
}

impl KeysUrl {
    pub(super) fn new(url: &str, ca: Option<Vec<u8>>) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|error| format!("`keys_url` is not a URL: {error}"))?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_tls = uri.scheme_str() == Some("https");
        if !(is_tls || (uri.scheme_str() == Some("http") && is_loopback)) {
            return Err("`keys_url` must start with https://, because anyone who can alter the response can log in; \
                        http:// is accepted only for a loopback address"
                .to_owned());
        }
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let has_port = authority.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
        if authority.contains('@') || has_port != uri.port().is_some() || host.is_empty() {
            return Err("`keys_url` needs a host, an optional port, and no credentials".to_owned());
        }
        if let Some(Err(error)) = ca.as_deref().map(client_config) {
            return Err(format!("`keys_url_ca`: {error}"));
        }
        Ok(Self { uri, host, is_tls, ca })
    }

    /// Returns the response body. The caller limits the time.
    pub(super) async fn get(&self) -> Result<Bytes, String> {
        let port = self.uri.port_u16().unwrap_or(if self.is_tls { 443 } else { 80 });
        let socket = TcpStream::connect((&*self.host, port)).await;
        let socket = socket.map_err(|error| format!("cannot connect: {error}"))?;
        if !self.is_tls {
            return self.request(socket).await;
        }
        let name = ServerName::try_from(self.host.clone()).map_err(|error| error.to_string())?;
        let connector = TlsConnector::from(Arc::new(self.tls_config().await?));
        let stream = connector.connect(name, socket).await.map_err(|error| {
            match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(
                    rustls::CertificateError::UnknownIssuer
                    | rustls::CertificateError::BadSignature,
                )) => "the server's CA is not trusted; name its certificate in `keys_url_ca`"
                    .to_owned(),
                _ => explain(&error),
            }
        })?;
        self.request(stream).await
    }

    async fn tls_config(&self) -> Result<ClientConfig, String> {
        let ca = self.ca.clone();
        let load = || client_config(&ca.unwrap_or_else(|| system_certificates().concat().into()));
        spawn_blocking(load).await.map_err(|error| error.to_string())?.map_err(|_| {
            "this machine has no CA certificates; install them, or set `keys_url_ca`".to_owned()
        })
    }

    async fn request(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<Bytes, String> {
        let request = Request::get(self.uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, self.uri.authority().map_or("", |authority| authority.as_str()))
            .header(ACCEPT, "application/json, application/jwk-set+json")
            .header(USER_AGENT, concat!("tidemarkd/", env!("CARGO_PKG_VERSION")))
            .body(Empty::<Bytes>::new())
            .map_err(|error| error.to_string())?;
        let mut builder = http1::Builder::new();
        let handshake = builder.max_buf_size(HEADER_BYTES_MAX).handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(|error| error.to_string())?;
        let response = async {
            let response =
                sender.send_request(request).await.map_err(|error| with_cause(&error))?;
            if response.status() != StatusCode::OK {
                return Err(format!("the response has the status {}", response.status()));
            }
            match Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await {
                Ok(body) => Ok(body.to_bytes()),
                Err(error) if error.is::<LengthLimitError>() => {
                    Err(format!("the response is larger than {BODY_BYTES_MAX} bytes"))
                }
                Err(error) => Err(with_cause(&*error)),
            }
        };
        // An error that affects the response is reported through it. Others do not matter: many servers close the
        // connection after the response without TLS's `close_notify`.
        let connection = async {
            connection.await.ok();
            pending().await
        };
        tokio::select! {
            biased;
            body = response => body,
            never = connection => never,
        }
    }
}

/// `hyper` keeps the reason in the source of its errors.
fn with_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

impl fmt::Display for KeysUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.uri.fmt(out)
    }
}
