//! A client's TLS and authentication settings.

use std::{fmt, io, path::Path, sync::Arc, time::Duration};

use tidemark_tls::{
    Authority, Member, TrustError, any_node_name, client_config,
    directory::{DirectoryError, Files},
    explain, pem_certificates,
};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{self, pki_types::ServerName},
};

use crate::{connection::Socket, error::ConnectError, tasks};

/// How a [`Client`](crate::Client) protects its connections. The default is not at all.
///
/// Once a client has a certificate to trust it never connects without TLS, and it checks whom it has reached before it
/// sends anything.
#[derive(Clone, Default)]
pub struct Security(Protection);

#[derive(Clone, Default)]
enum Protection {
    #[default]
    Plain,
    /// With the trusted certificates in PEM format.
    Trusting(Arc<rustls::ClientConfig>, Arc<str>),
    /// Makes a certificate for each connection, so that none is ever too old.
    Administrator(Arc<Authority>),
}

/// A text or a directory cannot be used for [`Security`].
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SecurityError(Arc<str>);

impl Security {
    /// TLS with brokers that have a certificate of one of these authorities, in PEM format. For a cluster with
    /// `security_dir` that is the certificate in its `cluster.pem`.
    pub fn trusting(authorities: &[u8]) -> Result<Self, SecurityError> {
        let unusable = |error: TrustError| SecurityError(error.to_string().into());
        let config = client_config(authorities).map_err(unusable)?;
        let trusted = pem_certificates(authorities).map_err(unusable)?.concat();
        Ok(Self(Protection::Trusting(Arc::new(config), trusted.into())))
    }

    /// TLS as the administrator of the cluster whose `cluster.pem` is in `security_dir`: it may do everything.
    pub fn administrator(security_dir: &Path) -> Result<Self, SecurityError> {
        let read = || {
            let files = Files::read_certificates(security_dir)?;
            Ok::<_, DirectoryError>(Arc::new(files.authority(security_dir)?))
        };
        let authority = read().map_err(|error| SecurityError(error.to_string().into()))?;
        Ok(Self(Protection::Administrator(authority)))
    }

    /// The trusted CA certificates in PEM format, without any private key. `None`: connections do not use TLS.
    pub fn trusted_pem(&self) -> Option<&str> {
        match &self.0 {
            Protection::Plain => None,
            Protection::Trusting(_, trusted) => Some(trusted),
            Protection::Administrator(authority) => Some(authority.trusted_pem()),
        }
    }

    pub(crate) fn is_plain(&self) -> bool {
        matches!(self.0, Protection::Plain)
    }

    /// Makes a connection to `address` (`host:port`) secure. Call it only if [`Self::is_plain`] is false.
    pub(crate) async fn protect(
        &self,
        socket: Arc<TcpStream>,
        address: &Arc<str>,
    ) -> Result<TlsStream<Socket>, ConnectError> {
        let insecure = |reason: String| ConnectError::Insecure {
            address: address.clone(),
            reason: reason.into(),
        };
        let (config, name) = match &self.0 {
            Protection::Plain => unreachable!("the caller asked whether it is plain"),
            Protection::Trusting(config, _) => {
                let host = address.rsplit_once(':').map_or(&**address, |(host, _)| host);
                let host = host.trim_matches(['[', ']']).to_owned();
                let name =
                    ServerName::try_from(host).map_err(|error| insecure(error.to_string()))?;
                (Arc::clone(config), name)
            }
            Protection::Administrator(authority) => {
                let now = Duration::from_millis(u64::try_from(tasks::now_ms()).unwrap_or(0));
                let config = authority.member_client(Member::Administrator, now);
                let config = config.map_err(|error| insecure(error.to_string()))?;
                (Arc::new(config), any_node_name())
            }
        };
        match TlsConnector::from(config).connect(name, Socket(socket)).await {
            Ok(stream) => Ok(stream),
            Err(error)
                if error
                    .get_ref()
                    .and_then(|cause| cause.downcast_ref::<rustls::Error>())
                    .is_some() =>
            {
                Err(insecure(explain(&error)))
            }
            // A broker that is stopping ends connections, too.
            Err(error) => Err(ConnectError::Refused {
                address: address.clone(),
                source: io::Error::new(error.kind(), explain(&error)).into(),
            }),
        }
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self.0 {
            Protection::Plain => "Plain",
            Protection::Trusting(..) => "Trusting",
            Protection::Administrator(_) => "Administrator",
        })
    }
}
