//! The TLS configurations of nodes and of the administrator.

use std::{sync::Arc, time::Duration};

use rustls::{
    ClientConfig, ServerConfig,
    client::Resumption,
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};

use crate::{
    Authority, AuthorityError, MEMBER_PROTOCOL, Member, TrustError,
    configs::{certificates, signing_key},
    provider,
};

/// The authority whose certificates clients may log in with. Such clients are not members of the
/// cluster.
#[derive(Clone, Debug)]
pub struct ClientAuthority(pub(crate) Arc<dyn ClientCertVerifier>);

impl Default for ClientAuthority {
    /// No client is asked for a certificate.
    fn default() -> Self {
        Self(WebPkiClientVerifier::no_client_auth())
    }
}

impl Authority {
    /// For a member that connects to a node. It trusts certificates of this authority only.
    pub fn member_client(
        &self,
        member: Member,
        now: Duration,
    ) -> Result<ClientConfig, AuthorityError> {
        let shown = Arc::new(SingleCertAndKey::from(self.certify_member(member, now)?));
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| AuthorityError::Unusable(error.to_string()))?;
        let config = config.with_root_certificates(self.roots());
        let mut config = config.with_client_cert_resolver(shown);
        config.alpn_protocols = vec![MEMBER_PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// The configuration of a node to which members connect. A peer without a certificate of this
    /// authority is refused.
    pub fn member_server(&self, node: u32, now: Duration) -> Result<ServerConfig, AuthorityError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots(), provider());
        let verifier = verifier.build();
        let verifier = verifier.map_err(|error| AuthorityError::Unusable(error.to_string()))?;
        let shown = self.certify_member(Member::Node(node), now)?;
        let mut config = server(shown, verifier).map_err(AuthorityError::Unusable)?;
        config.alpn_protocols = vec![MEMBER_PROTOCOL.to_vec()];
        Ok(config)
    }

    /// For a node to which clients connect by one of these host names or addresses.
    pub fn host_server(
        &self,
        hosts: &[String],
        clients: &ClientAuthority,
        now: Duration,
    ) -> Result<ServerConfig, AuthorityError> {
        let shown = self.certify_hosts(hosts, now)?;
        server(shown, Arc::clone(&clients.0)).map_err(AuthorityError::Unusable)
    }
}

/// For a node that shows clients a certificate of another authority. Both texts are in PEM format.
pub fn own_server(
    chain: &[u8],
    key: &[u8],
    clients: &ClientAuthority,
) -> Result<ServerConfig, TrustError> {
    let chain = certificates(chain)?;
    let shown = CertifiedKey::new(chain, signing_key(key)?);
    shown.keys_match().map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            TrustError::Unusable("its first certificate does not match this private key".to_owned())
        }
        error => TrustError::Unusable(error.to_string()),
    })?;
    server(shown, Arc::clone(&clients.0)).map_err(TrustError::Unusable)
}

fn server(
    shown: CertifiedKey,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, String> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let config = config.with_client_cert_verifier(verifier);
    let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
    // Most clients name the longest key first.
    config.ignore_client_order = true;
    // A session that is resumed would not be checked against the authority of today.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
