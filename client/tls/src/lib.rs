//! Cluster TLS: the CA in `cluster.pem`, the certificates that it issues, and client and server
//! configurations.
//!
//! Any holder of `cluster.pem` issues its own certificates, as a node or as the administrator. They
//! exist only in memory. Time is passed as an argument; only the check of a certificate's validity
//! period reads the system clock.

#[cfg(feature = "x509")]
pub mod asn1;
#[cfg(feature = "authority")]
mod authority;
#[cfg(feature = "x509")]
pub mod clients;
mod configs;
#[cfg(all(feature = "authority", unix))]
pub mod directory;
mod explain;
#[cfg(feature = "x509")]
pub mod legacy;
#[cfg(feature = "authority")]
mod member;
#[cfg(feature = "authority")]
mod node_configs;
mod pem_text;
mod trust;
#[cfg(feature = "x509")]
pub mod x509;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustls::{CipherSuite, NamedGroup, crypto::CryptoProvider};

#[cfg(feature = "authority")]
pub use self::{
    authority::{Authority, AuthorityError, CERTIFICATE_VALID},
    member::{Member, any_node_name, node_name},
    node_configs::{ClientAuthority, own_server},
};
#[cfg(feature = "system-roots")]
pub use self::{configs::system_client_config, trust::system_certificates};
pub use self::{
    configs::{TrustError, client_config, with_certificate},
    explain::{explain, is_validity_error},
    pem_text::pem_text,
    trust::{pem_certificates, root_certificates, trusts},
};

/// The supported types of keys, for messages.
pub const KEY_TYPES: &str = "RSA with at least 2048 bits, ECDSA with P-256 or P-384, and Ed25519";

/// What a client offers by ALPN (RFC 7301) if it has a certificate of the cluster's authority. Others are never asked
/// for a certificate.
pub const MEMBER_PROTOCOL: &[u8] = b"tidemark-node";

/// The implementation of the algorithms. It is always named: a program may contain several.
#[expect(
    deprecated,
    reason = "the other provider has post-quantum key exchange, and takes minutes to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| !has_key_of_128_bits(suite.suite()));
    // P-384 is first by default, and by far the slowest.
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    Arc::new(provider)
}

/// No computer can try out 128 bits, and 256 take more processor time.
fn has_key_of_128_bits(suite: CipherSuite) -> bool {
    matches!(
        suite,
        CipherSuite::TLS13_AES_128_GCM_SHA256
            | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
            | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    )
}
