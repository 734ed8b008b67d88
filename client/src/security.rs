//! How a client protects its connections.

#[cfg(feature = "tls")]
mod tls;

#[cfg(feature = "tls")]
pub use self::tls::SecurityError;
#[cfg(feature = "tls")]
pub(crate) use self::tls::{Tls, failed};

/// How a [`Client`](crate::Client) protects its connections. The default is not at all.
///
/// Once a client has a certificate to trust it never connects without TLS, and it checks whom it has reached before it
/// sends anything.
#[derive(Clone, Debug, Default)]
pub struct Security {
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<Tls>,
}
