//! A TLS handshake in memory.

use std::{io, sync::Arc};

use rustls::{
    ClientConnection, Connection, ServerConfig, ServerConnection, SupportedProtocolVersion,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tidemark_source::{Source, Tls};

use crate::fixture;

/// What a server presents.
pub(crate) struct Server {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

pub(crate) fn certificate(name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(&fixture(&format!("{name}.pem"))).unwrap()
}

impl Server {
    pub(crate) fn of(chain: &[&str], key: &str) -> Self {
        let key = PrivateKeyDer::from_pem_slice(&fixture(key)).unwrap();
        Self { chain: chain.iter().map(|name| certificate(name)).collect(), key }
    }

    /// Both versions of TLS must give the same outcome.
    pub(crate) fn greet(&self, source: &Source, host: &str) -> Result<(), String> {
        let outcome = self.greet_in(&TLS13, source, host);
        assert_eq!(outcome, self.greet_in(&TLS12, source, host));
        outcome
    }

    pub(crate) fn greet_in(
        &self,
        version: &'static SupportedProtocolVersion,
        source: &Source,
        host: &str,
    ) -> Result<(), String> {
        let provider = tidemark_tls::provider();
        let key = provider.key_provider.load_private_key(self.key.clone_key()).unwrap();
        let shown = SingleCertAndKey::from(CertifiedKey::new(self.chain.clone(), key));
        let server =
            ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
        let server = server.unwrap().with_no_client_auth().with_cert_resolver(Arc::new(shown));
        let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
        let config = Arc::clone(&source.tls.as_ref().unwrap().config);
        let client = ClientConnection::new(config, host.to_owned().try_into().unwrap());
        let mut client = Connection::from(client.unwrap());
        while client.is_handshaking() {
            pass(&mut client, &mut server)?;
            pass(&mut server, &mut client)?;
        }
        Ok(())
    }
}

fn pass(from: &mut Connection, to: &mut Connection) -> Result<(), String> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets().map_err(|error| Tls::explain(&io::Error::other(error)))?;
    }
    Ok(())
}
