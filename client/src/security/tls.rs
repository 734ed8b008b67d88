//! The certificates that a client trusts and presents, and its handshake.

use std::{fmt, io, sync::Arc};

use tidemark_tls::{
    client_config, explain, pem_certificates, system_client_config, with_certificate,
};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{self, pki_types::ServerName},
};

use super::Security;
use crate::{connection::Socket, error::ConnectError};

#[derive(Clone)]
pub(crate) enum Tls {
    Configured {
        config: Arc<rustls::ClientConfig>,
        /// In PEM format. Empty if the program has not named the certificates.
        trusted: Arc<str>,
    },
    /// Makes a certificate for each connection, so that none is ever too old.
    #[cfg(feature = "administrator")]
    Administrator(Arc<tidemark_tls::Authority>),
}

/// A text or a directory cannot be used for [`Security`].
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SecurityError(Arc<str>);

fn unusable(why: impl fmt::Display) -> SecurityError {
    SecurityError(why.to_string().into())
}

impl Security {
    /// TLS with brokers that have a certificate of one of these authorities, in PEM format. For a cluster with
    /// `security_dir` that is the certificate in its `cluster.pem`.
    pub fn trusting(authorities: &[u8]) -> Result<Self, SecurityError> {
        let config = client_config(authorities).map_err(unusable)?.into();
        let trusted = pem_certificates(authorities).map_err(unusable)?.concat().into();
        Ok(Self { tls: Some(Tls::Configured { config, trusted }) })
    }

    /// TLS with brokers whose certificates the operating system trusts, or `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub fn system_roots() -> Result<Self, SecurityError> {
        system_client_config().map(Self::custom).map_err(unusable)
    }

    /// TLS as this configuration says.
    pub fn custom(config: impl Into<Arc<rustls::ClientConfig>>) -> Self {
        Self { tls: Some(Tls::Configured { config: config.into(), trusted: "".into() }) }
    }

    /// Also presents a client certificate, whose subject is then the user. Both texts are in PEM format, and may be the same.
    pub fn identity(self, chain: &[u8], key: &[u8]) -> Result<Self, SecurityError> {
        let Some(Tls::Configured { config, trusted }) = self.tls else {
            return Err(unusable(
                "a client certificate needs CA certificates to trust the brokers by",
            ));
        };
        let config =
            with_certificate(Arc::unwrap_or_clone(config), chain, key).map_err(unusable)?;
        Ok(Self { tls: Some(Tls::Configured { config: config.into(), trusted }) })
    }

    /// TLS as the administrator of the cluster whose `cluster.pem` is in `security_dir`: it may do everything.
    #[cfg(all(feature = "administrator", unix))]
    pub fn administrator(security_dir: &std::path::Path) -> Result<Self, SecurityError> {
        let files = tidemark_tls::directory::Files::read_certificates(security_dir);
        let authority = files.and_then(|it| it.authority(security_dir)).map_err(unusable)?;
        Ok(Self { tls: Some(Tls::Administrator(authority.into())) })
    }

    /// The CA certificates that the program has named, in PEM format, without any private key.
    pub fn trusted_pem(&self) -> Option<&str> {
        match self.tls.as_ref()? {
            Tls::Configured { trusted, .. } => Some(&**trusted).filter(|it| !it.is_empty()),
            #[cfg(feature = "administrator")]
            Tls::Administrator(authority) => Some(authority.trusted_pem()),
        }
    }
}

impl Tls {
    /// Makes a connection to `address` (`host:port`) secure.
    pub(crate) async fn handshake(
        &self,
        socket: Arc<TcpStream>,
        address: &Arc<str>,
    ) -> Result<TlsStream<Socket>, ConnectError> {
        let insecure = |reason: String| ConnectError::Insecure {
            address: address.clone(),
            reason: reason.into(),
        };
        let (config, name) = match self {
            Self::Configured { config, .. } => {
                let host = address.rsplit_once(':').map_or(&**address, |(host, _)| host);
                let host = host.trim_matches(['[', ']']).to_owned();
                let name =
                    ServerName::try_from(host).map_err(|error| insecure(error.to_string()))?;
                (Arc::clone(config), name)
            }
            #[cfg(feature = "administrator")]
            Self::Administrator(authority) => {
                let now = std::time::Duration::from_millis(crate::tasks::now_ms().unsigned_abs());
                let config = authority.member_client(tidemark_tls::Member::Administrator, now);
                let config = config.map_err(|error| insecure(error.to_string()))?;
                (Arc::new(config), tidemark_tls::any_node_name())
            }
        };
        let connected = TlsConnector::from(config).connect(name, Socket(socket)).await;
        connected.map_err(|error| failed(&error, address))
    }
}

/// The error for a connection that has ended during its handshake. With TLS 1.3, a broker refuses a client
/// certificate only after the client's part.
pub(crate) fn failed(error: &io::Error, address: &Arc<str>) -> ConnectError {
    let address = address.clone();
    if error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()).is_some() {
        return ConnectError::Insecure { address, reason: explain(error).into() };
    }
    // A broker that is stopping ends connections, too.
    ConnectError::Refused { address, source: io::Error::new(error.kind(), explain(error)).into() }
}

impl fmt::Debug for Tls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Configured { .. } => "Configured",
            #[cfg(feature = "administrator")]
            Self::Administrator(_) => "Administrator",
        })
    }
}
